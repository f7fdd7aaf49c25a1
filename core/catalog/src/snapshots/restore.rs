//! Restores a directory to a snapshot, in place. A small restore takes one log record, and a
//! [large one](crate::restores) runs the same code in steps.
//!
//! Only entries that differ are touched. Those that the snapshot lacks go to the trash, and missing or
//! changed ones are recreated from the snapshot's chunks. The effect equals a delete followed by a copy, so a
//! concurrent garbage collection or compaction needs no special case.

mod planning;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use self::planning::{Planner, Planning};
use super::compare::ResolvedNode;
use crate::apply::Plan;
use crate::changes::Discard;
use crate::files::file::File;
use crate::names::namespace::{Attributes, EntrySlot, Namespace};
use crate::names::node::{Directory, Kind, Node};
use crate::quotas::growth::{Amount, Growth};
use crate::record::Record;
use crate::restores::ENTRIES_AT_ONCE;
use crate::shared_map::SharedMap;
use crate::shared_queue::SharedQueue;
use crate::snapshots::TakenBy;
use crate::subtree_walk::SubtreeWalk;
use crate::tree::number::key;
use crate::{Catalog, Event};
use cairn_core_types::error::MasterError;
use cairn_core_types::id::FileId;
use cairn_core_types::levels;
use cairn_core_types::message::Identity;
use cairn_core_types::time::UnixMs;

/// A directory of the snapshot, and the live directory at the same path.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
struct DirectoryPair {
    snapshot: FileId,
    live: FileId,
}

/// An entry of the snapshot to recreate, with its subtree.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
struct Recreation {
    original: FileId,
    parent: FileId,
    name: Arc<str>,
    /// The node that it replaces.
    existing: Option<FileId>,
}

pub(crate) struct RestoreArgs<'a> {
    pub(crate) path: &'a str,
    pub(crate) name: &'a str,
    pub(crate) keep_as: &'a str,
    pub(crate) undelete_ms: u64,
}

#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
struct Request {
    identity: Identity,
    top: FileId,
    path: String,
    snapshot: u16,
    /// The name of a snapshot of the state before the restore, until that is taken.
    keep_as: Option<String>,
    undelete_ms: u64,
}

#[derive(Clone, Copy, Debug, Default, Hash, Serialize, Deserialize)]
struct Usage {
    added: Amount,
    removed: Amount,
}

#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
struct Totals {
    /// The number of names that are created or deleted.
    entry_count: u64,
    /// What changes at and below each directory that matters to quotas.
    usage: BTreeMap<FileId, Usage>,
}

/// A restore: first its plan, and then the work that is left.
#[derive(Clone, Debug, Default, Hash, Deserialize)]
pub(crate) struct SnapshotRestore {
    request: Request,
    totals: Totals,
    /// The snapshot's directories whose entries are being recreated, each with its recreation.
    recreating: SubtreeWalk<FileId>,
    planning: Planning,
    discards: SharedQueue<(FileId, String)>,
    recreations: SharedQueue<Recreation>,
    /// Directories whose attributes are restored.
    resets: SharedQueue<DirectoryPair>,
    /// Maps each hard-linked file of the snapshot to its recreation.
    linked: SharedMap<FileId, FileId>,
}

impl SnapshotRestore {
    pub(crate) fn write(&self, record: &mut Record) {
        let SnapshotRestore { request, totals, recreating, planning, discards, recreations, resets, linked } =
            self;
        record.value(&(request, totals, recreating));
        planning.write(record);
        discards.write(record);
        recreations.write(record);
        resets.write(record);
        record.table(linked);
    }

    pub(crate) fn top(&self) -> FileId {
        self.request.top
    }

    /// Whether the directory already equals the snapshot.
    pub(crate) fn is_empty(&self) -> bool {
        self.totals.entry_count == 0 && self.resets.len() == 0
    }

