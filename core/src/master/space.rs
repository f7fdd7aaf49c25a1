//! Makes room for new chunks in a full cluster.
//!
//! When a write would fail for lack of space, deleted data is purged early, and no more of it than needed.
//! The order is: quarantined replicas, data that cannot be restored, the trash (oldest first), and finally
//! the oldest scheduled snapshot.

use alloc::format;

use crate::config::ms;
use crate::machine::Level;
use crate::master::catalog::as_root;
use crate::master::cluster::Cluster;
use crate::master::cluster::space_demand::Wanted;
use crate::master::command::{Change, MAX_PURGED};
use crate::master::context::Context;
use crate::master::context::outbox::Outbox;
use crate::master::delegations::is_out_of_space;
use crate::master::deletion::ReplicaDeletion;
use crate::master::gc::GarbageCollector;
use crate::master::raft::Group;
use crate::master::requests::pending;
use crate::master::stripes::Stripes;
use crate::time::{Span, Time, UnixMs};

/// How long a full cluster retains a deleted file that another client may have open.
const OPEN_ELSEWHERE_TTL: Span = Span::from_ms(15_000);

/// Frees space for writers, one measure at a time.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::master) struct SpaceReclaimer {
    /// The time from which heartbeats reflect the last action.
    next: Time,
    /// No write quorum had room for a chunk at the last tick. Responses report this, and must not visit all servers.
    is_cluster_full: bool,
}

impl SpaceReclaimer {
    pub(super) fn is_cluster_full(&self) -> bool {
        self.is_cluster_full
    }

    pub(super) fn check_free_space(&mut self, cx: &Context, cluster: &Cluster) {
        self.is_cluster_full = is_out_of_space(cx, cluster);
    }

    /// Runs one step of reclaiming space, if a writer is waiting for it.
    pub(super) fn make_room(
        &mut self,
        cx: &Context,
        raft: &Group,
        cluster: &mut Cluster,
        stripes: &Stripes,
        deletion: &mut ReplicaDeletion,
        gc: &GarbageCollector,
        out: &mut Outbox,
    ) {
        let Some(Wanted { bytes, replicas, refused, .. }) = cluster.unmet_demand(cx) else { return };
        if cx.now < self.next || deletion.is_freeing() || cx.log.is_full() {
            return;
        }
        self.next = cx.now + ms(cx.config.heartbeat_ms * 2);
        if cluster.empty_quarantines(out)
            || !refused
            || stripes.may_free_dead_shards(cx, bytes.saturating_mul(replicas.into()))
        {
            return;
        }
        let until = UnixMs(cx.wall.at(cx.now).0.saturating_sub(OPEN_ELSEWHERE_TTL.as_ms()));
        let open = cx.catalog.unlinked_open_remotely(until, MAX_PURGED);
        if cx.wall.is_settled() && !open.is_empty() {
            return open.into_iter().for_each(|entry| deletion.reclaim(cx, entry, out));
        }
        let entries = cx.catalog.oldest_trash(bytes.saturating_mul(replicas.into()), MAX_PURGED);
        if entries.is_empty() {
            evict_snapshot(cx, raft, gc, out);
            return;
        }
        let text = format!(
            "the chunkservers are full: purging {} of the oldest trash entries so that writes \
            can continue",
            entries.len()
        );
        out.note(Level::Warn, text);
        let identity = as_root();
        out.propose(Change::PurgeTrash { identity, entries });
    }
}

/// Deletes the oldest scheduled snapshot to free space in a full cluster. Returns whether one was deleted.
fn evict_snapshot(cx: &Context, raft: &Group, gc: &GarbageCollector, out: &mut Outbox) -> bool {
    if !cx.config.snapshots_yield || gc.is_pass_running() {
        // The space of the previously deleted snapshot is freed only when garbage collection finishes.
        return false;
    }
    let oldest = cx.catalog.oldest_scheduled();
    let Some(change) = oldest.filter(|it| !pending::affects_deletion(&cx.catalog, raft, it)) else {
        return false;
    };
    if let Change::DropSnapshot { path, name, .. } = &change {
        let text = format!(
            "the chunkservers are full: deleting snapshot {name} of {path}, the oldest scheduled \
            one, so that writes can continue"
        );
        out.note(Level::Warn, text);
    }
    out.propose(change);
    true
}
