//! `flock` and `fcntl` locks. Acquiring a lock makes what other clients have written to the file visible, and
//! releasing one first stores what this host has written, also through mappings. Design:
//! `docs/internals/locks.md`.

mod close_notices;
mod handles;
mod shared_memory;
mod waiting;

use alloc::boxed::Box;
use alloc::sync::Arc;
use core::ops::DerefMut;
use core::pin::Pin;

use cairn_core_types::error::ClientError;
use cairn_core_types::id::FileId;
use cairn_core_types::message::{Lock, LockKind, MasterReply, MasterRequest};
use cairn_core_types::time::Span;

pub use self::close_notices::CloseNotice;
pub use self::handles::LockHandles;
use self::waiting::Wait;
use super::{Caches, Call, Failure, Occasion, OpenHandle, Response, Result, Runtime, unexpected};
use crate::Owner;
use crate::locks::covers_file;
use crate::write_path::{FileCall, Reply, Target, Waiter};

/// How long a non-blocking call waits for the outcome of a reservation. The master ends an unused one sooner.
const RESERVATION_TIMEOUT: Span = Span::from_ms(3_000);
/// The first and the maximum interval between its requests meanwhile.
const RESERVATION_POLL_INTERVAL: (Span, Span) = (Span::from_ms(2), Span::from_ms(100));

/// What the lock sequences need beyond a [`Runtime`].
pub trait LockRuntime: Runtime {
    /// Locks the table of handles that were used for locking.
    fn lock_handles(&self) -> impl DerefMut<Target = LockHandles>;
    /// Waits for earlier lock calls and close notices of a file, in order, and returns a guard that excludes
    /// later ones.
    fn order_lock_calls(&self, file: FileId) -> impl Future<Output = impl Send> + Send;
    /// Returns the client with the mount's own identity, which owns its locks.
    fn own_client(&self) -> Self::Client;
    /// Returns whether a thread's process has a writable shared mapping of an inode, or `None` if the mount
    /// cannot see that.
    fn has_mapping(&self, thread: u32, number: u64) -> impl Future<Output = Option<bool>> + Send;
    /// Waits for a step of a blocked call. Any signal interrupts it. During a handover it does not return,
    /// because the successor repeats the call.
    fn wait_for_lock<T: Send>(
        &self,
        context: &Self::Context,
        step: impl Future<Output = T> + Send,
    ) -> impl Future<Output = Result<T>> + Send;
    /// Starts [`Caches::run_lock_job`]. It runs to its end even if the result is dropped.
    fn start_lock_job(&self, job: LockJob) -> Pin<Box<dyn Future<Output = Response<Reply>> + Send>>;
}

/// Work that must not end with the program that has asked for it.
#[derive(Debug)]
pub enum LockJob {
    /// Stores the file's data, and then releases a lock.
    Unlock(Target, Lock),
    /// Tells other hosts that a handle's locks may be about to end.
    AnnounceClose(Target),
    /// Removes that notice when it has served its purpose.
    Withdraw(CloseNotice),
}

/// The result of a lock call whose data caused no error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LockOutcome {
    /// The lock is acquired, converted or released.
    Done,
    /// A call that does not wait has met another owner's lock.
    Conflict,
    /// The file is the shared memory of programs on another mount.
    SharedMemory,
    /// The master has not answered, or has rejected the request.
    Failed(ClientError),
}

impl From<Reply> for LockOutcome {
    fn from(reply: Reply) -> LockOutcome {
        match reply {
            Reply::Done | Reply::ShortWrite(_) => LockOutcome::Done,
            Reply::Conflict => LockOutcome::Conflict,
            Reply::LockFailed(error) => LockOutcome::Failed(error),
        }
    }
}

