//! Translates `flock` and `fcntl` locks for the [sequences of `core`](LockRuntime).

use std::ops::DerefMut;
use std::pin::Pin;
use std::sync::atomic::Ordering;

use cairn_client::{ClientError, Cluster, FileId};
use cairn_core_mount::calls::{self, Failure, LockHandles, LockJob, LockOutcome, LockRuntime, Response};
use cairn_core_mount::write_path::Reply;
use cairn_core_types::message::{Lock, LockKind};
use fuser::asynchronous::{LockResponse, RequestContext, Result};
use fuser::{Errno, FileHandle, INodeNo, LockType};

use super::FileSystem;
use super::errno::{errno_of, io_errno};
use crate::{locked, mappings};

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
        id: FileHandle,
        lock: Lock,
    ) -> Result<Option<LockResponse>> {
        let handle = self.handle(id)?;
        let found =
            self.call(context).find_conflict(&handle, lock).await.map_err(errno_of)?.map_err(lock_errno)?;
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
        let handle = self.handle(id)?;
        let waiter = (!non_blocking).then_some(context.request_id().0);
        match self.call(context).lock(&handle, lock, waiter).await.map_err(errno_of).map_err(io_errno)? {
            LockOutcome::Done => Ok(()),
            LockOutcome::Conflict => Err(Errno::EAGAIN),
            LockOutcome::Failed(error) => Err(lock_errno(error)),
            LockOutcome::SharedMemory => {
                if self.locks.last_refused.swap(number.0, Ordering::Relaxed) != number.0 {
                    let name = locked(&self.nodes).place(number.0).map(|(_, name)| name).unwrap_or_default();
                    tracing::warn!(
                        "{name:?} is the shared memory of a database that is open on another mount; \
                         close it there, or retry in 30 seconds if that mount has crashed"
                    );
                }
                Err(Errno::ENOLCK)
            }
        }
    }
}

impl LockRuntime for FileSystem {
    fn lock_handles(&self) -> impl DerefMut<Target = LockHandles> {
        locked(&self.locks.handles)
    }

    fn order_lock_calls(&self, file: FileId) -> impl Future<Output = impl Send> + Send {
        self.locks.mutexes.take(file.0)
    }

    fn own_client(&self) -> Cluster {
        self.masters.cluster.clone()
    }

    async fn has_mapping(&self, thread: u32, number: u64) -> Option<bool> {
        let device = self.device.get().cloned();
        tokio::task::spawn_blocking(move || mappings::has_mapping(thread, device.as_deref(), number))
            .await
            .ok()?
    }

    async fn wait_for_lock<T: Send>(
        &self,
        context: &RequestContext,
        step: impl Future<Output = T> + Send,
    ) -> calls::Result<T> {
        let result = tokio::select! {
            biased;
            () = self.until_interrupted(context) => return Err(Failure::Interrupted),
            result = step => result,
        };
        if !self.park_lock_wait(context) {
            return Ok(result);
        }
        self.until_interrupted(context).await;
        Err(Failure::Interrupted)
    }

    fn start_lock_job(&self, job: LockJob) -> Pin<Box<dyn Future<Output = Response<Reply>> + Send>> {
        let file_system = self.this.upgrade();
        let task =
            tokio::spawn(
                async move { file_system.ok_or(ClientError::Closed)?.caches().run_lock_job(job).await },
            );
        Box::pin(async { task.await.unwrap_or(Err(ClientError::Closed)) })
    }
}
