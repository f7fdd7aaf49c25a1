//! `flock` and `fcntl` locks. Acquiring a lock makes earlier writes by other clients visible, and releasing
//! one first flushes all writes.

use std::sync::Arc;
use std::time::Duration;

use cairn_client::{ClientError, FileId};
use cairn_core::message::{Lock, LockKind};
use fuser::asynchronous::{LockResponse, RequestContext, Result};
use fuser::{Errno, FileHandle, INodeNo, LockType};

use super::Kernel;
use super::errno::io_errno;
use super::requests::Answer;
use crate::files::{Files, Handle};
use crate::locks::{Locks, Owner};

/// The first and the maximum interval at which a blocked caller retries a lock.
const MIN_RETRY_INTERVAL: Duration = Duration::from_millis(5);
const MAX_RETRY_INTERVAL: Duration = Duration::from_millis(200);

pub(super) fn kind_of(lock: LockType) -> LockKind {
    match lock {
        LockType::Read => LockKind::Shared,
        LockType::Write => LockKind::Exclusive,
        LockType::Unlock => LockKind::Free,
    }
}

/// Maps a cluster error to `ENOLCK`, the only errno that lock calls have for a server failure.
fn no_lock(error: ClientError) -> Errno {
    tracing::warn!("lock request failed: {error}");
    Errno::ENOLCK
}

/// Updates a file's open handles after its locks changed, so that writes succeed only while the remaining
/// locks are held.
async fn guard(files: &Files, locks: &Locks, file: FileId) {
    for open in files.usable(file.0) {
        open.guard(locks.guard(file)).await;
    }
}

/// Makes one attempt to set a lock, serialized with the file's other lock operations.
async fn try_lock(
    files: Arc<Files>,
    locks: Arc<Locks>,
    (file, handle): (FileId, u64),
    lock: Lock,
) -> Answer<bool> {
    let _turn = locks.turn(file).await;
    let owner = Owner { file, id: lock.owner, whole: lock.place.whole };
    locks.note_use(handle, owner);
    let mut set = locks.set(file, handle, lock).await;
    if owner.whole && matches!(set, Ok(false)) {
        // As on a local disk, a failed `flock` conversion releases the old lock. Otherwise two holders of a
        // shared lock would deadlock upgrading it.
        set = locks.free(owner).await.map(|()| false);
    }
    guard(&files, &locks, file).await;
    set
}

/// Flushes a file and releases these owners' locks on it. The caller must hold the file's turn.
pub(super) async fn release_locks(
    files: &Files,
    locks: &Locks,
    handle: &Handle,
    owners: &[Owner],
) -> Answer<()> {
    let mut done = Ok(());
    match handle.file.is_stuck() {
        // A flush has just failed.
        true => handle.file.give_up().await,
        false => done = handle.file.send_or_give_up(0).await,
    }
    for owner in owners {
        done = done.and(locks.free(*owner).await);
        guard(files, locks, owner.file).await;
    }
    done
}

impl Kernel {
    /// Returns the lock that conflicts with this one, if any.
    pub(super) async fn test_lock(
        &self,
        context: &RequestContext,
        number: INodeNo,
        lock: Lock,
    ) -> Result<Option<LockResponse>> {
        let file = self.file(number);
        let testing = async {
            drop(self.locks.turn(file).await);
            self.locks.test_after_closes(file, lock).await
        };
        let found = self.answer(context, testing).await?.map_err(no_lock)?;
        let kind = match found.kind {
            LockKind::Free => return Ok(None),
            LockKind::Shared => LockType::Read,
            LockKind::Exclusive => LockType::Write,
        };
        Ok(Some(LockResponse::new(found.place.from, found.place.to, kind, found.process)))
    }

    /// Acquires, converts or releases a lock.
    pub(super) async fn lock(
        &self,
        context: &RequestContext,
        (number, id): (INodeNo, FileHandle),
        lock: Lock,
        non_blocking: bool,
    ) -> Result<()> {
        let (handle, file, thread) = (self.handle(id)?, self.file(number), context.pid());
        let owner = Owner { file, id: lock.owner, whole: lock.place.whole };
        let mut sent = Ok(());
        // Flush first if this call may let other clients acquire the lock.
        if lock.kind == LockKind::Free
            || self.locks.has(owner) && (lock.kind == LockKind::Shared || owner.whole)
        {
            let open = handle.file.clone();
            sent = self.on_file(context, Box::pin(async move { open.send_or_give_up(thread).await })).await;
            sent = self.after_sending(number.0, sent).map_err(io_errno);
        }
        if sent == Err(Errno::EINTR) || sent.is_err() && lock.kind != LockKind::Free {
            return sent;
        }
        let (mut pause, mut is_retry) = (MIN_RETRY_INTERVAL, false);
        loop {
            let trying = try_lock(self.files.clone(), self.locks.clone(), (file, id.0), lock.clone());
            match self.run_to_completion(context, Box::pin(trying)).await?.map_err(no_lock)? {
                true => break,
                false if non_blocking => {
                    let testing = self.locks.test_after_closes(file, lock.clone());
                    if is_retry
                        || self.answer(context, testing).await?.map_err(no_lock)?.kind != LockKind::Free
                    {
                        return Err(Errno::EAGAIN);
                    }
                    is_retry = true;
                }
                // Any signal interrupts this wait, as on a local disk. No request is in flight that could
                // still grant the lock.
                false => self.pause_lock_wait(context, pause).await?,
            }
            pause = (pause * 2).min(MAX_RETRY_INTERVAL);
        }
        if lock.kind != LockKind::Free {
            // The page cache may predate what other clients wrote under their locks.
            let seen = self.look(context, number, Some(id)).await?;
            self.tell(number.0, seen, true).await;
        }
        sent
    }
}
