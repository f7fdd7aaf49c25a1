//! Outgoing control messages: a client's calls to the masters, and a chunkserver's session with one of them.

use std::collections::HashMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{Address, ConnId, Peer, RequestId};
use cairn_core_types::message::{FromServer, Message};
use cairn_core_types::wire::control::{self, MAX_CONTROL_BYTES};
use cairn_core_types::wire::proto;
use cairn_trust::Stream;
use hyper_util::rt::TokioIo;
use prost::Message as _;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::client::Grpc;
use tonic::codegen::Service;
use tonic::codegen::http::Uri;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

use super::calls::MasterCalls;
use super::codec::Encoded;
use super::log_limit::FailureThrottle;
use super::mailbox::{Caller, Sink};
use super::membership::Membership;
use super::raft_stream::PeerStreams;
use super::silence::Silence;

/// A request that is unanswered for this long has an unknown outcome.
pub const DEADLINE: Duration = Duration::from_secs(60);
/// The ping interval and the ping timeout of an idle connection. A dead peer is detected after their sum.
pub const KEEPALIVE: Duration = Duration::from_secs(5);
/// Maximum messages queued for the master. A session that falls further behind is closed.
const MAX_QUEUED: usize = 16_384;
/// The call that opens a chunkserver's session.
pub const SESSION_PATH: &str = "/cairn.v1.MasterSession/RegisterDataNode";

/// Receives a node's inputs. The methods never block, and inputs reach the state machine in the order of the
/// calls.
pub trait Inbox: Send + Sync + 'static {
    /// A message arrived.
    fn message(&self, from: Peer, message: Message);
    /// A connection ended.
    fn lost(&self, peer: Peer);
    /// A connection from `caller` was accepted; `sink` sends responses to it.
    fn new_conn(&self, caller: &Caller, sink: Sink) -> ConnId;
    /// Resolves once all earlier inputs have been handled.
    fn handled(&self) -> oneshot::Receiver<()>;
}

/// Sends one node's control messages. Dropping it ends its sessions.
pub struct Outgoing<I> {
    inbox: Arc<I>,
    membership: Membership,
    calls: HashMap<Address, MasterCalls>,
    sessions: HashMap<Address, Session>,
    /// Limits the logging of connection failures per master, across sessions.
    failure_log: HashMap<Address, Arc<FailureThrottle>>,
    peer_streams: PeerStreams,
    pub(super) silence: Silence,
}

struct Session {
    queue: mpsc::Sender<Bytes>,
    /// Cancelled before the machine is told that the session ended.
    closed: CancellationToken,
    _end_when_dropped: DropGuard,
}

impl<I: Inbox> Outgoing<I> {
    /// Creates a sender without credentials. It connects lazily.
    pub fn new(inbox: I) -> Outgoing<I> {
        Outgoing::of(inbox, Membership::None)
    }

    /// Creates a sender that authenticates with `membership`.
    pub(super) fn of(inbox: I, membership: Membership) -> Outgoing<I> {
        Outgoing {
            inbox: Arc::new(inbox),
            peer_streams: PeerStreams::new(membership.clone()),
            membership,
            calls: HashMap::new(),
            sessions: HashMap::new(),
            failure_log: HashMap::new(),
            silence: Silence::default(),
        }
    }

    /// Sends a request or session message to the node at `address`. Must be called on the tokio runtime.
    pub fn send(&mut self, address: Address, message: Message) {
        match message {
            Message::MasterRequest {
                client,
                request,
                identity,
                stale_ms,
                time,
                age_ms,
                writer_hosts,
                body,
            } => {
                let options = control::RequestOptions { stale_ms, time, age_ms, writer_hosts: &writer_hosts };
                self.call(
                    address,
                    request,
                    control::request_to_proto(client, request, &identity, options, &body),
                );
            }
            Message::FromServer(message) => self.send_on_session(address, message),
            Message::Masters(peer_message) => self.peer_streams.write(address, peer_message),
            message => {
                tracing::error!("cannot send this kind of message on an outgoing connection: {message}")
            }
        }
    }

    /// Ends the session with `address` at the state machine's request.
    pub fn close(&mut self, address: &Address) {
        self.sessions.remove(address);
    }

    fn call(&mut self, address: Address, request: RequestId, proto: proto::MasterRequest) {
        let calls = self.calls.entry(address).or_insert_with_key(|address| {
            MasterCalls::new(address, &self.membership, self.inbox.clone(), self.silence.clone())
        });
        calls.send(request, proto);
    }

