//! What a client asks of the master. All that holds for a request by its kind is in `requests.rs`.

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

/// What a client asks of the master. Paths are absolute.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
pub enum MasterRequest {
    /// Makes a directory. → [`MasterReply::Done`]
    Mkdir {
        /// The directory.
        path: String,
        /// Also make missing parents, and succeed if it exists.
        parents: bool,
        /// Permission bits.
        mode: u16,
    },
    /// One page of a directory, in name order; of a file, the file itself. → [`MasterReply::Entries`]
    List {
        /// The directory.
        path: String,
        /// Only names after this one.
        after: Option<String>,
        /// At most so many; capped at 1,000.
        limit: u32,
    },
    /// A file's or directory's attributes. → [`MasterReply::Status`]
    Stat {
        /// The path.
        path: String,
    },
    /// Changes permission bits (owner only). → [`MasterReply::Done`]
    Chmod {
        /// The path.
        path: String,
        /// The new bits.
        mode: u16,
    },
    /// Changes owner (root only) or group (owner, to a group of theirs). → [`MasterReply::Done`]
    Chown {
        /// The path.
        path: String,
        /// New owner.
        owner: Option<String>,
        /// New group.
        group: Option<String>,
    },
    /// Sets the time of the last change (owner only). → [`MasterReply::Done`]
    SetModified {
        /// The path.
        path: String,
        /// The new time.
        modified: UnixMs,
    },
    /// Renames a file or tree. → [`MasterReply::Done`]
    Rename {
        /// From this path,
        from: String,
        /// to this one.
        to: String,
        /// Replace an existing file (never a directory).
        replace: bool,
    },
    /// Makes a file of what others have, in their order; no data moves. → [`MasterReply::Status`]
    Concat {
        /// Files, at most 1,000, all with the same number of replicas. They stay as they are.
        sources: Vec<String>,
        /// The new file.
        to: String,
        /// Replace an existing one, even one of `sources`.
        replace: bool,
        /// Permission bits.
        mode: u16,
    },
    /// Moves a file or tree to the trash. → [`MasterReply::Trashed`]
    Delete {
        /// The path.
        path: String,
        /// Also directories that are not empty.
        recursive: bool,
    },
    /// Moves files to the trash in one step, in this order, each only if it is the one that is meant. → [`MasterReply::Deleted`]
    DeleteFiles {
        /// At most 1,000.
        files: Vec<FileToDelete>,
    },
    /// One page of the trash, oldest first. → [`MasterReply::Trash`]
    ListTrash {
        /// Only entries after this one.
        after: Option<TrashId>,
        /// At most so many; capped at 1,000.
        limit: u32,
    },
    /// Gives entries of the trash up for good, and their space back at once; those that are gone already are passed over.
    /// → [`MasterReply::Done`]
    PurgeTrash {
        /// At most 1,000.
        entries: Vec<TrashId>,
    },
    /// Brings back what was deleted. → [`MasterReply::Restored`]
    Restore {
        /// Which entry; `None`: the latest that was deleted from `path`.
        entry: Option<TrashId>,
        /// The original path, when `entry` is `None`.
        path: String,
        /// Where to; `None`: where it was.
        to: Option<String>,
    },
    /// Starts an upload; the file appears at [`MasterRequest::CompleteUpload`]. → [`MasterReply::Upload`]
    BeginUpload {
        /// The file to be.
        path: String,
        /// Replace an existing file at completion.
        replace: bool,
        /// Permission bits.
        mode: u16,
        /// How it is stored.
        options: StorageOptions,
    },
    /// Opens the upload's chunk number `ordinal` for writing; the same grant again while it is open.
    /// → [`MasterReply::Grant`], or [`MasterReply::Sealed`] if that chunk is sealed already
    OpenChunk {
        /// The upload.
        upload: UploadId,
        /// 0, 1, 2, … without gaps, in the file's order.
        ordinal: u32,
        /// Servers the client had trouble with; avoided while others can serve.
        avoid: Vec<ServerId>,
    },
    /// Fences the chunk and settles its length: it contains everything committed. → [`MasterReply::Sealed`]
    SealChunk {
        /// The upload.
        upload: UploadId,
        /// The chunk.
        chunk: ChunkId,
        /// The version that was granted.
        version: ChunkVersion,
        /// Its length, if all that was written into it is committed.
        length: Option<u64>,
    },
    /// Tells that the client is alive. → [`MasterReply::Done`]
    KeepUpload {
        /// The upload.
        upload: UploadId,
    },
    /// Makes the file visible: its chunks in order, all sealed. → [`MasterReply::Status`]
    CompleteUpload {
        /// The upload.
        upload: UploadId,
        /// The file's length in bytes, which must be the sum of its chunks'.
        length: u64,
    },
    /// Gives up. → [`MasterReply::Done`]
    AbortUpload {
        /// The upload.
        upload: UploadId,
    },
    /// Where bytes of a file are. → [`MasterReply::Located`]
    Locate {
        /// The file.
        path: String,
        /// First byte of interest.
        offset: u64,
        /// Bytes of interest; the answer may cover fewer, at the most 1,000 extents.
        length: u64,
    },
    /// The same for a file that was located before, wherever it is now: moved, replaced or in the trash.
    /// → [`MasterReply::Located`]
    LocateFile {
        /// The file.
        file: FileId,
        /// First byte of interest.
        offset: u64,
        /// Bytes of interest, as above.
        length: u64,
    },
    /// Makes an empty file, unless there is one already. → [`MasterReply::Status`]
    CreateFile {
        /// The file.
        path: String,
        /// Permission bits.
        mode: u16,
        /// How it is stored.
        options: StorageOptions,
    },
    /// Opens a file's tail for appends; the same grant again while it is open. → [`MasterReply::Tail`]
    OpenTail {
        /// The file, wherever it is now.
        file: FileId,
        /// As which exclusive writer ([`MasterRequest::TakeTail`]); 0: as one of many.
        term: ExclusiveWriter,
        /// Servers the client had trouble with; avoided while others can serve.
        avoid: Vec<ServerId>,
    },
    /// Settles the length of a file's tail. → [`MasterReply::TailEnd`]
    SealTail {
        /// The file.
        file: FileId,
        /// The tail.
        chunk: ChunkId,
        /// The version under which it was open.
        version: ChunkVersion,
        /// Who asks what became of its last batch.
        writer: WriterId,
    },
    /// Takes a file for one writer: whoever appended to it before is shut out, and so is everybody else until it is released or taken
    /// again. → [`MasterReply::Taken`]
    TakeTail {
        /// The file.
        file: FileId,
    },
    /// Lets everybody append again. Does nothing if somebody else has taken the file since. → [`MasterReply::Done`]
    ReleaseTail {
        /// The file.
        file: FileId,
        /// The number that the writer was given.
        term: ExclusiveWriter,
    },
    /// A replica could not be read as it should: the master has it checked and repaired. → [`MasterReply::Done`]
    ReportBadReplica {
        /// The chunk.
        chunk: ChunkId,
        /// Its version.
        version: ChunkVersion,
        /// Whose replica.
        server: ServerId,
    },
    /// Has a chunkserver emptied so that it can be taken away, or keeps it after all (root only): it gets no new replicas, and
    /// copies elsewhere take the place of those that it has, which stay. → [`MasterReply::Done`]
    Drain {
        /// The server.
        server: ServerId,
        /// Whether it is to go.
        draining: bool,
    },
    /// The cluster's state. → [`MasterReply::Cluster`]
    ClusterStatus,
    /// One page of all chunks that are not as they should be, and then of files that lack bytes of a chunk which they share.
    /// → [`MasterReply::Findings`]
    Fsck {
        /// Where the last page ended.
        after: Option<ChunkId>,
        /// Chunks to look at; capped at 500.
        limit: u32,
    },
    /// One page of what chunkservers have and this log does not know: it was stored after the backup from which the log goes on.
    /// → [`MasterReply::Strays`]
    ListStrays {
        /// Only chunks after this one.
        after: Option<ChunkId>,
        /// Chunks to look at; capped at 500.
        limit: u32,
    },
    /// Gives a finished file its place, and notes with it that Cairn does not read, in one step. With the same path twice only the notes
    /// change. → [`MasterReply::Status`]
    Publish {
        /// Where it is,
        from: String,
        /// and where it is to be.
        to: String,
        /// What may be there.
        replaces: Replaces,
        /// At most 8 KiB.
        notes: String,
    },
    /// A master is to belong to the cluster (root only). It waits there with a blank directory. → [`MasterReply::Done`]
    AddMaster {
        /// Where it is dialled.
        address: Address,
        /// Whether it gets a vote once it has everything; else it only has a copy.
        votes: bool,
    },
    /// A master is to belong to the cluster no more (root only). → [`MasterReply::Done`]
    RemoveMaster {
        /// Its address, as the cluster's status shows it.
        address: Address,
    },
    /// Whoever shows a secret may join (root only): as a user once, as a chunkserver or master any number of times.
    /// → [`MasterReply::Done`]
    Invite {
        /// SHA-256 of the secret, which the master is not told before somebody joins.
        hash: [u8; 32],
        /// As what.
        role: Role,
        /// The name of a user; empty for chunkservers and masters, which bring theirs.
        name: String,
        /// The user's groups; the first owns what the user creates.
        groups: Vec<String>,
        /// For so long, at most 30 days.
        valid_ms: u64,
    },
    /// Whoever was invited joins, with a key of their own. Strangers may ask this. → [`MasterReply::Joined`]
    Join {
        /// The invitation's.
        secret: Secret,
        /// SHA-256 of the joiner's public key: asked again with the same one, the answer is the same.
        key: [u8; 32],
        /// Of a chunkserver its id.
        server: Option<ServerId>,
        /// The public key, if the master is to certify it: a point on the curve P-256, uncompressed (65 bytes).
        public_key: Vec<u8>,
    },
    /// A member is one no more, from its next request on, and all its keys are void (root only). → [`MasterReply::Done`]
    Revoke {
        /// Its name, as [`MasterRequest::ListMembers`] has it.
        name: String,
    },
    /// One page of the members, by name, and with the first one the invitations that still hold: root sees all, others themselves.
    /// → [`MasterReply::Members`]
    ListMembers {
        /// Only names after this one.
        after: Option<String>,
        /// At most so many; capped at 1,000.
        limit: u32,
    },
    /// Where the masters are. → [`MasterReply::Masters`]
    Masters,
    /// Begins a pack, to which only the asker may append. → [`MasterReply::Pack`]
    BeginPack {
        /// How it is stored: files get parts of it that have no more replicas.
        options: StorageOptions,
    },
    /// Changes files, each edit whole or not at all. → [`MasterReply::Edited`]
    Edit {
        /// Where the bytes are; 0 if there are none.
        pack: FileId,
        /// At most 1,000.
        edits: Vec<Edit>,
    },
    /// No more edits come from a pack. What files have of it stays. → [`MasterReply::Done`]
    EndPack {
        /// The pack.
        pack: FileId,
    },
    /// Whether the asker could create a file now. → [`MasterReply::Done`]
    CheckCreate {
        /// The file.
        path: String,
        /// Whether one that is there may be replaced.
        replace: bool,
        /// Permission bits.
        mode: u16,
    },
    /// One page of what files have of chunks that are mostly dead (root only). → [`MasterReply::Parts`]
    ListParts {
        /// Only what comes after this place.
        after: Option<PartPlace>,
        /// At most so many; capped at 1,000.
        limit: u32,
        /// Only of chunks of which so much is dead.
        dead_percent: u8,
    },
    /// Has the master clean soon, as root would. → [`MasterReply::Done`]
    AskCleaning,
    /// The next stretches of files that consist of many small parts (root only). → [`MasterReply::Parts`], which has a stretch for a part
    ListScattered {
        /// Where the last answer said to go on.
        from: Option<PartPlace>,
        /// Of a file that was changed less than so long ago, only the worst.
        rest_ms: u64,
    },
    /// The attributes of a file that was looked at before, without a path. → [`MasterReply::Status`]
    StatFile {
        /// Its [`FileStatus::node`](super::FileStatus::node).
        file: FileId,
    },
    /// Makes an empty file where nothing is. → [`MasterReply::Status`]
    MakeNode {
        /// Where.
        path: String,
        /// Permission bits.
        mode: u16,
        /// What it is.
        kind: FileKind,
        /// Where a link leads, or which device it is; else empty.
        target: String,
        /// How the bytes of a regular file are stored.
        options: StorageOptions,
    },
    /// Takes a name away. → [`MasterReply::Trashed`]
    Unlink {
        /// The name.
        path: String,
        /// Whether it is that of an empty directory, or of something else.
        directory: bool,
        /// `None`: it goes to the trash. Else nobody can restore it, but who has it open can use it for so long.
        keep_ms: Option<u64>,
    },
    /// Gives something another name, as `rename` of file systems does: an empty directory can be replaced by another one.
    /// → [`MasterReply::Trashed`], 0 if nothing was replaced
    Move {
        /// Where it is,
        from: String,
        /// and where it is to be.
        to: String,
        /// Whether what is there may be replaced.
        replace: bool,
        /// What becomes of that: see [`MasterRequest::Unlink`].
        keep_ms: Option<u64>,
    },
    /// Changes attributes of a file or directory that was looked at before. → [`MasterReply::Status`]
    SetAttributes {
        /// Its [`FileStatus::node`](super::FileStatus::node).
        file: FileId,
        /// New permission bits.
        mode: Option<u16>,
        /// New owner.
        owner: Option<String>,
        /// New group.
        group: Option<String>,
        /// When it was last changed.
        modified: Option<UnixMs>,
    },
    /// Gives a file one more name, where nothing is. → [`MasterReply::Status`]
    Link {
        /// Its [`FileStatus::node`](super::FileStatus::node).
        file: FileId,
        /// The name.
        to: String,
    },
    /// Sets an extended attribute, or takes it away. → [`MasterReply::Done`]
    SetXattr {
        /// The file's or directory's [`FileStatus::node`](super::FileStatus::node).
        file: FileId,
        /// Which one.
        name: String,
        /// What it says; `None`: it goes.
        value: Option<Vec<u8>>,
        /// Whether it has to be there, or must not be; `None`: whatever was.
        exists: Option<bool>,
    },
    /// All extended attributes. → [`MasterReply::Xattrs`]
    Xattrs {
        /// As above.
        file: FileId,
    },
    /// Says how a file, or a directory with all that is below it, is kept. → [`MasterReply::Done`]
    SetClass {
        /// Which one.
        path: String,
        /// On what; `None`: as what is above it.
        class: Option<StorageClass>,
        /// How many replicas; 0: as many as the class has.
        replicas: u8,
    },
    /// What was said so. → [`MasterReply::Classes`]
    ListClasses {
        /// What holds for this file or directory; `None`: all that was said.
        path: Option<String>,
    },
    /// Keeps how a directory is now, with all below it; it can be read at `.snapshot/NAME` there. → [`MasterReply::Done`]
    CreateSnapshot {
        /// The directory.
        path: String,
        /// What the snapshot is called.
        name: String,
    },
    /// Gives a snapshot up. → [`MasterReply::Done`]
    DeleteSnapshot {
        /// The directory.
        path: String,
        /// What the snapshot is called.
        name: String,
    },
    /// Which ones there are. → [`MasterReply::Snapshots`]
    ListSnapshots {
        /// Of this directory; `None`: of all that the asker may find.
        path: Option<String>,
    },
    /// Has the master make snapshots of a directory by itself, and remove them. → [`MasterReply::Done`]
    KeepSnapshots {
        /// The directory.
        path: String,
        /// How many are kept; none: no more are made, and those that were stay.
        schedule: Schedule,
    },
    /// Locks a file for a program, or lets it go. → [`MasterReply::Lock`]
    SetLock {
        /// A pack of the asker's. It tells of itself with each request that names it, and with the pack its locks end.
        holder: FileId,
        /// The file's [`FileStatus::node`](super::FileStatus::node).
        file: FileId,
        /// The lock. [`MasterError::Taken`](crate::error::MasterError::Taken) if somebody else's is in its way.
        lock: Lock,
    },
    /// Which lock is in the way of this one. → [`MasterReply::Lock`], with [`LockKind::Free`](super::LockKind::Free) if there is none
    TestLock {
        /// As above.
        holder: FileId,
        /// The file.
        file: FileId,
        /// The lock.
        lock: Lock,
    },
    /// Who needs a chunk, and for what. The answer takes a look at all files. → [`MasterReply::Users`]
    FindUsers {
        /// The chunk.
        chunk: ChunkId,
    },
    /// What would be given back without some snapshots of a directory. The answer takes a look at all files. → [`MasterReply::Weight`]
    WeighSnapshots {
        /// The directory.
        path: String,
        /// They.
        names: Vec<String>,
    },
    /// Makes a directory what it was, in one step. What is replaced or was not there goes to the trash. → [`MasterReply::Done`]
    RestoreSnapshot {
        /// The directory.
        path: String,
        /// The snapshot.
        name: String,
        /// What the directory is now becomes a snapshot of this name.
        keep_as: String,
    },
    /// Gives a snapshot another name. No schedule removes it any more. → [`MasterReply::Done`]
    RenameSnapshot {
        /// The directory.
        path: String,
        /// Its name,
        from: String,
        /// and the new one.
        to: String,
    },
    /// What became of a directory since a snapshot. → [`MasterReply::Differences`]
    DiffSnapshots {
        /// The directory.
        path: String,
        /// The older snapshot.
        from: String,
        /// The newer one; `None`: how it is when the first page is asked for.
        to: Option<String>,
        /// Where the last page ended. [`MasterError::Changed`](crate::error::MasterError::Changed) if the master knows that no more.
        after: Option<DiffPlace>,
    },
    /// As [`MasterRequest::Delete`], and the snapshots of the directory and below it go for good: all or nothing. → [`MasterReply::Trashed`]
    DeleteWithSnapshots {
        /// The directory.
        path: String,
        /// Also one that is not empty.
        recursive: bool,
        /// Change nothing, but refuse what would be refused.
        dry_run: bool,
    },
    /// Makes a snapshot to copy from, of which nothing is left if whoever copies dies. → [`MasterReply::Done`]
    BorrowSnapshot {
        /// The directory.
        path: String,
        /// What it is called.
        name: String,
        /// A pack of the asker's. The snapshot goes when that ends.
        pack: FileId,
        /// So does what was made at this path meanwhile, and is still there.
        copy: String,
    },
    /// How far a file, or those below a directory, are from their class. → [`MasterReply::ClassProgress`]
    CheckClass {
        /// The file or directory.
        path: String,
        /// Where the last page ended.
        after: Option<FileId>,
    },
    /// As `SetClass` with [`StorageClass::Cold`], for data of another age than the cluster's. → [`MasterReply::Done`]
    SetColdAfter {
        /// Which file or directory.
        path: String,
        /// How many replicas there are until then; 0: the cluster's default.
        replicas: u8,
        /// How old chunks are when they are coded.
        after_ms: u64,
    },
    /// What programs have done in directories on loan, in order, up to the first step that is refused. → [`MasterReply::Changed`], or
    /// [`MasterReply::Status`] of a directory that was made and not lent
    Changes {
        /// The pack with which the loans end; 0 for the first one. [`MasterRequest::EndPack`] gives all of them back.
        holder: FileId,
        /// The pack that has the bytes, if there are any.
        pack: FileId,
        /// How many steps of the holder's come before these. Those that were carried out are passed over.
        first: u64,
        /// At most 1,000.
        steps: Vec<super::Step>,
        /// How new files are stored.
        options: StorageOptions,
    },
    /// Tells that a holder of loans lives, and asks whether somebody waits. → [`MasterReply::Renewed`]
    Renew {
        /// As above.
        holder: FileId,
    },
}
