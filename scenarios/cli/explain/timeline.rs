//! Records each chunk's state over time: what each replica holds, how much of it would survive a power loss,
//! and what the master knows.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use cairn_core::id::{ChunkId, ClusterId, Durability, ServerId};
use cairn_core::master::Master;
use cairn_core::master::catalog::ChunkState;
use cairn_core::message::ReplicaState;
use runtime_sim::World;
use runtime_sim::record::TraceEventId;

use scenarios::cluster::{chunk_path, lock};

/// The state of a replica at one point in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Replica {
    pub(crate) version: u32,
    pub(crate) state: ReplicaState,
    /// Bytes received.
    pub(crate) staged: u64,
    /// Bytes acknowledged with READY.
    pub(crate) ready: u64,
    /// Bytes that the server knows to be committed.
    pub(crate) committed: u64,
    /// Bytes of the chunk's file that survive any power cut.
    pub(crate) durable: u64,
}

/// A chunk's catalog entry at one point in time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) version: u32,
    /// The length, once sealed.
    pub(crate) sealed: Option<u64>,
    /// The replicas of an open chunk, in pipeline order.
    pub(crate) members: Vec<ServerId>,
    /// The write quorum of an open chunk.
    pub(crate) quorum: u8,
    /// The durability mode of an open chunk.
    pub(crate) durability: Durability,
    /// Good replicas that the master knows of, once sealed.
    pub(crate) good: u8,
    /// The replication target.
    pub(crate) target: u8,
    /// The path of the chunk's file.
    pub(crate) file: Option<String>,
}

/// A change of a chunk's state.
#[derive(Clone, Debug)]
pub(crate) struct Change<T> {
    /// The last event before the change was observed.
    pub(crate) after: TraceEventId,
    /// The new state; `None` if absent.
    pub(crate) now: Option<T>,
}

/// All changes of a run.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChunkTimeline {
    /// By chunk and server.
    pub(crate) replicas: BTreeMap<ChunkId, BTreeMap<String, Vec<Change<Replica>>>>,
    /// The master's view, by chunk.
    pub(crate) entries: BTreeMap<ChunkId, Vec<Change<Entry>>>,
    cluster: Option<ClusterId>,
    index: u64,
    files: BTreeMap<ChunkId, String>,
}

impl ChunkTimeline {
    /// Starts observing the chunkservers and the master of a world that records its events.
    pub(crate) fn watch(world: &World) -> Arc<Mutex<ChunkTimeline>> {
        let timeline = Arc::new(Mutex::new(ChunkTimeline::default()));
        let timeline_handle = timeline.clone();
        let world_handle = world.clone();
        world.observe_master(move |_, master| {
            lock(&timeline_handle).record_master_state(last_event(&world_handle), master);
        });
        let timeline_handle = timeline.clone();
        let world_handle = world.clone();
        world.observe_chunkserver(move |_, name, server| {
            let mut timeline = lock(&timeline_handle);
            let mut current_replicas = BTreeMap::new();
            for view in server.replicas() {
                let mut replica = Replica {
                    version: view.version.0,
                    state: view.state,
                    staged: view.staged,
                    ready: view.ready,
                    committed: view.committed,
                    durable: 0,
                };
                replica.durable = match timeline.current_replica(view.chunk, name) {
                    // A sealed replica does not change.
                    Some(before)
                        if before.state == ReplicaState::Sealed
                            && before == (Replica { durable: before.durable, ..replica }) =>
                    {
                        before.durable
                    }
                    _ => {
                        let path = timeline.path(view.chunk);
                        path.and_then(|path| world_handle.durable_length(name, view.volume_index, &path))
                            .unwrap_or(0)
                    }
                };
                current_replicas.insert(view.chunk, replica);
            }
            timeline.record_server_state(last_event(&world_handle), name, &current_replicas);
        });
        timeline
    }

    fn path(&self, chunk: ChunkId) -> Option<String> {
        Some(chunk_path(self.cluster?, chunk))
    }

