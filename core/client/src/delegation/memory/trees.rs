//! Loads the tree listing that comes with a delegation.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;

use super::{Memory, Node};
use cairn_core_types::id::FileId;
use cairn_core_types::message::{Delegation, StorageOptions};
use cairn_core_types::path::numbered;

impl Memory {
    /// Adds a newly delegated tree. Returns false if its options differ from the others' or its listing is
    /// incomplete. The mount must then stop serving from memory.
    pub(in crate::delegation) fn add_tree(
        &mut self,
        requested_options: StorageOptions,
        delegation: Delegation,
        is_new: bool,
    ) -> bool {
        let Delegation { status, parent, name, below, room, .. } = delegation;
        let tree_root = status.node;
        let mut below = below.into_iter();
        if is_new {
            self.first_new_id = self.first_new_id.min(tree_root);
        }
        // The only route that needs no confirmation. It is the whole path if the parent is the mounted
        // directory.
        self.routes.insert(tree_root, format!("{}/{name}", numbered(parent)));
        self.delegations.entry(parent).or_default().insert(name.clone(), tree_root);
        let mut unvisited = VecDeque::from([(status.with_path(name), parent, room as usize)]);
        while let Some((status, parent, room)) = unvisited.pop_front() {
            let id = status.node;
            let mut names = BTreeMap::new();
            if status.directory {
                for entry in below.by_ref().take(status.length as usize) {
                    // Editing a file requires knowing its extents, so existing files are edited through the
                    // master.
                    let room = if entry.directory { room.saturating_sub(entry.path.len() + 1) } else { 0 };
                    names.insert(entry.path.clone(), entry.node);
                    unvisited.push_back((entry, id, room));
                }
            }
            let is_complete = !status.directory || names.len() as u64 == status.length;
            if !is_new {
                self.preexisting.extend([id, status.id]);
            }
            self.nodes.insert(id, Node { status, is_status_current: true, parent, names, room });
            if !is_complete {
                return false;
            }
        }
        self.requested_options == requested_options
            && self.resolved_options == delegation.options
            && self.creator.groups == [delegation.group]
    }

    /// Returns roughly how many names were listed, if any directory existed before its delegation.
    pub(in crate::delegation) fn listed_ids(&self) -> Option<u64> {
        Some(self.preexisting.len() as u64).filter(|listed_ids| *listed_ids > 0)
    }

    /// Returns whether a directory is the parent of a delegated directory.
    pub(in crate::delegation) fn has_delegations_in(&self, directory: FileId) -> bool {
        self.delegations.contains_key(&directory)
    }
}
