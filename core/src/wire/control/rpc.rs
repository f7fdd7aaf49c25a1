//! Protobuf conversions of the requests and replies between client and master. Each request type has its own
//! RPC.

use alloc::string::ToString;

use super::{ConvertError, Wire, required, variants};
use crate::error::MasterError;
use crate::id::{ClientId, RequestId};
use crate::message::{Identity, MasterReply, MasterRequest, Message};
use crate::wire::proto;

/// A request message of the service `Master`: its rpc, its reply, and both conversions.
pub trait Rpc: prost::Message + Default + 'static {
    /// The rpc's reply.
    type Reply: prost::Message + Default + 'static;
    /// The rpc's path in HTTP/2.
    const PATH: &'static str;

    /// Converts the request to a [`Message::MasterRequest`].
    fn into_message(self) -> Result<Message, ConvertError>;
    /// Converts a reply to Protobuf. A reply of the wrong type for this RPC becomes a protocol error.
    fn reply_to_proto(result: &Result<MasterReply, MasterError>) -> Self::Reply;
    /// Converts a reply from Protobuf.
    fn reply_from_proto(reply: Self::Reply) -> Result<Result<MasterReply, MasterError>, ConvertError>;
}

fn header(client: ClientId, request: RequestId, identity: &Identity, stale_ms: u64) -> proto::RequestHeader {
    proto::RequestHeader {
        client_id: client.put(),
        request_id: request.put(),
        user: identity.user.put(),
        groups: identity.groups.put(),
        stale_ms,
    }
}

fn message(header: Option<proto::RequestHeader>, body: MasterRequest) -> Result<Message, ConvertError> {
    let header = header.ok_or(ConvertError::Missing("header"))?;
    Ok(Message::MasterRequest {
        client: Wire::take(header.client_id, "client_id")?,
        request: Wire::take(header.request_id, "request_id")?,
        identity: Identity {
            user: Wire::take(header.user, "user")?,
            groups: Wire::take(header.groups, "groups")?,
        },
        stale_ms: header.stale_ms,
        body,
    })
}

/// Defines the RPCs. Each entry has the form `RpcName = CoreVariant { fields }, Request -> Reply:
/// reply_module { reply variants };`. The leading `$` is needed to define the nested macro.
macro_rules! rpcs {
    ($d:tt $($rpc:ident = $core:ident { $($field:ident),* }, $request:ident -> $reply:ident: $module:ident { $($answer:ident),* };)*) => {
        /// Invokes a macro with the name and the [`proto`] request type of every RPC of the service `Master`.
        #[macro_export]
        macro_rules! each_rpc {
            ($d then:ident) => { $d then! { $($rpc($request)),* } };
        }

        /// Converts a request to Protobuf.
        pub fn request_to_proto(
            client: ClientId,
            request: RequestId,
            identity: &Identity,
            stale_ms: u64,
            body: &MasterRequest,
        ) -> proto::MasterRequest {
            use proto::master_request::Body;
            let header = Some(header(client, request, identity, stale_ms));
            let body = match body {
                $(MasterRequest::$core { $($field),* } => {
                    Body::$rpc(proto::$request { header, $($field: Wire::put($field)),* })
                })*
            };
            proto::MasterRequest { body: Some(body) }
        }

        /// Converts a Protobuf request to a [`Message::MasterRequest`].
        pub fn request_from_proto(request: proto::MasterRequest) -> Result<Message, ConvertError> {
            use proto::master_request::Body;
            match request.body.ok_or(ConvertError::Missing("request"))? {
                $(Body::$rpc(request) => request.into_message(),)*
            }
        }

        $(impl Rpc for proto::$request {
            type Reply = proto::$reply;
            const PATH: &'static str = concat!("/cairn.v1.Master/", stringify!($rpc));

            fn into_message(self) -> Result<Message, ConvertError> {
                let body = MasterRequest::$core { $($field: Wire::take(self.$field, stringify!($field))?),* };
                message(self.header, body)
            }

            fn reply_to_proto(result: &Result<MasterReply, MasterError>) -> proto::$reply {
                use proto::{$module::Outcome, master_reply::Body};
                let outcome = match result {
                    Ok(reply) => match Wire::<proto::MasterReply>::put(reply).body {
                        $(Some(Body::$answer(value)) => Outcome::$answer(value),)*
                        _ => Outcome::Error(
                            MasterError::Protocol(ConvertError::WrongReply(stringify!($rpc)).to_string()).put(),
                        ),
                    },
                    Err(error) => Outcome::Error(error.put()),
                };
                proto::$reply { outcome: Some(outcome) }
            }

            fn reply_from_proto(
                reply: proto::$reply,
            ) -> Result<Result<MasterReply, MasterError>, ConvertError> {
                use proto::{$module::Outcome, master_reply::Body};
                let body = match reply.outcome.ok_or(ConvertError::Missing("outcome"))? {
                    $(Outcome::$answer(value) => Body::$answer(value),)*
                    Outcome::Error(error) => return Ok(Err(Wire::take(error, "error")?)),
                };
                Ok(Ok(Wire::take(proto::MasterReply { body: Some(body) }, "reply")?))
            }
        })*
    };
}

