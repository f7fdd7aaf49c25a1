//! Tracks whether test tasks are runnable. They run on madsim's executor, and simulated time stops while any
//! of them is.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

/// A flag that is set when a test task may be runnable.
#[derive(Clone, Debug, Default)]
pub(crate) struct Awake(Arc<AtomicBool>);

impl Awake {
    pub(crate) fn is(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Sets the flag.
    pub(crate) fn note(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Clears the flag, and returns whether it was set.
    pub(crate) fn take(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}

/// A waker that sets the flag before it wakes its task.
struct FlagWaker {
    awake: Awake,
    task: Waker,
}

impl Wake for FlagWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.awake.note();
        self.task.wake_by_ref();
    }
}

/// Sets the flag when dropped.
struct SetOnDrop(Awake);

impl Drop for SetOnDrop {
    fn drop(&mut self) {
        self.0.note();
    }
}

/// Runs a test task so that every poll, wake-up and abort sets the flag.
pub(crate) async fn tracked<F: Future>(awake: Awake, fixture: F) -> F::Output {
    let _parting = SetOnDrop(awake.clone());
    let mut fixture = pin!(fixture);
    let mut known: Option<(Waker, Waker)> = None;
    std::future::poll_fn(|context| {
        awake.note();
        let task = context.waker();
        let (_, waker) = match &mut known {
            Some(known) if known.0.will_wake(task) => known,
            known => {
                let caller = FlagWaker { awake: awake.clone(), task: task.clone() };
                known.insert((task.clone(), Waker::from(Arc::new(caller))))
            }
        };
        fixture.as_mut().poll(&mut Context::from_waker(waker))
    })
    .await
}
