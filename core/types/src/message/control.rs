//! Types of the client-master protocol: replies, file attributes, grants and chunk locations.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use crate::access::acl::{Acl, ExtendedAcl, Permissions};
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
use crate::time::{UnixMs, UnixNs};

/// The user and groups as which a request is made. `root` bypasses all permission checks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Identity {
    /// The name of the user.
    pub user: String,
    /// The names of the user's groups. The first one is the group of new files.
    pub groups: Vec<String>,
}

/// How a file's data is stored. A zero field selects the master's default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StorageOptions {
    /// The number of replicas (N).
    pub replication: u8,
    /// Replicas that must hold a record before it is acknowledged (W).
    pub quorum: u8,
    /// The chunk size in bytes.
    pub chunk_bytes: u64,
    /// The durability that a replica guarantees when it acknowledges a write.
    pub durability: Durability,
}

/// A policy for the medium and redundancy of files. If files of several classes share a chunk, the greatest
/// class by `Ord` applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub enum StorageClass {
    /// Memory only. The data is lost if all machines that hold it lose power.
    Scratch,
    /// Replicas on any kind of disk.
    #[default]
    Standard,
    /// Replicas on SSDs while they have space, otherwise on other disks.
    Hot,
    /// Replicas on disks at first. Chunks are erasure-coded once they are old enough.
    Cold,
}

/// Orders classes by how demanding they are. The declaration order differs, because log records depend on it.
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
    /// Returns the class that applies to chunks that are not yet old enough for erasure coding.
    #[doc(hidden)]
    pub fn before_encoding(self) -> StorageClass {
        if self == StorageClass::Cold { StorageClass::Standard } else { self }
    }

    /// Returns the lowercase name that commands and output use.
    pub fn name(self) -> &'static str {
        match self {
            StorageClass::Scratch => "scratch",
            StorageClass::Standard => "standard",
            StorageClass::Hot => "hot",
            StorageClass::Cold => "cold",
        }
    }
}

/// A storage class together with a number of replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Keeping {
    /// The storage class.
    pub class: StorageClass,
    /// The number of replicas.
    pub replicas: u8,
}

/// A snapshot retention schedule: how many automatic snapshots of a directory the master retains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Schedule {
    /// The number of hourly snapshots.
    pub hourly: u8,
    /// The number of daily snapshots.
    pub daily: u8,
    /// The number of weekly snapshots.
    pub weekly: u8,
}

/// A directory and its snapshot retention schedule.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct ScheduleStatus {
    /// The path of the directory.
    pub path: String,
    /// The retention schedule.
    pub schedule: Schedule,
}

/// Describes a snapshot of a directory.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct SnapshotStatus {
    /// The path of the directory. The snapshot's contents are under `.snapshot/NAME` in it.
    pub path: String,
    /// The name of the snapshot.
    pub name: String,
    /// When the snapshot was created.
    pub at: UnixMs,
    /// Whether a schedule created the snapshot and will delete it.
    pub by_schedule: bool,
    /// An estimate of the disk space that deleting the snapshot would free, in bytes.
    pub frees: u64,
    /// The period for which a schedule created the snapshot.
    pub period: Option<Period>,
}

/// The storage class setting that applies to a file or directory.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct ClassStatus {
    /// The path on which the class was set. Empty if no class is set, in which case files stay as they were
    /// written.
    pub from: String,
    /// The class and replica count of that path and everything below it.
    pub keeping: Keeping,
    /// For [`StorageClass::Cold`], the age at which chunks are erasure-coded.
    #[serde(skip)]
    pub cold_after_ms: Option<u64>,
}

