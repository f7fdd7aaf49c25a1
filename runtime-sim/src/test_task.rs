//! Tracks whether test tasks are runnable. They run on madsim's executor, and simulated time stops while any
//! of them is.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

/// A flag that is set when a test task may be runnable.
#[derive(Clone, Debug, Default)]
pub(crate) struct RunnableFlag(Arc<AtomicBool>);

impl RunnableFlag {
    pub(crate) fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Sets the flag.
    pub(crate) fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Clears the flag, and returns whether it was set.
    pub(crate) fn take(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}

/// A waker that sets the flag before it wakes its task.
struct FlagWaker {
    runnable: RunnableFlag,
    task: Waker,
}

impl Wake for FlagWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.runnable.set();
        self.task.wake_by_ref();
    }
}

/// Sets the flag when dropped.
struct SetOnDrop(RunnableFlag);

impl Drop for SetOnDrop {
    fn drop(&mut self) {
        self.0.set();
    }
}

/// Runs a test task so that every poll, wake-up and abort sets the flag.
pub(crate) async fn track_runnable<F: Future>(runnable: RunnableFlag, future: F) -> F::Output {
    let _set_on_exit = SetOnDrop(runnable.clone());
    let mut future = pin!(future);
    let mut cached_wakers: Option<(Waker, Waker)> = None;
    std::future::poll_fn(|context| {
        runnable.set();
        let task = context.waker();
        let (_, waker) = match &mut cached_wakers {
            Some(cached_wakers) if cached_wakers.0.will_wake(task) => cached_wakers,
            cached_wakers => {
                let flag_waker = FlagWaker { runnable: runnable.clone(), task: task.clone() };
                cached_wakers.insert((task.clone(), Waker::from(Arc::new(flag_waker))))
            }
        };
        future.as_mut().poll(&mut Context::from_waker(waker))
    })
    .await
}