rpcs! { $
    Mkdir = Mkdir { path, parents, mode }, MkdirRequest -> MkdirReply: mkdir_reply { Done };
    List = List { path, after, limit }, ListRequest -> ListReply: list_reply { Entries };
    Stat = Stat { path }, StatRequest -> StatReply: stat_reply { Status };
    Chmod = Chmod { path, mode }, ChmodRequest -> ChmodReply: chmod_reply { Done };
    SetModified = SetModified { path, modified },
        SetModifiedRequest -> SetModifiedReply: set_modified_reply { Done };
    PurgeTrash = PurgeTrash { entries }, PurgeTrashRequest -> PurgeTrashReply: purge_trash_reply { Done };
    Chown = Chown { path, owner, group }, ChownRequest -> ChownReply: chown_reply { Done };
    Rename = Rename { from, to, replace }, RenameRequest -> RenameReply: rename_reply { Done };
    Concat = Concat { sources, to, replace, mode }, ConcatRequest -> ConcatReply: concat_reply { Status };
    Delete = Delete { path, recursive }, DeleteRequest -> DeleteReply: delete_reply { Trashed };
    DeleteFiles = DeleteFiles { files },
        DeleteFilesRequest -> DeleteFilesReply: delete_files_reply { Deleted };
    ListTrash = ListTrash { after, limit }, ListTrashRequest -> ListTrashReply: list_trash_reply { Trash };
    Restore = Restore { entry, path, to }, RestoreRequest -> RestoreReply: restore_reply { Restored };
    BeginUpload = BeginUpload { path, replace, mode, options },
        BeginUploadRequest -> BeginUploadReply: begin_upload_reply { Upload };
    AssignChunk = OpenChunk { upload, ordinal, avoid },
        AssignChunkRequest -> AssignChunkReply: assign_chunk_reply { Grant, Sealed };
    SealChunk = SealChunk { upload, chunk, version, length }, SealChunkRequest -> SealChunkReply: seal_chunk_reply { Sealed };
    KeepUpload = KeepUpload { upload }, KeepUploadRequest -> KeepUploadReply: keep_upload_reply { Done };
    CompleteUpload = CompleteUpload { upload, length },
        CompleteUploadRequest -> CompleteUploadReply: complete_upload_reply { Status };
    AbortUpload = AbortUpload { upload }, AbortUploadRequest -> AbortUploadReply: abort_upload_reply { Done };
    GetChunkLocation = Locate { path, offset, length },
        GetChunkLocationRequest -> GetChunkLocationReply: get_chunk_location_reply { Located };
    LocateFile = LocateFile { file, offset, length },
        LocateFileRequest -> LocateFileReply: locate_file_reply { Located };
    CreateFile = CreateFile { path, mode, options },
        CreateFileRequest -> CreateFileReply: create_file_reply { Status };
    OpenTail = OpenTail { file, term, avoid }, OpenTailRequest -> OpenTailReply: open_tail_reply { Tail };
    SealTail = SealTail { file, chunk, version, writer },
        SealTailRequest -> SealTailReply: seal_tail_reply { TailEnd };
    TakeTail = TakeTail { file }, TakeTailRequest -> TakeTailReply: take_tail_reply { Taken };
    ReleaseTail = ReleaseTail { file, term },
        ReleaseTailRequest -> ReleaseTailReply: release_tail_reply { Done };
    ReportBadReplica = ReportBadReplica { chunk, version, server },
        ReportBadReplicaRequest -> ReportBadReplicaReply: report_bad_replica_reply { Done };
    Drain = Drain { server, draining }, DrainRequest -> DrainReply: drain_reply { Done };
    GetClusterStatus = ClusterStatus {},
        GetClusterStatusRequest -> GetClusterStatusReply: get_cluster_status_reply { Cluster };
    Fsck = Fsck { after, limit }, FsckRequest -> FsckReply: fsck_reply { Findings };
    ListStrays = ListStrays { after, limit }, ListStraysRequest -> ListStraysReply: list_strays_reply { Strays };
    Publish = Publish { from, to, replaces, notes }, PublishRequest -> PublishReply: publish_reply { Status };
    AddMaster = AddMaster { address, votes }, AddMasterRequest -> AddMasterReply: add_master_reply { Done };
    RemoveMaster = RemoveMaster { address },
        RemoveMasterRequest -> RemoveMasterReply: remove_master_reply { Done };
    Invite = Invite { hash, role, name, groups, valid_ms }, InviteRequest -> InviteReply: invite_reply { Done };
    Join = Join { secret, key, server, public_key }, JoinRequest -> JoinReply: join_reply { Joined };
    Revoke = Revoke { name }, RevokeRequest -> RevokeReply: revoke_reply { Done };
    ListMembers = ListMembers { after, limit },
        ListMembersRequest -> ListMembersReply: list_members_reply { Members };
    BeginPack = BeginPack { options }, BeginPackRequest -> BeginPackReply: begin_pack_reply { Pack };
    Edit = Edit { pack, edits }, EditRequest -> EditReply: edit_reply { Edited };
    EndPack = EndPack { pack }, EndPackRequest -> EndPackReply: end_pack_reply { Done };
    StatFile = StatFile { file }, StatFileRequest -> StatFileReply: stat_file_reply { Status };
    AskCleaning = AskCleaning {}, AskCleaningRequest -> EndPackReply: end_pack_reply { Done };
    ListScattered = ListScattered { from, rest_ms },
        ListScatteredRequest -> ListPartsReply: list_parts_reply { Parts };
    ListParts = ListParts { after, limit, dead_percent },
        ListPartsRequest -> ListPartsReply: list_parts_reply { Parts };
    CheckCreate = CheckCreate { path, replace, mode },
        CheckCreateRequest -> CheckCreateReply: check_create_reply { Done, Classes };
    MakeNode = MakeNode { path, mode, kind, target, options },
        MakeNodeRequest -> MakeNodeReply: make_node_reply { Status };
    Unlink = Unlink { path, directory, keep_ms }, UnlinkRequest -> UnlinkReply: unlink_reply { Trashed };
    Move = Move { from, to, replace, keep_ms }, MoveRequest -> MoveReply: move_reply { Trashed };
    SetAttributes = SetAttributes { file, mode, owner, group, modified },
        SetAttributesRequest -> SetAttributesReply: set_attributes_reply { Status };
    Link = Link { file, to }, LinkRequest -> LinkReply: link_reply { Status };
    SetXattr = SetXattr { file, name, value, exists },
        SetXattrRequest -> SetXattrReply: set_xattr_reply { Done };
    Xattrs = Xattrs { file }, XattrsRequest -> XattrsReply: xattrs_reply { Xattrs };
    SetColdAfter = SetColdAfter { path, replicas, after_ms }, SetColdAfterRequest -> SetClassReply: set_class_reply { Done };
    SetClass = SetClass { path, class, replicas }, SetClassRequest -> SetClassReply: set_class_reply { Done };
    CreateSnapshot = CreateSnapshot { path, name },
        CreateSnapshotRequest -> CreateSnapshotReply: create_snapshot_reply { Done };
    DeleteSnapshot = DeleteSnapshot { path, name },
        DeleteSnapshotRequest -> DeleteSnapshotReply: delete_snapshot_reply { Done };
    ListSnapshots = ListSnapshots { path },
        ListSnapshotsRequest -> ListSnapshotsReply: list_snapshots_reply { Snapshots };
    KeepSnapshots = KeepSnapshots { path, schedule },
        KeepSnapshotsRequest -> KeepSnapshotsReply: keep_snapshots_reply { Done };
    ListClasses = ListClasses { path },
        ListClassesRequest -> ListClassesReply: list_classes_reply { Classes };
    SetLock = SetLock { holder, file, lock }, SetLockRequest -> SetLockReply: set_lock_reply { Lock };
    TestLock = TestLock { holder, file, lock }, TestLockRequest -> TestLockReply: test_lock_reply { Lock };
    FindUsers = FindUsers { chunk }, FindUsersRequest -> FindUsersReply: find_users_reply { Users };
    WeighSnapshots = WeighSnapshots { path, names },
        WeighSnapshotsRequest -> WeighSnapshotsReply: weigh_snapshots_reply { Weight };
    RestoreSnapshot = RestoreSnapshot { path, name, keep_as },
        RestoreSnapshotRequest -> RestoreSnapshotReply: restore_snapshot_reply { Done };
    RenameSnapshot = RenameSnapshot { path, from, to },
        RenameSnapshotRequest -> RenameSnapshotReply: rename_snapshot_reply { Done };
    DiffSnapshots = DiffSnapshots { path, from, to, after },
        DiffSnapshotsRequest -> DiffSnapshotsReply: diff_snapshots_reply { Differences };
    DeleteWithSnapshots = DeleteWithSnapshots { path, recursive, dry_run },
        DeleteWithSnapshotsRequest -> DeleteWithSnapshotsReply: delete_with_snapshots_reply { Trashed };
    BorrowSnapshot = BorrowSnapshot { path, name, pack, copy },
        BorrowSnapshotRequest -> BorrowSnapshotReply: borrow_snapshot_reply { Done };
    CheckClass = CheckClass { path, after }, CheckClassRequest -> CheckClassReply: check_class_reply { ClassProgress };
    Changes = Changes { holder, pack, first, steps, options }, ChangesRequest -> ChangesReply: changes_reply { Changed, Status };
    Renew = Renew { holder }, RenewRequest -> RenewReply: renew_reply { Renewed };
    GetMasters = Masters {}, GetMastersRequest -> GetMastersReply: get_masters_reply { Masters };
}

variants! {
    MasterReply = proto::MasterReply, proto::master_reply::Body;
    unit Done;
    value Status, Trashed, Restored, Grant, Sealed, Located, Taken, Cluster, Pack, Lock, Users, ClassProgress, Changed;
    Renewed(proto::Renewed) { back, clock }
    Entries(proto::Entries) { entries, more }
    Deleted(proto::Deletions) { files }
    Edited(proto::AllEdited) { edits }
    Parts(proto::Parts) { parts, next }
    Xattrs(proto::XattrList) { attributes }
    Classes(proto::Classes) { classes }
    Snapshots(proto::Snapshots) { snapshots, schedules }
    Trash(proto::TrashPage) { entries, more }
    Upload(proto::Upload) { upload, options }
    Findings(proto::Findings) { findings, next }
    Strays(proto::Strays) { strays, next }
    Weight(proto::Weight) { bytes }
    Differences(proto::Differences) { differences, next }
    Tail(proto::Tail) { grant, offset }
    TailEnd(proto::TailEnd) { sealed, offset, mark }
    Joined(proto::Joined) { proof, groups, certificate, authority }
    Members(proto::MembersPage) { members, more, invitations }
    Masters(proto::MasterAddresses) { masters }
}
