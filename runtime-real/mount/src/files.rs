//! The files that applications have open. All handles that one user has to a file share one [`File`], so each
//! sees the others' writes immediately.

mod saved;

use std::collections::HashMap;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_client::{ClientError, Cluster, File, FileStatus, Identity, MasterError, Result, TrashId};
use cairn_core::config::MAX_EDITED_EXTENTS;
use cairn_core::payload::MAX_BATCH;

use crate::deferred_attributes::DeferredAttributes;
use crate::file_mutex::Turns;
use crate::{delegations, locked};

/// Buffered writes are sent after at most this long.
const FLUSH_DELAY: Duration = Duration::from_secs(5);
/// Applications can keep writing while a batch is in flight, until this many batches are buffered.
const MAX_BATCHES: usize = 3;

/// How long an unlinked file is retained for hosts that have it open and do not hold it yet.
pub(crate) const REMOTE_UNLINK_GRACE: Duration = Duration::from_secs(60);

/// The size of a page of memory, which is 4, 16 or 64 KiB depending on the kernel.
// SAFETY: `sysconf` has no preconditions.
static PAGE: LazyLock<u64> = LazyLock::new(|| unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as u64);
/// The kernel forwards at most 256 pages per request, so it splits an unaligned write of that size. A request
/// of at least this many pages may have a remainder; the margin allows for the unaligned ends of eight buffers.
const SPLIT_WRITE_PAGES: u64 = 256 - 16;
/// How long to wait for such a remainder, which normally follows immediately.
pub(crate) const REMAINDER_TIMEOUT: Duration = Duration::from_secs(1);

/// A file with at least one open handle.
#[derive(Debug)]
pub(crate) struct OpenFile {
    /// The inode number.
    pub(crate) number: u64,
    /// The cluster handle with the identity of root if the mount has it, and otherwise of the user who opened it.
    pub(crate) cluster: Cluster,
    /// The file's maximum size and its replication target.
    pub(crate) longest: u64,
    pub(crate) replication: u8,
    file: File,
    begun: Mutex<Option<Begun>>,
    pub(crate) later: Mutex<DeferredAttributes>,
    /// Held while the deferred attributes are being sent, so that they are sent only once and no write
    /// overtakes them.
    setting: tokio::sync::Mutex<()>,
    /// A background flush is running.
    is_sending: AtomicBool,
    /// Its locks were lost, which invalidates whatever was read under them.
    is_lost: AtomicBool,
}

/// A request that may be the first part of a split write.
#[derive(Clone, Copy, Debug)]
struct Begun {
    thread: u32,
    since: Instant,
    is_append: bool,
}

/// The result of one `open` call.
#[derive(Debug)]
pub(crate) struct Handle {
    pub(crate) file: Arc<OpenFile>,
    pub(crate) how: OpenMode,
    pub(crate) opener: Identity,
    pub(crate) opened: Instant,
    /// The number of losses that were reported through this handle, or that predate it.
    told: AtomicU64,
}

/// The access mode of a handle.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OpenMode {
    pub(crate) reads: bool,
    pub(crate) writes: bool,
    /// It bypasses the page cache.
    pub(crate) is_direct: bool,
}

type Unlinked = (Cluster, TrashId, Instant);

/// All open files of a mount.
#[derive(Debug, Default)]
pub(crate) struct Files {
    handles: Mutex<HashMap<u64, Arc<Handle>>>,
    by_file: Mutex<HashMap<u64, Vec<Arc<Handle>>>>,
    /// With masters that cannot hold files: unlinked files that are still open, and when they were unlinked. They are purged after the last handle
    /// closes.
    unlinked: Mutex<HashMap<u64, Unlinked>>,
    last: AtomicU64,
    /// Serializes concurrent opens of a file, so that they share one `OpenFile`.
    opening: Turns,
}

impl Deref for OpenFile {
    type Target = File;

    fn deref(&self) -> &File {
        &self.file
    }
}

