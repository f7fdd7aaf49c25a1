//! Holds files open and locks them, as a mount does. Each user has one lease, which the session keeps
//! renewing.

use cairn_core::client::Caller;
use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::FileId;
use cairn_core::message::{Hold, LockKind, MasterReply, MasterRequest, StorageOptions};

use super::changes::Sent;
use super::{Checked, Library, Stop, Workspace, violation};
use crate::file_system::environment::Failure;
use crate::file_system::model::{NodeId, State, is_handle, lock_of};
use crate::file_system::{Attempt, Call, identity};
use crate::perform::{RequestResult, master, status, unexpected};

/// A file that nothing retains any more.
#[derive(Clone, Copy, Debug)]
pub struct Released {
    pub file: FileId,
    /// Whether it never had a name. The master retains such a file for a minute in any case.
    pub is_unnamed: bool,
}

/// Starts a lease, and returns the pack that represents it.
pub async fn begin_lease(client: &impl Caller) -> RequestResult<FileId> {
    match master(client, MasterRequest::BeginPack { options: StorageOptions::default() }).await? {
        MasterReply::Pack(pack) => Ok(pack.file),
        other => Err(unexpected("BeginPack", &other)),
    }
}

/// Renews a lease, takes and releases holds, and returns the files that could not be held.
pub async fn hold_files(
    client: &impl Caller,
    holder: FileId,
    hold: Option<Hold>,
    release: Option<FileId>,
) -> RequestResult<Vec<FileId>> {
    let request =
        MasterRequest::HoldFiles { holder, hold: Vec::from_iter(hold), release: Vec::from_iter(release) };
    match master(client, request).await? {
        MasterReply::Held { refused } => Ok(refused),
        other => Err(unexpected("HoldFiles", &other)),
    }
}

fn has_ended(error: &ClientError) -> bool {
    matches!(error, ClientError::Master(MasterError::UploadGone(_)))
}

/// Classifies the error of a request under a lease. The next renewal notices if that has ended.
fn failure_under_lease(error: ClientError) -> Failure {
    if has_ended(&error) { Failure::NoEffect(error) } else { Failure::of_change(error) }
}

impl Workspace {
    fn holder(&self, user: &str) -> Library {
        Library { identity: Some(identity(user)), ..self.root() }
    }

    pub(super) async fn begin_lease(&mut self, attempt: &Attempt) -> Checked {
        if !self.leases.contains_key(&attempt.user) {
            let lease = begin_lease(&self.library(attempt)).await.map_err(Stop::Failed)?;
            self.leases.insert(attempt.user.clone(), lease);
        }
        Ok(())
    }

    pub(super) async fn renew_leases(&mut self) -> Checked {
        for (user, lease) in self.leases.clone() {
            if hold_files(&self.holder(&user), lease, None, None).await.is_err() {
                self.end_lease(&user).await?;
            }
        }
        Ok(())
    }

    /// An expired lease never returns, so a logged renewal proves that it has lasted all along.
    pub(super) async fn has_expired_lease(&self) -> bool {
        for (user, lease) in &self.leases {
            if hold_files(&self.holder(user), *lease, None, None).await.is_err() {
                return true;
            }
        }
        false
    }

    pub(super) async fn end_lease(&mut self, user: &str) -> Checked {
        let Some(&pack) = self.leases.get(user) else { return Ok(()) };
        match master(&self.holder(user), MasterRequest::EndPack { pack }).await {
            Err(error) if !has_ended(&error) => Err(Stop::Abandon(error)),
            _ => {
                self.forget_lease(user);
                Ok(())
            }
        }
    }

    pub(super) async fn end_all_leases(&mut self) -> Checked {
        for user in Vec::from_iter(self.leases.keys().cloned()) {
            self.end_lease(&user).await?;
        }
        Ok(())
    }

    /// Stops renewing the leases, so that they expire.
    pub(super) fn without_leases(mut self) -> Workspace {
        Vec::from_iter(self.leases.keys().cloned()).iter().for_each(|user| self.forget_lease(user));
        self
    }

    fn forget_lease(&mut self, user: &str) {
        self.leases.remove(user);
        let states = || self.possible.iter().chain([&self.state]);
        let held: Vec<NodeId> =
            states().flat_map(|state| state.leases.holds().map(|(file, _)| file)).collect();
        held.into_iter().for_each(|file| self.forget_hold(user, file));
        self.possible.iter_mut().chain([&mut self.state]).for_each(|state| state.release_locks(user));
    }

