//! Client ↔ master: the namespace, uploads, locations, and what operators ask.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use crate::access::{Proof, Token, Tokens};
use crate::error::MasterError;
use crate::id::{
    Address, BootId, ChunkId, ChunkVersion, ClusterId, Durability, ExclusiveWriter, FileId, Incarnation,
    ProcessId, ServerId, SessionId, TrashId, UploadId, VolumeId,
};
use crate::message::{
    ChunkUsers, ClassProgress, ClusterStatus, DiffPlace, Difference, Edited, Finding, GroupPlan, Invitation,
    LivePart, Lock, Medium, MemberStatus, Pack, PartPlace, Period, Stray, WriterMark, Xattr,
};
use crate::time::UnixMs;

/// As whom a request is made. `root` may do everything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Identity {
    /// User name.
    pub user: String,
    /// Names of the user's groups; the first owns what the user creates.
    pub groups: Vec<String>,
}

/// How a file's bytes are stored; zeros take the master's defaults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StorageOptions {
    /// Replicas (N).
    pub replication: u8,
    /// Replicas that must hold a record before it is acknowledged (W).
    pub quorum: u8,
    /// Chunk size.
    pub chunk_bytes: u64,
    /// What READY promises.
    pub durability: Durability,
}

/// What the replicas of files are on. Of several that share bytes, the greatest counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum StorageClass {
    /// Memory alone: they last until all machines that have them are without power.
    Scratch,
    /// Disks, whichever.
    #[default]
    Standard,
    /// SSDs, as far as there is room; else other disks.
    Hot,
    /// Disks; once it is old enough one replica, and parity that is computed together with other chunks.
    Cold,
}

/// By what they demand; records have them in the order of their coming.
impl Ord for StorageClass {
    fn cmp(&self, other: &Self) -> core::cmp::Ordering {
        use StorageClass::{Cold, Hot, Scratch, Standard};
        let rank = |class| [Scratch, Cold, Standard, Hot].iter().position(|known| known == class);
        rank(self).cmp(&rank(other))
    }
}

impl PartialOrd for StorageClass {
    fn partial_cmp(&self, other: &Self) -> Option<core::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl StorageClass {
    /// How chunks of this class are kept that are not old yet.
    pub(crate) fn while_young(self) -> StorageClass {
        if self == StorageClass::Cold { StorageClass::Standard } else { self }
    }

    /// Its name.
    pub fn name(self) -> &'static str {
        match self {
            StorageClass::Scratch => "scratch",
            StorageClass::Standard => "standard",
            StorageClass::Hot => "hot",
            StorageClass::Cold => "cold",
        }
    }
}

/// How files are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Keeping {
    /// Where.
    pub class: StorageClass,
    /// How many replicas there are.
    pub replicas: u8,
}

/// How many snapshots of a directory the master keeps that it makes by itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Schedule {
    /// One for each hour.
    pub hourly: u8,
    /// One for each day.
    pub daily: u8,
    /// One for each week.
    pub weekly: u8,
}

/// A directory with its schedule.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct ScheduleStatus {
    /// The directory.
    pub path: String,
    /// What is kept.
    pub schedule: Schedule,
}

/// How a directory was.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct SnapshotStatus {
    /// The directory: what it had is below `.snapshot/NAME` in it.
    pub path: String,
    /// What the snapshot is called.
    pub name: String,
    /// When it was made.
    pub at: UnixMs,
    /// Whether a schedule made it, and removes it.
    pub by_schedule: bool,
    /// Bytes on disks that would be free without it, as far as was counted.
    pub frees: u64,
    /// For which a schedule made it.
    pub period: Option<Period>,
}

/// What was said of a file or directory.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct ClassStatus {
    /// Of which one; empty if nothing was said, and files are kept as they were stored.
    pub from: String,
    /// How it and what is below it are kept.
    pub keeping: Keeping,
    /// Of [`StorageClass::Cold`]: how old chunks are when they are coded.
    #[serde(skip)]
    pub cold_after_ms: Option<u64>,
}