/// Returns whether a request may be the first part of a write that the kernel has split.
fn may_have_rest(offset: Option<u64>, bytes: &[u8]) -> bool {
    match offset {
        // If the first page is not cached, the kernel sends the part in that page as a separate request.
        Some(offset) => !offset.is_multiple_of(*PAGE) && (offset + bytes.len() as u64).is_multiple_of(*PAGE),
        None => bytes.len() as u64 >= SPLIT_WRITE_PAGES * *PAGE,
    }
}

impl OpenFile {
    /// Fails if the file has lost its locks or its delegated changes.
    pub(crate) fn check(&self) -> Result<()> {
        match self.is_lost.load(Ordering::Relaxed) {
            true => Err(ClientError::Stale("a file whose locks or delegation have ended".into())),
            false => Ok(()),
        }
    }

    /// Marks the file as unusable because its locks or its delegated changes were lost.
    pub(crate) fn lose(&self) {
        self.is_lost.store(true, Ordering::Relaxed);
    }

    /// Buffers a thread's write at `offset`, or an append. On error, none of it is written.
    async fn write(self: &Arc<Self>, thread: u32, offset: Option<u64>, bytes: &[u8]) -> Result<()> {
        let is_rest = !may_have_rest(offset, bytes) && locked(&self.begun).is_some();
        if !is_rest && self.is_full() {
            self.file.sync().await?;
        }
        self.buffer(thread, offset, bytes);
        Ok(())
    }

    /// Returns whether a write has to wait until the buffer is sent.
    fn is_full(&self) -> bool {
        self.file.is_stuck() || self.file.weight() >= MAX_BATCHES
    }

    fn buffer(self: &Arc<Self>, thread: u32, offset: Option<u64>, bytes: &[u8]) {
        let may_have_rest = may_have_rest(offset, bytes);
        let mut begun = locked(&self.begun);
        self.file.hold(offset, bytes, may_have_rest);
        *begun = may_have_rest.then(|| Begun { thread, since: Instant::now(), is_append: offset.is_none() });
        if self.file.weight() > 0 {
            self.flush_in_background();
        }
    }

    /// Writes and waits until the data is committed.
    async fn write_through(&self, thread: u32, offset: Option<u64>, bytes: &[u8]) -> Result<()> {
        self.send(thread).await?;
        self.file.hold(offset, bytes, false);
        self.send_or_give_up(thread).await?;
        self.await_log().await
    }

    /// Waits until the sent changes are committed, which happens slightly later in a delegated directory.
    pub(crate) async fn await_log(&self) -> Result<()> {
        delegations::settle(&self.cluster, Some(self.file.node())).await
    }

