//! Restores a directory to a snapshot, in place and in one log record.
//!
//! Only entries that differ are touched. Those that the snapshot lacks go to the trash, and missing or
//! changed ones are recreated from the snapshot's chunks. The effect equals a delete followed by a copy, so a
//! concurrent garbage collection or compaction needs no special case.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::compare::{ChangedNodeScan, ResolvedNode};
use crate::apply::Plan;
use crate::changes::{Discard, MAX_PATH_SCAN_NODES};
use crate::files::file::File;
use crate::names::namespace::{Attributes, EntrySlot, NOWHERE, Namespace};
use crate::names::node::{Directory, Kind, Node};
use crate::names::permission::{self, EXECUTE};
use crate::quotas::growth::Growth;
use crate::snapshots::TakenBy;
use crate::tree::number::key;
use crate::{Catalog, Event};
use cairn_core_types::config::MAX_PATH_BYTES;
use cairn_core_types::error::{Denial, MasterError};
use cairn_core_types::id::FileId;
use cairn_core_types::message::Identity;
use cairn_core_types::time::UnixMs;

/// The maximum number of names that one record creates or deletes, since the master does nothing else
/// meanwhile.
const MAX_RESTORED_NAMES: u64 = 1_200_000;

/// A directory of the snapshot, and the live directory at the same path.
#[derive(Clone, Copy)]
struct DirectoryPair {
    snapshot: FileId,
    live: FileId,
}

/// A set of directory entries, as directory and name.
type EntrySet = BTreeSet<(FileId, Arc<str>)>;

/// Which entries a restore must visit, and which directories it must not replace.
struct Scope {
    differing: EntrySet,
    pinned: BTreeSet<FileId>,
}

pub(crate) struct RestoreArgs<'a> {
    pub(crate) path: &'a str,
    pub(crate) name: &'a str,
    pub(crate) keep_as: &'a str,
    pub(crate) undelete_ms: u64,
}

/// The plan of a restore.
pub(crate) struct SnapshotRestore<'a> {
    identity: &'a Identity,
    pub(crate) top: FileId,
    path: &'a str,
    frozen: Arc<Namespace>,
    /// The name of a snapshot of the state before the restore.
    keep_as: Option<&'a str>,
    undelete_ms: u64,
    discards: Vec<(FileId, String)>,
    /// Entries of the snapshot to recreate, with their subtrees.
    recreations: Vec<(FileId, EntrySlot)>,
    /// Directories whose attributes are restored.
    resets: Vec<DirectoryPair>,
    /// The number of names that are created or deleted.
    entry_count: u64,
}

impl SnapshotRestore<'_> {
    /// Whether the directory already equals the snapshot.
    pub(crate) fn is_empty(&self) -> bool {
        self.entry_count == 0 && self.resets.is_empty()
    }

    /// Returns what the restore creates and discards.
    pub(crate) fn growth(&self, catalog: &Catalog) -> Growth {
        let mut growth = Growth::default();
        self.discards.iter().for_each(|(entry, _)| growth.remove(catalog, *entry));
        for (original, slot) in &self.recreations {
            let weight = self.frozen.existing_node(*original).weight();
            growth.add(slot.parent, self.frozen.total_length(*original), weight.files + weight.directories);
        }
        growth
    }

    /// Fails unless `is_own`. The error names nothing below the directory, because the caller may not be
    /// allowed to see it.
    fn require(&self, is_own: bool) -> Result<(), MasterError> {
        if is_own { Ok(()) } else { Err(MasterError::denied(self.path, Denial::RestoreForeignFiles)) }
    }

    /// Plans to recreate the snapshot's entry `original` in the directory whose path is `above`.
    fn plan_recreation(
        &mut self,
        original: FileId,
        slot: EntrySlot,
        parent_path: &str,
    ) -> Result<(), MasterError> {
        let limit = MAX_PATH_BYTES.saturating_sub(parent_path.len()) as u32;
        if self.frozen.longest_path(original, limit, MAX_PATH_SCAN_NODES) > limit {
            return Err(MasterError::InvalidArgument(format!(
                "paths below {} would exceed {MAX_PATH_BYTES} bytes; move it to a shorter path first",
                self.path
            )));
        }
        let weight = self.frozen.existing_node(original).weight();
        self.entry_count += weight.files + weight.directories;
        let mut pending = Vec::from_iter((!permission::is_root(self.identity)).then_some(original));
        while let Some(entry) = pending.pop() {
            let resolved = ResolvedNode::of_entry(&self.frozen, entry);
            self.require(self.frozen.owns(self.identity, &resolved.node))?;
            if resolved.is_directory() {
                pending.extend(self.frozen.named_entries(entry, "").map(|(_, child)| child));
            }
        }
        self.recreations.push((original, slot));
        Ok(())
    }
}

