//! Drops orphaned, stale and surplus replicas, and frees expired trash.
//!
//! Every drop is logged with its reason before it is sent (chunk protocol, rule 14), and is validated again
//! once the record is applied. The chunkserver moves the replica to its quarantine.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::locations::{Quality, Replica, is_base};
use super::racks::Spread;
use crate::config::ms;
use crate::error::MasterError;
use crate::id::{ChunkId, ServerId, TrashId, VolumeId};
use crate::master::Master;
use crate::master::command::{Change, ReplicaDrop};
use crate::master::machine::Fx;
use crate::master::servers::Server;
use crate::message::{DropReason, ReplicaReport, ReplicaState, ToServer};
use crate::reached;
use crate::time::Time;

/// The maximum number of replicas in one `DropReplicas` record.
const BATCH: usize = 256;
/// The maximum number of trash entries that are freed with one log sync.
const RECLAIMED: usize = 64;

/// The replicas that are waiting to be dropped.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::master) struct Drops {
    queue: BTreeMap<(ChunkId, ServerId, VolumeId), ReplicaDrop>,
    /// Since when each chunk has been over-replicated.
    crowded: BTreeMap<ChunkId, Time>,
    /// The cursor of the scan over over-replicated chunks.
    crowded_cursor: ChunkId,
    /// The cursor of the scan over chunks with stale or duplicate replicas.
    cursor: ChunkId,
    /// Whether a `DropReplicas` record is proposed and its orders are not yet sent.
    ordering: bool,
    /// Drops that are logged but not yet sent.
    ordered: Option<Vec<ReplicaDrop>>,
    /// The number of `ReclaimTrash` records that are proposed but not yet applied.
    reclaiming: usize,
    pub(in crate::master) dropped: u64,
}

impl Drops {
    pub(in crate::master) fn table_sizes(&self) -> [(&'static str, usize); 2] {
        [("queued drops", self.queue.len()), ("over-replicated chunks", self.crowded.len())]
    }

    /// Returns whether pending drops or trash reclamation will free space.
    pub(in crate::master) fn is_freeing(&self) -> bool {
        self.reclaiming > 0 || self.ordering || !self.queue.is_empty()
    }

    /// Returns the number of queued drops.
    pub(super) fn queued(&self) -> u64 {
        self.queue.len() as u64
    }

    /// Records that these drops are logged.
    pub(in crate::master) fn on_ordered(&mut self, drops: Vec<ReplicaDrop>) {
        self.ordered.get_or_insert_default().extend(drops);
    }

    /// Queues a reported replica to be dropped.
    pub(in crate::master) fn queue(&mut self, server: ServerId, replica: &ReplicaReport, reason: DropReason) {
        let drop = ReplicaDrop {
            chunk: replica.chunk,
            version: replica.version,
            server,
            volume: replica.volume,
            reason,
        };
        self.queue.insert((replica.chunk, server, replica.volume), drop);
    }
}

impl Master {
    /// Runs one bounded step. If the log is full, work that must be logged waits, but seal orders are still
    /// sent.
    pub(in crate::master) fn step_drops(&mut self, now: Time, fx: &mut Fx) {
        self.queue_stale(fx);
        if self.log.is_full() {
            return;
        }
        self.reclaim_trash(now);
        self.queue_excess(now);
        self.order_drops(now);
    }

    /// Proposes the next batch of drops. There may be millions, so the following batch is proposed as soon as
    /// this one is applied.
    fn order_drops(&mut self, now: Time) {
        if self.chunks.drops.ordering || self.chunks.drops.queue.is_empty() || self.log.is_full() {
            return;
        }
        let mut drops = Vec::new();
        while drops.len() < BATCH {
            let Some((_, drop)) = self.chunks.drops.queue.pop_first() else { break };
            if self.may_drop(&drop) && !self.is_held(now, drop.chunk) {
                drops.push(drop);
            }
        }
        if !drops.is_empty() {
            self.chunks.drops.ordering = true;
            self.propose(now, Change::DropReplicas { drops });
        }
    }

    /// Handles an applied `ReclaimTrash` record. The next ones are proposed at once, because users can delete
    /// faster than background steps run.
    pub(in crate::master) fn on_trash_reclaimed(&mut self, now: Time) {
        self.chunks.drops.reclaiming -= 1;
        if self.is_ready() {
            self.reclaim_trash(now);
        }
    }

