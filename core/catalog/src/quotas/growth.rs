//! Enforces quotas when a record is applied.
//!
//! A change is rejected only if it makes the usage of some limited directory grow beyond the limit. Growth is
//! net, so deleting, truncating, overwriting, replacing with something smaller and renaming within a tree
//! always succeed. Nothing is reserved. Acknowledged data is never rejected: the seal of a tail is not
//! checked, and neither is a delegated step within its holder's allowance. A mount's buffered writes may
//! exceed a limit by a fixed amount.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use crate::apply::Plan;
use crate::changes::Rename;
use crate::command::Change;
use crate::names::namespace::{EntrySlot, Mark, ROOT};
use crate::names::node::{Node, Weight};
use crate::names::path::Path;
use crate::snapshots::SnapshotRestore;
use crate::standbys::StandbyPlan;
use crate::versions::NewVersion;
use crate::{Catalog, Owner, Upload, as_root};
use cairn_core_types::error::{MasterError, QuotaResource, QuotaViolation};
use cairn_core_types::id::{ChunkId, FileId};
use cairn_core_types::levels;
use cairn_core_types::message::{Identity, QuotaLimits};
use cairn_core_types::reached;

/// A file that grows by less than this adds less than 2^61 bytes to the root, even with the most hard links.
const ORDINARY_GROWTH: u64 = 1 << 44;

/// A file, and the length that an edit would give it.
#[derive(Clone, Copy)]
pub(crate) struct Resize<'a> {
    pub(crate) id: FileId,
    pub(crate) node: &'a Node,
    pub(crate) length: u64,
}

/// A change of usage.
#[derive(Clone, Copy, Debug, Default)]
struct Delta {
    bytes: i128,
    inodes: i128,
    /// The number of names that arrive and may lead to an open tail, less those that leave.
    appendable: i64,
}

impl Delta {
    fn add(self, other: Delta) -> Delta {
        Delta {
            bytes: self.bytes + other.bytes,
            inodes: self.inodes + other.inodes,
            appendable: self.appendable + other.appendable,
        }
    }
}

/// A sum of file lengths and of names.
#[derive(Clone, Copy, Debug, Default, Hash, Serialize, Deserialize)]
pub(crate) struct Amount {
    bytes: i128,
    inodes: i128,
}

impl Amount {
    pub(crate) fn add(&mut self, bytes: u64, inodes: u64) {
        self.bytes += i128::from(bytes);
        self.inodes += i128::from(inodes);
    }
}

/// What a change adds to the entries of each directory, and removes from them.
#[derive(Debug, Default)]
pub(crate) struct Growth {
    by_directory: BTreeMap<FileId, Delta>,
    /// The nodes that arrive, and may be or contain a file with an open tail.
    arriving: Vec<FileId>,
    /// The change itself opens a tail.
    opens_tail: bool,
    /// The bytes by which the change may exceed a limit.
    overshoot: u64,
}

impl Growth {
    fn apply(&mut self, directory: FileId, delta: Delta) {
        let sum = self.by_directory.entry(directory).or_default();
        *sum = sum.add(delta);
    }

    pub(crate) fn add(&mut self, directory: FileId, bytes: u64, inodes: u64) {
        self.apply(directory, Delta { bytes: bytes.into(), inodes: inodes.into(), appendable: 0 });
    }

    pub(crate) fn replace(&mut self, directory: FileId, old: Amount, new: Amount) {
        self.apply(
            directory,
            Delta { bytes: new.bytes - old.bytes, inodes: new.inodes - old.inodes, appendable: 0 },
        );
    }

    /// Removes an entry with its subtree from its directory.
    pub(crate) fn remove(&mut self, catalog: &Catalog, entry: FileId) {
        let node = catalog.namespace.existing_node(entry);
        let Weight { length, files, directories, .. } = catalog.namespace.weight_of(entry, &node);
        let bytes = -i128::from(length);
        let inodes = -i128::from(files + directories);
        self.apply(node.parent, Delta { bytes, inodes, appendable: 0 });
    }

