//! Chunkserver ↔ master: one two-way stream that the chunkserver opens.

use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use super::{Pace, SealedChunk, Term, Traffic, VolumeStatus, WriterMark};
use crate::access::{TokenKey, Tokens};
use crate::id::{
    Address, BootId, ChunkId, ChunkVersion, ClusterId, Incarnation, ProcessId, ServerId, SessionId, VolumeId,
};
use crate::time::{Span, UnixMs};

/// A place in the history of a cluster's operation log. Logs that parted, as a copy of the master's directory and the original do,
/// have no run in common from there on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LogPosition {
    /// The record with which a run of a master began,
    pub run: u64,
    /// and when that was.
    pub began: UnixMs,
    /// The last record that was applied in that run.
    pub index: u64,
}

/// Identifies a history of the cluster across `--accept-backup`, and says how recently clients used it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Lineage {
    /// When an operator last ran `--accept-backup` on this log.
    pub accepted: Option<UnixMs>,
    /// When the last change that a client requested was proposed.
    pub changed: UnixMs,
}

/// A bit of `knows` in [`FromServer::Register`]: its heartbeats say which run of a master is written down as the one that it obeys.
pub const CONFIRMS_RUNS: u32 = 1;
/// Another one: it knows tokens for windows of chunks.
pub const CHECKS_WINDOWS: u32 = 4;
/// Another one: it takes [`ToServer::Derive`], [`ToServer::Try`] and [`ToServer::Confirm`].
pub const DERIVES: u32 = 16;
/// Another one: the message asks for no session. It only shows that the chunkserver reaches this master.
pub const PROBES: u32 = 128;
/// A bit of `knows`: the chunkserver accepts [`super::ReadMessage::Decode`].
pub const DECODES: u32 = 256;

/// Heartbeats come at least so often: a silent master is noticed by them, and a slow chunkserver.
pub(crate) const BEAT: Span = Span::from_ms(1_000);
/// A sync that takes so many thousandths of a heartbeat's time is slow, if others are quicker.
pub(crate) const LEAST_SYNC: u64 = 14;

/// What a chunkserver tells the master.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
pub enum FromServer {
    /// The first message of a session.
    Register {
        /// Who.
        server: ServerId,
        /// The cluster that its volumes belong to; `None` while all are blank.
        cluster: Option<ClusterId>,
        /// This boot.
        boot: BootId,
        /// This process.
        process: ProcessId,
        /// Where clients and other servers can dial it.
        address: Address,
        /// Its rack.
        rack: String,
        /// Its volumes.
        volumes: Vec<VolumeStatus>,
        /// How far the log was of the master that it obeyed last.
        obeyed: Option<LogPosition>,
        /// What it can do that not every release can: [`CONFIRMS_RUNS`], [`CHECKS_WINDOWS`], [`DERIVES`].
        knows: u32,
        /// Where its volumes are, for people; none from one that does not tell.
        paths: Vec<String>,
        /// The history that `obeyed` belongs to, if its master reported that.
        lineage: Option<Lineage>,
    },
    /// I live.
    Heartbeat {
        /// Counts upwards within the session.
        sequence: u64,
        /// The latest one whose answer has arrived, 0 before the first: it was said after that answer.
        acked: u64,
        /// The volumes' space.
        volumes: Vec<VolumeStatus>,
        /// Chunks open for writing and reads under way: the load.
        load: u32,
        /// What went through it; `None` from a chunkserver that does not tell.
        traffic: Option<Traffic>,
        /// The run, as [`LogPosition::run`], of which a disk durably says that this server obeyed it last. `None` while none does.
        written: Option<u64>,
        /// How quick it finds itself; `None` from a chunkserver that does not tell.
        pace: Option<Pace>,
    },
    /// A part of a scan of the disks.
    BlockReport {
        /// Counts upwards within the session; all parts of one report have the same number.
        report: u64,
        /// Replicas, in order of chunk ids across the parts.
        replicas: Vec<ReplicaReport>,
        /// Whether this is the last part: what was not in the report is not there.
        last: bool,
    },
    /// A replica changed between reports (sealed, copied, dropped, found damaged): its state now.
    ReplicaChanged(ReplicaReport),
    /// Answer to [`ToServer::Fence`] and [`ToServer::Complete`].
    Vote {
        /// The chunk.
        chunk: ChunkId,
        /// The version that is now fenced here.
        version: ChunkVersion,
        /// Under which incarnation.
        incarnation: Incarnation,
        /// What this replica has.
        vote: Vote,
        /// Of a file's tail: the last batches of those who wrote to it, as far as they are in that prefix.
        marks: Vec<WriterMark>,
    },
    /// Answer to [`ToServer::Measure`].
    Measured {
        /// The chunk.
        chunk: ChunkId,
        /// The version asked about.
        version: ChunkVersion,
        /// As asked.
        question: u64,
        /// What is committed; `None` if this server is not its primary any more.
        committed: Option<u64>,
        /// Since when nothing was added.
        idle_ms: u64,
    },
    /// The primary of a file's tail wants it sealed: a member is lost or behind, or nobody has written for long.
    Retire {
        /// The chunk.
        chunk: ChunkId,
        /// The version.
        version: ChunkVersion,
    },
    /// Answer to [`ToServer::Copy`] and [`ToServer::Derive`]. What the copy became was told before, as [`FromServer::ReplicaChanged`].
    CopyDone {
        /// The chunk as asked for; new parity with the checksum that it turned out to have.
        target: SealedChunk,
        /// Why not, if it failed. A success was synced, read back and compared with the checksum.
        error: Option<String>,
    },
    /// Answer to [`ToServer::Drop`].
    DropDone {
        /// The chunk.
        chunk: ChunkId,
        /// The version named in the order.
        version: ChunkVersion,
        /// Whether the replica is now in quarantine or was not there; false: refused, it has advanced.
        dropped: bool,
    },
    /// Somebody was turned away who had no right to a chunk. Only masters that sent [`ToServer::Keys`] are told.
    TurnedAway {
        /// Whose connection.
        peer: String,
        /// Which chunk was wanted.
        chunk: ChunkId,
        /// What was wrong.
        reason: String,
        /// How many others were turned away since this was told last.
        others: u64,
    },
    /// Answer to [`ToServer::Try`] and [`ToServer::Confirm`].
    Checked {
        /// As asked.
        group: ChunkId,
        /// The chunk.
        chunk: ChunkId,
        /// Why it is not so, if it is not.
        error: Option<String>,
    },
}

