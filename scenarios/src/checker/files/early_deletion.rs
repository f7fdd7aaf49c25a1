//! Checks that the leader deletes restorable data early only if that is necessary and can help (invariant
//! 78). The checker measures the simulated disks, and finds the live bytes by walking all files.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use cairn_core::id::ChunkId;
use cairn_core::master::catalog::{Catalog, Owner};
use cairn_core::master::{Background, EarlyDeletion, Master};
use cairn_core::message::{ExtentPlan, VolumeCondition};

use crate::checker::stored;
use crate::cluster::per_node::PerNode;
use crate::cluster::{Cluster, chunk_of, is_journal, is_purged, lock};
use crate::violation::Violations;
use crate::workload::operation::Operation;

pub const NAME: &str = "space";

/// The former paths of the trash entries that leaders have deleted early.
#[derive(Clone, Default)]
pub struct PurgedPaths(Arc<Mutex<Vec<String>>>);

impl PurgedPaths {
    pub fn count(&self) -> usize {
        lock(&self.0).len()
    }

    /// Whether the operation restores one of them.
    pub fn is_restored_by(&self, operation: &Operation) -> bool {
        matches!(operation, Operation::Restore { path } if lock(&self.0).contains(path))
    }
}

/// Checks each decision at the moment when the leader takes it.
pub fn watch(cluster: &Cluster, violations: &Violations) -> PurgedPaths {
    let cluster_handle = cluster.clone();
    let violations = violations.clone();
    let purged = PurgedPaths::default();
    let paths = purged.clone();
    let mut checked = PerNode::default();
    cluster.world.observe(move |_, name, master: &Master| {
        let Some(deletion) = master.last_early_deletion() else { return };
        if Option::replace(checked.of(name), deletion.at) == Some(deletion.at) {
            return;
        }
        let trash = master.catalog().list_trash(&stored::root(), None, u32::MAX, u64::MAX).entries;
        let deleted = trash.into_iter().filter(|entry| deletion.trash_entries.contains(&entry.id));
        lock(&paths.0).extend(deleted.map(|entry| entry.path));
        violations.add_err(NAME, check_deletion(&cluster_handle, master, deletion));
    });
    purged
}

/// The ranges of chunks that some set of files needs.
#[derive(Clone, Default)]
struct LiveRanges(BTreeMap<ChunkId, BTreeSet<(u64, u64)>>);

impl LiveRanges {
    fn add(&mut self, extents: Vec<ExtentPlan>) {
        for ExtentPlan { chunk, chunk_offset, length, .. } in extents {
            self.0.entry(chunk.chunk).or_default().insert((chunk_offset, chunk_offset + length));
        }
    }

    fn add_tree(&mut self, catalog: &Catalog, top: String) -> Result<(), String> {
        stored::files_below(catalog, top)?.into_iter().for_each(|(.., extents)| self.add(extents));
        Ok(())
    }

    fn bytes(&self, chunk: ChunkId) -> u64 {
        let mut bytes = 0;
        let mut covered = 0;
        for (start, end) in self.0.get(&chunk).into_iter().flatten() {
            bytes += end.saturating_sub(covered.max(*start));
            covered = covered.max(*end);
        }
        bytes
    }
}

/// Returns the bytes of a replica that compaction or a drop would certainly free.
fn garbage_in(catalog: &Catalog, in_snapshots: &LiveRanges, chunk: ChunkId, length: u64) -> u64 {
    let Some(entry) = catalog.chunk(chunk) else {
        return if catalog.has_allocated(chunk) { length } else { 0 };
    };
    let dead = length.saturating_sub(entry.refs + in_snapshots.bytes(chunk));
    let is_compactable = entry.is_partially_referenced
        && entry.open().is_none()
        && entry.group.is_none()
        && dead * 5 >= length;
    if is_compactable { dead } else { 0 }
}

