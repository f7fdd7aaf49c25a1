//! The table of requests to the master: the only place where a request is declared.
//!
//! Each entry has the variant of [`MasterRequest`], followed by:
//!
//! - `route`: where the master handles it; see [`routed::Routed`].
//! - `rpc`: its RPC and messages in `cairn.proto`, the module generated for the reply, and the replies that
//!   it can get.
//! - `line`: its text in traces and in the audit log, as arguments of `write!`. Operators keep the audit log,
//!   so the text must not change.
//! - `rules`: its [`Rules`].
//! - `paths`: the paths that it names.
//!
//! The expressions see the variant's fields by reference. Append new entries, because serde and `Hash` number
//! the variants.

mod expand;

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::{self, Debug, Display, Formatter};
use serde::{Deserialize, Serialize};

use self::expand::{requests, route_enum, routes};
#[cfg(doc)]
use super::MasterReply;
use super::display::ChunkAtVersion;
use super::{
    CompactionReport, CreationMode, DiffPlace, Edit, FeedSettings, FeedStart, FileKind, FileToDelete, Hold,
    Lock, NodeAcls, ObjectLock, PartPlace, QuotaLimits, Replaces, Schedule, StandbyAction, Step,
    StorageClass, StorageOptions, StreamOpening, VersionChange, VersionId, VersioningAction,
};
use crate::access::acl::Acl;
use crate::access::{Role, Secret};
use crate::id::{
    Address, ChunkId, ChunkVersion, ExclusiveWriter, FileId, ServerId, TrashId, UploadId, WriterId,
};
use crate::requests::{
    AllowedCallers, BeforeLogConfirmed, CHANGE, READ, REPEATABLE, Rules, Source, Stale, Subject,
};
use crate::time::{UnixMs, UnixNs};

