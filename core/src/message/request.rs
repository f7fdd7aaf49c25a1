//! The requests that a client sends to the master. The properties of each request type are in `requests.rs`.

use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use super::{
    DiffPlace, Edit, FileKind, FileToDelete, Lock, PartPlace, Replaces, Schedule, StorageClass,
    StorageOptions,
};
use crate::access::{Role, Secret};
use crate::id::{
    Address, ChunkId, ChunkVersion, ExclusiveWriter, FileId, ServerId, TrashId, UploadId, WriterId,
};
use crate::time::UnixMs;

/// A request from a client to the master. Paths are absolute.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
pub enum MasterRequest {
    /// Creates a directory. → [`MasterReply::Done`]
    Mkdir {
        /// The path of the directory.
        path: String,
        /// Also create missing parents, and succeed if the directory exists.
        parents: bool,
        /// The POSIX permission bits.
        mode: u16,
    },
    /// Lists one page of a directory in name order. For a file, returns the file itself. →
    /// [`MasterReply::Entries`]
    List {
        /// The path of the directory.
        path: String,
        /// Only names after this one.
        after: Option<String>,
        /// The maximum number of results, capped at 1,000.
        limit: u32,
    },
    /// Returns the attributes of a file or directory. → [`MasterReply::Status`]
    Stat {
        /// The path of the file or directory.
        path: String,
    },
    /// Changes permission bits (owner only). → [`MasterReply::Done`]
    Chmod {
        /// The path of the file or directory.
        path: String,
        /// The new bits.
        mode: u16,
    },
    /// Changes the owner (root only) or the group (the owner, to one of their groups). →
    /// [`MasterReply::Done`]
    Chown {
        /// The path of the file or directory.
        path: String,
        /// The new owner.
        owner: Option<String>,
        /// The new group.
        group: Option<String>,
    },
    /// Sets the modification time (owner only). → [`MasterReply::Done`]
    SetModified {
        /// The path of the file or directory.
        path: String,
        /// The new modification time.
        modified: UnixMs,
    },
    /// Renames a file or tree. → [`MasterReply::Done`]
    Rename {
        /// The source path.
        from: String,
        /// The destination path.
        to: String,
        /// Replace an existing file (never a directory).
        replace: bool,
    },
    /// Creates a file by concatenating others, without copying data. → [`MasterReply::Status`]
    Concat {
        /// At most 1,000 files, all with the same replication factor. They are not modified.
        sources: Vec<String>,
        /// The path of the new file.
        to: String,
        /// Replace an existing file, even one of `sources`.
        replace: bool,
        /// The POSIX permission bits.
        mode: u16,
    },
    /// Moves a file or tree to the trash. → [`MasterReply::Trashed`]
    Delete {
        /// The path of the file or directory.
        path: String,
        /// Also delete a directory that is not empty.
        recursive: bool,
    },
    /// Moves files to the trash in one step and in order, each optionally conditional on its id. →
    /// [`MasterReply::Deleted`]
    DeleteFiles {
        /// At most 1,000 files.
        files: Vec<FileToDelete>,
    },
    /// Lists one page of the trash, oldest first. → [`MasterReply::Trash`]
    ListTrash {
        /// Only entries after this one.
        after: Option<TrashId>,
        /// The maximum number of results, capped at 1,000.
        limit: u32,
    },
    /// Permanently deletes trash entries and frees their space immediately. Entries that no longer exist are
    /// skipped. → [`MasterReply::Done`]
    PurgeTrash {
        /// At most 1,000 entries.
        entries: Vec<TrashId>,
    },
    /// Restores a trash entry. → [`MasterReply::Restored`]
    Restore {
        /// The entry to restore, or `None` for the most recent one deleted from `path`.
        entry: Option<TrashId>,
        /// The original path, when `entry` is `None`.
        path: String,
        /// The destination, or `None` for the original path.
        to: Option<String>,
    },
    /// Starts an upload; the file appears at [`MasterRequest::CompleteUpload`]. → [`MasterReply::Upload`]
    BeginUpload {
        /// The path of the new file.
        path: String,
        /// Replace an existing file at completion.
        replace: bool,
        /// The POSIX permission bits.
        mode: u16,
        /// The storage options for the data.
        options: StorageOptions,
    },
    /// Opens the upload's chunk number `ordinal` for writing. Returns the same grant while the chunk is open.
    /// → [`MasterReply::Grant`], or [`MasterReply::Sealed`] if the chunk is already sealed
    OpenChunk {
        /// The id of the upload.
        upload: UploadId,
        /// 0, 1, 2, … without gaps, in the file's order.
        ordinal: u32,
        /// Servers the client had trouble with; avoided while others can serve.
        avoid: Vec<ServerId>,
    },
    /// Fences and seals a chunk. The sealed chunk contains every committed byte. → [`MasterReply::Sealed`]
    SealChunk {
        /// The id of the upload.
        upload: UploadId,
        /// The chunk to seal.
        chunk: ChunkId,
        /// The version that was granted.
        version: ChunkVersion,
        /// The chunk's length, if everything written to it is committed.
        length: Option<u64>,
    },
    /// Renews an upload, so that it does not expire. → [`MasterReply::Done`]
    KeepUpload {
        /// The id of the upload.
        upload: UploadId,
    },
    /// Makes the file visible: its chunks in order, all sealed. → [`MasterReply::Status`]
    CompleteUpload {
        /// The id of the upload.
        upload: UploadId,
        /// The file's length in bytes, which must be the sum of its chunks'.
        length: u64,
    },
    /// Aborts an upload. → [`MasterReply::Done`]
    AbortUpload {
        /// The id of the upload.
        upload: UploadId,
    },
    /// Returns the locations of a byte range of a file. → [`MasterReply::Located`]
    Locate {
        /// The path of the file.
        path: String,
        /// First byte of interest.
        offset: u64,
        /// The length of the range. The response may cover less, because it has at most 1,000 extents.
        length: u64,
    },
    /// Like `Locate`, but by id, so that it also finds a file that was moved, replaced or put in the trash. →
    /// [`MasterReply::Located`]
    LocateFile {
        /// The id of the file.
        file: FileId,
        /// First byte of interest.
        offset: u64,
        /// The length of the range, as in `Locate`.
        length: u64,
    },
    /// Creates an empty file unless the file already exists. → [`MasterReply::Status`]
    CreateFile {
        /// The path of the new file.
        path: String,
        /// The POSIX permission bits.
        mode: u16,
        /// The storage options for the data.
        options: StorageOptions,
    },
    /// Opens a file's tail for appends. Returns the same grant while the tail is open. →
    /// [`MasterReply::Tail`]
    OpenTail {
        /// The id of the file.
        file: FileId,
        /// The exclusive writer number from [`MasterRequest::TakeTail`], or 0 for a shared append.
        term: ExclusiveWriter,
        /// Servers the client had trouble with; avoided while others can serve.
        avoid: Vec<ServerId>,
    },
    /// Seals a file's tail. → [`MasterReply::TailEnd`]
    SealTail {
        /// The id of the file.
        file: FileId,
        /// The tail chunk.
        chunk: ChunkId,
        /// The version under which it was open.
        version: ChunkVersion,
        /// The writer whose last batch the response should report.
        writer: WriterId,
    },
    /// Makes the caller the file's exclusive writer. All other writers, including current ones, are fenced
    /// until the file is released or taken over. → [`MasterReply::Taken`]
    TakeTail {
        /// The id of the file.
        file: FileId,
    },
    /// Ends exclusive writing, so that all writers may append again. Does nothing if another writer has taken
    /// over the file. → [`MasterReply::Done`]
    ReleaseTail {
        /// The id of the file.
        file: FileId,
        /// The number that the writer was given.
        term: ExclusiveWriter,
    },
    /// Reports a failed read of a replica. The master has the replica verified and repaired. →
    /// [`MasterReply::Done`]
    ReportBadReplica {
        /// The id of the chunk.
        chunk: ChunkId,
        /// The version that was read.
        version: ChunkVersion,
        /// The chunkserver that holds the replica.
        server: ServerId,
    },
    /// Starts or cancels draining a chunkserver (root only). A draining server gets no new replicas. Its
    /// existing replicas are copied elsewhere, but not deleted. → [`MasterReply::Done`]
    Drain {
        /// The id of the chunkserver.
        server: ServerId,
        /// True to start draining, false to cancel.
        draining: bool,
    },
    /// Returns the state of the cluster. → [`MasterReply::Cluster`]
    ClusterStatus,
    /// Lists one page of unhealthy chunks, followed by the files that are missing data of a shared chunk. →
    /// [`MasterReply::Findings`]
    Fsck {
        /// Where the last page ended.
        after: Option<ChunkId>,
        /// The number of chunks to examine, capped at 500.
        limit: u32,
    },
    /// Lists one page of replicas that the log does not know, because they were written after the backup from
    /// which the master was restored. → [`MasterReply::Strays`]
    ListStrays {
        /// Only chunks after this one.
        after: Option<ChunkId>,
        /// The number of chunks to examine, capped at 500.
        limit: u32,
    },
    /// Atomically renames a finished file and sets its object metadata, which Cairn does not interpret. If
    /// both paths are equal, only the metadata changes. → [`MasterReply::Status`]
    Publish {
        /// The source path.
        from: String,
        /// The destination path.
        to: String,
        /// The precondition on the destination.
        replaces: Replaces,
        /// The object metadata, at most 8 KiB.
        notes: String,
    },
    /// Adds a master to the cluster (root only). The new master must be running with an empty directory. →
    /// [`MasterReply::Done`]
    AddMaster {
        /// The address of the new master.
        address: Address,
        /// Whether it becomes a voter once it has caught up. Otherwise it stays a learner.
        votes: bool,
    },
    /// Removes a master from the cluster (root only). → [`MasterReply::Done`]
    RemoveMaster {
        /// Its address, as the cluster's status shows it.
        address: Address,
    },
    /// Creates an invitation (root only). A user's invitation can be used once; one for chunkservers or
    /// masters any number of times. → [`MasterReply::Done`]
    Invite {
        /// The SHA-256 of the secret. The master does not learn the secret until the invitation is used.
        hash: [u8; 32],
        /// The role of the invited principal.
        role: Role,
        /// The user name. Empty for chunkservers and masters, which supply their own.
        name: String,
        /// The user's groups. The first one is the group of new files.
        groups: Vec<String>,
        /// How long the invitation is valid, at most 30 days.
        valid_ms: u64,
    },
    /// Redeems an invitation and registers the caller's key. Unauthenticated peers may send this. →
    /// [`MasterReply::Joined`]
    Join {
        /// The secret of the invitation.
        secret: Secret,
        /// The SHA-256 of the caller's public key. A retry with the same key gets the same response.
        key: [u8; 32],
        /// The caller's id, if it is a chunkserver.
        server: Option<ServerId>,
        /// The public key, if the master is to certify it: a point on the curve P-256, uncompressed (65 bytes).
        public_key: Vec<u8>,
    },
    /// Revokes a principal and all its keys, effective from its next request (root only). →
    /// [`MasterReply::Done`]
    Revoke {
        /// The principal's name, as listed by [`MasterRequest::ListMembers`].
        name: String,
    },
    /// Lists one page of principals in name order. The first page includes the valid invitations. Root sees
    /// all principals, and other users only themselves. → [`MasterReply::Members`]
    ListMembers {
        /// Only names after this one.
        after: Option<String>,
        /// The maximum number of results, capped at 1,000.
        limit: u32,
    },
    /// Returns the addresses of the masters. → [`MasterReply::Masters`]
    Masters,
    /// Creates a pack to which only the caller may append. → [`MasterReply::Pack`]
    BeginPack {
        /// The pack's storage options. A file can use the pack only if it needs no more replicas than the
        /// pack has.
        options: StorageOptions,
    },
    /// Applies edits to files. Each edit is atomic. → [`MasterReply::Edited`]
    Edit {
        /// The pack that holds the data, or 0 if there is no data.
        pack: FileId,
        /// At most 1,000 edits.
        edits: Vec<Edit>,
    },
    /// Closes a pack to further edits. Data that files reference is retained. → [`MasterReply::Done`]
    EndPack {
        /// The id of the pack.
        pack: FileId,
    },
    /// Checks whether the caller could create a file now. → [`MasterReply::Done`]
    CheckCreate {
        /// The path of the file.
        path: String,
        /// Whether an existing file may be replaced.
        replace: bool,
        /// The POSIX permission bits.
        mode: u16,
    },
    /// Lists one page of the live extents in mostly dead chunks, for compaction (root only). →
    /// [`MasterReply::Parts`]
    ListParts {
        /// Only extents after this position.
        after: Option<PartPlace>,
        /// The maximum number of results, capped at 1,000.
        limit: u32,
        /// Only chunks of which at least this percentage is dead.
        dead_percent: u8,
    },
    /// Requests that compaction run soon, for callers that may not run it themselves. → [`MasterReply::Done`]
    AskCleaning,
    /// Lists the next fragmented file ranges, which consist of many small extents (root only). →
    /// [`MasterReply::Parts`], with one entry per range
    ListScattered {
        /// The continuation position from the previous response.
        from: Option<PartPlace>,
        /// For files modified more recently than this, list only the most fragmented ranges.
        rest_ms: u64,
    },
    /// Returns the attributes of a file by id, without its path. → [`MasterReply::Status`]
    StatFile {
        /// The file's [`FileStatus::node`](super::FileStatus::node) id.
        file: FileId,
    },
    /// Creates an empty file at a path that must not exist. → [`MasterReply::Status`]
    MakeNode {
        /// The path of the new file.
        path: String,
        /// The POSIX permission bits.
        mode: u16,
        /// The type of the file.
        kind: FileKind,
        /// The link target or device number. Empty for other types.
        target: String,
        /// The storage options for the data.
        options: StorageOptions,
    },
    /// Removes a name. → [`MasterReply::Trashed`]
    Unlink {
        /// The path to remove.
        path: String,
        /// True to remove an empty directory, false to remove any other type.
        directory: bool,
        /// `None` moves the file to the trash. Otherwise it can't be restored, but clients that have it open
        /// can use it for this long.
        keep_ms: Option<u64>,
    },
    /// Renames with POSIX semantics, under which a directory can replace an empty directory. →
    /// [`MasterReply::Trashed`], with 0 if nothing was replaced
    Move {
        /// The source path.
        from: String,
        /// The destination path.
        to: String,
        /// Whether an existing destination may be replaced.
        replace: bool,
        /// Applies to the replaced file: see [`MasterRequest::Unlink`].
        keep_ms: Option<u64>,
    },
    /// Changes the attributes of a file or directory by id. → [`MasterReply::Status`]
    SetAttributes {
        /// The file's [`FileStatus::node`](super::FileStatus::node) id.
        file: FileId,
        /// New permission bits.
        mode: Option<u16>,
        /// The new owner.
        owner: Option<String>,
        /// The new group.
        group: Option<String>,
        /// The new modification time.
        modified: Option<UnixMs>,
    },
    /// Creates a hard link at a path that must not exist. → [`MasterReply::Status`]
    Link {
        /// The file's [`FileStatus::node`](super::FileStatus::node) id.
        file: FileId,
        /// The path of the new link.
        to: String,
    },
    /// Sets or removes an extended attribute. → [`MasterReply::Done`]
    SetXattr {
        /// The file's or directory's [`FileStatus::node`](super::FileStatus::node).
        file: FileId,
        /// The name of the attribute.
        name: String,
        /// The new value, or `None` to remove the attribute.
        value: Option<Vec<u8>>,
        /// If set, requires the attribute to exist (`true`) or not to exist (`false`).
        exists: Option<bool>,
    },
    /// Returns all extended attributes of a file or directory. → [`MasterReply::Xattrs`]
    Xattrs {
        /// The file's or directory's [`FileStatus::node`](super::FileStatus::node).
        file: FileId,
    },
    /// Sets the storage class of a file or directory tree. → [`MasterReply::Done`]
    SetClass {
        /// The path of the file or directory.
        path: String,
        /// The class, or `None` to inherit it from the parent.
        class: Option<StorageClass>,
        /// The number of replicas, or 0 for the default of the class.
        replicas: u8,
    },
    /// Lists storage class settings. → [`MasterReply::Classes`]
    ListClasses {
        /// Return only the setting that applies to this path. `None` returns all settings.
        path: Option<String>,
    },
    /// Creates a snapshot of a directory tree, readable at `.snapshot/NAME` in the directory. →
    /// [`MasterReply::Done`]
    CreateSnapshot {
        /// The path of the directory.
        path: String,
        /// The name of the snapshot.
        name: String,
    },
    /// Deletes a snapshot. → [`MasterReply::Done`]
    DeleteSnapshot {
        /// The path of the directory.
        path: String,
        /// The name of the snapshot.
        name: String,
    },
    /// Lists snapshots and their schedules. → [`MasterReply::Snapshots`]
    ListSnapshots {
        /// The directory, or `None` for all directories that the caller can see.
        path: Option<String>,
    },
    /// Sets the schedule by which the master creates and deletes snapshots of a directory. →
    /// [`MasterReply::Done`]
    KeepSnapshots {
        /// The path of the directory.
        path: String,
        /// How many snapshots to retain. All zeros stop the schedule and leave the existing snapshots.
        schedule: Schedule,
    },
    /// Acquires or releases an advisory lock. → [`MasterReply::Lock`]
    SetLock {
        /// A pack of the caller, which acts as the session for its locks. Each request that names the pack
        /// renews it, and the locks are released when it ends.
        holder: FileId,
        /// The file's [`FileStatus::node`](super::FileStatus::node).
        file: FileId,
        /// The lock to set. The request fails with [`MasterError::Taken`](crate::error::MasterError::Taken)
        /// if another owner's lock conflicts.
        lock: Lock,
    },
    /// Returns a lock that conflicts with the given one. → [`MasterReply::Lock`], with
    /// [`LockKind::Free`](super::LockKind::Free) if there is none
    TestLock {
        /// A pack of the caller, as in `SetLock`.
        holder: FileId,
        /// The id of the file.
        file: FileId,
        /// The lock to test.
        lock: Lock,
    },
    /// Finds everything that references a chunk. This scans all files. → [`MasterReply::Users`]
    FindUsers {
        /// The id of the chunk.
        chunk: ChunkId,
    },
    /// Estimates the space that deleting some snapshots of a directory would free. This scans all files. →
    /// [`MasterReply::Weight`]
    WeighSnapshots {
        /// The path of the directory.
        path: String,
        /// The names of the snapshots.
        names: Vec<String>,
    },
    /// Atomically restores a directory from a snapshot. Entries that are replaced or absent from the snapshot
    /// go to the trash. → [`MasterReply::Done`]
    RestoreSnapshot {
        /// The path of the directory.
        path: String,
        /// The name of the snapshot.
        name: String,
        /// The name of a new snapshot that preserves the directory's current state.
        keep_as: String,
    },
    /// Renames a snapshot. A schedule no longer deletes it afterwards. → [`MasterReply::Done`]
    RenameSnapshot {
        /// The path of the directory.
        path: String,
        /// The current name.
        from: String,
        /// The new name.
        to: String,
    },
    /// Lists one page of the changes to a directory since a snapshot. → [`MasterReply::Differences`]
    DiffSnapshots {
        /// The path of the directory.
        path: String,
        /// The older snapshot.
        from: String,
        /// The newer snapshot, or `None` for the state at the time of the first page.
        to: Option<String>,
        /// Where the last page ended. The request fails with
        /// [`MasterError::Changed`](crate::error::MasterError::Changed) if the master has discarded that
        /// diff.
        after: Option<DiffPlace>,
    },
    /// Like [`MasterRequest::Delete`], but also permanently deletes all snapshots of and below the directory,
    /// atomically. → [`MasterReply::Trashed`]
    DeleteWithSnapshots {
        /// The path of the directory.
        path: String,
        /// Also delete a directory that is not empty.
        recursive: bool,
        /// Only check whether the request would succeed.
        dry_run: bool,
    },
    /// Creates a temporary snapshot to copy from, which is cleaned up if the copying client dies. →
    /// [`MasterReply::Done`]
    BorrowSnapshot {
        /// The path of the directory.
        path: String,
        /// The name of the snapshot.
        name: String,
        /// A pack of the caller. The snapshot is deleted when the pack ends.
        pack: FileId,
        /// The path of the partial copy. Anything created there in the meantime is deleted along with the
        /// snapshot.
        copy: String,
    },
    /// Reports the progress of moving a file or directory tree to its storage class. →
    /// [`MasterReply::ClassProgress`]
    CheckClass {
        /// The path of the file or directory.
        path: String,
        /// Where the last page ended.
        after: Option<FileId>,
    },
    /// Like `SetClass` with [`StorageClass::Cold`], but overrides the cluster's age threshold. →
    /// [`MasterReply::Done`]
    SetColdAfter {
        /// The path of the file or directory.
        path: String,
        /// The number of replicas before erasure coding, or 0 for the cluster's default.
        replicas: u8,
        /// The age at which chunks are erasure-coded.
        after_ms: u64,
    },
    /// Applies a holder's changes in delegated directories in order, stopping at the first rejected step. →
    /// [`MasterReply::Changed`], or [`MasterReply::Status`] if a directory was created but not delegated
    Changes {
        /// The pack whose lifetime bounds the delegations, or 0 when requesting the first one.
        /// [`MasterRequest::EndPack`] returns all of them.
        holder: FileId,
        /// The pack that holds the data, or 0 if there is no data.
        pack: FileId,
        /// The number of the holder's steps that precede these. Steps that were already applied are skipped.
        first: u64,
        /// At most 1,000 steps.
        steps: Vec<super::Step>,
        /// The storage options for the data.
        options: StorageOptions,
    },
    /// Renews a holder's delegations and checks for a recall. → [`MasterReply::Renewed`]
    Renew {
        /// The holder's pack, as in `Changes`.
        holder: FileId,
    },
}
