//! Passes requests from the thread that reads them to the runtime, and stops that thread for a handover.
//!
//! `fuser` can neither pause nor say when a call has been answered. So the reading thread is held in its
//! handler, and calls are counted by adapter: every task keeps its adapter's [`Served`] until it has replied.
//! Normally one adapter serves all calls. During a handover that one is dropped and each call gets its own,
//! as a call that may block on a lock always does.

use std::collections::HashMap;
use std::io;
use std::ops::Deref;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};
use std::time::{Duration, Instant};

use cairn_core_mount::LockWait;
use cairn_core_mount::write_path::REMAINDER_TIMEOUT;
use fuser::asynchronous::{AsyncAdapter, RequestContext, Result};
use fuser::{Filesystem, KernelConfig, Request, RequestId};
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::FileSystem;
use crate::handover::isolation::Isolation;
use crate::locked;

const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// A notification that takes longer than this may be waiting for a page whose request has not been read.
const SLOW_NOTIFICATION: Duration = Duration::from_millis(10);

type Adapter = AsyncAdapter<Served>;
/// Puts the connection in the place of the socket from which requests are [replayed](super::replay).
type Attach = Box<dyn FnOnce() + Send>;

/// The file system as one adapter sees it.
pub(super) struct Served {
    pub(super) file_system: Arc<FileSystem>,
    /// The request, if this adapter serves a single call that may block on a lock.
    lock_wait: Option<u64>,
}

impl Deref for Served {
    type Target = FileSystem;

    fn deref(&self) -> &FileSystem {
        &self.file_system
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        let mut state = locked(&self.file_system.calls.state);
        state.adapters -= 1;
        self.lock_wait.and_then(|request| state.lock_waits.remove(&request));
    }
}

/// The calls in flight.
#[derive(Default)]
pub(super) struct Calls {
    /// Present if the mount can be handed over.
    pub(super) isolation: OnceLock<Isolation>,
    /// When the handover began.
    draining: OnceLock<Instant>,
    /// The reading thread is in [`Dispatcher::drain`], and does not need to be woken.
    is_reader_held: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    adapters: usize,
    lock_waits: HashMap<u64, BlockedLock>,
    /// The number of running notifications, and since when there have been any.
    notifications: Option<(usize, Instant)>,
    is_stopped: bool,
}

/// A call that may block on a lock.
struct BlockedLock {
    request: LockWait,
    interrupt: watch::Sender<bool>,
    /// It does nothing more in this process, unless it is interrupted.
    is_parked: bool,
}

impl State {
    fn parked(&self) -> impl Iterator<Item = LockWait> {
        let parked = self.lock_waits.values().filter(|call| call.is_parked && !*call.interrupt.borrow());
        parked.map(|call| call.request)
    }
}

/// Counts a notification as running.
pub(super) struct Notifying(Arc<Calls>);

impl Drop for Notifying {
    fn drop(&mut self) {
        let running = &mut locked(&self.0.state).notifications;
        *running = running.filter(|(count, _)| *count > 1).map(|(count, since)| (count - 1, since));
    }
}

impl Calls {
    pub(super) fn is_draining(&self) -> bool {
        self.draining.get().is_some()
    }

    pub(super) fn notifying(self: &Arc<Self>) -> Notifying {
        locked(&self.state).notifications.get_or_insert_with(|| (0, Instant::now())).0 += 1;
        Notifying(self.clone())
    }
}

pub(super) struct Dispatcher {
    file_system: Arc<FileSystem>,
    runtime: Handle,
    shared: RwLock<Option<Adapter>>,
    /// The last request that is replayed from a predecessor, and what to do once it has been read.
    pub(super) after_replay: Mutex<Option<(u64, Attach)>>,
}

impl Dispatcher {
    pub(super) fn new(file_system: Arc<FileSystem>, runtime: Handle) -> Dispatcher {
        let mut dispatcher =
            Dispatcher { file_system, runtime, shared: RwLock::default(), after_replay: Mutex::default() };
        dispatcher.shared = RwLock::new(Some(dispatcher.adapter(None)));
        dispatcher
    }

    fn adapter(&self, wait: Option<LockWait>) -> Adapter {
        let mut state = locked(&self.file_system.calls.state);
        state.adapters += 1;
        if let Some(request) = wait {
            let call = BlockedLock { request, interrupt: watch::Sender::new(false), is_parked: false };
            state.lock_waits.insert(request.request, call);
        }
        let served =
            Served { file_system: self.file_system.clone(), lock_wait: wait.map(|wait| wait.request) };
        AsyncAdapter::with_runtime(served, self.runtime.clone())
    }

    fn with_shared<T>(&self, call: impl FnOnce(Option<&Adapter>) -> T) -> T {
        call(self.shared.read().unwrap_or_else(PoisonError::into_inner).as_ref())
    }

    pub(super) fn init(&mut self, request: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let shared = self.shared.get_mut().unwrap_or_else(PoisonError::into_inner);
        shared.as_mut().map_or(Ok(()), |adapter| adapter.init(request, config))
    }