    fn reclaim_trash(&mut self, now: Time) {
        if self.chunks.drops.reclaiming > 0 || !self.wall.is_settled() {
            return;
        }
        let wall = self.wall.at(now);
        for entry in self.catalog.expired_trash(wall, self.config.undelete_ms, RECLAIMED) {
            self.reclaim(now, entry);
        }
    }

    /// Proposes one step of freeing a trash entry.
    pub(in crate::master) fn reclaim(&mut self, now: Time, entry: TrashId) {
        self.chunks.drops.reclaiming += 1;
        self.propose(now, Change::ReclaimTrash { entry, budget: self.config.step_budget });
    }

    /// Queues one replica of each chunk that has been over-replicated for a while: from the rack with the
    /// most replicas, then from the fullest server. The delay keeps a flapping server from causing drops.
    fn queue_excess(&mut self, now: Time) {
        let patience = ms(self.config.dead_after_ms);
        let budget = self.config.step_budget as usize;
        let locations = &self.chunks.locations;
        self.chunks.drops.crowded.retain(|chunk, _| locations.index().is_crowded(*chunk));
        let crowded: Vec<ChunkId> =
            locations.index().crowded_after(self.chunks.drops.crowded_cursor).take(budget).collect();
        self.chunks.drops.crowded_cursor =
            if crowded.len() < budget { ChunkId(0) } else { crowded[crowded.len() - 1] };
        for chunk in crowded {
            let first = *self.chunks.drops.crowded.entry(chunk).or_insert(now);
            let replaced = self.chunks.mover.source(chunk);
            let expected = self.expected(chunk);
            let Some((_, goal)) = expected else { continue };
            if now < first + patience && replaced.is_none() && goal.only_group().is_none()
                || self.chunks.repair.targets(chunk).next().is_some()
                || self.chunks.coder.has(chunk)
            {
                continue;
            }
            let home = goal.group.and_then(|group| self.home_of(group, chunk));
            let replicas = self.chunks.locations.replicas(chunk, expected);
            let good: Vec<_> = replicas
                .iter()
                .filter(|(quality, r)| *quality == Quality::Good && self.stays_with(r, goal))
                .filter_map(|(_, r)| Some((r, self.servers.by_id(r.server)?)))
                .collect();
            let good: Vec<_> = good.into_iter().filter(|(r, _)| Some(r.server) != home).collect();
            if goal.only_group().is_some() {
                // If the stripe is complete, drop all surplus copies of the shard at once.
                for (replica, _) in good.iter().filter(|_| home.is_some()) {
                    self.chunks.drops.queue(replica.server, &replica.report, DropReason::Excess);
                }
                continue;
            }
            let racks = good.iter().map(|(_, server)| server.rack.as_str());
            let spread: Spread<'_> = racks.chain(home.and_then(|home| self.rack_of(home))).collect();
            let crowd = |rack: &str| spread.crowd(rack);
            let was_replaced = |(r, _): &&(&Replica, &Server)| Some((r.server, r.report.volume)) == replaced;
            let victim = good.iter().find(was_replaced).or_else(|| {
                good.iter()
                    .max_by_key(|(_, server)| (crowd(&server.rack), core::cmp::Reverse(server.free_bytes())))
            });
            if let Some((replica, _)) = victim {
                reached!("collect.excess");
                self.chunks.drops.queue(replica.server, &replica.report, DropReason::Excess);
                self.chunks.drops.crowded.insert(chunk, now);
            }
        }
    }

    /// Queues the replicas that do not match the log. They are dropped only once the chunk meets its
    /// replication target without them. Unsealed replicas of the right version are sent the seal order again
    /// instead.
    fn queue_stale(&mut self, fx: &mut Fx) {
        let budget = self.config.step_budget as usize;
        let untidy: Vec<ChunkId> =
            self.chunks.locations.index().untidy_after(self.chunks.drops.cursor).take(budget).collect();
        self.chunks.drops.cursor = if untidy.len() < budget { ChunkId(0) } else { untidy[untidy.len() - 1] };
        for chunk in untidy {
            let expected = self.expected(chunk);
            let Some((sealed, goal)) = expected else { continue };
            let is_whole = self.chunks.locations.good(chunk, expected) >= goal.replicas;
            for (quality, replica) in self.chunks.locations.replicas(chunk, expected) {
                let report = replica.report;
                let unsealed = matches!(report.state, ReplicaState::Open | ReplicaState::Fenced);
                if quality == Quality::Good {
                    // The chunk has enough durable replicas, so the one in memory is surplus.
                    if is_whole && !self.chunks.locations.lasts(&replica, goal) {
                        self.chunks.drops.queue(replica.server, &report, DropReason::Excess);
                    }
                    continue;
                }
                if unsealed && is_base(report.version, sealed) {
                    self.servers.send(replica.server, ToServer::Seal { base: report.version, sealed }, fx);
                } else if self.chunks.repair.targets(chunk).all(|target| target != replica.server)
                    && report.version <= sealed.version
                {
                    self.chunks.drops.queue(replica.server, &report, DropReason::Stale);
                }
            }
        }
    }

