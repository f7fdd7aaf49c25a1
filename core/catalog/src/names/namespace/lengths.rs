//! Maintains the total file length below each directory.
//!
//! Earlier feature levels did not keep this total. A logged cursor runs over the node ids, and a file's
//! length is in its ancestors' totals exactly when its id is below the cursor. Moves, deletions and failovers
//! during the count therefore need no special case. Totals use wrapping arithmetic, so that a change can be
//! negative.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::{NOWHERE, Namespace};
use crate::names::node::{Kind, Node, Weight};
use crate::tree::number::{key, take_key};
use cairn_core_types::id::FileId;

/// The cursor once every file is counted.
const ALL_COUNTED: FileId = FileId::MAX;

/// The number of a file's names in each directory.
type Parents = Arc<BTreeMap<FileId, u64>>;

/// The progress of the count.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lengths {
    /// The lengths of the files below this id are counted.
    pub(crate) cursor: FileId,
    /// The hard-linked file that the current record is editing, its directories, and the change of its length
    /// that their totals still lack.
    deferred: Option<(FileId, Parents, u64)>,
}

/// Adds nothing before the count begins, so that logs of earlier feature levels keep their digests.
impl Hash for Lengths {
    fn hash<H: Hasher>(&self, state: &mut H) {
        if self.cursor != FileId::MIN {
            self.cursor.hash(state);
        }
    }
}

impl Namespace {
    /// Whether the totals include the length of every file.
    pub(crate) fn is_counted(&self) -> bool {
        self.lengths.cursor == ALL_COUNTED
    }

    /// Returns what the entry `id` adds to the totals of its ancestors. A hard link adds its file's length.
    pub(crate) fn weight_of(&self, id: FileId, node: &Node) -> Weight {
        let length = match &node.kind {
            Kind::File(file) if id < self.lengths.cursor => file.length,
            Kind::HardLink(file) if *file < self.lengths.cursor => self.file_length(*file),
            _ => return node.weight(),
        };
        Weight { length, ..node.weight() }
    }

    /// Returns the total file length of an entry and its subtree. It walks the subtree if that was not
    /// counted.
    pub(crate) fn total_length(&self, entry: FileId) -> u64 {
        if self.is_counted() {
            return self.weight_of(entry, &self.existing_node(entry)).length;
        }
        let mut pending = Vec::from([entry]);
        let mut total = 0_u64;
        while let Some(id) = pending.pop() {
            total = total.saturating_add(self.file_length(self.link_target(id)));
            pending.extend(self.entries(id));
        }
        total
    }

    /// Returns the logged length of a regular file, or 0 for any other node.
    pub(crate) fn file_length(&self, file: FileId) -> u64 {
        self.node(file).and_then(|node| Some(node.file()?.length)).unwrap_or(0)
    }

    /// Returns the directories that contain a file, including those in the trash.
    pub(crate) fn parents_of(&self, id: FileId, node: &Node) -> Parents {
        if let Some((_, parents, _)) = self.lengths.deferred.as_ref().filter(|(file, ..)| *file == id) {
            return parents.clone();
        }
        let mut parents = BTreeMap::new();
        match node.parent {
            NOWHERE => self
                .links_of(id)
                .for_each(|name| *parents.entry(self.existing_node(name).parent).or_default() += 1),
            parent => {
                parents.insert(parent, 1);
            }
        }
        parents.remove(&NOWHERE);
        Arc::new(parents)
    }

    /// Collects the changes of a hard-linked file's length until [`Namespace::settle_lengths`], so that
    /// consecutive edits visit its names only once. Returns the number of names in each of its directories.
    pub(crate) fn defer_lengths(&mut self, id: FileId, node: &Node) -> Parents {
        let parents = self.parents_of(id, node);
        self.settle_lengths();
        self.lengths.deferred = Some((id, parents.clone(), 0));
        parents
    }

