//! Rebalancing: moves replicas of healthy chunks to a rack that has none, to the medium of their storage
//! class, and from full disks to emptier disks of the same medium.
//!
//! A move first creates a copy beyond the replication target. The old replica is then dropped as surplus. No
//! move starts while an under-replicated chunk could be repaired.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::grants::tier;
use super::locations::{Goal, Quality, Replica};
use super::placement;
use super::racks::Spread;
use crate::config::ms;
use crate::id::{ChunkId, ServerId, VolumeId};
use crate::master::Master;
use crate::master::machine::Fx;
use crate::message::{Medium, SealedChunk, StorageClass, VolumeCondition, VolumeStatus};
use crate::reached;
use crate::time::{Span, Time};

/// The tolerated difference in utilization between disks of one medium, in thousandths.
const UNEVEN: u64 = 100;
/// After this many fruitless passes, the remaining imbalance is assumed to be permanent: every chunk that
/// could move is already on all emptier servers.
const IDLE: u32 = 50;
/// The maximum number of moves in flight. The main limit is on their bytes, which lets many small chunks move
/// at once.
const MOST: usize = 256;
/// The number of heartbeats after which a disk's reported usage reflects a dropped replica.
const TOLD: u64 = 2;
/// The number of fullest disks, and of emptiest disks, that are considered in one pass.
const TRIES: usize = 8;

/// A replica to be dropped once its replacement exists.
#[derive(Clone, Debug, Hash)]
struct Move {
    from: ServerId,
    volume: VolumeId,
    bytes: u64,
    until: Time,
}

/// The moves in flight, and the cursors of the scans for further ones.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::master) struct Mover {
    moves: BTreeMap<ChunkId, Move>,
    /// Until when each server's background bandwidth is used up.
    busy: BTreeMap<ServerId, Time>,
    /// Bytes that have left a volume but may not be reflected in its reported usage yet, with the time at
    /// which the entry expires.
    left: Vec<(Time, VolumeId, u64)>,
    /// The cursor of the scan for chunks on the wrong medium.
    cursor: ChunkId,
    /// Per volume, the cursor of the scan for chunks to move off it.
    cursors: BTreeMap<VolumeId, ChunkId>,
    /// Whether the last full scan found no chunk that could move to a better medium.
    pub(in crate::master) is_settled: bool,
    found: bool,
    /// Total bytes for which moves were ordered.
    pub(in crate::master) moved: u64,
    /// The number of consecutive passes that found nothing to move off a full disk.
    idle: u32,
}

impl Mover {
    pub(in crate::master) fn table_sizes(&self) -> [(&'static str, usize); 1] {
        [("moves", self.moves.len())]
    }

    /// Cancels the move of a chunk that has become under-replicated, so that the source replica is not
    /// dropped.
    pub(super) fn forget(&mut self, chunk: ChunkId) {
        self.moves.remove(&chunk);
    }

    /// Restarts the search for chunks on the wrong medium, after a storage class was set.
    pub(in crate::master) fn begin(&mut self) {
        (self.is_settled, self.found) = (false, true);
    }

    /// Returns the replica that a move of `chunk` replaces.
    pub(super) fn source(&self, chunk: ChunkId) -> Option<(ServerId, VolumeId)> {
        self.moves.get(&chunk).map(|planned| (planned.from, planned.volume))
    }
}

/// A volume and its utilization.
struct Disk {
    server: ServerId,
    volume: VolumeId,
    used: u64,
    /// The part of `used` that is being moved away, or is gone but may not be reported yet. This space is not
    /// reused until the disk reports it as free.
    leaving: u64,
    total: u64,
    writable: bool,
}

impl Disk {
    /// Returns the utilization without the bytes that are leaving, in thousandths.
    fn rest(&self) -> u64 {
        self.used.saturating_sub(self.leaving).saturating_mul(1_000) / self.total.max(1)
    }

