//! Plans the restore of a snapshot, in steps of bounded cost. Planning changes nothing in the catalog, and
//! finds every reason to reject the restore.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use super::{DirectoryPair, Recreation, SnapshotRestore};
use crate::Catalog;
use crate::changes::MAX_PATH_SCAN_NODES;
use crate::names::namespace::{NOWHERE, Namespace};
use crate::names::node::Node;
use crate::names::permission::{self, EXECUTE, STICKY, WRITE};
use crate::record::Record;
use crate::shared_map::SharedSet;
use crate::shared_queue::SharedQueue;
use crate::snapshots::compare::{ChangedNodeScan, ResolvedNode};
use crate::subtree_walk::{SubtreeWalk, name_after};
use cairn_core_types::config::MAX_PATH_BYTES;
use cairn_core_types::error::{Denial, MasterError};
use cairn_core_types::id::FileId;
use cairn_core_types::message::Identity;

/// The maximum number of names that one restore creates or deletes, since its tree is inaccessible meanwhile.
const MAX_RESTORED_NAMES: u64 = 1_200_000;
/// Comparing this many rows costs about as much as restoring one entry.
const ROWS_PER_ENTRY: usize = 4;

/// A directory that stays, but may contain differences.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
struct Directory {
    pair: DirectoryPair,
    path: String,
    /// The nearest pinned directory at or above it. No directory in between has a quota.
    pinned_above: FileId,
}

/// The directory whose entries are being compared.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
struct Comparison {
    directory: Directory,
    /// The lowest name that may come next.
    from: String,
    is_own: bool,
    entry_count_before: u64,
}

#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
struct Cursors {
    /// The position of the scan for differences, until it is complete.
    scan: Option<Vec<u8>>,
    /// The directories that a restore must not replace.
    pinned: BTreeSet<FileId>,
    comparison: Option<Comparison>,
    /// The live nodes for which it is still to be checked that the caller may delete them.
    to_delete: SubtreeWalk<()>,
    /// The snapshot's nodes for which it is still to be checked that the caller owns them.
    to_own: SubtreeWalk<()>,
}

/// The work that planning has left.
#[derive(Clone, Debug, Default, Hash, Deserialize)]
pub(super) struct Planning {
    cursors: Cursors,
    /// The entries, as directory and name, at or below which anything differs.
    differing: SharedSet<(FileId, Arc<str>)>,
    pending: SharedQueue<Directory>,
}

impl Planning {
    pub(super) fn new(catalog: &Catalog, top: FileId, path: &str) -> Planning {
        let cursors =
            Cursors { scan: Some(Vec::new()), pinned: catalog.pinned_directories(), ..Cursors::default() };
        let mut planning = Planning { cursors, ..Planning::default() };
        let pair = DirectoryPair { snapshot: top, live: top };
        planning.pending.push_front(Directory {
            pair,
            path: path.trim_end_matches('/').into(),
            pinned_above: top,
        });
        planning
    }

    pub(super) fn write(&self, record: &mut Record) {
        record.value(&self.cursors);
        record.table(&self.differing);
        self.pending.write(record);
    }

    /// Frees one item of each table. Returns whether there was any.
    pub(super) fn free_one(&mut self) -> bool {
        self.differing.pop_first().is_some() | self.pending.pop_front().is_some()
    }
}

/// One step of planning.
pub(super) struct Planner<'a> {
    pub(super) catalog: &'a Catalog,
    pub(super) frozen: &'a Namespace,
    pub(super) restore: &'a mut SnapshotRestore,
    /// The number of entries that this step may still examine.
    pub(super) budget: usize,
}

