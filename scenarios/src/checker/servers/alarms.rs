//! No replica is reported damaged on a server to whose disks no harm was done (invariant 22).

use std::collections::BTreeSet;

use cairn_core::chunkserver::Chunkserver;
use cairn_core::id::{ChunkId, ChunkUuid};
use cairn_core::message::ReplicaState;
use runtime_sim::{Damage, DamageKind};

use crate::cluster::{Cluster, is_journal};
use crate::per_node::PerNode;
use crate::violation::Violations;

const NAME: &str = "alarms";

/// A server as it was seen last.
#[derive(Default)]
struct Server {
    /// How often it had found damage.
    found: u64,
    damaged: BTreeSet<ChunkId>,
    /// Journals that it had found damaged.
    journals: u64,
    /// Volumes out of use.
    failed: usize,
}

/// Looks for a cause whenever a chunkserver has found damage.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    let violations = violations.clone();
    let seen = cluster.clone();
    let mut servers: PerNode<Server> = PerNode::default();
    cluster.changes.observe(move |_, node, machine| {
        let server = servers.of(node);
        let journals = std::mem::replace(&mut server.journals, machine.damaged_journals());
        if server.journals > journals && !journal_has_cause(&seen, node) {
            violations.add(NAME, format!("{node} finds a journal damaged, and nothing was done to it"));
        }
        let failed = std::mem::replace(&mut server.failed, machine.failed_volumes().count());
        let count = machine.damage_found();
        let last = std::mem::replace(&mut server.found, count);
        if last == count {
            // What was mended meanwhile may be damaged once more.
            if machine.has_recovered() {
                let is_damaged = |chunk: &ChunkId| {
                    machine.replica(*chunk).is_some_and(|r| r.state == ReplicaState::Damaged)
                };
                server.damaged.retain(is_damaged);
            }
            return;
        }
        let damaged: BTreeSet<ChunkId> =
            machine.replicas().filter(|r| r.state == ReplicaState::Damaged).map(|r| r.chunk).collect();
        let before = std::mem::replace(&mut server.damaged, damaged.clone());
        if failed < server.failed {
            // What was on that volume is not among the replicas any more.
            return;
        }
        let (caused, causeless): (Vec<ChunkId>, Vec<ChunkId>) =
            damaged.difference(&before).copied().partition(|chunk| has_cause(&seen, node, machine, *chunk));
        // A replica that the others outran is written off like a damaged one, but without an alarm. A new process counts
        // from zero.
        let alarms = count.checked_sub(last).unwrap_or(count) as usize;
        if let Some(chunk) = causeless.first()
            && caused.len() < alarms
        {
            violations.add(
                NAME,
                format!("{node} reports its replica of {chunk} damaged, and nothing was done to it"),
            );
        }
    });
}

/// Whether anything was done to a node's disks that may have harmed a journal.
fn journal_has_cause(cluster: &Cluster, node: &str) -> bool {
    cluster.disk_errors().contains(node)
        || cluster.was_harmed(node, |d| is_journal(&d.path) || spreads(d.kind))
}

/// Whether such harm reaches further than the file that it was done to.
fn spreads(kind: DamageKind) -> bool {
    matches!(kind, DamageKind::Wipe | DamageKind::SyncFailed)
}

/// Whether anything was done to a node's disks that may have harmed its replica of `chunk`.
fn has_cause(cluster: &Cluster, node: &str, machine: &Chunkserver, chunk: ChunkId) -> bool {
    let volume = machine.replica(chunk).map(|r| r.volume_index);
    let is_there = |other: u16| volume.is_none_or(|volume| volume == other);
    let lost_power = cluster.shape.is_relaxed() && cluster.power_cut_at(node).is_some();
    if lost_power || machine.failed_volumes().any(|(failed, _)| is_there(failed)) {
        return true;
    }
    let name = cluster.last_grant().map(|grant| ChunkUuid::new(grant.cluster, chunk).to_string());
    // What befell anything but another chunk's files may reach further than one replica.
    let elsewhere =
        |path: &str| path.contains("/chunk-") && name.as_ref().is_some_and(|name| !path.contains(name));
    if cluster.world.any_failed(node, |other, path| is_there(other) && !elsewhere(path)) {
        return true;
    }
    let is_here = |d: &Damage| {
        let spread = spreads(d.kind);
        d.node == node && (spread || !elsewhere(&d.path)) && (spread || is_there(d.volume))
    };
    // A good copy that came over a bad replica ends what was done to that.
    let ends = |d: &Damage| d.path.contains("/chunk-") && !spreads(d.kind) && d.kind != DamageKind::HandEdit;
    cluster.world.damage_standing().iter().any(is_here)
        || cluster.world.damage_injected().iter().any(|d| !ends(d) && is_here(d))
}
