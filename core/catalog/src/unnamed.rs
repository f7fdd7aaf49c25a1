//! Files without a name, for `O_TMPFILE`. Such a file is created like any other and unlinked by the same
//! record. Its empty name marks it as one that may be linked.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::apply::Plan;
use super::changes::{Discard, Retention};
use super::names::namespace::EntrySlot;
use super::names::node::Node;
use super::read::REMOTE_OPEN_TTL_MS;
use super::{Catalog, Event};
use crate::command::Change;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::FileId;
use cairn_core_types::message::{FileKind, Identity, MasterReply, StorageOptions};
use cairn_core_types::time::UnixMs;

impl Catalog {
    pub(super) fn prepare_make_unnamed<'a>(
        &self,
        identity: &'a Identity,
        directory: &str,
        mode: u16,
        options: StorageOptions,
    ) -> Result<Plan<'a>, MasterError> {
        let mut paths =
            (0..=u64::MAX).map(|attempt| format!("{}/#{attempt}", directory.trim_end_matches('/')));
        let path: String = paths.find(|path| self.node_at(path).is_none()).unwrap_or_default();
        let options = self.options_at(&path, options);
        let make = Change::MakeNode {
            identity: identity.clone(),
            path,
            mode,
            kind: FileKind::Regular,
            target: String::new(),
            options,
        };
        self.check(&make).map(|()| Plan::MakeUnnamed(identity, make.into()))
    }

    pub(super) fn commit_make_unnamed(
        &mut self,
        identity: &Identity,
        make: &Change,
        at: UnixMs,
        events: &mut Vec<Event>,
    ) -> MasterReply {
        let [path, _] = make.paths();
        let directory = self.deepest_at(path).node;
        let Node { modified, changed, .. } = self.namespace.existing_node(directory);
        let Ok(MasterReply::Status(status)) = self.execute(make, at, events) else {
            unreachable!("the plan has validated the file's creation")
        };
        let path = self.path_of(status.node).unwrap_or_default();
        let discard = Discard {
            node: status.node,
            path,
            by: identity,
            retention: Retention::while_open(REMOTE_OPEN_TTL_MS),
        };
        self.commit_discard(&discard, at);
        self.namespace.put(directory, &Node { modified, changed, ..self.namespace.existing_node(directory) });
        let node = Node { name: "".into(), ..self.namespace.existing_node(status.node) };
        self.namespace.put(status.node, &node);
        MasterReply::Status(self.status_for(identity, status.node, &node, ""))
    }

    /// Whether a file was created without a name, and can still get one.
    pub(super) fn is_unnamed(&self, file: FileId, node: &Node) -> bool {
        // An ended pack has no name either, but it is being reclaimed and cannot be held.
        node.name.is_empty()
            && self
                .trash
                .of_node(file)
                .is_some_and(|(_, deleted)| deleted.is_unlinked() || self.is_held(file))
    }

    /// Gives an [unnamed](Catalog::is_unnamed) file its first name.
    pub(super) fn name_unnamed(&mut self, file: FileId, to: EntrySlot, at: UnixMs) {
        if let Some((entry, _)) = self.trash.of_node(file) {
            self.trash.remove(entry);
        }
        self.restrictions.remove(&file);
        self.namespace.attach(file, to.parent, to.name, at);
        self.namespace.touch(file, at);
    }
}
