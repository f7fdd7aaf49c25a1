//! The byte ranges on which programs of this mount hold exclusive locks.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;
use serde::{Deserialize, Serialize};

use crate::Owner;
use cairn_core_types::id::FileId;
use cairn_core_types::message::{Lock, LockKind};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum State {
    /// The cached pages may predate the lock, or the master may have released it.
    Unsettled,
    Held,
    /// Held until its pages are written back. It stays apart from its neighbours, which are about to end
    /// there.
    Releasing,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct LockedRange {
    end: u64,
    owner: u64,
    state: State,
}

/// Disjoint ranges, by file and start. `flock` locks are not among them, because they do not exclude another
/// host's lock on a range.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct LockedRanges(BTreeMap<(FileId, u64), LockedRange>);

fn bytes_of(lock: &Lock) -> Range<u64> {
    lock.place.from..lock.place.to.saturating_add(1)
}

impl LockedRanges {
    /// Records that a request is sent to the master.
    pub(crate) fn on_request(&mut self, file: FileId, lock: &Lock) {
        if lock.kind != LockKind::Exclusive {
            self.change(file, lock, |_| Some(State::Unsettled));
        }
    }

    /// Records that the master has carried out a request.
    pub(crate) fn on_granted(&mut self, file: FileId, lock: &Lock) {
        let bytes = bytes_of(lock);
        if lock.kind != LockKind::Exclusive {
            self.change(file, lock, |_| None);
        } else if !lock.place.whole {
            let mut held = self.cut(file, &bytes, |_| true);
            held.retain(|(_, range)| range.owner == lock.owner && range.state == State::Held);
            let range = LockedRange { end: bytes.end, owner: lock.owner, state: State::Unsettled };
            self.put(file, bytes.start, range);
            // What the owner held before stays current.
            for (start, range) in held {
                self.cut(file, &(start..range.end), |_| true);
                self.put(file, start, range);
            }
        }
    }

    /// Records that the kernel has no pages left from before a lock was granted.
    pub(crate) fn on_refreshed(&mut self, file: FileId, lock: &Lock) {
        if lock.kind == LockKind::Exclusive {
            self.change(file, lock, |_| Some(State::Held));
        }
    }

    /// Records that the pages are about to be written back for an unlock or a downgrade.
    pub(crate) fn on_releasing(&mut self, file: FileId, lock: &Lock) {
        self.change(file, lock, |state| Some(if state == State::Held { State::Releasing } else { state }));
    }

    /// Removes the ranges of the owners that have no locks any more.
    pub(crate) fn retain(&mut self, has_locks: impl Fn(Owner) -> bool) {
        self.0.retain(|(file, _), range| has_locks(Owner { file: *file, id: range.owner, whole: false }));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether any of the bytes is locked.
    pub(super) fn touches(&self, file: FileId, bytes: &Range<u64>) -> bool {
        self.overlapping(file, bytes).next().is_some()
    }

    /// Returns whether one lock has all of the bytes.
    pub(super) fn covers(&self, file: FileId, bytes: &Range<u64>) -> bool {
        self.state_of(file, bytes).is_some()
    }

    /// Returns whether, in addition, no other host can have changed them since the kernel read them.
    pub(super) fn is_current(&self, file: FileId, bytes: &Range<u64>) -> bool {
        self.state_of(file, bytes).is_some_and(|state| state != State::Unsettled)
    }

    fn state_of(&self, file: FileId, bytes: &Range<u64>) -> Option<State> {
        let (start, range) = self.overlapping(file, bytes).next()?;
        (start <= bytes.start && bytes.end <= range.end).then_some(range.state)
    }

    fn overlapping(&self, file: FileId, bytes: &Range<u64>) -> impl Iterator<Item = (u64, LockedRange)> {
        let preceding = self.0.range((file, 0)..(file, bytes.end)).rev();
        preceding.map(|((_, start), range)| (*start, *range)).take_while(|(_, range)| range.end > bytes.start)
    }

    /// Changes or removes what the owner of a lock holds within it.
    fn change(&mut self, file: FileId, lock: &Lock, next: impl Fn(State) -> Option<State>) {
        for (start, range) in
            self.cut(file, &bytes_of(lock), |owner| !lock.place.whole && owner == lock.owner)
        {
            if let Some(state) = next(range.state) {
                self.put(file, start, LockedRange { state, ..range });
            }
        }
    }

    /// Removes and returns the parts that the selected owners have of some bytes.
    fn cut(
        &mut self,
        file: FileId,
        bytes: &Range<u64>,
        is_selected: impl Fn(u64) -> bool,
    ) -> Vec<(u64, LockedRange)> {
        let mut parts: Vec<_> =
            self.overlapping(file, bytes).filter(|(_, range)| is_selected(range.owner)).collect();
        for (start, range) in &mut parts {
            self.0.remove(&(file, *start));
            if *start < bytes.start {
                self.0.insert((file, *start), LockedRange { end: bytes.start, ..*range });
                *start = bytes.start;
            }
            if range.end > bytes.end {
                self.0.insert((file, bytes.end), *range);
                range.end = bytes.end;
            }
        }
        parts
    }

    /// Joins an owner's adjacent locks as the master does, so that its limit on locks applies here too.
    fn put(&mut self, file: FileId, mut start: u64, mut range: LockedRange) {
        if range.state == State::Held {
            let around = start.saturating_sub(1)..range.end.saturating_add(1);
            let is_alike = |other: &LockedRange| other.owner == range.owner && other.state == State::Held;
            let alike: Vec<_> =
                self.overlapping(file, &around).filter(|(_, other)| is_alike(other)).collect();
            for (other_start, other) in alike {
                self.0.remove(&(file, other_start));
                start = start.min(other_start);
                range.end = range.end.max(other.end);
            }
        }
        self.0.insert((file, start), range);
    }
}
