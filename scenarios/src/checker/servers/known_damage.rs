//! Checks that a chunkserver remembers detected corruption across restarts (invariant 32). Otherwise a
//! corrupt replica would count as good again until it is read.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use cairn_core::chunkserver::{Chunkserver, ReplicaView};
use cairn_core::disk::{DiskPath, DiskRequest};
use cairn_core::id::ChunkId;
use cairn_core::message::ReplicaState;
use runtime_sim::{Damage, DamageKind};

use crate::cluster::{
    Cluster, chunk_of_data_or_sidecar, is_journal, is_new, is_quarantined, lock, may_affect,
};
use crate::per_node::PerNode;
use crate::violation::Violations;

const NAME: &str = "known-damage";

/// The size of a simulated sector in bytes.
const SECTOR: u64 = 512;

/// A damaged replica: its volume and chunk.
type Place = (u16, ChunkId);

/// The corruption that one server has detected.
#[derive(Default)]
struct Found {
    /// Whether its current process has recovered.
    is_up: bool,
    /// The number of times that this process has detected corruption.
    count: u64,
    /// Detected, but possibly not in the journal yet.
    noted: BTreeSet<Place>,
    /// Durably recorded in the journal.
    kept: BTreeSet<Place>,
    /// What the previous process had recorded.
    inherited: BTreeSet<Place>,
}

/// The corruption that each server has durably recorded in its journal.
#[derive(Clone, Default)]
pub struct KnownDamage(Arc<Mutex<PerNode<Found>>>);

impl KnownDamage {
    /// Returns a replica that the process `other` would consider good although the running one knows that it
    /// is damaged.
    pub(super) fn forgotten(&self, cluster: &Cluster, node: &str, other: &Chunkserver) -> Option<String> {
        let memory = lock(&self.0);
        forgotten(cluster, node, &memory.get(node)?.kept, other)
    }
}

/// Compares what a server knows after a restart with what it knew before.
pub fn watch(cluster: &Cluster, violations: &Violations) -> KnownDamage {
    let known = KnownDamage::default();
    let memory = known.0.clone();
    let changed = memory.clone();
    // A replica whose files change is a different replica.
    cluster.world.observe_disks(move |_, node, request| {
        let mut memory = lock(&changed);
        let found = memory.of(node);
        if !(found.noted.is_empty() && found.kept.is_empty()) {
            for place in changes(request).into_iter().filter_map(place) {
                found.noted.remove(&place);
                found.kept.remove(&place);
            }
        }
    });
    let seen = cluster.clone();
    let violations = violations.clone();
    cluster.changes.observe(move |_, node, machine| {
        let mut memory = lock(&memory);
        let found = memory.of(node);
        if is_new(machine) {
            found.is_up = false;
        } else if !found.is_up && machine.is_ready() {
            found.is_up = true;
            found.count = 0;
            found.noted.clear();
            if let Some(text) = forgotten(&seen, node, &found.kept, machine) {
                violations.add(NAME, format!("{node} {text}"));
            }
            found.inherited = std::mem::take(&mut found.kept);
        }
        if found.is_up {
            found.learn(machine);
        }
    });
    known
}

impl Found {
    fn learn(&mut self, machine: &Chunkserver) {
        // A good copy may have replaced the replica.
        let is_damaged = |(volume, chunk): &Place| {
            machine
                .replica(*chunk)
                .is_some_and(|r| r.volume_index == *volume && r.state == ReplicaState::Damaged)
        };
        self.noted.retain(|place| is_damaged(place));
        self.kept.retain(|place| is_damaged(place));
        if machine.damage_found() != self.count {
            self.count = machine.damage_found();
            self.noted =
                damaged(machine, &self.inherited).filter(|place| !self.kept.contains(place)).collect();
        }
        if !self.noted.is_empty() && machine.is_journaled() {
            self.kept.append(&mut self.noted);
        }
    }
}

/// Returns whether a volume's journal may have lost records, or the damage may have been an I/O error that has passed.
fn is_excused(cluster: &Cluster, node: &str, volume: u16, chunk: ChunkId) -> bool {
    cluster.had_io_error(node, |error| error.volume == volume && may_affect(error.path(), chunk))
        || cluster.was_damaged(node, |d| d.volume == volume && is_journal(&d.path))
}

/// Returns whether a second fault in one sector has restored the bytes that the first corrupted, as when a
/// misdirected write zeroes a sector that originally held zeros. No damage is then left for startup to find.
fn is_undone(cluster: &Cluster, node: &str, volume: u16, chunk: ChunkId) -> bool {
    let is_in_replica =
        |d: &Damage| d.node == node && d.volume == volume && chunk_of_data_or_sidecar(&d.path) == Some(chunk);
    let changes_bytes = |d: &Damage| matches!(d.kind, DamageKind::BitFlip | DamageKind::Misdirected);
    let injected = cluster.world.damage_injected();
    let mut sectors = BTreeSet::new();
    let mut hits = injected.iter().filter(|d| is_in_replica(d) && changes_bytes(d));
    hits.any(|d| !sectors.insert((&d.path, d.offset / SECTOR)))
        && !cluster.world.remaining_damage_at(node).iter().any(is_in_replica)
}

/// Returns the damaged replicas, except those being quarantined: a good copy may replace them before the
/// state machine shows it. A replica that startup could not read or write is not corrupt, unless it was before.
fn damaged(machine: &Chunkserver, inherited: &BTreeSet<Place>) -> impl Iterator<Item = Place> {
    let is_corrupt = |r: &ReplicaView| !r.is_unread || inherited.contains(&(r.volume_index, r.chunk));
    let stands = move |r: &ReplicaView| r.state == ReplicaState::Damaged && !r.is_moving && is_corrupt(r);
    machine.replicas().filter(stands).map(|r| (r.volume_index, r.chunk))
}

/// Returns the first replica that a server considers good although it was known to be damaged.
fn forgotten(cluster: &Cluster, node: &str, kept: &BTreeSet<Place>, machine: &Chunkserver) -> Option<String> {
    let is_good = |&&(volume, chunk): &&Place| {
        machine.replica(chunk).is_some_and(|r| r.volume_index == volume && r.state != ReplicaState::Damaged)
    };
    let mut good = kept.iter().filter(is_good);
    let (volume, chunk) = good.find(|&&(volume, chunk)| {
        !is_excused(cluster, node, volume, chunk)
            && !cluster.exempts("second fault", is_undone(cluster, node, volume, chunk))
    })?;
    Some(format!(
        "knew that its replica of {chunk} on volume {volume} was corrupt, but its next \
            process does not"
    ))
}

/// Returns the files that a request changes. Quarantined files are excluded, because a power loss may bring
/// them back.
fn changes(request: &DiskRequest) -> Vec<&DiskPath> {
    match request {
        DiskRequest::Write { path, .. } | DiskRequest::Truncate { path, .. } | DiskRequest::Remove(path) => {
            vec![path]
        }
        DiskRequest::Rename { to, .. } if is_quarantined(&to.name) => Vec::new(),
        DiskRequest::Rename { from, to } => vec![from, to],
        _ => Vec::new(),
    }
}

fn place(path: &DiskPath) -> Option<Place> {
    Some((path.volume, chunk_of_data_or_sidecar(&path.name)?))
}