/// The master's response to a successful request.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MasterReply {
    /// Success without a value.
    Done,
    /// A page of a directory.
    Entries {
        /// The entries, in name order.
        entries: Vec<FileStatus>,
        /// Whether another page follows.
        more: bool,
    },
    /// The attributes of a file or directory.
    Status(FileStatus),
    /// The trash entry that the deletion created.
    Trashed(TrashId),
    /// The results of a batch deletion.
    Deleted {
        /// One result per file, in request order.
        files: Vec<Deletion>,
    },
    /// A page of the trash.
    Trash {
        /// The entries, oldest first.
        entries: Vec<TrashEntry>,
        /// Whether another page follows.
        more: bool,
    },
    /// Restored to this path.
    Restored(String),
    /// An upload was started.
    Upload {
        /// The id of the upload.
        upload: UploadId,
        /// The storage options, with defaults filled in.
        options: StorageOptions,
    },
    /// The grant to write a chunk.
    Grant(Grant),
    /// A chunk's final length.
    Sealed(SealedChunk),
    /// The locations of a range of a file.
    Located(FilePlan),
    /// A file's tail is open for appends.
    Tail {
        /// The grant to write the tail chunk.
        grant: Grant,
        /// The file offset at which the tail begins.
        offset: u64,
    },
    /// A file's tail was sealed.
    TailEnd {
        /// The sealed chunk.
        sealed: SealedChunk,
        /// The file offset at which the tail begins.
        offset: u64,
        /// The caller's last batch that the chunk contains.
        mark: Option<WriterMark>,
    },
    /// The caller is now the file's exclusive writer, with this number.
    Taken(ExclusiveWriter),
    /// The cluster's state.
    Cluster(ClusterStatus),
    /// A page of problems found by `fsck`.
    Findings {
        /// In order of chunk ids.
        findings: Vec<Finding>,
        /// Continue after this chunk; `None` at the end.
        next: Option<ChunkId>,
    },
    /// The files and snapshots that reference a chunk.
    Users(ChunkUsers),
    /// An estimate of reclaimable disk space.
    Weight {
        /// The size in bytes, counting all replicas.
        bytes: u64,
    },
    /// Replicas of unknown chunks.
    Strays {
        /// In order of chunk ids.
        strays: Vec<Stray>,
        /// Continue after this chunk; `None` at the end.
        next: Option<ChunkId>,
    },
    /// A key was registered for a principal.
    Joined {
        /// The identity that the key's certificate states.
        proof: Proof,
        /// The principal's groups.
        groups: Vec<String>,
        /// The certificate in DER form. The state machine leaves it empty, and the runtime, which holds the
        /// certificate authority's key, fills it in.
        certificate: Vec<u8>,
        /// The certificate authority's own certificate, filled in the same way.
        authority: Vec<u8>,
    },
    /// A page of principals.
    Members {
        /// The principals, in name order.
        members: Vec<MemberStatus>,
        /// Whether another page follows.
        more: bool,
        /// The invitations that are still valid. Only in the first page.
        invitations: Vec<Invitation>,
    },
    /// The addresses of the masters.
    Masters {
        /// All masters. Empty if the cluster never had more than one.
        masters: Vec<Address>,
    },
    /// A new pack, open for appends.
    Pack(Pack),
    /// Extended attributes, by name.
    Xattrs {
        /// The attributes and their values.
        attributes: Vec<Xattr>,
    },
    /// A list of snapshots and schedules.
    Snapshots {
        /// The oldest first.
        snapshots: Vec<SnapshotStatus>,
        /// The retention schedules.
        schedules: Vec<ScheduleStatus>,
    },
    /// Storage class settings.
    Classes {
        /// The settings, ordered by the id of the file or directory.
        classes: Vec<ClassStatus>,
    },
    /// A lock, which has the kind `Free` if no client holds it.
    Lock(Lock),
    /// A page of extents for compaction or defragmentation.
    Parts {
        /// The extents, ordered by file and offset.
        parts: Vec<LivePart>,
        /// Continue after this one; `None` at the end.
        next: Option<PartPlace>,
    },
    /// The results of edits.
    Edited {
        /// One result per edit, in request order.
        edits: Vec<Edited>,
    },
    /// A page of a snapshot diff. It is empty while the master is still comparing.
    Differences {
        /// Entries that existed before, ordered by their old path, followed by new entries.
        differences: Vec<Difference>,
        /// Continue here; `None` at the end.
        next: Option<DiffPlace>,
    },
    /// The progress of moving files to their storage class.
    ClassProgress(ClassProgress),
    /// The result of a delegation holder's batch of changes.
    Changed(alloc::boxed::Box<super::Changed>),
    /// A holder's delegations were renewed.
    Renewed {
        /// Whether the delegations are recalled: the holder must stop serving from memory and return them.
        back: bool,
        /// The master's clock.
        clock: UnixMs,
    },
    /// The totals of a directory tree.
    Usage(super::Usage),
    /// A page of quotas.
    Quotas {
        /// The quotas.
        quotas: Vec<super::QuotaStatus>,
        /// Continue after this directory; `None` at the end.
        next: Option<FileId>,
    },
    /// The space that is available at a file or directory.
    FileSystem(super::FileSystemStatus),
    /// The feature level of the log.
    FeatureLevel {
        /// One of [`levels`](crate::levels).
        level: u32,
    },
    /// The result of [`MasterRequest::HoldFiles`](super::MasterRequest::HoldFiles).
    Held {
        /// The files that could not be held, because they are gone or the caller lacks the permission.
        refused: Vec<FileId>,
    },
    /// The locations of the small files of a directory.
    SmallFiles(super::SmallFiles),
    /// The state of an open chunk that an operator is recovering.
    LogRecovery(super::LogRecovery),
    /// The next task of the leader's compactor.
    Compaction(super::CompactionTask),
}

