//! Checks that a server moves acknowledged data to the purgeable quarantine only on the master's order, or to
//! make room for an ordered copy (invariant 39). Data that no metadata describes any more may be the last
//! copy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use cairn_core::disk::DiskRequest;
use cairn_core::id::ChunkId;
use cairn_core::message::{AppendMessage, FromServer, Message, ReplicaState, ToServer, Vote};
use cairn_core::time::Time;
use runtime_sim::{Damage, DamageKind};

use crate::cluster::per_node::PerNode;
use crate::cluster::{
    Cluster, chunk_of, chunk_of_data_or_sidecar, is_journal, is_new, is_purged, lock, sidecar,
};
use crate::violation::Violations;

const NAME: &str = "purges";

/// The temporary name of a volume's new identity file.
const NEW_IDENTITY: &str = "cairn-volume.new";

#[derive(Default)]
struct Server {
    acknowledged: BTreeSet<ChunkId>,
    /// The volumes of copies that were the server's first acknowledged replica of their chunk. A file of that
    /// chunk on another volume is the remnant of an unacknowledged write.
    sole_copies: BTreeMap<ChunkId, u16>,
    /// Chunks that it dropped on order. Nothing relies on what old journal records make of them afterwards.
    dropped: BTreeSet<ChunkId>,
    /// Replicas whose sidecar was quarantined while another volume also had one. The data file may follow,
    /// whatever happens to the other volume, and does so again if a crash undid its move.
    duplicates: BTreeSet<(u16, ChunkId)>,
    /// For each chunk that the master wants dropped or replaced here, the number of orders not yet executed.
    ordered: BTreeMap<ChunkId, u64>,
    volumes: BTreeMap<u16, Journal>,
}

/// The state tracked for a volume's journal.
#[derive(Default)]
struct Journal {
    /// Whether the current process is giving the volume a new identity.
    has_new_identity: bool,
    /// When the journal was last found corrupt, after which the absence of a chunk from it means nothing.
    found_damaged: Option<Time>,
}

type State = PerNode<Server>;

/// Tracks acknowledgements, orders, and moves into the quarantine.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    let world = &cluster.world;
    let state: Arc<Mutex<State>> = Arc::default();
    let state_handle = state.clone();
    world.observe_sends(move |_, node, _, _, message| match message {
        // A failed drop may have been partly executed, so its order stays pending.
        Message::FromServer(FromServer::DropDone { chunk, dropped: true, .. }) => {
            let mut state = lock(&state_handle);
            let server = state.of(node);
            server.finish_order(*chunk);
            server.acknowledged.remove(chunk);
            server.dropped.insert(*chunk);
        }
        // The disk was replaced since the acknowledgement. Any later data of this chunk is the start of a
        // copy.
        Message::FromServer(FromServer::Vote { chunk, vote: Vote::Absent, .. }) => {
            lock(&state_handle).of(node).acknowledged.remove(chunk);
        }
        message => {
            if let Some(chunk) = acknowledged_chunk(message) {
                let mut state = lock(&state_handle);
                let server = state.of(node);
                if matches!(message, Message::FromServer(FromServer::CopyDone { .. })) {
                    server.finish_order(chunk);
                    server.dropped.remove(&chunk);
                }
                server.duplicates.retain(|(_, duplicate)| *duplicate != chunk);
                if !server.dropped.contains(&chunk) {
                    server.acknowledged.insert(chunk);
                }
            }
        }
    });
    let state_handle = state.clone();
    world.observe_messages(move |_, _, to, message| {
        let chunk = match message {
            Message::ToServer(ToServer::Drop { chunk, .. }) => *chunk,
            Message::ToServer(ToServer::Copy { sealed, .. } | ToServer::Derive { sealed, .. }) => {
                sealed.chunk
            }
            _ => return,
        };
        *lock(&state_handle).of(to).ordered.entry(chunk).or_default() += 1;
    });
    let state_handle = state.clone();
    cluster.changes.observe(move |_, node, machine| {
        if is_new(machine) {
            let mut state = lock(&state_handle);
            state.of(node).volumes.values_mut().for_each(|volume| volume.has_new_identity = false);
        }
    });
    let cluster_handle = cluster.clone();
    let violations = violations.clone();
    world.observe_disks(move |at, node, request| match request {
        DiskRequest::Write { path, .. } => {
            let is_identity_file = &*path.name == NEW_IDENTITY;
            if is_identity_file || path.name.starts_with("journal") {
                lock(&state).of(node).volumes.entry(path.volume).or_default().write(at, is_identity_file);
            }
        }
        DiskRequest::Rename { from, to } if from.name.starts_with("staging/") && !is_purged(&to.name) => {
            let Some(chunk) = chunk_of(&to.name) else { return };
            let mut state = lock(&state);
            let server = state.of(node);
            if server.acknowledged.contains(&chunk) {
                server.sole_copies.remove(&chunk)
            } else {
                server.sole_copies.insert(chunk, to.volume)
            };
        }
        DiskRequest::Rename { from, to } if is_purged(&to.name) => {
            let Some(chunk) = chunk_of_data_or_sidecar(&from.name) else { return };
            let mut state = lock(&state);
            let server = state.of(node);
            let duplicate = (from.volume, chunk);
            if chunk_of(&from.name).is_none() {
                if has_duplicate(&cluster_handle, node, from.volume, &from.name) {
                    server.duplicates.insert(duplicate);
                }
                return;
            }
            let found_damaged = server.volumes.get(&from.volume).and_then(|journal| journal.found_damaged);
            if server.acknowledged.contains(&chunk)
                && server.sole_copies.get(&chunk).is_none_or(|volume| *volume == from.volume)
                && !server.ordered.contains_key(&chunk)
                && !is_excused(&cluster_handle, node, from.volume, chunk, found_damaged)
                && !server.duplicates.contains(&duplicate)
                && !has_duplicate(&cluster_handle, node, from.volume, &sidecar(&from.name))
            {
                violations.add(
                    NAME,
                    format!("{node} moves acknowledged {chunk} to be purged, without an order to drop it"),
                );
            }
        }
        _ => {}
    });
}

