//! Starts and inspects the masters of a simulated cluster: a single one, or a Raft group.

use std::collections::BTreeMap;

use cairn_core::config::{ClientConfig, MasterConfig};
use cairn_core::id::Address;
use cairn_core::master::catalog::Catalog;
use cairn_core::master::{Master, segment_index};
use cairn_core::message::{ClusterStatus, MasterRequest};
use cairn_core::time::{Span, UnixMs};
use runtime_sim::World;

use crate::cluster::{Cluster, MASTER, log_segments, root, scan};
use crate::plan::shape::Shape;
use crate::workload::checker::health;
use crate::workload::perform::master;

/// How long abandoned masters keep running next to the cluster before they are wiped.
const ABANDONED_RUN_TIME: Span = Span::from_ms(5_000);
const OPERATOR_POLL_INTERVAL: Span = Span::from_ms(500);
/// Attempts to add a master. The leader may not be ready for that at first.
const MAX_ADD_ATTEMPTS: usize = 20;

/// Records of a log by their index: op and payload.
pub(crate) type Records = BTreeMap<u64, (u8, Vec<u8>)>;

/// A history, identified by its last `--accept-backup`, and a term in it. Each history counts its own terms.
pub(crate) type Term = (Option<UnixMs>, u64);

pub(crate) fn term_of(master: &Master) -> Term {
    (master.catalog().adopted(), master.raft_status().term)
}

/// The name of master `i`.
pub fn master_name(i: usize) -> String {
    if i == 0 { MASTER.to_owned() } else { format!("{MASTER}{}", i + 1) }
}

/// Whether a node is a master.
pub fn is_master(node: &str) -> bool {
    node.starts_with(MASTER)
}

/// Starts a shape's masters. The first one creates the cluster and adds the others.
pub(crate) async fn start_masters(world: &World, shape: &Shape, config: &MasterConfig) {
    let count = shape.masters;
    world.start_master(MASTER, config.clone());
    if count == 1 {
        return;
    }
    let names: Vec<String> = (0..count).map(master_name).collect();
    let checkpoint_bytes = if shape.lone_checkpoints { 0 } else { config.checkpoint_bytes };
    let config = MasterConfig { checkpoint_bytes, ..config.clone() };
    let client = world.start_client("founder", ClientConfig::default(), root(), &names);
    for name in &names[1..] {
        world.start_joining_master(name, config.clone());
        let request = MasterRequest::AddMaster { address: Address::new(name), votes: true };
        let _ = master(&client, request).await;
    }
    let all_vote = |status: ClusterStatus| {
        status.masters.len() == count && status.masters.iter().all(|master| master.votes)
    };
    // A failure to finish in this time shows up in the later checks.
    for _ in 0..200 {
        if health::status(&client).await.is_ok_and(all_vote) {
            break;
        }
        world.sleep(Span::from_ms(50)).await;
    }
    world.kill(client.name());
    // The founder had no masters to join at first. From now on it restarts like the others.
    world.set_joins(MASTER, true);
}

/// Restarts abandoned masters on blank disks and adds them to the cluster again.
pub(crate) async fn readd_abandoned_masters(cluster: &Cluster) {
    let is_needed = cluster.masters().iter().any(|name| cluster.is_abandoned(name));
    if !is_needed {
        return;
    }
    let Some(client) = cluster.clients.first() else { return };
    cluster.world.sleep(ABANDONED_RUN_TIME).await;
    while cluster.is_restore_undecided() {
        cluster.world.sleep(OPERATOR_POLL_INTERVAL).await;
    }
    let world = &cluster.world;
    let abandoned = cluster.take_abandoned_masters();
    for name in &abandoned {
        world.kill_and_wipe(name, 0);
        world.restart(name);
    }
    for name in &abandoned {
        let request = MasterRequest::AddMaster { address: Address::new(name), votes: true };
        for _ in 0..MAX_ADD_ATTEMPTS {
            if master(client, request.clone()).await.is_ok() {
                break;
            }
            world.sleep(Span::from_ms(500)).await;
        }
    }
}

/// Acts as the manual tells operators to while an append log may be waiting after `--accept-backup`: drains
/// the lost servers and finishes the restore. All chunkservers that the accepted log does not know must have
/// connected.
pub(crate) async fn finish_restore(cluster: Cluster) {
    loop {
        // The next poll repeats the requests that failed, and confirms to a new leader.
        for request in remaining_restore_steps(&cluster) {
            cluster.world.within(OPERATOR_POLL_INTERVAL, master(&cluster.clients[0], request)).await;
        }
        cluster.world.sleep(OPERATOR_POLL_INTERVAL).await;
    }
}

