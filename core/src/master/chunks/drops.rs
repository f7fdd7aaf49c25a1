//! Removing what is not needed: orphans, stale and excess replicas, expired trash. Every order is logged with its reason
//! before it is sent (chunk protocol, rule 14), is checked once more when the log has it, and ends in the server's quarantine.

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

/// Replicas named in one logged order.
const BATCH: usize = 256;
/// Entries of the trash that are freed with one sync of the log.
const RECLAIMED: usize = 64;

/// What is to go.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::master) struct Drops {
    queue: BTreeMap<(ChunkId, ServerId, VolumeId), ReplicaDrop>,
    /// Since when a chunk has had more good replicas than its goal.
    crowded: BTreeMap<ChunkId, Time>,
    /// Where the next look at them begins.
    crowded_cursor: ChunkId,
    /// Where the next look at untidy chunks begins.
    cursor: ChunkId,
    /// An order is on its way into the log.
    ordering: bool,
    /// It is there, and nothing was sent yet.
    ordered: Option<Vec<ReplicaDrop>>,
    /// Steps of freeing trash that are on their way into the log.
    reclaiming: usize,
    pub(in crate::master) dropped: u64,
}

impl Drops {
    pub(in crate::master) fn table_sizes(&self) -> [(&'static str, usize); 2] {
        [("queued drops", self.queue.len()), ("crowded chunks", self.crowded.len())]
    }

    /// Whether something is on its way out that will make room.
    pub(in crate::master) fn is_freeing(&self) -> bool {
        self.reclaiming > 0 || self.ordering || !self.queue.is_empty()
    }

    /// Replicas that wait for their turn.
    pub(super) fn queued(&self) -> u64 {
        self.queue.len() as u64
    }

    /// These drops are in the log.
    pub(in crate::master) fn on_ordered(&mut self, drops: Vec<ReplicaDrop>) {
        self.ordered.get_or_insert_default().extend(drops);
    }

    /// Notes a reported replica for dropping.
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
    /// One bounded step. With a full log, what has to be logged waits, and orders to seal go on.
    pub(in crate::master) fn step_drops(&mut self, now: Time, fx: &mut Fx) {
        self.queue_stale(fx);
        if self.log.is_full() {
            return;
        }
        self.reclaim_trash(now);
        self.queue_excess(now);
        self.order_drops(now);
    }

    /// Has the next drops logged. When they are, others follow at once: there may be a million.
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

    /// A step of freeing trash is in the log. The next ones follow at once: users delete faster than background steps come.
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

    /// Has a step of freeing an entry of the trash logged.
    pub(in crate::master) fn reclaim(&mut self, now: Time, entry: TrashId) {
        self.chunks.drops.reclaiming += 1;
        self.propose(now, Change::ReclaimTrash { entry, budget: self.config.step_budget });
    }

    /// Chunks that kept more good replicas than wanted for a while lose one: of the most crowded rack, then of the fullest
    /// server. A server that comes and goes does not cause this.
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
                // All go at once, if the group is whole.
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

    /// Replicas that are not as logged go once their chunk is at its goal without them; unsealed ones are asked again to
    /// become what was logged.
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
                    // Nobody needs it in memory any more.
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

    /// Whether an order may be given, as things stand now.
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
                // What was stale may have become good since.
                let lasts = |replica| self.chunks.locations.lasts(replica, goal);
                let is_good = good.iter().any(|(_, r)| r.server == drop.server && lasts(r));
                enough && !(is_good && self.would_bare_a_rack(chunk, drop.server))
            }
        }
    }

    /// Whether a replica is alone in its rack while another rack has several. It was not when it was chosen, or not known to
    /// be: the order may have been long on its way into the log.
    pub(in crate::master) fn would_bare_a_rack(&self, chunk: ChunkId, server: ServerId) -> bool {
        !self.may_leave(server, self.good_places(chunk).into_iter().map(|(id, _)| id))
    }

    /// The orders are in the log, and all that was decided with them is applied: those that still hold are sent. What they name counts no more from
    /// here on.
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

    /// Chunks left the catalog: whatever replicas are known are orphans.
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
