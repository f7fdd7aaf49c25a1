//! Decides what the cluster deletes or compacts to reclaim space (docs/internals/space-reclamation.md).
//!
//! While writers lack space, the leader takes these steps in order. A step begins only when the earlier ones
//! have nothing left, running or pending:
//!
//! 1. It seals open tails, which [reserve](reservations) a whole chunk each.
//! 2. It empties the quarantines.
//! 3. It frees retained extents, dead shards and unlinked files.
//! 4. It [compacts](schedule) chunks that are at least a fifth dead, and ends the [packs] that hold such
//!    chunks.
//! 5. It [deletes](early_deletion) the oldest trash entries, and then the oldest scheduled snapshots.
//!
//! At all other times it only keeps the [garbage] within its bound.

mod early_deletion;
mod garbage;
mod packs;
mod reservations;
mod schedule;

use self::early_deletion::EarlyDeleter;
pub use self::early_deletion::EarlyDeletion;
use self::garbage::Garbage;
use self::packs::LivePacks;
pub(super) use self::schedule::{CompactionWork, compactor_chunk_bytes};
use self::schedule::{MIN_DEAD_PERCENT, Scheduler};
use crate::cluster::Cluster;
use crate::cluster::space_demand::{Demand, Shortage};
use crate::context::Context;
use crate::context::outbox::Outbox;
use crate::delegations::is_out_of_space;
use crate::deletion::ReplicaDeletion;
use crate::gc::GarbageCollector;
use crate::history::hold::holds_older_replicas;
use crate::raft::RaftNode;
use crate::repair::Repair;
use crate::seal::Seals;
use crate::stripes::Stripes;
use crate::tails::OpenTails;
use cairn_core_catalog::command::{Change, MAX_PURGED};
use cairn_core_types::config::ms;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ChunkId, ClientId, TrashId};
use cairn_core_types::message::{
    CompactionReport, CompactionTask, Identity, MAX_HEARTBEAT_INTERVAL, MasterRequest, SpaceStatus,
};
use cairn_core_types::time::{Span, Time, UnixMs};

/// How long a full cluster retains a deleted file that another client may have open.
const OPEN_ELSEWHERE_TTL: Span = Span::from_ms(15_000);
/// A chunkserver measures its free space at one heartbeat, and reports it with the next.
const SETTLING_HEARTBEATS: u64 = 2;

/// The components that hold or free space.
pub(super) struct Storage<'a> {
    pub(super) cx: &'a Context,
    pub(super) raft: &'a RaftNode,
    pub(super) cluster: &'a mut Cluster,
    pub(super) repair: &'a Repair,
    pub(super) stripes: &'a Stripes,
    pub(super) seals: &'a Seals,
    pub(super) tails: &'a OpenTails,
    pub(super) deletion: &'a mut ReplicaDeletion,
    pub(super) gc: &'a mut GarbageCollector,
}

/// Counters that show whether space was taken or freed between two steps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Activity {
    next_chunk: ChunkId,
    open_chunks: u64,
    dropped_replicas: u64,
    /// In units that can make a chunk worth compacting.
    dead: u64,
}

/// The leader's volatile state for reclaiming space.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct SpaceReclaimer {
    pub(super) packs: LivePacks,
    pub(super) deleter: EarlyDeleter,
    scheduler: Scheduler,
    garbage: Garbage,
    activity: Activity,
    /// Since when a writer has been blocked.
    blocked_since: Option<Time>,
    /// Since when it has been blocked, and no step before early deletion has had anything to do.
    exhausted_since: Time,
    /// The time from which heartbeats reflect the last seals.
    sealed_until: Time,
    /// The client that waits for retained extents to be freed, and the last of their entries.
    freeing_for: Option<(ClientId, TrashId)>,
    /// No write quorum had room for a chunk at the last tick. Responses report this, and must not visit all
    /// servers.
    is_cluster_full: bool,
}