    /// Adds a new file, and removes the one that it replaces.
    fn create(&mut self, catalog: &Catalog, to: &EntrySlot, length: u64) {
        self.add(to.parent, length, 1);
        to.existing.into_iter().for_each(|replaced| self.remove(catalog, replaced));
    }

    /// Adds an existing node with its subtree to a directory.
    fn attach(&mut self, catalog: &Catalog, id: FileId, directory: FileId) {
        let Weight { length, files, directories, .. } =
            catalog.namespace.weight_of(id, &catalog.namespace.existing_node(id));
        self.apply(
            directory,
            Delta { bytes: length.into(), inodes: (files + directories).into(), appendable: 1 },
        );
        self.arriving.push(catalog.namespace.link_target(id));
    }

    fn rename(&mut self, catalog: &Catalog, rename: &Rename<'_>) {
        self.attach(catalog, rename.node, rename.to.parent);
        self.remove(catalog, rename.node);
        self.apply(
            catalog.namespace.existing_node(rename.node).parent,
            Delta { appendable: -1, ..Delta::default() },
        );
        rename.replaced.iter().for_each(|replaced| self.remove(catalog, replaced.node));
    }
}

impl Catalog {
    /// Rejects a plan that would exceed a quota.
    pub(crate) fn check_quotas(&self, change: &Change, plan: &Plan<'_>) -> Result<(), MasterError> {
        // Without quotas only the root's implicit limit applies, which only shared data can reach.
        let is_shared =
            matches!(plan, Plan::Link(..) | Plan::Concat(_) | Plan::Restore(_) | Plan::RestoreSnapshot(_));
        if !self.namespace.is_counted() || self.quotas.is_empty() && !is_shared {
            return Ok(());
        }
        let root = as_root();
        let identity = change.user().unwrap_or(&root);
        let mut growth = Growth::default();
        if let Some(whiteout) = self.whiteout_left_by(change, plan) {
            growth.add(whiteout.slot.parent, 0, 1);
        }
        match plan {
            Plan::Mkdir(plan) => growth.add(plan.parent, 0, plan.names.len() as u64),
            // A rollback is never rejected, because a promotion depends on it.
            Plan::Standby(plan) if self.has_level(levels::STANDBY_REPAIR) => {
                let StandbyPlan::Create(mkdir) = &**plan else { return Ok(()) };
                growth.add(mkdir.parent, 0, 1);
            }
            Plan::MakeNode(plan) => growth.create(self, &plan.to, 0),
            Plan::CreateFile(plan) => growth.create(self, &plan.to, 0),
            Plan::BeginUpload(upload) => return self.check_upload_quota(upload),
            Plan::CompleteUpload(plan) => growth.create(self, &plan.to, plan.length),
            Plan::Concat(plan) => growth.create(self, &plan.to, plan.length),
            Plan::Rename(rename) | Plan::Move(rename) => growth.rename(self, rename),
            Plan::Exchange(renames) => renames.iter().for_each(|rename| growth.rename(self, rename)),
            Plan::Publish(publish) => {
                publish.rename().into_iter().for_each(|rename| growth.rename(self, rename));
                publish.version.iter().for_each(|version| version.add_growth(self, &mut growth));
            }
            Plan::Link(link) => growth.attach(self, link.file, link.to.parent),
            Plan::Restore(plan) => {
                if let Some(deleted) = self.trash.entry(plan.entry) {
                    growth.attach(self, deleted.node, plan.to.parent);
                }
            }
            Plan::GrantTail(plan) => {
                growth.opens_tail = true;
                for parent in
                    self.namespace.parents_of(plan.file, &self.namespace.existing_node(plan.file)).keys()
                {
                    growth.apply(*parent, Delta { appendable: 1, ..Delta::default() });
                }
            }
            Plan::Snapshot(_, name, _) if self.is_mirror_snapshot(name) => return Ok(()),
            Plan::Snapshot(directory, ..)
            | Plan::ScheduledSnapshot(directory, ..)
            | Plan::TemporarySnapshot(directory, ..) => {
                return self.check_snapshot_quota(identity, *directory);
            }
            Plan::RestoreSnapshot(plan) => return self.check_restore_quotas(identity, plan),
            _ => return Ok(()),
        }
        self.check_growth(identity, growth)
    }

