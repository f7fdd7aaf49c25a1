//! Files that programs have open. All who have a file open as the same user share one [`File`], so each sees what the others write at once.

use std::collections::HashMap;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_client::{ClientError, Cluster, File, FileStatus, MasterError, Result, TrashId};
use cairn_core::config::MAX_PARTS;
use cairn_core::payload::MAX_BATCH;

use crate::later::Later;
use crate::turns::Turns;
use crate::{loans, locked};

/// What was written is sent after so long at the latest.
const HELD: Duration = Duration::from_secs(5);
/// Programs write on while a batch is on its way, until there are so many.
const MOST_BATCHES: usize = 3;

/// What has no name any more stays for so long for other machines that have it open.
pub(crate) const ELSEWHERE: Duration = Duration::from_secs(60);

const PAGE: u64 = 4_096;
/// The kernel passes on 256 pages at once, so of 1 MiB that doesn't begin with a page a rest comes by itself. This leaves room for the ends of eight
/// buffers.
const MAY_HAVE_REST: usize = (1 << 20) - 16 * PAGE as usize;
/// Such a rest follows at once. It has not after so long, if there is none.
const REST: Duration = Duration::from_secs(1);

/// A file that is open at least once.
#[derive(Debug)]
pub(crate) struct OpenFile {
    /// The kernel's number for it.
    pub(crate) number: u64,
    /// The cluster, asked as who opened it.
    pub(crate) cluster: Cluster,
    /// How many bytes it can have, and on how many disks each is.
    pub(crate) longest: u64,
    pub(crate) replication: u8,
    file: File,
    begun: Mutex<Option<Begun>>,
    pub(crate) later: Mutex<Later>,
    /// Those attributes are sent once.
    setting: tokio::sync::Mutex<()>,
    /// What was written is being sent, though nobody asked for it.
    is_sending: AtomicBool,
    /// Its locks were lost, and with them what was read under them.
    is_lost: AtomicBool,
}

/// What may be the first part of a write.
#[derive(Clone, Copy, Debug)]
struct Begun {
    thread: u32,
    since: Instant,
    is_append: bool,
}

/// What one `open` has returned.
#[derive(Debug)]
pub(crate) struct Handle {
    pub(crate) file: Arc<OpenFile>,
    pub(crate) how: How,
    /// Of how many losses its program knows, or need not.
    told: AtomicU64,
}

/// What a handle is for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct How {
    pub(crate) reads: bool,
    pub(crate) writes: bool,
    /// The kernel keeps none of its bytes.
    pub(crate) is_direct: bool,
}

type Unlinked = (Cluster, TrashId, Instant);

/// All of them.
#[derive(Debug, Default)]
pub(crate) struct Files {
    handles: Mutex<HashMap<u64, Arc<Handle>>>,
    by_file: Mutex<HashMap<u64, Vec<Arc<Handle>>>>,
    /// What has no name any more, since when, and goes with the last handle.
    unlinked: Mutex<HashMap<u64, Unlinked>>,
    last: AtomicU64,
    /// Two who open a file at once come to share it.
    opening: Turns,
}

impl Deref for OpenFile {
    type Target = File;

    fn deref(&self) -> &File {
        &self.file
    }
}

impl OpenFile {
    /// Whether it can be used.
    pub(crate) fn check(&self) -> Result<()> {
        match self.is_lost.load(Ordering::Relaxed) {
            true => Err(ClientError::Stale("what was known of a file whose locks or loan have ended".into())),
            false => Ok(()),
        }
    }

    /// Whoever held locks of it does not any more.
    pub(crate) fn lose(&self) {
        self.is_lost.store(true, Ordering::Relaxed);
    }

    /// Takes what a thread writes at `offset`, or at the end. With an error nothing of it is written.
    async fn write(self: &Arc<Self>, thread: u32, offset: Option<u64>, bytes: &[u8]) -> Result<()> {
        let may_have_rest = match offset {
            // Of a page that it does not keep, the kernel passes on the part by itself.
            Some(offset) => {
                !offset.is_multiple_of(PAGE) && (offset + bytes.len() as u64).is_multiple_of(PAGE)
            }
            None => bytes.len() >= MAY_HAVE_REST,
        };
        let is_rest = !may_have_rest && locked(&self.begun).is_some();
        if !is_rest && (self.file.is_stuck() || self.file.weight() >= MOST_BATCHES) {
            self.file.sync().await?;
        }
        let mut begun = locked(&self.begun);
        self.file.hold(offset, bytes, may_have_rest);
        *begun = may_have_rest.then(|| Begun { thread, since: Instant::now(), is_append: offset.is_none() });
        if self.file.weight() > 0 {
            self.send_behind();
        }
        Ok(())
    }

