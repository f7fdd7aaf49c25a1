//! A volume's namespace, and the name changes that are not yet durable.

use std::collections::BTreeMap;
use std::sync::Arc;

use rustc_hash::FxBuildHasher;

use super::files::FileId;

/// The target of a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Node {
    File(FileId),
    Directory,
}

impl Node {
    pub(super) fn file(self) -> Option<FileId> {
        match self {
            Node::File(file) => Some(file),
            Node::Directory => None,
        }
    }
}

/// The entries of one directory, by their whole paths.
type Entries = BTreeMap<Arc<str>, Node>;

#[allow(clippy::disallowed_types, reason = "the hasher is deterministic, and iteration order is never used")]
pub(super) type ByPath<T> = std::collections::HashMap<Arc<str>, T, FxBuildHasher>;

/// All names, indexed by path and by directory, so that a listing visits only its own entries. A clone copies
/// the path index, and shares each directory copy-on-write.
#[derive(Clone, Debug, Default)]
pub(super) struct Names {
    paths: ByPath<Node>,
    directories: BTreeMap<Arc<str>, Arc<Entries>>,
}

/// Returns a path without its last component.
pub(super) fn parent(path: &str) -> &str {
    &path[..path.rfind('/').unwrap_or(0)]
}

impl Names {
    pub(super) fn get(&self, path: &str) -> Option<Node> {
        self.paths.get(path).copied()
    }

    pub(super) fn insert(&mut self, path: &Arc<str>, node: Node) {
        self.paths.insert(path.clone(), node);
        let entries = match self.directories.get_mut(parent(path)) {
            Some(entries) => entries,
            None => self.directories.entry(Arc::from(parent(path))).or_default(),
        };
        Arc::make_mut(entries).insert(path.clone(), node);
    }

    pub(super) fn remove(&mut self, path: &str) {
        self.paths.remove(path);
        if let Some(entries) = self.directories.get_mut(parent(path)) {
            Arc::make_mut(entries).remove(path);
        }
    }

    /// Returns the entries of a directory, in order.
    pub(super) fn entries(&self, directory: &str) -> impl Iterator<Item = (&str, Node)> {
        let prefix = if directory.is_empty() { 0 } else { directory.len() + 1 };
        self.paths_in(directory).map(move |(path, node)| (&path[prefix..], node))
    }

    /// Like `entries`, with whole paths.
    pub(super) fn paths_in(&self, directory: &str) -> impl Iterator<Item = (&str, Node)> {
        self.directories
            .get(directory)
            .into_iter()
            .flat_map(|entries| entries.iter())
            .map(|(path, node)| (&**path, *node))
    }

    /// Returns the targets of all names.
    pub(super) fn nodes(&self) -> impl Iterator<Item = Node> {
        self.directories.values().flat_map(|entries| entries.values().copied())
    }

    /// Returns the path and the result of `select` for each file that it accepts, sorted by path.
    pub(super) fn filter_map_files<T>(&self, select: impl Fn(FileId) -> Option<T>) -> Vec<(String, T)> {
        self.filter_map_paths(|_, file| select(file))
    }

    /// Like `filter_map_files`, but also passes each file's path.
    pub(super) fn filter_map_paths<T>(&self, select: impl Fn(&str, FileId) -> Option<T>) -> Vec<(String, T)> {
        let mut selected = Vec::new();
        for entries in self.directories.values() {
            for (path, node) in entries.iter() {
                if let Some(value) = node.file().and_then(|file| select(path, file)) {
                    selected.push((String::from(&**path), value));
                }
            }
        }
        // The paths form a few sorted runs, which the stable sort merges in linear time.
        selected.sort_by(|(one, _), (other, _)| one.cmp(other));
        selected
    }

    /// Removes all names of a file.
    pub(super) fn remove_names_of(&mut self, file: FileId) {
        self.paths.retain(|_, node| node.file() != Some(file));
        for entries in self.directories.values_mut() {
            if entries.values().any(|node| node.file() == Some(file)) {
                Arc::make_mut(entries).retain(|_, node| node.file() != Some(file));
            }
        }
    }

    /// Removes the names below directories that no longer exist.
    pub(super) fn drop_unreachable(&mut self) {
        // In sorted order, a directory precedes its descendants.
        for (directory, entries) in std::mem::take(&mut self.directories) {
            if directory.is_empty() || self.get(&directory) == Some(Node::Directory) {
                self.directories.insert(directory, entries);
            } else {
                for path in entries.keys() {
                    self.paths.remove(path);
                }
            }
        }
    }
}

