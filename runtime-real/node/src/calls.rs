//! A client's calls to one master. They share a bidirectional gRPC stream, which needs no task or timer per
//! call.
//!
//! Unary RPCs remain for large requests, for `Join`, for masters that do not offer the stream to this client,
//! and for proxies that do not pass it.
//! Every request gets one reply or error for all its attempts in flight, and the state machine decides about
//! retries.

use std::collections::BTreeMap;
use std::error::Error;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{Address, Peer, RequestId};
use cairn_core_types::message::{MasterReply, Message};
use cairn_core_types::wire::control::{MAX_CONTROL_BYTES, Rpc};
use cairn_core_types::wire::proto::{self, master_request::Body};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};

use super::codec::Encoded;
use super::membership::Membership;
use super::outgoing::{DEADLINE, Inbox, channel, root_cause, to_master_error};
use super::silence::Silence;

/// The RPC that carries the stream.
pub const CALL_STREAM_PATH: &str = "/cairn.v1.MasterCalls/Exchange";
/// A larger request would delay those behind it, and one that exceeds the master's limit would end the
/// stream.
const MAX_STREAMED_BYTES: usize = 64 * 1024;
/// The maximum number of requests that wait for the master to read the stream.
const MAX_QUEUED: usize = 16_384;
/// How long unary RPCs are used after the master has refused the stream. It may have been upgraded by then.
const FALLBACK_PERIOD: Duration = Duration::from_secs(60);
/// A stream that has not answered its probe after this long is held up, usually by a proxy that buffers
/// bodies.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The first request on a stream. Every master rejects its empty method at once, however slow the real
/// requests are.
const PROBE: proto::StreamedRequest =
    proto::StreamedRequest { request_id: u64::MAX, method: String::new(), request: Vec::new() };
/// The timeout of a unary RPC. It exceeds `DEADLINE`, so that the server times out first and reports the
/// reason.
const CALL_TIMEOUT: Duration = DEADLINE.saturating_add(Duration::from_secs(3));
/// Part of tonic's error for a plain HTTP response.
const NO_GRPC: &str = "grpc-status header missing";

/// Decodes the reply of one RPC.
pub type ReplyDecoder = fn(Bytes) -> Result<MasterReply, MasterError>;

