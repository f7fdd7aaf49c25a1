//! Runs disk operations on dedicated threads. Each data directory has one queue and a few threads.
//!
//! A blocking pool is not used, because handing an operation to it costs more than an operation on cached
//! pages. Checksums of read data are also computed here, on the thread that has the bytes in its CPU cache.

mod buffered;
mod direct;
mod early_sync;
mod files;
mod operation;
mod queue;
mod residency;

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

use cairn_core::disk::{DiskError, DiskHint, DiskPath, DiskRequest, DiskResult};
use cairn_core::id::OpId;

use crate::directory::DataDir;
use cairn_node::buffer::Pool;
use early_sync::EarlySyncs;
use files::Files;
use queue::{Queue, Task};

/// The callback for each completed operation.
pub(crate) type Done = Arc<dyn Fn(OpId, DiskResult) + Send + Sync>;

/// The data directories of one node. Dropping it ends the threads once their current operations are done.
pub(crate) struct Disks {
    volumes: Vec<Arc<Volume>>,
    threads: Vec<JoinHandle<()>>,
    done: Done,
}

struct Volume {
    /// The volume's files, or the reason why it is unavailable.
    files: Result<Files, DiskError>,
    pool: Arc<Pool>,
    state: Mutex<State>,
    arrived: Condvar,
}

#[derive(Default)]
struct State {
    queue: Queue,
    early_syncs: EarlySyncs,
    idle: usize,
    closed: bool,
}

impl Disks {
    /// Starts `threads` threads for each of `directories`. Every operation on an unavailable directory fails
    /// with its error.
    pub(crate) fn start(
        directories: Vec<Result<Arc<DataDir>, DiskError>>,
        threads: u16,
        done: Done,
    ) -> std::io::Result<Disks> {
        let pool = Arc::new(Pool::default());
        let mut disks = Disks { volumes: Vec::new(), threads: Vec::new(), done };
        for (number, directory) in directories.into_iter().enumerate() {
            let volume = Arc::new(Volume {
                files: directory.map(Files::new),
                pool: pool.clone(),
                state: Mutex::default(),
                arrived: Condvar::new(),
            });
            disks.volumes.push(volume.clone());
            for _ in 0..threads.max(1) {
                let (volume, done) = (volume.clone(), disks.done.clone());
                let thread = std::thread::Builder::new()
                    .name(format!("disk-{number}"))
                    .spawn(move || volume.work(&done))?;
                disks.threads.push(thread);
            }
        }
        Ok(disks)
    }

    /// Starts an operation.
    pub(crate) fn submit(&self, op: OpId, request: DiskRequest, hint: DiskHint) {
        match self.volumes.get(usize::from(volume_of(&request))) {
            Some(volume) => volume.put(op, request, hint, &self.done),
            None => (self.done)(op, Err(DiskError::Io("no such data directory".into()))),
        }
    }
}

impl Drop for Disks {
    fn drop(&mut self) {
        for volume in &self.volumes {
            let mut state = volume.lock();
            // As in a crash, operations that have not started are dropped.
            state.closed = true;
            state.queue = Queue::default();
            volume.arrived.notify_all();
        }
        for thread in self.threads.drain(..) {
            // A disk thread that panicked has already printed its message.
            let _ = thread.join();
        }
    }
}

impl Volume {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Releases the lock, and then wakes a thread if there is work for one. A thread that is woken earlier
    /// only blocks again, on the lock.
    fn wake(&self, state: MutexGuard<'_, State>) {
        let is_needed = state.idle > 0 && state.queue.has_next();
        drop(state);
        if is_needed {
            self.arrived.notify_one();
        }
    }

    fn put(&self, op: OpId, request: DiskRequest, hint: DiskHint, done: &Done) {
        let mut state = self.lock();
        if let Some(result) = state.early_syncs.take_result(&request) {
            drop(state);
            return done(op, result);
        }
        state.queue.push(op, request, hint);
        self.wake(state);
    }

    /// Waits for the next task.
    fn take(&self) -> Option<Task> {
        let mut state = self.lock();
        while !state.closed {
            if let Some(task) = state.queue.next() {
                self.wake(state);
                return Some(task);
            }
            state.idle += 1;
            state = self.arrived.wait(state).unwrap_or_else(PoisonError::into_inner);
            state.idle -= 1;
        }
        None
    }

    fn execute(&self, request: &DiskRequest, hint: DiskHint) -> DiskResult {
        let files = self.files.as_ref().map_err(DiskError::clone)?;
        operation::execute(files, &self.pool, request, hint, || self.lock().closed)
    }

    fn work(&self, done: &Done) {
        while let Some(Task { ops, request, hint }) = self.take() {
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
            for (op, result) in ops.iter().zip(std::iter::repeat_n(result, ops.len())) {
                done(*op, result);
            }
        }
    }
}

fn volume_of(request: &DiskRequest) -> u16 {
    let path: &DiskPath = match request {
        DiskRequest::Space { volume } | DiskRequest::SyncAll { volume } => return *volume,
        DiskRequest::MakeDir(path)
        | DiskRequest::List(path)
        | DiskRequest::DirectoryStamp(path)
        | DiskRequest::Read { path, .. }
        | DiskRequest::Write { path, .. }
        | DiskRequest::Sync(path)
        | DiskRequest::Truncate { path, .. }
        | DiskRequest::Rename { from: path, .. }
        | DiskRequest::Remove(path)
        | DiskRequest::SyncDir(path) => path,
    };
    path.volume
}

#[cfg(test)]
mod tests;
