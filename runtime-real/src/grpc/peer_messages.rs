//! The `MasterGroup` service, which receives Raft messages from other masters and preserves each sender's
//! order.

use bytes::Bytes;
use cairn_core::id::Peer;
use cairn_core::message::Message;
use cairn_core::wire::proto;
use cairn_node::mailbox::Caller;
use prost::Message as _;
use tonic::server::ClientStreamingService;
use tonic::{Request, Response, Status, Streaming};

use super::{Boxed, Conn, Services};

/// After a message larger than this, the stream waits until the state machine has handled it. That applies
/// backpressure to checkpoint transfers.
const LONG_MESSAGE_BYTES: usize = 64 * 1024;

impl ClientStreamingService<Bytes> for Services {
    type Response = Bytes;
    type Future = Boxed<Result<Response<Bytes>, Status>>;

    fn call(&mut self, request: Request<Streaming<Bytes>>) -> Self::Future {
        let inbox = self.calls.inbox.clone();
        let stop = self.stop.clone();
        let caller = request.extensions().get::<Caller>().cloned().unwrap_or_default();
        let mut incoming = request.into_inner();
        Box::pin(async move {
            // The stream is one-way. To reply, a master opens its own stream to the sender.
            let conn = Conn { id: inbox.new_conn(&caller, Box::new(|_| {})), inbox };
            loop {
                let message = tokio::select! {
                    biased;
                    () = stop.cancelled() => break,
                    message = incoming.message() => message?,
                };
                let Some(message) = message else { break };
                let is_long = message.len() > LONG_MESSAGE_BYTES;
                let peer_message = proto::MasterLetter::decode(message)
                    .map_err(|error| Status::invalid_argument(error.to_string()))?;
                conn.inbox.message(Peer::Conn(conn.id), Message::Masters(peer_message.letter.into()));
                if is_long {
                    let _ = conn.inbox.handled().await;
                }
            }
            Ok(Response::new(Bytes::new()))
        })
    }
}