    /// Returns the file whose changes of length are being collected.
    pub(crate) fn deferred_file(&self) -> Option<FileId> {
        self.lengths.deferred.as_ref().map(|(file, ..)| *file)
    }

    /// Adds the collected change to the totals.
    pub(crate) fn settle_lengths(&mut self) {
        if let Some((_, parents, change @ 1..)) = self.lengths.deferred.take() {
            self.add_to_parents(&parents, change);
        }
    }

    /// Adds `change` to the totals above each hard link of a file.
    pub(super) fn add_length_above_links(&mut self, id: FileId, node: &Node, change: u64) {
        match &mut self.lengths.deferred {
            Some((file, _, collected)) if *file == id => *collected = collected.wrapping_add(change),
            _ => self.add_to_parents(&self.parents_of(id, node), change),
        }
    }

    fn add_to_parents(&mut self, parents: &Parents, change: u64) {
        self.add_lengths(
            parents.iter().map(|(parent, link_count)| (*parent, change.wrapping_mul(*link_count))).collect(),
        );
    }

    /// Adds each amount to a directory and all of its ancestors.
    fn add_lengths(&mut self, amounts: BTreeMap<FileId, u64>) {
        for (id, mut node, amount) in self.sum_upwards(amounts, u64::wrapping_add) {
            if let Kind::Directory(directory) = &mut node.kind {
                directory.below.length = directory.below.length.wrapping_add(amount);
                self.put(id, &node);
            }
        }
    }

    /// Returns the given directories and their ancestors, each with the sum of the amounts at and below it.
    /// Each is visited once, and comes before its parent.
    pub(crate) fn sum_upwards<T: Copy + Default>(
        &self,
        amounts: BTreeMap<FileId, T>,
        add: impl Fn(T, T) -> T,
    ) -> Vec<(FileId, Node, T)> {
        // Each walk up ends where an earlier one has been. With its nodes reversed, parents precede their
        // children.
        let mut ancestors = Vec::new();
        let mut positions = BTreeMap::new();
        for start in amounts.keys() {
            let first = ancestors.len();
            let mut at = *start;
            while !positions.contains_key(&at)
                && let Some(node) = self.node(at)
            {
                let id = core::mem::replace(&mut at, node.parent);
                ancestors.push((id, node, amounts.get(&id).copied().unwrap_or_default()));
            }
            ancestors[first..].reverse();
            positions
                .extend(ancestors.iter().enumerate().skip(first).map(|(position, (id, ..))| (*id, position)));
        }
        for position in (0..ancestors.len()).rev() {
            if let Some(&parent) = positions.get(&ancestors[position].1.parent) {
                ancestors[parent].2 = add(ancestors[parent].2, ancestors[position].2);
            }
        }
        ancestors.reverse();
        ancestors
    }

    /// Advances the cursor over about `budget` nodes and hard links, and adds their lengths to the totals.
    pub(crate) fn recount(&mut self, budget: u32) {
        if self.is_counted() {
            return;
        }
        let mut amounts = BTreeMap::<FileId, u64>::new();
        let mut work = 0;
        let mut cursor = ALL_COUNTED;
        let mut rows = self.nodes.from(&key(self.lengths.cursor.0));
        while let Some((mut key, row)) = rows.next() {
            let Some((id, node)) = take_key(&mut key).map(FileId).zip(Node::read(row)) else { continue };
            if work >= u64::from(budget.max(1)) {
                cursor = id;
                break;
            }
            work += 1;
            let Some(file) = node.file().filter(|file| file.length > 0) else { continue };
            for (parent, link_count) in self.parents_of(id, &node).iter() {
                let amount = amounts.entry(*parent).or_default();
                *amount = amount.wrapping_add(file.length.wrapping_mul(*link_count));
                work += link_count - 1;
            }
        }
        self.add_lengths(amounts);
        self.lengths.cursor = cursor;
    }
}