    /// Returns what the restore creates and discards.
    pub(crate) fn growth(&self) -> Growth {
        let mut growth = Growth::default();
        for (directory, usage) in &self.totals.usage {
            growth.replace(*directory, usage.removed, usage.added);
        }
        growth
    }

    /// Examines about `budget` further entries. Returns whether the plan is complete.
    pub(crate) fn plan(&mut self, catalog: &Catalog, budget: usize) -> Result<bool, MasterError> {
        let frozen = catalog.frozen_namespace(self.request.snapshot)?;
        Planner { catalog, frozen: &frozen, restore: self, budget }.run()
    }

    /// Repeats the checks whose result can change while a large restore is planned.
    pub(crate) fn check_limits(&self, catalog: &Catalog) -> Result<(), MasterError> {
        let Request { identity, path, keep_as, .. } = &self.request;
        keep_as.iter().try_for_each(|name| catalog.check_new_snapshot(identity, path, name).map(drop))?;
        catalog.check_restore_quotas(identity, self)
    }

    /// Entries are created in name order, because a listing is fastest if the ids are in that order.
    fn next_recreation(&mut self, frozen: &Namespace) -> Option<Recreation> {
        match self.recreating.next(frozen) {
            Some((name, original, parent)) => {
                Some(Recreation { original, parent, name: name.into(), existing: None })
            }
            None => self.recreations.pop_front(),
        }
    }

    /// Frees one item of each table. Returns whether there was any.
    pub(crate) fn free_one(&mut self) -> bool {
        self.planning.free_one()
            | self.discards.pop_front().is_some()
            | self.recreations.pop_front().is_some()
            | self.resets.pop_front().is_some()
            | self.linked.pop_first().is_some()
    }
}

