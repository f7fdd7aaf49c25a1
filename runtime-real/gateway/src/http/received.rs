//! Request bodies: enforces a read timeout, and drains the body after the response so that both sides agree
//! on where the next request starts.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use s3s::StdError;
use tokio::time::{Instant, Sleep, sleep, timeout_at};

use super::access_log::LoggedRequest;

/// The timeout for the next bytes of a request body. Object uploads have their own, shorter timeout.
const BODY_TIMEOUT: Duration = Duration::from_secs(70);
/// The maximum number of body bytes to drain once the response is ready. Many clients read the response only
/// after sending the whole body.
const MAX_DRAIN_BYTES: u64 = 16 * 1024 * 1024;
/// The timeout for the next bytes while draining. For an anonymous client, it covers the whole body.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// A request body. Clones share the read position.
#[derive(Clone)]
pub(crate) struct Received(Arc<Mutex<Reading>>, Arc<LoggedRequest>);

struct Reading {
    body: Incoming,
    timeout: Pin<Box<Sleep>>,
    is_waiting: bool,
    /// Whether the client may still be waiting for `100 Continue`. `hyper` sends it when the body is first
    /// polled, unless the body is empty.
    awaits_continue: bool,
}

impl Received {
    /// Set `awaits_continue` if the request has an `Expect` header.
    pub(crate) fn new(body: Incoming, awaits_continue: bool, logged: Arc<LoggedRequest>) -> Received {
        let reading =
            Reading { body, timeout: Box::pin(sleep(BODY_TIMEOUT)), is_waiting: false, awaits_continue };
        Received(Arc::new(Mutex::new(reading)), logged)
    }

    fn lock(&self) -> MutexGuard<'_, Reading> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Drains the rest of the body once the response is ready. Returns whether the connection can be reused.
    /// It cannot if the client never got `100 Continue`: the client may still send the body, and boto3 would
    /// mistake the next response for this one.
    pub(crate) async fn drain_body(mut self) -> bool {
        if self.lock().awaits_continue {
            return false;
        }
        let mut drained = 0;
        let mut deadline = Instant::now() + DRAIN_TIMEOUT;
        while drained + self.size_hint().lower() <= MAX_DRAIN_BYTES {
            if self.is_end_stream() {
                return true;
            }
            match timeout_at(deadline, std::future::poll_fn(|cx| Pin::new(&mut self).poll_frame(cx))).await {
                Ok(Some(Ok(frame))) => drained += frame.data_ref().map_or(0, Bytes::len) as u64,
                Ok(None) => return true,
                Ok(Some(Err(_))) | Err(_) => return false,
            }
            if self.1.has_key() {
                deadline = Instant::now() + DRAIN_TIMEOUT;
            }
        }
        false
    }
}

impl Body for Received {
    type Data = Bytes;
    type Error = StdError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, StdError>>> {
        let mut reading = self.lock();
        if let Poll::Ready(frame) = Pin::new(&mut reading.body).poll_frame(cx) {
            reading.is_waiting = false;
            reading.awaits_continue &= frame.is_none();
            self.1.record_progress();
            return Poll::Ready(frame.map(|frame| frame.map_err(StdError::from)));
        }
        if !reading.is_waiting {
            reading.is_waiting = true;
            reading.timeout.as_mut().reset(Instant::now() + BODY_TIMEOUT);
        }
        let timed_out = || Some(Err(StdError::from("timed out waiting for the request body")));
        reading.timeout.as_mut().poll(cx).map(|()| timed_out())
    }

    fn is_end_stream(&self) -> bool {
        self.lock().body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.lock().body.size_hint()
    }
}
