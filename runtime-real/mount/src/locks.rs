//! Locks for the whole cluster. The master keeps them for as long as it hears of this mount; when it may not have heard for too long, files with locks
//! are given up here too, so that nobody writes under a lock that others have by now.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use cairn_client::{ClientError, Cluster, FileId, MasterError, MasterReply, MasterRequest, Result};
use cairn_core::message::{Lock, LockKind, LockPlace, StorageOptions};
use tokio::sync::OwnedMutexGuard;

use crate::locked;
use crate::turns::Turns;

/// The master is told so often that this mount lives.
pub(crate) const TELL: Duration = Duration::from_secs(5);
/// It ends the locks of who is silent for 30 seconds. Here they end before.
const SILENCE: Duration = Duration::from_secs(25);

/// Who has locks of a file: of the whole, or of bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Owner {
    pub(crate) file: FileId,
    pub(crate) id: u64,
    pub(crate) whole: bool,
}

fn owners_of(file: FileId) -> RangeInclusive<Owner> {
    Owner { file, id: 0, whole: false }..=Owner { file, id: u64::MAX, whole: true }
}

#[derive(Debug, Default)]
struct Held {
    /// The pack with which the locks end, and when the master was last asked in a way that it answered.
    holder: Option<(FileId, Instant)>,
    /// Who has taken any, and through which handles.
    locks: BTreeMap<Owner, BTreeSet<u64>>,
}

/// All locks that programs of this machine have through the mount.
#[derive(Debug)]
pub(crate) struct Locks {
    cluster: Cluster,
    held: Mutex<Held>,
    beginning: tokio::sync::Mutex<()>,
    turns: Turns,
}

impl Locks {
    pub(crate) fn new(cluster: Cluster) -> Locks {
        Locks {
            cluster,
            held: Mutex::default(),
            beginning: tokio::sync::Mutex::default(),
            turns: Turns::default(),
        }
    }

    async fn holder(&self) -> Result<FileId> {
        let known = || locked(&self.held).holder.map(|(holder, _)| holder);
        if let Some(holder) = known() {
            return Ok(holder);
        }
        let _one = self.beginning.lock().await;
        if let Some(holder) = known() {
            return Ok(holder);
        }
        let since = Instant::now();
        let options =
            StorageOptions { durability: cairn_client::Durability::Sync, ..StorageOptions::default() };
        match self.cluster.master(MasterRequest::BeginPack { options }).await? {
            MasterReply::Pack(pack) => {
                locked(&self.held).holder = Some((pack.file, since));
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
        let held = locked(&self.held);
        held.holder.map(|(holder, _)| holder).filter(|_| held.locks.range(owners_of(file)).next().is_some())
    }

    /// Whether an owner may have any.
    pub(crate) fn has(&self, owner: Owner) -> bool {
        locked(&self.held).locks.contains_key(&owner)
    }

    /// Takes a lock through a handle, or lets it go. Returns whether it was free.
    pub(crate) async fn set(&self, file: FileId, handle: u64, lock: Lock) -> Result<bool> {
        let owner = Owner { file, id: lock.owner, whole: lock.place.whole };
        let had_any = self.has(owner);
        if lock.kind == LockKind::Free && !had_any {
            return Ok(true);
        }
        let holder = self.holder().await?;
        if lock.kind != LockKind::Free {
            // Before the master is asked: the answer may be lost.
            locked(&self.held).locks.entry(owner).or_default().insert(handle);
        }
        let is_all = lock.kind == LockKind::Free && lock.place.from == 0 && lock.place.to >= i64::MAX as u64;
        let was_free = match self.cluster.master(MasterRequest::SetLock { holder, file, lock }).await {
            Ok(_) => true,
            Err(ClientError::Master(MasterError::Taken { .. })) => false,
            Err(error) => return Err(error),
        };
        if is_all || !was_free && !had_any {
            locked(&self.held).locks.remove(&owner);
        }
        Ok(was_free)
    }

    /// Lets go of all that an owner has of a file.
    pub(crate) async fn free(&self, Owner { file, id, whole }: Owner) -> Result<()> {
        let place = LockPlace { whole, from: 0, to: u64::MAX };
        self.set(file, 0, Lock { owner: id, process: 0, kind: LockKind::Free, place }).await.map(drop)
    }

    /// A handle is gone. Returns the owners who have locked through no other one. A process has let go when it closed it, so these are the open file
    /// itself: the kernel does not tell the two apart.
    pub(crate) fn orphans(&self, file: FileId, handle: u64) -> Vec<Owner> {
        let mut held = locked(&self.held);
        let is_last = |(owner, handles): (&Owner, &mut BTreeSet<u64>)| {
            (handles.remove(&handle) && handles.is_empty()).then_some(*owner)
        };
        held.locks.range_mut(owners_of(file)).filter_map(is_last).collect()
    }

    /// Tells the master that this mount lives. Returns the files whose locks have ended.
    pub(crate) async fn tell(&self) -> Vec<u64> {
        let Some((holder, heard)) = locked(&self.held).holder else { return Vec::new() };
        let asked = Instant::now();
        let request = MasterRequest::TestLock { holder, file: holder, lock: Lock::default() };
        let left = (heard + SILENCE).saturating_duration_since(asked);
        let is_lost = match tokio::time::timeout(left, self.cluster.master(request)).await {
            Ok(Ok(_)) => {
                if let Some((_, heard)) = &mut locked(&self.held).holder {
                    *heard = asked;
                }
                false
            }
            // It has ended, or nobody can tell.
            Ok(Err(ClientError::Master(MasterError::UploadGone(_)))) | Err(_) => true,
            Ok(Err(_)) => heard.elapsed() >= SILENCE,
        };
        if !is_lost {
            return Vec::new();
        }
        let mut held = locked(&self.held);
        held.holder = None;
        std::mem::take(&mut held.locks).into_keys().map(|owner| owner.file.0).collect()
    }
}
