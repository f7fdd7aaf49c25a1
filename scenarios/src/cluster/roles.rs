//! Resolves the target of a fault to the node that has that role at the moment.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use cairn_core::id::ChunkId;
use cairn_core::message::Grant;
use runtime_sim::World;

use super::{Cluster, SharedState, client_name, lock, server_name};
use crate::cluster::grants::grant_in;
use crate::cluster::masters::master_name;
use crate::plan::Target;

#[derive(Default)]
pub(super) struct Roles {
    last_grant: Option<Grant>,
    primaries: BTreeMap<ChunkId, String>,
    cued: Option<String>,
    cued_chunk: Option<ChunkId>,
}

pub(super) fn watch_grants(world: &World, shared: Arc<Mutex<SharedState>>) {
    world.observe_messages(move |_, _, _, message| {
        if let Some(grant) = grant_in(message) {
            let roles = &mut lock(&shared).roles;
            if let Some(primary) = grant.addresses.first() {
                roles.primaries.insert(grant.chunk, primary.0.to_string());
            }
            roles.last_grant = Some(grant.clone());
        }
    });
}

impl Cluster {
    /// Returns the grant that was most recently sent to a client.
    pub fn last_grant(&self) -> Option<Grant> {
        lock(&self.shared).roles.last_grant.clone()
    }

    /// Returns the node that currently has the role, or the first chunkserver if none has.
    pub fn resolve(&self, target: &Target) -> String {
        self.find(target).unwrap_or_else(|| server_name(0))
    }

    /// Returns the chunks of the file at `path` and of uploads to that path, in the order they were granted.
    fn chunks_at(&self, path: &str) -> Vec<ChunkId> {
        let matches = |chunk_path: Option<String>| {
            chunk_path.is_some_and(|chunk_path| {
                chunk_path == path || chunk_path.strip_prefix(path).is_some_and(|rest| rest.starts_with(" ("))
            })
        };
        let chunks = self.catalog(|catalog| {
            let chunk_ids = catalog.chunks_after(None).map(|(chunk, _)| chunk);
            chunk_ids.filter(|chunk| matches(catalog.chunk_path(*chunk))).collect()
        });
        chunks.unwrap_or_default()
    }

    /// Returns the node that currently has the role, or `None` if the file or replica that defines the role
    /// does not exist.
    pub fn find(&self, target: &Target) -> Option<String> {
        let member = |position: usize| {
            let grant = self.last_grant();
            let mut addresses = grant.map(|g| g.addresses).unwrap_or_default();
            // A master that has just started may not know a replica's address yet.
            addresses.retain(|a| self.volumes(&a.0) > 0);
            let position = position.min(addresses.len().saturating_sub(1));
            addresses.get(position).map_or_else(|| server_name(0), |a| a.0.to_string())
        };
        Some(match target {
            Target::Master => self.leader(),
            Target::MasterAt(i) => master_name(i % self.shape.masters),
            Target::Server(i) => server_name(i % self.shape.servers.len().max(1)),
            Target::Client(i) => client_name(i % self.shape.clients.max(1)),
            Target::Primary => member(0),
            Target::Cued => lock(&self.shared).roles.cued.clone().unwrap_or_else(|| server_name(0)),
            Target::Member(position) => member(*position),
            Target::PrimaryOf(path) => {
                let chunks = self.chunks_at(path);
                let shared = lock(&self.shared);
                chunks.iter().rev().find_map(|chunk| shared.roles.primaries.get(chunk).cloned())?
            }
            Target::Holder { path, chunk, place: position } => {
                let chunks = self.chunks_at(path);
                let target_chunk = chunk.map_or_else(|| chunks.last(), |i| chunks.get(i)).copied()?;
                let holds = |server: &String| self.chunks_on(server).contains(&target_chunk);
                let holders: Vec<String> = self.server_names().into_iter().filter(holds).collect();
                holders.get((*position).min(holders.len().checked_sub(1)?)).cloned()?
            }
        })
    }

    /// Records the node and chunk of a cue. A cue without a chunk leaves the previous chunk in place.
    pub(crate) fn record_cue(&self, node: String, chunk: Option<ChunkId>) {
        let mut shared = lock(&self.shared);
        shared.roles.cued = Some(node);
        shared.roles.cued_chunk = chunk.or(shared.roles.cued_chunk);
    }

    /// Returns the chunk of the last cue that a fault waited for.
    pub(crate) fn cued_chunk(&self) -> Option<ChunkId> {
        lock(&self.shared).roles.cued_chunk
    }
}
