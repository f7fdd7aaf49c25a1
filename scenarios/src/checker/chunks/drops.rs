//! No replica is dropped on the master's order before its chunk is at its goal without it (invariant 25).
//!
//! The master decides by what it was told. A volume that is emptied, and under `async` a power cut, takes replicas in
//! silence: such a server is excused until its next process has registered, and for orders that were given before that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use cairn_core::id::{ChunkId, ProcessId, VolumeId};
use cairn_core::message::{FromServer, Message, ToServer};
use cairn_core::time::Time;
use runtime_sim::{Damage, DamageKind};

use crate::cluster::{Cluster, chunk_path, lock};
use crate::violation::Violations;

const NAME: &str = "drops";

/// When an order was given, and servers that had lost replicas without the master knowing.
#[derive(Clone, Default)]
struct Order {
    at: Time,
    /// What the chunk's goal was when it came: a class may have raised it since.
    goal: Option<u8>,
    unheard: BTreeSet<String>,
}

#[derive(Default)]
struct Memory {
    /// When each process first asked to be registered, and the latest of those that the master has heard, by server.
    asked: BTreeMap<ProcessId, Time>,
    heard: BTreeMap<String, Time>,
    /// Orders on their way, and the last that each server got.
    sent: BTreeMap<(ChunkId, VolumeId), Order>,
    given: BTreeMap<(String, ChunkId), Order>,
}

impl Memory {
    /// Servers that may have lost what the master believes them to have.
    fn unheard(&self, cluster: &Cluster) -> BTreeSet<String> {
        let heard = |server: &str| self.heard.get(server).copied().unwrap_or(Time::ZERO);
        let lost = |server: &String| lost_since(cluster, server, heard(server));
        cluster.server_names().into_iter().filter(lost).collect()
    }
}

/// Whether a server lost replicas after `since` that its next process will know to be gone: its power was cut, and with it
/// went what it had not synced, or one of its volumes was emptied.
fn lost_since(cluster: &Cluster, server: &str, since: Time) -> bool {
    let cut = cluster.shape.is_relaxed() && cluster.power_cut_at(server).is_some_and(|at| at > since);
    cut || cluster.was_harmed(server, |d| d.kind == DamageKind::Wipe && d.at > since)
}

/// Counts good replicas on disks whenever a server says that it dropped one.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    let memory = Arc::new(Mutex::new(Memory::default()));
    let (seen, noted) = (cluster.clone(), memory.clone());
    cluster.world.observe_sends(move |now, _, _, _, message| {
        let mut memory = lock(&noted);
        match message {
            Message::FromServer(FromServer::Register { process, .. }) => {
                memory.asked.entry(*process).or_insert(now);
            }
            Message::ToServer(ToServer::Drop { chunk, volume, .. }) => {
                let order = Order { at: now, goal: None, unheard: memory.unheard(&seen) };
                memory.sent.insert((*chunk, *volume), order);
            }
            _ => {}
        }
    });
    let (seen, violations) = (cluster.clone(), violations.clone());
    cluster.world.observe_messages(move |_, from, to, message| {
        let mut memory = lock(&memory);
        match message {
            Message::FromServer(FromServer::Register { process, .. }) => {
                let at = memory.asked.get(process).copied().unwrap_or(Time::ZERO);
                let heard = memory.heard.entry(from.to_owned()).or_default();
                *heard = at.max(*heard);
            }
            Message::ToServer(ToServer::Drop { chunk, volume, .. }) => {
                let mut order = memory.sent.remove(&(*chunk, *volume)).unwrap_or_default();
                order.goal = seen.catalog(|catalog| Some(catalog.chunk(*chunk)?.replicas())).flatten();
                memory.given.insert((to.to_owned(), *chunk), order);
            }
            Message::FromServer(FromServer::DropDone { chunk, dropped, .. }) => {
                let order = memory.given.remove(&(from.to_owned(), *chunk)).unwrap_or_default();
                if *dropped && let Err(text) = check(&seen, from, *chunk, &order) {
                    violations.add(NAME, format!("{from} dropped {chunk}: {text}"));
                }
            }
            _ => {}
        }
    });
}

fn check(cluster: &Cluster, dropper: &str, chunk: ChunkId, order: &Order) -> Result<(), String> {
    let sealed = cluster.catalog(|catalog| {
        Some((catalog.sealed(chunk)?, catalog.chunk(chunk)?.replicas(), catalog.cluster()))
    });
    // An order may have been on its way when the goal was raised.
    if cluster.said.is_fresh(cluster.world.now()) {
        return Ok(());
    }
    // The chunks of no file go altogether.
    let Some(Some((sealed, goal, id))) = sealed else { return Ok(()) };
    if sealed.length == 0 {
        return Ok(());
    }
    let path = chunk_path(id, chunk);
    let whole = Some((sealed.length, sealed.crc));
    let is_good = |server: &String| {
        (0..cluster.volumes(server)).any(|volume| cluster.world.file_sum(server, volume, &path) == whole)
    };
    let servers = cluster.server_names();
    let good = servers.iter().filter(|server| is_good(server)).count();
    let goal = order.goal.map_or(goal, |then| then.min(goal));
    if good >= usize::from(goal) {
        return Ok(());
    }
    // What rots does so in silence.
    let harms = |d: &&Damage| d.kind != DamageKind::Wipe && (d.path.is_empty() || d.path.starts_with(&path));
    let injected = cluster.world.damage_injected();
    let harmed: BTreeSet<&str> = injected.iter().filter(harms).map(|d| d.node.as_str()).collect();
    let is_excused = |server: &String| {
        let lost = order.unheard.contains(server) || lost_since(cluster, server, order.at);
        server != dropper && (lost || harmed.contains(server.as_str()))
    };
    let excused = servers.iter().filter(|server| !is_good(server) && is_excused(server)).count();
    if good + excused >= usize::from(goal) {
        return Ok(());
    }
    Err(format!("{good} good replicas are left of {goal}"))
}
