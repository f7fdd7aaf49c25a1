//! Threads that may wait in the kernel for a reply from their own process.
//!
//! Such a wait is uninterruptible. If the process is killed meanwhile, the thread would keep the process's
//! descriptors open: the calls in flight would never fail, the supervisor would not see the end, and the
//! thread would wait for ever. So it gets a descriptor table of its own, without any of them.

use std::io;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::sync::Arc;
use std::thread::JoinHandle;

use rustix::thread::{UnshareFlags, unshare_unsafe};

use super::Connection;

#[derive(Clone, Debug)]
pub(crate) struct Isolation {
    /// The descriptor from which the process reads requests.
    serving: RawFd,
    /// A clone without requests, which takes its place in an isolated thread, for notifications.
    spare: Arc<Connection>,
}

impl Isolation {
    pub(crate) fn new(serving: RawFd, connection: &Connection) -> io::Result<Isolation> {
        Ok(Isolation { serving, spare: Arc::new(connection.fresh_clone()?) })
    }

    /// Runs `work` on an isolated thread. It must not use any descriptor except for sending notifications,
    /// which also rules out waking a task of the runtime.
    pub(crate) fn spawn(&self, work: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
        let serving = self.serving;
        let spare = self.spare.as_fd().as_raw_fd();
        std::thread::Builder::new().name("isolated".to_owned()).spawn(move || {
            // SAFETY: no descriptor is passed to or from this thread, and it closes only its own copies. The
            // mount keeps both descriptors open for as long as it is served.
            unsafe {
                if unshare_unsafe(UnshareFlags::FILES).is_ok() {
                    libc::dup2(spare, serving);
                    close_all_but(serving);
                }
            }
            work();
        })
    }

    /// Like `spawn`, and waits for the end. If there is no thread to be had, the calling one does the work.
    pub(crate) fn run(&self, work: impl FnOnce() + Send + 'static) {
        let (sender, receiver) = std::sync::mpsc::channel();
        match self.spawn(move || receiver.recv().map_or((), |work: Box<dyn FnOnce() + Send>| work())) {
            Ok(thread) => {
                let _ = sender.send(Box::new(work));
                let _ = thread.join();
            }
            Err(_) => work(),
        }
    }
}

/// Runs `work` on a thread that has none of the process's descriptors but its standard input, and waits for
/// the end.
pub(crate) fn run_without_descriptors(work: impl FnOnce() -> io::Result<()> + Send) -> io::Result<()> {
    let isolated = || {
        // SAFETY: no descriptor is passed to or from this thread, and it closes only its own copies.
        unsafe {
            unshare_unsafe(UnshareFlags::FILES)?;
            close_all_but(0);
        }
        work()
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("isolated".to_owned()).spawn_scoped(scope, isolated)?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// # Safety
/// The calling thread must have its own descriptor table, and must not use the closed descriptors again.
unsafe fn close_all_but(retained: RawFd) {
    // SAFETY: see above.
    let close_range =
        |first: RawFd, last: RawFd| unsafe { libc::syscall(libc::SYS_close_range, first, last, 0) } == 0;
    if (retained == 0 || close_range(0, retained - 1)) && close_range(retained + 1, RawFd::MAX) {
        return;
    }
    // Linux before 5.9.
    let listed = std::fs::read_dir("/proc/thread-self/fd").into_iter().flatten().flatten();
    let open: Vec<RawFd> = listed.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    for descriptor in open.into_iter().filter(|descriptor| *descriptor != retained) {
        // SAFETY: see above.
        unsafe { libc::close(descriptor) };
    }
}
