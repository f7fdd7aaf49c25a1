//! Records how each chunk was granted and which servers were given it, so that an exemption can be limited to
//! the chunks that its fault affected without consulting the master.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use cairn_core::disk::DiskRequest;
use cairn_core::id::{ChunkId, Durability};
use cairn_core::message::{Message, ToServer};
use runtime_sim::World;

use super::{Cluster, SharedState, chunk_of_data_or_sidecar, lock};
use crate::cluster::grants::grant_in;

#[derive(Default)]
pub(super) struct ChunkHistory {
    /// The servers that a grant or an order to complete the chunk has named, or that have stored a sealed
    /// replica.
    servers: BTreeMap<ChunkId, BTreeSet<String>>,
    asynchronous: BTreeSet<ChunkId>,
    with_quorum_of_one: BTreeSet<ChunkId>,
}

pub(super) fn watch(world: &World, shared: Arc<Mutex<SharedState>>) {
    let shared_handle = shared.clone();
    world.observe_messages(move |_, _, to, message| {
        if let Message::ToServer(ToServer::Complete { chunk, .. }) = message {
            lock(&shared_handle).chunks.servers.entry(*chunk).or_default().insert(to.to_owned());
        }
        let Some(grant) = grant_in(message) else { return };
        let chunks = &mut lock(&shared_handle).chunks;
        let servers = grant.addresses.iter().map(|address| address.0.to_string());
        chunks.servers.entry(grant.chunk).or_default().extend(servers);
        chunks.asynchronous.extend((grant.durability == Durability::Async).then_some(grant.chunk));
        chunks.with_quorum_of_one.extend((grant.quorum == 1).then_some(grant.chunk));
    });
    world.observe_disks(move |_, node, request| {
        if let DiskRequest::Rename { to, .. } = request
            && let Some(chunk) = chunk_of_data_or_sidecar(&to.name)
        {
            lock(&shared).chunks.servers.entry(chunk).or_default().insert(node.to_owned());
        }
    });
}

impl Cluster {
    /// Returns the servers that have ever been given a replica of `chunk`.
    pub(crate) fn servers_given(&self, chunk: ChunkId) -> BTreeSet<String> {
        lock(&self.shared).chunks.servers.get(&chunk).cloned().unwrap_or_default()
    }

    /// Returns whether `chunk` was granted with `async` durability.
    pub(crate) fn is_async(&self, chunk: ChunkId) -> bool {
        lock(&self.shared).chunks.asynchronous.contains(&chunk)
    }

    /// Returns whether `chunk` was granted with W = 1.
    pub(crate) fn has_quorum_of_one(&self, chunk: ChunkId) -> bool {
        lock(&self.shared).chunks.with_quorum_of_one.contains(&chunk)
    }
}
