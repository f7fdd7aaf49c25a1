//! Serves reads of small files from the batches that the [`Prefetcher`] asks for.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_client::{Cluster, FileId};
use cairn_core_mount::{Miss, Prefetch, Prefetcher, locate_batch, read_batch};
use cairn_core_types::time::Time;
use fuser::INodeNo;
use tokio::sync::Notify;

use super::FileSystem;
use crate::files::Handle;
use crate::locked;

/// How long the version that `open` got counts as current. After that a read asks the master first, as it does without prefetching.
const VERSION_TTL: Duration = Duration::from_secs(1);
/// A read waits this long for a batch, and then fetches its own file.
const BATCH_TIMEOUT: Duration = Duration::from_millis(500);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct Prefetching {
    prefetcher: Mutex<Prefetcher>,
    started: Instant,
    /// Signals the end of each batch.
    finished: Notify,
    /// A task frees the files that nobody reads.
    is_expiring: AtomicBool,
}

impl Default for Prefetching {
    fn default() -> Prefetching {
        let (prefetcher, finished, is_expiring) = Default::default();
        Prefetching { prefetcher, started: Instant::now(), finished, is_expiring }
    }
}

impl Prefetching {
    fn now(&self) -> Time {
        Time(self.started.elapsed().as_nanos() as u64)
    }

    async fn fetch(self: Arc<Self>, cluster: Cluster, directory: u64, path: String, after: Option<String>) {
        let fetching = async {
            let located = locate_batch(&cluster, path, after).await?;
            let selected = locked(&self.prefetcher).select(located);
            read_batch(&cluster, selected).await
        };
        let fetched = fetching.await.inspect_err(|error| tracing::debug!("cannot prefetch: {error}"));
        locked(&self.prefetcher).finish(self.now(), directory, cluster.identity(), fetched);
        self.finished.notify_waiters();
        drop(cluster);
        if !self.is_expiring.swap(true, Ordering::Relaxed) {
            while self.expire() {
                tokio::time::sleep(EXPIRY_INTERVAL).await;
            }
        }
    }

    /// Returns whether unread files are left. If not, the next batch starts a new task for them.
    fn expire(&self) -> bool {
        let mut prefetcher = locked(&self.prefetcher);
        prefetcher.expire(self.now());
        self.is_expiring.store(prefetcher.has_unread(), Ordering::Relaxed);
        prefetcher.has_unread()
    }

    async fn await_batch(&self, directory: u64) {
        loop {
            let finished = pin!(self.finished.notified());
            if !locked(&self.prefetcher).is_fetching(directory) {
                return;
            }
            finished.await;
        }
    }
}

impl FileSystem {
    /// Returns the content id and length of a small file that was just opened, and that no program here is writing.
    fn small_version(&self, handle: &Handle) -> Option<(FileId, u64)> {
        let number = handle.file.number;
        let is_clean = self.writes.state().accepted_if_clean(handle.target(0)).is_some();
        if !is_clean
            || handle.opened.elapsed() >= VERSION_TTL
            || self.files.find(number, |other| other.open_mode.writes).is_some()
        {
            return None;
        }
        self.known(number)?;
        let stored = self.writes.state().open_file_view(FileId(number), Default::default())?.stored;
        handle.file.reader.observe(stored);
        Some(stored).filter(|(_, length)| Prefetcher::is_small(*length))
    }

    /// Reads a small file from memory, if it was prefetched or has just been written here.
    pub(super) fn read_cached(&self, handle: &Handle, offset: u64, size: usize) -> Option<Bytes> {
        let version = self.small_version(handle)?;
        let identity = handle.file.cluster.identity();
        let now = self.prefetching.now();
        let prefetched = locked(&self.prefetching.prefetcher).read(
            now,
            &identity,
            version,
            offset..offset.saturating_add(size as u64),
        );
        prefetched.or_else(|| handle.file.reader.recall(offset, size))
    }

    /// Handles a read that `read_cached` could not serve. Returns the bytes if a batch has brought them.
    pub(super) async fn prefetch(&self, handle: &Handle, offset: u64, size: usize) -> Option<Bytes> {
        // A batch may have arrived since.
        if let Some(bytes) = self.read_cached(handle, offset, size) {
            return Some(bytes);
        }
        let (content, _) = self.small_version(handle)?;
        if offset != 0 || !self.masters.support_all_features() {
            return None;
        }
        let (directory, name) = locked(&self.nodes).place(handle.file.number)?;
        let entries = locked(&self.nodes).known(directory)?.length;
        let prefetching = &self.prefetching;
        let path = self.path(INodeNo(directory)).ok()?;
        let next = locked(&prefetching.prefetcher)
            .on_miss(prefetching.now(), Miss { directory, entries, name: &name });
        let is_expected = matches!(next, Prefetch::Wait | Prefetch::Start { after: None });
        if let Prefetch::Start { after } = next {
            tokio::spawn(prefetching.clone().fetch(handle.file.cluster.clone(), directory, path, after));
        }
        if is_expected
            && tokio::time::timeout(BATCH_TIMEOUT, prefetching.await_batch(directory)).await.is_ok()
            && let Some(bytes) = self.read_cached(handle, offset, size)
        {
            return Some(bytes);
        }
        locked(&prefetching.prefetcher).bypassed(prefetching.now(), content);
        None
    }
}