/// A replica as found on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReplicaReport {
    /// The chunk.
    pub chunk: ChunkId,
    /// The volume that holds it.
    pub volume: VolumeId,
    /// The replica's version.
    pub version: ChunkVersion,
    /// Length in bytes: of sealed replicas exact, of others what is staged.
    pub length: u64,
    /// CRC32 of the whole content of a sealed replica, else 0.
    pub crc: u32,
    /// Its state.
    pub state: ReplicaState,
}

/// The state of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ReplicaState {
    /// Accepts appends under its version.
    Open,
    /// Accepts no more appends under its version; waits to be sealed or dropped.
    Fenced,
    /// Sealed and, as far as known, good.
    Sealed,
    /// Known to be bad: never counts, is repaired by copy.
    Damaged,
    /// No longer here (in `ReplicaChanged` only).
    Gone,
}

/// A fenced replica's vote on a chunk's length (chunk protocol, rules 3 to 7).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Vote {
    /// It holds a valid prefix that ends on a record boundary, durable as the grant demands.
    Prefix {
        /// Length in bytes.
        length: u64,
        /// CRC32 of the prefix.
        crc: u32,
    },
    /// It never had the chunk; a tombstone now refuses it. Counts as an empty prefix.
    Absent,
    /// It is shorter than it promised, or unreadable: does not count.
    Damaged,
    /// It is sealed at or fenced beyond a higher version: the question is out of date.
    Superseded {
        /// The higher version.
        version: ChunkVersion,
    },
    /// The incarnation that was asked for is gone: does not count.
    OtherIncarnation,
}