    /// Returns whether `drop` is safe in the current state.
    pub(in crate::master) fn may_drop(&self, drop: &ReplicaDrop) -> bool {
        let chunk = drop.chunk;
        match drop.reason {
            DropReason::Unknown => false,
            DropReason::Reclaimed | DropReason::SpaceNeeded => {
                self.catalog.gave_out(chunk)
                    && self.catalog.chunk(chunk).is_none()
                    && !self.catalog.is_begun_parity(chunk)
            }
            DropReason::Stale | DropReason::Excess => {
                let expected = self.expected(chunk);
                let Some((_, goal)) = expected else { return false };
                if let Some(group) = goal.group {
                    let is_spare = self.group_spares(group, chunk, drop.server);
                    if !is_spare || goal.replicas == 1 {
                        return is_spare;
                    }
                }
                let replicas = self.chunks.locations.replicas(chunk, expected);
                let good: Vec<_> = replicas.iter().filter(|(quality, _)| *quality == Quality::Good).collect();
                let others: BTreeSet<ServerId> = good
                    .iter()
                    .filter(|(_, r)| r.server != drop.server && r.is_confirmed())
                    .filter(|(_, r)| self.servers.vouches(r.server) && self.stays_with(r, goal))
                    .map(|(_, r)| r.server)
                    .collect();
                let enough = others.len() >= usize::from(goal.replicas);
                // A stale replica may have become good since it was queued.
                let lasts = |replica| self.chunks.locations.lasts(replica, goal);
                let is_good = good.iter().any(|(_, r)| r.server == drop.server && lasts(r));
                enough && !(is_good && self.would_bare_a_rack(chunk, drop.server))
            }
        }
    }

    /// Returns whether a replica is the only one in its rack while another rack has several. This is checked
    /// again before a drop is sent, because placement, or the master's knowledge of it, may have changed
    /// while the record was being committed.
    pub(in crate::master) fn would_bare_a_rack(&self, chunk: ChunkId, server: ServerId) -> bool {
        !self.may_leave(server, self.good_places(chunk).into_iter().map(|(id, _)| id))
    }

    /// Sends the logged drops that are still safe. Call this after all records committed with them are
    /// applied. From here on, the dropped replicas no longer count.
    pub(in crate::master) fn send_drops(&mut self, now: Time, fx: &mut Fx) {
        let Some(drops) = self.chunks.drops.ordered.take() else { return };
        self.chunks.drops.ordering = false;
        for drop in drops {
            if !self.may_drop(&drop) {
                reached!("collect.order_withdrawn");
                continue;
            }
            let Some(peer) = self.servers.peer(drop.server) else { continue };
            self.chunks.drops.dropped += 1;
            let expected = self.expected(drop.chunk);
            self.chunks.locations.remove(drop.server, drop.chunk, drop.volume, expected);
            self.chunks.locations.leave(drop.server, drop.chunk);
            fx.send(
                peer,
                ToServer::Drop {
                    chunk: drop.chunk,
                    version: drop.version,
                    volume: drop.volume,
                    reason: drop.reason,
                },
            );
        }
        if self.is_ready() && self.is_trusted(now) {
            self.order_drops(now);
        }
    }

    /// Handles chunks that were removed from the catalog: all their known replicas are orphans.
    pub(in crate::master) fn on_chunks_removed(&mut self, chunks: &[ChunkId], at_once: bool, fx: &mut Fx) {
        let reason = if at_once { DropReason::SpaceNeeded } else { DropReason::Reclaimed };
        for &chunk in chunks {
            self.chunks.repair.forget(chunk);
            self.chunks.drops.crowded.remove(&chunk);
            self.fail_seal(chunk, &MasterError::ChunkNotOpen(chunk), fx);
            for (_, replica) in self.chunks.locations.replicas(chunk, None) {
                self.chunks.drops.queue(replica.server, &replica.report, reason);
            }
            self.chunks.locations.refresh(chunk, None);
        }
    }
}
