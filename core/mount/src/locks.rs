//! Tracks the file locks held by applications on this host. The master keeps them while the mount renews its
//! *holder pack*, a pack that it opens only to identify its locks. If the master may have expired them, they
//! are dropped here too, so that no application writes under a lock that another client now holds.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::RangeInclusive;
use serde::{Deserialize, Serialize};

use cairn_core_types::id::FileId;
use cairn_core_types::message::{Lock, LockKind, LockPlace, MasterRequest};
use cairn_core_types::time::{Span, Time};

/// The master ends a holder pack after 30 seconds of silence. The mount must drop them earlier.
const HOLDER_PACK_TIMEOUT: Span = Span::from_ms(25_000);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockDecision {
    Granted,
    Denied,
}

/// An owner of whole-file or byte-range locks on one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Owner {
    /// The locked file.
    pub file: FileId,
    /// See [`Lock::owner`].
    pub id: u64,
    /// Whether these are `flock` locks.
    pub whole: bool,
}

impl Owner {
    /// Returns the owner of this lock.
    pub fn of(file: FileId, lock: &Lock) -> Owner {
        Owner { file, id: lock.owner, whole: lock.place.whole }
    }

    /// Returns the request that releases all of the owner's locks.
    pub fn free(self) -> Lock {
        let place = LockPlace { whole: self.whole, from: 0, to: u64::MAX };
        Lock { owner: self.id, process: 0, kind: LockKind::Free, place }
    }
}

fn owners_of(file: FileId) -> RangeInclusive<Owner> {
    Owner { file, id: 0, whole: false }..=Owner { file, id: u64::MAX, whole: true }
}

/// Returns whether a lock covers every byte that a program can name.
pub(crate) fn covers_file(lock: &Lock) -> bool {
    lock.place.from == 0 && lock.place.to >= i64::MAX as u64
}

/// An owner's part in using a file as shared memory. See `calls/locks/shared_memory.rs`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Role {
    #[default]
    Ordinary,
    /// A predecessor of this process knew it.
    Unknown,
    /// It has found itself alone, and holds this byte exclusively.
    First(u64),
    /// It shares the liveness byte, and has taken this many further locks without mapping the file.
    Unmapped { byte: u64, locks: u8 },
    /// It has a marker. A confined file has shown that its other locks, too, are only for processes that
    /// share the liveness byte.
    Member { byte: Option<u64>, is_confined: bool },
    /// It shares the liveness byte, but another mount has marked the file first.
    Refused,
}

/// What is known about an owner's locks, beyond the state for a successor.
#[derive(Clone, Copy, Debug, Default)]
struct OwnerDetails {
    /// A range that contains all of its exclusive locks.
    exclusive: Option<LockPlace>,
    role: Role,
}

/// All locks of a mount.
#[derive(Debug, Default)]
pub struct Locks {
    /// The pack whose end releases the locks, and when the last successful request for it was sent.
    holder_pack: Option<(FileId, Time)>,
    /// The owners that may hold locks, and the handles through which they took them.
    locks: BTreeMap<Owner, BTreeSet<u64>>,
    details: BTreeMap<Owner, OwnerDetails>,
}

/// The locks of a mount in the form in which a successor receives them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SavedLocks {
    /// The pack whose end releases the locks.
    pub holder: Option<FileId>,
    locks: BTreeMap<Owner, BTreeSet<u64>>,
}

impl Locks {
    /// Returns the state for a successor.
    pub fn save(&self) -> SavedLocks {
        SavedLocks { holder: self.holder(), locks: self.locks.clone() }
    }

    /// Takes over a predecessor's locks. The master must confirm the holder pack in response to a request
    /// sent at `sent_at`, or else the caller must [end](Locks::end) them.
    pub fn restore(saved: SavedLocks, sent_at: Time) -> Locks {
        let unknown = |owner: &Owner| {
            let role = if owner.whole { Role::Ordinary } else { Role::Unknown };
            (*owner, OwnerDetails { exclusive: Some(owner.free().place), role })
        };
        let details = saved.locks.keys().map(unknown).collect();
        Locks {
            holder_pack: saved.holder.map(|holder_pack| (holder_pack, sent_at)),
            locks: saved.locks,
            details,
        }
    }

    /// Returns the pack whose end releases the locks, if one is open.
    pub fn holder(&self) -> Option<FileId> {
        self.holder_pack.map(|(holder_pack, _)| holder_pack)
    }

    /// Records that the master responded to a request for `holder_pack` sent at `sent_at`.
    pub fn on_holder_confirmed(&mut self, holder_pack: FileId, sent_at: Time) {
        self.holder_pack = Some((holder_pack, sent_at));
    }

