//! Checks that the master has a replica dropped only if the chunk meets its replication target without it
//! (invariant 25).
//!
//! The master can only act on reports. A wiped volume, and in `async` mode a power loss, destroys replicas
//! silently. Such a server is excused until its next process has registered, and for orders issued before
//! that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use cairn_core::id::{ChunkId, ProcessId, VolumeId};
use cairn_core::master::catalog::Catalog;
use cairn_core::message::{DropReason, FromServer, Message, ToServer};
use cairn_core::time::Time;
use runtime_sim::{Damage, DamageKind};

use crate::checker::journaled::durable_bytes_on;
use crate::cluster::{Cluster, Exemption, chunk_path, lock};
use crate::violation::Violations;

const NAME: &str = "drops";

/// When an order was issued, and the servers that had lost replicas without the master knowing.
#[derive(Clone, Default)]
struct Order {
    at: Time,
    /// The chunk's replication target when the order was sent. A class change may have raised it since.
    target: Option<u8>,
    unreported_losses: BTreeSet<String>,
    /// The master that sent the order, if its reason is that the chunk was freed.
    freed_by: Option<String>,
}

#[derive(Default)]
struct State {
    /// When each process first asked to register.
    registered_at: BTreeMap<ProcessId, Time>,
    /// The latest such time that each master has seen, by server. Masters do not share registrations.
    registrations_by_master: BTreeMap<String, BTreeMap<String, Time>>,
    /// Orders in flight, and the last order that each server received.
    sent: BTreeMap<(ChunkId, VolumeId), Order>,
    received: BTreeMap<(String, ChunkId), Order>,
    /// The orders that a master has sent during its current step.
    just_sent: Vec<(ChunkId, VolumeId)>,
}

impl State {
    /// Returns the servers that may have lost a replica of `chunk` that `master` still counts.
    fn unreported_losses(&self, cluster: &Cluster, master: &str, chunk: ChunkId) -> BTreeSet<String> {
        let registrations = self.registrations_by_master.get(master).into_iter().flatten();
        let lost = registrations.filter(|(server, at)| lost_since(cluster, server, chunk, **at));
        lost.map(|(server, _)| server.clone()).collect()
    }
}

/// Returns whether a server may have lost `chunk` after `since` in a way that its next process will detect:
/// by a power loss that discarded unsynced data, or by a volume wipe.
fn lost_since(cluster: &Cluster, server: &str, chunk: ChunkId, since: Time) -> bool {
    let is_wipe =
        |damage: &Damage| damage.node == server && damage.kind == DamageKind::Wipe && damage.at > since;
    let lost_power = cluster.is_async(chunk) && cluster.power_cut_at(server) >= Some(since);
    (lost_power || cluster.world.damage_injected().iter().any(is_wipe))
        && cluster.servers_given(chunk).contains(server)
}

/// Counts the good replicas on the disks whenever a server reports a drop.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    let state = Arc::new(Mutex::new(State::default()));
    let cluster_handle = cluster.clone();
    let state_handle = state.clone();
    let violations = violations.clone();
    cluster.world.observe_sends(move |now, from, _, _, message| {
        let mut state = lock(&state_handle);
        match message {
            Message::FromServer(FromServer::Register { process, .. }) => {
                state.registered_at.entry(*process).or_insert(now);
            }
            Message::ToServer(ToServer::Drop { chunk, volume, reason, .. }) => {
                let is_freed = matches!(reason, DropReason::Reclaimed | DropReason::SpaceNeeded);
                let freed_by = is_freed.then(|| from.to_owned());
                let order = Order {
                    at: now,
                    target: None,
                    unreported_losses: state.unreported_losses(&cluster_handle, from, *chunk),
                    freed_by,
                };
                state.sent.insert((*chunk, *volume), order);
                state.just_sent.push((*chunk, *volume));
            }
            // The report may arrive much later, after further faults.
            Message::FromServer(FromServer::DropDone { chunk, dropped, .. }) => {
                let order = state.received.remove(&(from.to_owned(), *chunk)).unwrap_or_default();
                if *dropped && let Err(text) = check(&cluster_handle, from, *chunk, &order) {
                    violations.add(NAME, format!("{from} dropped {chunk}: {text}"));
                }
            }
            _ => {}
        }
    });
    let state_handle = state.clone();
    cluster.world.observe_master(move |_, master| {
        let State { sent, just_sent, .. } = &mut *lock(&state_handle);
        for key @ (chunk, _) in just_sent.drain(..) {
            let target = master.catalog().chunk(chunk).map(|chunk| chunk.replicas());
            sent.entry(key).and_modify(|order| order.target = target);
        }
    });
    cluster.world.observe_messages(move |_, from, to, message| {
        let mut state = lock(&state);
        match message {
            Message::FromServer(FromServer::Register { process, .. }) => {
                let at = state.registered_at.get(process).copied().unwrap_or(Time::ZERO);
                let registered_since = state
                    .registrations_by_master
                    .entry(to.to_owned())
                    .or_default()
                    .entry(from.to_owned())
                    .or_default();
                *registered_since = at.max(*registered_since);
            }
            Message::ToServer(ToServer::Drop { chunk, volume, .. }) => {
                let order = state.sent.remove(&(*chunk, *volume)).unwrap_or_default();
                state.received.insert((to.to_owned(), *chunk), order);
            }
            _ => {}
        }
    });
}