    /// Returns the utilization after adding `bytes`, in thousandths.
    fn use_with(&self, bytes: u64) -> u64 {
        (self.used.saturating_add(bytes)).saturating_mul(1_000) / self.total.max(1)
    }
}

impl Master {
    /// Starts moves, up to the concurrency limit.
    pub(in crate::master) fn step_moves(&mut self, now: Time, fx: &mut Fx) {
        let locations = &self.chunks.locations;
        let is_there = |chunk: ChunkId, planned: &Move| {
            let holds =
                |(_, r): &(Quality, Replica)| (r.server, r.report.volume) == (planned.from, planned.volume);
            locations.replicas(chunk, None).iter().any(holds)
        };
        let told = now + ms(self.config.heartbeat_ms * TOLD);
        let mover = &mut self.chunks.mover;
        mover.left.retain(|(until, ..)| now < *until);
        mover.moves.retain(|chunk, planned| {
            let stays = is_there(*chunk, planned);
            if !stays {
                mover.left.push((told, planned.volume, planned.bytes));
            }
            now < planned.until && stays
        });
        mover.busy.retain(|_, until| now < *until);
        let few_racks = self.find_few_racks();
        if self.config.background_bytes_per_second == 0
            || self.could_repair()
            || !self.chunks.locations.is_judged()
            || !self.has_room_for_moves()
        {
            return;
        }
        for chunk in few_racks {
            if self.has_room_for_moves() {
                self.move_to_rack(now, chunk, fx);
            }
        }
        self.move_to_medium(now, fx);
        let is_resting = !self.chunks.mover.busy.is_empty();
        let goes = self.balance(now, fx);
        let mover = &mut self.chunks.mover;
        mover.idle = if is_resting || goes { 0 } else { mover.idle.saturating_add(1) };
    }

    /// Returns whether another move may start. A few moves of any size are allowed, and more while their
    /// total is below one second of background bandwidth.
    fn has_room_for_moves(&self) -> bool {
        let moves = &self.chunks.mover.moves;
        let bytes = moves.values().map(|planned| planned.bytes).fold(0, u64::saturating_add);
        let few = (self.config.repair_streams as usize / 4).max(1);
        moves.len() < few || moves.len() < MOST && bytes < self.config.background_bytes_per_second
    }

    /// Returns whether an under-replicated chunk is being copied or could be.
    pub(super) fn could_repair(&self) -> bool {
        let budget = self.config.step_budget as usize;
        let endangered: Vec<ChunkId> = self.chunks.locations.index().endangered().take(budget).collect();
        self.chunks.repair.under_way() > 0
            || endangered.len() == budget
            || endangered.into_iter().any(|chunk| !self.copy_places(chunk).free.is_empty())
    }

    /// Moves one replica from the rack that has the most to a rack that has none.
    fn move_to_rack(&mut self, now: Time, chunk: ChunkId, fx: &mut Fx) {
        let Some((sealed, goal, holders)) = self.movable(chunk) else { return };
        let racks = self.racks_of(holders.iter().map(|r| r.server));
        let spread: Spread<'_> = racks.iter().map(|rack| rack.as_str()).collect();
        let mut candidates = self.candidates(sealed.length, goal.class, &[], |_| true);
        candidates.retain(|to| spread.crowd(&to.rack) == 0 && !self.is_resting(now, to.server));
        let crowd = |r: &&Replica| {
            (self.rack_of(r.server).map(|rack| spread.crowd(rack)), !self.is_resting(now, r.server))
        };
        let Some(from) = holders.iter().max_by_key(crowd) else { return };
        if let Some(to) = placement::choose(&candidates, 1, &racks, &mut self.rng).first()
            && self.begin_move(now, sealed, from, (to.server, to.volume), fx)
        {
            reached!("mover.rack");
        }
    }

    /// Returns whether replicas may still have to move to the medium of their storage class.
    pub(in crate::master) fn moves_to_media(&self) -> bool {
        self.catalog.has_classes()
            && !self.chunks.mover.is_settled
            && self.config.background_bytes_per_second > 0
    }

