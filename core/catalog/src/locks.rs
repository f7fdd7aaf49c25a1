//! Cluster-wide file locks, for `flock` and `fcntl`. Locks are logged, so they survive a restart or failover
//! of the master.
//!
//! A lock's *holder* is one of the client's packs, which acts as a session: the client keeps renewing it, and
//! the master releases its locks when it ends.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;
use serde::Deserialize;

use super::Catalog;
use super::apply::Plan;
use super::derived::Derived;
use super::record::Record;
use super::shared_map::SharedMap;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::FileId;
use cairn_core_types::levels;
use cairn_core_types::message::{Identity, Lock, LockKind, MasterReply};

/// The maximum number of locks on one file. Splitting a lock in two can add one more.
const MAX_LOCKS: usize = 10_000;

#[derive(Clone, Debug, Default, Hash, Deserialize)]
pub(super) struct Locks {
    /// The locks of each locked file, each with the pack that holds it.
    by_file: SharedMap<FileId, Vec<(FileId, Lock)>>,
    /// Each holder with each file on which it has a lock.
    #[serde(skip)]
    pub(super) by_holder: Derived<BTreeSet<(FileId, FileId)>>,
}

impl Locks {
    pub(super) fn write(&self, record: &mut Record) {
        record.table(&self.by_file);
    }

    /// Rebuilds the index that a checkpoint does not store.
    pub(super) fn index(&mut self) {
        let held =
            self.by_file.iter().flat_map(|(file, locks)| locks.iter().map(|(holder, _)| (*holder, *file)));
        *self.by_holder = held.collect();
    }

    fn of(&self, file: FileId) -> &[(FileId, Lock)] {
        self.by_file.get(&file).map_or(&[], Vec::as_slice)
    }

    fn first_file_of(&self, holder: FileId) -> Option<FileId> {
        self.by_holder.range((holder, FileId::MIN)..=(holder, FileId::MAX)).next().map(|(_, file)| *file)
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
        self.by_file.contains_key(&file)
    }

    pub(super) fn has_holder(&self, holder: FileId) -> bool {
        self.first_file_of(holder).is_some()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_file.is_empty()
    }

    /// Sets `new`, replacing its owner's locks in that range.
    fn set(&mut self, file: FileId, holder: FileId, new: Lock) {
        let locks = self.by_file.get_or_insert_with(file, Vec::new);
        let is_replaced = |(lock_holder, lock): &(FileId, Lock)| {
            (*lock_holder, lock.owner) == (holder, new.owner) && lock.place.overlaps(&new.place)
        };
        // The order of the locks decides which conflict is reported, so what remains of a lock keeps its
        // position.
        let first = locks.iter().position(is_replaced).unwrap_or(locks.len());
        for old in locks.split_off(first) {
            if is_replaced(&old) {
                let remaining_ranges = old.1.place.without(&new.place).into_iter();
                locks.extend(remaining_ranges.map(|place| (holder, Lock { place, ..old.1.clone() })));
            } else {
                locks.push(old);
            }
        }
        if new.kind != LockKind::Free {
            locks.push((holder, new));
        }
        self.update_index(file, holder);
    }

    /// Releases all locks of a holder.
    pub(super) fn end(&mut self, holder: FileId) {
        while let Some(file) = self.first_file_of(holder) {
            if let Some(locks) = self.by_file.get_mut(&file) {
                locks.retain(|(lock_holder, _)| *lock_holder != holder);
            }
            self.update_index(file, holder);
        }
    }

    /// Follows a change of a holder's locks on a file, and removes the file with its last lock.
    fn update_index(&mut self, file: FileId, holder: FileId) {
        if self.of(file).iter().rev().any(|(lock_holder, _)| *lock_holder == holder) {
            self.by_holder.insert((holder, file))
        } else {
            self.by_holder.remove(&(holder, file))
        };
        if self.of(file).is_empty() {
            self.by_file.remove(&file);
        }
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

    /// Returns the locks on a file, each with the pack that holds it.
    pub fn locks_of(&self, file: FileId) -> &[(FileId, Lock)] {
        self.locks.of(file)
    }

    /// Checks that a caller could lock a file if no other lock conflicted.
    pub fn check_lock_access(
        &self,
        identity: &Identity,
        holder: FileId,
        file: FileId,
    ) -> Result<(), MasterError> {
        self.pack_of(identity, holder)?;
        self.check_lockable(identity, file)
    }

    fn check_lockable(&self, identity: &Identity, file: FileId) -> Result<(), MasterError> {
        // Databases also lock files that they only read, including files in a snapshot.
        let is_in_snapshot =
            self.rules.level >= levels::SNAPSHOT_MANAGEMENT && self.snapshot_node(identity, file)?.is_some();
        if !is_in_snapshot && self.check_ancestors(identity, file)? && !self.is_unlinked(file) {
            return Err(MasterError::NotFound(format!("{file}")));
        }
        Ok(())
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
            self.check_lockable(identity, file)?;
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