fn check_deletion(cluster: &Cluster, master: &Master, deletion: &EarlyDeletion) -> Result<(), String> {
    let catalog = master.catalog();
    let shape = &cluster.shape;
    if catalog.retained_bytes() > 0 {
        return Err("the leader deletes restorable data while it retains extents for backups".into());
    }
    let (mut permanent, mut in_snapshots) = <(LiveRanges, LiveRanges)>::default();
    permanent.add_tree(catalog, String::new())?;
    let standbys = catalog.list_standbys(catalog.latest());
    let is_history = |snapshot: &cairn_core::message::SnapshotStatus| {
        let is_unneeded = |standby: &cairn_core::message::StandbyStatus| {
            let base = standby.cycle.as_ref().and_then(|cycle| cycle.base.as_ref());
            standby.path == snapshot.path
                && standby.published != snapshot.name
                && base != Some(&snapshot.name)
        };
        snapshot.name.starts_with(cairn_core::message::MIRROR_SNAPSHOT_PREFIX)
            && standbys.iter().any(is_unneeded)
    };
    for snapshot in stored::snapshots(catalog)? {
        in_snapshots.add_tree(catalog, stored::snapshot_path(&snapshot))?;
        if !(snapshot.by_schedule || is_history(&snapshot)) || !shape.master.snapshots_yield {
            permanent.add_tree(catalog, stored::snapshot_path(&snapshot))?;
        }
    }
    // These keep their reservations.
    let stuck: Vec<ChunkId> = master.stuck_tails().iter().map(|tail| tail.chunk).collect();
    let required_bytes = shape.chunkserver.reserve_bytes + shape.master.min_free_bytes + deletion.chunk_bytes;
    // Journals grow and shrink between two heartbeats.
    let slack = 2 * shape.chunkserver.journal_bytes + deletion.chunk_bytes;
    let mut servers_with_room = BTreeSet::new();
    let mut servers_helped = BTreeSet::new();
    for server in Background(master).servers().iter().filter(|server| !server.is_draining) {
        let Some(name) = catalog.place(server.id).map(|location| location.address.0.to_string()) else {
            continue;
        };
        for index in cluster.disks(&name) {
            let Some(reported) = server.volumes.get(usize::from(index)) else { continue };
            // A fault may have resized the disk since the last heartbeat.
            let mut without_deleting = reported.total_bytes;
            let mut at_best = reported.total_bytes;
            for (path, length) in
                cluster.world.files(&name, index).into_iter().filter(|file| !is_purged(&file.0))
            {
                let (current, minimum) = match chunk_of(&path) {
                    Some(chunk) if stuck.contains(&chunk) => (shape.master.chunk_bytes, 0),
                    Some(chunk)
                        if catalog
                            .chunk(chunk)
                            .is_some_and(|entry| matches!(entry.owner, Owner::Upload(_))) =>
                    {
                        (length, length)
                    }
                    Some(chunk) => (
                        length - garbage_in(catalog, &in_snapshots, chunk, length),
                        permanent.bytes(chunk).min(length),
                    ),
                    None if is_journal(&path) => (length, 0),
                    None => (length, length),
                };
                without_deleting = without_deleting.saturating_sub(current);
                at_best = at_best.saturating_sub(minimum);
            }
            let is_working =
                matches!(reported.condition, Some(VolumeCondition::Good | VolumeCondition::Full));
            if is_working && without_deleting >= required_bytes + slack {
                servers_with_room.insert(name.clone());
            }
            if at_best >= required_bytes {
                servers_helped.insert(name.clone());
            }
        }
    }
    match usize::from(deletion.quorum) {
        quorum if servers_with_room.len() >= quorum => {
            Err(format!("{deletion:?} is unnecessary: {servers_with_room:?} can make room without it"))
        }
        quorum if servers_helped.len() < quorum => {
            Err(format!("{deletion:?} cannot help: at best, {servers_helped:?} have room"))
        }
        _ => Ok(()),
    }
}