/// Attributes of a file or directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct FileStatus {
    /// Absolute path from `Stat`; the bare name from `List`.
    pub path: String,
    /// Identifies the file's contents, and is never reused. Changing existing bytes gives the file a new id,
    /// so the contents under one id can only grow.
    pub id: FileId,
    /// Whether it is a directory.
    pub directory: bool,
    /// The length of a file in bytes, or the number of entries of a directory.
    pub length: u64,
    /// The POSIX permission bits.
    pub mode: u16,
    /// The name of the owning user.
    pub owner: String,
    /// The name of the owning group.
    pub group: String,
    /// The modification time of the contents.
    pub modified: UnixMs,
    /// The replication factor of a file, or 0 for a directory.
    pub replication: u8,
    /// The chunk size of a file, or 0 for a directory.
    pub chunk_bytes: u64,
    /// The number of extents of a file.
    pub extents: u32,
    /// The CRC32 of a file's contents, combined from those of its chunks. 0 for a directory, and if `growing`
    /// or `unsummed` is set.
    pub crc: u32,
    /// Whether the file is open for appends. If so, `length` is the currently committed length.
    pub growing: bool,
    /// Whether the file's CRC32 is unknown because it was modified in place. Never set together with
    /// `growing`.
    #[serde(skip)]
    pub unsummed: bool,
    /// Object metadata that an application stored with the file: see [`MasterRequest::Publish`].
    #[serde(skip)]
    pub notes: String,
    /// A stable id, like an inode number, that survives renames and changes of contents. 0 from masters of
    /// earlier releases.
    #[serde(skip)]
    pub node: FileId,
    /// The file type. For types other than [`FileKind::Regular`], `notes` holds the link target or device
    /// number.
    #[serde(skip)]
    pub kind: FileKind,
    /// The time of the last change of any kind (ctime) if it is later than `modified`, otherwise 0.
    #[serde(skip)]
    pub changed: UnixMs,
    /// The number of hard links. 0 if the file was deleted while open, and from masters of earlier releases.
    #[serde(skip)]
    pub names: u32,
    /// Selects the pack for data that is written to this file, or to a new file in this directory.
    #[doc(hidden)]
    #[serde(skip)]
    pub pack_key: super::PackKey,
    /// The modification time, if `modified` is rounded. See [`FileStatus::modified_at`].
    #[doc(hidden)]
    #[serde(skip)]
    pub modified_ns: Option<UnixNs>,
    /// The change time, if `changed` is rounded. See [`FileStatus::changed_at`].
    #[doc(hidden)]
    #[serde(skip)]
    pub changed_ns: Option<UnixNs>,
    /// How many of a sparse file's bytes are in holes.
    #[serde(skip)]
    pub holes: u64,
    /// The entries of the access ACL that the mode cannot express. If present, the group bits of `mode` are the
    /// mask.
    #[serde(skip)]
    pub acl: Option<Box<ExtendedAcl>>,
    /// The default ACL of a directory.
    #[serde(skip)]
    pub default_acl: Option<Box<Acl>>,
    /// What restricts writes to the file. Listings set only `has_writer`.
    #[doc(hidden)]
    #[serde(skip)]
    pub write_access: super::WriteAccess,
}

