//! What a start makes of the volumes, from their identities to the last byte of each unsealed replica.

pub(super) mod duplicates;
mod journal_recovery;
pub(super) mod recovery;
mod redo;
mod returns;
mod tail;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;

/// What a start has not done yet.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Starting {
    recoveries: BTreeMap<u16, Box<recovery::Recovery>>,
    pub(super) duplicates: duplicates::Duplicates,
}

impl Starting {
    /// Whether all volumes are recovered or failed.
    pub(super) fn has_recovered(&self) -> bool {
        self.recoveries.is_empty()
    }
}
