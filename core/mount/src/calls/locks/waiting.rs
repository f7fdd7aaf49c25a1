//! Blocking lock calls, which wait in the master's queue for their turn.

use cairn_core_types::error::ClientError;
use cairn_core_types::id::FileId;
use cairn_core_types::message::{Lock, LockKind, MasterRequest};
use cairn_core_types::time::{Span, Time};

use super::{LockOutcome, LockRuntime};
use crate::calls::{Caches, Call, Response, Result};
use crate::write_path::{Reply, Target, Waiter};

/// The first and the maximum interval between requests, if the master has no queue or no room in it.
const MIN_RETRY_INTERVAL: Span = Span::from_ms(5);
const MAX_RETRY_INTERVAL: Span = Span::from_ms(200);
/// How long an interrupted call waits to be removed from the queue. The master soon ignores a silent waiter
/// anyway.
const LEAVE_TIMEOUT: Span = Span::from_ms(200);

/// A call that may block.
pub(super) struct Wait {
    id: u64,
    began: Time,
    interval: Span,
}

impl Wait {
    pub(super) fn new(id: u64, began: Time) -> Wait {
        Wait { id, began, interval: MIN_RETRY_INTERVAL }
    }

    fn waiter(&self, now: Time) -> Waiter {
        Waiter { id: self.id, waited: now.since(self.began) }
    }
}

impl<R: LockRuntime> Caches<'_, R> {
    /// Sends `AwaitLock`. Returns `None` if this mount cannot be in a queue.
    async fn poll_queue(&self, file: FileId, lock: Lock, wait: &Wait) -> Option<Response<Lock>> {
        let holder =
            self.0.query_write_path(|path| path.locks().holder().filter(|_| path.has_lock_queues()))?;
        let Waiter { id: waiter, waited } = wait.waiter(self.0.now());
        Some(
            self.lock_request(MasterRequest::AwaitLock {
                holder,
                file,
                lock,
                waiter,
                waited_ms: waited.as_ms(),
            })
            .await,
        )
    }

    /// Waits for a moment, and returns whether to request the lock again.
    async fn await_turn(&self, target: Target, lock: &Lock, wait: &mut Wait) -> Response<bool> {
        let began = self.0.now();
        let should_retry = match self.poll_queue(target.file, lock.clone(), wait).await {
            Some(Ok(found)) if found.kind == LockKind::Free => return Ok(true),
            Some(Ok(_)) => self.0.query_write_path(|path| path.is_stale(target)),
            Some(Err(error @ ClientError::Timeout(_))) => return Err(error),
            // The request for the lock meets the same error, and the write path acts on it.
            Some(Err(_)) | None => true,
        };
        let remaining = (began + wait.interval).since(self.0.now());
        if remaining > Span(0) {
            self.0.sleep(remaining).await;
        }
        wait.interval = (wait.interval + wait.interval).min(MAX_RETRY_INTERVAL);
        Ok(should_retry)
    }
}

impl<R: LockRuntime> Call<'_, R> {
    pub(super) async fn lock_in_turn(
        &self,
        target: Target,
        lock: &Lock,
        mut wait: Wait,
    ) -> Result<LockOutcome> {
        let outcome = self.retry_in_turn(target, lock, &mut wait).await;
        if outcome != Ok(LockOutcome::Done) {
            let caches = self.caches();
            let leaving =
                caches.poll_queue(target.file, Lock { kind: LockKind::Free, ..lock.clone() }, &wait);
            caches.within(LEAVE_TIMEOUT, leaving).await;
        }
        outcome
    }

    async fn retry_in_turn(&self, target: Target, lock: &Lock, wait: &mut Wait) -> Result<LockOutcome> {
        let caches = self.caches();
        loop {
            let reply =
                self.wait_for_data(caches.try_lock(target, lock, wait.waiter(self.runtime.now()))).await?;
            if reply != Reply::Conflict {
                return Ok(reply.into());
            }
            // Any signal interrupts this wait, as on a local disk. No request is in flight that could still
            // grant the lock.
            loop {
                match self.runtime.wait_for_lock(self.context, caches.await_turn(target, lock, wait)).await? {
                    Ok(true) => break,
                    Ok(false) => {}
                    Err(error) => return Ok(LockOutcome::Failed(error)),
                }
            }
        }
    }
}
