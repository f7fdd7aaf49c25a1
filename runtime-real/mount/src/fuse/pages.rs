//! Keeps the length reported to the kernel, the results of reads and the page cache consistent with each
//! other. See [`Cached`](cairn_core_mount::Cached).

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cairn_client::FileId;
use cairn_core_mount::{Cached, SeenAttributes};
use fuser::{INodeNo, Notifier};

use super::FileSystem;
use crate::file_mutex::FileMutexes;
use crate::locked;

/// How long an attribute request waits for a file's last byte.
const LAST_BYTE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long attributes that the kernel ignored can be reused for its next request.
const IGNORED_REPLY_TTL: Duration = Duration::from_millis(100);
/// How long to wait for a moment with no page I/O on a file.
const IDLE_TIMEOUT: Duration = Duration::from_millis(100);

/// A notification for the kernel. It is boxed so that one task type serves all of them.
type Notification = Box<dyn FnOnce(&Notifier) -> std::io::Result<()> + Send>;

/// Why the kernel gets a file's attributes. An open and a lock must see all that other clients have stored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Occasion {
    Stat,
    Open,
    Lock,
}

#[derive(Default)]
pub(super) struct Pages {
    mutexes: FileMutexes,
    /// When each file's pages were last invalidated. The kernel ignores the reply that caused it, and repeats
    /// the request.
    dropped: Mutex<HashMap<u64, Instant>>,
    /// The reads and writes for which the kernel holds locked pages, as inode and request id.
    busy: Mutex<BTreeSet<(u64, u64)>>,
}

/// Removes an entry from `busy` when dropped.
pub(super) struct Busy<'a>(&'a Pages, (u64, u64));

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        locked(&self.0.busy).remove(&self.1);
    }
}

impl Pages {
    pub(super) fn busy(&self, number: u64, request: u64) -> Busy<'_> {
        locked(&self.busy).insert((number, request));
        Busy(self, (number, request))
    }

    /// Waits until the kernel holds no locked pages of a file, or at least none of those that it holds now.
    /// An invalidation waits uninterruptibly for such pages, so a mount killed during that wait would never
    /// exit.
    async fn await_idle(&self, number: u64) {
        let busy =
            |up_to| locked(&self.busy).range((number, 0)..=(number, up_to)).next_back().map(|busy| busy.1);
        let (Some(last), began) = (busy(u64::MAX), Instant::now()) else { return };
        while busy(if began.elapsed() < IDLE_TIMEOUT { u64::MAX } else { last }).is_some() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}

impl FileSystem {
    /// Returns a file's attributes including local writes. No later read ends before that length.
    pub(super) fn with_written(&self, number: u64, seen: SeenAttributes) -> SeenAttributes {
        let file = FileId(number);
        let may_be_mapped = seen.holes > 0 && self.files.may_be_mapped(number);
        let (mut nodes, mut writes) = (locked(&self.nodes), self.writes.state());
        let mut known = nodes.with_written(number, seen, |version| writes.open_file_view(file, version));
        writes.show_deferred(file, &mut known);
        // The count of holes predates local writes, and `tar` skips the contents of a file without blocks.
        if known.version() != seen.version() || writes.is_dirty(file) || may_be_mapped {
            known.holes = known.holes.min(known.length.saturating_sub(1));
        }
        known
    }

    /// Like `with_written`, starting from the cached attributes.
    pub(super) fn known(&self, number: u64) -> Option<SeenAttributes> {
        let known = locked(&self.nodes).known(number)?;
        Some(self.with_written(number, known))
    }

    /// Returns the cached attributes if they were just reported and the kernel ignored them.
    pub(super) fn ignored(&self, number: u64) -> Option<SeenAttributes> {
        let dropped = locked(&self.pages.dropped).remove(&number)?;
        (dropped.elapsed() < IGNORED_REPLY_TTL).then(|| locked(&self.nodes).known(number))?
    }

    pub(super) fn cached(&self, number: u64, update: impl FnOnce(&mut Cached)) {
        locked(&self.nodes).cached(number).map(update);
    }

    /// Invalidates stale pages and returns the attributes to report to the kernel.
    ///
    /// This waits for locked pages, so it must not be called for requests during which the kernel holds some:
    /// reads, writes through the page cache, and size changes.
    pub(super) async fn refresh_cache(
        &self,
        number: u64,
        seen: SeenAttributes,
        occasion: Occasion,
    ) -> SeenAttributes {
        self.sync_page_cache(number, seen, occasion, true).await
    }

    /// Returns whether a length includes unsent appends. Another client may append first, and the length
    /// would then end inside its record.
    pub(super) fn is_length_provisional(&self, number: u64, reported: &SeenAttributes) -> bool {
        let stored = locked(&self.nodes).known(number);
        stored.is_some_and(|stored| stored.length != reported.length) && self.is_appended_to(number)
    }

    fn is_appended_to(&self, number: u64) -> bool {
        self.files.find(number, |handle| handle.open_mode.writes && handle.open_mode.is_direct).is_some()
    }