    /// Scans one page of chunks, and moves those that are not on the medium that their class prefers.
    fn move_to_medium(&mut self, now: Time, fx: &mut Fx) {
        if !self.catalog.has_classes() {
            return;
        }
        let (cursor, budget) = (self.chunks.mover.cursor, self.config.step_budget as usize);
        let page: Vec<(ChunkId, StorageClass)> = self
            .catalog
            .chunks_after(Some(cursor))
            .take(budget)
            .map(|(id, chunk)| (id, chunk.class))
            .collect();
        let is_end = page.len() < budget;
        self.chunks.mover.cursor = page.last().filter(|_| !is_end).map_or(ChunkId(0), |(last, _)| *last);
        for (chunk, _) in page.into_iter().filter(|(_, class)| class.while_young() != StorageClass::Standard)
        {
            self.move_to_its_medium(now, chunk, fx);
        }
        if is_end {
            let mover = &mut self.chunks.mover;
            mover.is_settled = !core::mem::take(&mut mover.found) && mover.moves.is_empty();
        }
    }

    fn move_to_its_medium(&mut self, now: Time, chunk: ChunkId, fx: &mut Fx) {
        let Some((sealed, goal, holders)) = self.movable(chunk) else { return };
        let rank = |medium| tier(medium, goal.class, false).unwrap_or(u8::MAX);
        let mut misplaced = holders.clone();
        misplaced.retain(|r| rank(self.chunks.locations.medium(r)) > 0);
        // Try each replica: one may have no target while the next has an SSD on its own server.
        let found =
            misplaced.iter().find_map(|from| Some((from, self.better_place(sealed, goal, &holders, from)?)));
        if let Some((from, to)) = found {
            reached!("mover.medium");
            self.chunks.mover.found = true;
            self.begin_move(now, sealed, from, to, fx);
        }
    }

    /// Returns a target on the preferred medium for a replica that is on another medium.
    fn better_place(
        &mut self,
        sealed: SealedChunk,
        goal: Goal,
        holders: &[Replica],
        from: &Replica,
    ) -> Option<(ServerId, VolumeId)> {
        let others = |id: ServerId| holders.iter().any(|r| r.server == id && r.server != from.server);
        let mut candidates = self.candidates(sealed.length, goal.class, &[], |id| !others(id));
        candidates.retain(|candidate| candidate.tier == 0);
        let racks = self.racks_of(holders.iter().map(|r| r.server).filter(|id| *id != from.server));
        let chosen = placement::choose(&candidates, 1, &racks, &mut self.rng);
        let to = chosen.first().filter(|to| self.racks_allow(holders, from.server, to.server))?;
        Some((to.server, to.volume))
    }

    /// Returns a chunk and its replicas if it is sealed, exactly at its replication target, and not being
    /// copied or encoded.
    fn movable(&self, chunk: ChunkId) -> Option<(SealedChunk, Goal, Vec<Replica>)> {
        let expected = self.expected(chunk);
        let (sealed, goal) = expected?;
        let is_busy = self.chunks.mover.moves.contains_key(&chunk)
            || self.chunks.repair.targets(chunk).next().is_some()
            || self.chunks.coder.has(chunk);
        let replicas = self.chunks.locations.replicas(chunk, expected);
        let good =
            replicas.iter().filter(|(quality, r)| *quality == Quality::Good && self.stays_with(r, goal));
        let holders: Vec<Replica> = good.map(|(_, r)| *r).collect();
        (!is_busy && holders.len() == usize::from(goal.replicas) && holders.len() == replicas.len())
            .then_some((sealed, goal, holders))
    }

    /// Returns whether moving a replica from `from` to `to` preserves the chunk's spread over racks.
    fn racks_allow(&self, holders: &[Replica], from: ServerId, to: ServerId) -> bool {
        from == to || self.may_leave(from, holders.iter().map(|r| r.server).chain([to]))
    }