impl Catalog {
    pub(crate) fn prepare_restore_snapshot<'a>(
        &self,
        identity: &Identity,
        args: RestoreArgs<'_>,
    ) -> Result<Plan<'a>, MasterError> {
        let RestoreArgs { path, name, keep_as, undelete_ms } = args;
        let number = self.own_snapshot(identity, path, name)?;
        self.check_new_snapshot(identity, path, keep_as)?;
        let mut restore = Box::new(self.new_restore(identity, path, number));
        restore.request.keep_as = Some(keep_as.into());
        restore.request.undelete_ms = undelete_ms;
        // A temporary snapshot can disappear between two steps.
        let may_take_steps = self.has_level(levels::LARGE_RESTORES) && !self.is_temporary_snapshot(number);
        let budget = if may_take_steps { ENTRIES_AT_ONCE.get() } else { usize::MAX };
        let is_small = restore.plan(self, budget)? && restore.totals.entry_count <= budget as u64;
        Ok(if is_small { Plan::RestoreSnapshot(restore) } else { Plan::BeginRestore(restore) })
    }

    /// Plans a restore of snapshot `number` that keeps nothing of the present state.
    pub(crate) fn plan_rollback(
        &self,
        identity: &Identity,
        path: &str,
        number: u16,
    ) -> Result<Box<SnapshotRestore>, MasterError> {
        let mut restore = Box::new(self.new_restore(identity, path, number));
        restore.plan(self, usize::MAX)?;
        Ok(restore)
    }

    fn new_restore(&self, identity: &Identity, path: &str, snapshot: u16) -> SnapshotRestore {
        let top = self.snapshots.all[&snapshot].directory;
        let request =
            Request { identity: identity.clone(), top, path: path.into(), snapshot, ..Request::default() };
        SnapshotRestore { request, planning: Planning::new(self, top, path), ..SnapshotRestore::default() }
    }

    /// Compaction replaces a snapshot's namespace, so each step of a restore looks it up again.
    fn frozen_namespace(&self, number: u16) -> Result<Arc<Namespace>, MasterError> {
        let snapshot = &self.snapshots.all[&number];
        snapshot.namespace.clone().ok_or_else(|| MasterError::NotFound(snapshot.name.clone()))
    }

    pub(crate) fn commit_restore_snapshot(
        &mut self,
        mut plan: Box<SnapshotRestore>,
        at: UnixMs,
        events: &mut Vec<Event>,
    ) {
        self.execute_restore(&mut plan, usize::MAX, at, events);
    }

    /// Changes up to `budget` entries as planned. Returns whether the restore is complete.
    pub(crate) fn execute_restore(
        &mut self,
        restore: &mut SnapshotRestore,
        budget: usize,
        at: UnixMs,
        events: &mut Vec<Event>,
    ) -> bool {
        let frozen =
            self.frozen_namespace(restore.request.snapshot).expect("the plan was made with this snapshot");
        if let Some(name) = restore.request.keep_as.take() {
            self.commit_snapshot(restore.top(), &name, TakenBy::Request, at);
        }
        for _ in 0..budget {
            if let Some((node, path)) = restore.discards.pop_front() {
                let Request { identity, undelete_ms, .. } = &restore.request;
                self.commit_discard(&Discard::new(node, &path, identity, *undelete_ms), at);
            } else if let Some(recreation) = restore.next_recreation(&frozen) {
                let old = ResolvedNode::of_entry(&frozen, recreation.original);
                self.recreate_entry(restore, (&old, recreation), at, events);
            } else if let Some(pair) = restore.resets.pop_front() {
                self.reset_directory(&frozen, pair, at);
            } else {
                if self.has_classes() {
                    events.push(Event::ClassSet(restore.top()));
                }
                return true;
            }
        }
        false
    }

    fn recreate_entry(
        &mut self,
        restore: &mut SnapshotRestore,
        (old, recreation): (&ResolvedNode<'_>, Recreation),
        at: UnixMs,
        events: &mut Vec<Event>,
    ) {
        let Recreation { original, parent, name, existing } = recreation;
        let slot = EntrySlot { parent, name, existing };
        if old.id != original {
            // A file that is still in the tree was kept because it is unchanged.
            let unchanged = || self.namespace.is_below(old.id, restore.top()).then_some(old.id);
            if let Some(file) = restore.linked.get(&old.id).copied().or_else(unchanged) {
                self.namespace.add_link(file, slot, at);
                return self.inherit_floor(original, file);
            }
        }
        let id = self.recreate_node(old, &slot, events);
        if self.has_level(levels::DURABILITY) {
            self.namespace.touch(id, at);
        }
        if old.is_directory() {
            restore.resets.push_back(DirectoryPair { snapshot: original, live: id });
            restore.recreating.enter(original, id);
        } else if old.id != original {
            restore.linked.insert(old.id, id);
            self.inherit_floor(original, id);
        }
    }

    fn reset_directory(&mut self, frozen: &Namespace, pair: DirectoryPair, at: UnixMs) {
        let old = ResolvedNode::of_entry(frozen, pair.snapshot);
        let Node { modified, owner, group, mode, acls, .. } = old.node;
        let changed = Some(self.namespace.clock.time(at));
        let node =
            Node { modified, owner, group, mode, acls, changed, ..self.namespace.existing_node(pair.live) };
        self.namespace.put(pair.live, &node);
        self.erase_xattrs(pair.live);
        self.namespace.metadata.remove(&key(pair.live.0));
        self.copy_metadata(&old, pair.live);
    }

    /// Recreates one node of the snapshot. This changes the modification time of its directory, which the
    /// caller must restore.
    fn recreate_node(&mut self, old: &ResolvedNode<'_>, slot: &EntrySlot, events: &mut Vec<Event>) -> FileId {
        let Node { modified, owner, group, mode, acls, ref kind, .. } = old.node;
        let attributes = Attributes { owner, group, mode, acls };
        let id = match kind {
            Kind::File(file) => {
                let extents = old.extents(file);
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
        if old.is_directory() {
            self.index_bucket(id);
        }
    }
}
