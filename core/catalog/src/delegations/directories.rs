//! A table of directories and their holders, which can be searched by holder and by ancestor.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use crate::derived::Derived;
use crate::names::namespace::{Mark, Namespace};
use cairn_core_types::id::FileId;

#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(super) struct Directories {
    holders: BTreeMap<FileId, FileId>,
    #[serde(skip)]
    by_holder: Derived<BTreeSet<(FileId, FileId)>>,
}

impl Directories {
    pub(super) fn len(&self) -> usize {
        self.holders.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.holders.is_empty()
    }

    pub(super) fn contains_key(&self, directory: &FileId) -> bool {
        self.holders.contains_key(directory)
    }

    /// Returns the holder of a directory.
    pub(super) fn get(&self, directory: &FileId) -> Option<&FileId> {
        self.holders.get(directory)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &FileId> {
        self.holders.keys()
    }

    /// Iterates over a holder's directories in the order of their ids.
    pub(super) fn of(&self, holder: FileId) -> impl Iterator<Item = FileId> + '_ {
        self.by_holder.range((holder, FileId::MIN)..=(holder, FileId::MAX)).map(|(_, directory)| *directory)
    }

    pub(super) fn insert(
        &mut self,
        directory: FileId,
        holder: FileId,
        namespace: &mut Namespace,
        mark: Mark,
    ) {
        if let Some(previous) = self.holders.insert(directory, holder) {
            self.by_holder.remove(&(previous, directory));
        }
        self.by_holder.insert((holder, directory));
        namespace.mark(directory, mark);
    }

    pub(super) fn remove(&mut self, directory: FileId, namespace: &mut Namespace, mark: Mark) {
        if let Some(holder) = self.holders.remove(&directory) {
            self.by_holder.remove(&(holder, directory));
            namespace.unmark(directory, mark);
        }
    }

    /// Removes and returns all directories of a holder.
    pub(super) fn remove_holder(
        &mut self,
        holder: FileId,
        namespace: &mut Namespace,
        mark: Mark,
    ) -> Vec<FileId> {
        let directories: Vec<FileId> = self.of(holder).collect();
        directories.iter().for_each(|directory| self.remove(*directory, namespace, mark));
        directories
    }

    /// Rebuilds the indexes that a checkpoint does not store.
    pub(super) fn index(&mut self, namespace: &mut Namespace, mark: Mark) {
        *self.by_holder = self.holders.iter().map(|(directory, holder)| (*holder, *directory)).collect();
        self.holders.keys().for_each(|directory| namespace.mark(*directory, mark));
    }
}