/// Returns the time in which a chunkserver sends `count` heartbeats.
fn heartbeats(cx: &Context, count: u64) -> Span {
    Span(ms(cx.config.heartbeat_ms).min(MAX_HEARTBEAT_INTERVAL).0 * count)
}

impl SpaceReclaimer {
    pub(super) fn is_cluster_full(&self) -> bool {
        self.is_cluster_full
    }

    /// Runs one background step.
    pub(super) fn step(&mut self, storage: &mut Storage<'_>, out: &mut Outbox) {
        let cx = storage.cx;
        storage.cluster.expire_demands(cx);
        self.is_cluster_full = is_out_of_space(cx, storage.cluster);
        self.garbage = Garbage::measure(storage, &self.packs);
        self.scheduler.is_needed_by_writers = false;
        let blocked = storage.cluster.demand(Shortage::WriterBlocked);
        if blocked.is_some() && self.blocked_since.is_none() {
            self.blocked_since = Some(cx.now);
            self.scheduler.forget_futile_attempts();
            self.exhausted_since = cx.now;
        }
        if blocked.is_none() {
            self.blocked_since = None;
        }
        self.deleter.expire_scan(cx, blocked.is_some());
        // Nothing frees space while replicas are held.
        if cx.log.is_full() || holds_older_replicas(cx) {
            self.exhausted_since = cx.now;
            return;
        }
        self.garbage.enforce_bound(storage, &self.packs, out);
        let Some(demand) = blocked.or(storage.cluster.demand(Shortage::FewerReplicas)) else { return };
        let is_pending = self.release_reservations(storage, demand, out)
            || storage.cluster.empty_quarantines(out)
            || self.free_unrestorable(storage, demand, out)
            || self.compact(storage, out);
        if self.has_space_changed(storage) || is_pending {
            self.exhausted_since = cx.now;
        } else if let Some(blocked_since) = self.blocked_since
            && self.are_space_reports_current(storage)
            && (reservations::seal_uploads(storage, demand, out)
                || self.deleter.delete_for(storage, demand, blocked_since, out))
        {
            self.exhausted_since = cx.now;
        }
    }

    /// Step 1. Like the later steps, it returns whether it has anything left, running or pending.
    fn release_reservations(&mut self, storage: &Storage<'_>, demand: Demand, out: &mut Outbox) -> bool {
        let cx = storage.cx;
        // The compactor's own tails must stay open, or the shards of a stripe would differ in length.
        let includes_packs = !self.scheduler.is_running(storage);
        if cx.now >= self.sealed_until && reservations::seal_tails(storage, demand, includes_packs, out) {
            self.sealed_until = cx.now + heartbeats(cx, 1) + cx.tick();
        }
        cx.now < self.sealed_until
    }

    /// Step 3.
    fn free_unrestorable(&self, storage: &mut Storage<'_>, demand: Demand, out: &mut Outbox) -> bool {
        let cx = storage.cx;
        let now = storage.cx.wall.at(storage.cx.now);
        let has_retained = garbage::free_retained(storage, u64::MAX, out);
        if self.blocked_since.is_none() {
            return has_retained;
        }
        if cx.wall.is_settled() && !storage.deletion.is_freeing() {
            let unlinked_by = UnixMs(now.0.saturating_sub(OPEN_ELSEWHERE_TTL.as_ms()));
            for entry in cx.catalog.unlinked_open_remotely(unlinked_by, MAX_PURGED) {
                storage.deletion.reclaim(cx, entry, out);
            }
        }
        has_retained
            || cx.catalog.has_expiring_data(now)
            || storage.stripes.may_free_dead_shards(cx, demand.bytes)
    }

    /// Step 4.
    fn compact(&mut self, storage: &Storage<'_>, out: &mut Outbox) -> bool {
        self.scheduler.is_needed_by_writers = true;
        self.packs.end_sparse(storage, MIN_DEAD_PERCENT, out) || self.scheduler.may_free_space(storage)
    }

