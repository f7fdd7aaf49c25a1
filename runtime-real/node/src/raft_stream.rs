//! Sends peer messages to the other masters, over one gRPC stream each. A stream ends at its first error, and
//! a later message reopens it. Delivery is best effort; senders must tolerate loss.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_core_types::id::Address;
use cairn_core_types::wire::proto;
use prost::Message as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Request, Status};

use super::codec::Encoded;
use super::membership::Membership;
use super::outgoing::{channel, root_cause};

/// The RPC that carries peer messages.
pub const PEER_MESSAGES_PATH: &str = "/cairn.v1.MasterGroup/Write";
/// Maximum messages queued for one master. Further ones are dropped.
const MAX_QUEUED: usize = 1_024;
/// Minimum interval between connection attempts to one master.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(100);

/// One master's outgoing streams to its peers.
pub(super) struct PeerStreams {
    streams: HashMap<Address, PeerStream>,
    membership: Membership,
}

struct PeerStream {
    queue: mpsc::Sender<Bytes>,
    closed: CancellationToken,
    opened_at: Instant,
    _end_when_dropped: DropGuard,
}

impl PeerStreams {
    pub(super) fn new(membership: Membership) -> PeerStreams {
        PeerStreams { streams: HashMap::new(), membership }
    }

    /// Queues a message for a peer. Must be called on the tokio runtime.
    pub(super) fn write(&mut self, address: Address, peer_message: Bytes) {
        if let Some(stream) = self.streams.get(&address).filter(|stream| stream.closed.is_cancelled()) {
            if stream.opened_at.elapsed() < RECONNECT_INTERVAL {
                return;
            }
            self.streams.remove(&address);
        }
        let stream =
            self.streams.entry(address.clone()).or_insert_with(|| open_stream(address, &self.membership));
        let encoded = proto::MasterLetter { letter: peer_message.into() }.encode_to_vec();
        // If the queue is full, drop the message; it will be sent again.
        let _ = stream.queue.try_send(encoded.into());
    }
}

fn open_stream(address: Address, membership: &Membership) -> PeerStream {
    let (queue, peer_messages) = mpsc::channel(MAX_QUEUED);
    let closed = CancellationToken::new();
    let channel = channel(&address, membership);
    let stream = PeerStream {
        queue,
        closed: closed.clone(),
        opened_at: Instant::now(),
        _end_when_dropped: closed.clone().drop_guard(),
    };
    tokio::spawn(async move {
        let _close_on_exit = closed.clone().drop_guard();
        tokio::select! {
            biased;
            () = closed.cancelled() => {}
            ended = forward(channel, peer_messages) => {
                if let Err(status) = ended {
                    tracing::debug!("cannot send peer messages to the master at {address}: {}", status.message());
                }
            }
        }
    });
    stream
}

async fn forward(
    channel: Result<Channel, Status>,
    peer_messages: mpsc::Receiver<Bytes>,
) -> Result<(), Status> {
    let mut grpc = Grpc::new(channel?);
    grpc.ready().await.map_err(|error| Status::unavailable(root_cause(&error)))?;
    let request = Request::new(ReceiverStream::new(peer_messages));
    grpc.client_streaming(request, PathAndQuery::from_static(PEER_MESSAGES_PATH), Encoded).await.map(drop)
}
