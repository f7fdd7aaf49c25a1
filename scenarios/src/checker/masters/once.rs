//! Checks that no change is executed twice: each client request occurs at most once in the master's log
//! (invariant 37). Below feature level 8, the master may repeat the request of a client that it has evicted
//! from the deduplication table.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;

use cairn_core::id::{ClientId, RequestId};
use cairn_core::master::command::{Change, Command};
use cairn_core::master::{Master, levels};
use cairn_core::message::{DelegatedChange, Step};

use crate::cluster::{Cluster, Exemption};
use crate::coverage::census;
use crate::violation::Violations;

const NAME: &str = "once";

/// Measures how far a record can be ahead of the catalog that admitted it.
pub fn watch(cluster: &Cluster) {
    let max_in_flight = cluster.max_in_flight.clone();
    cluster.world.observe(move |_, _, master: &Master| {
        let raft_status = master.raft_status();
        if raft_status.leads && master.is_ready() {
            max_in_flight.fetch_max(raft_status.end.1.saturating_sub(master.applied_index()), Relaxed);
        }
    });
}

/// Reads the whole log, of which each master may hold a different part.
pub fn check(cluster: &Cluster, violations: &Violations) {
    let mut executed_requests: BTreeMap<(ClientId, RequestId), u64> = BTreeMap::new();
    let mut delegation_grants = BTreeSet::new();
    let mut restores = BTreeSet::new();
    let mut restore_steps = BTreeSet::new();
    let mut clients = BTreeMap::new();
    let mut repeats = BTreeSet::new();
    let mut strict_from = u64::MAX;
    let applied = cluster.master(Master::applied_index).unwrap_or(u64::MAX);
    for name in cluster.masters() {
        for (index, (op, payload)) in cluster.records(&name).range(..=applied) {
            census::record(*op);
            let Ok(Command { origin, change, .. }) = Command::decode(*op, payload) else {
                return violations.add(NAME, format!("record {index} of {name} cannot be decoded"));
            };
            if matches!(change, Change::Raise { level, .. } if level >= levels::DURABILITY) {
                strict_from = strict_from.min(*index);
            }
            match change {
                Change::Restore { .. } | Change::RestoreSnapshot { .. } => _ = restores.insert(*index),
                Change::ContinueRestore { .. } => _ = restore_steps.insert(*index),
                _ => {}
            }
            let Some(origin) = origin else { continue };
            if let Change::Changes { steps, .. } = &change
                && matches!(
                    steps[..],
                    [Step {
                        change: DelegatedChange::Borrow { .. } | DelegatedChange::BorrowTree { .. },
                        ..
                    }]
                )
            {
                delegation_grants.insert(*index);
            }
            clients.insert(*index, origin.0);
            // Each master's log is read in turn, so the two records may be found in either order.
            let other = executed_requests.insert(origin, *index).filter(|other| other != index);
            repeats.extend(other.map(|other| (other.min(*index), other.max(*index), origin)));
        }
    }
    let max_in_flight = cluster.max_in_flight.load(Relaxed);
    for (first, second, (client, request)) in repeats {
        // A request that was in flight when a directory was delegated, or locked by a large restore, is
        // rejected and then retried.
        let was_overtaken_by = |records: &BTreeSet<u64>| {
            records.range(first.saturating_sub(max_in_flight)..first).next().is_some()
        };
        let met_large_restore = (was_overtaken_by(&restores) || was_overtaken_by(&restore_steps))
            && restore_steps.range(first..second).next().is_some();
        let was_rejected = was_overtaken_by(&delegation_grants) || met_large_restore;
        let others: BTreeSet<&ClientId> =
            clients.range(first..second).map(|(_, other)| other).filter(|other| **other != client).collect();
        let is_remembered =
            first > strict_from || others.len() < cluster.shape.master.remembered_clients as usize;
        if !cluster.exempts(Exemption::RejectedRequest, was_rejected)
            && !cluster.exempts(Exemption::EvictedClient, !is_remembered)
        {
            let text =
                format!("{request} of {client} is in the log as record {first}, and again as {second}");
            violations.add(NAME, text);
        }
    }
}