impl<R: LockRuntime> Caches<'_, R> {
    /// Runs a job that [`LockRuntime::start_lock_job`] has started.
    pub async fn run_lock_job(&self, job: LockJob) -> Response<Reply> {
        match job {
            LockJob::Unlock(target, lock) => return self.unlock(target, lock).await,
            LockJob::AnnounceClose(target) => self.announce_close(target).await,
            LockJob::Withdraw(notice) => self.withdraw(notice).await,
        }
        Ok(Reply::Done)
    }

    /// Releases the locks of a handle whose last descriptor and last mapping are gone. The kernel has written
    /// back its pages.
    pub async fn release_locks(&self, target: Target) -> Response<Reply> {
        let _guard = self.0.order_lock_calls(target.file).await;
        let reply = self.0.call_write_path(target, FileCall::Release).await;
        self.0.lock_handles().forget(target);
        reply
    }

    async fn unlock(&self, target: Target, mut lock: Lock) -> Response<Reply> {
        if covers_file(&lock) {
            // The owner's marker of shared memory lies beyond the offsets that programs can name.
            lock.place.to = u64::MAX;
        }
        // The guard keeps a delayed unlock from undoing a later lock.
        let guard = self.0.order_lock_calls(target.file).await;
        let marker = self.leave_shared_memory(target.file, &lock);
        self.write_back_mapped_pages(target, &lock).await;
        let unlocking = self.0.call_write_path(target, FileCall::Lock(lock));
        let unmarking = marker.map(|marker| self.0.call_write_path(target, FileCall::Lock(marker)));
        drop(guard);
        let reply = unlocking.await;
        if let Some(unmarking) = unmarking {
            unmarking.await?;
        }
        reply
    }

    /// Has the kernel pass on the dirty pages of a file, if `lock` may let in a process on another host.
    ///
    /// The kernel reports neither mappings nor dirty pages, and writes them back only when it drops the
    /// file's whole cache. A reader would lose that cache after every transaction, so the end of a shared
    /// lock counts only for a process that has a mapping.
    async fn write_back_mapped_pages(&self, target: Target, lock: &Lock) {
        let number = target.file.0;
        let Some(released) = self.0.query_write_path(|path| path.locks().released_by(target.file, lock))
        else {
            return;
        };
        if released == LockKind::Exclusive {
            self.0.query_write_path(|path| path.page_copies().locked.on_releasing(target.file, lock));
            self.protect_shared_pages(target.file, lock).await;
        }
        let is_empty = self.known(number).is_some_and(|known| known.length == 0);
        if is_empty || !self.may_be_mapped(number) || self.is_confined(Owner::of(target.file, lock)) {
            return;
        }
        if released == LockKind::Exclusive || self.0.has_mapping(target.thread, number).await != Some(false) {
            self.invalidate_pages(number, 0, None).await;
            // Older kernels do not wait for the pages that they had already begun to write back.
            self.0.await_idle_pages(number).await;
        }
    }

    /// Makes sure that the cached pages have copies, if a request leaves an exclusive lock on a part of the
    /// file. Other hosts may then write to other parts of the same pages.
    async fn protect_shared_pages(&self, file: FileId, lock: &Lock) {
        if lock.place.whole || covers_file(lock) || self.is_confined(Owner::of(file, lock)) {
            return;
        }
        self.0.query_write_path(|path| path.page_copies().begin(file));
        if self.0.query_write_path(|path| path.page_copies().has_gaps(file)) {
            self.invalidate_pages(file.0, 0, None).await;
        }
    }

    /// Returns the conflicting lock, or one of kind `Free` if there is none.
    async fn test_lock(&self, file: FileId, lock: Lock) -> Response<Lock> {
        if let Reply::LockFailed(error) = self.0.call_write_path(file.into(), FileCall::BeginSession).await? {
            return Err(error);
        }
        let holder = self.lock_holder().unwrap_or_default();
        self.lock_request(MasterRequest::TestLock { holder, file, lock }).await
    }

    async fn lock_request(&self, request: MasterRequest) -> Response<Lock> {
        match self.0.master(&self.0.own_client(), request).await? {
            MasterReply::Lock(lock) => Ok(lock),
            _ => Err(unexpected()),
        }
    }

    fn lock_holder(&self) -> Option<FileId> {
        self.0.query_write_path(|path| path.locks().holder())
    }

    /// Sends one request for a lock, after the file's earlier lock calls.
    async fn try_lock(&self, target: Target, lock: &Lock, waiter: Waiter) -> Response<Reply> {
        let guard = self.0.order_lock_calls(target.file).await;
        self.0.lock_handles().record_use(target.handle, Owner::of(target.file, lock));
        let locking = self.0.call_write_path(target, FileCall::Acquire(lock.clone(), waiter));
        drop(guard);
        locking.await
    }
}

