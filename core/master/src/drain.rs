//! Drains a chunkserver so that it can be removed. It gets no new chunks, its replicas are copied elsewhere,
//! and `status` reports when it is no longer needed. Its own replicas are not dropped meanwhile, so the drain
//! can be cancelled.

use alloc::format;

use crate::cluster::Cluster;
use crate::context::Context;
use crate::context::outbox::Outbox;
use crate::raft::RaftNode;
use crate::servers::Server;
use crate::stripes::Stripes;
use cairn_core_catalog::command::Change;
use cairn_core_types::id::ServerId;
use cairn_core_types::machine::Level;
use cairn_core_types::reached;

/// Returns the number of chunks that still need a draining server. Returns `None` if it is not draining or is
/// dead, or while the number is unknown: a restarting server may regain a disk that it could not read before.
pub(super) fn needed_for(
    cx: &Context,
    cluster: &Cluster,
    stripes: &Stripes,
    server: ServerId,
) -> Option<u64> {
    cluster.servers.by_id(server).filter(|server| server.live)?;
    cluster.servers.peer(server)?;
    last_needed_for(cx, cluster, stripes, server)
}

/// Returns whether a server that has just died was completely drained.
pub(super) fn is_drained(cx: &Context, cluster: &Cluster, stripes: &Stripes, server: ServerId) -> bool {
    last_needed_for(cx, cluster, stripes, server) == Some(0)
}

/// Returns whether the replica counts can be relied on for removing `server`. This requires a complete block
/// report from every other live server: one that is disconnected or restarting may lack replicas that are
/// counted.
fn are_counts_current(cluster: &Cluster, stripes: &Stripes, server: ServerId) -> bool {
    let is_known = |id| cluster.servers.has_trusted_reports(id) && cluster.locations.has_reported_all(id);
    // While chunks are being reindexed, the index may not reflect a dead server's losses yet.
    !stripes.has_stripes_to_assess(cluster)
        && cluster.locations.is_indexed()
        && cluster.servers.iter().all(|(id, other)| id == server || !other.live || is_known(id))
}

/// Like `needed_for`, but also for a server that has just died.
fn last_needed_for(cx: &Context, cluster: &Cluster, stripes: &Stripes, server: ServerId) -> Option<u64> {
    if cluster.remains_in_cluster(server) || !cx.grace_is_over() {
        return None;
    }
    // Until its own block report is complete, the server may hold unknown replicas.
    let is_index_current =
        cluster.locations.has_reported_all(server) && are_counts_current(cluster, stripes, server);
    if !is_index_current {
        reached!("drain.not_known");
        return None;
    }
    let index = cluster.locations.index();
    // Missing chunks may be on a disk that this server cannot read now. If it has such a disk, so may
    // replicas of under-replicated chunks.
    let (under_replicated, missing, ..) = stripes.class_counts(cx, cluster);
    let possibly_held = if cluster.servers.by_id(server).is_some_and(Server::has_unreadable_disk) {
        under_replicated
    } else {
        missing
    };
    // A shard may have a copy on a remaining server where it adds no fault tolerance to its stripe.
    let problems = stripes.problems();
    let possibly_held = possibly_held
        + problems.misplaced.max(problems.needs_draining_server).saturating_sub(index.needed_for(server));
    Some(index.needed_for(server) + possibly_held + cx.catalog.open_chunks_on(server))
}

/// Removes an absent draining server once no chunk is under-replicated, so that its disks cannot hold
/// anything that is still needed.
pub(super) fn remove_absent_drained_server(
    cx: &Context,
    raft: &RaftNode,
    cluster: &Cluster,
    stripes: &Stripes,
) -> Option<ServerId> {
    let (under_replicated, ..) = stripes.class_counts(cx, cluster);
    if under_replicated > 0 || raft.backlog() > 0 {
        return None;
    }
    let is_removable = |&server: &ServerId| {
        cx.catalog.is_draining(server)
            && cluster.servers.is_dead(server)
            && cx.catalog.open_chunks_on(server) == 0
            && are_counts_current(cluster, stripes, server)
    };
    cx.catalog.places().map(|(server, _)| server).find(is_removable)
}

/// Removes a completely drained server from the cluster.
pub(super) fn remove_drained_server(cluster: &mut Cluster, server: ServerId, out: &mut Outbox) {
    cluster.servers.mark_drained(server);
    out.propose(Change::ForgetServer { server });
    out.note(Level::Info, format!("{server} was drained and has been removed"));
}