/// Returns the requests of [`finish_restore`] that the leader has not executed yet.
pub(crate) fn remaining_restore_steps(cluster: &Cluster) -> Vec<MasterRequest> {
    let requests = |leader: &Master| {
        let catalog = leader.catalog();
        catalog.open_tails().find(|(_, tail)| catalog.predates_accepted_backup(*tail))?;
        let lost = catalog
            .places()
            .filter(|(id, location)| cluster.is_lost(&location.address.0) && !catalog.is_draining(*id));
        let drains = lost.map(|(server, _)| MasterRequest::Drain { server, draining: true });
        let finish = (!leader.is_restore_finished()).then_some(MasterRequest::FinishRestore);
        Some(drains.chain(finish).collect::<Vec<_>>())
    };
    cluster.master(requests).flatten().unwrap_or_default()
}

impl Cluster {
    /// Names of the masters.
    pub fn masters(&self) -> Vec<String> {
        (0..self.shape.masters).map(master_name).collect()
    }

    /// Returns the current leader, or the first master while there is none.
    pub fn leader(&self) -> String {
        self.current_leader().unwrap_or_else(|| MASTER.to_owned())
    }

    /// Returns the current leader, ignoring a deposed leader that has not noticed yet. Abandoned masters may
    /// still elect a leader, which serves no request once it hears of the accepted one.
    fn current_leader(&self) -> Option<String> {
        if self.shape.masters == 1 {
            return Some(MASTER.to_owned());
        }
        let term = |master: &Master| {
            (master.is_ready() && master.raft_status().leads).then(|| master.raft_status().term)
        };
        let names = self.masters().into_iter();
        let rank = |name: String| Some((self.inspect_master(&name, term)??, name));
        let leader = names.filter_map(rank).max_by_key(|(term, name)| (!self.is_abandoned(name), *term));
        leader.map(|(_, name)| name)
    }

    /// Inspects the leader between two inputs. Returns `None` while there is no leader.
    pub fn master<R>(&self, inspect: impl FnOnce(&Master) -> R) -> Option<R> {
        self.inspect_master(&self.current_leader()?, inspect)
    }

    /// Inspects the leader's catalog.
    pub fn catalog<R>(&self, inspect: impl FnOnce(&Catalog) -> R) -> Option<R> {
        self.master(|master| inspect(master.catalog()))
    }

    /// Inspects a master between two inputs. Returns `None` while it is down.
    pub fn inspect_master<R>(&self, name: &str, inspect: impl FnOnce(&Master) -> R) -> Option<R> {
        self.world.inspect(name, inspect)
    }

    /// Returns a master's whole durable operation log, including the records that a checkpoint has made
    /// obsolete, and excluding those that another leader's records replaced.
    pub(crate) fn records(&self, master: &str) -> Records {
        let (mut records, complete_from) =
            read_segments(&self.world, master, &log_segments(&self.world, master));
        // Segments are removed in any order, so some that remain may be older than removed ones.
        let last = records.last_key_value().map_or(u64::MAX, |(index, _)| *index);
        for (index, record) in self.removed_log().into_iter().take_while(|(index, _)| *index < last) {
            if index < complete_from || !records.contains_key(&index) {
                records.insert(index, record);
            }
        }
        records
    }
}

/// The durable records of a master's segments, and the index from which no segment is missing. A missing
/// segment may have replaced earlier records.
pub(crate) fn read_segments(world: &World, master: &str, segments: &[(String, u64)]) -> (Records, u64) {
    let mut records = Records::new();
    let mut complete_from = 0;
    for (path, _) in segments {
        let first = segment_index(path).unwrap_or(0);
        if records.last_key_value().is_some_and(|(last, _)| first > last + 1) {
            complete_from = first;
        }
        world.with_durable(master, 0, path, |segment| read_records(segment, &mut records));
    }
    (records, complete_from)
}

/// Returns the records up to `last` that precede the first gap. Corruption hides the rest of a segment, and a
/// catalog cannot apply records that depend on missing ones.
pub(crate) fn replayable(mut records: Records, last: u64) -> Records {
    let count = records.keys().zip(1..=last).take_while(|(index, expected)| *index == expected).count();
    records.split_off(&(count as u64 + 1));
    records
}

/// Adds a segment's records, which replace all existing records from the segment's first index on.
/// Returns false if the segment is corrupt.
pub(crate) fn read_records(segment: &[u8], records: &mut Records) -> bool {
    // A segment that is still being created has no records.
    let Some(mut scan) = scan(segment) else { return true };
    while let Some((index, op, payload)) = scan.next_record() {
        records.split_off(&index);
        records.insert(index, (op, payload));
    }
    scan.finish().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replay_stops_at_the_first_gap_or_at_the_last_index() {
        let replayed = |indexes: &[u64], last| -> Vec<u64> {
            let records = indexes.iter().map(|index| (*index, (0, Vec::new()))).collect();
            replayable(records, last).into_keys().collect()
        };
        assert_eq!(replayed(&[1, 2, 4, 5], u64::MAX), [1, 2]);
        assert_eq!(replayed(&[1, 2, 3], 2), [1, 2]);
        assert!(replayed(&[2, 3], 3).is_empty());
    }
}