fn check(cluster: &Cluster, dropper: &str, chunk: ChunkId, order: &Order) -> Result<(), String> {
    let entry = |catalog: &Catalog| {
        Some((catalog.sealed(chunk)?, catalog.chunk(chunk)?.replicas(), catalog.cluster()))
    };
    // A master that is replaying its log still has chunks that later records remove.
    let Some(sealed) = cluster.master(|master| master.is_ready().then(|| entry(master.catalog()))).flatten()
    else {
        cluster.count_exemption(Exemption::LeaderChange);
        return Ok(());
    };
    // An unreferenced chunk loses all its replicas.
    let Some((sealed, target, cluster_id)) = sealed else { return Ok(()) };
    if sealed.length == 0 {
        return Ok(());
    }
    let path = chunk_path(cluster_id, chunk);
    let expected_checksum = Some((sealed.length, sealed.crc));
    let is_good = |server: &String| {
        cluster.disks(server).any(|volume| cluster.world.file_checksum(server, volume, &path) == expected_checksum)
            // After a power loss, a small chunk is only in the journal until recovery has replayed it.
            || cluster.power_cut_at(server).is_some()
                && server != dropper
                && cluster
                    .disks(server)
                    .filter_map(|volume| durable_bytes_on(cluster, (server, volume), chunk, &path, &(0..sealed.length)))
                    .any(|bytes| crc32fast::hash(&bytes) == sealed.crc)
    };
    let servers = cluster.all_server_names();
    let good = servers.iter().filter(|server| is_good(server)).count();
    let target = order.target.map_or(target, |target_at_order| target_at_order.min(target));
    if good >= usize::from(target) {
        return Ok(());
    }
    // Corruption is silent, so the master cannot know of it.
    let affects_chunk = |damage: &&Damage| {
        damage.kind != DamageKind::Wipe && (damage.path.is_empty() || damage.path.starts_with(&path))
    };
    let injected = cluster.world.damage_injected();
    let damaged_servers: BTreeSet<&str> =
        injected.iter().filter(affects_chunk).map(|damage| damage.node.as_str()).collect();
    let is_excused = |server: &String| {
        let lost = order.unreported_losses.contains(server) || lost_since(cluster, server, chunk, order.at);
        server != dropper && (lost || damaged_servers.contains(server.as_str()))
    };
    let excused =
        cluster.servers_given(chunk).iter().filter(|server| !is_good(server) && is_excused(server)).count();
    // The current leader may not have the record that freed the chunk yet.
    let is_freed_elsewhere = order.freed_by.as_ref().is_some_and(|master| *master != cluster.leader());
    // The order may have been in flight when the replication target was raised.
    let is_target_changing = cluster.requested_classes.has_recent_change(cluster.world.now());
    if cluster.exempts(Exemption::UnreportedLoss, good + excused >= usize::from(target))
        || cluster.exempts(Exemption::LeaderChange, is_freed_elsewhere)
        || cluster.exempts(Exemption::ClassChange, is_target_changing)
    {
        return Ok(());
    }
    Err(format!("only {good} of {target} good replicas remain"))
}
