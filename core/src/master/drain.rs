//! Emptying a server so that it can be taken away: nothing new goes to it, what it has is copied elsewhere, and an operator is
//! told when nothing needs it any more. Its own replicas stay until then, and if it is to stay after all.

use alloc::format;

use crate::id::ServerId;
use crate::machine::Level;
use crate::master::cluster::Cluster;
use crate::master::command::Change;
use crate::master::context::Context;
use crate::master::context::outbox::Outbox;
use crate::master::raft::Group;
use crate::master::servers::Server;
use crate::master::stripes::Stripes;
use crate::reached;

/// For how many chunks a server that is to go is still needed. `None` if it stays or is dead, or as long as that can't be known:
/// one that is just being started again may have a disk back that it could not read before.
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

/// Whether a server that just died was to go, and nothing needed it.
pub(super) fn is_emptied(cx: &Context, cluster: &Cluster, stripes: &Stripes, server: ServerId) -> bool {
    last_needed_for(cx, cluster, stripes, server) == Some(0)
}

/// A server that has not told of all that it has may lack what it is counted for, or have what nobody knows of.
fn last_needed_for(cx: &Context, cluster: &Cluster, stripes: &Stripes, server: ServerId) -> Option<u64> {
    if cluster.stays(server) || !cx.grace_is_over() {
        return None;
    }
    let is_known = |id| cluster.servers.vouches(id) && cluster.locations.has_told_all(id);
    let mut others = cluster.servers.iter().filter(|(id, other)| *id != server && other.live);
    // While chunks are looked at again, the index may not know yet what a dead server had.
    let all_told = !stripes.has_stripes_to_assess(cluster)
        && cluster.locations.is_judged()
        && cluster.locations.has_told_all(server)
        && others.all(|(id, _)| is_known(id));
    if !all_told {
        reached!("drain.not_known");
        return None;
    }
    let standing = cluster.locations.index();
    // What is missing may be on a disk of this server that it can't read now; so may a replica be of what has too few.
    let (below, missing, ..) = stripes.class_counts(cx, cluster);
    let unseen =
        if cluster.servers.by_id(server).is_some_and(Server::has_disk_out) { below } else { missing };
    // A member may have a replica that stays, and be of no use to its group there.
    let harm = stripes.harm();
    let unseen = unseen + harm.homeless.max(harm.needs_leaver).saturating_sub(standing.needed_for(server));
    Some(standing.needed_for(server) + unseen + cx.catalog.open_on(server))
}

/// Who is to go and is away is forgotten once nothing can be on its disks that is nowhere else.
pub(super) fn drained_absentee(
    cx: &Context,
    raft: &Group,
    cluster: &Cluster,
    stripes: &Stripes,
) -> Option<ServerId> {
    let (below, ..) = stripes.class_counts(cx, cluster);
    if below > 0 || !cluster.locations.is_judged() || raft.backlog() > 0 {
        return None;
    }
    let is_away = |server: &ServerId| match cluster.servers.by_id(*server) {
        Some(known) => !known.live && cx.catalog.open_on(*server) == 0,
        None => true,
    };
    let leaves = |server: &ServerId| cx.catalog.is_draining(*server) && is_away(server);
    cx.catalog.places().map(|(server, _)| server).find(leaves)
}

/// Nothing needs a server that was to go.
pub(super) fn let_leave(cluster: &mut Cluster, server: ServerId, out: &mut Outbox) {
    cluster.servers.mark_emptied(server);
    out.propose(Change::ForgetServer { server });
    out.note(Level::Info, format!("{server} was emptied, and is gone"));
}