    fn forget_hold(&mut self, user: &str, node: NodeId) {
        for state in &mut self.possible {
            state.release(user, node);
        }
        // Which files are freed depends on a change that is in doubt.
        if self.state.release(user, node) && self.possible.is_empty() {
            let is_unnamed = self.state.is_unnamed(node);
            self.released.extend(self.learned.id_of(node).map(|file| Released { file, is_unnamed }));
        }
    }

    async fn take_hold(&self, attempt: &Attempt, hold: Hold) -> Sent {
        let held = hold_files(&self.library(attempt), self.leases[&attempt.user], Some(hold), None).await;
        match &held.map_err(failure_under_lease)?[..] {
            [] => Ok(None),
            _ => Err(Failure::Refused(MasterError::InvalidArgument("the file cannot be held".into()))),
        }
    }

    pub(super) async fn hold(&mut self, attempt: &Attempt, path: &str, is_read_only: bool) -> Sent {
        let file = self.status_of(path).await?.node;
        self.state
            .id(path)
            .into_iter()
            .try_for_each(|node| self.learned.check_id(node, file))
            .map_err(Failure::Violation)?;
        self.take_hold(attempt, Hold { file, is_writable: !is_read_only }).await
    }

    pub(super) async fn make_unnamed(
        &mut self,
        attempt: &Attempt,
        request: MasterRequest,
        after: Option<&State>,
    ) -> Sent {
        // Without a hold, such a file is invisible.
        let file =
            status(&self.library(attempt), "MakeUnnamed", request).await.map_err(Failure::of_read)?.node;
        match self.take_hold(attempt, Hold { file, is_writable: true }).await {
            // A master whose clock jumps may have freed it already.
            Err(Failure::Refused(error)) if self.environment.now().is_none() => {
                return Err(Failure::NoEffect(error.into()));
            }
            held => held?,
        };
        let node = after.and_then(|after| after.leases.holds().map(|(node, _)| node).max());
        node.into_iter()
            .try_for_each(|node| self.learned.check_id(node, file))
            .map_err(Failure::Violation)?;
        Ok(None)
    }

    pub(super) async fn read_held(&mut self, attempt: &Attempt, handle: &str, releases: bool) -> Checked {
        let Some(node) = self.state.id(handle).filter(|_| is_handle(handle)) else { return Ok(()) };
        self.read_by_id(attempt, handle).await?;
        let Some((&holder, file)) =
            self.leases.get(&attempt.user).zip(self.learned.id_of(node)).filter(|_| releases)
        else {
            return Ok(());
        };
        match hold_files(&self.library(attempt), holder, None, Some(file)).await {
            Ok(refused) if !refused.is_empty() => return violation(handle, "its release was refused"),
            Ok(_) => self.forget_hold(&attempt.user, node),
            // The release may arrive late, and end a new hold on the same file.
            Err(_) => self.end_lease(&attempt.user).await?,
        }
        Ok(())
    }

    /// Asks whether a lock conflicts, and then tries to set it.
    pub(super) async fn lock(&self, attempt: &Attempt) -> Sent {
        let Call::Lock { file: path, owner, is_exclusive, range } = &attempt.call else {
            unreachable!("it is a lock")
        };
        let user = &self.library(attempt);
        let holder = self.leases[&attempt.user];
        let file = self.status_of(path).await?.node;
        let lock = lock_of(*owner, *is_exclusive, *range);
        let expected = self
            .state
            .id(path)
            .is_some_and(|node| self.state.leases.has_conflict(&attempt.user, node, &lock));
        match master(user, MasterRequest::TestLock { holder, file, lock: lock.clone() }).await {
            Ok(MasterReply::Lock(found)) if (found.kind != LockKind::Free) == expected => {}
            Ok(other) => return Err(Failure::Violation(format!("a test of the lock has found {other}"))),
            Err(error) => return Err(Failure::NoEffect(error)),
        }
        let request = if attempt.variant.is_multiple_of(2) || lock.kind == LockKind::Free {
            MasterRequest::SetLock { holder, file, lock }
        } else {
            MasterRequest::AcquireLock { holder, file, lock, waiter: 0, waited_ms: 0 }
        };
        master(user, request).await.map(|_| None).map_err(failure_under_lease)
    }
}
