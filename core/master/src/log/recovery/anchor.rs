//! Checks that the log continues the loaded checkpoint.
//!
//! An older copy of the last segment leaves no gap. If it ends with records that were replaced before the
//! checkpoint was made, they would inherit the checkpoint's term, and Raft would take them for the leader's.

use cairn_core_catalog::Catalog;
use cairn_core_catalog::command::{Change, Command};
use cairn_core_types::levels;
use cairn_core_types::time::UnixMs;

/// What a checkpoint knows about its last record.
#[derive(Clone, Debug, Hash)]
pub(super) struct Anchor {
    term: u64,
    at: UnixMs,
    is_contradicted: bool,
}

impl Anchor {
    /// Returns `None` for a checkpoint of an earlier release, which did not promise to store these values
    /// exactly.
    pub(super) fn of(catalog: &Catalog) -> Option<Anchor> {
        let anchor = Anchor { term: catalog.term(), at: catalog.latest(), is_contradicted: false };
        (catalog.rules().level >= levels::DURABILITY).then_some(anchor)
    }

    /// Compares a record that has the checkpoint's last index. It replaces any earlier one.
    pub(super) fn compare(&mut self, op: u8, payload: &[u8]) {
        self.is_contradicted = !Command::decode(op, payload).is_ok_and(|command| match command.change {
            Change::Lead { term } => term == self.term,
            _ => command.at == self.at,
        });
    }

    pub(super) fn is_contradicted(&self) -> bool {
        self.is_contradicted
    }
}