/// What the master tells a chunkserver.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
pub enum ToServer {
    /// Answer to `Register`.
    Registered {
        /// The cluster; blank volumes take it on.
        cluster: ClusterId,
        /// Names this registration.
        session: SessionId,
        /// How often to send heartbeats.
        heartbeat_ms: u64,
        /// How often to scan and report.
        block_report_ms: u64,
    },
    /// Keys of chunk tokens, after `Registered` and whenever there is a new one: only for a chunkserver that has proven who it is.
    Keys {
        /// Those that are good now, and the one that signs next.
        keys: Vec<TokenKey>,
        /// Whether nobody is to be served without a token.
        closed: bool,
    },
    /// The registration is refused (another cluster's volumes, the same server twice): the daemon ends with this reason.
    Refused {
        /// One sentence that says what to do.
        reason: String,
    },
    /// The registration is declined for now: ask again later, or another master.
    Declined {
        /// One sentence that says what to do.
        reason: String,
    },
    /// Answer to `Heartbeat`: primaries may commit until so long after they *sent* that heartbeat.
    HeartbeatAck {
        /// The heartbeat answered.
        sequence: u64,
        /// The lease's length from the sending of the heartbeat, drift margin taken off by the receiver.
        lease_ms: u64,
        /// How far the log is: to be remembered. Not told before the master knows all that the chunkserver has.
        position: Option<LogPosition>,
        /// Where all masters of the cluster are: to be remembered. None where there never were several.
        masters: Vec<Address>,
        /// The history that `position` belongs to.
        lineage: Option<Lineage>,
        /// The leader reaches too few chunkservers: the receiver is to probe the other masters (see [`PROBES`]).
        probe: bool,
    },
    /// Scan now and report.
    RequestReport,
    /// Accept no more appends to this version, persist that, then vote.
    Fence {
        /// The chunk.
        chunk: ChunkId,
        /// Fence this version and all below.
        version: ChunkVersion,
        /// The incarnation that was granted.
        incarnation: Incarnation,
        /// The durability that was granted.
        durability: crate::id::Durability,
        /// So much is committed, as its writer knows: a member that lacks some of it takes what still comes before it votes. 0 if nobody says so.
        awaits: u64,
    },
    /// A fenced, shorter member: take the missing bytes from a longer one, verify, persist, then vote again.
    Complete {
        /// The chunk.
        chunk: ChunkId,
        /// The fenced version; ignored by a replica with a higher one (rule 9).
        version: ChunkVersion,
        /// The incarnation that was granted.
        incarnation: Incarnation,
        /// The length to reach.
        length: u64,
        /// CRC32 of that prefix.
        crc: u32,
        /// Who has it.
        sources: Vec<Address>,
        /// What opens it there.
        tokens: Tokens,
        /// As in [`FromServer::Vote`], of the prefix to reach.
        marks: Vec<WriterMark>,
    },
    /// Tell how much of a file's tail is committed.
    Measure {
        /// The chunk.
        chunk: ChunkId,
        /// The version under which it grows.
        version: ChunkVersion,
        /// Repeated in the answer.
        question: u64,
    },
    /// The chunk was sealed in the log: a member that was fenced at `base` becomes a sealed replica, cut to its length if
    /// longer, its checksum compared. Answered by `ReplicaChanged`. Shorter or different ones report `Damaged`.
    Seal {
        /// The version that was open; ignored by a replica with a higher one (rule 9).
        base: ChunkVersion,
        /// What it is now.
        sealed: SealedChunk,
    },
    /// Make a replica of a sealed chunk from another server's: stage, sync, read back, adopt. Replaces a damaged, stale or
    /// unsealed one, which goes to quarantine.
    Copy {
        /// What to copy; adopted only on a match of version, length and checksum (rule 16).
        sealed: SealedChunk,
        /// Who has it, best first.
        sources: Vec<Address>,
        /// What opens it there.
        tokens: Tokens,
        /// The volume to put it on; any if it is gone.
        volume: VolumeId,
        /// Put it there, and nowhere else, though the server has it on another volume, which loses it then.
        moves: bool,
    },
    /// Space is needed: remove at once what waits in the quarantine for its time.
    EmptyQuarantine,
    /// Re-read the replica and compare its checksums; answered by `ReplicaChanged`.
    Verify {
        /// The chunk.
        chunk: ChunkId,
        /// The version that is meant.
        version: ChunkVersion,
    },
    /// Put a replica into quarantine. Logged by the master with its reason; refused if the replica has advanced (rule 14).
    Drop {
        /// The chunk.
        chunk: ChunkId,
        /// The highest version that may be dropped.
        version: ChunkVersion,
        /// The volume that is meant.
        volume: VolumeId,
        /// Why, for the server's log.
        reason: DropReason,
    },
    /// As `Copy`, but the bytes are the sum of other chunks: new parity, or a member of a group that is lost.
    Derive {
        /// What to make.
        sealed: SealedChunk,
        /// Nobody knows its checksum yet.
        is_new: bool,
        /// What to add up.
        terms: Vec<Term>,
        /// Its last bytes, which are no part of the sum.
        trailer: Vec<u8>,
        /// The volume to put it on; any if it is gone.
        volume: VolumeId,
    },
    /// Add chunks up, store nothing, and tell whether the sum has this one's checksum.
    Try {
        /// For which group; repeated in the answer.
        group: ChunkId,
        /// What is to come out.
        sealed: SealedChunk,
        /// What to add up.
        terms: Vec<Term>,
    },
    /// Tell whether the replica would outlast a power cut: it may soon be the only one.
    Confirm {
        /// For which group; repeated in the answer.
        group: ChunkId,
        /// The chunk.
        sealed: SealedChunk,
    },
}

/// Why a replica is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum DropReason {
    /// Its chunk was reclaimed: no file refers to it any more.
    Reclaimed,
    /// Its version, length or checksum is not the logged one, and the chunk is at its goal without it.
    Stale,
    /// The chunk has more replicas than its goal.
    Excess,
    /// The chunk id is not one that this cluster's log has given out. Only masters of earlier releases say so.
    Unknown,
    /// Its chunk was reclaimed, and the space is needed: it is not kept in the quarantine.
    SpaceNeeded,
}