impl Server {
    fn finish_order(&mut self, chunk: ChunkId) {
        if let Some(pending) = self.ordered.get_mut(&chunk) {
            *pending -= 1;
            if *pending == 0 {
                self.ordered.remove(&chunk);
            }
        }
    }
}

impl Journal {
    /// The identity is written first. By the time a journal write follows, it is durable, and no later
    /// process trusts the old journal.
    fn write(&mut self, at: Time, is_identity_file: bool) {
        if is_identity_file {
            self.has_new_identity = true;
        } else if self.has_new_identity {
            self.has_new_identity = false;
            self.found_damaged = Some(at);
        }
    }
}

/// Returns the chunk whose bytes the sender claims to have.
fn acknowledged_chunk(message: &Message) -> Option<ChunkId> {
    match message {
        Message::Append(AppendMessage::Ready { chunk, ends, .. }) => {
            ends.first().is_some_and(|end| *end > 0).then_some(*chunk)
        }
        Message::FromServer(FromServer::Vote { chunk, vote: Vote::Prefix { length, .. }, .. }) => {
            (*length > 0).then_some(*chunk)
        }
        Message::FromServer(FromServer::ReplicaChanged(report)) => {
            (report.state == ReplicaState::Sealed).then_some(report.chunk)
        }
        Message::FromServer(FromServer::CopyDone { target, error: None }) => Some(target.chunk),
        _ => None,
    }
}

/// Returns whether another volume of the server has a sealed replica of the same chunk. One is enough.
fn has_duplicate(cluster: &Cluster, node: &str, volume: u16, sidecar: &str) -> bool {
    let has_sidecar = |other| cluster.world.with_file(node, other, sidecar, |_| ()).is_some();
    (0..cluster.volumes(node)).any(|other| other != volume && has_sidecar(other))
}

/// Returns whether a fault voided the acknowledgement: a power loss in `async` mode, a manual removal, or
/// corruption that looks like the torn end of a journal.
fn is_excused(
    cluster: &Cluster,
    node: &str,
    volume: u16,
    chunk: ChunkId,
    found_damaged: Option<Time>,
) -> bool {
    let is_cause = |damage: &Damage| match damage.kind {
        DamageKind::HandEdit => chunk_of_data_or_sidecar(&damage.path) == Some(chunk),
        DamageKind::SyncFailed => damage.volume == volume,
        _ => {
            is_journal(&damage.path)
                && damage.volume == volume
                && found_damaged.is_none_or(|found_damaged| found_damaged < damage.at)
        }
    };
    cluster.lost_cached_chunk(node, chunk) || cluster.was_damaged(node, is_cause)
}