requests! { $
    /// Creates a directory. → [`MasterReply::Done`]
    Mkdir {
        /// The path of the directory.
        path: String,
        /// Also create missing parents, and succeed if the directory exists.
        parents: bool,
        /// The POSIX permission bits, or a [`CreationMode`].
        mode: u16,
    } => {
        route: Verbatim,
        rpc: Mkdir(MkdirRequest) -> MkdirReply, mkdir_reply { Done },
        line: ("Mkdir path={path:?} parents={parents} mode={:o}", CreationMode::masked(*mode)),
        rules: CHANGE,
        paths: [path],
    }
    /// Lists one page of a directory in name order. For a file, returns the file itself. →
    /// [`MasterReply::Entries`]
    List {
        /// The path of the directory.
        path: String,
        /// Only names after this one.
        after: Option<String>,
        /// The maximum number of results, capped at 1,000.
        limit: u32,
    } => {
        route: Read,
        rpc: List(ListRequest) -> ListReply, list_reply { Entries },
        line: ("List path={path:?} after={after:?} limit={limit}"),
        rules: Rules { stale: Stale::Yes, read_subject: Subject::Path(path), ..READ },
        paths: [path],
    }
    /// Returns the attributes of a file or directory. → [`MasterReply::Status`]
    Stat {
        /// The path of the file or directory.
        path: String,
    } => {
        route: Read,
        rpc: Stat(StatRequest) -> StatReply, stat_reply { Status },
        line: ("Stat path={path:?}"),
        rules: Rules { stale: Stale::Yes, read_subject: Subject::Path(path), ..READ },
        paths: [path],
    }
    /// Changes permission bits (owner only). → [`MasterReply::Done`]
    Chmod {
        /// The path of the file or directory.
        path: String,
        /// The new bits.
        mode: u16,
    } => {
        route: Verbatim,
        rpc: Chmod(ChmodRequest) -> ChmodReply, chmod_reply { Done },
        line: ("Chmod path={path:?} mode={mode:o}"),
        rules: CHANGE,
        paths: [path],
    }
    /// Changes the owner (root only) or the group (the owner, to one of their groups). →
    /// [`MasterReply::Done`]
    Chown {
        /// The path of the file or directory.
        path: String,
        /// The new owner.
        owner: Option<String>,
        /// The new group.
        group: Option<String>,
    } => {
        route: Verbatim,
        rpc: Chown(ChownRequest) -> ChownReply, chown_reply { Done },
        line: ("Chown path={path:?} owner={owner:?} group={group:?}"),
        rules: CHANGE,
        paths: [path],
    }
    /// Sets the modification time (owner only). → [`MasterReply::Done`]
    SetModified {
        /// The path of the file or directory.
        path: String,
        /// The new modification time.
        modified: UnixMs,
    } => {
        route: Verbatim,
        rpc: SetModified(SetModifiedRequest) -> SetModifiedReply, set_modified_reply { Done },
        line: ("SetModified path={path:?} modified={}", modified.0),
        rules: CHANGE,
        paths: [path],
    }
    /// Renames a file or tree. → [`MasterReply::Done`]
    Rename {
        /// The source path.
        from: String,
        /// The destination path.
        to: String,
        /// Replace an existing file (never a directory).
        replace: bool,
    } => {
        route: Change,
        rpc: Rename(RenameRequest) -> RenameReply, rename_reply { Done },
        line: ("Rename from={from:?} to={to:?} replace={replace}"),
        rules: CHANGE,
        paths: [from, to],
    }
    /// Creates a file by concatenating others, without copying data. → [`MasterReply::Status`]
    Concat {
        /// At most 1,000 files, all with the same replication factor. They are not modified.
        sources: Vec<String>,
        /// The path of the new file.
        to: String,
        /// Replace an existing file, even one of `sources`.
        replace: bool,
        /// The POSIX permission bits, or a [`CreationMode`].
        mode: u16,
    } => {
        route: Change,
        rpc: Concat(ConcatRequest) -> ConcatReply, concat_reply { Status },
        line: ("Concat sources={sources:?} to={to:?} replace={replace}"),
        rules: Rules { source: Source::Files(sources), ..CHANGE },
        paths: sources.iter().chain([to]),
    }
    /// Moves a file or tree to the trash. → [`MasterReply::Trashed`]
    Delete {
        /// The path of the file or directory.
        path: String,
        /// Also delete a directory that is not empty.
        recursive: bool,
    } => {
        route: Change,
        rpc: Delete(DeleteRequest) -> DeleteReply, delete_reply { Trashed },
        line: ("Delete path={path:?} recursive={recursive}"),
        rules: CHANGE,
        paths: [path],
    }
    /// Moves files to the trash in one step and in order, each optionally conditional on its id. →
    /// [`MasterReply::Deleted`]
    DeleteFiles {
        /// At most 1,000 files.
        files: Vec<FileToDelete>,
    } => {
        route: Component,
        rpc: DeleteFiles(DeleteFilesRequest) -> DeleteFilesReply, delete_files_reply { Deleted },
        line: ("DeleteFiles count={}{}", files.len(), FirstItem(files.first().map(|file| &file.path))),
        rules: CHANGE,
        paths: files.iter().map(|file| &file.path),
    }
    /// Lists one page of the trash, oldest first. → [`MasterReply::Trash`]
    ListTrash {
        /// Only entries after this one.
        after: Option<TrashId>,
        /// The maximum number of results, capped at 1,000.
        limit: u32,
    } => {
        route: Read,
        rpc: ListTrash(ListTrashRequest) -> ListTrashReply, list_trash_reply { Trash },
        line: ("ListTrash limit={limit}"),
        rules: Rules { stale: Stale::Yes, ..READ },
        paths: [],
    }
    /// Permanently deletes trash entries and frees their space immediately. Entries that no longer exist are
    /// skipped. → [`MasterReply::Done`]
    PurgeTrash {
        /// At most 1,000 entries.
        entries: Vec<TrashId>,
    } => {
        route: Verbatim,
        rpc: PurgeTrash(PurgeTrashRequest) -> PurgeTrashReply, purge_trash_reply { Done },
        line: ("PurgeTrash entries={}", entries.len()),
        rules: CHANGE,
        paths: [],
    }
    /// Restores a trash entry. → [`MasterReply::Restored`]
    Restore {
        /// The entry to restore, or `None` for the most recent one deleted from `path`.
        entry: Option<TrashId>,
        /// The original path, when `entry` is `None`.
        path: String,
        /// The destination, or `None` for the original path.
        to: Option<String>,
    } => {
        route: Verbatim,
        rpc: Restore(RestoreRequest) -> RestoreReply, restore_reply { Restored },
        line: ("Restore entry={} path={path:?} to={to:?}", entry.map_or(0, |entry| entry.0)),
        rules: CHANGE,
        paths: [path].into_iter().chain(to),
    }
    /// Starts an upload; the file appears at [`MasterRequest::CompleteUpload`]. → [`MasterReply::Upload`]
    BeginUpload {
        /// The path of the new file.
        path: String,
        /// Replace an existing file at completion.
        replace: bool,
        /// The POSIX permission bits, or a [`CreationMode`].
        mode: u16,
        /// The storage options for the data.
        options: StorageOptions,
    } => {
        route: Change,
        rpc: BeginUpload(BeginUploadRequest) -> BeginUploadReply, begin_upload_reply { Upload },
        line: ("BeginUpload path={path:?} replace={replace}"),
        rules: CHANGE,
        paths: [path],
    }
    /// Opens the upload's chunk number `ordinal` for writing. Returns the same grant while the chunk is open.
    /// → [`MasterReply::Grant`], or [`MasterReply::Sealed`] if the chunk is already sealed
    OpenChunk {
        /// The id of the upload.
        upload: UploadId,
        /// 0, 1, 2, … without gaps, in the file's order.
        ordinal: u32,
        /// Servers the client had trouble with; avoided while others can serve.
        avoid: Vec<ServerId>,
    } => {
        route: Component,
        rpc: AssignChunk(AssignChunkRequest) -> AssignChunkReply, assign_chunk_reply { Grant, Sealed },
        line: ("OpenChunk upload={} ordinal={ordinal} avoid={}", upload.0, avoid.len()),
        rules: Rules { upload: Some(*upload), ..REPEATABLE },
        paths: [],
    }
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
    } => {
        route: Component,
        rpc: SealChunk(SealChunkRequest) -> SealChunkReply, seal_chunk_reply { Sealed },
        line: ("SealChunk {} upload={} len={}", ChunkAtVersion(*chunk, *version), upload.0, length.unwrap_or(0)),
        rules: Rules { upload: Some(*upload), ..REPEATABLE },
        paths: [],
    }
    /// Renews an upload, so that it does not expire. → [`MasterReply::Done`]
    KeepUpload {
        /// The id of the upload.
        upload: UploadId,
    } => {
        route: Read,
        rpc: KeepUpload(KeepUploadRequest) -> KeepUploadReply, keep_upload_reply { Done },
        line: ("KeepUpload upload={}", upload.0),
        // The writer of a pack also uses this request to renew the pack during a slow write.
        rules: Rules { pack: Some(FileId(upload.0)), upload: Some(*upload), ..READ },
        paths: [],
    }
    /// Makes the file visible: its chunks in order, all sealed. → [`MasterReply::Status`]
    CompleteUpload {
        /// The id of the upload.
        upload: UploadId,
        /// The file's length in bytes, which must be the sum of its chunks'.
        length: u64,
    } => {
        route: Change,
        rpc: CompleteUpload(CompleteUploadRequest) -> CompleteUploadReply, complete_upload_reply { Status },
        line: ("CompleteUpload upload={} len={length}", upload.0),
        rules: Rules { upload: Some(*upload), source: Source::Upload(*upload), ..CHANGE },
        paths: [],
    }
    /// Aborts an upload. → [`MasterReply::Done`]
    AbortUpload {
        /// The id of the upload.
        upload: UploadId,
    } => {
        route: Verbatim,
        rpc: AbortUpload(AbortUploadRequest) -> AbortUploadReply, abort_upload_reply { Done },
        line: ("AbortUpload upload={}", upload.0),
        rules: CHANGE,
        paths: [],
    }
    /// Returns the locations of a byte range of a file. → [`MasterReply::Located`]
    Locate {
        /// The path of the file.
        path: String,
        /// First byte of interest.
        offset: u64,
        /// The length of the range. The response may cover less, because it has at most 1,000 extents.
        length: u64,
    } => {
        route: Read,
        rpc: GetChunkLocation(GetChunkLocationRequest) -> GetChunkLocationReply, get_chunk_location_reply { Located },
        line: ("Locate path={path:?} at={offset} len={length}"),
        rules: Rules { stale: Stale::WithoutLeader, read_subject: Subject::Target(path), ..READ },
        paths: [path],
    }
    /// Like `Locate`, but by id, so that it also finds a file that was moved, replaced or put in the trash. →
    /// [`MasterReply::Located`]
    LocateFile {
        /// The id of the file.
        file: FileId,
        /// First byte of interest.
        offset: u64,
        /// The length of the range, as in `Locate`.
        length: u64,
    } => {
        route: Read,
        rpc: LocateFile(LocateFileRequest) -> LocateFileReply, locate_file_reply { Located },
        line: ("LocateFile id={} at={offset} len={length}", file.0),
        rules: Rules { stale: Stale::WithoutLeader, read_subject: Subject::File(*file), ..READ },
        paths: [],
    }
    /// Creates an empty file unless the file already exists. → [`MasterReply::Status`]
    CreateFile {
        /// The path of the new file.
        path: String,
        /// The POSIX permission bits, or a [`CreationMode`].
        mode: u16,
        /// The storage options for the data.
        options: StorageOptions,
    } => {
        route: Change,
        rpc: CreateFile(CreateFileRequest) -> CreateFileReply, create_file_reply { Status },
        line: ("CreateFile path={path:?} mode={:o}", CreationMode::masked(*mode)),
        rules: CHANGE,
        paths: [path],
    }
    /// Opens a file's tail for appends. Returns the same grant while the tail is open. →
    /// [`MasterReply::Tail`]
    OpenTail {
        /// The id of the file.
        file: FileId,
        /// The exclusive writer number from [`MasterRequest::TakeTail`], or 0 for a shared append.
        term: ExclusiveWriter,
        /// Servers the client had trouble with; avoided while others can serve.
        avoid: Vec<ServerId>,
    } => {
        route: Component,
        rpc: OpenTail(OpenTailRequest) -> OpenTailReply, open_tail_reply { Tail },
        line: ("OpenTail id={} term={} avoid={}", file.0, term.0, avoid.len()),
        rules: Rules { pack: Some(*file), ..REPEATABLE },
        paths: [],
    }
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
    } => {
        route: Component,
        rpc: SealTail(SealTailRequest) -> SealTailReply, seal_tail_reply { TailEnd },
        line: ("SealTail {} id={} {writer}", ChunkAtVersion(*chunk, *version), file.0),
        rules: Rules { pack: Some(*file), ..REPEATABLE },
        paths: [],
    }
    /// Makes the caller the file's exclusive writer. All other writers, including current ones, are fenced
    /// until the file is released or taken over. → [`MasterReply::Taken`]
    TakeTail {
        /// The id of the file.
        file: FileId,
    } => {
        route: Change,
        rpc: TakeTail(TakeTailRequest) -> TakeTailReply, take_tail_reply { Taken },
        line: ("TakeTail id={}", file.0),
        rules: CHANGE,
        paths: [],
    }
    /// Ends exclusive writing, so that all writers may append again. Does nothing if another writer has taken
    /// over the file. → [`MasterReply::Done`]
    ReleaseTail {
        /// The id of the file.
        file: FileId,
        /// The number that the writer was given.
        term: ExclusiveWriter,
    } => {
        route: Change,
        rpc: ReleaseTail(ReleaseTailRequest) -> ReleaseTailReply, release_tail_reply { Done },
        line: ("ReleaseTail id={} term={}", file.0, term.0),
        rules: CHANGE,
        paths: [],
    }
    /// Reports a failed read of a replica. The master has the replica verified and repaired. →
    /// [`MasterReply::Done`]
    ReportBadReplica {
        /// The id of the chunk.
        chunk: ChunkId,
        /// The version that was read.
        version: ChunkVersion,
        /// The chunkserver that holds the replica.
        server: ServerId,
    } => {
        route: Component,
        rpc: ReportBadReplica(ReportBadReplicaRequest) -> ReportBadReplicaReply, report_bad_replica_reply { Done },
        line: ("ReportBadReplica {} on={server}", ChunkAtVersion(*chunk, *version)),
        rules: READ,
        paths: [],
    }
    /// Starts or cancels draining a chunkserver (root only). A draining server gets no new replicas. Its
    /// existing replicas are copied elsewhere, but not deleted. → [`MasterReply::Done`]
    Drain {
        /// The id of the chunkserver.
        server: ServerId,
        /// True to start draining, false to cancel.
        draining: bool,
    } => {
        route: Verbatim,
        rpc: Drain(DrainRequest) -> DrainReply, drain_reply { Done },
        line: ("Drain {server} {draining}"),
        rules: CHANGE,
        paths: [],
    }
    /// Returns the state of the cluster. → [`MasterReply::Cluster`]
    ClusterStatus => {
        route: Read,
        rpc: GetClusterStatus(GetClusterStatusRequest) -> GetClusterStatusReply, get_cluster_status_reply { Cluster },
        line: ("ClusterStatus"),
        rules: Rules { early: BeforeLogConfirmed::Yes, ..READ },
        paths: [],
    }
    /// Lists one page of unhealthy chunks, followed by the files that are missing data of a shared chunk. →
    /// [`MasterReply::Findings`]
    Fsck {
        /// Where the last page ended.
        after: Option<ChunkId>,
        /// The number of chunks to examine, capped at 500.
        limit: u32,
    } => {
        route: Read,
        rpc: Fsck(FsckRequest) -> FsckReply, fsck_reply { Findings },
        line: ("Fsck after={} limit={limit}", after.map_or(0, |chunk| chunk.0)),
        rules: Rules { caller: AllowedCallers::Root, early: BeforeLogConfirmed::Yes, ..READ },
        paths: [],
    }
    /// Lists one page of replicas that the log does not know, because they were written after the backup from
    /// which the master was restored. → [`MasterReply::Strays`]
    ListStrays {
        /// Only chunks after this one.
        after: Option<ChunkId>,
        /// The number of chunks to examine, capped at 500.
        limit: u32,
    } => {
        route: Read,
        rpc: ListStrays(ListStraysRequest) -> ListStraysReply, list_strays_reply { Strays },
        line: ("ListStrays after={} limit={limit}", after.map_or(0, |chunk| chunk.0)),
        rules: Rules { caller: AllowedCallers::Root, early: BeforeLogConfirmed::Yes, ..READ },
        paths: [],
    }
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
    } => {
        route: Change,
        rpc: Publish(PublishRequest) -> PublishReply, publish_reply { Status },
        line: ("Publish {from} -> {to} replaces={replaces:?}"),
        rules: CHANGE,
        paths: [from, to],
    }
    /// Adds a master to the cluster (root only). The new master must be running with an empty directory. →
    /// [`MasterReply::Done`]
    AddMaster {
        /// The address of the new master.
        address: Address,
        /// Whether it becomes a voter once it has caught up. Otherwise it stays a learner.
        votes: bool,
    } => {
        route: Component,
        rpc: AddMaster(AddMasterRequest) -> AddMasterReply, add_master_reply { Done },
        line: ("AddMaster {address} votes={votes}"),
        rules: Rules { early: BeforeLogConfirmed::WithoutServers, ..REPEATABLE },
        paths: [],
    }
    /// Removes a master from the cluster (root only). → [`MasterReply::Done`]
    RemoveMaster {
        /// Its address, as the cluster's status shows it.
        address: Address,
    } => {
        route: Component,
        rpc: RemoveMaster(RemoveMasterRequest) -> RemoveMasterReply, remove_master_reply { Done },
        line: ("RemoveMaster {address}"),
        rules: Rules { early: BeforeLogConfirmed::WithoutServers, ..REPEATABLE },
        paths: [],
    }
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
    } => {
        route: Change,
        rpc: Invite(InviteRequest) -> InviteReply, invite_reply { Done },
        line: ("Invite {role} {name:?}"),
        rules: Rules { caller: AllowedCallers::Members, early: BeforeLogConfirmed::UnlessOutdated, ..CHANGE },
        paths: [],
    }
    /// Redeems an invitation and registers the caller's key. Unauthenticated peers may send this. →
    /// [`MasterReply::Joined`]
    Join {
        /// The secret of the invitation.
        secret: Secret,
        /// The SHA-256 of the caller's public key. A retry with the same key gets the same response.
        key: [u8; 32],
        /// The caller's id, if it is a chunkserver.
        server: Option<ServerId>,
        /// The public key, if the master is to certify it: a point on the curve P-256, uncompressed (65
        /// bytes).
        public_key: Vec<u8>,
    } => {
        route: Component,
        rpc: Join(JoinRequest) -> JoinReply, join_reply { Joined },
        line: ("Join server={}", server.map_or(0, |server| server.0)),
        rules: Rules { early: BeforeLogConfirmed::UnlessOutdated, ..REPEATABLE },
        paths: [],
    }
    /// Revokes a principal and all its keys, effective from its next request (root only). →
    /// [`MasterReply::Done`]
    Revoke {
        /// The principal's name, as listed by [`MasterRequest::ListMembers`].
        name: String,
    } => {
        route: Change,
        rpc: Revoke(RevokeRequest) -> RevokeReply, revoke_reply { Done },
        line: ("Revoke {name:?}"),
        rules: Rules { caller: AllowedCallers::Members, ..CHANGE },
        paths: [],
    }
    /// Lists one page of principals in name order. The first page includes the valid invitations. Root sees
    /// all principals, and other users only themselves. → [`MasterReply::Members`]
    ListMembers {
        /// Only names after this one.
        after: Option<String>,
        /// The maximum number of results, capped at 1,000.
        limit: u32,
    } => {
        route: Read,
        rpc: ListMembers(ListMembersRequest) -> ListMembersReply, list_members_reply { Members },
        line: ("ListMembers after={after:?} limit={limit}"),
        rules: Rules { early: BeforeLogConfirmed::UnlessOutdated, stale: Stale::Yes, ..READ },
        paths: [],
    }
    /// Returns the addresses of the masters. → [`MasterReply::Masters`]
    Masters => {
        route: Read,
        rpc: GetMasters(GetMastersRequest) -> GetMastersReply, get_masters_reply { Masters },
        line: ("Masters"),
        rules: Rules { stale: Stale::Yes, ..READ },
        paths: [],
    }
    /// Creates a pack to which only the caller may append. → [`MasterReply::Pack`]
    BeginPack {
        /// The pack's storage options. A file can use the pack only if it needs no more replicas than the
        /// pack has.
        options: StorageOptions,
    } => {
        route: Change,
        rpc: BeginPack(BeginPackRequest) -> BeginPackReply, begin_pack_reply { Pack },
        line: ("BeginPack n={}", options.replication),
        rules: CHANGE,
        paths: [],
    }
    /// Applies edits to files. Each edit is atomic. → [`MasterReply::Edited`]
    Edit {
        /// The pack that holds the data, or 0 if there is no data.
        pack: FileId,
        /// At most 1,000 edits.
        edits: Vec<Edit>,
    } => {
        route: Change,
        rpc: Edit(EditRequest) -> EditReply, edit_reply { Edited },
        line: ("Edit pack={} count={}{}", pack.0, edits.len(), FirstItem(edits.first().map(Edit::redacted))),
        rules: Rules { pack: Some(*pack), source: Source::Edits(edits), ..CHANGE },
        paths: edits.iter().filter_map(Edit::created_path),
    }
    /// Closes a pack to further edits. Data that files reference is retained. → [`MasterReply::Done`]
    EndPack {
        /// The id of the pack.
        pack: FileId,
    } => {
        route: Verbatim,
        rpc: EndPack(EndPackRequest) -> EndPackReply, end_pack_reply { Done },
        line: ("EndPack pack={}", pack.0),
        rules: CHANGE,
        paths: [],
    }
    /// Checks whether the caller could create a file now. → [`MasterReply::Done`]
    CheckCreate {
        /// The path of the file.
        path: String,
        /// Whether an existing file may be replaced.
        replace: bool,
        /// The POSIX permission bits, or a [`CreationMode`].
        mode: u16,
    } => {
        route: Read,
        rpc: CheckCreate(CheckCreateRequest) -> CheckCreateReply, check_create_reply { Done, Classes },
        line: ("CheckCreate path={path:?} replace={replace}"),
        rules: Rules { read_subject: Subject::Path(path), ..READ },
        paths: [path],
    }
    /// Lists one page of the live extents in mostly dead chunks, for compaction (root only). →
    /// [`MasterReply::Parts`]
    ListParts {
        /// Only extents after this position.
        after: Option<PartPlace>,
        /// The maximum number of results, capped at 1,000.
        limit: u32,
        /// Only chunks of which at least this percentage is dead.
        dead_percent: u8,
    } => {
        route: Component,
        rpc: ListParts(ListPartsRequest) -> ListPartsReply, list_parts_reply { Parts },
        line: ("ListParts after={}", after.map_or(0, |place| place.file.0)),
        rules: Rules { caller: AllowedCallers::Root, ..READ },
        paths: [],
    }
    /// Requests that compaction run soon, for callers that may not run it themselves. → [`MasterReply::Done`]
    AskCleaning => {
        route: Read,
        rpc: AskCleaning(AskCleaningRequest) -> EndPackReply, end_pack_reply { Done },
        line: ("AskCleaning"),
        rules: READ,
        paths: [],
    }
    /// Lists the next fragmented file ranges, which consist of many small extents (root only). →
    /// [`MasterReply::Parts`], with one entry per range
    ListScattered {
        /// The continuation position from the previous response.
        from: Option<PartPlace>,
        /// For files modified more recently than this, list only the most fragmented ranges.
        rest_ms: u64,
    } => {
        route: Read,
        rpc: ListScattered(ListScatteredRequest) -> ListPartsReply, list_parts_reply { Parts },
        line: ("ListScattered from={}", from.map_or(0, |place| place.file.0)),
        rules: Rules { caller: AllowedCallers::Root, ..READ },
        paths: [],
    }
    /// Returns the attributes of a file by id, without its path. → [`MasterReply::Status`]
    StatFile {
        /// The file's [`FileStatus::node`](super::FileStatus::node) id. After release 0.2, also its content
        /// id.
        file: FileId,
    } => {
        route: Read,
        rpc: StatFile(StatFileRequest) -> StatFileReply, stat_file_reply { Status },
        line: ("StatFile id={}", file.0),
        rules: Rules { stale: Stale::Yes, read_subject: Subject::File(*file), ..READ },
        paths: [],
    }
    /// Creates an empty file at a path that must not exist. → [`MasterReply::Status`]
    MakeNode {
        /// The path of the new file.
        path: String,
        /// The POSIX permission bits, or a [`CreationMode`].
        mode: u16,
        /// The type of the file.
        kind: FileKind,
        /// The link target or device number. Empty for other types.
        target: String,
        /// The storage options for the data.
        options: StorageOptions,
    } => {
        route: Change,
        rpc: MakeNode(MakeNodeRequest) -> MakeNodeReply, make_node_reply { Status },
        line: ("MakeNode path={path:?} mode={:o} kind={kind:?}", CreationMode::masked(*mode)),
        rules: CHANGE,
        paths: [path],
    }
    /// Removes a name. → [`MasterReply::Trashed`]
    Unlink {
        /// The path to remove.
        path: String,
        /// True to remove an empty directory, false to remove any other type.
        directory: bool,
        /// `None` moves the file to the trash. Otherwise it can't be restored, but clients that have it open
        /// can use it for this long.
        keep_ms: Option<u64>,
    } => {
        route: Change,
        rpc: Unlink(UnlinkRequest) -> UnlinkReply, unlink_reply { Trashed },
        line: ("Unlink path={path:?} directory={directory}"),
        rules: CHANGE,
        paths: [path],
    }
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
    } => {
        route: Change,
        rpc: Move(MoveRequest) -> MoveReply, move_reply { Trashed },
        line: ("Move from={from:?} to={to:?} replace={replace}"),
        rules: CHANGE,
        paths: [from, to],
    }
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
    } => {
        route: Verbatim,
        rpc: SetAttributes(SetAttributesRequest) -> SetAttributesReply, set_attributes_reply { Status },
        line: (
            "SetAttributes id={} mode={:?} owner={owner:?} group={group:?} modified={:?}",
            file.0, mode.map(|mode| alloc::format!("{mode:o}")), modified.map(|at| at.0)
        ),
        rules: CHANGE,
        paths: [],
    }
    /// Creates a hard link at a path that must not exist. → [`MasterReply::Status`]
    Link {
        /// The file's [`FileStatus::node`](super::FileStatus::node) id.
        file: FileId,
        /// The path of the new link.
        to: String,
    } => {
        route: Verbatim,
        rpc: Link(LinkRequest) -> LinkReply, link_reply { Status },
        line: ("Link id={} to={to:?}", file.0),
        rules: CHANGE,
        paths: [to],
    }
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
    } => {
        route: Verbatim,
        rpc: SetXattr(SetXattrRequest) -> SetXattrReply, set_xattr_reply { Done },
        line: ("SetXattr id={} name={name:?}", file.0),
        rules: CHANGE,
        paths: [],
    }
    /// Returns all extended attributes of a file or directory. → [`MasterReply::Xattrs`]
    Xattrs {
        /// The file's or directory's [`FileStatus::node`](super::FileStatus::node).
        file: FileId,
    } => {
        route: Read,
        rpc: Xattrs(XattrsRequest) -> XattrsReply, xattrs_reply { Xattrs },
        line: ("Xattrs id={}", file.0),
        rules: Rules { stale: Stale::Yes, read_subject: Subject::File(*file), ..READ },
        paths: [],
    }
    /// Sets the storage class of a file or directory tree. → [`MasterReply::Done`]
    SetClass {
        /// The path of the file or directory.
        path: String,
        /// The class, or `None` to inherit it from the parent.
        class: Option<StorageClass>,
        /// The number of replicas, or 0 for the default of the class.
        replicas: u8,
    } => {
        route: Change,
        rpc: SetClass(SetClassRequest) -> SetClassReply, set_class_reply { Done },
        line: ("SetClass path={path:?} class={class:?} replicas={replicas}"),
        rules: CHANGE,
        paths: [path],
    }
    /// Lists storage class settings. → [`MasterReply::Classes`]
    ListClasses {
        /// Return only the setting that applies to this path. `None` returns all settings.
        path: Option<String>,
    } => {
        route: Read,
        rpc: ListClasses(ListClassesRequest) -> ListClassesReply, list_classes_reply { Classes },
        line: ("ListClasses path={path:?}"),
        rules: Rules { stale: Stale::Yes, ..READ },
        paths: path,
    }
    /// Creates a snapshot of a directory tree, readable at `.snapshot/NAME` in the directory. →
    /// [`MasterReply::Done`]
    CreateSnapshot {
        /// The path of the directory.
        path: String,
        /// The name of the snapshot.
        name: String,
    } => {
        route: Change,
        rpc: CreateSnapshot(CreateSnapshotRequest) -> CreateSnapshotReply, create_snapshot_reply { Done },
        line: ("CreateSnapshot path={path:?} name={name:?}"),
        rules: CHANGE,
        paths: [path],
    }
    /// Deletes a snapshot. → [`MasterReply::Done`]
    DeleteSnapshot {
        /// The path of the directory.
        path: String,
        /// The name of the snapshot.
        name: String,
    } => {
        route: Change,
        rpc: DeleteSnapshot(DeleteSnapshotRequest) -> DeleteSnapshotReply, delete_snapshot_reply { Done },
        line: ("DeleteSnapshot path={path:?} name={name:?}"),
        rules: CHANGE,
        paths: [path],
    }
    /// Lists snapshots and their schedules. → [`MasterReply::Snapshots`]
    ListSnapshots {
        /// The directory, or `None` for all directories that the caller can see.
        path: Option<String>,
    } => {
        route: Read,
        rpc: ListSnapshots(ListSnapshotsRequest) -> ListSnapshotsReply, list_snapshots_reply { Snapshots },
        line: ("ListSnapshots path={path:?}"),
        rules: READ,
        paths: path,
    }
    /// Sets the schedule by which the master creates and deletes snapshots of a directory. →
    /// [`MasterReply::Done`]
    KeepSnapshots {
        /// The path of the directory.
        path: String,
        /// How many snapshots to retain. All zeros stop the schedule and leave the existing snapshots.
        schedule: Schedule,
    } => {
        route: Verbatim,
        rpc: KeepSnapshots(KeepSnapshotsRequest) -> KeepSnapshotsReply, keep_snapshots_reply { Done },
        line: ("KeepSnapshots path={path:?} {schedule:?}"),
        rules: CHANGE,
        paths: [path],
    }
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
    } => {
        route: Verbatim,
        rpc: SetLock(SetLockRequest) -> SetLockReply, set_lock_reply { Lock },
        line: ("SetLock id={} holder={} {lock:?}", file.0, holder.0),
        rules: Rules { pack: Some(*holder), ..CHANGE },
        paths: [],
    }
    /// Returns a lock that conflicts with the given one. → [`MasterReply::Lock`], with
    /// [`LockKind::Free`](super::LockKind::Free) if there is none
    TestLock {
        /// A pack of the caller, as in `SetLock`.
        holder: FileId,
        /// The id of the file.
        file: FileId,
        /// The lock to test.
        lock: Lock,
    } => {
        route: Read,
        rpc: TestLock(TestLockRequest) -> TestLockReply, test_lock_reply { Lock },
        line: ("TestLock id={} holder={} {lock:?}", file.0, holder.0),
        rules: Rules { pack: Some(*holder), ..READ },
        paths: [],
    }
    /// Finds everything that references a chunk. This scans all files. → [`MasterReply::Users`]
    FindUsers {
        /// The id of the chunk.
        chunk: ChunkId,
    } => {
        route: Component,
        rpc: FindUsers(FindUsersRequest) -> FindUsersReply, find_users_reply { Users },
        line: ("FindUsers {chunk}"),
        rules: Rules { caller: AllowedCallers::Root, ..READ },
        paths: [],
    }
    /// Estimates the space that deleting some snapshots of a directory would free. This scans all files. →
    /// [`MasterReply::Weight`]
    WeighSnapshots {
        /// The path of the directory.
        path: String,
        /// The names of the snapshots.
        names: Vec<String>,
    } => {
        route: Component,
        rpc: WeighSnapshots(WeighSnapshotsRequest) -> WeighSnapshotsReply, weigh_snapshots_reply { Weight },
        line: ("WeighSnapshots path={path:?} names={names:?}"),
        rules: READ,
        paths: [path],
    }
    /// Atomically restores a directory from a snapshot. Entries that are replaced or absent from the snapshot
    /// go to the trash. → [`MasterReply::Done`]
    RestoreSnapshot {
        /// The path of the directory.
        path: String,
        /// The name of the snapshot.
        name: String,
        /// The name of a new snapshot that preserves the directory's current state.
        keep_as: String,
    } => {
        route: Change,
        rpc: RestoreSnapshot(RestoreSnapshotRequest) -> RestoreSnapshotReply, restore_snapshot_reply { Done },
        line: ("RestoreSnapshot path={path:?} name={name:?} keep_as={keep_as:?}"),
        rules: CHANGE,
        paths: [path],
    }
    /// Renames a snapshot. A schedule no longer deletes it afterwards. → [`MasterReply::Done`]
    RenameSnapshot {
        /// The path of the directory.
        path: String,
        /// The current name.
        from: String,
        /// The new name.
        to: String,
    } => {
        route: Verbatim,
        rpc: RenameSnapshot(RenameSnapshotRequest) -> RenameSnapshotReply, rename_snapshot_reply { Done },
        line: ("RenameSnapshot path={path:?} from={from:?} to={to:?}"),
        rules: CHANGE,
        paths: [path],
    }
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
    } => {
        route: Read,
        rpc: DiffSnapshots(DiffSnapshotsRequest) -> DiffSnapshotsReply, diff_snapshots_reply { Differences },
        line: (
            "DiffSnapshots path={path:?} from={from:?} to={to:?} after={}",
            after.map_or(0, |place| place.line)
        ),
        rules: if to.is_none() { Rules { read_subject: Subject::Tree(path), ..READ } } else { READ },
        paths: [path],
    }
    /// Like [`MasterRequest::Delete`], but also permanently deletes all snapshots of and below the directory,
    /// atomically. → [`MasterReply::Trashed`]
    DeleteWithSnapshots {
        /// The path of the directory.
        path: String,
        /// Also delete a directory that is not empty.
        recursive: bool,
        /// Only check whether the request would succeed.
        dry_run: bool,
    } => {
        route: Change,
        rpc: DeleteWithSnapshots(DeleteWithSnapshotsRequest) -> DeleteWithSnapshotsReply, delete_with_snapshots_reply { Trashed },
        line: ("DeleteWithSnapshots path={path:?} recursive={recursive} dry_run={dry_run}"),
        rules: Rules { changes: !dry_run, ..READ },
        paths: [path],
    }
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
    } => {
        route: Change,
        rpc: BorrowSnapshot(BorrowSnapshotRequest) -> BorrowSnapshotReply, borrow_snapshot_reply { Done },
        line: ("BorrowSnapshot path={path:?} name={name:?} pack={} copy={copy:?}", pack.0),
        rules: Rules { pack: Some(*pack), ..CHANGE },
        paths: [path, copy],
    }
    /// Reports the progress of moving a file or directory tree to its storage class. →
    /// [`MasterReply::ClassProgress`]
    CheckClass {
        /// The path of the file or directory.
        path: String,
        /// Where the last page ended.
        after: Option<FileId>,
    } => {
        route: Read,
        rpc: CheckClass(CheckClassRequest) -> CheckClassReply, check_class_reply { ClassProgress },
        line: ("CheckClass path={path:?} after={}", after.map_or(0, |file| file.0)),
        rules: Rules { read_subject: Subject::Tree(path), ..READ },
        paths: [path],
    }
    /// Like `SetClass` with [`StorageClass::Cold`], but overrides the cluster's age threshold. →
    /// [`MasterReply::Done`]
    SetColdAfter {
        /// The path of the file or directory.
        path: String,
        /// The number of replicas before erasure coding, or 0 for the cluster's default.
        replicas: u8,
        /// The age at which chunks are erasure-coded.
        after_ms: u64,
    } => {
        route: Change,
        rpc: SetColdAfter(SetColdAfterRequest) -> SetClassReply, set_class_reply { Done },
        line: ("SetColdAfter path={path:?} replicas={replicas} after={after_ms}ms"),
        rules: CHANGE,
        paths: [path],
    }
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
        steps: Vec<Step>,
        /// The storage options for the data.
        options: StorageOptions,
    } => {
        route: Component,
        rpc: Changes(ChangesRequest) -> ChangesReply, changes_reply { Changed, Status },
        line: (
            "Changes holder={} pack={} after={first} count={}{}",
            holder.0, pack.0, steps.len(), FirstItem(steps.first())
        ),
        rules: Rules { pack: Some(*pack), ..CHANGE },
        paths: [],
    }
    /// Renews a holder's delegations and checks for a recall. → [`MasterReply::Renewed`]
    Renew {
        /// The holder's pack, as in `Changes`.
        holder: FileId,
    } => {
        route: Component,
        rpc: Renew(RenewRequest) -> RenewReply, renew_reply { Renewed },
        line: ("Renew holder={}", holder.0),
        rules: READ,
        paths: [],
    }
    /// Returns the totals of a directory tree or file, including appended data. Needs read and search
    /// permission on the directory only. Fails with
    /// [`Reason::UsageUnknown`](crate::error::Reason::UsageUnknown) if the caller must walk the tree. →
    /// [`MasterReply::Usage`]
    Usage {
        /// The path of the file or directory.
        path: String,
    } => {
        route: Read,
        rpc: GetUsage(GetUsageRequest) -> GetUsageReply, get_usage_reply { Usage },
        line: ("Usage path={path:?}"),
        rules: Rules { read_subject: Subject::Tree(path), ..READ },
        paths: [path],
    }
    /// Sets or removes the quota of a directory (root only). → [`MasterReply::Done`]
    SetQuota {
        /// The path of the directory.
        path: String,
        /// The new limits. They may be below the current usage.
        limits: QuotaLimits,
        /// Whether a limit that is `None` keeps its value. Otherwise it is removed.
        merge: bool,
    } => {
        route: Verbatim,
        rpc: SetQuota(SetQuotaRequest) -> SetQuotaReply, set_quota_reply { Done },
        line: (
            "SetQuota path={path:?} bytes={:?} inodes={:?} snapshots={:?} merge={merge}",
            limits.bytes, limits.inodes, limits.snapshots
        ),
        rules: CHANGE,
        paths: [path],
    }
    /// Lists quotas. → [`MasterReply::Quotas`]
    ListQuotas {
        /// Return the quotas that apply at this path, innermost first; the path need not exist. `None`
        /// returns one page of all quotas of directories that the caller may read.
        path: Option<String>,
        /// Where the last page ended.
        after: Option<FileId>,
    } => {
        route: Read,
        rpc: ListQuotas(ListQuotasRequest) -> ListQuotasReply, list_quotas_reply { Quotas },
        line: ("ListQuotas path={path:?} after={}", after.map_or(0, |directory| directory.0)),
        rules: Rules { stale: Stale::Yes, ..READ },
        paths: path,
    }
    /// Returns the space that is available at a file or directory. It recalls no delegation. →
    /// [`MasterReply::FileSystem`]
    StatFileSystem {
        /// The file's or directory's [`FileStatus::node`](super::FileStatus::node).
        file: FileId,
    } => {
        route: Read,
        rpc: StatFileSystem(StatFileSystemRequest) -> StatFileSystemReply, stat_file_system_reply { FileSystem },
        line: ("StatFileSystem id={}", file.0),
        rules: READ,
        paths: [],
    }
    /// Atomically changes the ACLs of a file or directory (owner only). → [`MasterReply::Status`]
    SetAcl {
        /// The file's or directory's [`FileStatus::node`](super::FileStatus::node).
        file: FileId,
        /// The new access ACL, which also sets the permission bits, or `None` to keep it.
        access: Option<Acl>,
        /// The new default ACL of a directory, or `None` to keep or remove it.
        default: Option<Acl>,
        /// Whether to remove the default ACL.
        remove_default: bool,
        /// If set, the request fails with [`MasterError::Changed`](crate::error::MasterError::Changed) unless
        /// the node still has these ACLs.
        expected: Option<NodeAcls>,
    } => {
        route: Verbatim,
        rpc: SetAcl(SetAclRequest) -> SetAclReply, set_acl_reply { Status },
        line: ("SetAcl id={} access={access:?} default={default:?} remove_default={remove_default}", file.0),
        rules: CHANGE,
        paths: [],
    }
    /// Like `Publish`, but the caller's file also gets the group, mode and ACL of a file that is created at
    /// the destination. → [`MasterReply::Status`]
    PublishNew {
        /// The source path.
        from: String,
        /// The destination path.
        to: String,
        /// The precondition on the destination.
        replaces: Replaces,
        /// The object metadata, at most 8 KiB.
        notes: String,
        /// The POSIX permission bits, or a [`CreationMode`].
        mode: u16,
    } => {
        route: Change,
        rpc: PublishNew(PublishNewRequest) -> PublishReply, publish_reply { Status },
        line: ("PublishNew {from} -> {to} replaces={replaces:?} mode={:o}", CreationMode::masked(*mode)),
        rules: CHANGE,
        paths: [from, to],
    }
    /// Returns the feature level of the log. → [`MasterReply::FeatureLevel`]
    FeatureLevel => {
        route: Read,
        rpc: FeatureLevel(FeatureLevelRequest) -> FeatureLevelReply, feature_level_reply { FeatureLevel },
        line: ("FeatureLevel"),
        rules: Rules { stale: Stale::Yes, ..READ },
        paths: [],
    }
    /// Like `SetAttributes`, with a modification time of full precision. → [`MasterReply::Status`]
    SetAttributesNs {
        /// The file's [`FileStatus::node`](super::FileStatus::node) id.
        file: FileId,
        /// New permission bits.
        mode: Option<u16>,
        /// The new owner.
        owner: Option<String>,
        /// The new group.
        group: Option<String>,
        /// The new modification time.
        modified: UnixNs,
    } => {
        route: Change,
        rpc: SetAttributesNs(SetAttributesNsRequest) -> SetAttributesReply, set_attributes_reply { Status },
        line: (
            "SetAttributesNs id={} mode={:?} owner={owner:?} group={group:?} modified={}",
            file.0, mode.map(|mode| alloc::format!("{mode:o}")), modified.as_nanos()
        ),
        rules: CHANGE,
        paths: [],
    }
    /// Atomically swaps two existing entries of any type. → [`MasterReply::Done`]
    Exchange {
        /// The path of one entry.
        first: String,
        /// The path of the other.
        second: String,
    } => {
        route: Verbatim,
        rpc: Exchange(ExchangeRequest) -> EndPackReply, end_pack_reply { Done },
        line: ("Exchange first={first:?} second={second:?}"),
        rules: CHANGE,
        paths: [first, second],
    }
    /// Creates an empty file without a name, as `O_TMPFILE` does. It exists for a minute, for as long as it
    /// is held, or until `Link` names it. → [`MasterReply::Status`]
    MakeUnnamed {
        /// The directory from which the file inherits its group, ACL and storage class.
        directory: String,
        /// The POSIX permission bits.
        mode: u16,
        /// The storage options for the data.
        options: StorageOptions,
    } => {
        route: Change,
        rpc: MakeUnnamed(MakeUnnamedRequest) -> MakeNodeReply, make_node_reply { Status },
        line: ("MakeUnnamed directory={directory:?} mode={mode:o}"),
        rules: CHANGE,
        paths: [directory],
    }
    /// Records which files a client has open. Permissions are checked now. Until the release, the caller
    /// keeps its access by id and the file is not freed, whatever happens to its permissions and names. →
    /// [`MasterReply::Held`]
    HoldFiles {
        /// A pack of the caller, as in `SetLock`. The holds end with it.
        holder: FileId,
        /// At most 1,000 files to hold.
        hold: Vec<Hold>,
        /// At most 1,000 files to release.
        release: Vec<FileId>,
    } => {
        route: Verbatim,
        rpc: HoldFiles(HoldFilesRequest) -> HoldFilesReply, hold_files_reply { Held },
        line: ("HoldFiles holder={} hold={} release={}{}", holder.0, hold.len(), release.len(), FirstItem(hold.first())),
        rules: Rules { pack: Some(*holder), ..CHANGE },
        paths: [],
    }
    /// Locates the small files that the caller may read among the next entries of a directory. It recalls no
    /// delegation, so the response may lack the latest changes: use a file's bytes only after another request
    /// has returned its content id and length. → [`MasterReply::SmallFiles`]
    LocateSmallFiles {
        /// The path of the directory.
        path: String,
        /// Only names after this one.
        after: Option<String>,
    } => {
        route: Read,
        rpc: LocateSmallFiles(LocateSmallFilesRequest) -> LocateSmallFilesReply, locate_small_files_reply { SmallFiles },
        line: ("LocateSmallFiles path={path:?} after={after:?}"),
        rules: READ,
        paths: [path],
    }
    /// Confirms that every chunkserver that joined after a restored backup has connected or is permanently
    /// lost (root only). The leader may then seal the tails of append logs for which it finds no replica. A
    /// later leader does not inherit the confirmation. → [`MasterReply::Done`]
    FinishRestore => {
        route: Component,
        rpc: FinishRestore(FinishRestoreRequest) -> DrainReply, drain_reply { Done },
        line: ("FinishRestore"),
        rules: Rules { caller: AllowedCallers::Root, ..READ },
        paths: [],
    }
    /// Starts to seal the last chunk of an append log or a pack, and reports the state of its replicas (root
    /// only). Repeat it until the chunk is sealed. → [`MasterReply::LogRecovery`]
    RecoverLog {
        /// The path of the log. Ignored if `chunk` is set.
        path: String,
        /// The chunk, from an earlier response or from the cluster's status.
        chunk: Option<ChunkId>,
        /// Gives up all bytes beyond this length, provided that it is still [`super::LogRecovery::longest`].
        accept: Option<u64>,
    } => {
        route: Component,
        rpc: RecoverLog(RecoverLogRequest) -> RecoverLogReply, recover_log_reply { LogRecovery },
        line: ("RecoverLog path={path:?} chunk={chunk:?} accept={accept:?}"),
        rules: Rules { caller: AllowedCallers::Root, ..READ },
        paths: [path],
    }
    /// Locates whole chunks, for compaction (root only). → [`MasterReply::Located`], with one extent for each
    /// chunk that exists and is sealed
    LocateChunks {
        /// At most 1,000 chunks.
        chunks: Vec<ChunkId>,
    } => {
        route: Read,
        rpc: LocateChunks(LocateChunksRequest) -> LocateFileReply, locate_file_reply { Located },
        line: ("LocateChunks count={}", chunks.len()),
        rules: Rules { caller: AllowedCallers::Root, ..READ },
        paths: [],
    }
    /// Frees the old extents that compaction has retained for backups (root only). The leader responds with
    /// `Busy` until it has finished. → [`MasterReply::Done`]
    FreeRetained => {
        route: Component,
        rpc: FreeRetained(FreeRetainedRequest) -> EndPackReply, end_pack_reply { Done },
        line: ("FreeRetained"),
        rules: Rules { caller: AllowedCallers::Root, ..READ },
        paths: [],
    }
    /// Requests work for a master's background compactor (root only). → [`MasterReply::Compaction`]
    NextCompaction {
        /// The master in whose process the compactor runs. Only the leader's compactor gets work.
        master: Address,
        /// The result of the previous task, unless it failed.
        report: Option<CompactionReport>,
    } => {
        route: Component,
        rpc: NextCompaction(NextCompactionRequest) -> NextCompactionReply, next_compaction_reply { Compaction },
        line: ("NextCompaction report={report:?}"),
        rules: Rules { caller: AllowedCallers::Root, ..READ },
        paths: [],
    }
    /// Like [`MasterRequest::Move`], and in the same step creates a whiteout at the source path: the
    /// character device 0:0, with which an overlay file system hides a name. → [`MasterReply::Trashed`]
    MoveWithWhiteout {
        /// The source path.
        from: String,
        /// The destination path.
        to: String,
        /// Whether an existing destination may be replaced.
        replace: bool,
        /// Applies to the replaced file: see [`MasterRequest::Unlink`].
        keep_ms: Option<u64>,
    } => {
        route: Change,
        rpc: MoveWithWhiteout(MoveWithWhiteoutRequest) -> MoveReply, move_reply { Trashed },
        line: ("MoveWithWhiteout from={from:?} to={to:?} replace={replace}"),
        rules: CHANGE,
        paths: [from, to],
    }
    /// Enables, changes or disables the change feed of a directory (root only). → [`MasterReply::Done`]
    SetFeed {
        /// The path of the directory.
        path: String,
        /// `None` disables the feed, and drops its events.
        settings: Option<FeedSettings>,
    } => {
        route: Verbatim,
        rpc: SetFeed(SetFeedRequest) -> DrainReply, drain_reply { Done },
        line: ("SetFeed path={path:?} settings={settings:?}"),
        rules: CHANGE,
        paths: [path],
    }
    /// Lists the feeds that the caller may read. → [`MasterReply::Feeds`]
    ListFeeds => {
        route: Read,
        rpc: ListFeeds(ListFeedsRequest) -> ListFeedsReply, list_feeds_reply { Feeds },
        line: ("ListFeeds"),
        rules: READ,
        paths: [],
    }
    /// Reads events of a feed, without waiting for any. Fails with
    /// [`Reason::CursorExpired`](crate::error::Reason::CursorExpired) if events after the cursor are gone. →
    /// [`MasterReply::FeedPage`]
    ReadFeed {
        /// The path of the directory.
        path: String,
        /// Where to begin.
        start: FeedStart,
        /// At most 1,000 events. With 0, the response only states the position of `start`.
        limit: u32,
    } => {
        route: Read,
        rpc: ReadFeed(ReadFeedRequest) -> ReadFeedReply, read_feed_reply { FeedPage },
        line: ("ReadFeed path={path:?} start={start:?} limit={limit}"),
        rules: READ,
        paths: [path],
    }
    /// Changes the state of a standby (root only). → [`MasterReply::Standbys`] with that standby, or with
    /// none once it is promoted
    Standby {
        /// The path of the directory.
        path: String,
        /// What to do.
        action: StandbyAction,
    } => {
        route: Change,
        rpc: Standby(StandbyRequest) -> StandbyReply, standby_reply { Standbys },
        line: ("Standby path={path:?} action={action:?}"),
        rules: CHANGE,
        paths: [path],
    }
    /// Lists all standbys (root only). → [`MasterReply::Standbys`]
    ListStandbys => {
        route: Read,
        rpc: ListStandbys(ListStandbysRequest) -> StandbyReply, standby_reply { Standbys },
        line: ("ListStandbys"),
        rules: READ,
        paths: [],
    }
    /// Lists the nodes that differ between two snapshots of a directory, in no particular order (root only).
    /// Nodes below a new directory may be omitted. → [`MasterReply::ChangedNodes`]
    ListChangedNodes {
        /// The path of the directory.
        path: String,
        /// The name of the older snapshot.
        from: String,
        /// The name of the newer snapshot.
        to: String,
        /// The `next` of the previous page, or nothing.
        position: Vec<u8>,
    } => {
        route: Read,
        rpc: ListChangedNodes(ListChangedNodesRequest) -> ListChangedNodesReply, list_changed_nodes_reply { ChangedNodes },
        line: ("ListChangedNodes path={path:?} from={from:?} to={to:?}"),
        rules: READ,
        paths: [path],
    }
    /// Lists the names that a file of a snapshot has within that snapshot (root only). →
    /// [`MasterReply::HardLinks`]
    ListHardLinks {
        /// The file's id in the snapshot.
        file: FileId,
        /// The `next` of the previous page.
        after: Option<FileId>,
    } => {
        route: Read,
        rpc: ListHardLinks(ListHardLinksRequest) -> ListHardLinksReply, list_hard_links_reply { HardLinks },
        line: ("ListHardLinks id={}", file.0),
        rules: READ,
        paths: [],
    }
    /// Lists the first page of a directory, if a cached path still leads to it. Otherwise the error is
    /// `NotFound`. → [`MasterReply::Entries`]
    OpenDirectory {
        /// The cached path.
        path: String,
        /// The directory at which the path must end.
        directory: FileId,
        /// The maximum number of results, capped at 1,000.
        limit: u32,
    } => {
        route: Read,
        rpc: OpenDirectory(OpenDirectoryRequest) -> ListReply, list_reply { Entries },
        line: ("OpenDirectory path={path:?} id={} limit={limit}", directory.0),
        rules: Rules { stale: Stale::Yes, read_subject: Subject::Path(path), ..READ },
        paths: [path],
    }
    /// Like `SetLock`, but also fails with [`MasterError::Taken`](crate::error::MasterError::Taken) if
    /// another waiter comes first. → [`MasterReply::Lock`]
    AcquireLock {
        /// A pack of the caller, as in `SetLock`.
        holder: FileId,
        /// The id of the file.
        file: FileId,
        /// The lock to acquire.
        lock: Lock,
        /// Identifies a blocking call among those of the holder, and gives it a place in the file's queue. 0
        /// for a call that does not wait.
        waiter: u64,
        /// How long the call has waited, from which a new leader restores the order.
        waited_ms: u64,
    } => {
        route: Component,
        rpc: AcquireLock(AcquireLockRequest) -> SetLockReply, set_lock_reply { Lock },
        line: ("AcquireLock id={} holder={} {lock:?}", file.0, holder.0),
        rules: Rules { pack: Some(*holder), ..CHANGE },
        paths: [],
    }
    /// Keeps a waiter in the file's queue, and waits up to half a second for its turn. →
    /// [`MasterReply::Lock`], with [`LockKind::Free`](super::LockKind::Free) if the turn has come
    AwaitLock {
        /// A pack of the caller, as in `SetLock`.
        holder: FileId,
        /// The id of the file.
        file: FileId,
        /// The lock to wait for. With [`LockKind::Free`](super::LockKind::Free), the waiter leaves the queue.
        lock: Lock,
        /// As in `AcquireLock`.
        waiter: u64,
        /// As in `AcquireLock`.
        waited_ms: u64,
    } => {
        route: Component,
        rpc: AwaitLock(AwaitLockRequest) -> TestLockReply, test_lock_reply { Lock },
        line: ("AwaitLock id={} holder={} {lock:?}", file.0, holder.0),
        rules: Rules { pack: Some(*holder), ..READ },
        paths: [],
    }
    /// Lists the next extents of a file as they are stored. Unlike in `LocateFile`, a hole is one extent,
    /// which can be longer than its chunk, and the replicas have no tokens. → [`MasterReply::Located`]
    ListExtents {
        /// The file's [`FileStatus::node`](super::FileStatus::node) id or its content id. The response has
        /// the current content id.
        file: FileId,
        /// First byte of interest.
        offset: u64,
    } => {
        route: Read,
        rpc: ListExtents(ListExtentsRequest) -> LocateFileReply, locate_file_reply { Located },
        line: ("ListExtents id={} at={offset}", file.0),
        rules: Rules { stale: Stale::WithoutLeader, read_subject: Subject::File(*file), ..READ },
        paths: [],
    }
    /// Merges the next holes of a file that an earlier release stored as many extents (root only). →
    /// [`MasterReply::Done`]
    MergeHoles {
        /// The file's [`FileStatus::node`](super::FileStatus::node) id.
        file: FileId,
        /// The file offset at which to start.
        offset: u64,
        /// A chunk in which the caller has verified a range of zeros. Extents within that range count as
        /// holes.
        chunk: ChunkId,
        /// The offset of the zeros in the chunk.
        at: u32,
        /// The number of zeros.
        length: u32,
    } => {
        route: Verbatim,
        rpc: MergeHoles(MergeHolesRequest) -> EndPackReply, end_pack_reply { Done },
        line: ("MergeHoles id={} at={offset} chunk={}", file.0, chunk.0),
        rules: Rules { caller: AllowedCallers::Root, ..CHANGE },
        paths: [],
    }
    /// Reports on the lifecycle passes of an S3 gateway (root only). The leader remembers that passes are
    /// expected, so that it notices when no gateway makes them. → [`MasterReply::Done`]
    ReportLifecycle {
        /// The directory that holds the settings of the gateway's buckets.
        path: String,
        /// The time until the next pass is due. `None` if no bucket has rules.
        due_in_ms: Option<u64>,
        /// How long a due pass may have to wait for a gateway.
        pause_ms: u64,
        /// Whether a pass has just advanced.
        has_progressed: bool,
    } => {
        route: Component,
        rpc: ReportLifecycle(ReportLifecycleRequest) -> DrainReply, drain_reply { Done },
        line: ("ReportLifecycle path={path:?} due_in_ms={due_in_ms:?}"),
        rules: Rules { caller: AllowedCallers::Root, ..READ },
        paths: [path],
    }
    /// Lists the files at or below a path that have data without a readable replica (root only). →
    /// [`MasterReply::LostFiles`]
    ListLostFiles {
        /// The path, which may be in a snapshot or a standby.
        path: String,
        /// The `next` of the previous page.
        after: Option<FileId>,
    } => {
        route: Read,
        rpc: ListLostFiles(ListLostFilesRequest) -> ListLostFilesReply, list_lost_files_reply { LostFiles },
        line: ("ListLostFiles path={path:?}"),
        rules: READ,
        paths: [path],
    }
    /// Lists what has a quota, class, snapshot schedule or feed strictly below a directory (root only). →
    /// [`MasterReply::SettingPaths`]
    ListSettings {
        /// The path of the directory.
        path: String,
    } => {
        route: Read,
        rpc: ListSettings(ListSettingsRequest) -> ListSettingsReply, list_settings_reply { SettingPaths },
        line: ("ListSettings path={path:?}"),
        rules: READ,
        paths: [path],
    }
    /// Creates or opens a file, and makes the caller its only writer, until it closes the stream or `holder`
    /// ends. → [`MasterReply::Status`], whose length is final unless the file is growing
    OpenStream {
        /// The path of the file.
        path: String,
        /// Whether the file is new.
        opening: StreamOpening,
        /// The POSIX permission bits of a new file, or a [`CreationMode`].
        mode: u16,
        /// The storage options of a new file.
        options: StorageOptions,
        /// A pack of the caller, as in `SetLock`.
        holder: FileId,
        /// The number with which the stream opens tails: see [`ExclusiveWriter::STREAM`].
        term: ExclusiveWriter,
    } => {
        route: Change,
        rpc: OpenStream(OpenStreamRequest) -> CreateFileReply, create_file_reply { Status },
        line: ("OpenStream path={path:?} opening={opening:?} mode={:o}", CreationMode::masked(*mode)),
        rules: Rules { pack: Some(*holder), ..CHANGE },
        paths: [path],
    }
    /// Seals the tail of a stream and releases its file. → [`MasterReply::Status`], or [`MasterReply::Done`]
    /// if the file was deleted
    CloseStream {
        /// The file's [`FileStatus::node`](super::FileStatus::node) id.
        file: FileId,
        /// The number of the stream, or 0 to fence whichever exclusive writer has the file. That writer may
        /// have opened another tail meanwhile, in which case the file is still growing.
        term: ExclusiveWriter,
    } => {
        route: Verbatim,
        rpc: CloseStream(CloseStreamRequest) -> CloseStreamReply, close_stream_reply { Status, Done },
        line: ("CloseStream id={} term={}", file.0, term.0),
        rules: Rules { source: Source::Stream { file: *file, term: *term }, ..CHANGE },
        paths: [],
    }
    /// Appends files to another one without copying data, and moves them to the trash, atomically. →
    /// [`MasterReply::Status`]
    ConcatInto {
        /// The target, followed by its sources: at most 1,000 files of one directory, none with a writer.
        files: Vec<String>,
    } => {
        route: Change,
        rpc: ConcatInto(ConcatIntoRequest) -> CreateFileReply, create_file_reply { Status },
        line: ("ConcatInto files={files:?}"),
        rules: Rules { source: Source::Files(files), ..CHANGE },
        paths: files,
    }
    /// Like `List`, with the blocks of each file. A file that the caller may not read has one block without
    /// chunkservers. → [`MasterReply::LocatedEntries`]
    ListLocated {
        /// The path of the directory.
        path: String,
        /// Only names after this one.
        after: Option<String>,
        /// The maximum number of results, capped at 1,000. A page of files with many extents ends earlier.
        limit: u32,
    } => {
        route: Read,
        rpc: ListLocated(ListLocatedRequest) -> ListLocatedReply, list_located_reply { LocatedEntries },
        line: ("ListLocated path={path:?} after={after:?} limit={limit}"),
        rules: Rules { read_subject: Subject::Path(path), ..READ },
        paths: [path],
    }
    /// Changes the versioning of a bucket (root only). → [`MasterReply::Status`] of its directory
    SetVersioning {
        /// The bucket's directory.
        path: String,
        /// The change.
        action: VersioningAction,
    } => {
        route: Change,
        rpc: SetVersioning(SetVersioningRequest) -> StatReply, stat_reply { Status },
        line: ("SetVersioning path={path:?} action={action:?}"),
        rules: CHANGE,
        paths: [path],
    }
    /// Adds delete markers to a versioned bucket, removes versions, or changes their locks. Each change
    /// succeeds or fails separately. → [`MasterReply::VersionsChanged`]
    ChangeVersions {
        /// The bucket's directory.
        path: String,
        /// At most 1,000, which are applied in order.
        changes: Vec<VersionChange>,
    } => {
        route: Change,
        rpc: ChangeVersions(ChangeVersionsRequest) -> ChangeVersionsReply, change_versions_reply { VersionsChanged },
        line: ("ChangeVersions path={path:?} count={}{}", changes.len(), FirstItem(changes.first())),
        rules: CHANGE,
        paths: [path],
    }
    /// Like `PublishNew`, into a bucket with object lock. The new version is locked in the same step. →
    /// [`MasterReply::Status`]
    PublishLocked {
        /// The source path.
        from: String,
        /// The destination path.
        to: String,
        /// The precondition on the destination.
        replaces: Replaces,
        /// The object metadata, at most 8 KiB.
        notes: String,
        /// The POSIX permission bits, or a [`CreationMode`].
        mode: u16,
        /// Without a retention, the bucket's default applies.
        lock: ObjectLock,
    } => {
        route: Change,
        rpc: PublishLocked(PublishLockedRequest) -> PublishReply, publish_reply { Status },
        line: ("PublishLocked {from} -> {to} replaces={replaces:?} lock={lock:?}"),
        rules: CHANGE,
        paths: [from, to],
    }
    /// Lists one page of a bucket's directory together with its history, in name order (root only). A name
    /// has one entry for each version, newest first, and then one that is a directory if keys may continue
    /// below it. → [`MasterReply::Entries`]
    ListVersions {
        /// The bucket's directory, which need not be versioned.
        path: String,
        /// The directory, relative to the bucket. It may be empty, and need not exist.
        directory: String,
        /// Only names after this one.
        after: Option<String>,
        /// Also the entries of the name `after` that follow this version, even if it no longer exists. If that
        /// is a missing `null` version, all entries of the name.
        after_version: Option<VersionId>,
        /// The maximum number of results, capped at 1,000.
        limit: u32,
    } => {
        route: Read,
        rpc: ListVersions(ListVersionsRequest) -> ListReply, list_reply { Entries },
        line: ("ListVersions path={path:?} directory={directory:?} after={after:?} limit={limit}"),
        rules: Rules { read_subject: Subject::Tree(path), ..READ },
        paths: [path],
    }
    /// Returns the attributes of a version or delete marker, with the path that its file has now (root only).
    /// → [`MasterReply::Status`]
    StatVersion {
        /// The bucket's directory, which need not be versioned.
        path: String,
        /// The path relative to the bucket.
        key: String,
        /// `None` for the newest.
        version: Option<VersionId>,
    } => {
        route: Read,
        rpc: StatVersion(StatVersionRequest) -> StatReply, stat_reply { Status },
        line: ("StatVersion path={path:?} key={key:?} version={version:?}"),
        rules: Rules { read_subject: Subject::Tree(path), ..READ },
        paths: [path],
    }
    /// Returns the totals of the history in the versioned buckets at or below a directory, as far as the
    /// caller may list them. → [`MasterReply::Usage`]
    HistoryUsage {
        /// The path of the directory.
        path: String,
    } => {
        route: Read,
        rpc: GetHistoryUsage(GetHistoryUsageRequest) -> GetUsageReply, get_usage_reply { Usage },
        line: ("HistoryUsage path={path:?}"),
        rules: Rules { stale: Stale::Yes, ..READ },
        paths: [path],
    }
}

fn collect_paths<'a>(paths: impl IntoIterator<Item = &'a String>) -> Vec<&'a str> {
    paths.into_iter().map(String::as_str).collect()
}

/// Formats the first element of a list, if there is one.
struct FirstItem<T>(Option<T>);

impl<T: Debug> Display for FirstItem<T> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        self.0.as_ref().map_or(Ok(()), |first| write!(f, " first={first:?}"))
    }
}