    pub(crate) fn check_restore_quotas(
        &self,
        identity: &Identity,
        restore: &SnapshotRestore,
    ) -> Result<(), MasterError> {
        if !self.namespace.is_counted() {
            return Ok(());
        }
        self.check_snapshot_quota(identity, restore.top())?;
        self.check_growth(identity, restore.growth())
    }

    /// Checks that a file of `length` bytes fits at `to`.
    pub(crate) fn check_new_file_quota(
        &self,
        identity: &Identity,
        to: &EntrySlot,
        length: u64,
    ) -> Result<(), MasterError> {
        self.check_new_version_quota(identity, to, length, None)
    }

    /// Like `check_new_file_quota`. With a `version`, the replaced file may stay in its bucket.
    pub(crate) fn check_new_version_quota(
        &self,
        identity: &Identity,
        to: &EntrySlot,
        length: u64,
        version: Option<&NewVersion<'_>>,
    ) -> Result<(), MasterError> {
        if self.quotas.is_empty() {
            return Ok(());
        }
        let mut growth = Growth::default();
        growth.create(self, to, length);
        version.into_iter().for_each(|version| version.add_growth(self, &mut growth));
        self.check_growth(identity, growth)
    }

    /// Checks that the sealed chunks of an upload would fit, so that its writer does not send the rest in
    /// vain.
    pub fn check_upload_quota(&self, upload: &Upload) -> Result<(), MasterError> {
        if self.quotas.is_empty() {
            return Ok(());
        }
        let slot = Path::parse(&upload.path).and_then(|path| self.namespace.slot(&upload.identity, &path));
        let Some(slot) = slot.ok().filter(|slot| self.quotas_above(slot.parent).next().is_some()) else {
            return Ok(());
        };
        // The chunks are visited only near the limit.
        let at_most = (upload.chunks.len() as u64).saturating_mul(upload.options.chunk_bytes);
        self.check_new_file_quota(&upload.identity, &slot, at_most).or_else(|_| {
            let sealed =
                upload.chunks.iter().filter_map(|chunk| self.sealed(*chunk)).map(|sealed| sealed.length);
            self.check_new_file_quota(&upload.identity, &slot, sealed.sum())
        })
    }

    pub(crate) fn check_length_quota(
        &self,
        identity: &Identity,
        resize: Resize<'_>,
        overshoot: u64,
    ) -> Result<(), MasterError> {
        let Resize { id, node, length } = resize;
        let increase = length.saturating_sub(node.file().map_or(0, |file| file.length));
        let is_far_from_overflow =
            || increase < ORDINARY_GROWTH && self.namespace.totals().length < QuotaLimits::MAX / 2;
        if increase == 0 || !self.namespace.is_counted() || self.quotas.is_empty() && is_far_from_overflow() {
            return Ok(());
        }
        let mut growth = Growth { overshoot, ..Growth::default() };
        for (parent, link_count) in self.namespace.parents_of(id, node).iter() {
            growth.apply(
                *parent,
                Delta { bytes: i128::from(increase) * i128::from(*link_count), ..Delta::default() },
            );
        }
        // A deleted file is not charged, but must not grow without bound: all of it must fit where it was.
        if let Some(directory) = self.former_directory(id) {
            growth.add(directory, length, 0);
        }
        self.check_growth(identity, growth)
    }

    /// Returns the deepest directory that still exists on the path of a deleted file.
    pub(super) fn former_directory(&self, id: FileId) -> Option<FileId> {
        let (_, deleted) = self.trash.of_node(self.namespace.top_of(id)?)?;
        Some(self.deepest_at(deleted.path.rsplit_once('/').map_or("", |(above, _)| above)).node)
    }

