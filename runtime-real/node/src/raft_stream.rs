//! Sends peer messages to the other masters, over one gRPC stream each. A stream ends at its first error, and
//! a later message reopens it. Delivery is best effort; senders must tolerate loss.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_core::id::Address;
use cairn_core::wire::proto;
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
pub const LETTERS_PATH: &str = "/cairn.v1.MasterGroup/Write";
/// Maximum messages queued for one master. Further ones are dropped.
const MOST_LETTERS: usize = 1_024;
/// Minimum interval between connection attempts to one master.
const AGAIN_AFTER: Duration = Duration::from_millis(100);

/// One master's outgoing streams to its peers.
pub(super) struct Post {
    lines: HashMap<Address, Line>,
    membership: Membership,
}

struct Line {
    queue: mpsc::Sender<Bytes>,
    over: CancellationToken,
    began: Instant,
    _end_when_dropped: DropGuard,
}

impl Post {
    pub(super) fn new(membership: Membership) -> Post {
        Post { lines: HashMap::new(), membership }
    }

    /// Queues a message for a peer. Must be called on the tokio runtime.
    pub(super) fn write(&mut self, address: Address, letter: Bytes) {
        if let Some(line) = self.lines.get(&address).filter(|line| line.over.is_cancelled()) {
            if line.began.elapsed() < AGAIN_AFTER {
                return;
            }
            self.lines.remove(&address);
        }
        let line = self.lines.entry(address.clone()).or_insert_with(|| begin(address, &self.membership));
        let letter = proto::MasterLetter { letter: letter.into() }.encode_to_vec();
        // If the queue is full, drop the message; it will be sent again.
        let _ = line.queue.try_send(letter.into());
    }
}

fn begin(address: Address, membership: &Membership) -> Line {
    let (queue, letters) = mpsc::channel(MOST_LETTERS);
    let over = CancellationToken::new();
    let channel = channel(&address, membership);
    let line = Line {
        queue,
        over: over.clone(),
        began: Instant::now(),
        _end_when_dropped: over.clone().drop_guard(),
    };
    tokio::spawn(async move {
        let _over = over.clone().drop_guard();
        tokio::select! {
            biased;
            () = over.cancelled() => {}
            ended = carry(channel, letters) => {
                if let Err(status) = ended {
                    tracing::debug!("cannot send peer messages to the master at {address}: {}", status.message());
                }
            }
        }
    });
    line
}

async fn carry(channel: Result<Channel, Status>, letters: mpsc::Receiver<Bytes>) -> Result<(), Status> {
    let mut grpc = Grpc::new(channel?);
    grpc.ready().await.map_err(|error| Status::unavailable(root_cause(&error)))?;
    let request = Request::new(ReceiverStream::new(letters));
    grpc.client_streaming(request, PathAndQuery::from_static(LETTERS_PATH), Encoded).await.map(drop)
}
