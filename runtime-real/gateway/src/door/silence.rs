//! Connections on which nothing is asked end after a while.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use cairn_client::node::crowd::Taken;
use hyper::body::{Body, Frame, SizeHint};
use s3s::StdError;
use tokio::sync::watch;
use tokio::time::timeout;

/// So long a connection may be without a request.
const ASKS_WITHIN: Duration = Duration::from_secs(60);

/// The requests under way on a connection.
#[derive(Clone, Debug)]
pub(crate) struct Requests(watch::Sender<usize>);

/// One of them, until its answer is taken.
#[derive(Debug)]
pub(crate) struct UnderWay(Requests);

impl Requests {
    pub(crate) fn new() -> Requests {
        Requests(watch::Sender::new(0))
    }

    pub(crate) fn begin(&self) -> UnderWay {
        self.0.send_modify(|count| *count += 1);
        UnderWay(self.clone())
    }

    /// Ends when there has been none for too long.
    pub(crate) async fn silence(&self) {
        let mut count = self.0.subscribe();
        // It can't be closed while this has it.
        while count.wait_for(|count| *count == 0).await.is_ok() {
            if timeout(ASKS_WITHIN, count.wait_for(|count| *count > 0)).await.is_err() {
                return;
            }
        }
    }
}

impl Drop for UnderWay {
    fn drop(&mut self) {
        self.0.0.send_modify(|count| *count -= 1);
    }
}

/// The body of an answer: its request is under way until it is sent.
pub(crate) struct Sent {
    pub(crate) body: Pin<Box<s3s::Body>>,
    pub(crate) _request: UnderWay,
    /// If it is given without a key.
    pub(crate) _taken: Option<Taken>,
}

impl Body for Sent {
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
    async fn a_connection_is_silent_only_while_nothing_is_under_way() {
        let (requests, begin) = (Requests::new(), Instant::now());
        let request = requests.begin();
        let long = 10 * ASKS_WITHIN;
        let ends = async {
            sleep(long).await;
            drop(request);
        };
        tokio::join!(requests.silence(), ends);
        assert_eq!(begin.elapsed(), long + ASKS_WITHIN);
    }
}