    /// Waits for the remainder of a split write. If the caller `thread` made that write, it has already
    /// returned and is complete. 0 matches no thread.
    async fn finish(&self, thread: u32) {
        let Some(first) = *locked(&self.begun) else { return };
        // Only appends must appear atomic to concurrent callers.
        let is_others = first.is_append && (thread == 0 || thread != first.thread);
        let is_it = |begun: &Begun| begun.since == first.since;
        while is_others
            && first.since.elapsed() < REMAINDER_TIMEOUT
            && locked(&self.begun).as_ref().is_some_and(is_it)
        {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        self.finish_if(is_it);
    }

    fn finish_if(&self, is_whole: impl FnOnce(&Begun) -> bool) {
        let mut begun = locked(&self.begun);
        if begun.take_if(|begun| is_whole(begun)).is_some() {
            self.file.finish_write();
        }
    }

    /// Sends all writes that precede the call from `thread`.
    pub(crate) async fn send(&self, thread: u32) -> Result<()> {
        self.check()?;
        self.finish(thread).await;
        self.send_with_attributes().await?;
        self.file.sync().await?;
        self.send_attributes().await
    }

    /// Sends the data and the deferred attributes in one log record, if both are waiting and the masters support that.
    async fn send_with_attributes(&self) -> Result<()> {
        if !locked(&self.later).joins_data() {
            return Ok(());
        }
        let _once = self.setting.lock().await;
        let edit = {
            let mut later = locked(&self.later);
            let is_same_user = |creator: &Cluster| creator.identity().user == self.cluster.identity().user;
            (later.creator.as_ref().is_some_and(is_same_user) && later.close())
                .then(|| later.changes().edit())
        };
        if self.file.sync_with(edit).await? {
            locked(&self.later).sent();
        }
        Ok(())
    }

    /// Sends the deferred attributes after the data, which would otherwise reset the modification time.
    async fn send_attributes(&self) -> Result<()> {
        let _once = self.setting.lock().await;
        if !locked(&self.later).close() {
            return Ok(());
        }
        self.file.sync().await?;
        let request = locked(&self.later).changes().request(self.file.node());
        let creator = locked(&self.later).creator.clone();
        let set = creator.as_ref().unwrap_or(&self.cluster).master(request).await;
        // A rejection would only repeat. After a timeout, `close` retries and reports the error.
        if !matches!(set, Err(ClientError::Timeout(_))) {
            locked(&self.later).sent();
        }
        set.map(drop)
    }

    /// Keeps a deferred modification time from overwriting that of the write that follows. A time that is
    /// already on its way to the master must arrive first.
    async fn supersede_deferred_time(&self) {
        if locked(&self.later).changes().modified.is_some() {
            let _sent = self.setting.lock().await;
            locked(&self.later).written();
        }
    }

    /// Returns whether any data or attributes are unsent.
    pub(crate) fn has_unsent(&self) -> bool {
        self.file.unsent().is_some() || locked(&self.later).is_waiting()
    }

    /// Like `send`, but discards the writes on failure, so that they cannot arrive later.
    pub(crate) async fn send_or_give_up(&self, thread: u32) -> Result<()> {
        let sent = self.send(thread).await;
        if sent.is_err() {
            self.file.give_up().await;
        }
        sent
    }

    /// Starts a background flush. After a failure the data is either retained or its loss is reported to the
    /// writer.
    fn flush_in_background(self: &Arc<Self>) {
        if self.check().is_err() || self.is_sending.swap(true, Ordering::Relaxed) {
            return;
        }
        let open = self.clone();
        tokio::spawn(async move {
            let mut sent = open.file.sync().await;
            while sent.is_ok() && open.file.weight() > 0 && open.check().is_ok() {
                sent = open.file.sync().await;
            }
            if sent.is_ok() && locked(&open.later).is_due() {
                sent = open.send(0).await;
            }
            sent.unwrap_or_else(|error| tracing::warn!("cannot flush buffered writes: {error}"));
            open.is_sending.store(false, Ordering::Relaxed);
        });
    }

    async fn read(&self, thread: u32, offset: u64, size: usize) -> Result<Bytes> {
        if locked(&self.begun).is_some_and(|begun| begun.is_append) {
            self.finish(thread).await;
        }
        self.file.read_through(offset, size).await
    }

    pub(crate) async fn resize(&self, thread: u32, length: u64) -> Result<()> {
        self.check()?;
        self.finish(thread).await;
        if length == 0 {
            return self.file.clear().await;
        }
        match self.file.sync().await {
            // Truncating must work at the limit. The rejected writes are gone, and `close` reports that.
            Err(ClientError::Master(error)) if error.quota_violation().is_some() => {}
            sent => sent?,
        }
        self.file.set_len(length).await
    }
}

impl Handle {
    /// Returns a call's error, or else the error of any writes lost while this handle was open. Each loss is
    /// reported once.
    pub(crate) fn tell(&self, done: Result<()>) -> Result<()> {
        let (losses, why) = self.file.losses();
        let is_news = self.told.fetch_max(losses, Ordering::Relaxed) < losses;
        done.and(why.filter(|_| is_news).map_or(Ok(()), Err))
    }
}

impl Files {
    /// Allocates a handle number.
    pub(crate) fn handle(&self) -> u64 {
        self.last.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Opens a file from a fresh status. `stamps` says whether the masters accept the timestamps of writes.
    pub(crate) async fn open(
        &self,
        (opener, cluster): (Identity, Cluster),
        status: FileStatus,
        how: OpenMode,
        stamps: bool,
    ) -> Result<(u64, Arc<Handle>)> {
        let number = status.node.0;
        let _turn = self.opening.take(number).await;
        let identity = cluster.identity();
        let file = match self.usable(number).into_iter().find(|file| file.cluster.identity() == identity) {
            Some(file) => file,
            None => {
                let (longest, replication) =
                    (MAX_EDITED_EXTENTS * MAX_BATCH.min(status.chunk_bytes), status.replication);
                let file = cluster.edit_found(status).await?.mounted(stamps);
                let (begun, later, setting, is_sending, is_lost) = Default::default();
                Arc::new(OpenFile {
                    number,
                    cluster,
                    longest,
                    replication,
                    file,
                    begun,
                    later,
                    setting,
                    is_sending,
                    is_lost,
                })
            }
        };
        let told = AtomicU64::new(file.losses().0);
        let (id, handle) =
            (self.handle(), Arc::new(Handle { file, how, opener, opened: Instant::now(), told }));
        locked(&self.handles).insert(id, handle.clone());
        locked(&self.by_file).entry(number).or_default().push(handle.clone());
        Ok((id, handle))
    }

    pub(crate) fn at(&self, id: u64) -> Option<Arc<Handle>> {
        locked(&self.handles).get(&id).cloned()
    }

    pub(crate) fn handles(&self) -> Vec<Arc<Handle>> {
        locked(&self.handles).values().cloned().collect()
    }

    /// Returns a handle of the file that matches the predicate.
    pub(crate) fn find(&self, number: u64, is_it: impl Fn(&Handle) -> bool) -> Option<Arc<Handle>> {
        locked(&self.by_file).get(&number)?.iter().find(|handle| is_it(handle)).cloned()
    }

    /// Returns the distinct `OpenFile`s of an inode.
    pub(crate) fn of(&self, number: u64) -> Vec<Arc<OpenFile>> {
        let mut found: Vec<Arc<OpenFile>> = Vec::new();
        for handle in locked(&self.by_file).get(&number).into_iter().flatten() {
            if !found.iter().any(|other| Arc::ptr_eq(other, &handle.file)) {
                found.push(handle.file.clone());
            }
        }
        found
    }

    /// Like `of`, but omits those that have lost their locks, whose writes will never be stored.
    pub(crate) fn usable(&self, number: u64) -> Vec<Arc<OpenFile>> {
        self.of(number).into_iter().filter(|file| file.check().is_ok()).collect()
    }

    /// Returns the other `OpenFile`s of the same inode that have unsent changes.
    fn others(&self, file: &Arc<OpenFile>) -> Vec<Arc<OpenFile>> {
        let mut others = self.usable(file.number);
        others.retain(|other| !Arc::ptr_eq(other, file) && other.has_unsent());
        others
    }

    /// Sends all users' buffered writes to a file.
    pub(crate) async fn settle(&self, thread: u32, number: u64) -> Result<()> {
        for file in self.usable(number) {
            file.send(thread).await?;
        }
        Ok(())
    }

    /// Fails if writes to the file were lost that its writers believe to be stored.
    pub(crate) fn check_no_lost_writes(&self, number: u64) -> Result<()> {
        self.of(number).iter().try_for_each(|file| file.check())?;
        let is_untold = |handle: &Handle| {
            handle.how.writes && handle.told.load(Ordering::Relaxed) < handle.file.losses().0
        };
        self.find(number, is_untold).and_then(|handle| handle.file.losses().1).map_or(Ok(()), Err)
    }

    /// Sends the writes of other local users, so that they precede the next change through `file`.
    pub(crate) async fn flush_other_users(&self, thread: u32, file: &Arc<OpenFile>) -> Result<()> {
        for other in self.others(file) {
            other.send(thread).await?;
        }
        Ok(())
    }

    /// Writes at `offset`, or appends. With `is_sync`, waits until the data is committed.
    pub(crate) async fn write(
        &self,
        (thread, handle): (u32, &Handle),
        offset: Option<u64>,
        bytes: &[u8],
        is_sync: bool,
    ) -> Result<()> {
        let file = &handle.file;
        handle.tell(file.check())?;
        self.flush_other_users(thread, file).await?;
        file.supersede_deferred_time().await;
        let written = match is_sync {
            true => file.write_through(thread, offset, bytes).await,
            false => file.write(thread, offset, bytes).await,
        };
        written.or_else(|error| handle.tell(Err(error)))
    }

    /// Like `write`, but returns `None` instead of waiting or failing.
    pub(crate) fn write_now(
        &self,
        (thread, handle): (u32, &Handle),
        offset: u64,
        bytes: &[u8],
    ) -> Option<()> {
        let file = &handle.file;
        let is_ready = file.check().is_ok()
            && handle.told.load(Ordering::Relaxed) >= file.losses().0
            && self.others(file).is_empty()
            && locked(&file.later).changes().modified.is_none()
            && !file.is_full();
        is_ready.then(|| file.buffer(thread, Some(offset), bytes))
    }

    /// Reads a range, including the buffered writes of all local users.
    pub(crate) async fn read(
        &self,
        thread: u32,
        file: &Arc<OpenFile>,
        offset: u64,
        size: usize,
    ) -> Result<Bytes> {
        file.check()?;
        for other in self.others(file) {
            let is_stuck = other.is_stuck() || other.send(thread).await.is_err();
            if is_stuck && let Ok(bytes) = other.read(thread, offset, size).await {
                return Ok(bytes);
            }
        }
        for other in self.usable(file.number) {
            file.sight(other.sight(Default::default()).stored);
        }
        file.read(thread, offset, size).await
    }

    /// Records that an open file was unlinked. It is freed when its last handle closes.
    pub(crate) fn unlink(&self, number: u64, cluster: &Cluster, entry: TrashId) {
        locked(&self.unlinked).insert(number, (cluster.clone(), entry, Instant::now()));
        self.free(number);
    }

    pub(crate) fn close(&self, id: u64) {
        let Some(closed) = locked(&self.handles).remove(&id) else { return };
        let (number, mut by_file) = (closed.file.number, locked(&self.by_file));
        let left = by_file.entry(number).or_default();
        left.retain(|other| !Arc::ptr_eq(other, &closed));
        if left.is_empty() {
            by_file.remove(&number);
            drop(by_file);
            self.free(number);
        }
    }

    /// Purges an unlinked file once it has no local handles. Other hosts can use it for a minute after the
    /// unlink.
    fn free(&self, number: u64) {
        if !self.of(number).is_empty() {
            return;
        }
        let Some((cluster, entry, since)) = locked(&self.unlinked).remove(&number) else { return };
        tokio::spawn(async move {
            tokio::time::sleep(REMOTE_UNLINK_GRACE.saturating_sub(since.elapsed())).await;
            if let Err(error) = cluster.purge_trash(&[entry]).await {
                // The trash entry expires on its own after a few days.
                tracing::warn!("cannot purge a file that was deleted while open: {error}");
            }
        });
    }

    /// The usable files that a program has open for writing.
    pub(crate) fn writable(&self) -> Vec<Arc<OpenFile>> {
        let numbers: Vec<u64> = locked(&self.by_file).keys().copied().collect();
        let written =
            numbers.into_iter().filter(|number| self.find(*number, |handle| handle.how.writes).is_some());
        written.flat_map(|number| self.usable(number)).collect()
    }

    /// Returns the files with unsent changes.
    fn written(&self) -> Vec<Arc<OpenFile>> {
        let numbers: Vec<u64> = locked(&self.by_file).keys().copied().collect();
        let open = numbers.into_iter().flat_map(|number| self.usable(number));
        open.filter(|file| file.has_unsent()).collect()
    }

    /// Sends the buffered writes of all files, continuing after errors.
    pub(crate) async fn send_all(&self) -> Result<()> {
        let mut sent = Ok(());
        for file in self.written() {
            sent = sent.and(file.send(0).await);
        }
        sent
    }

    /// Starts flushing the changes that have been buffered for too long.
    pub(crate) fn send_old(&self) {
        for file in self.written() {
            file.finish_if(|begun| begun.since.elapsed() >= FLUSH_DELAY);
            if file.unsent().is_some_and(|(since, _)| since.elapsed() >= FLUSH_DELAY)
                || locked(&file.later).is_due()
            {
                file.flush_in_background();
            }
        }
    }
}

/// Whether there is no such file.
pub(crate) fn is_missing(error: &ClientError) -> bool {
    matches!(error, ClientError::Master(MasterError::NotFound(_) | MasterError::NotADirectory(_)))
}
