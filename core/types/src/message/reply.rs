//! The master's replies to clients.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use crate::access::Proof;
use crate::id::{Address, ChunkId, ExclusiveWriter, FileId, TrashId, UploadId};
use crate::message::{
    ChunkUsers, ClassProgress, ClassStatus, ClusterStatus, Deletion, DiffPlace, Difference, Edited, FilePlan,
    FileStatus, Finding, Grant, Invitation, LivePart, Lock, MemberStatus, Pack, PartPlace, ScheduleStatus,
    SealedChunk, SnapshotStatus, StorageOptions, Stray, TrashEntry, WriterMark, Xattr,
};
use crate::time::UnixMs;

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
    Changed(Box<super::Changed>),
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
    /// The feeds that the caller may read.
    Feeds {
        /// The feeds, ordered by the id of their directory.
        feeds: Vec<super::FeedStatus>,
    },
    /// Events of a feed.
    FeedPage(super::FeedPage),
    /// The state of standbys.
    Standbys {
        /// The id of this cluster.
        cluster: crate::id::ClusterId,
        /// The standbys, ordered by the id of their directory.
        standbys: Vec<super::StandbyStatus>,
    },
    /// A page of the nodes that differ between two snapshots. It may be empty.
    ChangedNodes {
        /// The nodes. One may be listed twice.
        nodes: Vec<super::ChangedNode>,
        /// Continue here; `None` at the end.
        next: Option<Vec<u8>>,
    },
    /// A page of a file's names.
    HardLinks {
        /// The paths, as in [`ChangedNode`](super::ChangedNode).
        paths: Vec<String>,
        /// Continue after this one; `None` at the end.
        next: Option<FileId>,
    },
    /// A page of the files whose data cannot be read. It may be empty.
    LostFiles {
        /// Each of their names, relative to the requested path: empty, or beginning with `/`.
        paths: Vec<String>,
        /// Continue after this one; `None` at the end.
        next: Option<FileId>,
    },
    /// The paths that have a setting of their own.
    SettingPaths {
        /// Those with a quota.
        quotas: Vec<String>,
        /// Those with a storage class.
        classes: Vec<String>,
        /// Those with a snapshot schedule.
        schedules: Vec<String>,
        /// Those with a change feed.
        feeds: Vec<String>,
    },
    /// A page of a directory, with the blocks of its files.
    LocatedEntries(super::LocatedPage),
    /// The results of `ChangeVersions`.
    VersionsChanged {
        /// One for each change, in order.
        outcomes: Vec<super::VersionOutcome>,
    },
}