    fn send_on_session(&mut self, address: Address, message: FromServer) {
        let is_registration = matches!(message, FromServer::Register { .. });
        if self.sessions.get(&address).is_some_and(|session| session.closed.is_cancelled()) {
            self.sessions.remove(&address);
        }
        if !self.sessions.contains_key(&address) {
            // Only a registration starts a session. Other messages belong to a session whose end the state
            // machine has not seen yet.
            if !is_registration {
                return;
            }
            let failure_log = self.failure_log.entry(address.clone()).or_default().clone();
            let channel = channel(&address, &self.membership);
            self.sessions.insert(
                address.clone(),
                open_session(address.clone(), channel, self.inbox.clone(), failure_log),
            );
        }
        let queue = &self.sessions[&address].queue;
        if queue.try_send(control::from_server_to_proto(&message).encode_to_vec().into()).is_err() {
            tracing::warn!("the master at {address} is not keeping up: ending the session");
            self.sessions.remove(&address);
        }
    }
}

/// Returns a channel that connects on first use, and reconnects after a failure.
pub fn channel(address: &Address, membership: &Membership) -> Result<Channel, Status> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|error| Status::invalid_argument(format!("{address} is not an address: {error}")))?;
    Ok(endpoint
        .http2_keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE)
        .keep_alive_while_idle(true)
        .connect_with_connector_lazy(MasterConnector(address.clone(), membership.clone())))
}

/// Connects to one address. The name is resolved each time, because the master may have moved.
struct MasterConnector(Address, Membership);

impl Service<Uri> for MasterConnector {
    type Response = TokioIo<Stream>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<TokioIo<Stream>>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let address = self.0.clone();
        let membership = self.1.clone();
        Box::pin(async move { Ok(TokioIo::new(membership.dial_master(&address.0).await?)) })
    }
}

pub(super) fn to_master_error(status: &Status) -> MasterError {
    let text = match std::error::Error::source(status) {
        Some(cause) => root_cause(cause),
        None => status.message().to_owned(),
    };
    match status.code() {
        Code::Unimplemented => {
            let reason = if text.is_empty() { text } else { format!(" ({text})") };
            MasterError::Protocol(format!(
                "the master does not know this request{reason}: it runs an earlier release; \
            upgrade the masters first"
            ))
        }
        Code::InvalidArgument | Code::OutOfRange => MasterError::Protocol(text),
        _ => MasterError::Unavailable(text),
    }
}

/// Returns the text of the innermost error, usually the operating system's. The outer layers only repeat it.
pub fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |error| error.source());
    chain.last().map_or_else(String::new, ToString::to_string)
}

/// This is not generic, so its task is compiled once in this crate instead of in every dependent one.
fn open_session(
    address: Address,
    channel: Result<Channel, Status>,
    inbox: Arc<dyn Inbox>,
    failure_log: Arc<FailureThrottle>,
) -> Session {
    let (queue, messages) = mpsc::channel(MAX_QUEUED);
    let closed = CancellationToken::new();
    let session = Session { queue, closed: closed.clone(), _end_when_dropped: closed.clone().drop_guard() };
    tokio::spawn(async move {
        let result = tokio::select! {
            biased;
            () = closed.cancelled() => None,
            result = run_session(&address, channel, messages, &*inbox, &failure_log) => Some(result),
        };
        // `None` means that this node closed the session.
        if let Some(result) = result {
            let reason = result.map_or_else(
                |status| to_master_error(&status).to_string(),
                |()| "it ended the session".into(),
            );
            if failure_log.should_log() {
                tracing::warn!("no session with the master at {address}: {reason}; trying again");
            } else {
                tracing::debug!("no session with the master at {address}: {reason}");
            }
        }
        closed.cancel();
        inbox.lost(Peer::Dial(address));
    });
    session
}

/// Runs one session until it ends.
async fn run_session(
    address: &Address,
    channel: Result<Channel, Status>,
    messages: mpsc::Receiver<Bytes>,
    inbox: &dyn Inbox,
    failure_log: &FailureThrottle,
) -> Result<(), Status> {
    let mut grpc = Grpc::new(channel?).max_decoding_message_size(MAX_CONTROL_BYTES);
    grpc.ready().await.map_err(|error| Status::unavailable(root_cause(&error)))?;
    let request = Request::new(ReceiverStream::new(messages));
    let path = PathAndQuery::from_static(SESSION_PATH);
    let mut incoming = grpc.streaming(request, path, Encoded).await?.into_inner();
    while let Some(message) = incoming.message().await? {
        if failure_log.on_success().is_some() {
            tracing::info!("the master at {address} is back");
        }
        let invalid =
            |reason: String| Status::invalid_argument(format!("invalid message from the master: {reason}"));
        let message = proto::ToServer::decode(message).map_err(|error| invalid(error.to_string()))?;
        let message = control::to_server_from_proto(message).map_err(|error| invalid(error.to_string()))?;
        inbox.message(Peer::Dial(address.clone()), Message::ToServer(message));
    }
    Ok(())
}
