//! The counters of coverage marks. A mark finds its counter by the hash of its name, so a new mark does not
//! rebuild this crate. `cairn_core::coverage` lists the names.

#[cfg(feature = "marks")]
extern crate std;

use core::ops::Deref;
use core::sync::atomic::{AtomicU64, Ordering::Relaxed};
#[cfg(feature = "marks")]
use std::{cell::RefCell, collections::BTreeSet};

use crate::hash::fnv1a;

const SLOTS: usize = 4_096;
const VACANT: u64 = 0;

/// A hash table with linear probing. A slot holds the hash of a name, and its counter.
static TABLE: [(AtomicU64, AtomicU64); SLOTS] =
    [const { (AtomicU64::new(VACANT), AtomicU64::new(0)) }; SLOTS];

/// A coverage mark. It dereferences to the number of its hits in this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mark(u64);

impl Mark {
    /// Returns the mark with this name.
    pub const fn new(name: &str) -> Self {
        let hash = fnv1a(name.as_bytes());
        assert!(hash != VACANT, "rename this coverage mark");
        Self(hash)
    }

    /// Returns whether the mark has this name.
    pub const fn is(self, name: &str) -> bool {
        self.0 == Self::new(name).0
    }

    /// Counts one hit, if the feature `marks` is enabled.
    #[inline]
    pub fn hit(self) {
        #[cfg(feature = "marks")]
        {
            self.fetch_add(1, Relaxed);
            REACHED.with_borrow_mut(|reached| reached.insert(self));
        }
    }
}

#[cfg(feature = "marks")]
std::thread_local! {
    static REACHED: RefCell<BTreeSet<Mark>> = const { RefCell::new(BTreeSet::new()) };
}

/// Returns the marks that the calling thread has reached. Each simulation run has its own thread.
#[cfg(feature = "marks")]
pub fn reached_by_this_thread() -> BTreeSet<Mark> {
    REACHED.with_borrow(Clone::clone)
}

impl Deref for Mark {
    type Target = AtomicU64;

    fn deref(&self) -> &AtomicU64 {
        let (before, after) = TABLE.split_at(self.0 as usize % SLOTS);
        for (key, hits) in after.iter().chain(before) {
            let previous_key = key.try_update(Relaxed, Relaxed, |owner| (owner == VACANT).then_some(self.0));
            if previous_key.is_ok() || previous_key == Err(self.0) {
                return hits;
            }
        }
        panic!("there are more than {SLOTS} coverage marks")
    }
}

/// Records that a rare branch was reached. Names have the form `mechanism.event`. Costs nothing without the
/// feature `marks`.
#[macro_export]
macro_rules! reached {
    ($name:literal) => {
        const { $crate::coverage::Mark::new($name) }.hit()
    };
}
