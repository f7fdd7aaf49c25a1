//! The state of one process: its runtime and its clients.
//!
//! The child of a `fork` has none of the runtime's threads, and any lock may be held by one of them. So the
//! child abandons the state without touching it, and starts anew at its first call.

use std::cell::Cell;
use std::collections::HashMap;
use std::sync::atomic::{AtomicPtr, Ordering};
use std::sync::{Mutex, RwLockWriteGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use cairn_client::{ClientOptions, Cluster};
use pyo3::exceptions::PyOSError;
use pyo3::prelude::*;
use tokio::runtime::Runtime;

const MAX_THREADS: usize = 4;
/// How long a call waits before it lets Python handle signals.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct Process {
    pub(crate) runtime: Runtime,
    /// The clients, keyed by their settings. Locked only with the GIL, which `os.fork` holds too.
    clients: Mutex<HashMap<String, Cluster>>,
}

static CURRENT: AtomicPtr<Process> = AtomicPtr::new(std::ptr::null_mut());

thread_local! {
    static PAUSED_LOOKUPS: Cell<Option<RwLockWriteGuard<'static, ()>>> = const { Cell::new(None) };
}

pub(crate) fn watch_forks() -> PyResult<()> {
    extern "C" fn before() {
        PAUSED_LOOKUPS.set(Some(cairn_client::node::socket::pause_lookups()));
    }
    extern "C" fn in_parent() {
        PAUSED_LOOKUPS.take();
    }
    extern "C" fn in_child() {
        PAUSED_LOOKUPS.take();
        CURRENT.store(std::ptr::null_mut(), Ordering::Release);
    }
    // SAFETY: the handlers stay valid, because Python never unloads an extension module.
    match unsafe { libc::pthread_atfork(Some(before), Some(in_parent), Some(in_child)) } {
        0 => Ok(()),
        errno => Err(std::io::Error::from_raw_os_error(errno).into()),
    }
}

/// Returns the error for an object that belongs to the parent process.
pub(crate) fn inherited() -> PyErr {
    PyOSError::new_err((libc::EBADF, "the file was opened before this process was forked; open it again"))
}

impl Process {
    /// Returns this process's state, and creates it at the first call. The GIL keeps two threads from doing
    /// so.
    pub(crate) fn current(_: Python<'_>) -> PyResult<&'static Process> {
        // SAFETY: the pointer is null or comes from `Box::leak`.
        if let Some(process) = unsafe { CURRENT.load(Ordering::Acquire).as_ref() } {
            return Ok(process);
        }
        let threads = std::thread::available_parallelism().map_or(1, usize::from).min(MAX_THREADS);
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(threads)
            .thread_name("cairnfs")
            .enable_all()
            .build()?;
        let process = Box::leak(Box::new(Process { runtime, clients: Mutex::default() }));
        CURRENT.store(process, Ordering::Release);
        Ok(process)
    }

    pub(crate) fn is_current(&self) -> bool {
        std::ptr::eq(self, CURRENT.load(Ordering::Acquire))
    }

    /// Returns the client for `options`, of which `key` is the text.
    pub(crate) fn cluster(&self, key: &str, options: &ClientOptions) -> Cluster {
        let mut clients = self.clients.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        if let Some(cluster) = clients.get(key) {
            return cluster.clone();
        }
        let _runtime = self.runtime.enter();
        clients.entry(key.into()).or_insert(Cluster::builder().options(options.clone()).connect()).clone()
    }

    /// Runs `work` on the calling thread, without the GIL while it waits. If a signal handler raises an
    /// exception, `work` is dropped.
    pub(crate) fn wait<T: Send>(&self, py: Python<'_>, work: impl Future<Output = T> + Send) -> PyResult<T> {
        let mut work = std::mem::ManuallyDrop::new(Box::pin(work));
        let result = self.poll_until_done(py, work.as_mut());
        // A signal handler may have forked, and dropping takes locks.
        if self.is_current() {
            let _runtime = self.runtime.enter();
            drop(std::mem::ManuallyDrop::into_inner(work));
        }
        result
    }

    fn poll_until_done<T: Send>(
        &self,
        py: Python<'_>,
        mut work: std::pin::Pin<&mut (dyn Future<Output = T> + Send + '_)>,
    ) -> PyResult<T> {
        {
            // Small reads and writes need not wait, and getting the GIL back can take milliseconds.
            let _runtime = self.runtime.enter();
            if let Poll::Ready(result) = work.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                return Ok(result);
            }
        }
        loop {
            let slice = || {
                self.runtime.block_on(async { tokio::time::timeout(SIGNAL_INTERVAL, work.as_mut()).await })
            };
            if let Ok(result) = py.detach(slice) {
                return Ok(result);
            }
            py.check_signals()?;
            if !self.is_current() {
                return Err(inherited());
            }
        }
    }
}
