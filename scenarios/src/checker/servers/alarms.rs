//! Checks that a server reports a corrupt replica only if damage was injected into its disks (invariant 22).

use std::collections::BTreeSet;

use cairn_core::chunkserver::Chunkserver;
use cairn_core::disk::DiskRequest;
use cairn_core::id::ChunkId;
use cairn_core::message::ReplicaState;
use cairn_core::time::Time;
use runtime_sim::{Damage, DamageKind, IoError};

use crate::cluster::{Cluster, is_journal, may_affect};
use crate::per_node::PerNode;
use crate::violation::Violations;

const NAME: &str = "alarms";

/// A server's state at the last inspection.
#[derive(Default)]
struct Server {
    /// The number of times that it had detected corruption.
    found: u64,
    damaged: BTreeSet<ChunkId>,
    /// The number of journals that it had found corrupt.
    journals: u64,
    /// The number of failed volumes.
    failed: usize,
    is_recovering: bool,
}

/// Looks for a cause whenever a chunkserver detects corruption.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    let violations = violations.clone();
    let seen = cluster.clone();
    let mut servers: PerNode<Server> = PerNode::default();
    cluster.changes.observe(move |_, node, machine| {
        let server = servers.of(node);
        let journals = std::mem::replace(&mut server.journals, machine.damaged_journals());
        if server.journals > journals && !journal_has_cause(&seen, node) {
            violations.add(NAME, format!("{node} finds a journal corrupt, although no damage was injected"));
        }
        let failed = std::mem::replace(&mut server.failed, machine.failed_volumes().count());
        let count = machine.damage_found();
        let was_recovering = std::mem::replace(&mut server.is_recovering, !machine.has_recovered());
        let last = std::mem::replace(&mut server.found, count);
        if last == count {
            // A replica that has been repaired may become corrupt again.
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
        if !machine.has_recovered() {
            // The journal remembers known damage, even if its replay has repaired the bytes.
            server.damaged.extend(&before);
        }
        if failed < server.failed {
            // The replicas of the failed volume are no longer listed.
            return;
        }
        let (caused, causeless): (Vec<ChunkId>, Vec<ChunkId>) =
            damaged.difference(&before).copied().partition(|chunk| has_cause(&seen, node, machine, *chunk));
        // A replica that fell behind the others is marked as damaged too, but without an alarm. A new process
        // counts from zero.
        let alarms = count.checked_sub(last).unwrap_or(count) as usize;
        // Recovery repeats the alarms of the previous process.
        let repeated = if was_recovering { damaged.intersection(&before).count() } else { 0 };
        // A corrupt journal also raises alarms for replicas that a better one on another volume hides.
        let may_hide = was_recovering && machine.damaged_journals() > 0;
        let hidden =
            machine.replicas().filter(|r| may_hide && machine.has_pending_duplicate(r.chunk)).count();
        if let Some(chunk) = causeless.first()
            && caused.len() + repeated + hidden < alarms
        {
            violations.add(
                NAME,
                format!("{node} reports its replica of {chunk} corrupt, although no damage was injected"),
            );
        }
    });
}

/// Returns whether any injected fault may have damaged one of the node's journals.
fn journal_has_cause(cluster: &Cluster, node: &str) -> bool {
    cluster.had_io_error(node, |error| is_journal(error.path()))
        || cluster.was_damaged(node, |d| is_journal(&d.path) || spreads(d.kind))
}

/// Returns whether this kind of damage affects more than the file that it was injected into.
fn spreads(kind: DamageKind) -> bool {
    matches!(kind, DamageKind::Wipe | DamageKind::SyncFailed)
}

/// Returns whether any injected fault may have damaged the node's replica of `chunk`.
fn has_cause(cluster: &Cluster, node: &str, machine: &Chunkserver, chunk: ChunkId) -> bool {
    let volume = machine.replica(chunk).map(|r| r.volume_index);
    let is_there = |other: u16| volume.is_none_or(|volume| volume == other);
    let lost_power = cluster.lost_page_cache(node, Time::ZERO);
    if lost_power
        || cluster.exempts("failed volume", machine.failed_volumes().any(|(failed, _)| is_there(failed)))
    {
        return true;
    }
    let is_cause = |error: &IoError| {
        let is_harmless = matches!(error.request, DiskRequest::List(_) | DiskRequest::SyncAll { .. });
        !is_harmless && is_there(error.volume) && may_affect(error.path(), chunk)
    };
    if cluster.had_io_error(node, is_cause) {
        return true;
    }
    let is_here = |d: &Damage| {
        let spread = spreads(d.kind);
        d.node == node && (spread || may_affect(&d.path, chunk)) && (spread || is_there(d.volume))
    };
    // Damage to a replica ends when a good copy replaces it.
    let ends = |d: &Damage| d.path.contains("/chunk-") && !spreads(d.kind) && d.kind != DamageKind::HandEdit;
    cluster.exempts("damaged disk", cluster.world.remaining_damage().iter().any(is_here))
        || cluster.was_damaged(node, |d| !ends(d) && is_here(d))
}
