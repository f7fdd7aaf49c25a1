//! Recovery at startup: rebuilds the chunkserver's state from its volumes, from their identities to the data
//! of each unsealed replica.

pub(super) mod duplicates;
mod journal_recovery;
pub(super) mod recovery;
mod redo;
mod returns;
mod tail;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;

/// The recovery work that is still outstanding.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Starting {
    recoveries: BTreeMap<u16, Box<recovery::Recovery>>,
    pub(super) duplicates: duplicates::Duplicates,
}

impl Starting {
    /// Returns whether every volume has either recovered or failed.
    pub(super) fn has_recovered(&self) -> bool {
        self.recoveries.is_empty()
    }
}
