//! Finds the snapshots, delegations, open tails and buckets below a directory without visiting those elsewhere.
//!
//! The index holds the marked nodes and the paths that lead to them. Moving a tree only changes the paths
//! above it, however many marks it contains.

use alloc::vec::Vec;

use super::{NOWHERE, Namespace};
use crate::derived::Derived;
use crate::shared_map::SharedSet;
use cairn_core_types::id::FileId;

/// Why a node is in the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mark {
    Snapshots,
    Delegated,
    /// A directory whose delegation was revoked, and in which the holder may still replay changes.
    Revoked,
    /// A file with an open tail, or one of its hard links.
    Tail,
    /// A versioned bucket.
    Bucket,
}

const ALL_MARKS: [Mark; 5] = [Mark::Snapshots, Mark::Delegated, Mark::Revoked, Mark::Tail, Mark::Bucket];

/// Stands in for the child in the entry of a node that has the mark itself.
const ITSELF: FileId = NOWHERE;

/// Each entry is a node, a mark, and a child that has the mark or leads to it.
pub(super) type Marks = Derived<SharedSet<(FileId, Mark, FileId)>>;

impl Namespace {
    /// Marks a node and its hard links, if it exists.
    pub(crate) fn mark(&mut self, id: FileId, mark: Mark) {
        for name in self.links_of(id).chain([id]).collect::<Vec<_>>() {
            if self.node(name).is_some() {
                self.add_path(name, mark, ITSELF);
            }
        }
    }

    pub(crate) fn unmark(&mut self, id: FileId, mark: Mark) {
        for name in self.links_of(id).chain([id]).collect::<Vec<_>>() {
            self.remove_path(name, mark, ITSELF);
        }
    }

    /// Iterates over the marked nodes at or below `top`, in no particular order.
    pub(crate) fn marked_below(&self, top: FileId, mark: Mark) -> impl Iterator<Item = FileId> + '_ {
        let mut pending = Vec::from([self.paths_from(top, mark)]);
        core::iter::from_fn(move || {
            loop {
                match pending.last_mut()?.next() {
                    Some((id, ITSELF)) => return Some(id),
                    Some((_, child)) => pending.push(self.paths_from(child, mark)),
                    None => {
                        pending.pop();
                    }
                }
            }
        })
    }

    /// Iterates over the marked entries of a directory.
    pub(crate) fn marked_entries(&self, directory: FileId, mark: Mark) -> impl Iterator<Item = FileId> + '_ {
        let children = self.paths_from(directory, mark).map(|(_, child)| child);
        children.filter(move |child| self.marks.contains_key(&(*child, mark, ITSELF)))
    }

    /// Whether a node has a mark or leads to one.
    pub(crate) fn has_mark_below(&self, top: FileId, mark: Mark) -> bool {
        self.paths_from(top, mark).next().is_some()
    }

    /// Whether two namespaces have the same index.
    pub(crate) fn has_marks_of(&self, other: &Namespace) -> bool {
        self.marks.keys_in(..).eq(other.marks.keys_in(..))
    }

    /// Returns a clone without the index, which only the live namespace needs.
    pub(crate) fn without_marks(&self) -> Namespace {
        Namespace { marks: Marks::default(), ..self.clone() }
    }

    pub(super) fn attach_marks(&mut self, id: FileId, parent: FileId) {
        for mark in ALL_MARKS {
            if self.has_mark_below(id, mark) {
                self.add_path(parent, mark, id);
            }
        }
    }

    pub(super) fn detach_marks(&mut self, id: FileId, parent: FileId) {
        ALL_MARKS.into_iter().for_each(|mark| self.remove_path(parent, mark, id));
    }

    /// Gives a new hard link the mark of its file.
    pub(super) fn copy_marks(&mut self, file: FileId, link: FileId) {
        if self.has_mark_below(file, Mark::Tail) {
            self.add_path(link, Mark::Tail, ITSELF);
        }
    }

    /// Removes the marks of a node that is about to be erased.
    pub(super) fn erase_marks(&mut self, id: FileId) {
        ALL_MARKS.into_iter().for_each(|mark| self.remove_path(id, mark, ITSELF));
    }

    fn paths_from(&self, id: FileId, mark: Mark) -> impl Iterator<Item = (FileId, FileId)> + '_ {
        let entries = self.marks.keys_in((id, mark, ITSELF)..=(id, mark, FileId::MAX));
        entries.map(|(id, _, child)| (*id, *child))
    }

    fn add_path(&mut self, mut id: FileId, mark: Mark, mut child: FileId) {
        while id != NOWHERE && self.marks.insert((id, mark, child), ()).is_none() {
            (id, child) = (self.node(id).map_or(NOWHERE, |node| node.parent), id);
        }
    }

    fn remove_path(&mut self, mut id: FileId, mark: Mark, mut child: FileId) {
        while self.marks.remove(&(id, mark, child)).is_some() && !self.has_mark_below(id, mark) {
            (id, child) = (self.node(id).map_or(NOWHERE, |node| node.parent), id);
        }
    }
}
