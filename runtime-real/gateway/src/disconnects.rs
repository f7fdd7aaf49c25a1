//! Keeps a dropped connection from interrupting a change.
//!
//! `hyper` drops the future of a request whose client has disconnected, but most changes take several calls
//! to the master. Such a request is *abandoned*, and continues on a task of its own. If it has yet to pass a
//! [`Change::proceed`], it fails there and removes what it has prepared. Otherwise it finishes, and later
//! changes to the same path wait for it, so that it cannot undo the client's next request.

use std::collections::HashSet;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use s3s::{S3Error, S3Result, s3_error};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// New changes are rejected while this many abandoned requests are running.
const MAX_ABANDONED: usize = 1_024;
/// How long an abandoned request may run. A call to an unresponsive cluster fails much sooner.
const ABANDONED_TIMEOUT: Duration = Duration::from_secs(300);

/// The abandoned requests that are still running.
#[derive(Clone, Debug, Default)]
pub(crate) struct Abandoned(watch::Sender<Vec<Arc<Progress>>>);

#[derive(Debug)]
struct Progress {
    abandoned: Abandoned,
    disconnected: CancellationToken,
    /// The objects and buckets that the request has begun to change.
    paths: Mutex<HashSet<String>>,
}

impl Progress {
    fn paths(&self) -> MutexGuard<'_, HashSet<String>> {
        self.paths.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A handler's view of its request. The default, for reads and background work, is never abandoned.
#[derive(Clone, Debug, Default)]
pub(crate) struct Change(Option<Arc<Progress>>);

fn disconnected() -> S3Error {
    s3_error!(RequestTimeout, "the client has disconnected")
}

impl Change {
    pub(crate) fn is_abandoned(&self) -> bool {
        self.0.as_ref().is_some_and(|progress| progress.disconnected.is_cancelled())
    }

    /// Waits for the abandoned requests on `path`, and fails if this one is abandoned too. A handler must
    /// call this before it leaves anything in the cluster, and may call it again wherever it can still undo
    /// its work.
    pub(crate) async fn proceed(&self, path: &str) -> S3Result<()> {
        let Some(progress) = &self.0 else { return Ok(()) };
        let mut running = progress.abandoned.0.subscribe();
        if progress.paths().is_empty() && running.borrow().len() >= MAX_ABANDONED {
            return Err(s3_error!(
                SlowDown,
                "too many requests of disconnected clients are still running; retry later"
            ));
        }
        progress.paths().insert(path.to_owned());
        let is_clear =
            |running: &Vec<Arc<Progress>>| !running.iter().any(|other| other.paths().contains(path));
        self.unless_abandoned(running.wait_for(is_clear).map(|_| Ok(()))).await
    }

    /// Runs long work that leaves nothing behind if it is dropped, and drops it once the request is
    /// abandoned.
    pub(crate) async fn unless_abandoned<T>(&self, work: impl Future<Output = S3Result<T>>) -> S3Result<T> {
        let Some(progress) = &self.0 else { return work.await };
        tokio::select! {
            biased;
            () = progress.disconnected.cancelled() => Err(disconnected()),
            result = work => result,
        }
    }
}

impl Abandoned {
    /// Runs the future that `serve` returns for a new request. Dropping the result abandons the request.
    pub(crate) fn supervise<T>(&self, serve: impl FnOnce(Change) -> BoxFuture<'static, T>) -> Supervised<T> {
        let progress = Arc::new(Progress {
            abandoned: self.clone(),
            disconnected: CancellationToken::new(),
            paths: Mutex::default(),
        });
        Supervised { work: Some(serve(Change(Some(progress.clone())))), progress }
    }

    pub(crate) fn count(&self) -> usize {
        self.0.borrow().len()
    }

    /// Completes once no abandoned request is running.
    pub(crate) async fn ended(&self) {
        let _ = self.0.subscribe().wait_for(Vec::is_empty).await;
    }
}

/// A request in flight. It needs no task of its own while its client is connected.
pub(crate) struct Supervised<T: 'static> {
    /// `None` once it has finished or panicked.
    work: Option<BoxFuture<'static, T>>,
    progress: Arc<Progress>,
}

impl<T> Future for Supervised<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let Some(mut work) = self.work.take() else { return Poll::Pending };
        let polled = work.poll_unpin(cx);
        self.work = polled.is_pending().then_some(work);
        polled
    }
}

/// Counts a request as running until its task ends, in whatever way.
struct Running(Arc<Progress>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.abandoned.0.send_modify(|running| running.retain(|other| !Arc::ptr_eq(other, &self.0)));
    }
}

impl<T> Drop for Supervised<T> {
    fn drop(&mut self) {
        let Some(work) = self.work.take() else { return };
        self.progress.disconnected.cancel();
        let Some(path) = self.progress.paths().iter().next().cloned() else { return };
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        self.progress.abandoned.0.send_modify(|running| running.push(self.progress.clone()));
        let running = Running(self.progress.clone());
        runtime.spawn(async move {
            let _running = running;
            if tokio::time::timeout(ABANDONED_TIMEOUT, work.map(drop)).await.is_err() {
                tracing::warn!("S3: stopped a change to {path:?} long after its client disconnected");
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    /// A request that proceeds on `path`, and then waits for the sender before it tries to proceed again.
    fn begin(
        abandoned: &Abandoned,
        path: &'static str,
    ) -> (Supervised<()>, oneshot::Sender<()>, oneshot::Receiver<bool>) {
        let (resume, resumed) = oneshot::channel();
        let (report, proceeded) = oneshot::channel();
        let mut request = abandoned.supervise(|change| {
            Box::pin(async move {
                change.proceed(path).await.unwrap();
                let _ = resumed.await;
                let _ = report.send(change.proceed(path).await.is_ok());
            })
        });
        assert!((&mut request).now_or_never().is_none());
        (request, resume, proceeded)
    }

    fn proceed(abandoned: &Abandoned, path: &'static str) -> Supervised<S3Result<()>> {
        abandoned.supervise(|change| Box::pin(async move { change.proceed(path).await }))
    }

    #[tokio::test]
    async fn abandoned_request_continues_and_delays_only_changes_to_its_path() {
        let abandoned = Abandoned::default();
        let (request, resume, proceeded) = begin(&abandoned, "/b/a");
        assert!(proceed(&abandoned, "/b/a").now_or_never().is_some(), "its client is still connected");
        drop(request);
        let mut retry = proceed(&abandoned, "/b/a");
        assert!((&mut retry).now_or_never().is_none());
        assert!(proceed(&abandoned, "/b/other").now_or_never().is_some());
        resume.send(()).unwrap();
        assert_eq!(proceeded.await, Ok(false));
        retry.await.unwrap();
        assert_eq!(abandoned.count(), 0);
    }

    #[tokio::test]
    async fn request_that_has_changed_nothing_is_dropped() {
        let abandoned = Abandoned::default();
        drop(abandoned.supervise(|_| Box::pin(std::future::pending::<()>())));
        assert_eq!(abandoned.count(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn abandoned_requests_are_limited_in_number_and_time() {
        let abandoned = Abandoned::default();
        let stuck: Vec<_> = (0..MAX_ABANDONED)
            .map(|_| tokio::task::unconstrained(async { begin(&abandoned, "/b/a") }).now_or_never().unwrap())
            .collect();
        let _resumes: Vec<_> = stuck.into_iter().map(|(_, resume, _)| resume).collect();
        assert_eq!(proceed(&abandoned, "/b/other").await.unwrap_err().code().as_str(), "SlowDown");
        abandoned.ended().await;
        proceed(&abandoned, "/b/other").await.unwrap();
    }
}
