//! Drops orphaned, stale and surplus replicas, and frees expired trash.
//!
//! Every drop is logged with its reason before it is sent (chunk protocol, rule 14), and is validated again
//! once the record is applied. The chunkserver moves the replica to its quarantine.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use crate::cluster::Cluster;
use crate::cluster::racks::Spread;
use crate::context::Context;
use crate::context::outbox::Outbox;
use crate::history::hold::is_held;
use crate::locations::{Quality, Replica, is_base};
use crate::repair::Repair;
use crate::servers::Server;
use crate::stripes::env::ReplicaView;
use crate::stripes::{Stripes, shards};
use cairn_core_catalog::command::{Change, ReplicaDrop};
use cairn_core_types::config::ms;
use cairn_core_types::id::{ChunkId, ServerId, TrashId, VolumeId};
use cairn_core_types::limits::Limit;
use cairn_core_types::message::{DropReason, ReplicaReport, ReplicaState, ToServer};
use cairn_core_types::time::Time;
use cairn_core_types::{invariant, invariant_violated, reached};

/// The maximum number of replicas in one `DropReplicas` record.
const MAX_DROPS_PER_RECORD: Limit<usize> = Limit::new("deletion.drops_per_record", 256, 1);
/// The maximum number of trash entries that are freed with one log sync.
const RECLAIM_BATCH: Limit<usize> = Limit::new("deletion.reclaim_batch", 64, 1);
/// The maximum number of queued drops that are validated for one record, including those that are discarded.
const MAX_EXAMINED_DROPS: Limit<usize> = Limit::new("deletion.examined_drops", 2_048, 8);

/// Since when some chunks have had a surplus replica.
#[derive(Clone, Debug, Default, Hash)]
struct SurplusTimes {
    since: BTreeMap<ChunkId, Time>,
    cursor: ChunkId,
}

impl SurplusTimes {
    /// Forgets the chunks of one page that no longer have a surplus. Millions have one after a rack returns.
    fn prune(&mut self, budget: usize, has_surplus: impl Fn(ChunkId) -> bool) {
        let mut chunks = self.since.range(self.cursor..).map(|(chunk, _)| *chunk);
        let ended: Vec<ChunkId> = chunks.by_ref().take(budget).filter(|chunk| !has_surplus(*chunk)).collect();
        self.cursor = chunks.next().unwrap_or_default();
        ended.iter().for_each(|chunk| _ = self.since.remove(chunk));
    }
}

/// The replicas that are waiting to be dropped.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct ReplicaDeletion {
    queue: BTreeMap<(ChunkId, ServerId, VolumeId), ReplicaDrop>,
    /// Since when each chunk has been over-replicated.
    over_replicated_chunks: SurplusTimes,
    /// Since when each chunk has had an unsealed replica that it does not need.
    unsealed_surplus: SurplusTimes,
    /// The cursor of the scan over over-replicated chunks.
    over_replicated_cursor: Option<ChunkId>,
    /// The cursor of the scan over chunks with stale or duplicate replicas.
    cursor: Option<ChunkId>,
    /// Whether a `DropReplicas` record is proposed and its orders are not yet sent.
    is_drop_in_flight: bool,
    /// Drops that are logged but not yet sent.
    committed_drops: Option<Vec<ReplicaDrop>>,
    /// The number of `ReclaimTrash` records that are proposed but not yet applied.
    reclaims_in_flight: usize,
    dropped: u64,
    examined: u64,
}

/// What dropping replicas borrows from the rest of the master.
pub(crate) struct DeletionEnv<'a> {
    pub(crate) cx: &'a Context,
    pub(crate) cluster: &'a mut Cluster,
    pub(crate) repair: &'a Repair,
    pub(crate) stripes: &'a Stripes,
}