/// Both ACLs of a file or directory.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeAcls {
    /// The access ACL. Without extended entries it is the permission bits.
    pub access: Acl,
    /// The default ACL of a directory.
    pub default: Option<Acl>,
}

impl FileStatus {
    #[doc(hidden)]
    pub fn with_path(self, path: String) -> FileStatus {
        FileStatus { path, ..self }
    }

    /// Returns the attributes that decide access.
    pub fn permissions(&self) -> Permissions<'_> {
        let FileStatus { owner, group, mode, directory, acl, .. } = self;
        Permissions { owner, group, mode: *mode, directory: *directory, acl: acl.as_deref() }
    }

    /// Returns both ACLs.
    pub fn acls(&self) -> NodeAcls {
        let access = Acl::new(self.mode, self.acl.as_deref().cloned());
        NodeAcls { access, default: self.default_acl.as_deref().cloned() }
    }

    /// Returns the CRC32 of a file's contents if it is known. The master reports it only to callers that may
    /// read the file.
    pub fn known_crc(&self) -> Option<u32> {
        let is_known = !(self.directory || self.growing || self.unsummed) && self.kind == FileKind::Regular;
        (is_known && (self.crc != 0 || self.length == 0)).then_some(self.crc)
    }

    /// Returns the modification time with full precision.
    pub fn modified_at(&self) -> UnixNs {
        self.modified_ns.filter(|precise| precise.to_ms() == self.modified).unwrap_or(self.modified.into())
    }

    /// Returns the time of the last change of any kind (ctime) with full precision.
    pub fn changed_at(&self) -> UnixNs {
        // Earlier releases do not update a directory's `changed` when its entries change, and appends to an open
        // tail update only `modified`.
        let may_lag = self.directory || self.growing || self.changed.0 == 0;
        let rounded =
            || if may_lag { self.modified_at().max(self.changed.into()) } else { self.changed.into() };
        self.changed_ns.filter(|precise| precise.to_ms() == self.changed).unwrap_or_else(rounded)
    }

    /// Sets the precise and the rounded times. `changed` is `None` if the last change was a write.
    pub fn set_times(&mut self, modified: UnixNs, changed: Option<UnixNs>) {
        let if_rounded = |time: &UnixNs| !time.is_whole_ms();
        (self.modified, self.modified_ns) = (modified.to_ms(), Some(modified).filter(if_rounded));
        (self.changed, self.changed_ns) = (changed.unwrap_or_default().to_ms(), changed.filter(if_rounded));
    }

    /// Marks the file as growing if `is_open`.
    #[doc(hidden)]
    pub fn mark_growing_if(&mut self, is_open: bool) {
        self.growing |= is_open;
        self.unsummed &= !is_open;
    }
}

/// The type of a file. Only mounts create types other than regular files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum FileKind {
    /// A regular file.
    #[default]
    Regular,
    /// A symbolic link. Its target is stored exactly as given.
    Link,
    /// A named pipe. Both ends must be on the same machine.
    Fifo,
    /// A Unix socket. Both ends must be on the same machine.
    Socket,
    /// A character device. Its target is `major:minor`.
    CharDevice,
    /// A block device.
    BlockDevice,
}

/// A file to move to the trash.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FileToDelete {
    /// The path of the file.
    pub path: String,
    /// If set, delete the file only if it still has this id.
    pub only: Option<FileId>,
}

/// The result for one file of a batch deletion. It omits the path, which the caller knows, because the master
/// retains responses for retries and paths are long.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Deletion {
    /// The file was moved to this trash entry.
    Trashed(TrashId),
    /// The file does not exist.
    NotThere,
    /// The path names a different file, which was not deleted.
    Changed,
    /// The deletion failed with this error.
    Refused(MasterError),
}

impl Deletion {
    /// Converts a result, removing the path from its error.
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

    /// Converts back to a result, restoring `path` in the error.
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

/// The precondition on the destination of a publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Replaces {
    /// The destination is absent or any file, which is moved to the trash.
    Anything,
    /// The destination must not exist.
    Nothing,
    /// The destination must be this file, which is moved to the trash.
    File(FileId),
}

