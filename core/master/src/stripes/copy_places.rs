//! Where a chunk could get another replica, given the copies in flight and the other shards of its stripe.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::env::ReplicaView;
use super::shards;
use crate::cluster::Cluster;
use crate::context::Context;
use crate::locations::{Quality, Replica, StorageTarget};
use crate::repair::Repair;
use crate::servers::Server;
use cairn_core_types::id::{ChunkId, ServerId};
use cairn_core_types::message::SealedChunk;

/// The placement options of a chunk, as servers with their racks. Used by the simulator's checkers.
#[derive(Debug)]
pub struct CopyPlaces<'a> {
    /// Servers that have a replica that counts, or are receiving one.
    pub taken: Vec<(ServerId, &'a str)>,
    /// Other servers that could take a replica.
    pub free: Vec<(ServerId, &'a str)>,
    /// If the chunk is being moved, the server whose replica is dropped afterwards.
    pub leaves: Option<ServerId>,
}

/// Returns whether an under-replicated chunk is being copied or could be.
pub(crate) fn has_repair_work(cx: &Context, cluster: &Cluster, repair: &Repair) -> bool {
    let index = cluster.locations.index();
    let has_target = |chunk: ChunkId| {
        let Some((sealed, target)) = cx.expected(chunk) else { return false };
        let floor = cx.config.min_free_bytes.saturating_add(sealed.length);
        let (_, is_free) = taken_and_free(ReplicaView { cx, cluster, repair }, sealed, target);
        cluster.with_room(target.class, floor).any(|(id, _)| is_free(id))
    };
    repair.in_flight() > 0
        || index.to_copy() >= cx.config.step_budget.into()
        || index.endangered().any(has_target)
}

/// Returns the servers that have or are receiving a chunk, and a predicate for the others that may take a
/// copy if they have room.
fn taken_and_free(
    view: ReplicaView<'_>,
    sealed: SealedChunk,
    target: StorageTarget,
) -> (BTreeSet<ServerId>, impl Fn(ServerId) -> bool) {
    let ReplicaView { cx, cluster, repair } = view;
    let chunk = sealed.chunk;
    let replicas = cluster.locations.replicas(chunk, Some((sealed, target)));
    let holds = |(quality, r): &&(Quality, Replica)| {
        *quality != Quality::Bad && cluster.locations.is_durable_for(r, target)
    };
    let holders = replicas.iter().filter(holds).map(|(_, r)| r.server);
    let taken: BTreeSet<ServerId> =
        holders.chain(repair.targets(chunk)).filter(|id| cluster.remains_in_cluster(*id)).collect();
    let excluded: BTreeSet<ServerId> = taken.iter().copied().chain(repair.failed_for(chunk)).collect();
    let is_barred = shards::excluded_servers_for(cx, cluster, repair, chunk, target);
    (taken, move |id| !excluded.contains(&id) && !repair.is_busy(cx, id) && !is_barred(id))
}

/// Returns the servers that have or are receiving a sealed chunk, and those that could take a copy now.
/// This visits all servers, so that a checker does not depend on the roster.
pub(crate) fn copy_places<'a>(
    cx: &Context,
    cluster: &'a Cluster,
    repair: &Repair,
    chunk: ChunkId,
) -> CopyPlaces<'a> {
    let Some((sealed, target)) = cx.expected(chunk) else {
        return CopyPlaces { taken: Vec::new(), free: Vec::new(), leaves: None };
    };
    let (taken, is_free) = taken_and_free(ReplicaView { cx, cluster, repair }, sealed, target);
    let rack = |id: &ServerId| Some((*id, cluster.rack_of(*id)?));
    // A machine that returned with a blank disk is a second server at its address.
    let addresses: BTreeSet<_> =
        taken.iter().filter_map(|id| Some(&cluster.servers.by_id(*id)?.address)).collect();
    let can_receive = |(id, server): &(ServerId, &Server)| {
        is_free(*id)
            && !addresses.contains(&server.address)
            && cluster.remains_in_cluster(*id)
            && cluster.fitting_volumes(cx, server, target.class, sealed.length).next().is_some()
    };
    let free =
        cluster.servers.usable().filter(can_receive).map(|(id, server)| (id, server.rack.as_str())).collect();
    let leaves = repair.moves().source(chunk).map(|(server, _)| server);
    CopyPlaces { taken: taken.iter().filter_map(rack).collect(), free, leaves }
}