impl ReplicaDeletion {
    pub(crate) fn table_sizes(&self) -> [(&'static str, usize); 3] {
        [
            ("queued drops", self.queue.len()),
            ("over-replicated chunks", self.over_replicated_chunks.since.len()),
            ("chunks with unsealed surplus replicas", self.unsealed_surplus.since.len()),
        ]
    }

    /// Returns whether pending drops or trash reclamation will free space.
    pub(crate) fn is_freeing(&self) -> bool {
        self.reclaims_in_flight > 0 || self.has_drops()
    }

    /// Returns the number of queued drops.
    pub(super) fn queued(&self) -> u64 {
        self.queue.len() as u64
    }

    /// Returns whether drops are queued, or wait for their record.
    pub(super) fn has_drops(&self) -> bool {
        self.is_drop_in_flight || !self.queue.is_empty()
    }

    /// Returns the number of drops that have left the queue.
    pub(super) fn examined(&self) -> u64 {
        self.examined
    }

    /// Records that these drops are logged.
    pub(crate) fn on_drops_committed(&mut self, drops: Vec<ReplicaDrop>) {
        invariant!(self.is_drop_in_flight, "drops were logged that this leader did not propose");
        self.committed_drops.get_or_insert_default().extend(drops);
    }

    /// Queues a reported replica to be dropped.
    pub(crate) fn queue(&mut self, server: ServerId, replica: &ReplicaReport, reason: DropReason) {
        self.queue.insert((replica.chunk, server, replica.volume), drop_of(server, replica, reason));
    }

    /// The number of replicas whose deletion was ordered.
    pub(crate) fn dropped(&self) -> u64 {
        self.dropped
    }

    /// Runs one bounded step. If the log is full, work that must be logged waits, but seal orders are still
    /// sent.
    pub(super) fn step_drops(&mut self, env: DeletionEnv<'_>, out: &mut Outbox) {
        let DeletionEnv { cx, cluster, repair, stripes } = env;
        let stale = self.find_stale(cx, cluster, repair, out);
        if cx.log.is_full() {
            return;
        }
        self.reclaim_trash(cx, out);
        let excess = self.find_excess(cx, cluster, repair, stripes);
        let view = ReplicaView { cx, cluster, repair };
        // Every scan finds the same replicas again. In the queue, those that must stay would starve the rest.
        for drop in stale.into_iter().chain(excess).filter(|drop| may_order(view, stripes, drop)) {
            self.queue.insert((drop.chunk, drop.server, drop.volume), drop);
        }
        self.order_drops(view, stripes, out);
    }

    /// Proposes the next batch of drops. There may be millions, so the following batch is proposed as soon as
    /// this one is applied.
    pub(super) fn order_drops(&mut self, view: ReplicaView<'_>, stripes: &Stripes, out: &mut Outbox) {
        if self.is_drop_in_flight || self.queue.is_empty() || view.cx.log.is_full() {
            return;
        }
        let mut drops = Vec::new();
        for _ in 0..MAX_EXAMINED_DROPS.get() {
            if drops.len() == MAX_DROPS_PER_RECORD.get() {
                break;
            }
            let Some((_, drop)) = self.queue.pop_first() else { break };
            self.examined += 1;
            if may_order(view, stripes, &drop) {
                drops.push(drop);
            }
        }
        if !drops.is_empty() {
            self.is_drop_in_flight = true;
            out.propose(Change::DropReplicas { drops });
        }
    }

    /// Handles an applied `ReclaimTrash` record. The next ones are proposed at once, because users can delete
    /// faster than background steps run.
    pub(super) fn on_trash_reclaimed(&mut self, cx: &Context, out: &mut Outbox) {
        if self.reclaims_in_flight == 0 {
            return invariant_violated!(out, "trash was reclaimed that this leader did not propose");
        }
        self.reclaims_in_flight -= 1;
        if cx.is_ready() {
            self.reclaim_trash(cx, out);
        }
    }

    fn reclaim_trash(&mut self, cx: &Context, out: &mut Outbox) {
        if self.reclaims_in_flight > 0 || !cx.wall.is_settled() {
            return;
        }
        let wall = cx.wall.at(cx.now);
        for entry in cx.catalog.expired_trash(wall, cx.config.undelete_ms, RECLAIM_BATCH.get()) {
            self.reclaim(cx, entry, out);
        }
    }

    /// Proposes one step of freeing a trash entry.
    pub(super) fn reclaim(&mut self, cx: &Context, entry: TrashId, out: &mut Outbox) {
        self.reclaims_in_flight += 1;
        out.propose(Change::ReclaimTrash { entry, budget: cx.config.step_budget });
    }

    /// Returns one replica of each chunk that has been over-replicated for a while: from the rack with the
    /// most replicas, then from the fullest server. The delay keeps a flapping server from causing drops.
    fn find_excess(
        &mut self,
        cx: &Context,
        cluster: &Cluster,
        repair: &Repair,
        stripes: &Stripes,
    ) -> Vec<ReplicaDrop> {
        let mut found = Vec::new();
        let timeout = ms(cx.config.dead_after_ms);
        let budget = cx.config.step_budget as usize;
        let locations = &cluster.locations;
        self.over_replicated_chunks.prune(budget, |chunk| locations.index().is_over_replicated(chunk));
        let over_replicated_chunks: Vec<ChunkId> =
            locations.index().over_replicated_after(self.over_replicated_cursor).take(budget).collect();
        self.over_replicated_cursor =
            over_replicated_chunks.last().copied().filter(|_| over_replicated_chunks.len() == budget);
        for chunk in over_replicated_chunks {
            let surplus_since = *self.over_replicated_chunks.since.entry(chunk).or_insert(cx.now);
            let replaced = repair.moves().source(chunk);
            let expected = cx.expected(chunk);
            let Some((_, target)) = expected else { continue };
            if cx.now < surplus_since + timeout && replaced.is_none() && target.sole_stripe().is_none()
                || repair.targets(chunk).next().is_some()
                || stripes.is_encoding(chunk)
            {
                continue;
            }
            let replicas = cluster.locations.replicas(chunk, expected);
            let good: Vec<_> = replicas
                .iter()
                .filter(|(quality, r)| *quality == Quality::Good && cluster.counts_towards_target(r, target))
                .filter_map(|(_, r)| Some((r, cluster.servers.by_id(r.server)?)))
                .collect();
            // The source of a move goes first, even if its stripe prefers it to the other copies.
            let was_replaced = |(r, _): &&(&Replica, &Server)| Some((r.server, r.report.volume)) == replaced;
            let is_surplus = |(r, _): &&(&Replica, &Server)| {
                stripes.is_shard_copy_surplus(ReplicaView { cx, cluster, repair }, chunk, r.server)
            };
            if let Some((source, _)) = good.iter().find(was_replaced).filter(is_surplus) {
                found.push(drop_of(source.server, &source.report, DropReason::Excess));
                self.over_replicated_chunks.since.insert(chunk, cx.now);
                continue;
            }
            let assigned =
                target.group.and_then(|group| shards::assigned_server(cx, cluster, repair, group, chunk));
            let good: Vec<_> = good.into_iter().filter(|(r, _)| Some(r.server) != assigned).collect();
            if target.sole_stripe().is_some() {
                // If the stripe is complete, drop all surplus copies of the shard at once.
                if assigned.is_some() {
                    for (replica, _) in &good {
                        found.push(drop_of(replica.server, &replica.report, DropReason::Excess));
                    }
                }
                continue;
            }
            let racks = good.iter().map(|(_, server)| server.rack.as_str());
            let spread: Spread<'_> =
                racks.chain(assigned.and_then(|assigned| cluster.rack_of(assigned))).collect();
            let rack_load = |rack: &str| spread.rack_load(rack);
            let victim = good.iter().find(was_replaced).or_else(|| {
                good.iter().max_by_key(|(_, server)| {
                    (rack_load(&server.rack), core::cmp::Reverse(server.free_bytes()))
                })
            });
            if let Some((replica, _)) = victim {
                reached!("collect.excess");
                found.push(drop_of(replica.server, &replica.report, DropReason::Excess));
                self.over_replicated_chunks.since.insert(chunk, cx.now);
            }
        }
        found
    }

    /// Returns the replicas that do not match the log. They are dropped only once the chunk meets its
    /// replication target without them. Unsealed replicas of the right version are sent the seal order again
    /// instead, until they have been surplus for a while: a bad sector can make every attempt fail.
    fn find_stale(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        repair: &Repair,
        out: &mut Outbox,
    ) -> Vec<ReplicaDrop> {
        let mut found = Vec::new();
        let budget = cx.config.step_budget as usize;
        self.unsealed_surplus.prune(budget, |chunk| cluster.locations.index().needs_replica_cleanup(chunk));
        let needs_cleanup: Vec<ChunkId> =
            cluster.locations.index().needing_cleanup_after(self.cursor).take(budget).collect();
        self.cursor = needs_cleanup.last().copied().filter(|_| needs_cleanup.len() == budget);
        for chunk in needs_cleanup {
            let expected = cx.expected(chunk);
            let Some((sealed, target)) = expected else { continue };
            let meets_target = cluster.locations.good(chunk, expected) >= target.replicas;
            for (quality, replica) in cluster.locations.replicas(chunk, expected) {
                let report = replica.report;
                let unsealed = matches!(report.state, ReplicaState::Open | ReplicaState::Fenced);
                if quality == Quality::Good {
                    // The chunk has enough durable replicas, so the one in memory is surplus.
                    if meets_target && !cluster.locations.is_durable_for(&replica, target) {
                        found.push(drop_of(replica.server, &report, DropReason::Excess));
                    }
                    continue;
                }
                let is_sealable = unsealed && is_base(report.version, sealed);
                let is_abandoned = is_sealable
                    && meets_target
                    && cx.now
                        >= *self.unsealed_surplus.since.entry(chunk).or_insert(cx.now)
                            + ms(cx.config.dead_after_ms);
                if is_sealable && !is_abandoned {
                    cluster.servers.send(
                        replica.server,
                        ToServer::Seal { base: report.version, sealed },
                        out,
                    );
                } else if repair.targets(chunk).all(|server| server != replica.server)
                    && report.version <= sealed.version
                {
                    found.push(drop_of(replica.server, &report, DropReason::Stale));
                }
            }
        }
        found
    }

    /// Sends the drop orders that are still valid, once they are committed and all changes committed with
    /// them are applied. From then on, the dropped replicas no longer count.
    ///
    /// Returns whether any orders were pending.
    pub(super) fn send_committed(&mut self, env: DeletionEnv<'_>, out: &mut Outbox) -> bool {
        let DeletionEnv { cx, cluster, repair, stripes } = env;
        let Some(drops) = self.committed_drops.take() else { return false };
        self.is_drop_in_flight = false;
        for drop in drops {
            if !may_drop(cx, cluster, repair, stripes, &drop) {
                reached!("collect.order_withdrawn");
                continue;
            }
            let Some(peer) = cluster.servers.peer(drop.server) else { continue };
            if is_last_good_replica(cx, cluster, &drop) {
                invariant_violated!(
                    out,
                    "dropping {} on {} would leave no good replica",
                    drop.chunk,
                    drop.server
                );
                continue;
            }
            self.dropped += 1;
            let expected = cx.expected(drop.chunk);
            cluster.locations.remove(drop.server, drop.chunk, drop.volume, expected);
            cluster.locations.on_drop_sent(drop.server, drop.chunk);
            out.send(
                peer,
                ToServer::Drop {
                    chunk: drop.chunk,
                    version: drop.version,
                    volume: drop.volume,
                    reason: drop.reason,
                },
            );
        }
        true
    }

    /// Queues all replicas of a chunk that has left the catalog.
    pub(super) fn on_chunk_removed(&mut self, cluster: &mut Cluster, chunk: ChunkId, reason: DropReason) {
        self.over_replicated_chunks.since.remove(&chunk);
        for (_, replica) in cluster.locations.replicas(chunk, None) {
            self.queue(replica.server, &replica.report, reason);
        }
        cluster.locations.refresh(chunk, None);
    }
}

fn drop_of(server: ServerId, replica: &ReplicaReport, reason: DropReason) -> ReplicaDrop {
    ReplicaDrop { chunk: replica.chunk, version: replica.version, server, volume: replica.volume, reason }
}

/// Returns whether `drop` may be logged now.
fn may_order(view: ReplicaView<'_>, stripes: &Stripes, drop: &ReplicaDrop) -> bool {
    let ReplicaView { cx, cluster, repair } = view;
    may_drop(cx, cluster, repair, stripes, drop) && !is_held(cx, drop.chunk)
}

/// Returns whether `drop` is safe in the current state.
pub(super) fn may_drop(
    cx: &Context,
    cluster: &Cluster,
    repair: &Repair,
    stripes: &Stripes,
    drop: &ReplicaDrop,
) -> bool {
    let chunk = drop.chunk;
    match drop.reason {
        DropReason::Unknown => false,
        DropReason::Reclaimed | DropReason::SpaceNeeded => {
            cx.catalog.has_allocated(chunk)
                && cx.catalog.chunk(chunk).is_none()
                && !cx.catalog.is_pending_parity(chunk)
        }
        DropReason::Stale | DropReason::Excess => {
            let expected = cx.expected(chunk);
            let Some((_, target)) = expected else { return false };
            if target.group.is_some() {
                let is_surplus =
                    stripes.is_shard_copy_surplus(ReplicaView { cx, cluster, repair }, chunk, drop.server);
                if !is_surplus || target.replicas == 1 {
                    return is_surplus;
                }
            }
            let replicas = cluster.locations.replicas(chunk, expected);
            let good: Vec<_> = replicas.iter().filter(|(quality, _)| *quality == Quality::Good).collect();
            let others: BTreeSet<ServerId> = good
                .iter()
                .filter(|(_, r)| r.server != drop.server && r.is_confirmed())
                .filter(|(_, r)| {
                    cluster.servers.has_trusted_reports(r.server) && cluster.counts_towards_target(r, target)
                })
                .map(|(_, r)| r.server)
                .collect();
            let enough = others.len() >= usize::from(target.replicas);
            // A stale replica may have become good since it was queued.
            let is_durable = |replica| cluster.locations.is_durable_for(replica, target);
            let is_good = good.iter().any(|(_, r)| r.server == drop.server && is_durable(r));
            enough && !(is_good && would_vacate_rack(cx, cluster, chunk, drop.server))
        }
    }
}

/// Returns whether a chunk that depends on replicas has no good one on another server. [`may_drop`] rules
/// that out.
fn is_last_good_replica(cx: &Context, cluster: &Cluster, drop: &ReplicaDrop) -> bool {
    let expected = cx.expected(drop.chunk);
    let Some((_, target)) = expected else { return false };
    let survives = |(quality, r): &(Quality, Replica)| *quality == Quality::Good && r.server != drop.server;
    target.replicas > 0
        && target.sole_stripe().is_none()
        && !cluster.locations.replicas(drop.chunk, expected).iter().any(survives)
}

/// Returns whether a replica is the only one in its rack while another rack has several. This is checked
/// again before a drop is sent, because placement, or the master's knowledge of it, may have changed while
/// the record was being committed.
pub(super) fn would_vacate_rack(cx: &Context, cluster: &Cluster, chunk: ChunkId, server: ServerId) -> bool {
    !cluster.may_leave(server, cluster.good_places(cx, chunk).into_iter().map(|(id, _)| id))
}
