//! Swaps two directory entries in one record, for `RENAME_EXCHANGE`.

use super::apply::Plan;
use super::changes::Rename;
use super::names::namespace::EntrySlot;
use super::names::node::Node;
use super::names::path::Path;
use super::{Catalog, Event};
use cairn_core_types::error::MasterError;
use cairn_core_types::id::FileId;
use cairn_core_types::message::{Identity, MasterReply};
use cairn_core_types::time::UnixMs;

impl Catalog {
    pub(super) fn prepare_exchange<'a>(
        &self,
        identity: &Identity,
        first: &str,
        second: &str,
    ) -> Result<Plan<'a>, MasterError> {
        self.with_writable_path(identity, first, |first| {
            self.with_writable_path(identity, second, |second| {
                let first = Path::parse(first)?;
                let second = Path::parse(second)?;
                let (first_id, first_node) = self.removable(identity, &first)?;
                let (second_id, second_node) = self.removable(identity, &second)?;
                if self.namespace.link_target(first_id) == self.namespace.link_target(second_id) {
                    return Ok(Plan::Reply(MasterReply::Done));
                }
                if first.is_within(&second) || second.is_within(&first) {
                    return Err(MasterError::InvalidArgument(
                        "a directory can't be moved into itself".into(),
                    ));
                }
                self.check_new_parent(identity, &first_node, second_node.parent, first.text())?;
                self.check_new_parent(identity, &second_node, first_node.parent, second.text())?;
                let rename = |node: FileId, other: &Node| Rename {
                    node,
                    to: EntrySlot::vacant(other.parent, other.name.clone()),
                    replaced: None,
                };
                Ok(Plan::Exchange([rename(first_id, &second_node), rename(second_id, &first_node)]))
            })
        })
    }

    pub(super) fn commit_exchange(
        &mut self,
        renames: [Rename<'_>; 2],
        at: UnixMs,
        events: &mut alloc::vec::Vec<Event>,
    ) {
        renames.iter().for_each(|rename| self.namespace.detach(rename.node, at));
        for Rename { node, to, .. } in renames {
            self.namespace.attach(node, to.parent, to.name, at);
            let file = self.namespace.link_target(node);
            self.namespace.touch(file, at);
            if self.has_classes() {
                events.push(Event::ClassSet(file));
            }
        }
    }
}
