//! Resolves paths of several names that lead into a delegated tree.

use alloc::string::String;
use alloc::vec::Vec;

use super::{Memory, is_plain_name};
use cairn_core_types::id::FileId;
use cairn_core_types::path::split_numbered;

impl Memory {
    /// The master has confirmed that `path` leads to this delegated directory.
    pub(in crate::delegation) fn add_route(&mut self, tree_root: FileId, path: String) {
        self.routes.insert(tree_root, path);
    }

    /// Splits a path into a directory in memory and the names that follow it.
    fn entry_point<'a>(&self, path: &'a str) -> Option<(FileId, &'a str)> {
        let (start, rest) = split_numbered(path)?;
        if self.nodes.contains_key(&start) {
            return Some((start, rest));
        }
        self.routes.iter().find_map(|(tree_root, route)| {
            let rest = path.strip_prefix(route.as_str())?;
            (rest.is_empty() || rest.starts_with('/')).then_some((*tree_root, rest))
        })
    }

    /// Returns the node at a path, or `Some(None)` if a name on it does not exist.
    pub(super) fn resolve(&self, path: &str) -> Option<Option<FileId>> {
        let (mut current, rest) = self.entry_point(path)?;
        self.reachable(current)?;
        for name in rest.split('/').skip(1) {
            let directory = self.nodes.get(&current).filter(|node| self.is_accessible_directory(node))?;
            if !is_plain_name(name) || name.len() >= directory.room {
                return None;
            }
            let Some(next) = directory.names.get(name) else { return Some(None) };
            current = *next;
        }
        Some(Some(current))
    }

    /// Returns the path of a name from the start of its tree's confirmed route. As the master's path does, it
    /// shows the mount that the directory has not moved.
    pub(super) fn routed_path(&self, path: &str) -> Option<String> {
        let (mut current, rest) = split_numbered(path)?;
        let mut names: Vec<&str> = Vec::new();
        loop {
            if let Some(route) = self.routes.get(&current) {
                return Some(names.iter().rev().fold(route.clone(), |path, name| path + "/" + name) + rest);
            }
            let node = self.nodes.get(&current)?;
            names.push(node.status.path.as_str());
            current = node.parent;
        }
    }

    /// Returns the shortest beginning of a path, of more than `checked` bytes, that may refer to a delegated
    /// directory, and those directories. `None` if the path is known to enter a tree.
    pub(in crate::delegation) fn unchecked_prefix<'a>(
        &self,
        path: &'a str,
        checked: usize,
    ) -> Option<(&'a str, Vec<FileId>)> {
        let (_, rest) = split_numbered(path)?;
        if rest.matches('/').count() < 2 || self.entry_point(path).is_some() {
            return None;
        }
        let mut end = path.len() - rest.len();
        rest.split('/').skip(1).find_map(|name| {
            end += 1 + name.len();
            let tree_roots: Vec<FileId> =
                self.delegations.values().filter_map(|tree_roots| tree_roots.get(name)).copied().collect();
            (end > checked && !tree_roots.is_empty()).then(|| (&path[..end], tree_roots))
        })
    }

    /// Returns whether a path of several names may lead into a delegated tree.
    pub(super) fn may_enter(&self, path: &str) -> bool {
        self.entry_point(path).is_some() || self.unchecked_prefix(path, 0).is_some()
    }
}
