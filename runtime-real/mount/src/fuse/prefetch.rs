//! Runs the batches that the [`Prefetcher`] asks for, and frees the files that no program reads.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cairn_client::Cluster;
use cairn_core_mount::{Batch, Prefetcher};
use cairn_core_types::time::Time;
use tokio::sync::Notify;

use crate::locked;

const EXPIRY_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Prefetching {
    pub(super) prefetcher: Mutex<Prefetcher>,
    /// Signals the end of each batch.
    finished: Notify,
    /// A task frees the files that no program reads.
    is_expiring: AtomicBool,
}

impl Prefetching {
    /// `started` is the start of the mount's clock.
    pub(super) async fn fetch(self: Arc<Self>, cluster: Cluster, batch: Batch, started: Instant) {
        let now = || Time(started.elapsed().as_nanos() as u64);
        batch.fetch(&cluster, || locked(&self.prefetcher), now).await;
        self.finished.notify_waiters();
        drop(cluster);
        if !self.is_expiring.swap(true, Ordering::Relaxed) {
            while self.expire(now()) {
                tokio::time::sleep(EXPIRY_INTERVAL).await;
            }
        }
    }

    /// Returns whether unread files are left. If not, the next batch starts a new task for them.
    fn expire(&self, now: Time) -> bool {
        let mut prefetcher = locked(&self.prefetcher);
        prefetcher.expire(now);
        self.is_expiring.store(prefetcher.has_unread(), Ordering::Relaxed);
        prefetcher.has_unread()
    }

    pub(super) async fn await_batch(&self, directory: u64) {
        loop {
            let finished = pin!(self.finished.notified());
            if !locked(&self.prefetcher).is_fetching(directory) {
                return;
            }
            finished.await;
        }
    }
}