    /// Returns whether space was taken or freed since the last call, or is about to be freed.
    fn has_space_changed(&mut self, storage: &Storage<'_>) -> bool {
        let Storage { cx, cluster, seals, .. } = storage;
        let activity = Activity {
            next_chunk: cx.catalog.next_chunk(),
            open_chunks: cx.catalog.counts().open_chunks,
            dropped_replicas: storage.deletion.dropped(),
            dead: cx.catalog.space().dead / (cx.config.chunk_bytes / 5).max(1),
        };
        core::mem::replace(&mut self.activity, activity) != activity
            || storage.deletion.is_freeing()
            || cluster.servers.usable().any(|(server, _)| cluster.locations.is_dropping(server))
            || seals.chunks().any(|chunk| seals.is_stuck(cx, cluster, chunk).is_none())
            || storage.raft.proposes(|change| {
                matches!(
                    change,
                    Change::PurgeTrash { .. }
                        | Change::DropSnapshot { .. }
                        | Change::FreeSnapshotChunks { .. }
                )
            })
    }

    /// Returns whether heartbeats and garbage collection reflect everything that the earlier steps have done.
    fn are_space_reports_current(&self, storage: &mut Storage<'_>) -> bool {
        let settled = self.exhausted_since + heartbeats(storage.cx, SETTLING_HEARTBEATS);
        storage.gc.await_pass(storage.cx, self.exhausted_since)
            && storage.cluster.servers.usable().all(|(_, server)| server.last_heard >= settled)
    }

    /// Handles [`cairn_core_types::message::MasterRequest::NextCompaction`] from the leader's own compactor.
    pub(super) fn next_compaction(
        &mut self,
        storage: &Storage<'_>,
        report: Option<CompactionReport>,
        has_mixed_chunks: bool,
    ) -> CompactionTask {
        self.scheduler.finish_task(storage, report);
        self.scheduler.next_task(storage, self.garbage.excess, has_mixed_chunks)
    }

    pub(super) fn compaction_work(&self, storage: &Storage<'_>, has_mixed_chunks: bool) -> CompactionWork {
        self.scheduler.work(storage, self.garbage.excess, has_mixed_chunks)
    }

    /// Handles [`cairn_core_types::message::MasterRequest::FreeRetained`].
    pub(super) fn free_retained(
        &mut self,
        storage: &Storage<'_>,
        client: ClientId,
        out: &mut Outbox,
    ) -> Result<(), MasterError> {
        let catalog = &storage.cx.catalog;
        // A retry does not wait for what the compactor has retained since the first attempt.
        let requested = self.freeing_for.take().filter(|(waiter, _)| *waiter == client).map(|(_, last)| last);
        let Some(last) = requested.or(catalog.retained().next_back().map(|(last, _)| last)) else {
            return Ok(());
        };
        if catalog.retained().next().is_none_or(|(first, _)| first > last) && !catalog.is_purging(last) {
            return Ok(());
        }
        garbage::free_retained(storage, u64::MAX, out);
        self.freeing_for = Some((client, last));
        Err(MasterError::Busy("the leader is freeing the extents that were retained for backups".into()))
    }

    /// Slows down overwrites while the garbage exceeds twice its bound and compaction is catching up.
    pub(super) fn admit_edits(
        &mut self,
        cx: &Context,
        identity: &Identity,
        request: &MasterRequest,
    ) -> Result<(), MasterError> {
        let is_throttled =
            self.garbage.bytes / 2 > self.garbage.limit && self.packs.is_compaction_progressing(cx);
        self.packs.admit_edits(cx, identity, request, is_throttled)
    }

    pub(super) fn status(&self, cx: &Context, cluster: &Cluster) -> SpaceStatus {
        let deleted = cx.catalog.early_deletions();
        SpaceStatus {
            retained_bytes: cx.catalog.retained_bytes(),
            garbage_bytes: self.garbage.bytes,
            garbage_limit: self.garbage.limit,
            is_early_deletion_near: early_deletion::is_deletion_near(cx, cluster),
            deleted_trash_entries: deleted.trash_entries,
            deleted_snapshots: deleted.snapshots,
            last_early_deletion: deleted.last,
        }
    }
}
