//! The `MasterCalls` service: a client's calls on one stream.
//!
//! The stream of replies also reads the requests. HTTP/2 stops polling it when the client stops reading, so a
//! slow reader gets no more requests executed. The replies to those in flight are limited in bytes.

use std::collections::{HashMap, VecDeque};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::error::MasterError;
use cairn_core::id::{Peer, RequestId};
use cairn_core::message::{MasterReply, Message};
use cairn_core::wire::proto::{StreamedReply, StreamedRequest};
use cairn_node::calls::is_streamed;
use cairn_node::mailbox::Caller;
use cairn_node::outgoing::DEADLINE;
use prost::Message as _;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, Sleep};
use tokio_stream::Stream;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::server::StreamingService;
use tonic::{Request, Response, Status, Streaming};

use super::{Calls, Conn, Format, MAX_CALLS_PER_CONNECTION, Responses, no_response, too_many_calls};

/// While a client has more than this many bytes of replies to read, it gets `Busy` in place of each large
/// reply. This covers the full pages that the state machine can produce before it yields to the stream's
/// task.
pub(super) const MAX_QUEUED_BYTES: usize = 16 << 20;
/// The size up to which a reply is always queued.
const SMALL_REPLY_BYTES: usize = 1024;
/// An attempt that follows an unanswered one sooner than this is ignored, because no limit counts it.
const MIN_RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct CallStreams {
    pub(super) calls: Calls,
    pub(super) stop: CancellationToken,
}

impl StreamingService<Bytes> for CallStreams {
    type Response = Bytes;
    type ResponseStream = Responses;
    type Future = std::future::Ready<Result<Response<Responses>, Status>>;

    fn call(&mut self, request: Request<Streaming<Bytes>>) -> Self::Future {
        let caller = request.extensions().get::<Caller>().cloned().unwrap_or_default();
        let state = Shared::default();
        let sink = ReplySink(state.clone());
        let inbox = self.calls.inbox.clone();
        let stream = CallStream {
            conn: Conn { id: inbox.new_conn(&caller, Box::new(move |message| sink.send(message))), inbox },
            calls: self.calls.clone(),
            requests: Some(request.into_inner()),
            state,
            timer: Box::pin(tokio::time::sleep(DEADLINE)),
            stop: Box::pin(self.stop.clone().cancelled_owned()),
        };
        std::future::ready(Ok(Response::new(Box::pin(stream))))
    }
}

#[derive(Clone, Default)]
struct Shared(Arc<Mutex<State>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Default)]
struct State {
    pending: HashMap<RequestId, PendingCall>,
    replies: VecDeque<Bytes>,
    queued_bytes: usize,
    /// The state machine has closed the connection.
    is_closed: bool,
    waker: Option<Waker>,
}

struct PendingCall {
    format: Format,
    /// When its latest attempt arrived.
    since: Instant,
    _permit: OwnedSemaphorePermit,
}

impl State {
    fn queue(&mut self, request_id: u64, reply: Option<Vec<u8>>) {
        let reply = Bytes::from(StreamedReply { request_id, reply }.encode_to_vec());
        self.queued_bytes += reply.len();
        self.replies.push_back(reply);
    }

    fn reply(&mut self, request: RequestId, format: Format, result: &Result<MasterReply, MasterError>) {
        let mut reply = (format.write)(result);
        if self.queued_bytes > MAX_QUEUED_BYTES && reply.len() > SMALL_REPLY_BYTES {
            reply = (format.write)(&Err(MasterError::Busy("this client is not reading its replies".into())));
        }
        self.queue(request.0, Some(reply));
    }
}

/// The state machine's end of the connection.
struct ReplySink(Shared);

impl ReplySink {
    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.0.lock();
        change(&mut state);
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    fn send(&self, message: Message) {
        let Message::MasterReply { request, result } = message else { return };
        self.update(|state| {
            if let Some(call) = state.pending.remove(&request) {
                state.reply(request, call.format, &result);
            }
        });
    }
}

impl Drop for ReplySink {
    fn drop(&mut self) {
        self.update(|state| {
            state.is_closed = true;
            state.pending.clear();
        });
    }
}

struct CallStream {
    conn: Conn,
    calls: Calls,
    /// `None` once the client has sent its last request, or the server is stopping.
    requests: Option<Streaming<Bytes>>,
    state: Shared,
    /// Fires no later than the deadline of the oldest call.
    timer: Pin<Box<Sleep>>,
    stop: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl CallStream {
    /// Passes a request to the state machine, or queues its rejection.
    fn start_call(&self, StreamedRequest { request_id, method, request }: StreamedRequest) {
        let id = RequestId(request_id);
        let Some(format) = Format::at(&method).filter(|_| is_streamed(&method)) else {
            return self.state.lock().queue(request_id, None);
        };
        let message = (format.read)(request.into()).and_then(|message| match message {
            Message::MasterRequest { request, .. } if request == id => Ok(message),
            _ => Err("the request_id differs from that in the request's header".into()),
        });
        let since = Instant::now();
        let mut state = self.state.lock();
        if state.pending.get(&id).is_some_and(|call| since < call.since + MIN_RETRY_INTERVAL) {
            return;
        }
        state.pending.remove(&id);
        match (message, self.calls.permits.clone().try_acquire_owned()) {
            (Err(error), _) => state.reply(id, format, &Err(MasterError::Protocol(error))),
            (_, Err(_)) => state.reply(id, format, &Err(too_many_calls())),
            (Ok(message), Ok(_permit)) => {
                state.pending.insert(id, PendingCall { format, since, _permit });
                drop(state);
                self.conn.inbox.message(Peer::Conn(self.conn.id), message);
            }
        }
    }

    /// Returns whether a call has passed its deadline. Ending the stream then makes the state machine forget
    /// it.
    fn has_overdue_call(&mut self, cx: &mut Context<'_>) -> bool {
        while self.timer.as_mut().poll(cx).is_ready() {
            let now = Instant::now();
            let oldest = self.state.lock().pending.values().map(|call| call.since).min().unwrap_or(now);
            if oldest + DEADLINE <= now {
                return true;
            }
            self.timer.as_mut().reset(oldest + DEADLINE);
        }
        false
    }
}

impl Stream for CallStream {
    type Item = Result<Bytes, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        if this.requests.is_some() && this.stop.as_mut().poll(cx).is_ready() {
            this.requests = None;
        }
        loop {
            let mut state = this.state.lock();
            if let Some(reply) = state.replies.pop_front() {
                state.queued_bytes -= reply.len();
                return Poll::Ready(Some(Ok(reply)));
            }
            if state.is_closed || this.requests.is_none() && state.pending.is_empty() {
                return Poll::Ready(None);
            }
            state.waker = Some(cx.waker().clone());
            let has_room = state.pending.len() < MAX_CALLS_PER_CONNECTION as usize;
            drop(state);
            let Some(requests) = this.requests.as_mut().filter(|_| has_room) else { break };
            let Poll::Ready(request) = Pin::new(requests).poll_next(cx) else { break };
            match request.transpose()?.map(StreamedRequest::decode) {
                Some(Ok(request)) => this.start_call(request),
                Some(Err(error)) => {
                    return Poll::Ready(Some(Err(Status::invalid_argument(error.to_string()))));
                }
                None => this.requests = None,
            }
        }
        if this.has_overdue_call(cx) {
            Poll::Ready(Some(Err(Status::unavailable(no_response()))))
        } else {
            Poll::Pending
        }
    }
}
