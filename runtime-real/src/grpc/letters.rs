//! The service `MasterGroup`: letters of other masters, in the order in which each wrote them.

use bytes::Bytes;
use cairn_core::id::Peer;
use cairn_core::message::Message;
use cairn_core::wire::proto;
use cairn_node::mailbox::Caller;
use prost::Message as _;
use tonic::server::ClientStreamingService;
use tonic::{Request, Response, Status, Streaming};

use super::{Boxed, Conn, Services};

/// After a longer letter its writer waits until it was read: a checkpoint comes in many of them.
const LONG: usize = 64 * 1024;

impl ClientStreamingService<Bytes> for Services {
    type Response = Bytes;
    type Future = Boxed<Result<Response<Bytes>, Status>>;

    fn call(&mut self, request: Request<Streaming<Bytes>>) -> Self::Future {
        let (inbox, stop) = (self.calls.inbox.clone(), self.stop.clone());
        let by = request.extensions().get::<Caller>().cloned().unwrap_or_default();
        let mut incoming = request.into_inner();
        Box::pin(async move {
            // Nobody answers on it: who wants to dials the writer.
            let conn = Conn { id: inbox.new_conn(&by, Box::new(|_| {})), inbox };
            loop {
                let message = tokio::select! {
                    biased;
                    () = stop.cancelled() => break,
                    message = incoming.message() => message?,
                };
                let Some(message) = message else { break };
                let is_long = message.len() > LONG;
                let letter = proto::MasterLetter::decode(message)
                    .map_err(|error| Status::invalid_argument(error.to_string()))?;
                conn.inbox.message(Peer::Conn(conn.id), Message::Masters(letter.letter.into()));
                if is_long {
                    let _ = conn.inbox.handled().await;
                }
            }
            Ok(Response::new(Bytes::new()))
        })
    }
}