    fn begin_move(
        &mut self,
        now: Time,
        sealed: SealedChunk,
        from: &Replica,
        (to, volume): (ServerId, VolumeId),
        fx: &mut Fx,
    ) -> bool {
        if self.is_resting(now, from.server)
            || self.is_resting(now, to)
            || !self.order_move(now, sealed, (to, volume), false, fx)
        {
            return false;
        }
        // Charge the bandwidth of both servers.
        [from.server, to].into_iter().for_each(|end| self.pay(now, end, sealed.length));
        let mover = &mut self.chunks.mover;
        mover.moved = mover.moved.saturating_add(sealed.length);
        let patience = self.config.repair_timeout_ms.saturating_add(self.config.dead_after_ms);
        let (volume, bytes, until) = (from.report.volume, sealed.length, now + Span::from_ms(patience));
        mover.moves.insert(sealed.chunk, Move { from: from.server, volume, bytes, until });
        true
    }

    /// Charges `bytes` of background I/O to a server, which throttles it for the corresponding time.
    pub(super) fn pay(&mut self, now: Time, server: ServerId, bytes: u64) {
        let rate = self.config.background_bytes_per_second;
        let cost = Span(bytes.saturating_mul(1_000_000).checked_div(rate).unwrap_or(0).saturating_mul(1_000));
        let until = self.chunks.mover.busy.entry(server).or_insert(now);
        *until = now.max(*until) + cost;
    }

    /// Returns whether a server's background bandwidth is used up beyond the next background step.
    pub(super) fn is_resting(&self, now: Time, server: ServerId) -> bool {
        self.chunks.mover.busy.get(&server).is_some_and(|until| *until > now + self.tick())
    }

    /// Moves chunks from the fullest to the emptiest disks of each medium, if they differ by more than
    /// `UNEVEN`. Returns whether any move started.
    fn balance(&mut self, now: Time, fx: &mut Fx) -> bool {
        let mut goes = false;
        for is_ssd in [false, true] {
            let mut disks = self.disks(is_ssd);
            disks.sort_by_key(|disk| disk.use_with(0));
            // Try several disks: the chunks of the fullest one may already be on all other servers, or be
            // busy.
            let mut fullest: Vec<usize> =
                (0..disks.len()).filter(|disk| !self.is_resting(now, disks[*disk].server)).collect();
            fullest.sort_by_key(|disk| Reverse(disks[*disk].rest()));
            for full in fullest.into_iter().take(TRIES) {
                while self.has_room_for_moves()
                    && let Some((to, bytes)) = self.take_from(now, &disks[full], &disks, fx)
                {
                    disks[full].leaving += bytes;
                    disks[to].used += bytes;
                    goes = true;
                }
            }
        }
        goes
    }

    /// Starts moving one chunk from `full` to one of the emptiest disks. Returns the target's index in
    /// `disks` and the chunk's length.
    fn take_from(&mut self, now: Time, full: &Disk, disks: &[Disk], fx: &mut Fx) -> Option<(usize, u64)> {
        let goes_there = |disk: &&Disk| {
            disk.writable && disk.use_with(0) + UNEVEN < full.rest() && !self.is_resting(now, disk.server)
        };
        let empty: Vec<&Disk> = disks.iter().filter(goes_there).take(TRIES).collect();
        if empty.is_empty() || self.is_resting(now, full.server) {
            return None;
        }
        let (sealed, from, to) = self.find_to_move(full, &empty)?;
        reached!("mover.balance");
        let place = disks.iter().position(|disk| (disk.server, disk.volume) == to)?;
        self.begin_move(now, sealed, &from, to, fx).then_some((place, sealed.length))
    }

