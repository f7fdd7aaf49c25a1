//! Requests and replies between client and master: one rpc for each kind of request.
//!
//! The table in `message/request.rs` names the RPC and the Protobuf messages of each request.

use alloc::string::{String, ToString};

use super::acl::{join_umasks, split_umasks};
use super::{ConvertError, Wire, required, variants};
use crate::error::MasterError;
use crate::id::{ClientId, RequestId};
use crate::message::{Identity, MasterReply, MasterRequest, Message};
use crate::time::UnixNs;
use crate::wire::proto;

/// A request message of the service `Master`: its rpc, its reply, and both conversions.
pub trait Rpc: prost::Message + Default + 'static {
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

/// The fields of a [`Message::MasterRequest`] that most requests leave empty.
#[derive(Clone, Copy, Debug, Default)]
pub struct RequestOptions<'a> {
    pub stale_ms: u64,
    pub time: Option<UnixNs>,
    pub age_ms: u64,
    pub writer_hosts: &'a [String],
}

fn request_message(
    header: Option<proto::RequestHeader>,
    mut body: MasterRequest,
) -> Result<Message, ConvertError> {
    let header = header.ok_or(ConvertError::Missing("header"))?;
    join_umasks(&mut body, &header.masked_bits)?;
    Ok(Message::MasterRequest {
        client: Wire::from_proto(header.client_id, "client_id")?,
        request: Wire::from_proto(header.request_id, "request_id")?,
        identity: Identity {
            user: Wire::from_proto(header.user, "user")?,
            groups: Wire::from_proto(header.groups, "groups")?,
        },
        stale_ms: header.stale_ms,
        time: Wire::from_proto(header.time, "time")?,
        age_ms: header.age_ms,
        writer_hosts: Wire::from_proto(header.writer_hosts, "writer_hosts")?,
        body,
    })
}

/// Defines the RPCs. Each entry has the form `RpcName = CoreVariant { fields }, Request -> Reply:
/// reply_module { reply variants };`. The leading `$` is needed to define the nested macro.
macro_rules! rpcs {
    ($d:tt $($rpc:ident = $core:ident { $($field:ident),* }, $request:ident -> $reply:ident: $module:ident { $($reply_variant:ident),* };)*) => {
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
            options: RequestOptions<'_>,
            body: &MasterRequest,
        ) -> proto::MasterRequest {
            use proto::master_request::Body;
            let RequestOptions { stale_ms, time, age_ms, writer_hosts } = options;
            let (body, masked_bits) = split_umasks(body);
            let header = Some(proto::RequestHeader {
                client_id: client.to_proto(),
                request_id: request.to_proto(),
                user: identity.user.to_proto(),
                groups: identity.groups.to_proto(),
                stale_ms,
                masked_bits,
                time: time.to_proto(),
                age_ms,
                writer_hosts: writer_hosts.to_vec(),
            });
            let body = match &*body {
                $(MasterRequest::$core { $($field),* } => {
                    Body::$rpc(proto::$request { header, $($field: Wire::to_proto($field)),* })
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
                let body = MasterRequest::$core { $($field: Wire::from_proto(self.$field, stringify!($field))?),* };
                request_message(self.header, body)
            }

            fn reply_to_proto(result: &Result<MasterReply, MasterError>) -> proto::$reply {
                use proto::{$module::Outcome, master_reply::Body};
                let outcome = match result {
                    Ok(reply) => match Wire::<proto::MasterReply>::to_proto(reply).body {
                        $(Some(Body::$reply_variant(value)) => Outcome::$reply_variant(value),)*
                        _ => Outcome::Error(
                            MasterError::Protocol(ConvertError::WrongReply(stringify!($rpc)).to_string()).to_proto(),
                        ),
                    },
                    Err(error) => Outcome::Error(error.to_proto()),
                };
                proto::$reply { outcome: Some(outcome) }
            }

            fn reply_from_proto(
                reply: proto::$reply,
            ) -> Result<Result<MasterReply, MasterError>, ConvertError> {
                use proto::{$module::Outcome, master_reply::Body};
                let body = match reply.outcome.ok_or(ConvertError::Missing("outcome"))? {
                    $(Outcome::$reply_variant(value) => Body::$reply_variant(value),)*
                    Outcome::Error(error) => return Ok(Err(Wire::from_proto(error, "error")?)),
                };
                Ok(Ok(Wire::from_proto(proto::MasterReply { body: Some(body) }, "reply")?))
            }
        })*
    };
}

crate::message::with_rpcs!(rpcs, $);

variants! {
    MasterReply = proto::MasterReply, proto::master_reply::Body;
    unit Done;
    value Status, Trashed, Restored, Grant, Sealed, Located, Taken, Cluster, Pack, Lock, Users, ClassProgress, Changed,
        Usage, FileSystem, SmallFiles, LogRecovery, Compaction, FeedPage, LocatedEntries;
    VersionsChanged(proto::VersionOutcomes) { outcomes }
    Feeds(proto::Feeds) { feeds }
    Standbys(proto::Standbys) { cluster, standbys }
    ChangedNodes(proto::ChangedNodes) { nodes, next }
    HardLinks(proto::HardLinks) { paths, next }
    LostFiles(proto::LostFiles) { paths, next }
    SettingPaths(proto::SettingPaths) { quotas, classes, schedules, feeds }
    Quotas(proto::Quotas) { quotas, next }
    Renewed(proto::Renewed) { back, clock }
    FeatureLevel(proto::LogLevel) { level }
    Held(proto::Held) { refused }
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
