//! Checks that a primary commits only while its lease is valid and never assumes a longer lease than it was
//! granted, and that no open replica accepts writes after a restart (invariant 17).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use cairn_core::chunkserver::{Chunkserver, OpenReplica};
use cairn_core::id::{ChunkId, ProcessId};
use cairn_core::message::{FromServer, Grant, Message, ReplicaState, ToServer};
use cairn_core::time::{Span, Time};

use super::grants::{granted, remember};
use crate::cluster::{Cluster, lock};
use crate::per_node::PerNode;
use crate::violation::Violations;

const NAME: &str = "primaries";

#[derive(Default)]
struct Server {
    process: Option<ProcessId>,
    /// When the master received each unanswered heartbeat.
    heartbeats: BTreeMap<u64, Time>,
    lease: Time,
    /// The end of the lease as the server sees it, by its own clock.
    believed: Option<Time>,
    committed: BTreeMap<ChunkId, u64>,
    /// The open replicas at the last inspection.
    last: Vec<OpenReplica>,
    open: BTreeSet<ChunkId>,
    /// Chunks that were open when an earlier process ended.
    closed: BTreeSet<ChunkId>,
}

#[derive(Default)]
struct Memory {
    grants: BTreeMap<ChunkId, Grant>,
    servers: PerNode<Server>,
}

/// Tracks leases, and inspects a server's open replicas after each of its inputs.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    let memory = Arc::new(Mutex::new(Memory::default()));
    let seen = memory.clone();
    // A registration may arrive long after its process has ended, so look at it when it is sent.
    cluster.world.observe_sends(move |_, from, _, _, message| {
        let Message::FromServer(FromServer::Register { process, .. }) = message else { return };
        let mut memory = lock(&seen);
        let server = memory.servers.of(from);
        if server.process.replace(*process) != Some(*process) {
            let open = std::mem::take(&mut server.open);
            server.closed.extend(open);
        }
    });
    let seen = memory.clone();
    cluster.world.observe_messages(move |now, from, to, message| match message {
        Message::FromServer(FromServer::Heartbeat { sequence, .. }) => {
            lock(&seen).servers.of(from).heartbeats.insert(*sequence, now);
        }
        Message::ToServer(ToServer::HeartbeatAck { sequence, lease_ms, .. }) => {
            let mut memory = lock(&seen);
            let server = memory.servers.of(to);
            if let Some(at) = server.heartbeats.remove(sequence) {
                server.lease = server.lease.max(at + Span::from_ms(*lease_ms));
            }
            if server.heartbeats.len() > 1_000 {
                server.heartbeats.pop_first();
            }
        }
        _ => {
            if let Some(grant) = granted(message) {
                remember(&mut lock(&seen).grants, grant.chunk, grant);
            }
        }
    });
    let found = violations.clone();
    let clocks = cluster.clone();
    cluster.changes.observe(move |now, name, machine| {
        if let Some(until) = machine.lease_until()
            && let server = lock(&memory).servers.of(name)
            && server.believed.replace(until) != Some(until)
        {
            let ends = clocks.world.clock_shows(name, until).unwrap_or(now);
            let given = server.lease;
            if ends > now.max(given) {
                let text = format!("{name} assumes a lease until {ends}, but was granted one until {given}");
                found.add(NAME, text);
            }
        }
        look(&mut lock(&memory), now, name, machine, &found);
    });
}

fn look(memory: &mut Memory, now: Time, name: &str, machine: &Chunkserver, found: &Violations) {
    let own = machine.server();
    let (server, grants) = (memory.servers.of(name), &memory.grants);
    if machine.open_replicas().eq(server.last.iter().copied()) {
        return;
    }
    server.last.clear();
    server.last.extend(machine.open_replicas());
    for replica in &server.last {
        let chunk = replica.chunk;
        if replica.state == ReplicaState::Open && server.open.insert(chunk) && server.closed.contains(&chunk)
        {
            found.add(NAME, format!("{name} continues {chunk} {} after a restart", replica.version));
        }
        let known = server.committed.entry(chunk).or_default();
        if replica.committed > *known {
            *known = replica.committed;
            let is_primary =
                || grants.get(&chunk).is_some_and(|g| g.members.first().is_some_and(|m| m.server == own));
            if now > server.lease && is_primary() {
                found.add(
                    NAME,
                    format!(
                        "{name} committed {} bytes of {chunk} at {now}, but its lease ran out at {}",
                        replica.committed, server.lease
                    ),
                );
            }
        }
    }
}
