//! Checks that a chunkserver remembers detected corruption across restarts (invariant 32). Otherwise a
//! corrupt replica would count as good again until it is read.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use cairn_core::chunkserver::{Chunkserver, ReplicaView};
use cairn_core::disk::{DiskPath, DiskRequest};
use cairn_core::id::ChunkId;
use cairn_core::message::ReplicaState;
use runtime_sim::{Damage, DamageKind};

use crate::cluster::per_node::PerNode;
use crate::cluster::{
    Cluster, Exemption, chunk_of_data_or_sidecar, is_journal, is_new, is_quarantined, lock, may_affect,
};
use crate::violation::Violations;

pub(crate) const NAME: &str = "known-damage";

/// The size of a simulated sector in bytes.
const SECTOR: u64 = 512;

/// A damaged replica: its volume and chunk.
type ReplicaKey = (u16, ChunkId);

/// The corruption that one server has detected.
#[derive(Default)]
struct DetectedDamage {
    /// Whether its current process has recovered.
    is_up: bool,
    /// The number of times that this process has detected corruption.
    count: u64,
    /// Detected, but possibly not in the journal yet.
    unjournaled: BTreeSet<ReplicaKey>,
    /// Durably recorded in the journal.
    journaled: BTreeSet<ReplicaKey>,
    /// What the previous process had recorded.
    inherited: BTreeSet<ReplicaKey>,
}

/// The corruption that each server has durably recorded in its journal.
#[derive(Clone, Default)]
pub struct KnownDamage(Arc<Mutex<PerNode<DetectedDamage>>>);

impl KnownDamage {
    /// Returns a replica that the process `restarted` would consider good although the running one knows that
    /// it is damaged.
    pub(super) fn forgotten(&self, cluster: &Cluster, node: &str, restarted: &Chunkserver) -> Option<String> {
        let state = lock(&self.0);
        forgotten(cluster, node, &state.get(node)?.journaled, restarted)
    }
}

/// Compares what a server knows after a restart with what it knew before.
pub fn watch(cluster: &Cluster, violations: &Violations) -> KnownDamage {
    let known = KnownDamage::default();
    let state = known.0.clone();
    let state_handle = state.clone();
    // A replica whose files change is a different replica.
    cluster.world.observe_disks(move |_, node, request| {
        let mut state = lock(&state_handle);
        let detected = state.of(node);
        if !(detected.unjournaled.is_empty() && detected.journaled.is_empty()) {
            for key in changed_paths(request).into_iter().filter_map(replica_key) {
                detected.unjournaled.remove(&key);
                detected.journaled.remove(&key);
            }
        }
    });
    let cluster_handle = cluster.clone();
    let violations = violations.clone();
    cluster.changes.observe(move |_, node, machine| {
        let mut state = lock(&state);
        let detected = state.of(node);
        if is_new(machine) {
            detected.is_up = false;
        } else if !detected.is_up && machine.is_ready() {
            detected.is_up = true;
            detected.count = 0;
            detected.unjournaled.clear();
            if let Some(text) = forgotten(&cluster_handle, node, &detected.journaled, machine) {
                violations.add(NAME, format!("{node} {text}"));
            }
            detected.inherited = std::mem::take(&mut detected.journaled);
        }
        if detected.is_up {
            detected.update(machine);
        }
    });
    known
}

impl DetectedDamage {
    fn update(&mut self, machine: &Chunkserver) {
        // A good copy may have replaced the replica.
        let is_damaged = |(volume, chunk): &ReplicaKey| {
            machine.replica(*chunk).is_some_and(|replica| {
                replica.volume_index == *volume && replica.state == ReplicaState::Damaged
            })
        };
        self.unjournaled.retain(|key| is_damaged(key));
        self.journaled.retain(|key| is_damaged(key));
        if machine.damage_found() != self.count {
            self.count = machine.damage_found();
            self.unjournaled =
                damaged(machine, &self.inherited).filter(|key| !self.journaled.contains(key)).collect();
        }
        if !self.unjournaled.is_empty() && machine.is_journaled() {
            self.journaled.append(&mut self.unjournaled);
        }
    }
}

