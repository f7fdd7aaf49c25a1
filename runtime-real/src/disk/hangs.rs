//! Keeps a disk that hangs from holding up its daemon. The state machine decides when a disk hangs. A thread
//! that waits for it cannot be cancelled, so it is left behind, and keeps its directory locked against a
//! successor.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::sync::{Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rustix::fs::{Timespec, Timestamps, UTIME_NOW};

use super::Disks;

/// Threads whose end can be awaited with a time limit.
pub(super) struct Threads {
    handles: Vec<JoinHandle<()>>,
    /// Each thread holds a sender until it ends.
    running: Mutex<Receiver<()>>,
}

impl Threads {
    pub(super) fn start(
        name: &str,
        count: u16,
        work: impl Fn() + Clone + Send + 'static,
    ) -> io::Result<Threads> {
        let (sender, running) = channel();
        let spawn = |_| {
            let sender = sender.clone();
            let work = work.clone();
            std::thread::Builder::new().name(name.into()).spawn(move || {
                work();
                drop(sender);
            })
        };
        Ok(Threads { handles: (0..count).map(spawn).collect::<io::Result<_>>()?, running: running.into() })
    }

    /// Waits until all have ended. Returns false if they have not by `deadline`.
    fn join(self, deadline: Instant) -> bool {
        let running = self.running.into_inner().unwrap_or_else(PoisonError::into_inner);
        if running.recv_timeout(deadline.saturating_duration_since(Instant::now()))
            == Err(RecvTimeoutError::Timeout)
        {
            return false;
        }
        // A thread that panicked has already printed its message.
        self.handles.into_iter().for_each(|thread| drop(thread.join()));
        true
    }
}

impl Disks {
    /// Follows the state machine's verdict on each volume.
    pub(crate) fn update_hangs(&self, is_hung: impl Fn(u16) -> bool) {
        for (index, volume) in (0..).zip(&self.volumes) {
            let Ok(files) = &volume.files else { continue };
            let flag = &files.directory().is_hung;
            let is_hung = is_hung(index);
            if flag.load(Ordering::Relaxed) == is_hung {
                continue;
            }
            flag.store(is_hung, Ordering::Relaxed);
            if is_hung {
                // Received payloads count against a budget that the other volumes need.
                volume.lock().queue.copy_payloads();
            }
        }
    }

    /// Waits for the threads of the volumes that respond, and marks the others as hung.
    pub(super) fn join_threads(&mut self) {
        let deadline = Instant::now() + self.timeout;
        for (volume, threads) in self.volumes.iter().zip(self.threads.drain(..)) {
            let directory = volume.files.as_ref().ok().map(|files| files.directory());
            let is_hung = directory.is_some_and(|directory| directory.is_hung.load(Ordering::Relaxed));
            if (is_hung || !threads.join(deadline))
                && let Some(directory) = directory
            {
                directory.is_hung.store(true, Ordering::Relaxed);
                tracing::warn!("{}: not waiting for this disk, because it hangs", directory.path().display());
            }
        }
    }
}

/// Returns for each directory whether its disk completes a change within `timeout`, with or without success.
pub(crate) async fn responding(paths: &[PathBuf], timeout: Duration) -> io::Result<Vec<bool>> {
    let deadline = tokio::time::Instant::now() + timeout;
    let start = |path: &PathBuf| {
        let path = path.clone();
        let (sender, ended) = tokio::sync::oneshot::channel();
        std::thread::Builder::new()
            .name("disk-probe".into())
            .spawn(move || sender.send(touch(&path)))
            .map(|_| ended)
    };
    let mut results = Vec::new();
    for (path, probe) in paths.iter().zip(paths.iter().map(start).collect::<io::Result<Vec<_>>>()?) {
        let responds = tokio::time::timeout_at(deadline, probe).await.is_ok();
        if !responds {
            tracing::warn!("{}: the disk has not responded for {} s", path.display(), timeout.as_secs());
        }
        results.push(responds);
    }
    Ok(results)
}

fn touch(path: &Path) -> io::Result<()> {
    let directory = std::fs::File::open(path)?;
    let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
    rustix::fs::futimens(&directory, &Timestamps { last_access: now, last_modification: now })?;
    directory.sync_all()
}
