//! The open handles that were used for locking.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use cairn_core_types::id::FileId;

use super::close_notices::PlacedNotice;
use super::shared_memory::Probe;
use crate::Owner;
use crate::write_path::Target;

/// What was done with locks through one handle.
#[derive(Debug, Default)]
pub(super) struct HandleLocks {
    pub(super) owners: BTreeSet<Owner>,
    /// Dropping it withdraws the notice.
    pub(super) notice: Option<PlacedNotice>,
    pub(super) has_locked: bool,
    pub(super) probe: Option<Probe>,
}

/// The open handles that were used for locking, by file.
#[derive(Debug, Default)]
pub struct LockHandles {
    handles: BTreeMap<(FileId, u64), HandleLocks>,
    /// The number of close notices so far, and of those that the master may still have.
    pub(super) notices: u64,
    pub(super) open_notices: usize,
}

impl LockHandles {
    pub(super) fn get(&mut self, target: Target) -> Option<&mut HandleLocks> {
        self.handles.get_mut(&(target.file, target.handle))
    }

    pub(super) fn get_or_insert(&mut self, target: Target) -> &mut HandleLocks {
        self.handles.entry((target.file, target.handle)).or_default()
    }

    /// Records that an owner is about to lock through a handle.
    pub(super) fn record_use(&mut self, handle: u64, owner: Owner) {
        self.handles.entry((owner.file, handle)).or_default().owners.insert(owner);
    }

    /// Returns whether any open handle of the file was used for locking.
    pub fn is_used(&self, file: FileId) -> bool {
        self.handles.range((file, 0)..=(file, u64::MAX)).next().is_some()
    }

    /// Forgets a handle whose locks have been released, and withdraws its notice.
    pub fn forget(&mut self, target: Target) {
        self.handles.remove(&(target.file, target.handle));
    }

    /// Removes all handles for a successor, and withdraws their notices. Returns the file, the number and the
    /// owners of each.
    pub fn save(&mut self) -> Vec<(FileId, u64, Vec<Owner>)> {
        let handles = core::mem::take(&mut self.handles).into_iter();
        handles.map(|((file, handle), locks)| (file, handle, locks.owners.into_iter().collect())).collect()
    }

    /// Takes over a predecessor's handles.
    pub fn restore(&mut self, saved: Vec<(FileId, u64, Vec<Owner>)>) {
        for (file, handle, owners) in saved {
            let locks = HandleLocks {
                owners: owners.into_iter().collect(),
                has_locked: true,
                ..HandleLocks::default()
            };
            self.handles.insert((file, handle), locks);
        }
    }

    /// Returns whether the master may still have a close notice of this mount.
    pub fn has_open_notices(&self) -> bool {
        self.open_notices > 0
    }
}