/// A deleted file or directory that can still be restored.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct TrashEntry {
    /// The id of the entry.
    pub id: TrashId,
    /// The original path.
    pub path: String,
    /// When it was deleted.
    pub deleted: UnixMs,
    /// When it will be deleted permanently.
    pub expires: UnixMs,
    /// Whether it is a directory.
    pub directory: bool,
    /// The user that deleted it.
    pub by: String,
    /// The disk space that it uses, counting all replicas.
    pub bytes: u64,
}

/// One replica of an open chunk, as logged with its grant (chunk protocol, rule 1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Member {
    /// The id of the chunkserver.
    pub server: ServerId,
    /// The registration to which the grant is bound (rule 3).
    pub session: SessionId,
    /// The volume that holds the replica: see [`Incarnation::volume`].
    pub volume: VolumeId,
    /// The boot at the time of the grant: see [`Incarnation::boot`].
    pub boot: BootId,
    /// The process at the time of the grant: see [`Incarnation::process`].
    pub process: ProcessId,
}

impl Member {
    /// The incarnation that was granted.
    pub fn incarnation(&self) -> Incarnation {
        Incarnation { volume: self.volume, boot: self.boot, process: self.process }
    }
}

/// Permission to write one chunk. The same value goes from the master to the writer and down the pipeline.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
pub struct Grant {
    /// Names the chunk's files together with the chunk id.
    pub cluster: ClusterId,
    /// The id of the chunk.
    pub chunk: ChunkId,
    /// The version under which it is open.
    pub version: ChunkVersion,
    /// Its replicas in pipeline order; the first is primary. Votes are counted over exactly these.
    pub members: Vec<Member>,
    /// The address of each replica.
    pub addresses: Vec<Address>,
    /// The replication target (N). `members` may have fewer entries.
    pub replication: u8,
    /// The number of replicas that must be READY before a commit (W).
    pub quorum: u8,
    /// The durability that a replica guarantees when it acknowledges a write.
    pub durability: Durability,
    /// The chunk's capacity in bytes.
    pub capacity: u64,
    /// The access token for each replica. The tokens sign the serialized grant, so they are sent separately
    /// from it.
    #[serde(skip)]
    pub tokens: Tokens,
}

/// A sealed chunk's identity: length and content never change again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SealedChunk {
    /// The id of the chunk.
    pub chunk: ChunkId,
    /// Its version since the seal.
    pub version: ChunkVersion,
    /// Length in bytes.
    pub length: u64,
    /// CRC32 of the whole content.
    pub crc: u32,
}

/// The locations of a range of a file.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
pub struct FilePlan {
    /// The id of the file.
    pub file: FileId,
    /// Length of the whole file in bytes.
    pub length: u64,
    /// The extents that cover the requested range, in order.
    pub extents: Vec<ExtentPlan>,
    /// The open tail of a file that is being appended to, regardless of the requested range. It has the
    /// committed length and the open version, and lists the primary first.
    pub tail: Option<ExtentPlan>,
}

impl FilePlan {
    /// Returns whether `length` is only an upper bound, because the master could not measure the open tail.
    #[doc(hidden)]
    pub fn is_length_unknown(&self) -> bool {
        self.tail.as_ref().is_some_and(|tail| tail.file_offset.saturating_add(tail.length) < self.length)
    }
}

/// One extent of a file and the replicas that can serve it.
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
    /// The chunk's stripe, if it is erasure-coded.
    pub group: Option<Box<GroupPlan>>,
    /// How to request a degraded read of an erasure-coded chunk, if the reader is not given the other shards
    /// of its stripe.
    pub decode: Option<Box<super::DecodePlan>>,
    /// If `replicas` is empty: how many replicas on live chunkservers are corrupt.
    pub corrupt: u8,
    /// Whether the writer stored these bytes as a hole, so that they are all zeros.
    pub is_hole: bool,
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
    /// The id of the chunkserver.
    pub server: ServerId,
    /// The address of the chunkserver.
    pub address: Address,
    /// The rack of the chunkserver.
    pub rack: String,
    /// The access token, if the chunkserver requires one.
    pub token: Option<Token>,
    /// Whether the chunkserver is much slower than the others, and should be tried last.
    pub slow: bool,
    /// The replica's storage medium, or `None` if the chunkserver does not report it.
    pub medium: Option<Medium>,
}