    pub(crate) fn check_growth(&self, identity: &Identity, growth: Growth) -> Result<(), MasterError> {
        if self.quotas.is_waived {
            return Ok(());
        }
        let Growth { by_directory, arriving, opens_tail, overshoot } = growth;
        for (id, node, delta) in self.namespace.sum_upwards(by_directory, Delta::add) {
            let (Some(limits), Some(directory)) = (self.limits_of(id), node.directory()) else { continue };
            let Weight { length, files, directories, .. } = directory.below;
            // The length of a tail is not logged yet, so a tree accepts one only while it has a byte to
            // spare.
            let is_full =
                limits.bytes.is_some_and(|limit| i128::from(length) + delta.bytes.min(0) >= limit.into());
            let brings_tail = |node: &FileId| !self.is_below(*node, id) || delta.appendable > 0;
            let gets_tail = is_full
                && (opens_tail
                    || arriving
                        .iter()
                        .filter(|node| brings_tail(node))
                        .any(|node| self.namespace.has_mark_below(*node, Mark::Tail)));
            let bytes = if gets_tail { delta.bytes.max(1) } else { delta.bytes };
            let resources = [
                (QuotaResource::Inodes, limits.inodes, files + directories, delta.inodes),
                (QuotaResource::Bytes, limits.bytes, length, bytes),
            ];
            for (resource, limit, used, increase) in resources {
                if let Some(limit) = limit.filter(|limit| {
                    increase > 0 && i128::from(used) + increase > i128::from(*limit) + i128::from(overshoot)
                }) && self.namespace.top_of(id) == Some(ROOT)
                {
                    reached!("catalog.quota_exceeded");
                    let directory = self.quota_name(identity, id);
                    let needs = u64::try_from(increase).unwrap_or(u64::MAX);
                    return Err(QuotaViolation { directory, resource, used, limit, needs }.into());
                }
            }
        }
        Ok(())
    }

    /// Returns the limits of a directory, including the root's implicit one.
    pub(super) fn limits_of(&self, directory: FileId) -> Option<QuotaLimits> {
        let own = self.quotas.limits.get(&directory).copied();
        if directory != ROOT {
            return own;
        }
        let own = own.unwrap_or_default();
        Some(QuotaLimits { bytes: own.bytes.or(Some(QuotaLimits::MAX)), ..own })
    }

    fn quota_name(&self, identity: &Identity, directory: FileId) -> String {
        if directory == ROOT { "/".into() } else { self.visible_name_of(identity, directory) }
    }

    fn check_snapshot_quota(&self, identity: &Identity, top: FileId) -> Result<(), MasterError> {
        for (id, limit) in self.quotas_above(top).filter_map(|(id, limits)| Some((id, limits.snapshots?))) {
            let used = self.snapshots_under_quota(id);
            if used >= limit {
                let directory = self.quota_name(identity, id);
                let resource = QuotaResource::Snapshots;
                return Err(QuotaViolation { directory, resource, used, limit, needs: 1 }.into());
            }
        }
        Ok(())
    }

    /// Returns the open tails in the trees whose byte limit is reached if each tail has its `committed`
    /// length. It considers only the trees that contain one of the tails `reported`.
    pub fn tails_over_quota(
        &self,
        reported: &BTreeSet<ChunkId>,
        committed: impl Fn(ChunkId) -> u64,
    ) -> Vec<ChunkId> {
        let mut limited = BTreeMap::new();
        for chunk in reported.iter().take_while(|_| !self.quotas.is_empty()) {
            let Some(Owner::File(file)) = self.chunk(*chunk).map(|chunk| chunk.owner) else { continue };
            let quotas = self.namespace.links_of(file).chain([file]).flat_map(|name| self.quotas_above(name));
            limited.extend(quotas.filter_map(|(directory, limits)| Some((directory, limits.bytes?))));
        }
        let mut over_quota = BTreeSet::new();
        for (directory, limit) in limited {
            let tails: Vec<ChunkId> =
                self.names_with_tails_below(directory).map(|(.., chunk)| chunk).collect();
            let logged = self.counters(directory).unwrap_or_default().bytes;
            if tails.iter().map(|chunk| committed(*chunk)).fold(logged, u64::saturating_add) >= limit {
                over_quota.extend(tails.into_iter().filter(|chunk| committed(*chunk) > 0));
            }
        }
        over_quota.into_iter().collect()
    }
}