/// What the master answers.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MasterReply {
    /// Done, nothing to tell.
    Done,
    /// A page of a directory.
    Entries {
        /// In name order.
        entries: Vec<FileStatus>,
        /// Whether there are more after the last.
        more: bool,
    },
    /// Attributes.
    Status(FileStatus),
    /// Deleted into this entry.
    Trashed(TrashId),
    /// What became of files that were to be deleted.
    Deleted {
        /// One for each, in their order.
        files: Vec<Deletion>,
    },
    /// A page of the trash.
    Trash {
        /// Oldest first.
        entries: Vec<TrashEntry>,
        /// Whether there are more after the last.
        more: bool,
    },
    /// Restored to this path.
    Restored(String),
    /// An upload began.
    Upload {
        /// Its id.
        upload: UploadId,
        /// How it is stored, defaults filled in.
        options: StorageOptions,
    },
    /// A chunk may be written.
    Grant(Grant),
    /// A chunk's final length.
    Sealed(SealedChunk),
    /// A file plan.
    Located(FilePlan),
    /// A file's tail may be appended to.
    Tail {
        /// Who may do what.
        grant: Grant,
        /// Where the tail begins in the file.
        offset: u64,
    },
    /// A file's tail has its final length.
    TailEnd {
        /// What it is now.
        sealed: SealedChunk,
        /// Where it begins in the file.
        offset: u64,
        /// The last batch of the asker that is in it.
        mark: Option<WriterMark>,
    },
    /// A file was taken; the number of its exclusive writer.
    Taken(ExclusiveWriter),
    /// The cluster's state.
    Cluster(ClusterStatus),
    /// Chunks that are not as they should be.
    Findings {
        /// In order of chunk ids.
        findings: Vec<Finding>,
        /// Continue after this chunk; `None` at the end.
        next: Option<ChunkId>,
    },
    /// Who needs a chunk.
    Users(ChunkUsers),
    /// What would be given back, on disks.
    Weight {
        /// All replicas counted.
        bytes: u64,
    },
    /// Replicas of unknown chunks.
    Strays {
        /// In order of chunk ids.
        strays: Vec<Stray>,
        /// Continue after this chunk; `None` at the end.
        next: Option<ChunkId>,
    },
    /// A key belongs to a member now.
    Joined {
        /// What a certificate for it says.
        proof: Proof,
        /// The member's groups.
        groups: Vec<String>,
        /// The certificate: DER. Who has the authority's key fills it in; machines leave it empty.
        certificate: Vec<u8>,
        /// The authority's own certificate, likewise.
        authority: Vec<u8>,
    },
    /// A page of the members.
    Members {
        /// In order of their names.
        members: Vec<MemberStatus>,
        /// Whether there are more after the last.
        more: bool,
        /// With the first page, what nobody has used up yet.
        invitations: Vec<Invitation>,
    },
    /// Where to dial the masters.
    Masters {
        /// All of them; none where there never were several.
        masters: Vec<Address>,
    },
    /// A pack may be appended to.
    Pack(Pack),
    /// Extended attributes, by name.
    Xattrs {
        /// They.
        attributes: Vec<Xattr>,
    },
    /// Snapshots.
    Snapshots {
        /// The oldest first.
        snapshots: Vec<SnapshotStatus>,
        /// What is kept by itself.
        schedules: Vec<ScheduleStatus>,
    },
    /// How files are kept.
    Classes {
        /// What was said, by the numbers of files and directories.
        classes: Vec<ClassStatus>,
    },
    /// A lock that somebody has, or nobody.
    Lock(Lock),
    /// What files have of chunks that are mostly dead.
    Parts {
        /// By file and place in it.
        parts: Vec<LivePart>,
        /// Continue after this one; `None` at the end.
        next: Option<PartPlace>,
    },
    /// What became of edits.
    Edited {
        /// One for each, in their order.
        edits: Vec<Edited>,
    },
    /// A page of a comparison. It is empty while the master compares.
    Differences {
        /// What was there, by its old path; then what was made.
        differences: Vec<Difference>,
        /// Continue here; `None` at the end.
        next: Option<DiffPlace>,
    },
    /// How far some files are from their class.
    ClassProgress(ClassProgress),
    /// How far a holder's steps have come.
    Changed(alloc::boxed::Box<super::Changed>),
    /// A holder lives.
    Renewed {
        /// It is to answer no more from memory, and to give its loans back.
        back: bool,
        /// The master's clock.
        clock: UnixMs,
    },
}

