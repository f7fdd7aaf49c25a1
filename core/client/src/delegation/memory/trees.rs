//! Loads the tree listing that comes with a delegation.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;

use super::{Memory, Node};
use cairn_core_types::id::FileId;
use cairn_core_types::message::{Delegation, StorageOptions};
use cairn_core_types::path::numbered;

impl Memory {
    /// Adds a newly delegated tree. Returns `None` if its options differ from the others' or its listing is
    /// incomplete. The mount must then stop serving from memory.
    pub(in crate::delegation) fn borrowed(
        &mut self,
        asked: StorageOptions,
        loan: Delegation,
        is_new: bool,
    ) -> Option<()> {
        let Delegation { status, parent, name, below, room, .. } = loan;
        let (top, mut below) = (status.node, below.into_iter());
        if is_new {
            self.first = self.first.min(top);
        }
        // The only route that needs no confirmation. It is the whole path if the parent is the mounted directory.
        self.routes.insert(top, format!("{}/{name}", numbered(parent)));
        self.delegations.entry(parent).or_default().insert(name.clone(), top);
        let mut due = VecDeque::from([(status.with_path(name), parent, room as usize)]);
        while let Some((status, parent, room)) = due.pop_front() {
            let (id, mut names) = (status.node, BTreeMap::new());
            if status.directory {
                for entry in below.by_ref().take(status.length as usize) {
                    // Editing a file requires knowing its extents, so existing files are edited through the
                    // master.
                    let room = if entry.directory { room.saturating_sub(entry.path.len() + 1) } else { 0 };
                    names.insert(entry.path.clone(), entry.node);
                    due.push_back((entry, id, room));
                }
            }
            let is_whole = !status.directory || names.len() as u64 == status.length;
            self.old.extend([id, status.id].into_iter().filter(|_| !is_new));
            self.nodes.insert(id, Node { status, is_known: true, parent, names, room });
            is_whole.then_some(())?;
        }
        (self.options == (asked, loan.options) && self.creator.groups == [loan.group]).then_some(())
    }

    /// Returns roughly how many names were listed, if any directory existed before its delegation.
    pub(in crate::delegation) fn listed(&self) -> Option<u64> {
        Some(self.old.len() as u64).filter(|listed| *listed > 0)
    }

    /// Returns whether a directory is the parent of a delegated directory.
    pub(in crate::delegation) fn has_delegations_in(&self, directory: FileId) -> bool {
        self.delegations.contains_key(&directory)
    }
}
