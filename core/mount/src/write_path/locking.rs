//! Sends lock requests, and keeps alive the session that holds the mount's locks at the master.

use alloc::vec;

use super::calls::{Progress, Step, Task};
use super::inode::Inode;
use super::{FileCall, PageCopies, Reply, Requester, SavedPages, TICK_INTERVAL, WritePath};
use crate::locks::{LockDecision, Role};
use crate::{Locks, Owner, SavedLocks};
use cairn_core_client::{ClientRequest, ClientResponse, ClientResult};
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::{Durability, FileId};
use cairn_core_types::message::{Lock, LockKind, MasterReply, MasterRequest, StorageOptions};
use cairn_core_types::time::{Span, Time};

/// After a master has not known `AcquireLock`, the mount does without queues for this long. The masters may
/// then have been upgraded.
const QUEUE_RETRY_INTERVAL: Span = Span::from_ms(60_000);

/// A lock call in the master's queue. The default is a call that does not wait.
#[derive(Clone, Copy, Debug, Default)]
pub struct Waiter {
    /// Identifies the call among those of the mount.
    pub id: u64,
    /// How long it has waited.
    pub waited: Span,
}

#[derive(Debug, Default)]
pub(super) struct Session {
    is_beginning: bool,
    is_renewing: bool,
    /// A keep-alive is unanswered or has failed.
    is_in_doubt: bool,
    /// A session that the master has reported as ended.
    ended: Option<FileId>,
    /// No request is repeated before this time.
    retry_at: Time,
    lacks_queues_until: Time,
}

impl WritePath {
    /// Returns the locks that programs hold.
    pub fn locks(&self) -> &Locks {
        &self.locks
    }

    /// Returns whether the masters are assumed to queue the calls that wait for a lock.
    pub fn has_lock_queues(&self) -> bool {
        self.now >= self.session.lacks_queues_until
    }

    pub(crate) fn set_lock_role(&mut self, owner: Owner, role: Role) {
        self.locks.set_role(owner, role);
    }

    /// Takes over a predecessor's locks, whose session the master has just confirmed.
    pub fn restore_locks(&mut self, saved: SavedLocks) {
        self.locks = Locks::restore(saved, self.now);
        for owner in self.locks.unreleased() {
            let call = self.call(owner.file.into(), FileCall::Lock(owner.free()));
            self.cancel(owner.file, call);
        }
    }

    /// Takes over a predecessor's page copies, after its locks.
    pub fn restore_page_copies(&mut self, saved: SavedPages) {
        self.page_copies = PageCopies::restore(saved, |owner| self.locks.has(owner));
    }

    /// Sends a keep-alive for the session. The runtime calls this every few seconds.
    pub fn renew_locks(&mut self) {
        if !self.session.is_renewing
            && let Some((holder, (request, _))) = self.locks.holder().zip(self.locks.keep_alive_request())
        {
            self.session.is_renewing = true;
            self.session.is_in_doubt = true;
            self.request(Requester::RenewSession(holder), None, ClientRequest::Master(request));
        }
    }

    pub(super) fn on_session_renewed(&mut self, holder: FileId, sent: Time, result: ClientResult) {
        self.session.is_renewing = false;
        match result {
            _ if self.locks.holder() != Some(holder) => {}
            Ok(_) => {
                self.session.is_in_doubt = false;
                self.locks.on_holder_confirmed(holder, sent);
            }
            Err(ClientError::Master(MasterError::UploadGone(_))) => self.session.ended = Some(holder),
            Err(_) => {}
        }
    }

    /// Ends the locks if the master has expired them, or may have. Their descriptors fail, but the buffers
    /// stay: a master that was down has kept the session, and takes the data.
    pub(super) fn check_session(&mut self) {
        let Some((holder, (_, deadline))) = self.locks.holder().zip(self.locks.keep_alive_request()) else {
            return;
        };
        let has_ended =
            self.session.ended == Some(holder) || self.session.is_in_doubt && self.now >= deadline;
        if !has_ended {
            return;
        }
        self.session.is_in_doubt = false;
        self.page_copies.locked.retain(|_| false);
        for file in self.locks.end() {
            self.update(file, |_, inode| {
                inode.invalidate_descriptors();
                if !inode.buffer.is_empty() {
                    inode.expired_session.get_or_insert(holder);
                }
            });
        }
    }