/// Attributes of a file or directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct FileStatus {
    /// Absolute path from `Stat`; the bare name from `List`.
    pub path: String,
    /// Identity, never reused. A file whose bytes were changed has a new one: contents under one id never change, they only grow.
    pub id: FileId,
    /// Whether it is a directory.
    pub directory: bool,
    /// Length in bytes; of a directory, its number of entries.
    pub length: u64,
    /// Permission bits.
    pub mode: u16,
    /// Owner.
    pub owner: String,
    /// Group.
    pub group: String,
    /// Last change of contents.
    pub modified: UnixMs,
    /// Replication factor of a file; 0 of a directory.
    pub replication: u8,
    /// Chunk size of a file; 0 of a directory.
    pub chunk_bytes: u64,
    /// Extents of a file.
    pub extents: u32,
    /// CRC32 of a file's contents, joined from its chunks'; 0 of a directory, and of a file that grows or is unsummed.
    pub crc: u32,
    /// Whether it is open for appends, and `length` is what was committed at this moment.
    pub growing: bool,
    /// Whether it does not grow, and was changed in place, so that nobody knows its CRC32.
    #[serde(skip)]
    pub unsummed: bool,
    /// What a program has noted with it: see [`MasterRequest::Publish`].
    #[serde(skip)]
    pub notes: String,
    /// The file or directory, whatever becomes of its name and content. 0 from masters of earlier releases.
    #[serde(skip)]
    pub node: FileId,
    /// What kind of file it is. Of those that are not [`FileKind::Regular`] `notes` has the target.
    #[serde(skip)]
    pub kind: FileKind,
    /// When anything about it was last changed, if that is later than its contents; else 0.
    #[serde(skip)]
    pub changed: UnixMs,
    /// How many names lead to it: none if it was deleted while somebody had it open. 0 also from masters of earlier releases.
    #[serde(skip)]
    pub names: u32,
    /// Selects the pack for data that is written to this file, or to a new file in this directory.
    #[doc(hidden)]
    #[serde(skip)]
    pub pack_key: super::PackKey,
}

impl FileStatus {
    /// The CRC32 of a file's contents, if it is known and was told: only who may read a file is.
    pub fn known_crc(&self) -> Option<u32> {
        let is_known = !(self.directory || self.growing || self.unsummed) && self.kind == FileKind::Regular;
        (is_known && (self.crc != 0 || self.length == 0)).then_some(self.crc)
    }

    /// Somebody appends to it, if so.
    pub(crate) fn grows_if(&mut self, is_open: bool) {
        self.growing |= is_open;
        self.unsummed &= !is_open;
    }
}

/// What a file is. Only mounts make others than regular ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum FileKind {
    /// It has bytes.
    #[default]
    Regular,
    /// A symbolic link. Its target is a path as whoever made it wrote it.
    Link,
    /// A named pipe, whose two ends are on one machine.
    Fifo,
    /// A socket, likewise.
    Socket,
    /// A device with characters; its target is `major:minor`.
    CharDevice,
    /// A device with blocks.
    BlockDevice,
}

/// A file that is to go to the trash.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FileToDelete {
    /// Where it is.
    pub path: String,
    /// Only if it is still this one.
    pub only: Option<FileId>,
}

/// What became of one of many files that were to be deleted. Whoever asked knows the path, so it is in none of them: the master remembers
/// answers, and paths are long.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Deletion {
    /// It is in the trash, as this entry.
    Trashed(TrashId),
    /// There was none.
    NotThere,
    /// Another file was there, and stays.
    Changed,
    /// It stays, for this reason.
    Refused(MasterError),
}

impl Deletion {
    /// Without the path.
    pub fn of(result: Result<TrashId, MasterError>) -> Deletion {
        match result {
            Ok(entry) => Deletion::Trashed(entry),
            Err(MasterError::NotFound(_) | MasterError::NotADirectory(_)) => Deletion::NotThere,
            Err(MasterError::Changed(_)) => Deletion::Changed,
            Err(MasterError::IsADirectory(_)) => Deletion::Refused(MasterError::IsADirectory(String::new())),
            Err(MasterError::PermissionDenied { needs, .. }) => {
                Deletion::Refused(MasterError::PermissionDenied { path: String::new(), needs })
            }
            Err(MasterError::InvalidPath { reason, .. }) => {
                Deletion::Refused(MasterError::InvalidPath { path: String::new(), reason })
            }
            Err(error) => Deletion::Refused(error),
        }
    }

    /// For whoever asked to delete what is at `path`.
    pub fn at(self, path: &str) -> Result<TrashId, MasterError> {
        Err(match self {
            Deletion::Trashed(entry) => return Ok(entry),
            Deletion::NotThere => MasterError::NotFound(path.into()),
            Deletion::Changed => MasterError::Changed(path.into()),
            Deletion::Refused(MasterError::IsADirectory(_)) => MasterError::IsADirectory(path.into()),
            Deletion::Refused(MasterError::PermissionDenied { needs, .. }) => {
                MasterError::PermissionDenied { path: path.into(), needs }
            }
            Deletion::Refused(MasterError::InvalidPath { reason, .. }) => {
                MasterError::InvalidPath { path: path.into(), reason }
            }
            Deletion::Refused(error) => error,
        })
    }
}

/// What may be at a place that is to be taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Replaces {
    /// Nothing, or a file, which goes to the trash.
    Anything,
    /// Nothing.
    Nothing,
    /// This file, which goes to the trash.
    File(FileId),
}