impl<R: LockRuntime> Call<'_, R> {
    /// Returns the lock that conflicts with this one, or one of kind `Free`.
    pub async fn find_conflict(&self, handle: &R::Handle, lock: Lock) -> Result<Response<Lock>> {
        let caches = self.caches();
        let target = handle.target(self.thread());
        let testing = async {
            drop(self.runtime.order_lock_calls(target.file).await);
            let found = caches.test_after_closes(target.file, &lock).await?;
            if found.kind != LockKind::Free {
                caches.record_probe(target, &lock).await?;
            }
            Ok(found)
        };
        self.runtime.wait(self.context, testing).await
    }

    /// Acquires, converts or releases a lock. A blocking call has a `waiter`: a number other than 0 that no
    /// other call in progress has, and that a successor of this mount repeats.
    pub async fn lock(
        &self,
        handle: &Arc<R::Handle>,
        lock: Lock,
        waiter: Option<u64>,
    ) -> Result<LockOutcome> {
        let caches = self.caches();
        let target = handle.target(self.thread());
        if lock.kind == LockKind::Free {
            return Ok(self
                .wait_for_data(self.runtime.start_lock_job(LockJob::Unlock(target, lock)))
                .await?
                .into());
        }
        let preparing = async {
            let entry = caches.check_shared_memory(target, &lock, waiter.is_some()).await?;
            if entry.is_some() {
                caches.write_back_mapped_pages(target, &lock).await;
            }
            Ok(entry)
        };
        let entry = match self.runtime.wait(self.context, preparing).await? {
            Ok(Some(entry)) => entry,
            Ok(None) => return Ok(LockOutcome::SharedMemory),
            Err(error) => return Ok(LockOutcome::Failed(error)),
        };
        let outcome = match waiter {
            Some(id) => self.lock_in_turn(target, &lock, Wait::new(id, self.runtime.now())).await?,
            None => self.lock_at_once(target, &lock).await?,
        };
        if outcome != LockOutcome::Done {
            return Ok(outcome);
        }
        let outcome =
            match self.runtime.wait(self.context, caches.enter_shared_memory(target, &lock, entry)).await {
                Ok(Ok(true)) => {
                    self.show_earlier_writes(handle, &lock).await?;
                    return Ok(LockOutcome::Done);
                }
                Ok(Ok(false)) => Ok(LockOutcome::SharedMemory),
                Ok(Err(error)) => Ok(LockOutcome::Failed(error)),
                Err(failure) => Err(failure),
            };
        let unlock = LockJob::Unlock(target, Lock { kind: LockKind::Free, ..lock });
        self.wait_for_data(self.runtime.start_lock_job(unlock)).await?;
        outcome
    }

    /// Fails only because of a lock that is held. If the lock is merely reserved for a waiter, that waiter
    /// either takes it in a moment, or has been interrupted and is soon ignored.
    async fn lock_at_once(&self, target: Target, lock: &Lock) -> Result<LockOutcome> {
        let caches = self.caches();
        let deadline = self.runtime.now() + RESERVATION_TIMEOUT;
        let mut pause = Span(0);
        loop {
            let reply = self.wait_for_data(caches.try_lock(target, lock, Waiter::default())).await?;
            if reply != Reply::Conflict {
                return Ok(reply.into());
            }
            let testing = async {
                caches.record_probe(target, lock).await?;
                caches.test_after_closes(target.file, lock).await
            };
            match self.runtime.wait(self.context, testing).await? {
                Ok(found)
                    if found.kind == LockKind::Free
                        && (pause == Span(0) || self.runtime.now() < deadline) => {}
                Ok(_) => return Ok(LockOutcome::Conflict),
                Err(error) => return Ok(LockOutcome::Failed(error)),
            }
            self.runtime.sleep(pause).await;
            pause = (pause + pause).clamp(RESERVATION_POLL_INTERVAL.0, RESERVATION_POLL_INTERVAL.1);
        }
    }

    /// Drops the cached pages that predate what other clients wrote under their locks.
    async fn show_earlier_writes(&self, handle: &Arc<R::Handle>, lock: &Lock) -> Result<()> {
        let caches = self.caches();
        let file = handle.target(0).file;
        if lock.kind == LockKind::Exclusive {
            caches.protect_shared_pages(file, lock).await;
        }
        let seen = self.fetch_attributes(file.0, Some(handle.clone())).await?;
        caches.refresh(file.0, seen, Occasion::Lock).await;
        self.runtime.query_write_path(|path| path.page_copies().locked.on_refreshed(file, lock));
        Ok(())
    }

    /// A process closes one of its descriptors. The kernel has written back the file's mapped pages.
    pub async fn close(&self, handle: &R::Handle, process: u64) -> Result<()> {
        let target = handle.target(self.thread());
        // After a failed flush the locks stay until the data is stored, so other hosts should not expect them
        // to end.
        if self.file_call(target, FileCall::Close { process }).await? != Reply::Done {
            return Err(Failure::Unavailable);
        }
        let is_used = self.runtime.lock_handles().is_used(target.file);
        if is_used {
            self.wait_for_data(self.runtime.start_lock_job(LockJob::AnnounceClose(target))).await?;
        }
        Ok(())
    }
}