    /// `may_send` is set if a read is about to follow, which would flush the appends anyway.
    async fn sync_page_cache(
        &self,
        number: u64,
        seen: SeenAttributes,
        occasion: Occasion,
        may_send: bool,
    ) -> SeenAttributes {
        let outdated = |known: &SeenAttributes| {
            let mut nodes = locked(&self.nodes);
            let handles = nodes.handles(number);
            let cached = nodes.cached(number).filter(|_| !known.directory)?;
            // A file without handles needs nothing now, because its first open comes through here.
            if handles == 0 {
                cached.resized(cached.length().min(known.length));
                return None;
            }
            let has_grown = known.length > cached.length();
            let from = cached.outdated(known.version(), occasion != Occasion::Stat)?;
            Some((from, has_grown, handles > 1 || occasion != Occasion::Open))
        };
        let known = self.with_written(number, seen);
        // An open always takes its turn, so that its descriptor cannot read the placeholder below.
        if occasion != Occasion::Open && outdated(&known).is_none() {
            return known;
        }
        let _guard = self.pages.mutexes.take(number).await;
        let known = self.with_written(number, seen);
        let Some((from, has_grown, is_in_use)) = outdated(&known) else { return known };
        self.pages.await_idle(number).await;
        self.notify(Box::new(move |notifier| {
            let invalidate = || notifier.inval_inode(INodeNo(number), from as i64, 0);
            // `sendfile` and `copy_file_range` stop at the kernel's length without asking for a new one. Storing
            // the last byte raises it. While no descriptor exists, a placeholder saves reading that byte.
            if has_grown && !is_in_use {
                let _ = invalidate().and_then(|()| notifier.store(INodeNo(number), known.length - 1, &[0]));
            }
            invalidate()
        }))
        .await;
        if has_grown && is_in_use {
            self.extend_cached_length(number, known.version(), may_send && self.is_appended_to(number)).await;
        }
        self.cached(number, |cached| cached.on_invalidated(from, known.version(), seen.length));
        let mut dropped = locked(&self.pages.dropped);
        dropped.retain(|_, at| at.elapsed() < IGNORED_REPLY_TTL);
        dropped.insert(number, Instant::now());
        known
    }

    /// Like `refresh_cache`, but from cached attributes, so the kernel's next request still goes to the master.
    pub(super) async fn notify_from_cache(&self, number: u64) {
        let Some(known) = locked(&self.nodes).known(number) else { return };
        self.sync_page_cache(number, known, Occasion::Stat, false).await;
        locked(&self.pages.dropped).remove(&number);
    }

    /// Stores a file's last byte in the page cache, which updates the kernel's length. Applications do see
    /// the reply that the kernel ignores, and their reads would otherwise end early.
    async fn extend_cached_length(&self, number: u64, version: (FileId, u64), may_send: bool) {
        let (content, length) = version;
        let Some(handle) = self.files.find(number, |handle| handle.open_mode.reads) else { return };
        // The kernel already knows about local positioned writes.
        let is_unchanged = || {
            let open_file_view = self.writes.state().open_file_view(FileId(number), Default::default());
            open_file_view.is_some_and(|open_file_view| {
                (may_send || open_file_view.held.is_none()) && open_file_view.stored.0 == content
            })
        };
        if !is_unchanged() {
            return;
        }
        let files = self.files.clone();
        let reading = tokio::spawn(async move { files.read(&handle, 0, length - 1, 1).await });
        let Ok(Ok(Ok((last_byte, false)))) = tokio::time::timeout(LAST_BYTE_TIMEOUT, reading).await else {
            return;
        };
        self.pages.await_idle(number).await;
        if is_unchanged() && !last_byte.is_empty() {
            self.notify(Box::new(move |notifier| notifier.store(INodeNo(number), length - 1, &last_byte)))
                .await;
        }
    }

    /// Drops cached pages, up to the end of the file if there is no `length`. The kernel first writes back the dirty ones.
    pub(super) async fn invalidate_pages(&self, number: u64, offset: u64, length: Option<u64>) {
        self.pages.await_idle(number).await;
        let offset = offset as i64;
        let length = length.unwrap_or(0) as i64;
        self.notify(Box::new(move |notifier| notifier.inval_inode(INodeNo(number), offset, length))).await;
    }

    /// Makes the kernel write back the dirty pages of all shared mappings. Returns false if that takes longer than `timeout`.
    pub(crate) async fn write_back_mappings(self: &Arc<Self>, timeout: Duration) -> bool {
        let open: BTreeSet<u64> = self.files.handles().iter().map(|handle| handle.file.number).collect();
        let mut tasks = tokio::task::JoinSet::new();
        for number in open.into_iter().filter(|number| self.files.may_be_mapped(*number)) {
            let file_system = self.clone();
            tasks.spawn(async move { file_system.invalidate_pages(number, 0, None).await });
        }
        tokio::time::timeout(timeout, tasks.join_all()).await.is_ok()
    }

    pub(super) async fn notify(&self, notification: Notification) {
        let notifier = self.notifier.clone();
        let isolation = self.calls.isolation.get().cloned();
        let running = self.calls.notifying();
        // It fails if the kernel has forgotten the file.
        let send = move || drop(notifier.get().map(notification));
        let sending = tokio::task::spawn_blocking(move || {
            match isolation {
                Some(isolation) => isolation.run(send),
                None => send(),
            }
            drop(running);
        });
        let _ = sending.await;
    }
}
