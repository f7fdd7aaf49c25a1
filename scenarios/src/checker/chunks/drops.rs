//! Checks that the master has a replica dropped only if the chunk meets its replication target without it
//! (invariant 25).
//!
//! The master can only act on reports. A wiped volume, and in `async` mode a power loss, destroys replicas
//! silently. Such a server is excused until its next process has registered, and for orders issued before
//! that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use cairn_core::id::{ChunkId, ProcessId, VolumeId};
use cairn_core::message::{DropReason, FromServer, Message, ToServer};
use cairn_core::time::Time;
use runtime_sim::{Damage, DamageKind};

use crate::cluster::{Cluster, chunk_path, lock};
use crate::journaled::durable_bytes;
use crate::violation::Violations;

const NAME: &str = "drops";

/// When an order was issued, and the servers that had lost replicas without the master knowing.
#[derive(Clone, Default)]
struct Order {
    at: Time,
    /// The chunk's replication target when the order was sent. A class change may have raised it since.
    goal: Option<u8>,
    unheard: BTreeSet<String>,
    /// The master that sent the order, if its reason is that the chunk was freed.
    freed_by: Option<String>,
}

#[derive(Default)]
struct Memory {
    /// When each process first asked to register.
    asked: BTreeMap<ProcessId, Time>,
    /// The latest such time that each master has seen, by server. Masters do not share registrations.
    heard: BTreeMap<String, BTreeMap<String, Time>>,
    /// Orders in flight, and the last order that each server received.
    sent: BTreeMap<(ChunkId, VolumeId), Order>,
    given: BTreeMap<(String, ChunkId), Order>,
    /// The orders that a master has sent during its current step.
    just_sent: Vec<(ChunkId, VolumeId)>,
}

impl Memory {
    /// Returns the servers that may have lost replicas that `master` still counts.
    fn unheard(&self, cluster: &Cluster, master: &str) -> BTreeSet<String> {
        let heard = self.heard.get(master).into_iter().flatten();
        let lost = heard.filter(|(server, at)| lost_since(cluster, server, **at));
        lost.map(|(server, _)| server.clone()).collect()
    }
}

/// Returns whether a server lost replicas after `since` in a way that its next process will detect: by a
/// power loss that discarded unsynced data, or by a volume wipe.
fn lost_since(cluster: &Cluster, server: &str, since: Time) -> bool {
    let cut = cluster.lost_page_cache(server, since);
    cut || cluster.was_damaged(server, |d| d.kind == DamageKind::Wipe && d.at > since)
}

/// Counts the good replicas on the disks whenever a server reports a drop.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    let memory = Arc::new(Mutex::new(Memory::default()));
    let seen = cluster.clone();
    let noted = memory.clone();
    let violations = violations.clone();
    cluster.world.observe_sends(move |now, from, _, _, message| {
        let mut memory = lock(&noted);
        match message {
            Message::FromServer(FromServer::Register { process, .. }) => {
                memory.asked.entry(*process).or_insert(now);
            }
            Message::ToServer(ToServer::Drop { chunk, volume, reason, .. }) => {
                let is_freed = matches!(reason, DropReason::Reclaimed | DropReason::SpaceNeeded);
                let freed_by = is_freed.then(|| from.to_owned());
                let order = Order { at: now, goal: None, unheard: memory.unheard(&seen, from), freed_by };
                memory.sent.insert((*chunk, *volume), order);
                memory.just_sent.push((*chunk, *volume));
            }
            // The report may arrive much later, after further faults.
            Message::FromServer(FromServer::DropDone { chunk, dropped, .. }) => {
                let order = memory.given.remove(&(from.to_owned(), *chunk)).unwrap_or_default();
                if *dropped && let Err(text) = check(&seen, from, *chunk, &order) {
                    violations.add(NAME, format!("{from} dropped {chunk}: {text}"));
                }
            }
            _ => {}
        }
    });
    let noted = memory.clone();
    cluster.world.observe_master(move |_, master| {
        let Memory { sent, just_sent, .. } = &mut *lock(&noted);
        for key @ (chunk, _) in just_sent.drain(..) {
            let goal = master.catalog().chunk(chunk).map(|chunk| chunk.replicas());
            sent.entry(key).and_modify(|order| order.goal = goal);
        }
    });
    cluster.world.observe_messages(move |_, from, to, message| {
        let mut memory = lock(&memory);
        match message {
            Message::FromServer(FromServer::Register { process, .. }) => {
                let at = memory.asked.get(process).copied().unwrap_or(Time::ZERO);
                let heard =
                    memory.heard.entry(to.to_owned()).or_default().entry(from.to_owned()).or_default();
                *heard = at.max(*heard);
            }
            Message::ToServer(ToServer::Drop { chunk, volume, .. }) => {
                let order = memory.sent.remove(&(*chunk, *volume)).unwrap_or_default();
                memory.given.insert((to.to_owned(), *chunk), order);
            }
            _ => {}
        }
    });
}

fn check(cluster: &Cluster, dropper: &str, chunk: ChunkId, order: &Order) -> Result<(), String> {
    // The master that would be consulted may not have the record that freed the chunk yet.
    if order.freed_by.as_ref().is_some_and(|master| *master != cluster.leader()) {
        return Ok(());
    }
    let sealed = cluster.master(|master| {
        // A master that is replaying its log still has chunks that later records remove.
        let catalog = master.is_ready().then(|| master.catalog())?;
        Some((catalog.sealed(chunk)?, catalog.chunk(chunk)?.replicas(), catalog.cluster()))
    });
    // The order may have been in flight when the replication target was raised.
    if cluster.said.is_fresh(cluster.world.now()) {
        return Ok(());
    }
    // An unreferenced chunk loses all its replicas.
    let Some(Some((sealed, goal, id))) = sealed else { return Ok(()) };
    if sealed.length == 0 {
        return Ok(());
    }
    let path = chunk_path(id, chunk);
    let whole = Some((sealed.length, sealed.crc));
    let is_good = |server: &String| {
        cluster.disks(server).any(|volume| cluster.world.file_checksum(server, volume, &path) == whole)
            // After a power loss, a small chunk is only in the journal until recovery has replayed it.
            || cluster.power_cut_at(server).is_some()
                && server != dropper
                && durable_bytes(cluster, server, chunk, &path, 0..sealed.length)
                    .is_some_and(|bytes| crc32fast::hash(&bytes) == sealed.crc)
    };
    let servers = cluster.all_server_names();
    let good = servers.iter().filter(|server| is_good(server)).count();
    let goal = order.goal.map_or(goal, |then| then.min(goal));
    if good >= usize::from(goal) {
        return Ok(());
    }
    // Corruption is silent, so the master cannot know of it.
    let harms = |d: &&Damage| d.kind != DamageKind::Wipe && (d.path.is_empty() || d.path.starts_with(&path));
    let injected = cluster.world.damage_injected();
    let harmed: BTreeSet<&str> = injected.iter().filter(harms).map(|d| d.node.as_str()).collect();
    let is_excused = |server: &String| {
        let lost = order.unheard.contains(server) || lost_since(cluster, server, order.at);
        server != dropper && (lost || harmed.contains(server.as_str()))
    };
    let excused = servers.iter().filter(|server| !is_good(server) && is_excused(server)).count();
    if cluster.exempts("unreported loss", good + excused >= usize::from(goal)) {
        return Ok(());
    }
    Err(format!("only {good} of {goal} good replicas remain"))
}
