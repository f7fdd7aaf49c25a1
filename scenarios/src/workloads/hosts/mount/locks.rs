//! System calls that take and release locks, and what the production sequences need for them.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::ops::DerefMut;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};

use cairn_core::error::ClientError;
use cairn_core::id::FileId;
use cairn_core::message::{Lock, LockKind};
use cairn_core::mount::Owner;
use cairn_core::mount::calls::{
    self, Caches, Call, Failure, LockHandles, LockJob, LockOutcome, LockRuntime, Runtime, SystemCallKind,
};
use cairn_core::mount::write_path::{Reply, Target};
use cairn_core::time::Span;

use super::runtime::{Process, SimHandle, SimMount, UserClient};
use super::{Mount, error_of};
use crate::cluster::lock;
use crate::workload::perform::RequestResult;

#[derive(Default)]
pub(super) struct LockState {
    handles: Mutex<LockHandles>,
    order: Mutex<CallOrder>,
}

/// A fair mutex for each file.
#[derive(Default)]
struct CallOrder {
    last_number: u64,
    /// The calls that hold or wait for each mutex, oldest first.
    queues: BTreeMap<FileId, VecDeque<(u64, Option<Waker>)>>,
}

/// Removes a call from its queue.
struct OrderGuard<'a>(&'a LockState, FileId, u64);

impl Drop for OrderGuard<'_> {
    fn drop(&mut self) {
        let mut order = lock(&self.0.order);
        let queue = order.queues.entry(self.1).or_default();
        queue.retain(|(number, _)| *number != self.2);
        if let Some(next) = queue.front_mut().and_then(|(_, waker)| waker.take()) {
            next.wake();
        }
    }
}

impl LockState {
    fn next_number(&self) -> u64 {
        let mut order = lock(&self.order);
        order.last_number += 1;
        order.last_number
    }
}

impl LockRuntime for SimMount {
    fn lock_handles(&self) -> impl DerefMut<Target = LockHandles> {
        lock(&self.locks.handles)
    }

    async fn order_lock_calls(&self, file: FileId) -> impl Send {
        let number = self.locks.next_number();
        lock(&self.locks.order).queues.entry(file).or_default().push_back((number, None));
        let guard = OrderGuard(&self.locks, file, number);
        poll_fn(|context| {
            let mut order = lock(&self.locks.order);
            let mut behind = order.queues.entry(file).or_default().iter_mut().skip(1);
            let Some((_, waker)) = behind.find(|(other, _)| *other == number) else { return Poll::Ready(()) };
            *waker = Some(context.waker().clone());
            Poll::Pending
        })
        .await;
        guard
    }

    fn own_client(&self) -> UserClient {
        self.client_as(&self.identity)
    }

    /// Every program may write through a mapping.
    async fn has_mapping(&self, _: u32, _: u64) -> Option<bool> {
        Some(true)
    }

    async fn wait_for_lock<T: Send>(
        &self,
        process: &Process,
        step: impl Future<Output = T> + Send,
    ) -> calls::Result<T> {
        let remaining = process.signal_at.map_or(Span(0), |at| at.since(self.now()));
        Caches(self).within(remaining, step).await.ok_or(Failure::Interrupted)
    }

    fn start_lock_job(&self, job: LockJob) -> Pin<Box<dyn Future<Output = RequestResult<Reply>> + Send>> {
        let mount = self.this.upgrade();
        let task = self.world.spawn(async move {
            let mount = mount.ok_or(ClientError::Closed)?;
            Caches(&*mount).run_lock_job(job).await
        });
        Box::pin(async { task.await.unwrap_or(Err(ClientError::Closed)) })
    }
}

impl Mount {
    fn handle(&self, target: Target) -> RequestResult<Arc<SimHandle>> {
        lock(&self.runtime.handles).get(&target.handle).cloned().ok_or(ClientError::BadHandle)
    }

    /// Sets the `flock` of a handle. With a `timeout`, the call blocks until a signal interrupts it. Returns
    /// whether it succeeded.
    pub(in crate::workloads::hosts) fn flock(
        &self,
        target: Target,
        kind: LockKind,
        timeout: Option<Span>,
    ) -> impl Future<Output = RequestResult<bool>> + use<> {
        let runtime = self.runtime.clone();
        let handle = self.handle(target);
        let signal_at = timeout.map(|timeout| runtime.now() + timeout);
        let process = Process { signal_at, ..self.process(SystemCallKind::Other, ("flock", target.handle)) };
        let waiter = timeout.map(|_| runtime.locks.next_number());
        let request = Lock { kind, ..Owner { file: target.file, id: target.handle, whole: true }.free() };
        async move {
            match Call::new(&*runtime, &process).lock(&handle?, request, waiter).await {
                Ok(LockOutcome::Done) => Ok(true),
                Ok(LockOutcome::Conflict) | Err(Failure::Interrupted) => Ok(false),
                Ok(LockOutcome::Failed(error)) => Err(error),
                Ok(LockOutcome::SharedMemory) => panic!("an `flock` was refused as a lock on shared memory"),
                Err(failure) => Err(error_of(failure)),
            }
        }
    }

    /// Returns how often this mount has asked for its turn in a queue.
    pub(in crate::workloads::hosts) fn queue_polls(&self) -> u64 {
        lock(&self.runtime.observed).queue_polls
    }

    /// Closes a descriptor of a handle, which precedes its release.
    pub(in crate::workloads::hosts) async fn close(&self, target: Target) -> RequestResult<()> {
        let handle = self.handle(target)?;
        let process = self.process(SystemCallKind::Other, ("close", target.handle));
        self.request(&process).close(&handle, 0).await.map_err(error_of)
    }
}
