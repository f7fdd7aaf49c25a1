//! What operators are told of a cluster.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};
use serde::{Deserialize, Serialize};

use crate::access::Role;
use crate::id::{Address, ChunkId, ClusterId, ServerId, VolumeId};
use crate::message::{ColdStatus, FaultTolerance, GroupPlan, GroupProblem, StorageClass};
use crate::time::UnixMs;

/// The cluster's state, in figures.
#[derive(Clone, Debug, Default, PartialEq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct ClusterStatus {
    /// The cluster.
    pub cluster: ClusterId,
    /// Every server heard of since the master's start.
    pub servers: Vec<ServerStatus>,
    /// Files, the trash not counted.
    pub files: u64,
    /// Directories, the trash not counted.
    pub directories: u64,
    /// Entries of the trash.
    pub trash: u64,
    /// Chunks in the table.
    pub chunks: u64,
    /// Open ones among them.
    pub open_chunks: u64,
    /// Sealed chunks with fewer good replicas than their goal.
    pub under_replicated: u64,
    /// Sealed chunks with no good replica.
    pub missing: u64,
    /// Sealed chunks with more good replicas than their goal.
    pub over_replicated: u64,
    /// Copies under way.
    pub repairs: u64,
    /// Uploads under way.
    pub uploads: u64,
    /// Index of the last applied log record.
    pub log_index: u64,
    /// Bytes of the log on disk.
    pub log_bytes: u64,
    /// Whether the operation log found no space: nothing changes until there is some.
    pub log_full: bool,
    /// Whether the master still waits for reports after its start.
    pub starting: bool,
    /// Milliseconds since the master's start.
    pub uptime_ms: u64,
    /// After so many milliseconds of silence a server counts as dead, and its chunks are copied.
    pub dead_after_ms: u64,
    /// What files take on disks, all replicas counted, the trash not.
    pub file_bytes: u64,
    /// What the trash takes.
    pub trash_bytes: u64,
    /// When the last of the trash will be gone for good, if nobody deletes more.
    pub trash_until: Option<UnixMs>,
    /// What sealed chunks of uploads under way take.
    pub upload_bytes: u64,
    /// How much of that counts more than once although it is on disks once: copies share their chunks.
    pub shared_bytes: u64,
    /// What chunks have that no file refers to any more, all replicas counted. It is given back when they are cleaned.
    pub dead_bytes: u64,
    /// Why this master serves nobody: its log is an older copy.
    pub outdated: Option<Box<str>>,
    /// How many chunkservers it takes for the most endangered chunks, while none of those below their goal is being copied.
    pub wanted: Option<u8>,
    /// The masters; none from one that does not tell.
    pub masters: Vec<MasterStatus>,
    /// Who is let in; `None` where nobody is a member, so that everybody is.
    pub access: Option<Box<AccessStatus>>,
    /// How many chunkservers a new file takes at least, if it asks for nothing else; 0 from a master that does not tell.
    pub quorum: u8,
    /// What is left to do in the background, the most urgent first.
    pub backlog: Vec<Backlog>,
    /// How often this master was asked to clean by members who may not do it themselves.
    pub cleanings_asked: u64,
    /// Chunks that hold files of different storage classes and wait for compaction to separate them.
    pub mixed_chunks: u64,
    /// Chunks that are on their way to disks where they are kept better.
    pub moves: u64,
    /// Bytes that are still to move from disks that are much fuller than others.
    pub bytes_to_move: u64,
    /// At how many bytes a second each chunkserver does so at the most.
    pub move_rate: u64,
    /// Chunks that were in memory alone, and are gone with it. They are not among those that are missing.
    pub lost_scratch: u64,
    /// Whether files are still looked for that are not kept as their class says.
    pub classes_pending: bool,
    /// Snapshots of directories.
    pub snapshots: u64,
    /// Bytes on disks that only they may need.
    pub snapshot_bytes: u64,
    /// Why one that is due by itself can't be made.
    pub snapshot_trouble: Option<String>,
    /// Since when.
    pub snapshot_trouble_since: Option<UnixMs>,
    /// Chunks that were found to have all their replicas, in fewer racks than they could.
    pub few_racks: u64,
    /// Cold data; `None` from a master that knows of none.
    pub cold: Option<Box<ColdStatus>>,
    /// Who waits for directories that mounts have on loan.
    pub recalls: Vec<super::Recall>,
    /// Missing chunks that have a corrupt replica on a live chunkserver. A lower bound if there are very many.
    pub corrupt: u64,
    /// Milliseconds until the master can start the next repair. `None` if there is nothing that it can repair, and from older masters.
    pub next_repair_ms: Option<u64>,
}

impl ClusterStatus {
    /// Capacity and free bytes of the live chunkservers.
    pub fn space(&self) -> (u64, u64) {
        let live = self.servers.iter().filter(|server| server.live);
        live.fold((0, 0), |(total, free): (u64, u64), server| {
            (total.saturating_add(server.total_bytes), free.saturating_add(server.free_bytes))
        })
    }
}