    fn record_server_state(
        &mut self,
        after: TraceEventId,
        name: &str,
        current_replicas: &BTreeMap<ChunkId, Replica>,
    ) {
        for (chunk, servers) in &mut self.replicas {
            if let Some(changes) = servers.get_mut(name)
                && !current_replicas.contains_key(chunk)
            {
                record_change(changes, after, None);
            }
        }
        for (chunk, replica) in current_replicas {
            let servers = self.replicas.entry(*chunk).or_default();
            record_change(servers.entry(name.to_owned()).or_default(), after, Some(*replica));
        }
    }

    /// Returns a server's current replica of a chunk.
    fn current_replica(&self, chunk: ChunkId, server: &str) -> Option<Replica> {
        self.replicas.get(&chunk)?.get(server)?.last()?.now
    }

    fn record_master_state(&mut self, after: TraceEventId, master: &Master) {
        let catalog = master.catalog();
        self.cluster = Some(catalog.cluster());
        if catalog.applied() != self.index {
            self.index = catalog.applied();
            let paths = catalog.chunks_after(None).filter_map(|(id, _)| Some((id, catalog.chunk_path(id)?)));
            self.files = paths.collect();
        }
        if !master.is_ready() {
            return;
        }
        for (id, changes) in &mut self.entries {
            if catalog.chunk(*id).is_none() {
                record_change(changes, after, None);
            }
        }
        for (id, chunk) in catalog.chunks_after(None) {
            let mut entry = Entry {
                version: chunk.version.0,
                sealed: None,
                members: Vec::new(),
                quorum: 0,
                durability: Durability::Sync,
                good: 0,
                target: chunk.replicas(),
                file: self.files.get(&id).cloned(),
            };
            match &chunk.state {
                ChunkState::Open(open) => {
                    entry.members = open.members.iter().map(|member| member.server).collect();
                    entry.quorum = open.quorum;
                    entry.durability = open.durability;
                }
                ChunkState::Sealed { length, .. } => {
                    entry.sealed = Some(*length);
                    entry.good = master.good_replicas(id);
                }
            }
            record_change(self.entries.entry(id).or_default(), after, Some(entry));
        }
    }

    /// Returns each server's replica of a chunk as of the end of event `at`.
    pub(crate) fn holders(&self, chunk: ChunkId, at: TraceEventId) -> Vec<(&str, Replica)> {
        (self.replicas.get(&chunk).into_iter().flatten())
            .filter_map(|(server, changes)| {
                let last = changes.iter().rev().find(|change| change.after <= at)?;
                Some((server.as_str(), last.now?))
            })
            .collect()
    }

    /// Returns a chunk that had not converged by the end of event `at`: open, off its replication target, or
    /// orphaned.
    pub(crate) fn unsettled(&self, at: TraceEventId) -> Option<ChunkId> {
        let settled = |chunk: ChunkId| match self.entry(chunk, at) {
            Some(entry) => entry.sealed.is_some() && entry.good == entry.target,
            None => self.holders(chunk, at).is_empty(),
        };
        self.replicas.keys().chain(self.entries.keys()).copied().find(|chunk| !settled(*chunk))
    }

    /// Returns a chunk's catalog entry as of the end of event `at`.
    pub(crate) fn entry(&self, chunk: ChunkId, at: TraceEventId) -> Option<&Entry> {
        let last = self.entries.get(&chunk)?.iter().rev().find(|change| change.after <= at)?;
        last.now.as_ref()
    }
}

fn last_event(world: &World) -> TraceEventId {
    world.trace_events().saturating_sub(1) as TraceEventId
}

fn record_change<T: PartialEq>(changes: &mut Vec<Change<T>>, after: TraceEventId, now: Option<T>) {
    let before = changes.last().and_then(|change| change.now.as_ref());
    if before != now.as_ref() || changes.is_empty() && now.is_some() {
        changes.push(Change { after, now });
    }
}