/// Returns whether a volume's journal may have lost records, or the damage may have been an I/O error that
/// has passed.
fn is_excused(cluster: &Cluster, node: &str, volume: u16, chunk: ChunkId) -> bool {
    cluster.had_io_error(node, |error| error.volume == volume && may_affect(error.path(), chunk))
        || cluster.was_damaged(node, |damage| damage.volume == volume && is_journal(&damage.path))
}

/// Returns whether a second fault in one sector has restored the bytes that the first corrupted, as when a
/// misdirected write zeroes a sector that originally held zeros. No damage is then left for startup to find.
fn is_undone(cluster: &Cluster, node: &str, volume: u16, chunk: ChunkId) -> bool {
    let is_in_replica = |damage: &Damage| {
        damage.node == node
            && damage.volume == volume
            && chunk_of_data_or_sidecar(&damage.path) == Some(chunk)
    };
    let changes_bytes =
        |damage: &Damage| matches!(damage.kind, DamageKind::BitFlip | DamageKind::Misdirected);
    let injected = cluster.world.damage_injected();
    let mut sectors = BTreeSet::new();
    let mut hits = injected.iter().filter(|damage| is_in_replica(damage) && changes_bytes(damage));
    hits.any(|damage| !sectors.insert((&damage.path, damage.offset / SECTOR)))
        && !cluster.world.remaining_damage_at(node).iter().any(is_in_replica)
}

/// Returns the damaged replicas, except those being quarantined: a good copy may replace them before the
/// state machine shows it. A replica that startup could not read or write is not corrupt, unless it was
/// before.
fn damaged(machine: &Chunkserver, inherited: &BTreeSet<ReplicaKey>) -> impl Iterator<Item = ReplicaKey> {
    let is_corrupt = |replica: &ReplicaView| {
        !replica.damage_is_transient || inherited.contains(&(replica.volume_index, replica.chunk))
    };
    let is_known_damaged = move |replica: &ReplicaView| {
        replica.state == ReplicaState::Damaged && !replica.is_moving && is_corrupt(replica)
    };
    machine.replicas().filter(is_known_damaged).map(|replica| (replica.volume_index, replica.chunk))
}

/// Returns the first replica that a server considers good although it was known to be damaged.
fn forgotten(
    cluster: &Cluster,
    node: &str,
    journaled: &BTreeSet<ReplicaKey>,
    machine: &Chunkserver,
) -> Option<String> {
    let is_good = |&&(volume, chunk): &&ReplicaKey| {
        machine
            .replica(chunk)
            .is_some_and(|replica| replica.volume_index == volume && replica.state != ReplicaState::Damaged)
    };
    let mut good = journaled.iter().filter(is_good);
    let (volume, chunk) = good.find(|&&(volume, chunk)| {
        !is_excused(cluster, node, volume, chunk)
            && !cluster.exempts(Exemption::SecondFault, is_undone(cluster, node, volume, chunk))
    })?;
    Some(format!(
        "knew that its replica of {chunk} on volume {volume} was corrupt, but its next \
            process does not"
    ))
}

/// Returns the files that a request changes. Quarantined files are excluded, because a power loss may bring
/// them back.
fn changed_paths(request: &DiskRequest) -> Vec<&DiskPath> {
    match request {
        DiskRequest::Write { path, .. } | DiskRequest::Truncate { path, .. } | DiskRequest::Remove(path) => {
            vec![path]
        }
        DiskRequest::Rename { to, .. } if is_quarantined(&to.name) => Vec::new(),
        DiskRequest::Rename { from, to } => vec![from, to],
        _ => Vec::new(),
    }
}

fn replica_key(path: &DiskPath) -> Option<ReplicaKey> {
    Some((path.volume, chunk_of_data_or_sidecar(&path.name)?))
}