    /// Returns the keep-alive request for the holder pack, and the deadline for its response.
    pub fn keep_alive_request(&self) -> Option<(MasterRequest, Time)> {
        let (holder_pack, confirmed_at) = self.holder_pack?;
        Some((
            MasterRequest::TestLock { holder: holder_pack, file: holder_pack, lock: Lock::default() },
            confirmed_at + HOLDER_PACK_TIMEOUT,
        ))
    }

    /// Drops all locks because the holder pack has ended or its state is unknown. Returns the files that had
    /// locks.
    pub fn end(&mut self) -> Vec<FileId> {
        self.holder_pack = None;
        self.details.clear();
        core::mem::take(&mut self.locks).into_keys().map(|owner| owner.file).collect()
    }

    /// Returns the holder pack if the file has any locks.
    pub fn guard(&self, file: FileId) -> Option<FileId> {
        let has_locks = self.locks.range(owners_of(file)).next().is_some();
        if has_locks { self.holder() } else { None }
    }

    /// Returns whether an owner may hold locks.
    pub fn has(&self, owner: Owner) -> bool {
        self.locks.contains_key(&owner)
    }

    /// Returns whether any owner may hold an exclusive lock on the file.
    pub(crate) fn has_exclusive(&self, file: FileId) -> bool {
        self.details.range(owners_of(file)).any(|(_, details)| details.exclusive.is_some())
    }

    /// Returns the strongest kind of lock that a request may release, if it may release any.
    pub(crate) fn released_by(&self, file: FileId, lock: &Lock) -> Option<LockKind> {
        let details = self.details.get(&Owner::of(file, lock))?;
        let is_exclusive = details.exclusive.is_some_and(|place| place.overlaps(&lock.place));
        match lock.kind {
            LockKind::Free | LockKind::Shared if is_exclusive => Some(LockKind::Exclusive),
            LockKind::Free => Some(LockKind::Shared),
            // A `flock` conversion that meets a conflict releases the old lock.
            LockKind::Exclusive if lock.place.whole => Some(LockKind::Shared),
            LockKind::Shared | LockKind::Exclusive => None,
        }
    }

    pub(crate) fn role(&self, owner: Owner) -> Role {
        self.details.get(&owner).map_or(Role::Ordinary, |details| details.role)
    }

    /// Sets the role of an owner that has locks. It ends with them.
    pub(crate) fn set_role(&mut self, owner: Owner, role: Role) {
        self.details.entry(owner).and_modify(|details| details.role = role);
    }

    /// Records a lock request before it is sent, because the response may be lost. Returns whether its owner
    /// already had locks.
    pub fn on_request(&mut self, file: FileId, handle: u64, lock: &Lock) -> bool {
        let had_locks = self.has(Owner::of(file, lock));
        if lock.kind != LockKind::Free {
            self.locks.entry(Owner::of(file, lock)).or_default().insert(handle);
            let details = self.details.entry(Owner::of(file, lock)).or_default();
            if lock.kind == LockKind::Exclusive {
                let place = details.exclusive.get_or_insert(lock.place);
                place.from = place.from.min(lock.place.from);
                place.to = place.to.max(lock.place.to);
            }
        }
        had_locks
    }

    /// Records the master's response to a lock request.
    pub fn on_response(&mut self, file: FileId, lock: &Lock, had_locks: bool, outcome: LockDecision) {
        let owner = Owner::of(file, lock);
        let releases_all = lock.kind == LockKind::Free && covers_file(lock);
        if releases_all || outcome == LockDecision::Denied && !had_locks {
            self.locks.remove(&owner);
            self.details.remove(&owner);
        } else if outcome == LockDecision::Granted
            && lock.kind != LockKind::Exclusive
            && let Some(details) = self.details.get_mut(&owner)
        {
            details.exclusive.take_if(|place| lock.place.from <= place.from && place.to <= lock.place.to);
        }
    }

    /// Returns the owners whose handles are all closed, but whose locks are not released yet.
    pub fn unreleased(&self) -> Vec<Owner> {
        self.locks.iter().filter(|(_, handles)| handles.is_empty()).map(|(owner, _)| *owner).collect()
    }

    /// Removes a closed handle, and returns the owners that locked through no other one. A process releases
    /// its locks on close, so these own open file description locks, which the kernel does not mark as such.
    pub fn on_handle_closed(&mut self, file: FileId, handle: u64) -> Vec<Owner> {
        let is_last = |(owner, handles): (&Owner, &mut BTreeSet<u64>)| {
            (handles.remove(&handle) && handles.is_empty()).then_some(*owner)
        };
        self.locks.range_mut(owners_of(file)).filter_map(is_last).collect()
    }
}

#[cfg(test)]
mod tests;
