//! Checks that a primary commits only while its lease is valid and never assumes a longer lease than it was
//! granted, and that no open replica accepts writes after a restart (invariant 17).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use cairn_core::chunkserver::{Chunkserver, OpenReplica};
use cairn_core::id::{ChunkId, ProcessId};
use cairn_core::message::{FromServer, Grant, Message, ReplicaState, ToServer};
use cairn_core::time::{Span, Time};

use crate::cluster::grants::{grant_in, remember_grant};
use crate::cluster::per_node::PerNode;
use crate::cluster::{Cluster, lock};
use crate::violation::Violations;

const NAME: &str = "primaries";

#[derive(Default)]
struct Server {
    process: Option<ProcessId>,
    /// When the master received each unanswered heartbeat.
    heartbeats: BTreeMap<u64, Time>,
    granted_lease_end: Time,
    /// The end of the lease as the server sees it, by its own clock.
    assumed_lease_end: Option<Time>,
    committed: BTreeMap<ChunkId, u64>,
    /// The open replicas at the last inspection.
    last_replicas: Vec<OpenReplica>,
    open: BTreeSet<ChunkId>,
    /// Chunks that were open when an earlier process ended.
    closed: BTreeSet<ChunkId>,
}

#[derive(Default)]
struct State {
    grants: BTreeMap<ChunkId, Grant>,
    servers: PerNode<Server>,
}

/// Tracks leases, and inspects a server's open replicas after each of its inputs.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    let state = Arc::new(Mutex::new(State::default()));
    let state_handle = state.clone();
    // A registration may arrive long after its process has ended, so look at it when it is sent.
    cluster.world.observe_sends(move |_, from, _, _, message| {
        let Message::FromServer(FromServer::Register { process, .. }) = message else { return };
        let mut state = lock(&state_handle);
        let server = state.servers.of(from);
        if server.process.replace(*process) != Some(*process) {
            let open = std::mem::take(&mut server.open);
            server.closed.extend(open);
        }
    });
    let state_handle = state.clone();
    cluster.world.observe_messages(move |now, from, to, message| match message {
        Message::FromServer(FromServer::Heartbeat { sequence, .. }) => {
            lock(&state_handle).servers.of(from).heartbeats.insert(*sequence, now);
        }
        Message::ToServer(ToServer::HeartbeatAck { sequence, lease_ms, .. }) => {
            let mut state = lock(&state_handle);
            let server = state.servers.of(to);
            if let Some(at) = server.heartbeats.remove(sequence) {
                server.granted_lease_end = server.granted_lease_end.max(at + Span::from_ms(*lease_ms));
            }
            if server.heartbeats.len() > 1_000 {
                server.heartbeats.pop_first();
            }
        }
        _ => {
            if let Some(grant) = grant_in(message) {
                remember_grant(&mut lock(&state_handle).grants, grant.chunk, grant);
            }
        }
    });
    let violations_handle = violations.clone();
    let cluster_handle = cluster.clone();
    cluster.changes.observe(move |now, name, machine| {
        if let Some(until) = machine.lease_until()
            && let server = lock(&state).servers.of(name)
            && server.assumed_lease_end.replace(until) != Some(until)
        {
            let assumed_end = cluster_handle.world.true_time_at_reading(name, until).unwrap_or(now);
            let granted_end = server.granted_lease_end;
            if assumed_end > now.max(granted_end) {
                let text = format!(
                    "{name} assumes a lease until {assumed_end}, but was granted one until {granted_end}"
                );
                violations_handle.add(NAME, text);
            }
        }
        check_replicas(&mut lock(&state), now, name, machine, &violations_handle);
    });
}

fn check_replicas(state: &mut State, now: Time, name: &str, machine: &Chunkserver, violations: &Violations) {
    let own_id = machine.server();
    let server = state.servers.of(name);
    let grants = &state.grants;
    if machine.open_replicas().eq(server.last_replicas.iter().copied()) {
        return;
    }
    server.last_replicas.clear();
    server.last_replicas.extend(machine.open_replicas());
    for replica in &server.last_replicas {
        let chunk = replica.chunk;
        if replica.state == ReplicaState::Open && server.open.insert(chunk) && server.closed.contains(&chunk)
        {
            violations.add(NAME, format!("{name} continues {chunk} {} after a restart", replica.version));
        }
        let committed = server.committed.entry(chunk).or_default();
        if replica.committed > *committed {
            *committed = replica.committed;
            let is_primary =
                || grants.get(&chunk).is_some_and(|g| g.members.first().is_some_and(|m| m.server == own_id));
            if now > server.granted_lease_end && is_primary() {
                violations.add(
                    NAME,
                    format!(
                        "{name} committed {} bytes of {chunk} at {now}, but its lease ran out at {}",
                        replica.committed, server.granted_lease_end
                    ),
                );
            }
        }
    }
}
