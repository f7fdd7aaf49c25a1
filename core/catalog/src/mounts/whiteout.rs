//! The whiteout that `RENAME_WHITEOUT` leaves under the old name, in the same record as the move.

use alloc::sync::Arc;

use crate::Catalog;
use crate::apply::Plan;
use crate::command::Change;
use crate::names::namespace::EntrySlot;
use crate::names::node::Kind;
use crate::posix_rules::WHITEOUT;
use cairn_core_types::access::acl::NodeKind;
use cairn_core_types::message::{FileKind, Identity};
use cairn_core_types::time::UnixMs;

/// A whiteout to create once its name is free.
pub(crate) struct Whiteout<'a> {
    creator: &'a Identity,
    pub(crate) slot: EntrySlot,
}

impl Catalog {
    /// Returns the whiteout of `change`, before its `plan` is committed. A move that changes nothing leaves
    /// none.
    pub(crate) fn whiteout_left_by<'a>(&self, change: &'a Change, plan: &Plan<'_>) -> Option<Whiteout<'a>> {
        let (Change::MoveWithWhiteout { identity, .. }, Plan::Move(rename)) = (change, plan) else {
            return None;
        };
        let source = self.namespace.existing_node(rename.node);
        Some(Whiteout { creator: identity, slot: EntrySlot::vacant(source.parent, source.name) })
    }

    pub(crate) fn commit_whiteout(&mut self, Whiteout { creator, slot }: Whiteout<'_>, at: UnixMs) {
        let attributes = self.new_attributes(creator, slot.parent, 0, NodeKind::File);
        self.namespace.create(slot, attributes, Kind::Special(FileKind::CharDevice, Arc::from(WHITEOUT)), at);
    }
}
