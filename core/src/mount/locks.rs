//! Which locks programs of this machine have. The master keeps them for as long as it hears of their holder; when it may not have heard for too long
//! they are given up here too, so that nobody writes under a lock that others have by now.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use crate::id::FileId;
use crate::message::{Lock, LockKind, LockPlace, MasterRequest};
use crate::time::{Span, Time};

/// The master ends the locks of who is silent for 30 seconds. Here they end before.
const SILENCE: Span = Span::from_ms(25_000);

/// Who has locks of a file: of the whole, or of bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner {
    /// The file.
    pub file: FileId,
    /// See [`Lock::owner`].
    pub id: u64,
    /// Whether they are those of `flock`.
    pub whole: bool,
}

impl Owner {
    /// Who asks for this lock.
    pub fn of(file: FileId, lock: &Lock) -> Owner {
        Owner { file, id: lock.owner, whole: lock.place.whole }
    }

    /// What lets go of all that it has.
    pub fn free(self) -> Lock {
        let place = LockPlace { whole: self.whole, from: 0, to: u64::MAX };
        Lock { owner: self.id, process: 0, kind: LockKind::Free, place }
    }
}

fn owners_of(file: FileId) -> RangeInclusive<Owner> {
    Owner { file, id: 0, whole: false }..=Owner { file, id: u64::MAX, whole: true }
}

/// All of them.
#[derive(Debug, Default)]
pub struct Locks {
    /// The pack with which they end, and when the master was last asked in a way that it answered.
    holder: Option<(FileId, Time)>,
    /// Who has taken any, and through which handles.
    locks: BTreeMap<Owner, BTreeSet<u64>>,
}

impl Locks {
    /// The pack with which they end, if one has begun.
    pub fn holder(&self) -> Option<FileId> {
        self.holder.map(|(holder, _)| holder)
    }

    /// The master has answered for a holder what was asked at that time.
    pub fn heard(&mut self, holder: FileId, asked: Time) {
        self.holder = Some((holder, asked));
    }

    /// What tells the master that the holder lives, and until when the answer has to be here.
    pub fn sign_of_life(&self) -> Option<(MasterRequest, Time)> {
        let (holder, heard) = self.holder?;
        Some((MasterRequest::TestLock { holder, file: holder, lock: Lock::default() }, heard + SILENCE))
    }

    /// The holder has ended, or nobody can tell. Returns the files that had locks.
    pub fn end(&mut self) -> Vec<FileId> {
        self.holder = None;
        core::mem::take(&mut self.locks).into_keys().map(|owner| owner.file).collect()
    }

    /// With which pack the locks of a file end, if it has any.
    pub fn guard(&self, file: FileId) -> Option<FileId> {
        self.holder().filter(|_| self.locks.range(owners_of(file)).next().is_some())
    }

    /// Whether an owner may have any.
    pub fn has(&self, owner: Owner) -> bool {
        self.locks.contains_key(&owner)
    }

    /// The master is about to be asked for a lock. It counts from now on: the answer may be lost. Returns whether its owner had any.
    pub fn asks(&mut self, file: FileId, handle: u64, lock: &Lock) -> bool {
        let had_any = self.has(Owner::of(file, lock));
        if lock.kind != LockKind::Free {
            self.locks.entry(Owner::of(file, lock)).or_default().insert(handle);
        }
        had_any
    }

    /// The master has said whether it was free.
    pub fn answered(&mut self, file: FileId, lock: &Lock, had_any: bool, was_free: bool) {
        let is_all = lock.kind == LockKind::Free && lock.place.from == 0 && lock.place.to >= i64::MAX as u64;
        if is_all || !was_free && !had_any {
            self.locks.remove(&Owner::of(file, lock));
        }
    }

    /// A handle is gone. Returns the owners who have locked through no other one. A process has let go when it closed it, so these are the open file
    /// itself: the kernel does not tell the two apart.
    pub fn orphans(&mut self, file: FileId, handle: u64) -> Vec<Owner> {
        let is_last = |(owner, handles): (&Owner, &mut BTreeSet<u64>)| {
            (handles.remove(&handle) && handles.is_empty()).then_some(*owner)
        };
        self.locks.range_mut(owners_of(file)).filter_map(is_last).collect()
    }
}