impl Planner<'_> {
    /// Returns whether the plan is complete.
    pub(super) fn run(mut self) -> Result<bool, MasterError> {
        if !self.scan_for_differences() {
            return Ok(false);
        }
        loop {
            self.check_subtrees()?;
            if !self.spend() {
                return Ok(false);
            }
            let planning = &mut self.restore.planning;
            if let Some(comparison) = planning.cursors.comparison.take() {
                self.continue_comparison(comparison)?;
            } else if let Some(directory) = planning.pending.pop_front() {
                self.begin_comparison(directory)?;
            } else {
                return Ok(true);
            }
        }
    }

    fn spend(&mut self) -> bool {
        self.budget.checked_sub(1).map(|rest| self.budget = rest).is_some()
    }

    /// Fails unless `is_own`. The error names nothing below the directory, because the caller may not be
    /// allowed to see it.
    fn require(&self, is_own: bool) -> Result<(), MasterError> {
        let path = self.restore.request.path.as_str();
        if is_own { Ok(()) } else { Err(MasterError::denied(path, Denial::RestoreForeignFiles)) }
    }

    /// Finds the entries below the top, in the snapshot or the live state, at or below which anything differs.
    /// Returns whether it has found all.
    fn scan_for_differences(&mut self) -> bool {
        let top = self.restore.top();
        let Planning { cursors, differing, .. } = &mut self.restore.planning;
        let Some(position) = &cursors.scan else { return true };
        let namespaces = [self.frozen, &self.catalog.namespace];
        let mut inside_cache = [BTreeMap::new(), BTreeMap::new()];
        let mut mark = |file: FileId| {
            for (namespace, inside_cache) in namespaces.into_iter().zip(&mut inside_cache) {
                for name in namespace.links_of(file).chain([file]) {
                    let is_inside = |node: &Node| {
                        node.parent != NOWHERE
                            && *inside_cache
                                .entry(node.parent)
                                .or_insert_with(|| namespace.is_below(node.parent, top))
                    };
                    let mut next = namespace.node(name).filter(is_inside);
                    while let Some(Node { parent, name, .. }) = next {
                        next = (differing.insert((parent, name), ()).is_none() && parent != top)
                            .then(|| namespace.existing_node(parent));
                    }
                }
            }
        };
        if position.is_empty() {
            self.catalog.open_tails().for_each(|(file, _)| mark(file));
        }
        let mut scan = ChangedNodeScan::resume(position);
        let is_complete = scan.step(namespaces, self.budget.saturating_mul(ROWS_PER_ENTRY), mark);
        cursors.scan = (!is_complete).then(|| scan.position());
        is_complete
    }

    /// Continues the checks of the caller's permissions below the last entry.
    fn check_subtrees(&mut self) -> Result<(), MasterError> {
        while self.budget > 0 {
            let cursors = &mut self.restore.planning.cursors;
            if let Some((_, entry, ())) = cursors.to_delete.next(&self.catalog.namespace) {
                self.require_deletable(entry)?;
            } else if let Some((_, entry, ())) = cursors.to_own.next(self.frozen) {
                self.require_owned(entry)?;
            } else {
                break;
            }
            self.spend();
        }
        Ok(())
    }

    /// Checks one node as [`Namespace::require_emptiable`] does.
    fn require_deletable(&mut self, entry: FileId) -> Result<(), MasterError> {
        let live = &self.catalog.namespace;
        let identity = &self.restore.request.identity;
        self.require(live.check_sticky_bit(identity, entry, "").is_ok())?;
        let node = live.existing_node(entry);
        let Some(directory) = node.directory().filter(|directory| directory.entries > 0) else {
            return Ok(());
        };
        self.require(live.require(identity, &node, WRITE | EXECUTE, "").is_ok())?;
        if directory.below.directories > 0 || node.mode & STICKY != 0 {
            self.restore.planning.cursors.to_delete.enter(entry, ());
        }
        Ok(())
    }

    fn require_owned(&mut self, entry: FileId) -> Result<(), MasterError> {
        let resolved = ResolvedNode::of_entry(self.frozen, entry);
        if resolved.is_directory() {
            self.restore.planning.cursors.to_own.enter(entry, ());
        }
        self.require(self.frozen.owns(&self.restore.request.identity, &resolved.node))
    }

    fn begin_comparison(&mut self, directory: Directory) -> Result<(), MasterError> {
        let current = &self.catalog.namespace;
        let identity = &self.restore.request.identity;
        let old = self.frozen.existing_node(directory.pair.snapshot);
        let new = current.existing_node(directory.pair.live);
        let is_own = current.owns(identity, &new) && self.frozen.owns(identity, &old);
        self.require(is_own || current.require(identity, &new, EXECUTE, "").is_ok())?;
        let entry_count_before = self.restore.totals.entry_count;
        self.restore.planning.cursors.comparison =
            Some(Comparison { directory, from: String::new(), is_own, entry_count_before });
        Ok(())
    }

    fn continue_comparison(&mut self, comparison: Comparison) -> Result<(), MasterError> {
        let DirectoryPair { snapshot, live } = comparison.directory.pair;
        let from = comparison.from.as_str();
        let name: Option<Arc<str>> = if snapshot == live {
            let rest = (live, from.into())..(FileId(live.0 + 1), "".into());
            self.restore.planning.differing.keys_in(rest).next().map(|(_, name)| name.clone())
        } else {
            let old = self.frozen.named_entries(snapshot, from).next();
            let new = self.catalog.namespace.named_entries(live, from).next();
            old.into_iter().chain(new).map(|(name, _)| name).min().map(Into::into)
        };
        let Some(name) = name else { return self.finish_comparison(&comparison) };
        let from = name_after(&name);
        self.plan_entry(&comparison, name)?;
        self.restore.planning.cursors.comparison = Some(Comparison { from, ..comparison });
        Ok(())
    }

    fn finish_comparison(&mut self, comparison: &Comparison) -> Result<(), MasterError> {
        let pair = comparison.directory.pair;
        let old = ResolvedNode::of_entry(self.frozen, pair.snapshot);
        let new = ResolvedNode::of_entry(&self.catalog.namespace, pair.live);
        let entry_count = self.restore.totals.entry_count;
        let is_unchanged = entry_count == comparison.entry_count_before && old.is_same(&new);
        self.require(comparison.is_own || is_unchanged)?;
        if comparison.is_own && (!is_unchanged || old.node.modified != new.node.modified) {
            self.restore.resets.push_back(pair);
        }
        if entry_count > MAX_RESTORED_NAMES {
            return Err(MasterError::InvalidArgument(format!(
                "restoring {} would create or delete more than {MAX_RESTORED_NAMES} entries in one step; \
                 copy some of them back first with `cairn cp -r -p`",
                self.restore.request.path
            )));
        }
        Ok(())
    }

    fn plan_entry(&mut self, comparison: &Comparison, name: Arc<str>) -> Result<(), MasterError> {
        let Planner { catalog, frozen, .. } = *self;
        let current = &catalog.namespace;
        let directory = &comparison.directory;
        let top = self.restore.top();
        let original = frozen.entry(directory.pair.snapshot, &name);
        let existing = current.entry(directory.pair.live, &name);
        let is_pinned = existing.is_some_and(|live| self.restore.planning.cursors.pinned.contains(&live));
        let path = format!("{}/{name}", directory.path);
        if let (Some(snapshot), Some(live)) = (original, existing) {
            let old = ResolvedNode::of_entry(frozen, snapshot);
            let new = ResolvedNode::of_entry(current, live);
            // A node that was elsewhere in the snapshot cannot stay, or a diff would report it as moved.
            let is_moved = old.id != new.id && frozen.is_below(new.id, top);
            if old.is_directory() && new.is_directory() && (!is_moved || is_pinned) {
                let pair = DirectoryPair { snapshot, live };
                let pinned_above = if is_pinned { live } else { directory.pinned_above };
                self.restore.planning.pending.push_front(Directory { pair, path, pinned_above });
                return Ok(());
            }
            // Hard links must also be grouped as they were.
            let may_stay = old.id == new.id || !is_moved && !old.is_linked() && !new.is_linked();
            // A diff would also report another hard link of the same file as moved.
            let may_stay = may_stay && (snapshot == live || !frozen.is_below(live, top));
            if may_stay && catalog.tails.chunk(new.id).is_none() && old.is_same(&new) {
                return Ok(());
            }
        }
        if let Some(obsolete) = existing {
            self.require(comparison.is_own)?;
            if !permission::is_root(&self.restore.request.identity) {
                self.require_deletable(obsolete)?;
                self.check_subtrees()?;
            }
            if is_pinned {
                return Err(catalog.pinned_error(&self.restore.request.identity, obsolete));
            }
            let weight = current.weight_of(obsolete, &current.existing_node(obsolete));
            let totals = &mut self.restore.totals;
            let removed = &mut totals.usage.entry(directory.pinned_above).or_default().removed;
            removed.add(weight.length, weight.files + weight.directories);
            totals.entry_count += u64::from(original.is_none());
            self.restore.discards.push_back((obsolete, path));
        }
        let Some(original) = original else { return Ok(()) };
        self.plan_recreation(Recreation { original, parent: directory.pair.live, name, existing }, directory)
    }

    fn plan_recreation(&mut self, recreation: Recreation, parent: &Directory) -> Result<(), MasterError> {
        let original = recreation.original;
        let limit = MAX_PATH_BYTES.saturating_sub(parent.path.len()) as u32;
        if self.frozen.longest_path(original, limit, MAX_PATH_SCAN_NODES) > limit {
            return Err(MasterError::InvalidArgument(format!(
                "paths below {} would exceed {MAX_PATH_BYTES} bytes; move it to a shorter path first",
                self.restore.request.path
            )));
        }
        let weight = self.frozen.existing_node(original).weight();
        let totals = &mut self.restore.totals;
        totals.entry_count += weight.files + weight.directories;
        if self.catalog.namespace.is_counted() {
            let added = &mut totals.usage.entry(parent.pinned_above).or_default().added;
            added.add(self.frozen.total_length(original), weight.files + weight.directories);
        }
        self.restore.recreations.push_back(recreation);
        if permission::is_root(&self.restore.request.identity) {
            Ok(())
        } else {
            self.require_owned(original)
        }
    }
}

impl Catalog {
    /// Returns the directories that have snapshots or a quota, and all their ancestors. They must keep their
    /// ids.
    fn pinned_directories(&self) -> BTreeSet<FileId> {
        let mut pinned = BTreeSet::new();
        for mut ancestor in
            self.snapshots.directories().chain(self.quota_limits().map(|(directory, _)| directory))
        {
            while ancestor != NOWHERE && pinned.insert(ancestor) {
                ancestor = self.namespace.existing_node(ancestor).parent;
            }
        }
        pinned
    }

    fn pinned_error(&self, identity: &Identity, directory: FileId) -> MasterError {
        let has_snapshot = self.snapshots_below(directory).next().is_some();
        let (obstacle, remedy) = if has_snapshot { ("snapshot", "delete") } else { ("quota", "clear") };
        MasterError::InvalidArgument(format!(
            "{} would be deleted, but it or a directory below it has a {obstacle}; move it away first, \
             or {remedy} the {obstacle}",
            self.visible_name_of(identity, directory)
        ))
    }
}
