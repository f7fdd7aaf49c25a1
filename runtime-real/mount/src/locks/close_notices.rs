//! Makes a lock appear free on all hosts as soon as `close` has returned.
//!
//! `flock` and open file description locks end with the last descriptor. The kernel waits for `flush`, which
//! does not say whether it is the last one, but not for `release`, which does. So `flush` leaves a *close
//! notice* at the master: a shared lock on a byte that programs cannot address. A non-blocking request that
//! meets a conflict waits while there is a notice. The notice ends with the release, or soon after it has
//! become clear that another descriptor remains.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cairn_client::{FileId, MasterRequest, Result};
use cairn_core_types::message::{Lock, LockKind, LockPlace};
use tokio::sync::oneshot;

use super::{KEEPALIVE_INTERVAL, Locks, Owner};
use crate::locked;

/// The first byte beyond the largest file offset.
const NOTICE_RANGE: LockPlace = LockPlace { whole: false, from: 1 << 63, to: 1 << 63 };
/// How long a notice waits for the release. A flush in the first half of this time needs no new notice.
const NOTICE_LIFETIME: Duration = Duration::from_millis(600);
/// The longest wait for one notice, which outlives its lifetime if its host is slow or has crashed.
const MAX_WAIT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(50));

/// What was done with locks through one handle.
#[derive(Debug, Default)]
pub(super) struct HandleLocks {
    owners: BTreeSet<Owner>,
    /// When the current notice was placed. Dropping the sender withdraws it.
    notice: Option<(Instant, oneshot::Sender<()>)>,
}

impl HandleLocks {
    /// Withdraws the notice.
    pub(super) fn into_owners(self) -> Vec<Owner> {
        self.owners.into_iter().collect()
    }
}

impl Locks {
    /// Records that an owner is about to lock through a handle. The caller must hold the file's turn.
    pub(crate) fn record_use(&self, handle: u64, owner: Owner) {
        locked(&self.handles).entry((owner.file, handle)).or_default().owners.insert(owner);
    }

    /// Returns whether any open handle of the file was used for locking.
    pub(crate) fn is_used(&self, file: FileId) -> bool {
        locked(&self.handles).range((file, 0)..=(file, u64::MAX)).next().is_some()
    }

    /// Forgets a handle whose locks have been released, and withdraws its notice.
    pub(crate) fn forget_handle(&self, file: FileId, handle: u64) {
        locked(&self.handles).remove(&(file, handle));
    }

    /// Leaves a notice if locks would end with this handle. The caller must hold the file's turn.
    pub(crate) async fn announce_close(self: &Arc<Self>, file: FileId, handle: u64) {
        let is_needed = locked(&self.handles).get_mut(&(file, handle)).is_some_and(|handle_locks| {
            handle_locks.owners.retain(|owner| self.writes.state().locks().has(*owner));
            !handle_locks.owners.is_empty()
                && handle_locks
                    .notice
                    .as_ref()
                    .is_none_or(|(since, _)| since.elapsed() >= NOTICE_LIFETIME / 2)
        });
        if !is_needed {
            return;
        }
        let Some(holder) = self.writes.state().locks().guard(file) else { return };
        let owner = u64::MAX - self.notices.fetch_add(1, Ordering::Relaxed);
        let request = move |kind| MasterRequest::SetLock {
            holder,
            file,
            lock: Lock { owner, process: 0, kind, place: NOTICE_RANGE },
        };
        let notice_guard = self.open_notices.clone().read_owned().await;
        // Without the notice, the locks still end a moment later.
        let _ = self.cluster.master(request(LockKind::Shared)).await;
        let (withdraw_on_drop, withdrawn) = oneshot::channel();
        if let Some(handle_locks) = locked(&self.handles).get_mut(&(file, handle)) {
            handle_locks.notice = Some((Instant::now(), withdraw_on_drop));
        }
        let locks = self.clone();
        tokio::spawn(async move {
            let _ = tokio::time::timeout(NOTICE_LIFETIME, withdrawn).await;
            // A release that has begun holds the turn.
            drop(locks.lock_file(file).await);
            while locks.cluster.master(request(LockKind::Free)).await.is_err()
                && locks.holder() == Some(holder)
            {
                tokio::time::sleep(KEEPALIVE_INTERVAL).await;
            }
            drop(notice_guard);
        });
    }

    /// Like [`Locks::test`], but first waits for the outcome of closes that have already returned.
    pub(crate) async fn test_after_closes(&self, file: FileId, lock: Lock) -> Result<Lock> {
        let probe = Lock { owner: 0, process: 0, kind: LockKind::Exclusive, place: NOTICE_RANGE };
        let began = Instant::now();
        let mut first_owner = None;
        let mut pause = POLL_INTERVAL.0;
        loop {
            // In this order: a notice ends only after the locks that it announces.
            let notice = self.test(file, probe.clone()).await?;
            let conflict = self.test(file, lock.clone()).await?;
            // A holder that keeps closing duplicates of its descriptor keeps leaving new notices.
            let limit = if *first_owner.get_or_insert(notice.owner) == notice.owner {
                MAX_WAIT
            } else {
                NOTICE_LIFETIME
            };
            if conflict.kind == LockKind::Free || notice.kind == LockKind::Free || began.elapsed() >= limit {
                return Ok(conflict);
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(POLL_INTERVAL.1);
        }
    }
}
