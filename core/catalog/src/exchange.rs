//! Swaps two directory entries in one record, for `RENAME_EXCHANGE`.

use super::apply::Plan;
use super::changes::Rename;
use super::names::namespace::Place;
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
        self.change_by_path(identity, first, |first| {
            self.change_by_path(identity, second, |second| {
                let (first, second) = (Path::parse(first)?, Path::parse(second)?);
                let (a, b) = (self.removable(identity, &first)?, self.removable(identity, &second)?);
                if self.namespace.file_at(a.0) == self.namespace.file_at(b.0) {
                    return Ok(Plan::Answered(MasterReply::Done));
                }
                if first.is_within(&second) || second.is_within(&first) {
                    return Err(MasterError::InvalidArgument(
                        "a directory can't be moved into itself".into(),
                    ));
                }
                self.check_new_parent(identity, &a.1, b.1.parent, first.text())?;
                self.check_new_parent(identity, &b.1, a.1.parent, second.text())?;
                let rename = |node: FileId, other: &Node| Rename {
                    node,
                    to: Place { parent: other.parent, name: other.name.clone(), existing: None },
                    replaced: None,
                };
                Ok(Plan::Exchange([rename(a.0, &b.1), rename(b.0, &a.1)]))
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
            let file = self.namespace.file_at(node);
            self.namespace.touch(file, at);
            events.extend(self.has_classes().then_some(Event::ClassSet(file)));
        }
    }
}
