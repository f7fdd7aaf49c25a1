//! Looks up nodes and their names without permission checks, for the mount's own bookkeeping.

use alloc::format;
use alloc::string::String;

use super::{Memory, split_entry_path};
use crate::delegation::unsent::Location;
use cairn_core_types::id::FileId;
use cairn_core_types::path::split_numbered;

impl Memory {
    pub(in crate::delegation) fn contains(&self, node: FileId) -> bool {
        self.nodes.contains_key(&node)
    }

    /// Zero for a deleted file.
    pub(in crate::delegation) fn length(&self, file: FileId) -> u64 {
        self.nodes.get(&file).map_or(0, |node| node.status.length)
    }

    /// The node at a numbered path.
    pub(in crate::delegation) fn node_at(&self, path: &str) -> Option<FileId> {
        let (parent, name) = split_entry_path(path)?;
        let names =
            self.nodes.get(&parent).map(|node| &node.names).or_else(|| self.delegations.get(&parent))?;
        names.get(name).copied()
    }

    /// The master has deleted a name at this mount's direct request.
    pub(in crate::delegation) fn remove(&mut self, path: &str) -> Option<()> {
        let node = self.node_at(path)?;
        let (parent, name) = split_entry_path(path)?;
        match self.nodes.get_mut(&parent) {
            Some(directory) => {
                directory.names.remove(name);
                directory.status.length = directory.names.len() as u64;
            }
            None => {
                self.delegations.get_mut(&parent)?.remove(name);
            }
        }
        self.nodes.remove(&node).map(drop)
    }

    pub(in crate::delegation) fn location(&self, node: FileId) -> Location {
        let mut location = Location { base: node, path: String::new() };
        while let Some(node) = self.nodes.get(&location.base) {
            location =
                Location { base: node.parent, path: format!("/{}{}", node.status.path, location.path) };
        }
        location
    }

    /// The location of a numbered path.
    pub(in crate::delegation) fn location_of(&self, path: &str) -> Location {
        let (directory, name) = split_numbered(path).unwrap_or((FileId::NONE, path));
        let mut location = self.location(directory);
        location.path.push_str(name);
        location
    }
}
