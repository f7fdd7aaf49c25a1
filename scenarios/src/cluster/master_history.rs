//! Remembers what the masters' disks no longer show: removed log records, and masters that an operator has
//! abandoned.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use cairn_core::disk::DiskRequest;
use cairn_core::master::{Master, segment_index};
use runtime_sim::World;

use super::{Cluster, SharedState, is_log_segment, lock, log_segments};
use crate::cluster::masters::{Records, is_master, read_segments};

#[derive(Default)]
pub(super) struct MasterHistory {
    /// Operation log records that a master has removed because a checkpoint covers them.
    removed_log: Records,
    /// Masters that an operator has abandoned by forcing the cluster to continue without them.
    abandoned: BTreeSet<String>,
    /// The runs of `--accept-backup` that the abandoned masters may still reject or overrule.
    undecided_restores: usize,
}

pub(super) fn watch_removed_segments(world: &World, shared: Arc<Mutex<SharedState>>) {
    let world_handle = world.clone();
    world.observe_disks(move |_, node, request| match request {
        DiskRequest::Remove(path) if is_master(node) && is_log_segment(&path.name) => {
            // A later leader may have replaced this segment's records in any later segment, and may still
            // replace those that are not applied.
            let applied = world_handle.inspect(node, Master::applied_index).unwrap_or(0);
            let mut segments = log_segments(&world_handle, node);
            segments.retain(|(name, _)| name.as_str() >= &*path.name);
            let later = segments.iter().find(|(name, _)| name.as_str() > &*path.name);
            let next = later.and_then(|(name, _)| segment_index(name)).unwrap_or(u64::MAX);
            let (mut records, complete_from) = read_segments(&world_handle, node, &segments);
            records.split_off(&next.min(applied + 1));
            let removed = &mut lock(&shared).masters.removed_log;
            for (index, record) in records {
                if index >= complete_from || !removed.contains_key(&index) {
                    removed.insert(index, record);
                }
            }
        }
        _ => {}
    });
}

impl Cluster {
    /// Returns the log records that may no longer be on any master's disk.
    pub(crate) fn removed_log(&self) -> Records {
        lock(&self.shared).masters.removed_log.clone()
    }

    /// Records that an operator forced the cluster to continue without these masters.
    pub(crate) fn record_abandoned_masters(&self, masters: &[String]) {
        lock(&self.shared).masters.abandoned.extend(masters.iter().cloned());
    }

    /// Runs `decide`, which finds out which side of an `--accept-backup` survives, in the background.
    pub(crate) fn decide_restore(&self, decide: impl Future<Output = ()> + Send + 'static) {
        let shared = self.shared.clone();
        lock(&shared).masters.undecided_restores += 1;
        self.world.spawn(async move {
            decide.await;
            lock(&shared).masters.undecided_restores -= 1;
        });
    }

    pub(crate) fn is_restore_undecided(&self) -> bool {
        lock(&self.shared).masters.undecided_restores > 0
    }

    pub(crate) fn is_abandoned(&self, master: &str) -> bool {
        lock(&self.shared).masters.abandoned.contains(master)
    }

    /// Returns the masters that were abandoned since the last call.
    pub(crate) fn take_abandoned_masters(&self) -> BTreeSet<String> {
        std::mem::take(&mut lock(&self.shared).masters.abandoned)
    }
}