/// Work in the background that is not done yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Backlog {
    /// Which.
    pub chore: Chore,
    /// How much, in the unit that [`Chore`] names.
    pub left: u64,
    /// How much was done in a minute lately.
    pub per_minute: u64,
}

impl Backlog {
    /// How long it takes if it goes on like that. `None`: it has not got on yet.
    pub fn seconds(&self) -> Option<u64> {
        (self.per_minute > 0).then(|| self.left.saturating_mul(60).div_ceil(self.per_minute))
    }
}

/// A kind of work in the background.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Chore {
    /// Chunks to copy: they lack a replica, or have one on a server that is to go.
    Repairs,
    /// Replicas to drop.
    Drops,
    /// Bytes to move out of chunks that are mostly dead.
    Cleaning,
    /// Bytes to move to emptier disks.
    Balance,
}

impl Chore {
    /// What people call it, and what is counted of it.
    pub fn words(self) -> (&'static str, &'static str) {
        match self {
            Chore::Repairs => ("repairs", "chunks"),
            Chore::Drops => ("drops", "replicas"),
            Chore::Cleaning => ("cleaning", "bytes"),
            Chore::Balance => ("balance", "bytes"),
        }
    }
}

/// Who is let into a cluster with members.
#[derive(Clone, Debug, Default, PartialEq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AccessStatus {
    /// Members alone.
    pub closed: bool,
    /// Who came without a certificate since the master's start, the latest first: they must join before the cluster is closed.
    pub strangers: Vec<Stranger>,
}

/// Somebody who proved nothing.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Stranger {
    /// As what they came.
    pub role: Role,
    /// The name that a user asserted, or a chunkserver's address.
    pub name: String,
    /// When they came last.
    pub at: UnixMs,
}

/// Somebody who belongs to the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberStatus {
    /// A user's name, a chunkserver's id, or `master`.
    pub name: String,
    /// As what.
    pub role: Role,
    /// A user's groups.
    pub groups: Vec<String>,
    /// When it joined last.
    pub joined: UnixMs,
    /// The same for as long as it is a member, and another number after it was revoked and invited anew. 0 from masters of earlier releases.
    pub since: u64,
}

/// Leave to join.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Invitation {
    /// As what.
    pub role: Role,
    /// Of a user.
    pub name: String,
    /// The user's groups.
    pub groups: Vec<String>,
    /// Who invited.
    pub by: String,
    /// When it ends.
    pub until: UnixMs,
}

/// One master's state, as the one that leads knows it.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MasterStatus {
    /// Where it is dialled.
    pub address: Address,
    /// Whether it leads.
    pub leads: bool,
    /// Whether it has a vote; else it has a copy, or is still getting one.
    pub votes: bool,
    /// Whether it was heard of lately.
    pub live: bool,
    /// The last record that it is known to have.
    pub log_index: u64,
    /// Whether its disk has no space for the log.
    pub full: bool,
}

/// One chunkserver's state.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct ServerStatus {
    /// The server.
    pub server: ServerId,
    /// Where it can be dialled.
    pub address: Address,
    /// Its rack.
    pub rack: String,
    /// Whether it was heard of within the time after which a server is dead.
    pub live: bool,
    /// Milliseconds since its last heartbeat.
    pub last_heartbeat_ms: u64,
    /// Replicas it reported.
    pub replicas: u64,
    /// Capacity of its volumes in bytes.
    pub total_bytes: u64,
    /// Free bytes on its volumes.
    pub free_bytes: u64,
    /// Its volumes.
    pub volumes: Vec<VolumeStatus>,
    /// Whether its session with the master stands. A live server without one is silent: it is on its way back, or dying.
    pub connected: bool,
    /// Whether it is being emptied: see [`MasterRequest::Drain`].
    pub draining: bool,
    /// Chunks for which a server that is being emptied is still needed; with 0 it can be taken away. While chunks are
    /// missing they count, since they may be on a disk that it can't read. `None` while that can't be known: every live server must
    /// have told what it has.
    pub needed_for: Option<u64>,
    /// What went through it; `None` from a chunkserver that does not tell, or has not told yet.
    pub traffic: Option<Traffic>,
    /// Where its volumes are, in their order; none from one that does not tell.
    pub paths: Vec<String>,
    /// How quick it finds itself; `None` from one that does not tell.
    pub pace: Option<Pace>,
    /// Whether it is so much slower than the others that new chunks go elsewhere.
    pub slow: bool,
}

/// How quick a chunkserver finds itself, in microseconds: the median of its last heartbeats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct Pace {
    /// From when a heartbeat is due until its answer is there.
    pub answer_us: u64,
    /// How long a sync of a journal takes; 0 if there were none lately.
    pub sync_us: u64,
}