/// The path of an RPC, its encoded request and the decoder of its reply.
type Call = (&'static str, Bytes, ReplyDecoder);

/// The calls to one master. After it is dropped, the requests that were sent still complete.
pub(super) struct MasterCalls {
    master: Arc<Master>,
    stream: Option<(mpsc::Sender<Bytes>, SharedState)>,
}

/// The channel to a master, and the recipients of its replies.
struct Master {
    address: Address,
    channel: Result<Channel, Status>,
    inbox: Arc<dyn Inbox>,
    silence: Silence,
}

enum StreamState {
    /// The stream is open or being opened, and has these unanswered requests.
    Open(BTreeMap<RequestId, Call>),
    Ended,
    /// The stream has failed or stayed silent before its first reply.
    Refused {
        at: Instant,
    },
}

type SharedState = Arc<Mutex<StreamState>>;

/// Returns whether a call failed below HTTP, so that any other call would have failed too.
fn is_connection_failure(status: &Status) -> bool {
    std::iter::successors(status.source(), |&error| error.source()).any(<dyn Error>::is::<std::io::Error>)
}

fn lock(state: &Mutex<StreamState>) -> MutexGuard<'_, StreamState> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

impl MasterCalls {
    pub(super) fn new(
        address: &Address,
        membership: &Membership,
        inbox: Arc<dyn Inbox>,
        silence: Silence,
    ) -> MasterCalls {
        let master =
            Master { address: address.clone(), channel: channel(address, membership), inbox, silence };
        MasterCalls { master: Arc::new(master), stream: None }
    }

    /// Sends a request. Must be called on the tokio runtime.
    pub(super) fn send(&mut self, id: RequestId, request: proto::MasterRequest) {
        self.master.silence.on_request(&self.master.address);
        match encode_call(request) {
            Ok(call) if call.1.len() > MAX_STREAMED_BYTES || !is_streamed(call.0) => {
                self.master.send_unary(id, call, None);
            }
            Ok(call) => self.send_on_stream(id, call),
            Err(error) => self.master.deliver(id, Err(error)),
        }
    }

    fn send_on_stream(&mut self, id: RequestId, call: Call) {
        let streamed =
            proto::StreamedRequest { request_id: id.0, method: call.0.into(), request: call.1.to_vec() };
        let streamed = Bytes::from(streamed.encode_to_vec());
        if let Some((queue, state)) = &self.stream {
            match &mut *lock(state) {
                StreamState::Open(_) if queue.capacity() == 0 => {
                    return self
                        .master
                        .deliver(id, Err(MasterError::Busy("too many requests in flight".into())));
                }
                StreamState::Open(pending) => {
                    // If the queue is closed, the stream is ending, and its task then handles this request
                    // too.
                    let _ = queue.try_send(streamed);
                    return drop(pending.insert(id, call));
                }
                StreamState::Refused { at } if at.elapsed() < FALLBACK_PERIOD => {
                    return self.master.send_unary(id, call, Some(state.clone()));
                }
                StreamState::Refused { .. } | StreamState::Ended => {}
            }
        }
        let (queue, requests) = mpsc::channel(MAX_QUEUED);
        let _ = queue.try_send(PROBE.encode_to_vec().into());
        let _ = queue.try_send(streamed);
        let state = Arc::new(Mutex::new(StreamState::Open(BTreeMap::from([(id, call)]))));
        tokio::spawn(self.master.clone().run_stream(requests, state.clone()));
        self.stream = Some((queue, state));
    }
}

/// Returns whether an RPC is served on the stream. The reply to `Join` has to wait for a certificate.
pub fn is_streamed(path: &str) -> bool {
    path != <proto::JoinRequest as Rpc>::PATH
}

impl Master {
    fn deliver(&self, request: RequestId, result: Result<MasterReply, MasterError>) {
        self.silence.on_response(&self.address, &result);
        self.inbox.message(Peer::Dial(self.address.clone()), Message::MasterReply { request, result });
    }

    async fn connect(&self) -> Result<Grpc<Channel>, Status> {
        let mut grpc = Grpc::new(self.channel.clone()?).max_decoding_message_size(MAX_CONTROL_BYTES);
        grpc.ready().await.map_err(|error| Status::unavailable(root_cause(&error)))?;
        Ok(grpc)
    }

    /// Sends a unary RPC. `refused` is the stream that it replaces.
    fn send_unary(self: &Arc<Self>, id: RequestId, call: Call, refused: Option<SharedState>) {
        let (path, request, decode_reply) = call;
        let master = self.clone();
        tokio::spawn(async move {
            let call = async {
                let path = PathAndQuery::from_static(path);
                master.connect().await?.unary(Request::new(request), path, Encoded).await
            };
            let outcome = tokio::time::timeout(CALL_TIMEOUT, call).await;
            let is_unreachable = matches!(&outcome, Ok(Err(status)) if status.code() == Code::Unavailable || is_connection_failure(status));
            let result = match outcome {
                Ok(Ok(reply)) => decode_reply(reply.into_inner()),
                Ok(Err(status)) => Err(match to_master_error(&status) {
                    MasterError::Protocol(text) if text.contains(NO_GRPC) => {
                        MasterError::Protocol(format!("{} is not a Cairn master's gRPC port", master.address))
                    }
                    error => error,
                }),
                Err(_) => {
                    Err(MasterError::Unavailable(format!("no response within {} s", CALL_TIMEOUT.as_secs())))
                }
            };
            if let (Some(state), true) = (refused, is_unreachable) {
                // The master was the problem, not the stream.
                *lock(&state) = StreamState::Ended;
            }
            master.deliver(id, result);
        });
    }

    /// Runs a stream until it ends, and then fails or resends its unanswered requests.
    async fn run_stream(self: Arc<Self>, requests: mpsc::Receiver<Bytes>, state: SharedState) {
        let mut opening = pin!(self.open_stream(requests));
        let error = match tokio::time::timeout(PROBE_TIMEOUT, &mut opening).await {
            Ok(Ok(replies)) => match self.receive(replies, &state).await {
                Ok(()) => MasterError::Unavailable("it ended the connection".into()),
                // The failure of a stream says nothing about the validity of its requests.
                Err(status) => match to_master_error(&status) {
                    MasterError::Protocol(text) => MasterError::Unavailable(text),
                    error => error,
                },
            },
            Ok(Err(status)) if is_connection_failure(&status) => to_master_error(&status),
            // A proxy's error page can appear as any status, because tonic decodes it as a message.
            Ok(Err(_)) => return self.fall_back(&state),
            Err(_) => {
                self.fall_back(&state);
                if let Ok(Ok(_)) = tokio::time::timeout(FALLBACK_PERIOD, opening).await {
                    // The master was only slow.
                    *lock(&state) = StreamState::Ended;
                }
                return;
            }
        };
        let StreamState::Open(pending) = std::mem::replace(&mut *lock(&state), StreamState::Ended) else {
            return;
        };
        pending.into_keys().for_each(|id| self.deliver(id, Err(error.clone())));
    }

    /// Opens a stream, and waits for the reply to [`PROBE`].
    async fn open_stream(&self, requests: mpsc::Receiver<Bytes>) -> Result<Streaming<Bytes>, Status> {
        let requests = Request::new(ReceiverStream::new(requests));
        let path = PathAndQuery::from_static(CALL_STREAM_PATH);
        let mut replies = self.connect().await?.streaming(requests, path, Encoded).await?.into_inner();
        replies.message().await?.ok_or_else(|| Status::unimplemented("the stream is empty"))?;
        Ok(replies)
    }

    /// Sends the requests of a stream as unary RPCs, and later ones too.
    fn fall_back(self: &Arc<Self>, state: &SharedState) {
        let refused = StreamState::Refused { at: Instant::now() };
        let StreamState::Open(pending) = std::mem::replace(&mut *lock(state), refused) else { return };
        pending.into_iter().for_each(|(id, call)| self.send_unary(id, call, Some(state.clone())));
    }

    async fn receive(&self, mut replies: Streaming<Bytes>, state: &Mutex<StreamState>) -> Result<(), Status> {
        while let Some(bytes) = replies.message().await? {
            let proto::StreamedReply { request_id, reply } = proto::StreamedReply::decode(bytes)
                .map_err(|error| Status::internal(format!("invalid reply from the master: {error}")))?;
            let id = RequestId(request_id);
            let call =
                if let StreamState::Open(pending) = &mut *lock(state) { pending.remove(&id) } else { None };
            let Some((_, _, decode_reply)) = call else { continue };
            let reply = reply.ok_or_else(|| to_master_error(&Status::unimplemented("unknown gRPC method")));
            self.deliver(id, reply.and_then(|reply| decode_reply(reply.into())));
        }
        Ok(())
    }
}

/// Returns the path of a request's RPC, the encoded request and the decoder of its reply.
pub fn encode_call(request: proto::MasterRequest) -> Result<Call, MasterError> {
    macro_rules! dispatch {
        ($($rpc:ident($request:ident)),*) => {
            match request.body {
                $(Some(Body::$rpc(request)) => {
                    Ok((<proto::$request as Rpc>::PATH, request.encode_to_vec().into(), reply::<proto::$request>))
                })*
                None => Err(MasterError::Protocol("empty request".into())),
            }
        };
    }
    cairn_core_types::each_rpc!(dispatch)
}

fn reply<R: Rpc>(bytes: Bytes) -> Result<MasterReply, MasterError> {
    let protocol = |text: String| MasterError::Protocol(text);
    let reply = R::Reply::decode(bytes).map_err(|error| protocol(error.to_string()))?;
    R::reply_from_proto(reply).unwrap_or_else(|error| Err(protocol(error.to_string())))
}