    /// Returns the session, or begins one and lets the calls of `file` continue afterwards.
    pub(super) fn session_for(&mut self, file: FileId) -> Option<FileId> {
        if self.locks.holder().is_none() {
            self.blocked.insert(file);
            if self.now >= self.session.retry_at && !core::mem::replace(&mut self.session.is_beginning, true)
            {
                let options = StorageOptions { durability: Durability::Sync, ..StorageOptions::default() };
                self.request(
                    Requester::BeginSession,
                    None,
                    ClientRequest::Master(MasterRequest::BeginPack { options }),
                );
            }
        }
        self.locks.holder()
    }

    pub(super) fn on_session_begun(&mut self, sent: Time, result: ClientResult) {
        self.session.is_beginning = false;
        match result {
            Ok(ClientResponse::Master(MasterReply::Pack(pack))) => {
                self.locks.on_holder_confirmed(pack.file, sent)
            }
            _ => self.session.retry_at = self.now + TICK_INTERVAL,
        }
    }

    pub(super) fn send_lock(
        &mut self,
        inode: &Inode,
        task: &mut Task,
        lock: &Lock,
        had_locks: &mut bool,
    ) -> Progress {
        // Requests keep their order, so that a delayed unlock cannot undo a later lock. Other owners do not
        // wait behind a failed flush.
        let file = inode.file;
        let precedes =
            |earlier: &Lock| inode.failure.is_none() || Owner::of(file, earlier) == Owner::of(file, lock);
        let is_ahead = |other: &Task| other.id < task.id && other.lock_requests().any(precedes);
        if inode.tasks.iter().any(is_ahead) || self.now < self.session.retry_at {
            return Progress::Waiting;
        }
        if lock.kind == LockKind::Free && !self.locks.has(Owner::of(file, lock)) {
            return Progress::Done;
        }
        let Some(holder) = self.session_for(file) else { return Progress::Waiting };
        *had_locks = self.locks.on_request(file, task.target.handle, lock);
        self.page_copies.locked.on_request(file, lock);
        task.waiter = task.waiter.filter(|_| lock.kind != LockKind::Free && self.has_lock_queues());
        let lock = lock.clone();
        let request = match task.waiter {
            Some(Waiter { id, waited }) => {
                MasterRequest::AcquireLock { holder, file, lock, waiter: id, waited_ms: waited.as_ms() }
            }
            None => MasterRequest::SetLock { holder, file, lock },
        };
        self.request(Requester::Task(file, task.id), None, ClientRequest::Master(request));
        Progress::Sent
    }

    pub(super) fn on_lock_response(
        &mut self,
        task: &mut Task,
        lock: Lock,
        had_locks: bool,
        result: ClientResult,
    ) {
        let file = task.target.file;
        let reply = match result {
            Ok(_) => {
                self.page_copies.locked.on_granted(file, &lock);
                return self.locks.on_response(file, &lock, had_locks, LockDecision::Granted);
            }
            Err(ClientError::Master(MasterError::Taken { .. })) => {
                self.locks.on_response(file, &lock, had_locks, LockDecision::Denied);
                // As on a local disk, a failed `flock` conversion releases the old lock. Otherwise two
                // holders of a shared lock would deadlock upgrading it.
                if lock.place.whole && lock.kind != LockKind::Free {
                    task.prepend(vec![Step::SetLock {
                        lock: Owner::of(file, &lock).free(),
                        had_locks: true,
                    }]);
                }
                Reply::Conflict
            }
            Err(ClientError::Master(MasterError::Protocol(_))) if task.waiter.is_some() => {
                self.session.lacks_queues_until = self.now + QUEUE_RETRY_INTERVAL;
                self.locks.on_response(file, &lock, had_locks, LockDecision::Denied);
                return task.prepend(vec![Step::SetLock { lock, had_locks: false }]);
            }
            // The program cannot repeat the unlock of a closed file.
            Err(error @ ClientError::Timeout(_)) if lock.kind == LockKind::Free => {
                self.session.retry_at = self.now + TICK_INTERVAL;
                task.prepend(vec![Step::SetLock { lock, had_locks }]);
                return self.reply(task, Ok(Reply::LockFailed(error)));
            }
            Err(error) => {
                if let ClientError::Master(MasterError::UploadGone(session)) = &error {
                    self.session.ended = Some(FileId(session.0));
                    self.locks.on_response(file, &lock, had_locks, LockDecision::Denied);
                }
                Reply::LockFailed(error)
            }
        };
        task.reply = task.reply.take().and(Some(reply));
    }
}