/// A name change that is not yet durable.
#[derive(Clone, Debug)]
pub(super) struct NameChange {
    pub(super) order: u64,
    pub(super) op: NameOp,
    /// A one-word Bloom filter of the directories that it touches.
    directory_filter: u64,
}

impl NameChange {
    pub(super) fn new(order: u64, op: NameOp) -> NameChange {
        let directory_filter = op
            .touched_directories()
            .map(filter_bit)
            .fold(0, |directory_filter, filter_bit| directory_filter | filter_bit);
        NameChange { order, op, directory_filter }
    }

    /// Returns whether the change touches `directory`, whose filter bit is `filter_bit`.
    pub(super) fn touches(&self, directory: &str, filter_bit: u64) -> bool {
        self.directory_filter & filter_bit != 0
            && self.op.touched_directories().any(|touched_directories| touched_directories == directory)
    }
}

/// Hashes a directory to one filter bit, which avoids most string comparisons.
pub(super) fn filter_bit(directory: &str) -> u64 {
    1 << (directory.bytes().fold(0_u32, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into())) % 64)
}

#[derive(Clone, Debug)]
pub(super) enum NameOp {
    Make { name: Arc<str>, node: Node },
    Rename { from: Arc<str>, to: Arc<str>, node: Node },
    Remove { name: Arc<str>, node: Node },
}

impl NameOp {
    /// Returns the name that the change creates or, for a removal, removes.
    pub(super) fn name(&self) -> &Arc<str> {
        match self {
            NameOp::Make { name, .. } | NameOp::Remove { name, .. } => name,
            NameOp::Rename { to, .. } => to,
        }
    }

    pub(super) fn node(&self) -> Node {
        match self {
            NameOp::Make { node, .. } | NameOp::Rename { node, .. } | NameOp::Remove { node, .. } => *node,
        }
    }

    /// Returns the name that the change removes, if any.
    pub(super) fn removed_name(&self) -> Option<&Arc<str>> {
        match self {
            NameOp::Make { .. } => None,
            NameOp::Rename { from: name, .. } | NameOp::Remove { name, .. } => Some(name),
        }
    }

    /// Returns whether this is a rename to a name that ends in `suffix`.
    pub(super) fn renames_to(&self, suffix: &str) -> bool {
        matches!(self, NameOp::Rename { to, .. } if to.ends_with(suffix))
    }

    /// Returns the directories in which the change creates or removes a name.
    pub(super) fn touched_directories(&self) -> impl Iterator<Item = &str> {
        self.removed_name().into_iter().chain([self.name()]).map(|name| parent(name))
    }

    /// Returns the name that the change creates, if any.
    pub(super) fn added_name(&self) -> Option<&Arc<str>> {
        match self {
            NameOp::Make { name, .. } | NameOp::Rename { to: name, .. } => Some(name),
            NameOp::Remove { .. } => None,
        }
    }

    /// Returns whether the change creates or removes `name`.
    pub(super) fn involves(&self, name: &Arc<str>) -> bool {
        self.name() == name || self.removed_name() == Some(name)
    }

    pub(super) fn cancel_addition(&mut self) {
        let (NameOp::Make { name, node } | NameOp::Rename { from: name, node, .. }) = self else {
            return;
        };
        *self = NameOp::Remove { name: name.clone(), node: *node };
    }

    /// Drops the removal of a name from the change. Returns whether anything is left of the change.
    pub(super) fn cancel_removal(&mut self) -> bool {
        if let NameOp::Rename { to, node, .. } = self {
            *self = NameOp::Make { name: to.clone(), node: *node };
        }
        self.added_name().is_some()
    }

    pub(super) fn apply(&self, names: &mut Names) {
        let remove = |names: &mut Names, name: &Arc<str>, node: &Node| {
            if names.get(name) == Some(*node) {
                names.remove(name);
            }
        };
        match self {
            NameOp::Make { name, node } => names.insert(name, *node),
            NameOp::Rename { from, to, node } => {
                remove(names, from, node);
                names.insert(to, *node);
            }
            NameOp::Remove { name, node } => remove(names, name, node),
        }
    }
}
