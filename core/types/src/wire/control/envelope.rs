//! The self-describing encoding of control-plane messages, for the simulator and for stored replies.
//!
//! The functions are `#[inline]`, so only the crates that call them compile their Protobuf codecs, which are
//! large.

use alloc::vec::Vec;
use prost::Message as _;

use super::{
    ConvertError, MAX_CONTROL_BYTES, RequestOptions, Wire, from_server_from_proto, request_from_proto,
    request_to_proto, to_server_from_proto,
};
use crate::error::MasterError;
use crate::id::RequestId;
use crate::message::{MasterReply, Message};
use crate::wire::proto;
use crate::wire::proto::envelope::{Body, Reply, reply::Outcome};

/// Encodes any control-plane message in a self-describing envelope, for transports other than gRPC.
#[inline]
pub fn encode_control(message: &Message) -> Result<Vec<u8>, ConvertError> {
    let body = match message {
        Message::MasterRequest { client, request, identity, stale_ms, time, age_ms, writer_hosts, body } => {
            let options = RequestOptions { stale_ms: *stale_ms, time: *time, age_ms: *age_ms, writer_hosts };
            Body::MasterRequest(request_to_proto(*client, *request, identity, options, body))
        }
        Message::MasterReply { request, result } => Body::MasterReply(reply_to_proto(*request, result)),
        Message::FromServer(message) => Body::FromServer(message.to_proto()),
        Message::ToServer(message) => Body::ToServer(message.to_proto()),
        Message::Masters(peer_message) => Body::Masters(peer_message.to_vec()),
        Message::Append(_) | Message::Read(_) => return Err(ConvertError::WrongPlane),
    };
    Ok(proto::Envelope { body: Some(body) }.encode_to_vec())
}

/// The inverse of [`encode_control`].
#[inline]
pub fn decode_control(bytes: &[u8]) -> Result<Message, ConvertError> {
    let envelope: proto::Envelope = decode(bytes)?;
    Ok(match envelope.body.ok_or(ConvertError::Missing("message"))? {
        Body::MasterRequest(request) => request_from_proto(request)?,
        Body::MasterReply(reply) => reply_from_proto(reply)?,
        Body::FromServer(message) => Message::FromServer(from_server_from_proto(message)?),
        Body::ToServer(message) => Message::ToServer(to_server_from_proto(message)?),
        Body::Masters(peer_message) => Message::Masters(peer_message.into()),
    })
}

/// A [`proto::Envelope`] that can only hold a reply.
#[derive(prost::Message)]
struct ReplyEnvelope {
    #[prost(message, optional, tag = "2")]
    reply: Option<Reply>,
}

/// Encodes a reply to the same bytes as [`encode_control`].
#[inline]
pub fn encode_reply(request: RequestId, result: &Result<MasterReply, MasterError>) -> Vec<u8> {
    ReplyEnvelope { reply: Some(reply_to_proto(request, result)) }.encode_to_vec()
}

/// The inverse of [`encode_reply`]. Returns a [`Message::MasterReply`].
#[inline]
pub fn decode_reply(bytes: &[u8]) -> Result<Message, ConvertError> {
    let envelope: ReplyEnvelope = decode(bytes)?;
    reply_from_proto(envelope.reply.ok_or(ConvertError::Missing("message"))?)
}

fn decode<M: prost::Message + Default>(bytes: &[u8]) -> Result<M, ConvertError> {
    if bytes.len() > MAX_CONTROL_BYTES {
        return Err(ConvertError::TooLarge(bytes.len()));
    }
    M::decode(bytes).map_err(|_| ConvertError::Malformed)
}

fn reply_to_proto(request: RequestId, result: &Result<MasterReply, MasterError>) -> Reply {
    let outcome = match result {
        Ok(reply) => Outcome::Reply(Wire::to_proto(reply)),
        Err(error) => Outcome::Error(Wire::to_proto(error)),
    };
    Reply { request: request.to_proto(), outcome: Some(outcome) }
}

fn reply_from_proto(reply: Reply) -> Result<Message, ConvertError> {
    let result = match reply.outcome.ok_or(ConvertError::Missing("outcome"))? {
        Outcome::Reply(reply) => Ok(Wire::from_proto(reply, "reply")?),
        Outcome::Error(error) => Err(Wire::from_proto(error, "error")?),
    };
    Ok(Message::MasterReply { request: Wire::from_proto(reply.request, "request")?, result })
}
