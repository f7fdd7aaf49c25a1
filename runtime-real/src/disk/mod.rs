//! Runs disk operations on dedicated threads. Each data directory has one queue and a few threads.
//!
//! A blocking pool is not used, because handing an operation to it costs more than an operation on cached
//! pages. Checksums of read data are also computed here, on the thread that has the bytes in its CPU cache.

mod buffered;
mod direct;
mod early_sync;
mod files;
mod hangs;
mod operation;
mod queue;
mod residency;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::Thread;
use std::time::Duration;

use cairn_core::disk::{DiskError, DiskHint, DiskOk, DiskRequest, DiskResult};
use cairn_core::id::OpId;
use cairn_core::payload::Payload;

use crate::directory::DataDir;
use cairn_node::buffer::Pool;
use early_sync::EarlySyncs;
use files::Files;
use hangs::Threads;
pub(crate) use hangs::responding;
use queue::{Queue, Task};

/// The longest read that runs on the state machine's thread: two blocks, which a small range can span.
/// Copying and checksumming them takes less time than waking a disk thread and being woken by it.
const MAX_INLINE_READ_BYTES: u32 = 128 * 1024;

/// The callback for operations that have completed together.
pub(crate) type Done = Arc<dyn Fn(Vec<(OpId, DiskResult)>) + Send + Sync>;

/// The data directories of one node. Dropping it ends the threads once their current operations are done,
/// unless those hang.
pub(crate) struct Disks {
    volumes: Vec<Arc<Volume>>,
    /// The threads of each volume.
    threads: Vec<Threads>,
    /// How long the end of the threads is awaited.
    timeout: Duration,
    done: Done,
}

struct Volume {
    /// The volume's files, or the reason why it is unavailable.
    files: Result<Files, DiskError>,
    pool: Arc<Pool>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    queue: Queue,
    early_syncs: EarlySyncs,
    /// The parked threads. The last one is woken first, because its stack is still in the CPU's caches.
    idle: Vec<Thread>,
    closed: bool,
}

impl Disks {
    /// Starts `threads` threads for each of `directories`. Every operation on an unavailable directory fails
    /// with its error.
    pub(crate) fn start(
        directories: Vec<Result<Arc<DataDir>, DiskError>>,
        threads: u16,
        timeout: Duration,
        done: Done,
    ) -> std::io::Result<Disks> {
        let pool = Arc::new(Pool::default());
        let mut disks = Disks { volumes: Vec::new(), threads: Vec::new(), timeout, done };
        for (number, directory) in directories.into_iter().enumerate() {
            let volume = Arc::new(Volume {
                files: directory.map(Files::new),
                pool: pool.clone(),
                state: Mutex::default(),
            });
            disks.volumes.push(volume.clone());
            let done = disks.done.clone();
            disks
                .threads
                .push(Threads::start(&format!("disk-{number}"), threads.max(1), move || volume.work(&done))?);
        }
        Ok(disks)
    }

    /// Starts operations. It wakes threads only after it has queued all of them, so that one can take related
    /// ones.
    pub(crate) fn submit(&self, operations: impl IntoIterator<Item = (OpId, DiskRequest, DiskHint)>) {
        let mut to_wake: Vec<&Arc<Volume>> = Vec::new();
        for (op, request, hint) in operations {
            let Some(volume) = self.volumes.get(usize::from(request.volume())) else {
                (self.done)(vec![(op, Err(DiskError::Io("no such data directory".into())))]);
                continue;
            };
            if let Some(result) = volume.result_without_waiting(&request, hint) {
                (self.done)(vec![(op, result)]);
                continue;
            }
            volume.lock().queue.push(op, request, hint);
            if !to_wake.iter().any(|other| Arc::ptr_eq(other, volume)) {
                to_wake.push(volume);
            }
        }
        to_wake.into_iter().for_each(|volume| volume.wake(volume.lock()));
    }
}

impl Drop for Disks {
    fn drop(&mut self) {
        for volume in &self.volumes {
            let mut state = volume.lock();
            // As in a crash, operations that have not started are dropped.
            state.closed = true;
            state.queue = Queue::default();
            state.idle.drain(..).for_each(|thread| thread.unpark());
        }
        self.join_threads();
    }
}

impl Volume {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Releases the lock, and then wakes a thread if there is work for one. A thread that is woken earlier
    /// only blocks again, on the lock.
    fn wake(&self, mut state: MutexGuard<'_, State>) {
        let thread = if !state.idle.is_empty() && state.queue.has_next() { state.idle.pop() } else { None };
        drop(state);
        if let Some(thread) = thread {
            thread.unpark();
        }
    }

    /// Returns the result of a sync that has run already, or of a small read that the page cache can serve.
    fn result_without_waiting(&self, request: &DiskRequest, hint: DiskHint) -> Option<DiskResult> {
        match request {
            DiskRequest::Sync(_) => self.lock().early_syncs.take_result(request),
            // A hit can still continue an earlier read-ahead, so avoid a disk that is holding up all threads.
            DiskRequest::Read { path, offset, length }
                if hint == DiskHint::CacheIfRepeated
                    && *length <= MAX_INLINE_READ_BYTES
                    && !self.lock().idle.is_empty() =>
            {
                let file = self.files.as_ref().ok()?.cached(&path.name)?;
                let mut buffer = self.pool.take(*length as usize);
                let is_read = buffered::read_cached(&file, *offset, buffer.space());
                is_read.then(|| Ok(DiskOk::Data(Payload::new(*offset, buffer.freeze(())))))
            }
            _ => None,
        }
    }

    /// Waits for the next task.
    fn take(&self) -> Option<Task> {
        let mut state = self.lock();
        while !state.closed {
            if let Some(task) = state.queue.next() {
                self.wake(state);
                return Some(task);
            }
            let thread = std::thread::current();
            let id = thread.id();
            state.idle.push(thread);
            drop(state);
            std::thread::park();
            state = self.lock();
            // `park` may also return by itself.
            state.idle.retain(|other| other.id() != id);
        }
        None
    }

    fn execute(&self, request: &DiskRequest, hint: DiskHint) -> DiskResult {
        let files = self.files.as_ref().map_err(DiskError::clone)?;
        operation::execute(files, &self.pool, request, hint, || self.lock().closed)
    }

    fn work(&self, done: &Done) {
        while let Some(Task { ops, request, hint, journaled }) = self.take() {
            let mut results = Vec::with_capacity(journaled.len());
            for (op, write) in journaled {
                let result = self.execute(&write, DiskHint::Journaled);
                let mut state = self.lock();
                state.early_syncs.ended(&write, result.is_ok());
                state.queue.ended(&write);
                self.wake(state);
                results.push((op, result));
            }
            let result = self.execute(&request, hint);
            let mut state = self.lock();
            state.early_syncs.ended(&request, result.is_ok());
            if let (DiskRequest::Write { path, .. }, DiskHint::SyncFollows, Ok(_)) = (&request, hint, &result)
                && state.early_syncs.begin(path)
            {
                drop(state);
                let synced = self.execute(&DiskRequest::Sync(path.clone()), DiskHint::None);
                state = self.lock();
                state.early_syncs.finish(path, synced);
            }
            // This thread looks at the queue next, so the write that may go ahead now needs no other.
            state.queue.ended(&request);
            drop(state);
            drop(request);
            results.extend(ops.iter().copied().zip(std::iter::repeat_n(result, ops.len())));
            done(results);
        }
    }
}

#[cfg(test)]
mod tests;