/// Something deleted.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct TrashEntry {
    /// Its id.
    pub id: TrashId,
    /// Where it was.
    pub path: String,
    /// When it was deleted.
    pub deleted: UnixMs,
    /// When it will be gone for good.
    pub expires: UnixMs,
    /// Whether it is a directory.
    pub directory: bool,
    /// Who deleted it.
    pub by: String,
    /// What it takes on disks, all replicas counted.
    pub bytes: u64,
}

/// One replica of an open chunk, as logged with its grant (chunk protocol, rule 1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Member {
    /// The server.
    pub server: ServerId,
    /// The registration to which the grant is bound (rule 3).
    pub session: SessionId,
    /// The volume, boot and process that promise.
    pub volume: VolumeId,
    /// See [`Incarnation::boot`].
    pub boot: BootId,
    /// See [`Incarnation::process`].
    pub process: ProcessId,
}

impl Member {
    /// The incarnation that was granted.
    pub fn incarnation(&self) -> Incarnation {
        Incarnation { volume: self.volume, boot: self.boot, process: self.process }
    }
}

/// Leave to write one chunk. The same object goes from the master to the writer and down the pipeline.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
pub struct Grant {
    /// Names the chunk's files together with the chunk id.
    pub cluster: ClusterId,
    /// The chunk.
    pub chunk: ChunkId,
    /// The version under which it is open.
    pub version: ChunkVersion,
    /// Its replicas in pipeline order; the first is primary. Votes are counted over exactly these.
    pub members: Vec<Member>,
    /// Where each member can be dialled.
    pub addresses: Vec<Address>,
    /// Replication factor wanted (N); `members` may be fewer.
    pub replication: u8,
    /// Members that must be READY before a commit (W).
    pub quorum: u8,
    /// What READY promises.
    pub durability: Durability,
    /// The chunk's capacity in bytes.
    pub capacity: u64,
    /// What opens it at each member. It goes beside the grant, never into its record: that is what the tokens sign.
    #[serde(skip)]
    pub tokens: Tokens,
}

/// A sealed chunk's identity: length and content never change again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SealedChunk {
    /// The chunk.
    pub chunk: ChunkId,
    /// Its version since the seal.
    pub version: ChunkVersion,
    /// Length in bytes.
    pub length: u64,
    /// CRC32 of the whole content.
    pub crc: u32,
}

/// Where a part of a file is.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
pub struct FilePlan {
    /// The file.
    pub file: FileId,
    /// Length of the whole file in bytes.
    pub length: u64,
    /// Extents that cover the range asked for, in order.
    pub extents: Vec<ExtentPlan>,
    /// The last extent of a file that is open for appends, whatever range was asked for: what is committed of it, under the version that
    /// grows, its primary first.
    pub tail: Option<ExtentPlan>,
}

/// One extent of a file and who can serve it.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
pub struct ExtentPlan {
    /// Its index in the file's extent list.
    pub index: u32,
    /// Where it begins in the file.
    pub file_offset: u64,
    /// Where it begins in the chunk.
    pub chunk_offset: u64,
    /// Its length in bytes.
    pub length: u64,
    /// The sealed chunk.
    pub chunk: SealedChunk,
    /// Live replicas, best first.
    pub replicas: Vec<ReplicaPlace>,
    /// Of a chunk that is coded.
    pub group: Option<Box<GroupPlan>>,
    /// Of an erasure-coded chunk, if the reader is not given the other shards of its stripe.
    pub decode: Option<Box<super::DecodePlan>>,
    /// If `replicas` is empty: how many replicas on live chunkservers are corrupt.
    pub corrupt: u8,
}

impl ExtentPlan {
    /// The error of a failed read if the chunk is corrupt, so that the user does not look for absent chunkservers.
    pub fn corruption(&self) -> Option<crate::error::ClientError> {
        (self.corrupt > 0).then(|| crate::error::ClientError::Unreadable {
            chunk: self.chunk.chunk,
            tried: self.corrupt.into(),
            last: "the chunk is corrupt (damaged on disk), and too few intact copies or shards are available to rebuild it; see `cairn fsck`"
                .into(),
        })
    }
}

/// A replica and how to reach it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct ReplicaPlace {
    /// The server.
    pub server: ServerId,
    /// Where it can be dialled.
    pub address: Address,
    /// Its rack.
    pub rack: String,
    /// What opens the chunk there, if that server asks for it.
    pub token: Option<Token>,
    /// Whether it is much slower than others are: a last resort.
    pub slow: bool,
    /// What the replica is on; `None` if its server does not tell.
    pub medium: Option<Medium>,
}