impl Catalog {
    pub(crate) fn prepare_restore_snapshot<'a>(
        &self,
        identity: &'a Identity,
        args: RestoreArgs<'a>,
    ) -> Result<Plan<'a>, MasterError> {
        let RestoreArgs { path, name, keep_as, undelete_ms } = args;
        let number = self.own_snapshot(identity, path, name)?;
        self.check_new_snapshot(identity, path, keep_as)?;
        let plan = self.plan_rollback(identity, path, number)?;
        Ok(Plan::RestoreSnapshot(SnapshotRestore { keep_as: Some(keep_as), undelete_ms, ..plan }))
    }

    /// Plans a restore of snapshot `number` that keeps nothing of the present state.
    pub(crate) fn plan_rollback<'a>(
        &self,
        identity: &'a Identity,
        path: &'a str,
        number: u16,
    ) -> Result<SnapshotRestore<'a>, MasterError> {
        let snapshot = &self.snapshots.all[&number];
        let top = snapshot.directory;
        let frozen =
            snapshot.namespace.clone().ok_or_else(|| MasterError::NotFound(snapshot.name.clone()))?;
        let scope =
            Scope { differing: self.differing_entries(&frozen, top), pinned: self.pinned_directories() };
        let (discards, recreations, resets) = Default::default();
        let mut plan = SnapshotRestore {
            identity,
            top,
            path,
            frozen,
            keep_as: None,
            undelete_ms: 0,
            discards,
            recreations,
            resets,
            entry_count: 0,
        };
        let mut pending = Vec::from([(
            DirectoryPair { snapshot: top, live: top },
            String::from(path.trim_end_matches('/')),
        )]);
        while let Some((pair, path)) = pending.pop() {
            pending.extend(self.plan_directory(&mut plan, pair, &path, &scope)?);
            if plan.entry_count > MAX_RESTORED_NAMES {
                return Err(MasterError::InvalidArgument(format!(
                    "restoring {} would create or delete more than {MAX_RESTORED_NAMES} entries in one step; \
            copy some of them back first with `cairn cp -r -p`",
                    plan.path
                )));
            }
        }
        Ok(plan)
    }

    /// Returns the entries below `top`, in the snapshot or the live state, at or below which anything
    /// differs.
    fn differing_entries(&self, frozen: &Namespace, top: FileId) -> EntrySet {
        let namespaces = [frozen, &self.namespace];
        let mut entries = EntrySet::new();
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
                        next = (entries.insert((parent, name)) && parent != top)
                            .then(|| namespace.existing_node(parent));
                    }
                }
            }
        };
        self.open_tails().for_each(|(file, _)| mark(file));
        ChangedNodeScan::default().step(namespaces, usize::MAX, mark);
        entries
    }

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

    /// Plans the changes in one directory. Returns the subdirectories that stay but may contain differences.
    fn plan_directory(
        &self,
        plan: &mut SnapshotRestore<'_>,
        pair: DirectoryPair,
        path: &str,
        scope: &Scope,
    ) -> Result<Vec<(DirectoryPair, String)>, MasterError> {
        let DirectoryPair { snapshot: old_directory, live: live_directory } = pair;
        let frozen = plan.frozen.clone();
        let current = &self.namespace;
        let identity = plan.identity;
        let old = ResolvedNode::of_entry(&frozen, old_directory);
        let new = ResolvedNode::of_entry(current, live_directory);
        let is_own = current.owns(identity, &new.node) && frozen.owns(identity, &old.node);
        plan.require(is_own || current.require(identity, &new.node, EXECUTE, "").is_ok())?;
        let names: BTreeSet<Arc<str>> = if old_directory == live_directory {
            scope
                .differing
                .range((live_directory, "".into())..(FileId(live_directory.0 + 1), "".into()))
                .map(|(_, name)| name.clone())
                .collect()
        } else {
            frozen
                .named_entries(old_directory, "")
                .chain(current.named_entries(live_directory, ""))
                .map(|(name, _)| name.into())
                .collect()
        };
        let mut subdirectories = Vec::new();
        let count_before = plan.entry_count;
        for name in names {
            let original = frozen.entry(old_directory, &name);
            let existing = current.entry(live_directory, &name);
            let path_below = || format!("{path}/{name}");
            if let (Some(snapshot), Some(live)) = (original, existing) {
                let old = ResolvedNode::of_entry(&frozen, snapshot);
                let new = ResolvedNode::of_entry(current, live);
                // A node that was elsewhere in the snapshot cannot stay, or a diff would report it as moved.
                let is_moved = old.id != new.id && frozen.is_below(new.id, plan.top);
                if old.is_directory() && new.is_directory() && (!is_moved || scope.pinned.contains(&new.id)) {
                    subdirectories.push((DirectoryPair { snapshot, live }, path_below()));
                    continue;
                }
                // Hard links must also be grouped as they were.
                let may_stay = old.id == new.id || !is_moved && !old.is_linked() && !new.is_linked();
                // A diff would also report another hard link of the same file as moved.
                let may_stay = may_stay && (snapshot == live || !frozen.is_below(live, plan.top));
                if may_stay && self.tails.chunk(new.id).is_none() && old.is_same(&new) {
                    continue;
                }
            }
            if let Some(obsolete) = existing {
                plan.require(is_own && current.require_emptiable(identity, obsolete, "").is_ok())?;
                if scope.pinned.contains(&obsolete) {
                    let has_snapshot = self.snapshots_below(obsolete).next().is_some();
                    let (obstacle, remedy) =
                        if has_snapshot { ("snapshot", "delete") } else { ("quota", "clear") };
                    return Err(MasterError::InvalidArgument(format!(
                        "{} would be deleted, but it or a directory below it has a {obstacle}; move it away first, \
                         or {remedy} the {obstacle}",
                        self.visible_name_of(identity, obsolete)
                    )));
                }
                plan.discards.push((obsolete, path_below()));
                plan.entry_count += u64::from(original.is_none());
            }
            if let Some(original) = original {
                plan.plan_recreation(original, EntrySlot { parent: live_directory, name, existing }, path)?;
            }
        }
        plan.require(is_own || plan.entry_count == count_before && old.is_same(&new))?;
        if is_own
            && (plan.entry_count > count_before
                || old.node.modified != new.node.modified
                || !old.is_same(&new))
        {
            plan.resets.push(pair);
        }
        Ok(subdirectories)
    }

    pub(crate) fn commit_restore_snapshot(
        &mut self,
        plan: SnapshotRestore<'_>,
        at: UnixMs,
        events: &mut Vec<Event>,
    ) {
        let SnapshotRestore { identity: by, top, frozen, undelete_ms, mut recreations, mut resets, .. } =
            plan;
        if let Some(name) = plan.keep_as {
            self.commit_snapshot(top, name, TakenBy::Request, at);
        }
        for (node, path) in plan.discards {
            self.commit_discard(&Discard::new(node, &path, by, undelete_ms), at);
        }
        // Maps each hard-linked file of the snapshot to its recreation.
        let mut linked = BTreeMap::new();
        // Create entries in name order, because a listing is fastest if the ids are in that order.
        recreations.reverse();
        while let Some((original, slot)) = recreations.pop() {
            let old = ResolvedNode::of_entry(&frozen, original);
            if old.id != original {
                // A file that is still in the tree was kept because it is unchanged.
                let unchanged = || self.namespace.is_below(old.id, top).then_some(old.id);
                if let Some(file) = linked.get(&old.id).copied().or_else(unchanged) {
                    self.namespace.add_link(file, slot, at);
                    self.inherit_floor(original, file);
                    continue;
                }
            }
            let id = self.recreate_node(&frozen, &old, &slot, events);
            self.touch_restored(id, at);
            if old.is_directory() {
                resets.push(DirectoryPair { snapshot: original, live: id });
                let first = recreations.len();
                let entries = frozen.named_entries(original, "");
                recreations
                    .extend(entries.map(|(name, original)| (original, EntrySlot::vacant(id, name.into()))));
                recreations[first..].reverse();
            } else if old.id != original {
                linked.insert(old.id, id);
                self.inherit_floor(original, id);
            }
        }
        for DirectoryPair { snapshot: old_directory, live: live_directory } in resets {
            let old = ResolvedNode::of_entry(&frozen, old_directory);
            let Node { modified, owner, group, mode, acls, .. } = old.node;
            let node = Node {
                modified,
                owner,
                group,
                mode,
                acls,
                changed: Some(self.namespace.clock.time(at)),
                ..self.namespace.existing_node(live_directory)
            };
            self.namespace.put(live_directory, &node);
            self.erase_xattrs(live_directory);
            self.namespace.metadata.remove(&key(live_directory.0));
            self.copy_metadata(&old, live_directory);
        }
        if self.has_classes() {
            events.push(Event::ClassSet(top));
        }
    }

    /// Recreates one node of the snapshot. This changes the modification time of its directory, which the
    /// caller must restore.
    fn recreate_node(
        &mut self,
        frozen: &Namespace,
        old: &ResolvedNode<'_>,
        slot: &EntrySlot,
        events: &mut Vec<Event>,
    ) -> FileId {
        let Node { modified, owner, group, mode, acls, ref kind, .. } = old.node;
        let attributes = Attributes { owner, group, mode, acls };
        let id = match kind {
            Kind::File(file) => {
                let extents = frozen.extents.from(old.id, file, 0).map(|(.., extent)| extent);
                let File { crc, is_crc_unknown, original, options, .. } = *file;
                let empty = File { crc, is_crc_unknown, original, ..File::new(options) };
                let contents = self.copy_extents(empty, extents);
                self.namespace.create_file(slot, attributes, contents, modified.to_ms())
            }
            kind => {
                let kind =
                    if old.is_directory() { Kind::Directory(Directory::default()) } else { kind.clone() };
                self.namespace.create(slot.clone(), attributes, kind, modified.to_ms())
            }
        };
        self.namespace.put(id, &Node { modified, ..self.namespace.existing_node(id) });
        let extents = self.count_copy(id);
        self.copy_metadata(old, id);
        // A class belongs to the location, not to the snapshot.
        if let Some(entry) = slot.existing {
            self.inherit_class(self.namespace.link_target(entry), id);
        }
        // A file that was moved elsewhere may have been given a class for its new location.
        if self.is_discarded(old.id) {
            self.copy_class(old.id, id);
        }
        self.inherit_original_options(old.id, id);
        self.inherit_floor(old.id, id);
        self.raise_targets(id, &extents, events);
        id
    }

    fn copy_metadata(&mut self, old: &ResolvedNode<'_>, id: FileId) {
        for (name, value) in old.metadata() {
            self.namespace.metadata.insert(&[key(id.0), name].concat(), value);
        }
    }
}
