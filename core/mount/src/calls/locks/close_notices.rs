//! Makes a lock appear free on all hosts as soon as `close` has returned.
//!
//! `flock` and open file description locks end with the last descriptor. The kernel waits for `flush`, which
//! does not say whether it is the last one, but not for `release`, which does. So `flush` leaves a *close
//! notice* at the master: a shared lock on a byte that programs cannot address. A non-blocking request that
//! meets a conflict waits while there is a notice. The notice ends with the release, or soon after it has
//! become clear that another descriptor remains.

use core::future::poll_fn;
use core::task::{Poll, Waker};

use cairn_core_types::error::ClientError;
use cairn_core_types::id::FileId;
use cairn_core_types::message::{Lock, LockKind, LockPlace, MasterRequest};
use cairn_core_types::time::{Span, Time};

use super::{LockJob, LockRuntime};
use crate::calls::{Caches, Response};
use crate::write_path::Target;

/// The first byte beyond the largest file offset.
const NOTICE_RANGE: LockPlace = LockPlace { whole: false, from: 1 << 63, to: 1 << 63 };
/// How long a notice waits for the release. A flush in the first half of this time needs no new notice.
const NOTICE_LIFETIME: Span = Span::from_ms(600);
/// The longest wait for one notice, which outlives its lifetime if its host is slow or has crashed.
const MAX_WAIT: Span = Span::from_ms(3_000);
const MIN_POLL_INTERVAL: Span = Span::from_ms(1);
const MAX_POLL_INTERVAL: Span = Span::from_ms(50);
const WITHDRAWAL_RETRY_INTERVAL: Span = Span::from_ms(5_000);

/// A notice that the master may have.
#[derive(Clone, Copy, Debug)]
pub struct CloseNotice {
    target: Target,
    holder: FileId,
    owner: u64,
}

impl CloseNotice {
    fn request(self, kind: LockKind) -> MasterRequest {
        let lock = Lock { owner: self.owner, process: 0, kind, place: NOTICE_RANGE };
        MasterRequest::SetLock { holder: self.holder, file: self.target.file, lock }
    }
}

/// The current notice of a handle.
#[derive(Debug)]
pub(super) struct PlacedNotice {
    owner: u64,
    since: Time,
    withdrawal: Option<Waker>,
}

impl Drop for PlacedNotice {
    fn drop(&mut self) {
        if let Some(withdrawal) = self.withdrawal.take() {
            withdrawal.wake();
        }
    }
}

impl<R: LockRuntime> Caches<'_, R> {
    /// Leaves a notice if locks would end with this handle.
    pub(super) async fn announce_close(&self, target: Target) {
        let _guard = self.0.order_lock_calls(target.file).await;
        let Some(notice) = self.next_notice(target) else { return };
        // Without the notice, the locks still end a moment later.
        let _ = self.lock_request(notice.request(LockKind::Shared)).await;
        if let Some(locks) = self.0.lock_handles().get(target) {
            locks.notice = Some(PlacedNotice { owner: notice.owner, since: self.0.now(), withdrawal: None });
        }
        drop(self.0.start_lock_job(LockJob::Withdraw(notice)));
    }

    fn next_notice(&self, target: Target) -> Option<CloseNotice> {
        let mut handles = self.0.lock_handles();
        let locks = handles.get(target)?;
        let holder = self.0.query_write_path(|path| {
            locks.owners.retain(|owner| path.locks().has(*owner));
            path.locks().guard(target.file)
        })?;
        let is_recent =
            |notice: &PlacedNotice| self.0.now().since(notice.since) < Span(NOTICE_LIFETIME.0 / 2);
        if locks.owners.is_empty() || locks.notice.as_ref().is_some_and(is_recent) {
            return None;
        }
        let owner = u64::MAX - handles.notices;
        handles.notices += 1;
        handles.open_notices += 1;
        Some(CloseNotice { target, holder, owner })
    }

    pub(super) async fn withdraw(&self, notice: CloseNotice) {
        let is_obsolete = poll_fn(|context| {
            let mut handles = self.0.lock_handles();
            match handles.get(notice.target).and_then(|locks| locks.notice.as_mut()) {
                Some(placed) if placed.owner == notice.owner => {
                    placed.withdrawal = Some(context.waker().clone());
                    Poll::Pending
                }
                _ => Poll::Ready(()),
            }
        });
        self.within(NOTICE_LIFETIME, is_obsolete).await;
        // A release that has begun holds the guard.
        drop(self.0.order_lock_calls(notice.target.file).await);
        while self
            .lock_request(notice.request(LockKind::Free))
            .await
            .is_err_and(|error| error != ClientError::Closed)
            && self.lock_holder() == Some(notice.holder)
        {
            self.0.sleep(WITHDRAWAL_RETRY_INTERVAL).await;
        }
        self.0.lock_handles().open_notices -= 1;
    }

    /// Like `test_lock`, but first waits for the outcome of closes that have already returned.
    pub(super) async fn test_after_closes(&self, file: FileId, lock: &Lock) -> Response<Lock> {
        let probe = Lock { owner: 0, process: 0, kind: LockKind::Exclusive, place: NOTICE_RANGE };
        let began = self.0.now();
        let mut first_owner = None;
        let mut pause = MIN_POLL_INTERVAL;
        loop {
            // In this order: a notice ends only after the locks that it announces.
            let notice = self.test_lock(file, probe.clone()).await?;
            let conflict = self.test_lock(file, lock.clone()).await?;
            // A holder that keeps closing duplicates of its descriptor keeps leaving new notices.
            let is_same = *first_owner.get_or_insert(notice.owner) == notice.owner;
            let limit = if is_same { MAX_WAIT } else { NOTICE_LIFETIME };
            if conflict.kind == LockKind::Free
                || notice.kind == LockKind::Free
                || self.0.now() >= began + limit
            {
                return Ok(conflict);
            }
            self.0.sleep(pause).await;
            pause = (pause + pause).min(MAX_POLL_INTERVAL);
        }
    }
}
