//! Cluster-wide file locks: sends the requests for the state that [`cairn_core::mount::Locks`] tracks.

mod close_notices;
mod saved;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cairn_client::{ClientError, Cluster, FileId, MasterError, MasterReply, MasterRequest, Result};
use cairn_core::message::{Lock, LockKind, StorageOptions};
pub(crate) use cairn_core::mount::Owner;
use cairn_core::time::Time;
use tokio::sync::OwnedMutexGuard;

use crate::file_mutex::Turns;
use crate::locked;
use close_notices::HandleLocks;

/// How often the mount sends a keep-alive for its locks.
pub(crate) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// All locks that local applications hold through the mount.
#[derive(Debug)]
pub(crate) struct Locks {
    cluster: Cluster,
    held: Mutex<cairn_core::mount::Locks>,
    /// The zero point of the clock used for `held`.
    began: Instant,
    beginning: tokio::sync::Mutex<()>,
    turns: Turns,
    /// The open handles that were used for locking, by file.
    handles: Mutex<BTreeMap<(FileId, u64), HandleLocks>>,
    /// The number of close notices so far.
    notices: AtomicU64,
    /// Held for reading until a close notice is removed from the master.
    open_notices: Arc<tokio::sync::RwLock<()>>,
}

/// Begins a pack that serves as a session: the master releases its locks or holds when it ends.
pub(crate) async fn begin_holder(cluster: &Cluster) -> Result<FileId> {
    let options = StorageOptions { durability: cairn_client::Durability::Sync, ..StorageOptions::default() };
    match cluster.master(MasterRequest::BeginPack { options }).await? {
        MasterReply::Pack(pack) => Ok(pack.file),
        other => unreachable!("unexpected response to BeginPack: {other:?}"),
    }
}

impl Locks {
    pub(crate) fn new(cluster: Cluster) -> Locks {
        let (held, beginning, turns, handles, notices, open_notices) = Default::default();
        Locks { cluster, held, began: Instant::now(), beginning, turns, handles, notices, open_notices }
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
        let holder = begin_holder(&self.cluster).await?;
        locked(&self.held).heard(holder, since);
        Ok(holder)
    }

    /// Returns the conflicting lock, or one of kind [`LockKind::Free`] if there is none.
    async fn test(&self, file: FileId, lock: Lock) -> Result<Lock> {
        let holder = self.holder().await?;
        match self.cluster.master(MasterRequest::TestLock { holder, file, lock }).await? {
            MasterReply::Lock(lock) => Ok(lock),
            other => unreachable!("unexpected response to TestLock: {other:?}"),
        }
    }

    /// Serializes the lock operations on a file, so that a late response cannot undo a newer request.
    pub(crate) async fn turn(&self, file: FileId) -> OwnedMutexGuard<()> {
        self.turns.take(file.0).await
    }

    /// Returns the holder of the locks if local applications have any on this file.
    pub(crate) fn guard(&self, file: FileId) -> Option<FileId> {
        locked(&self.held).guard(file)
    }

    /// Returns whether an owner may hold locks.
    pub(crate) fn has(&self, owner: Owner) -> bool {
        locked(&self.held).has(owner)
    }

    /// Acquires or releases a lock through a handle. Returns false if another lock conflicts.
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

    /// Releases all of an owner's locks on a file.
    pub(crate) async fn free(&self, owner: Owner) -> Result<()> {
        self.set(owner.file, 0, owner.free()).await.map(drop)
    }

    /// Removes a closed handle, and returns the owners that locked through no other one.
    pub(crate) fn orphans(&self, file: FileId, handle: u64) -> Vec<Owner> {
        locked(&self.held).orphans(file, handle)
    }

    /// Sends a keep-alive to the master. Returns the files whose locks were lost.
    pub(crate) async fn tell(&self) -> Vec<u64> {
        let sign = {
            let held = locked(&self.held);
            held.holder().zip(held.keep_alive_request())
        };
        let Some((holder, (request, until))) = sign else { return Vec::new() };
        let asked = self.now();
        let left = Duration::from_nanos(until.since(asked).0);
        let is_lost = match tokio::time::timeout(left, self.cluster.master(request)).await {
            Ok(Ok(_)) => {
                locked(&self.held).heard(holder, asked);
                false
            }
            // The holder has ended, or its state is unknown.
            Ok(Err(ClientError::Master(MasterError::UploadGone(_)))) | Err(_) => true,
            Ok(Err(_)) => self.now() >= until,
        };
        if is_lost { locked(&self.held).end().into_iter().map(|file| file.0).collect() } else { Vec::new() }
    }
}