    /// The same, and it is stored when this returns.
    async fn write_through(&self, thread: u32, offset: Option<u64>, bytes: &[u8]) -> Result<()> {
        self.send(thread).await?;
        self.file.hold(offset, bytes, false);
        self.send_or_give_up(thread).await?;
        self.await_log().await
    }

    /// Waits until the log has what was sent: in a directory on loan that comes a moment later.
    pub(crate) async fn await_log(&self) -> Result<()> {
        loans::settle(&self.cluster, Some(self.file.node())).await
    }

    /// Waits until the write is whole that was begun last. `thread` asks, so one of its own has returned; 0 is nobody's number.
    async fn finish(&self, thread: u32) {
        let Some(first) = *locked(&self.begun) else { return };
        // Only records have to be whole for those who are there meanwhile.
        let is_others = first.is_append && (thread == 0 || thread != first.thread);
        let is_it = |begun: &Begun| begun.since == first.since;
        while is_others && first.since.elapsed() < REST && locked(&self.begun).as_ref().is_some_and(is_it) {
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

    /// Sends all that was written before a thread asked for it.
    pub(crate) async fn send(&self, thread: u32) -> Result<()> {
        self.check()?;
        self.finish(thread).await;
        self.file.sync().await?;
        self.send_attributes().await
    }

    /// After the bytes, which would set the time anew.
    async fn send_attributes(&self) -> Result<()> {
        let _once = self.setting.lock().await;
        if !locked(&self.later).close() {
            return Ok(());
        }
        self.file.sync().await?;
        let request = locked(&self.later).changes().request(self.file.node());
        let set = self.cluster.master(request).await;
        // What was refused would be again. Else whoever closes the file tries once more, and is told.
        if !matches!(set, Err(ClientError::Timeout(_))) {
            locked(&self.later).sent();
        }
        set.map(drop)
    }

    /// Whether bytes or attributes wait here.
    pub(crate) fn is_ahead(&self) -> bool {
        self.file.unsent().is_some() || locked(&self.later).is_waiting()
    }

    /// The same where it must not arrive later.
    pub(crate) async fn send_or_give_up(&self, thread: u32) -> Result<()> {
        let sent = self.send(thread).await;
        if sent.is_err() {
            self.file.give_up().await;
        }
        sent
    }

    /// Sends without anybody waiting for it. What fails is kept, or told to who wrote it.
    fn send_behind(self: &Arc<Self>) {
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
            sent.unwrap_or_else(|error| tracing::warn!("sending what was written: {error}"));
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
        if length == 0 { self.file.clear().await } else { self.file.set_len(length).await }
    }
}

impl Handle {
    /// Passes on what came of a call, or else that something was lost that was written while this was open. Each loss is told once.
    pub(crate) fn tell(&self, done: Result<()>) -> Result<()> {
        let (losses, why) = self.file.losses();
        let is_news = self.told.fetch_max(losses, Ordering::Relaxed) < losses;
        done.and(why.filter(|_| is_news).map_or(Ok(()), Err))
    }
}

impl Files {
    /// A number for something that is opened.
    pub(crate) fn handle(&self) -> u64 {
        self.last.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Opens a file that was looked at just now. `stamps`: the masters take the times of writes.
    pub(crate) async fn open(
        &self,
        cluster: Cluster,
        status: FileStatus,
        how: How,
        stamps: bool,
    ) -> Result<(u64, Arc<Handle>)> {
        let number = status.node.0;
        let _turn = self.opening.take(number).await;
        let identity = cluster.identity();
        let file = match self.sound(number).into_iter().find(|file| file.cluster.identity() == identity) {
            Some(file) => file,
            None => {
                let (longest, replication) =
                    (MAX_PARTS * MAX_BATCH.min(status.chunk_bytes), status.replication);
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
        let (id, handle) = (self.handle(), Arc::new(Handle { file, how, told }));
        locked(&self.handles).insert(id, handle.clone());
        locked(&self.by_file).entry(number).or_default().push(handle.clone());
        Ok((id, handle))
    }

    pub(crate) fn at(&self, id: u64) -> Option<Arc<Handle>> {
        locked(&self.handles).get(&id).cloned()
    }

    /// One of a file's handles of which this holds.
    pub(crate) fn find(&self, number: u64, is_it: impl Fn(&Handle) -> bool) -> Option<Arc<Handle>> {
        locked(&self.by_file).get(&number)?.iter().find(|handle| is_it(handle)).cloned()
    }

    /// Who has a file open, each once.
    pub(crate) fn of(&self, number: u64) -> Vec<Arc<OpenFile>> {
        let mut found: Vec<Arc<OpenFile>> = Vec::new();
        for handle in locked(&self.by_file).get(&number).into_iter().flatten() {
            if !found.iter().any(|other| Arc::ptr_eq(other, &handle.file)) {
                found.push(handle.file.clone());
            }
        }
        found
    }

    /// The same without those who have lost their locks: what they wrote will never be there.
    pub(crate) fn sound(&self, number: u64) -> Vec<Arc<OpenFile>> {
        self.of(number).into_iter().filter(|file| file.check().is_ok()).collect()
    }

    /// Those besides `file` who hold something of the same file.
    fn others(&self, file: &Arc<OpenFile>) -> Vec<Arc<OpenFile>> {
        let mut others = self.sound(file.number);
        others.retain(|other| !Arc::ptr_eq(other, file) && other.is_ahead());
        others
    }

    /// Sends what was written to a file, whoever did.
    pub(crate) async fn settle(&self, thread: u32, number: u64) -> Result<()> {
        for file in self.sound(number) {
            file.send(thread).await?;
        }
        Ok(())
    }

    /// Whether all is there that was written to a file, as far as its writers believe.
    pub(crate) fn check_whole(&self, number: u64) -> Result<()> {
        self.of(number).iter().try_for_each(|file| file.check())?;
        let is_untold = |handle: &Handle| {
            handle.how.writes && handle.told.load(Ordering::Relaxed) < handle.file.losses().0
        };
        self.find(number, is_untold).and_then(|handle| handle.file.losses().1).map_or(Ok(()), Err)
    }

    /// Sends what others of this machine have written, so that it is older than what `file` changes next.
    pub(crate) async fn give_way(&self, thread: u32, file: &Arc<OpenFile>) -> Result<()> {
        for other in self.others(file) {
            other.send(thread).await?;
        }
        Ok(())
    }

    /// Writes at `offset`, or at the end; with `is_sync` it is stored when this returns.
    pub(crate) async fn write(
        &self,
        (thread, handle): (u32, &Handle),
        offset: Option<u64>,
        bytes: &[u8],
        is_sync: bool,
    ) -> Result<()> {
        let file = &handle.file;
        handle.tell(file.check())?;
        self.give_way(thread, file).await?;
        locked(&file.later).written();
        let written = match is_sync {
            true => file.write_through(thread, offset, bytes).await,
            false => file.write(thread, offset, bytes).await,
        };
        written.or_else(|error| handle.tell(Err(error)))
    }

    /// Reads with all that anybody of this machine has written.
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
        for other in self.sound(file.number) {
            file.sight(other.sight(Default::default()).stored);
        }
        file.read(thread, offset, size).await
    }

    /// The name of a file that is open is gone: it is freed when the last one closes it.
    pub(crate) fn unlink(&self, number: u64, cluster: &Cluster, entry: TrashId) {
        locked(&self.unlinked).insert(number, (cluster.clone(), entry, Instant::now()));
        self.free(number);
    }

    /// Closes a handle.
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

    /// Frees a file without a name that nobody here has open any more. Other machines can use it for a minute.
    fn free(&self, number: u64) {
        if !self.of(number).is_empty() {
            return;
        }
        let Some((cluster, entry, since)) = locked(&self.unlinked).remove(&number) else { return };
        tokio::spawn(async move {
            tokio::time::sleep(ELSEWHERE.saturating_sub(since.elapsed())).await;
            if let Err(error) = cluster.purge_trash(&[entry]).await {
                // It goes by itself after some days.
                tracing::warn!("freeing what was deleted while it was open: {error}");
            }
        });
    }

    /// The usable files that a program has open for writing.
    pub(crate) fn writable(&self) -> Vec<Arc<OpenFile>> {
        let numbers: Vec<u64> = locked(&self.by_file).keys().copied().collect();
        let written =
            numbers.into_iter().filter(|number| self.find(*number, |handle| handle.how.writes).is_some());
        written.flat_map(|number| self.sound(number)).collect()
    }

    /// Those that hold something.
    fn written(&self) -> Vec<Arc<OpenFile>> {
        let numbers: Vec<u64> = locked(&self.by_file).keys().copied().collect();
        let open = numbers.into_iter().flat_map(|number| self.sound(number));
        open.filter(|file| file.is_ahead()).collect()
    }

    /// Sends what was written, as much of it as can be.
    pub(crate) async fn send_all(&self) -> Result<()> {
        let mut sent = Ok(());
        for file in self.written() {
            sent = sent.and(file.send(0).await);
        }
        sent
    }

    /// Begins to send what has waited for long.
    pub(crate) fn send_old(&self) {
        for file in self.written() {
            file.finish_if(|begun| begun.since.elapsed() >= HELD);
            if file.unsent().is_some_and(|(since, _)| since.elapsed() >= HELD) || locked(&file.later).is_due()
            {
                file.send_behind();
            }
        }
    }
}

/// Whether there is no such file.
pub(crate) fn is_missing(error: &ClientError) -> bool {
    matches!(error, ClientError::Master(MasterError::NotFound(_) | MasterError::NotADirectory(_)))
}
