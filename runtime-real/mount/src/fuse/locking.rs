//! `flock` and `fcntl` locks. Acquiring a lock makes earlier writes by other clients visible, and releasing
//! one first flushes all writes.

use std::time::Duration;

use cairn_client::ClientError;
use cairn_core_mount::write_path::{FileCall, Reply};
use cairn_core_types::message::{Lock, LockKind};
use fuser::asynchronous::{LockResponse, RequestContext, Result};
use fuser::{Errno, FileHandle, INodeNo, LockType};

use super::FileSystem;
use super::errno::io_errno;
use super::pages::Occasion;
use crate::locked;
use crate::locks::{Owner, is_liveness_lock};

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
fn lock_errno(error: ClientError) -> Errno {
    tracing::warn!("lock request failed: {error}");
    Errno::ENOLCK
}

impl FileSystem {
    /// Returns the lock that conflicts with this one, if any.
    pub(super) async fn test_lock(
        &self,
        context: &RequestContext,
        number: INodeNo,
        lock: Lock,
    ) -> Result<Option<LockResponse>> {
        let file = self.file(number);
        let testing = async {
            drop(self.locks.lock_file(file).await);
            self.locks.test_after_closes(file, lock).await
        };
        let found = self.await_result(context, testing).await?.map_err(lock_errno)?;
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
        number: INodeNo,
        id: FileHandle,
        lock: Lock,
        non_blocking: bool,
    ) -> Result<()> {
        let target = self.handle(id)?.target(context.pid());
        let file = self.file(number);
        let (mut pause, mut is_retry) = (MIN_RETRY_INTERVAL, false);
        let name = locked(&self.nodes).place(number.0).map(|(_, name)| name);
        let shared_memory = name.filter(|name| is_liveness_lock(name, &lock));
        loop {
            let attempt = async {
                let mut _held_guard = None;
                // An unlock must reach the write path even if the caller stops waiting.
                if lock.kind != LockKind::Free {
                    let file_guard = self.locks.lock_file(file).await;
                    if let Some(name) = &shared_memory {
                        if self.locks.joins_another_mount(file, name, &lock) {
                            return Ok(None);
                        }
                        _held_guard = Some(file_guard);
                    }
                    self.locks.record_use(id.0, Owner::of(file, &lock));
                }
                self.writes.call(target, FileCall::Lock(lock.clone())).await.map(Some)
            };
            let reply = self.await_result(context, attempt).await?.transpose().ok_or(Errno::ENOLCK)?;
            match self.with_errno(reply).await.map_err(io_errno)? {
                Reply::Done | Reply::ShortWrite(_) => break,
                Reply::LockFailed(error) => return Err(lock_errno(error)),
                Reply::Conflict if non_blocking => {
                    let testing = self.locks.test_after_closes(file, lock.clone());
                    if is_retry
                        || self.await_result(context, testing).await?.map_err(lock_errno)?.kind
                            != LockKind::Free
                    {
                        return Err(Errno::EAGAIN);
                    }
                    is_retry = true;
                }
                // Any signal interrupts this wait, as on a local disk. No request is in flight that could
                // still grant the lock.
                Reply::Conflict => self.pause_lock_wait(context, pause).await?,
            }
            pause = (pause * 2).min(MAX_RETRY_INTERVAL);
        }
        if lock.kind != LockKind::Free {
            // The page cache may predate what other clients wrote under their locks.
            let seen = self.fetch_attributes(context, number, Some(id)).await?;
            self.caches().refresh(number.0, seen, Occasion::Lock).await;
        }
        Ok(())
    }
}