    pub(super) fn destroy(&self) {
        self.with_shared(|shared| shared.map(Adapter::destroy));
    }

    pub(super) fn interrupt(&self, request: &Request, interrupted: RequestId) -> Result<()> {
        if let Some(call) = locked(&self.file_system.calls.state).lock_waits.get(&interrupted.0) {
            call.interrupt.send_replace(true);
            return Ok(());
        }
        // During a handover, the other calls run to their end.
        self.with_shared(|shared| shared.map_or(Ok(()), |adapter| adapter.interrupt(request, interrupted)))
    }

    pub(super) fn file_system(&self) -> &FileSystem {
        &self.file_system
    }

    /// Runs work that does not block on the reading thread. It may spawn tasks.
    pub(super) fn run_inline<T>(&self, work: impl FnOnce(&FileSystem) -> T) -> T {
        let _runtime = self.runtime.enter();
        work(&self.file_system)
    }

    /// Starts a call. During a handover this may never return.
    pub(super) fn dispatch(&self, start: impl FnOnce(&Adapter)) {
        self.with_shared(|shared| match shared {
            Some(adapter) => start(adapter),
            None => start(&self.adapter(None)),
        });
        self.drain();
    }

    /// Like `dispatch`, for a lock request. `wait` describes it if it may block.
    pub(super) fn dispatch_lock(&self, wait: Option<LockWait>, start: impl FnOnce(&Adapter)) {
        let Some(wait) = wait.filter(|_| self.file_system.calls.isolation.get().is_some()) else {
            return self.dispatch(start);
        };
        if let Some((_, attach)) = locked(&self.after_replay).take_if(|(last, _)| *last == wait.request) {
            attach();
        }
        start(&self.adapter(Some(wait)));
        self.drain();
    }

    /// During a handover, holds the reading thread for good once only parked calls are left. Returns if a
    /// call in flight depends on a request that has not been read.
    fn drain(&self) {
        let calls = &self.file_system.calls;
        let Some(began) = calls.draining.get() else { return };
        // The predecessor's calls must all be read, or they would be missing from the next state.
        if locked(&self.after_replay).is_some() {
            return;
        }
        drop(self.shared.write().unwrap_or_else(PoisonError::into_inner).take());
        calls.is_reader_held.store(true, Ordering::Relaxed);
        loop {
            let mut state = locked(&calls.state);
            let is_idle = state.adapters == state.parked().count();
            let is_blocked =
                state.notifications.is_some_and(|(_, since)| since.elapsed() >= SLOW_NOTIFICATION);
            // An append that the kernel has split stays atomic only if one process gets both parts.
            if is_blocked
                || began.elapsed() < Duration::from_nanos(REMAINDER_TIMEOUT.0)
                    && self.file_system.writes.state().awaits_remainder()
            {
                return calls.is_reader_held.store(false, Ordering::Relaxed);
            }
            state.is_stopped = is_idle;
            drop(state);
            if is_idle {
                loop {
                    std::thread::park();
                }
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

impl FileSystem {
    /// Stops reading requests and waits for the calls in flight. Returns those that are blocked on a lock.
    pub(crate) async fn stop_reading(&self, at: &Path) -> io::Result<Vec<LockWait>> {
        let isolation = self.calls.isolation.get().ok_or(io::ErrorKind::Unsupported)?;
        self.calls.draining.get_or_init(Instant::now);
        let mut waker: Option<std::thread::JoinHandle<()>> = None;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let state = locked(&self.calls.state);
            if state.is_stopped {
                return Ok(state.parked().collect());
            }
            drop(state);
            // Only a request gets the reading thread out of `read`. The kernel never caches this one.
            if !self.calls.is_reader_held.load(Ordering::Relaxed)
                && waker.as_ref().is_none_or(|waker| waker.is_finished())
            {
                let at = at.to_owned();
                waker = Some(isolation.spawn(move || _ = rustix::fs::statfs(at))?);
            }
        }
    }

    /// Returns when the kernel has interrupted the call.
    pub(super) async fn until_interrupted(&self, context: &RequestContext) {
        let request = context.request_id().0;
        let lock_interrupt =
            locked(&self.calls.state).lock_waits.get(&request).map(|call| call.interrupt.subscribe());
        match lock_interrupt {
            Some(mut interrupt) => drop(interrupt.wait_for(|is_interrupted| *is_interrupted).await),
            None => drop(context.interruptible(std::future::pending::<()>()).await),
        }
    }

    /// During a handover, leaves the rest of a blocked lock call to the successor, and returns true.
    pub(super) fn park_lock_wait(&self, context: &RequestContext) -> bool {
        let mut state = locked(&self.calls.state);
        let call = state.lock_waits.get_mut(&context.request_id().0).filter(|_| self.calls.is_draining());
        call.map(|call| call.is_parked = true).is_some()
    }
}
