//! Runs disk operations on dedicated threads. Each data directory has one queue and a few threads.
//!
//! A blocking pool is not used, because handing an operation to it costs more than an operation on cached
//! pages. Checksums of read data are also computed here, on the thread that has the bytes in its CPU cache.

mod files;
mod operation;

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::JoinHandle;

use cairn_core::disk::{DiskError, DiskPath, DiskRequest, DiskResult};
use cairn_core::id::OpId;

use crate::directory::DataDir;
use cairn_node::buffer::Pool;
use files::Files;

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
    queue: Mutex<Queue>,
    arrived: Condvar,
}

#[derive(Default)]
struct Queue {
    waiting: VecDeque<(OpId, DiskRequest)>,
    /// Files being written to. A second writer would only spin on the kernel's lock of the file.
    writing: Vec<DiskPath>,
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
                queue: Mutex::default(),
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

    /// Queues all operations in `batch`, and leaves it empty.
    pub(crate) fn submit(&mut self, batch: &mut Vec<(OpId, DiskRequest)>) {
        for (op, request) in batch.drain(..) {
            match self.volumes.get(usize::from(volume_of(&request))) {
                Some(volume) => volume.put(op, request),
                None => (self.done)(op, Err(DiskError::Io("no such data directory".into()))),
            }
        }
    }
}

impl Drop for Disks {
    fn drop(&mut self) {
        for volume in &self.volumes {
            let mut queue = volume.queue.lock().unwrap_or_else(PoisonError::into_inner);
            // As in a crash, operations that have not started are dropped.
            queue.closed = true;
            queue.waiting.clear();
            volume.arrived.notify_all();
        }
        for thread in self.threads.drain(..) {
            // A disk thread that panicked has already printed its message.
            let _ = thread.join();
        }
    }
}

impl Queue {
    /// Dequeues the first operation that is not blocked by a write to the same file.
    fn next(&mut self) -> Option<(OpId, DiskRequest)> {
        let writing = &self.writing;
        let free = |request: &DiskRequest| match request {
            DiskRequest::Write { path, .. } => !writing.contains(path),
            _ => true,
        };
        let at = self.waiting.iter().position(|(_, request)| free(request))?;
        let next = self.waiting.remove(at)?;
        if let DiskRequest::Write { path, .. } = &next.1 {
            self.writing.push(path.clone());
        }
        Some(next)
    }
}

impl Volume {
    fn put(&self, op: OpId, request: DiskRequest) {
        let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        queue.waiting.push_back((op, request));
        if queue.idle > 0 {
            self.arrived.notify_one();
        }
    }

    /// Waits for the next operation. Also returns the ids of the queued syncs that it completes.
    fn take(&self) -> Option<(OpId, DiskRequest, Vec<OpId>)> {
        let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            if queue.closed {
                return None;
            }
            if let Some((op, request)) = queue.next() {
                let also = same_sync(&mut queue.waiting, &request);
                return Some((op, request, also));
            }
            queue.idle += 1;
            queue = self.arrived.wait(queue).unwrap_or_else(PoisonError::into_inner);
            queue.idle -= 1;
        }
    }

    fn is_closed(&self) -> bool {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner).closed
    }

    /// Lets the next write to the same file go ahead.
    fn written(&self, request: &DiskRequest) {
        if let DiskRequest::Write { path, .. } = request {
            let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
            queue.writing.retain(|other| other != path);
            if queue.idle > 0 && !queue.waiting.is_empty() {
                self.arrived.notify_one();
            }
        }
    }

    fn work(&self, done: &Done) {
        while let Some((op, request, also)) = self.take() {
            let result = match &self.files {
                Ok(files) => operation::execute(files, &self.pool, &request, || self.is_closed()),
                Err(error) => Err(error.clone()),
            };
            self.written(&request);
            drop(request);
            for other in also {
                done(other, result.clone());
            }
            done(op, result);
        }
    }
}

/// Removes the queued syncs that are identical to `request`, and returns their ids. They were requested
/// before this sync starts, so it covers all the writes that they must cover.
fn same_sync(waiting: &mut VecDeque<(OpId, DiskRequest)>, request: &DiskRequest) -> Vec<OpId> {
    if !matches!(request, DiskRequest::Sync(_) | DiskRequest::SyncDir(_)) {
        return Vec::new();
    }
    let mut also = Vec::new();
    waiting.retain(|(op, other)| {
        let same = other == request;
        if same {
            also.push(*op);
        }
        !same
    });
    also
}

fn volume_of(request: &DiskRequest) -> u16 {
    let path: &DiskPath = match request {
        DiskRequest::Space { volume } | DiskRequest::SyncAll { volume } => return *volume,
        DiskRequest::MakeDir(path)
        | DiskRequest::List(path)
        | DiskRequest::Stamp(path)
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
