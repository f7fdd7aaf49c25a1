//! Locks for the whole cluster: the requests for what [`cairn_core::mount::Locks`] remembers.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use cairn_client::{ClientError, Cluster, FileId, MasterError, MasterReply, MasterRequest, Result};
use cairn_core::message::{Lock, LockKind, StorageOptions};
pub(crate) use cairn_core::mount::Owner;
use cairn_core::time::Time;
use tokio::sync::OwnedMutexGuard;

use crate::locked;
use crate::turns::Turns;

/// The master is told so often that this mount lives.
pub(crate) const TELL: Duration = Duration::from_secs(5);

/// All locks that programs of this machine have through the mount.
#[derive(Debug)]
pub(crate) struct Locks {
    cluster: Cluster,
    held: Mutex<cairn_core::mount::Locks>,
    /// When its clock showed zero.
    began: Instant,
    beginning: tokio::sync::Mutex<()>,
    turns: Turns,
}

impl Locks {
    pub(crate) fn new(cluster: Cluster) -> Locks {
        let (held, beginning, turns) = Default::default();
        Locks { cluster, held, began: Instant::now(), beginning, turns }
    }

    fn now(&self) -> Time {
        Time(self.began.elapsed().as_nanos() as u64)
    }

    async fn holder(&self) -> Result<FileId> {
        let known = || locked(&self.held).holder();
        if let Some(holder) = known() {
            return Ok(holder);
        }
        let _one = self.beginning.lock().await;
        if let Some(holder) = known() {
            return Ok(holder);
        }
        let since = self.now();
        let options =
            StorageOptions { durability: cairn_client::Durability::Sync, ..StorageOptions::default() };
        match self.cluster.master(MasterRequest::BeginPack { options }).await? {
            MasterReply::Pack(pack) => {
                locked(&self.held).heard(pack.file, since);
                Ok(pack.file)
            }
            other => unreachable!("{other:?} in answer to BeginPack"),
        }
    }

    /// What is in the way of a lock; with [`LockKind::Free`] nothing is.
    pub(crate) async fn test(&self, file: FileId, lock: Lock) -> Result<Lock> {
        let holder = self.holder().await?;
        match self.cluster.master(MasterRequest::TestLock { holder, file, lock }).await? {
            MasterReply::Lock(lock) => Ok(lock),
            other => unreachable!("{other:?} in answer to TestLock"),
        }
    }

    /// Locks of a file change in turns: a late answer must not undo what was asked for since.
    pub(crate) async fn turn(&self, file: FileId) -> OwnedMutexGuard<()> {
        self.turns.take(file.0).await
    }

    /// With which pack the locks of a file end that programs here have, if they have any.
    pub(crate) fn guard(&self, file: FileId) -> Option<FileId> {
        locked(&self.held).guard(file)
    }

    /// Whether an owner may have any.
    pub(crate) fn has(&self, owner: Owner) -> bool {
        locked(&self.held).has(owner)
    }

    /// Takes a lock through a handle, or lets it go. Returns whether it was free.
    pub(crate) async fn set(&self, file: FileId, handle: u64, lock: Lock) -> Result<bool> {
        if lock.kind == LockKind::Free && !self.has(Owner::of(file, &lock)) {
            return Ok(true);
        }
        let holder = self.holder().await?;
        let had_any = locked(&self.held).asks(file, handle, &lock);
        let was_free =
            match self.cluster.master(MasterRequest::SetLock { holder, file, lock: lock.clone() }).await {
                Ok(_) => true,
                Err(ClientError::Master(MasterError::Taken { .. })) => false,
                Err(error) => return Err(error),
            };
        locked(&self.held).answered(file, &lock, had_any, was_free);
        Ok(was_free)
    }

    /// Lets go of all that an owner has of a file.
    pub(crate) async fn free(&self, owner: Owner) -> Result<()> {
        self.set(owner.file, 0, owner.free()).await.map(drop)
    }

    /// A handle is gone. Returns the owners who have locked through no other one.
    pub(crate) fn orphans(&self, file: FileId, handle: u64) -> Vec<Owner> {
        locked(&self.held).orphans(file, handle)
    }

    /// Tells the master that this mount lives. Returns the files whose locks have ended.
    pub(crate) async fn tell(&self) -> Vec<u64> {
        let sign = {
            let held = locked(&self.held);
            held.holder().zip(held.sign_of_life())
        };
        let Some((holder, (request, until))) = sign else { return Vec::new() };
        let asked = self.now();
        let left = Duration::from_nanos(until.since(asked).0);
        let is_lost = match tokio::time::timeout(left, self.cluster.master(request)).await {
            Ok(Ok(_)) => {
                locked(&self.held).heard(holder, asked);
                false
            }
            // It has ended, or nobody can tell.
            Ok(Err(ClientError::Master(MasterError::UploadGone(_)))) | Err(_) => true,
            Ok(Err(_)) => self.now() >= until,
        };
        if is_lost { locked(&self.held).end().into_iter().map(|file| file.0).collect() } else { Vec::new() }
    }
}
