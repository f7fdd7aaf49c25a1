//! How long a program waits for the cluster: until the work is done, the program is killed, or the masters
//! have been silent for the timeout.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_client::{ClientError, Cluster, MasterError};
use fuser::Errno;
use fuser::asynchronous::{RequestContext, Result};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::FileSystem;
use crate::{locked, process};

/// The kernel reports only the first signal of a call, and not which one, so the thread is polled after that.
pub(super) const SIGNAL_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a killed program waits for all of its files to be stored and unlocked. The mount continues that
/// work afterwards.
const EXIT_GRACE: Duration = Duration::from_secs(1);
/// A thread that closes no file for this long has ended, and its id may be reused.
const EXIT_RECORD_TTL: Duration = Duration::from_secs(10);
/// During a known outage a call waits for a tenth of the timeout, within these bounds.
const OUTAGE_PROBE_RANGE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(6));

#[derive(Default)]
pub(super) struct Waiting {
    /// The last request timed out. The kernel repeats a failed lookup, and calls queue behind each other, so
    /// a full wait for each request would multiply the timeout.
    has_timed_out: AtomicBool,
    /// When each killed thread was first seen closing a file.
    exiting: Mutex<HashMap<u32, Instant>>,
}

impl Waiting {
    /// Records the outcome of a request.
    pub(super) fn record(&self, error: Option<&ClientError>) {
        let has_timed_out = matches!(
            error,
            Some(
                ClientError::Timeout(_)
                    | ClientError::Master(MasterError::Unavailable(_) | MasterError::Busy(_))
            )
        );
        self.has_timed_out.store(has_timed_out, Ordering::Relaxed);
    }

    /// Returns when an outage has outlasted the timeout and still continues.
    pub(super) async fn until_outage(&self, cluster: &Cluster) {
        let limit = Duration::from_millis(cluster.tuning().operation_deadline_ms);
        let step = (limit / 10).clamp(OUTAGE_PROBE_RANGE.0, OUTAGE_PROBE_RANGE.1) / 2;
        loop {
            sleep(step).await;
            let is_suspected =
                self.has_timed_out.load(Ordering::Relaxed) || cluster.silent_for(limit).is_some();
            // The masters may be back, and only this operation is slow.
            if is_suspected && !masters_respond(cluster, step).await {
                return;
            }
        }
    }

    fn exit_deadline(&self, thread: u32) -> Instant {
        let mut exiting = locked(&self.exiting);
        exiting.retain(|_, since| since.elapsed() < EXIT_RECORD_TTL);
        *exiting.entry(thread).or_insert_with(Instant::now) + EXIT_GRACE
    }
}

impl FileSystem {
    /// Waits for work that involves the cluster.
    pub(super) async fn wait_for(
        &self,
        context: &RequestContext,
        work: Pin<&mut (dyn Future<Output = ()> + Send + '_)>,
    ) -> Result<()> {
        tokio::select! {
            biased;
            () = work => Ok(()),
            () = self.until_killed(context) => Err(Errno::EINTR),
            () = self.waiting.until_outage(&self.masters.cluster) => Err(Errno::EIO),
        }
    }

    /// Returns when the calling thread has a fatal signal pending. Other signals do not interrupt a call:
    /// they do not on a local disk, so few programs retry.
    async fn until_killed(&self, context: &RequestContext) {
        self.until_interrupted(context).await;
        if !process::is_visible(context.pid()) {
            return until_masters_are_silent(&self.masters.cluster).await;
        }
        while !process::is_dying(context.pid()) {
            sleep(SIGNAL_POLL_INTERVAL).await;
        }
    }

    /// Like `until_killed`, for `flush`. A killed program gets some time, so that its locks are normally free
    /// and its data is stored when its parent sees it end.
    pub(super) async fn until_killed_in_flush(&self, context: &RequestContext) {
        let thread = context.pid();
        if let Some(interrupt) = self.flushes.interrupt_of(context.request_id()) {
            interrupt.notified().await;
            return until_masters_are_silent(&self.masters.cluster).await;
        }
        // Most flushes end within the first pause, and need no look at `/proc`.
        let mut is_already_exiting = locked(&self.waiting.exiting).contains_key(&thread);
        loop {
            if !std::mem::take(&mut is_already_exiting) {
                sleep(SIGNAL_POLL_INTERVAL).await;
            }
            if process::is_dying(thread) {
                return sleep_until(self.waiting.exit_deadline(thread)).await;
            }
        }
    }
}

/// The signal of a thread in another PID namespace is unknown and may be harmless, so it ends a call only
/// if the masters do not respond.
pub(super) async fn until_masters_are_silent(cluster: &Cluster) {
    // A killed program closes its files one after the other, and only the first should wait in full.
    let limit = || match cluster.silent_for(EXIT_GRACE) {
        Some(_) => SIGNAL_POLL_INTERVAL,
        None => EXIT_GRACE,
    };
    while masters_respond(cluster, limit()).await {
        sleep(SIGNAL_POLL_INTERVAL).await;
    }
}

async fn masters_respond(cluster: &Cluster, within: Duration) -> bool {
    matches!(timeout(within, cluster.ping()).await, Ok(Ok(())))
}
