//! Records what the masters have committed. The checker `committed` compares their disks with it, and faults
//! that roll disks back use it to leave one complete log intact.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use cairn_core::id::ClusterId;
use cairn_core::master::catalog::Catalog;
use cairn_core::master::{Master, checkpoint, segment_index};
use cairn_core::time::UnixMs;
use runtime_sim::{DamageKind, World};

use super::masters::{Records, read_records};
use super::{Cluster, is_log_segment, lock, log_segments};

/// The records that masters have applied so far.
#[derive(Clone, Default)]
pub(crate) struct CommittedLog(Arc<Mutex<History>>);

#[derive(Default)]
struct History {
    /// The cluster that the log belongs to. A blank master may start another cluster.
    cluster: Option<ClusterId>,
    /// When the log was last accepted with `--accept-backup`.
    accepted: Option<UnixMs>,
    records: Records,
    /// The last record examined on each master.
    examined: BTreeMap<String, u64>,
    /// Set when another history may legitimately begin. The known records must then survive, and no more are
    /// added.
    is_closed: bool,
    /// The last committed record, if a rollback has left it on no reachable master, or else 0.
    unreachable: u64,
}

impl CommittedLog {
    /// Returns the index of the last record that any master has applied.
    pub(crate) fn last(&self) -> u64 {
        lock(&self.0).records.last_key_value().map_or(0, |(last, _)| *last)
    }

    /// Returns whether a catalog belongs to this cluster, and to its latest history.
    pub(crate) fn is_history_of(&self, catalog: &Catalog) -> bool {
        let history = lock(&self.0);
        history.cluster.is_none_or(|cluster| cluster == catalog.cluster())
            && catalog.adopted() >= history.accepted
    }

    /// Stops recording, because no running node may remember the committed records. They must still remain on
    /// some disk.
    pub(crate) fn close(&self) {
        lock(&self.0).is_closed = true;
    }

    /// Notes that no reachable master has the last committed record.
    pub(crate) fn mark_unreachable(&self) {
        let last = self.last();
        lock(&self.0).unreachable = last;
    }

    /// Returns the index that [`Self::mark_unreachable`] noted, or 0.
    pub(crate) fn unreachable(&self) -> u64 {
        lock(&self.0).unreachable
    }

    /// Stops recording, and forgets the records after `last`, with which `--accept-backup` began a history
    /// that has lost.
    pub(crate) fn overrule(&self, last: u64) {
        let history = &mut *lock(&self.0);
        history.records.retain(|index, _| *index <= last);
        history.accepted = None;
        history.is_closed = true;
    }

    /// Records what the masters have applied since the last call.
    ///
    /// # Errors
    /// Two masters have applied different records at the same index.
    pub(crate) fn update(&self, cluster: &Cluster) -> Result<(), String> {
        let history = &mut *lock(&self.0);
        if history.is_closed {
            return Ok(());
        }
        if history.cluster.is_none() {
            history.cluster = cluster.catalog(|catalog| catalog.cluster());
        }
        let accepted = |name: &String| cluster.inspect_master(name, |master| master.catalog().adopted())?;
        history.accepted = history.accepted.max(cluster.masters().iter().filter_map(accepted).max());
        for name in cluster.masters() {
            let inspect = |master: &Master| (master.applied_index(), Some(master.catalog().cluster()));
            let Some((applied, cluster_id)) = cluster.inspect_master(&name, inspect) else { continue };
            // A restarted master has applied less than before, and may have a different disk.
            let examined = history.examined.get(&name).copied().unwrap_or(0).min(applied);
            history.examined.insert(name.clone(), applied);
            // Abandoned masters may still elect a leader, whose first records form a history of their own.
            let is_abandoned = cluster.is_abandoned(&name) || accepted(&name) < history.accepted;
            if cluster_id != history.cluster || examined == applied || is_abandoned {
                continue;
            }
            let (log, is_corrupt) = log_after(&cluster.world, &name, examined);
            if is_corrupt {
                // The unreadable part may replace readable records, which the master then never applied.
                if cluster.was_damaged(&name, |damage| {
                    damage.kind == DamageKind::SyncFailed || is_log_segment(&damage.path)
                }) {
                    continue;
                }
                return Err(format!("the log of {name} is corrupt, although no damage was injected"));
            }
            for (index, record) in log.range(..=applied) {
                let first = history.records.entry(*index).or_insert_with(|| record.clone());
                if first != record {
                    return Err(format!("{name} applied a different record {index} than another master"));
                }
            }
        }
        Ok(())
    }

    /// Returns whether a master's disk has all committed records, even after losing all unsynced data.
    pub(crate) fn is_on(&self, world: &World, master: &str) -> bool {
        let history = lock(&self.0);
        let Some((last, record)) = history.records.last_key_value() else { return true };
        let (log, _) = log_after(world, master, last - 1);
        match log.get(last) {
            Some(stored) => stored == record,
            // A checkpoint received from another master has no log before it.
            None => {
                let covers = |(path, _): &(String, u64)| checkpoint::index(path) >= Some(*last);
                world.files(master, 0).iter().any(covers)
            }
        }
    }
}

/// Returns the index of the second newest checkpoint, up to which the master removes its log. A power loss
/// can undo any of those removals, and so bring back uncommitted records without the segment that replaced
/// them.
fn obsolete_through(files: &[(String, u64)]) -> u64 {
    let checkpoints: BTreeSet<u64> = files.iter().filter_map(|(path, _)| checkpoint::index(path)).collect();
    checkpoints.into_iter().nth_back(1).unwrap_or(0)
}

/// Returns the records of a master's durable log after index `after` that are not obsolete, and whether that
/// part is corrupt.
fn log_after(world: &World, master: &str, after: u64) -> (Records, bool) {
    let after = after.max(obsolete_through(&world.files(master, 0)));
    let segments = log_segments(world, master);
    let mut records = Records::new();
    let mut is_corrupt = false;
    for (i, (path, _)) in segments.iter().enumerate() {
        let next = segments.get(i + 1).and_then(|(path, _)| segment_index(path)).unwrap_or(u64::MAX);
        if next > after + 1 {
            world.with_durable(master, 0, path, |segment| is_corrupt |= !read_records(segment, &mut records));
        }
    }
    (records.split_off(&(after + 1)), is_corrupt)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_is_obsolete_only_up_to_the_second_newest_checkpoint() {
        let obsolete = |checkpoints: &[u64]| {
            let names = checkpoints.iter().map(|index| format!("checkpoint-{index:020}.tree"));
            let received = format!("checkpoint-{:020}.taken", 900);
            obsolete_through(&names.chain([received]).map(|name| (name, 0)).collect::<Vec<_>>())
        };
        assert_eq!(obsolete(&[]), 0);
        assert_eq!(obsolete(&[480]), 0);
        assert_eq!(obsolete(&[560, 480]), 480);
        assert_eq!(obsolete(&[480, 560, 400]), 480);
    }
}