impl Hash for Pace {
    /// Whoever explores all orders of events knows no speeds.
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

/// Bytes that went through a chunkserver since its process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct Traffic {
    /// Sent to readers: clients, and chunkservers that make copies.
    pub read_bytes: u64,
    /// Taken from writers; every replica of a chunk counts.
    pub written_bytes: u64,
    /// Fetched from other chunkservers for replicas that were missing or too short.
    pub copied_bytes: u64,
}

impl Hash for Traffic {
    /// Nothing is decided by these figures: machines and messages that differ in nothing else are one to whoever explores.
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

/// One volume's space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct VolumeStatus {
    /// The volume.
    pub volume: VolumeId,
    /// Capacity in bytes.
    pub total_bytes: u64,
    /// Free bytes, the server's reserve taken off.
    pub free_bytes: u64,
    /// Whether it takes new chunks: writable, sound, above its reserve.
    pub writable: bool,
    /// Why it does or does not; `None` from a chunkserver that does not tell.
    pub condition: Option<VolumeCondition>,
    /// What lies in its quarantine, to be removed later.
    pub quarantine_bytes: u64,
    /// What it is made of; `None` from a chunkserver that does not tell.
    pub medium: Option<Medium>,
}

/// What keeps the bytes of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Medium {
    /// Memory: a power cut or a reboot empties it.
    Ram,
    /// A disk without moving parts.
    Ssd,
    /// A spinning disk, or whatever is none of the others.
    Hdd,
}

impl Medium {
    /// Its name.
    pub fn name(self) -> &'static str {
        match self {
            Medium::Ram => "ram",
            Medium::Ssd => "ssd",
            Medium::Hdd => "hdd",
        }
    }
}

/// What a volume is good for at the moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum VolumeCondition {
    /// Serves and takes new chunks.
    Good,
    /// Its files are being read after a start.
    Starting,
    /// Serves; only its reserve of space is left.
    Full,
    /// Serves; its file system can't take another file, though it has space.
    NoInodes,
    /// Serves; its file system takes no writes.
    ReadOnly,
    /// Its directory is not there, or not the one that was there: its disk is not mounted.
    Missing,
    /// Out of use after an error.
    Failed,
}

/// A chunk that is not as it should be.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Finding {
    /// The chunk.
    pub chunk: ChunkId,
    /// The file that it belongs to, if any.
    pub path: Option<String>,
    /// What is wrong.
    pub problem: Problem,
    /// Good replicas.
    pub good: u8,
    /// Replicas wanted.
    pub goal: u8,
    /// Where they are to be; `None` from a master that does not tell.
    pub class: Option<StorageClass>,
    /// In how many more racks it could be, if nothing else is lacking. To earlier releases that is [`Problem::UnderReplicated`]: they can't read
    /// another problem.
    pub lacks_racks: u8,
    /// What is wrong with it as a member of a group: [`Problem::UnderReplicated`], too.
    pub in_group: Option<GroupProblem>,
    /// Whether a live chunkserver has a corrupt replica of it.
    pub corrupt: bool,
    /// The fault tolerance of its stripe, if it is in one.
    pub tolerance: Option<FaultTolerance>,
}

/// What can be wrong with a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Problem {
    /// No good replica is live.
    Missing,
    /// Fewer good replicas than the goal.
    UnderReplicated,
    /// More than the goal.
    OverReplicated,
    /// Open, and its upload is gone or silent.
    Unsettled,
}

/// Why somebody needs bytes of a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum UserKind {
    /// They are a file's.
    File,
    /// The same of one that was deleted, and can be restored.
    Trash,
    /// A snapshot has the file.
    Snapshot,
    /// An upload is under way.
    Upload,
    /// A client puts many files into one chunk, and has not ended that.
    Pack,
    /// They were moved. A backup of the master's directory may still look for them here.
    Backup,
}

/// Who needs bytes of a chunk.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ChunkUser {
    /// Why.
    pub kind: UserKind,
    /// What has them, if it has a name.
    pub path: String,
    /// How many.
    pub bytes: u64,
}

/// Who needs a chunk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChunkUsers {
    /// Its length; 0 if nothing refers to it.
    pub length: u64,
    /// Replicas wanted.
    pub replicas: u8,
    /// How much of it anybody needs.
    pub needed: u64,
    /// The first of them.
    pub users: Vec<ChunkUser>,
    /// How many there are.
    pub count: u64,
    /// Of which it is a member; its parity if it comes behind the data.
    pub group: Option<Box<GroupPlan>>,
}

/// A replica of a chunk that the master's log does not know.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Stray {
    /// The chunk.
    pub chunk: ChunkId,
    /// Who has it.
    pub server: ServerId,
    /// On which volume.
    pub volume: VolumeId,
    /// Its length in bytes.
    pub length: u64,
}
