//! Where a chunk could get another replica, given the copies in flight and the other shards of its stripe.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::shards;
use crate::cluster::Cluster;
use crate::context::Context;
use crate::locations::{Quality, Replica};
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
    let budget = cx.config.step_budget as usize;
    let endangered: Vec<ChunkId> = cluster.locations.index().endangered().take(budget).collect();
    repair.in_flight() > 0
        || endangered.len() == budget
        || endangered.into_iter().any(|chunk| !copy_places(cx, cluster, repair, chunk).free.is_empty())
}

/// Returns the servers that have or are receiving a sealed chunk, and those that could take a copy now.
pub(crate) fn copy_places<'a>(
    cx: &Context,
    cluster: &'a Cluster,
    repair: &Repair,
    chunk: ChunkId,
) -> CopyPlaces<'a> {
    let expected = cx.expected(chunk);
    let Some((SealedChunk { length: bytes, .. }, target)) = expected else {
        return CopyPlaces { taken: Vec::new(), free: Vec::new(), leaves: None };
    };
    let replicas = cluster.locations.replicas(chunk, expected);
    let holds = |(quality, r): &&(Quality, Replica)| {
        *quality != Quality::Bad && cluster.locations.is_durable_for(r, target)
    };
    let holders = replicas.iter().filter(holds).map(|(_, r)| r.server);
    let taken: BTreeSet<ServerId> =
        holders.chain(repair.targets(chunk)).filter(|id| cluster.remains_in_cluster(*id)).collect();
    let failed: BTreeSet<ServerId> = repair.failed_for(chunk).collect();
    let rack = |id: &ServerId| Some((*id, cluster.rack_of(*id)?));
    let is_barred = shards::excluded_servers_for(cx, cluster, repair, chunk, target);
    let can_receive = |(id, server): &(ServerId, &Server)| {
        let is_excluded =
            taken.contains(id) || failed.contains(id) || repair.is_busy(cx, *id) || is_barred(*id);
        !is_excluded
            && cluster.remains_in_cluster(*id)
            && cluster.fitting_volumes(cx, server, target.class, bytes).next().is_some()
    };
    let free =
        cluster.servers.usable().filter(can_receive).map(|(id, server)| (id, server.rack.as_str())).collect();
    let leaves = repair.moves().source(chunk).map(|(server, _)| server);
    CopyPlaces { taken: taken.iter().filter_map(rack).collect(), free, leaves }
}
