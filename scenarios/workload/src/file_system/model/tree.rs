//! What a reader sees of a directory: the live tree, a snapshot or a mirrored copy.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_core::message::{HISTORY_DIRECTORY, Identity};

use super::rights::is_root;
use super::{Kind, Node, NodeId, State, is_within, parent};
use crate::file_system::environment::Accuracy;
use crate::file_system::model::lookup::ancestors;

/// A name, and what it leads to.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::file_system) struct Entry {
    pub(in crate::file_system) id: NodeId,
    pub(in crate::file_system) node: Arc<Node>,
    /// The number of its names, also outside the tree.
    pub(in crate::file_system) links: u32,
    /// It is in a snapshot or a standby.
    pub(in crate::file_system) is_frozen: bool,
}

/// Entries by their paths relative to the top directory, which has the empty path.
pub(in crate::file_system) type Tree = BTreeMap<String, Entry>;

impl Entry {
    /// Returns whether two entries are equal, apart from their times and their other names.
    pub(in crate::file_system) fn looks_like(&self, other: &Entry) -> bool {
        let has_same_data = match (&self.node.kind, &other.node.kind) {
            (Kind::File(file), Kind::File(other)) => file.data == other.data,
            (kind, other) => kind == other,
        };
        let is_metadata_known = self.node.metadata.is_some() && other.node.metadata.is_some();
        has_same_data
            && self.node.rights == other.node.rights
            && self.node.xattrs == other.node.xattrs
            && (self.node.metadata == other.node.metadata || !is_metadata_known)
    }
}

/// Queries of a [`Tree`].
pub(in crate::file_system) trait Trees {
    /// Returns the names in a directory, in the order of a listing.
    fn names_in(&self, directory: &str) -> Vec<&str>;

    /// Returns the paths whose entries do not [look like](Entry::looks_like) each other.
    fn differences<'a>(&'a self, other: &'a Tree) -> impl Iterator<Item = &'a String>;

    /// Returns the tree that a user's listings show. Only root sees the history of a bucket.
    fn listed_for(self, user: &Identity) -> Tree;

    /// Returns the copy that a mirror makes, without the names that match `exclude`.
    fn mirrored(&self, exclude: Option<&str>) -> Tree;
}

impl Trees for Tree {
    fn names_in(&self, directory: &str) -> Vec<&str> {
        let is_entry = |path: &&String| path.starts_with('/') && parent(path) == directory;
        self.keys().filter(is_entry).map(|path| &path[directory.len() + 1..]).collect()
    }

    fn differences<'a>(&'a self, other: &'a Tree) -> impl Iterator<Item = &'a String> {
        let paths = self.keys().chain(other.keys().filter(|path| !self.contains_key(*path)));
        paths.filter(|path| !self.get(*path).zip(other.get(*path)).is_some_and(|(a, b)| a.looks_like(b)))
    }

    fn listed_for(mut self, user: &Identity) -> Tree {
        let buckets = self.iter().filter(|(_, entry)| entry.node.versioning.is_some() && !is_root(user));
        let hidden = Vec::from_iter(buckets.map(|(bucket, _)| super::history_of(bucket, "")));
        self.retain(|path, _| !hidden.iter().any(|history| is_within(path, history)));
        self
    }

    fn mirrored(&self, exclude: Option<&str>) -> Tree {
        // The patterns apply to the keys in a history, and not to its own name.
        let is_excluded = |name: &str| {
            name != HISTORY_DIRECTORY && exclude.is_some_and(|pattern| pattern == "*" || pattern == name)
        };
        let is_included = |(path, _): &(&String, &Entry)| !path.split('/').skip(1).any(is_excluded);
        let copy = |(path, entry): (&String, &Entry)| {
            let names = self.iter().filter(is_included).filter(|(_, other)| other.id == entry.id);
            (path.clone(), Entry { links: names.count() as u32, ..entry.clone() })
        };
        self.iter().filter(is_included).map(copy).collect()
    }
}

impl State {
    pub(in crate::file_system) fn entry(&self, path: &str) -> Option<Entry> {
        let id = self.id(path)?;
        let links = self.names_of(id).count() as u32;
        Some(Entry {
            id,
            node: self.nodes[&id].clone(),
            links,
            is_frozen: self.standby_above(path).is_some(),
        })
    }

    /// Returns the live tree at a path, or the part of a snapshot that the path leads to.
    pub(in crate::file_system) fn tree(&self, top: &str) -> Tree {
        let Some((directory, rest)) = top.split_once(super::SNAPSHOTS) else {
            let relative = |(path, _): (&String, _)| Some((path[top.len()..].to_owned(), self.entry(path)?));
            return self.below(top).filter_map(relative).collect();
        };
        let (name, below) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let snapshot = self.id(directory).and_then(|id| self.snapshots.get(&id)?.get(name));
        let entries =
            snapshot.into_iter().flat_map(|tree| tree.iter()).filter(|(path, _)| is_within(path, below));
        entries.map(|(path, entry)| (path[below.len()..].to_owned(), entry.clone())).collect()
    }

    /// Seals the tails below a directory, and returns the tree as a snapshot has it.
    pub(in crate::file_system) fn freeze(&mut self, top: &str) -> Tree {
        let growing = self.below(top).map(|(_, id)| id).filter(|id| self.nodes[id].may_have_tail());
        growing.collect::<Vec<_>>().into_iter().for_each(|id| self.node_mut(id).seal());
        let mut tree = self.tree(top);
        tree.values_mut().for_each(|entry| entry.is_frozen = true);
        tree
    }

    /// Makes a directory equal to `tree`. The nodes are new, except for the directories that must keep their
    /// snapshots, quotas or role.
    pub(super) fn replace_tree(&mut self, top: &str, tree: &Tree) {
        let mut ids: BTreeMap<NodeId, NodeId> = BTreeMap::new();
        for (path, entry) in tree {
            let path = format!("{top}{path}");
            if entry.node.is_directory() && self.is_directory(&path) && (path == top || self.is_pinned(&path))
            {
                ids.insert(entry.id, self.names[&path]);
            }
        }
        self.names.retain(|path, _| !is_within(path, top));
        for (path, entry) in tree {
            let id = *ids.entry(entry.id).or_insert(self.counter + 1);
            self.counter += 1;
            let mut node = Node { was_linked: true, ..(*entry.node).clone() };
            // The cluster stores the lock anew.
            node.version.is_doubtful |= self.wall_time.accuracy == Accuracy::Stepped;
            self.nodes.insert(id, Arc::new(node));
            self.names.insert(format!("{top}{path}"), id);
        }
        self.trash.forget();
        self.classes = self.classes.take().filter(BTreeMap::is_empty);
    }

    /// Returns whether a directory or one below it has snapshots or a quota.
    pub(in crate::file_system) fn is_pinned(&self, path: &str) -> bool {
        self.below(path).any(|(_, id)| self.snapshots.contains_key(&id) || self.quotas.contains_key(&id))
    }

    /// Returns whether a path leads through a symbolic link or ends at one.
    pub(in crate::file_system) fn has_symlink(&self, path: &str) -> bool {
        let root = crate::file_system::identity("root");
        let is_link = |entry: Entry| entry.node.file_kind() == Some(cairn_core::message::FileKind::Link);
        ancestors(path).chain([path]).any(|prefix| self.look_up(&root, prefix).is_ok_and(is_link))
    }
}
