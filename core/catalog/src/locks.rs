//! Cluster-wide file locks, for `flock` and `fcntl`. Locks are logged, so they survive a restart or failover
//! of the master.
//!
//! A lock's *holder* is one of the client's packs, which acts as a session: the client keeps renewing it, and
//! the master releases its locks when it ends.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use super::Catalog;
use super::apply::Plan;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::FileId;
use cairn_core_types::levels;
use cairn_core_types::message::{Identity, Lock, LockKind, MasterReply};

/// The maximum number of locks on one file. Splitting a lock in two can add one more.
const MAX_LOCKS: usize = 10_000;

/// The locks of each locked file, each with the pack that holds it.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(super) struct Locks(BTreeMap<FileId, Vec<(FileId, Lock)>>);

impl Locks {
    fn of(&self, file: FileId) -> &[(FileId, Lock)] {
        self.0.get(&file).map_or(&[], Vec::as_slice)
    }

    fn conflict(&self, file: FileId, holder: FileId, wanted: &Lock) -> Option<Lock> {
        if wanted.kind == LockKind::Free {
            return None;
        }
        let conflicts = |(lock_holder, lock): &&(FileId, Lock)| {
            (*lock_holder, lock.owner) != (holder, wanted.owner)
                && lock.place.overlaps(&wanted.place)
                && (lock.kind == LockKind::Exclusive || wanted.kind == LockKind::Exclusive)
        };
        self.of(file).iter().find(conflicts).map(|(_, lock)| lock.clone())
    }

    pub(super) fn is_locked(&self, file: FileId) -> bool {
        self.0.contains_key(&file)
    }

    pub(super) fn has_holder(&self, holder: FileId) -> bool {
        self.0.values().flatten().any(|(lock_holder, _)| *lock_holder == holder)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Sets `new`, replacing its owner's locks in that range.
    fn set(&mut self, file: FileId, holder: FileId, new: Lock) {
        let mut locks = Vec::new();
        for (lock_holder, lock) in self.of(file) {
            let is_own = (*lock_holder, lock.owner) == (holder, new.owner) && lock.place.overlaps(&new.place);
            let remaining_ranges =
                if is_own { lock.place.without(&new.place) } else { Vec::from([lock.place]) };
            locks.extend(
                remaining_ranges.into_iter().map(|place| (*lock_holder, Lock { place, ..lock.clone() })),
            );
        }
        if new.kind != LockKind::Free {
            locks.push((holder, new));
        }
        match locks.is_empty() {
            true => drop(self.0.remove(&file)),
            false => drop(self.0.insert(file, locks)),
        }
    }

    /// Releases all locks of a holder.
    pub(super) fn end(&mut self, holder: FileId) {
        self.0.retain(|_, locks| {
            locks.retain(|(lock_holder, _)| *lock_holder != holder);
            !locks.is_empty()
        });
    }
}

impl Catalog {
    /// Returns a lock that conflicts with `wanted`, if any.
    pub fn lock_conflict(
        &self,
        identity: &Identity,
        holder: FileId,
        file: FileId,
        wanted: &Lock,
    ) -> Result<Option<Lock>, MasterError> {
        self.pack_of(identity, holder)?;
        Ok(self.locks.conflict(file, holder, wanted))
    }

    pub(super) fn prepare_lock<'a>(
        &self,
        identity: &Identity,
        holder: FileId,
        file: FileId,
        lock: &'a Lock,
    ) -> Result<Plan<'a>, MasterError> {
        if self.lock_conflict(identity, holder, file, lock)?.is_some() {
            return Err(MasterError::Taken { path: format!("a lock of {file}"), term: 0 });
        }
        if lock.kind != LockKind::Free {
            // Databases also lock files that they only read, including files in a snapshot.
            let is_in_snapshot = self.rules.level >= levels::SNAPSHOT_MANAGEMENT
                && self.snapshot_node(identity, file)?.is_some();
            if !is_in_snapshot && self.check_ancestors(identity, file)? && !self.is_unlinked(file) {
                return Err(MasterError::NotFound(format!("{file}")));
            }
            if self.locks.of(file).len() >= MAX_LOCKS {
                let text = format!("{file} has {MAX_LOCKS} locks, and can't have more");
                return Err(MasterError::InvalidArgument(text));
            }
        }
        Ok(Plan::Lock(holder, file, lock))
    }

    pub(super) fn commit_lock(&mut self, holder: FileId, file: FileId, lock: &Lock) -> MasterReply {
        self.locks.set(file, holder, lock.clone());
        MasterReply::Lock(lock.clone())
    }
}
