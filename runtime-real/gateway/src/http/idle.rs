//! Detects idle connections, so that the server can close them.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use cairn_client::node::conn_limit::ResponsePermit;
use hyper::body::{Body, Frame, SizeHint};
use s3s::StdError;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long a connection may stay open without a request.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Counts the requests in flight on a connection.
#[derive(Clone, Debug)]
pub(crate) struct Requests(watch::Sender<usize>);

/// Counts a request as in flight until its response has been sent.
#[derive(Debug)]
pub(crate) struct InFlight(Requests);

impl Requests {
    pub(crate) fn new() -> Requests {
        Requests(watch::Sender::new(0))
    }

    pub(crate) fn begin(&self) -> InFlight {
        self.0.send_modify(|count| *count += 1);
        InFlight(self.clone())
    }

    /// Completes once the connection has been idle for `IDLE_TIMEOUT`.
    pub(crate) async fn until_idle(&self) {
        let mut count = self.0.subscribe();
        // The channel cannot close while `self` holds the sender.
        while count.wait_for(|count| *count == 0).await.is_ok() {
            if timeout(IDLE_TIMEOUT, count.wait_for(|count| *count > 0)).await.is_err() {
                return;
            }
        }
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.0.send_modify(|count| *count -= 1);
    }
}

/// A response body that keeps its request in flight until it has been sent.
pub(crate) struct ResponseBody {
    pub(crate) body: Pin<Box<s3s::Body>>,
    pub(crate) _request: InFlight,
    pub(crate) _permit: Option<ResponsePermit>,
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = StdError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, StdError>>> {
        self.body.as_mut().poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn idle_timeout_starts_after_the_last_request_ends() {
        let requests = Requests::new();
        let begin = Instant::now();
        let request = requests.begin();
        let request_duration = 10 * IDLE_TIMEOUT;
        let end_request = async {
            sleep(request_duration).await;
            drop(request);
        };
        tokio::join!(requests.until_idle(), end_request);
        assert_eq!(begin.elapsed(), request_duration + IDLE_TIMEOUT);
    }
}