    /// Returns the SSDs or the spinning disks that take part in balancing. RAM volumes never do.
    fn disks(&self, is_ssd: bool) -> Vec<Disk> {
        use VolumeCondition::{Full, Good, NoInodes};
        let of = |volume: &VolumeStatus| {
            let is_wanted = match volume.medium {
                Some(Medium::Ram) => false,
                medium => (medium == Some(Medium::Ssd)) == is_ssd,
            };
            let serves = matches!(volume.condition, None | Some(Good | Full | NoInodes));
            is_wanted && serves && volume.total_bytes > 0
        };
        let mover = &self.chunks.mover;
        let mut leaving: BTreeMap<VolumeId, u64> = BTreeMap::new();
        let under_way = mover.moves.values().map(|planned| (planned.volume, planned.bytes));
        for (volume, bytes) in under_way.chain(mover.left.iter().map(|(_, volume, bytes)| (*volume, *bytes)))
        {
            *leaving.entry(volume).or_default() += bytes;
        }
        let leaving = &|volume: VolumeId| leaving.get(&volume).copied().unwrap_or(0);
        let servers = self.servers.usable().filter(|(id, _)| self.stays(*id));
        servers
            .flat_map(|(server, known)| {
                known.volumes.iter().filter(|volume| of(volume)).map(move |volume| Disk {
                    server,
                    volume: volume.volume,
                    // Quarantined replicas are deleted automatically, so they do not count as used.
                    used: volume
                        .total_bytes
                        .saturating_sub(volume.free_bytes)
                        .saturating_sub(volume.quarantine_bytes),
                    leaving: leaving(volume.volume),
                    total: volume.total_bytes,
                    writable: volume.writable,
                })
            })
            .collect()
    }

    /// Finds a chunk on `full` that one of the `empty` disks may take without becoming as full as the source.
    fn find_to_move(
        &mut self,
        full: &Disk,
        empty: &[&Disk],
    ) -> Option<(SealedChunk, Replica, (ServerId, VolumeId))> {
        let budget = self.config.step_budget as usize;
        let cursor = self.chunks.mover.cursors.get(&full.volume).copied().unwrap_or_default();
        let page: Vec<ChunkId> = self.chunks.locations.held_after(full.server, cursor).take(budget).collect();
        let floor = self.config.min_free_bytes;
        let (mut found, mut last) = (None, ChunkId(0));
        for chunk in page.iter().copied() {
            last = chunk;
            let Some((sealed, goal, holders)) = self.movable(chunk) else { continue };
            let here = |r: &&Replica| (r.server, r.report.volume) == (full.server, full.volume);
            let Some(from) = holders.iter().find(here).copied() else { continue };
            let is_barred = self.barred_for(chunk, goal);
            let takes = |disk: &&&Disk| {
                let is_elsewhere =
                    disk.server == full.server || holders.iter().all(|r| r.server != disk.server);
                is_elsewhere
                    && (disk.server == full.server || !is_barred(disk.server))
                    && disk.use_with(sealed.length) < full.rest()
                    && disk.total.saturating_sub(disk.used) >= floor.saturating_add(sealed.length)
                    && self.racks_allow(&holders, full.server, disk.server)
            };
            found = empty.iter().find(takes).map(|disk| (sealed, from, (disk.server, disk.volume)));
            if found.is_some() {
                break;
            }
        }
        let is_end = found.is_none() && page.len() < budget;
        self.chunks.mover.cursors.insert(full.volume, if is_end { ChunkId(0) } else { last });
        found
    }

    /// Returns the number of moves in flight, and the bytes that still have to leave overfull disks.
    pub(in crate::master) fn to_move(&self) -> (u64, u64) {
        if self.chunks.mover.idle > IDLE {
            return (self.chunks.mover.moves.len() as u64, 0);
        }
        let mut left = 0_u64;
        for is_ssd in [false, true] {
            let disks = self.disks(is_ssd);
            let (used, total) = disks.iter().fold((0_u128, 0_u128), |(used, total), d| {
                (used + u128::from(d.used), total + u128::from(d.total))
            });
            let uses = disks.iter().map(|disk| disk.use_with(0));
            let (Some(least), Some(most)) = (uses.clone().min(), uses.max()) else { continue };
            if most - least <= UNEVEN {
                continue;
            }
            let fair = |disk: &Disk| (u128::from(disk.total).saturating_mul(used) / total.max(1)) as u64;
            let surplus = |disk: &Disk| {
                disk.used.saturating_sub(fair(disk)).saturating_sub(disk.total / 1_000 * (UNEVEN / 2))
            };
            left = disks.iter().map(surplus).fold(left, u64::saturating_add);
        }
        (self.chunks.mover.moves.len() as u64, left)
    }
}
