//! Rebalancing: moves replicas of healthy chunks to a rack that has none, to the medium of their storage
//! class, and from full disks to emptier disks of the same medium.
//!
//! A move first creates a copy beyond the replication target. The old replica is then dropped as surplus. No
//! move starts while an under-replicated chunk could be repaired.

mod racks;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Reverse;

use self::racks::FewRacks;
use crate::cluster::candidates::tier;
use crate::cluster::racks::Spread;
use crate::cluster::{Cluster, placement};
use crate::context::Context;
use crate::context::outbox::Outbox;
use crate::locations::{Quality, Replica, StorageTarget};
use crate::repair::{MoveOrder, PlannedMove, Repair};
use crate::stripes::copy_places::has_repair_work;
use crate::stripes::env::ReplicaView;
use crate::stripes::{Stripes, shards};
use cairn_core_types::config::ms;
use cairn_core_types::id::{ChunkId, ServerId, VolumeId};
use cairn_core_types::message::{Medium, SealedChunk, StorageClass, VolumeCondition, VolumeStatus};
use cairn_core_types::reached;
use cairn_core_types::time::Time;

/// The tolerated difference in utilization between disks of one medium, in thousandths.
const IMBALANCE_THRESHOLD: u64 = 100;
/// How far moves may fill a disk, in thousandths, with `min_free_bytes` counted as used. A small disk stops
/// accepting writes at a low utilization, so moves could otherwise leave too few servers for a write quorum.
const MAX_TARGET_UTILIZATION: u64 = 900;
/// After this many fruitless passes, the remaining imbalance is assumed to be permanent: every chunk that
/// could move is already on all emptier servers.
const MAX_IDLE_PASSES: u32 = 50;
/// The number of fullest disks, and of emptiest disks, that are considered in one pass.
const DISKS_PER_PASS: usize = 8;

/// Where the search for the next moves continues.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Balancer {
    racks: FewRacks,
    /// The cursor of the scan for chunks on the wrong medium.
    cursor: ChunkId,
    /// Until when that scan waits for busy servers. Each move extends this, so a hung copy cannot stop the scan.
    wait_deadline: Time,
    /// Per volume, the cursor of the scan for chunks to move off it.
    cursors: BTreeMap<VolumeId, ChunkId>,
    /// Whether the last full scan found no chunk that could move to a better medium.
    are_media_settled: bool,
    found: bool,
    /// The number of consecutive passes that found nothing to move off a full disk.
    idle_passes: u32,
}

/// What rebalancing borrows from the rest of the master.
pub(crate) struct BalanceEnv<'a> {
    pub(crate) cx: &'a Context,
    pub(crate) cluster: &'a mut Cluster,
    pub(crate) repair: &'a mut Repair,
    pub(crate) stripes: &'a Stripes,
    pub(crate) out: &'a mut Outbox,
}

impl BalanceEnv<'_> {
    fn view(&self) -> ReplicaView<'_> {
        ReplicaView { cx: self.cx, cluster: self.cluster, repair: self.repair }
    }

    fn begin_move(&mut self, plan: PlannedMove) -> bool {
        self.repair.begin_move(self.cx, self.cluster, plan, self.out)
    }
}

/// A sealed chunk that is exactly at its replication target, and is not being copied or encoded.
struct MovableChunk {
    sealed: SealedChunk,
    target: StorageTarget,
    holders: Vec<Replica>,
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
    fn new(server: ServerId, volume: &VolumeStatus, leaving: &BTreeMap<VolumeId, u64>) -> Disk {
        let taken = volume.total_bytes.saturating_sub(volume.free_bytes);
        Disk {
            server,
            volume: volume.volume,
            // Quarantined replicas are deleted automatically, so they do not count as used.
            used: taken.saturating_sub(volume.quarantine_bytes),
            leaving: leaving.get(&volume.volume).copied().unwrap_or(0),
            total: volume.total_bytes,
            writable: volume.writable,
        }
    }

    /// Returns the utilization without the bytes that are leaving, in thousandths.
    fn remaining_utilization(&self) -> u64 {
        self.used.saturating_sub(self.leaving).saturating_mul(1_000) / self.total.max(1)
    }

    /// Returns the utilization after adding `bytes`, in thousandths.
    fn utilization_with(&self, bytes: u64) -> u64 {
        (self.used.saturating_add(bytes)).saturating_mul(1_000) / self.total.max(1)
    }
}

impl Balancer {
    pub(crate) fn chunks_in_few_racks(&self) -> u64 {
        self.racks.len()
    }

    /// Restarts the search for chunks on the wrong medium, after a storage class was set.
    pub(crate) fn begin(&mut self) {
        self.are_media_settled = false;
        self.found = true;
    }

    /// Starts moves, up to the concurrency limit.
    pub(super) fn step_moves(&mut self, env: &mut BalanceEnv<'_>) {
        let cx = env.cx;
        env.repair.expire_moves(cx, env.cluster);
        let few_racks = self.find_few_racks(cx, env.cluster);
        if cx.config.background_bytes_per_second == 0
            || has_repair_work(cx, env.cluster, env.repair)
            || !env.cluster.locations.is_indexed()
            || !env.repair.has_room_for_moves(cx)
        {
            return;
        }
        for chunk in few_racks {
            if env.repair.has_room_for_moves(cx) {
                move_to_rack(env, chunk);
            }
        }
        self.move_to_medium(env);
        let is_throttled = env.repair.moves().is_throttling();
        let has_started = self.balance(env);
        self.idle_passes = if is_throttled || has_started { 0 } else { self.idle_passes.saturating_add(1) };
    }

    /// Returns whether replicas may still have to move to the medium of their storage class.
    pub(super) fn has_pending_medium_moves(&self, cx: &Context) -> bool {
        cx.catalog.has_classes() && !self.are_media_settled && cx.config.background_bytes_per_second > 0
    }

    /// Scans one page of chunks, and moves those that are not on the medium that their class prefers.
    fn move_to_medium(&mut self, env: &mut BalanceEnv<'_>) {
        let cx = env.cx;
        if !cx.catalog.has_classes() {
            return;
        }
        let budget = cx.config.step_budget as usize;
        let page: Vec<(ChunkId, StorageClass)> = cx
            .catalog
            .chunks_after(Some(self.cursor))
            .take(budget)
            .map(|(id, chunk)| (id, chunk.class))
            .collect();
        let mut deferred = None;
        for (chunk, _) in page.iter().filter(|(_, class)| class.before_encoding() != StorageClass::Standard) {
            if self.move_to_its_medium(env, *chunk) == Some(false) {
                deferred.get_or_insert(*chunk);
            }
        }
        // Resume at the first deferred move. A file's chunks are adjacent, so a full pass would otherwise move only a few.
        if let Some(chunk) = deferred
            && cx.now < self.wait_deadline
        {
            self.cursor = ChunkId(chunk.0 - 1);
            return;
        }
        let is_end = page.len() < budget;
        self.cursor = match page.last() {
            Some((last, _)) if !is_end => *last,
            _ => ChunkId(0),
        };
        if is_end {
            self.are_media_settled = !core::mem::take(&mut self.found) && env.repair.moves().count() == 0;
        }
    }

    /// Returns whether the move has started, or `None` if no replica can move.
    fn move_to_its_medium(&mut self, env: &mut BalanceEnv<'_>, chunk: ChunkId) -> Option<bool> {
        let cx = env.cx;
        let movable = movable(env, chunk)?;
        let mut misplaced = movable.holders.clone();
        misplaced.retain(|r| medium_rank(env.cluster, r, movable.target.class) > 0);
        // Try each replica: one may have no target while the next has an SSD on its own server.
        let plan = misplaced.into_iter().find_map(|from| {
            let order = preferred_medium_target(cx, env.cluster, &movable, &from)?;
            env.stripes
                .allows_move(env.view(), chunk, from.server, order.target)
                .then_some(PlannedMove { from, order })
        })?;
        reached!("mover.medium");
        self.are_media_settled = false;
        self.found = true;
        let has_started = env.begin_move(plan);
        if has_started {
            self.wait_deadline = cx.now + ms(cx.config.dead_after_ms);
        }
        Some(has_started)
    }

    /// Moves chunks from the fullest to the emptiest disks of each medium, if they differ by more than
    /// `IMBALANCE_THRESHOLD`. Returns whether any move started.
    fn balance(&mut self, env: &mut BalanceEnv<'_>) -> bool {
        let cx = env.cx;
        let mut has_started = false;
        for is_ssd in [false, true] {
            let mut disks = self::disks(env.cluster, env.repair, is_ssd);
            disks.sort_by_key(|disk| disk.utilization_with(0));
            // Try several disks: the chunks of the fullest one may already be on all other servers, or be
            // busy.
            let mut fullest: Vec<usize> =
                (0..disks.len()).filter(|disk| !env.repair.is_throttled(cx, disks[*disk].server)).collect();
            fullest.sort_by_key(|disk| Reverse(disks[*disk].remaining_utilization()));
            for full in fullest.into_iter().take(DISKS_PER_PASS) {
                while env.repair.has_room_for_moves(cx)
                    && let Some((to, bytes)) = self.move_one_from(env, &disks[full], &disks)
                {
                    disks[full].leaving += bytes;
                    disks[to].used += bytes;
                    has_started = true;
                }
            }
        }
        has_started
    }

    /// Starts moving one chunk from `full` to one of the emptiest disks. Returns the target's index in
    /// `disks` and the chunk's length.
    fn move_one_from(
        &mut self,
        env: &mut BalanceEnv<'_>,
        full: &Disk,
        disks: &[Disk],
    ) -> Option<(usize, u64)> {
        let cx = env.cx;
        let is_emptier = |disk: &&Disk| {
            disk.writable
                && disk.utilization_with(0) + IMBALANCE_THRESHOLD < full.remaining_utilization()
                && !env.repair.is_throttled(cx, disk.server)
        };
        let empty: Vec<&Disk> = disks.iter().filter(is_emptier).take(DISKS_PER_PASS).collect();
        if empty.is_empty() || env.repair.is_throttled(cx, full.server) {
            return None;
        }
        let plan = self.find_move(env, full, &empty)?;
        reached!("mover.balance");
        let MoveOrder { sealed, target, volume, .. } = plan.order;
        let index = disks.iter().position(|disk| (disk.server, disk.volume) == (target, volume))?;
        env.begin_move(plan).then_some((index, sealed.length))
    }

    /// Finds a chunk on `full` that one of the `empty` disks may take without becoming as full as the source.
    fn find_move(&mut self, env: &BalanceEnv<'_>, full: &Disk, empty: &[&Disk]) -> Option<PlannedMove> {
        let cx = env.cx;
        let budget = cx.config.step_budget as usize;
        let cursor = self.cursors.get(&full.volume).copied().unwrap_or_default();
        let page: Vec<ChunkId> = env.cluster.locations.held_after(full.server, cursor).take(budget).collect();
        let floor = cx.config.min_free_bytes;
        let (mut found, mut last) = (None, ChunkId(0));
        for chunk in page.iter().copied() {
            last = chunk;
            let Some(MovableChunk { sealed, target, holders }) = movable(env, chunk) else {
                continue;
            };
            let is_on_source = |r: &&Replica| (r.server, r.report.volume) == (full.server, full.volume);
            let Some(from) = holders.iter().find(is_on_source).copied() else { continue };
            let is_barred = shards::excluded_servers_for(cx, env.cluster, env.repair, chunk, target);
            let can_receive = |disk: &&&Disk| {
                let is_elsewhere =
                    disk.server == full.server || holders.iter().all(|r| r.server != disk.server);
                is_elsewhere
                    && (disk.server == full.server || !is_barred(disk.server))
                    && disk.utilization_with(sealed.length) < full.remaining_utilization()
                    && disk.utilization_with(floor.saturating_add(sealed.length)) <= MAX_TARGET_UTILIZATION
                    && racks_allow(env.cluster, &holders, full.server, disk.server)
                    && env.stripes.allows_move(env.view(), chunk, full.server, disk.server)
            };
            found = empty
                .iter()
                .find(can_receive)
                .map(|disk| PlannedMove { from, order: MoveOrder::new(sealed, disk.server, disk.volume) });
            if found.is_some() {
                break;
            }
        }
        let is_end = found.is_none() && page.len() < budget;
        self.cursors.insert(full.volume, if is_end { ChunkId(0) } else { last });
        found
    }

    /// Returns the number of moves in flight, and the bytes that still have to leave overfull disks.
    pub(super) fn to_move(&self, cluster: &Cluster, repair: &Repair) -> (u64, u64) {
        if self.idle_passes > MAX_IDLE_PASSES {
            return (repair.moves().count() as u64, 0);
        }
        let mut excess_bytes = 0_u64;
        for is_ssd in [false, true] {
            let disks = self::disks(cluster, repair, is_ssd);
            let (used, total) = disks.iter().fold((0_u128, 0_u128), |(used, total), d| {
                (used + u128::from(d.used), total + u128::from(d.total))
            });
            let utilizations = disks.iter().map(|disk| disk.utilization_with(0));
            let (Some(min), Some(max)) = (utilizations.clone().min(), utilizations.max()) else { continue };
            if max - min <= IMBALANCE_THRESHOLD {
                continue;
            }
            let fair_share =
                |disk: &Disk| (u128::from(disk.total).saturating_mul(used) / total.max(1)) as u64;
            let surplus = |disk: &Disk| {
                disk.used
                    .saturating_sub(fair_share(disk))
                    .saturating_sub(disk.total / 1_000 * (IMBALANCE_THRESHOLD / 2))
            };
            excess_bytes = disks.iter().map(surplus).fold(excess_bytes, u64::saturating_add);
        }
        (repair.moves().count() as u64, excess_bytes)
    }
}

/// Moves one replica from the rack that has the most to a rack that has none.
fn move_to_rack(env: &mut BalanceEnv<'_>, chunk: ChunkId) {
    let cx = env.cx;
    let Some(MovableChunk { sealed, target, holders }) = movable(env, chunk) else { return };
    let racks = env.cluster.racks_of(holders.iter().map(|r| r.server));
    let spread: Spread<'_> = racks.iter().map(|rack| rack.as_str()).collect();
    let mut candidates = env.cluster.candidates_with(
        cx.config.min_free_bytes.saturating_add(sealed.length),
        target.class,
        &[],
        |_| true,
    );
    candidates.retain(|to| spread.rack_load(&to.rack) == 0 && !env.repair.is_throttled(cx, to.server));
    let Some(to) = placement::choose(&candidates, 1, &racks, &mut env.cluster.rng).pop() else { return };
    // Prefer the fullest disk, because balancing would have to fill an emptier one again.
    let leaving = env.repair.moves().leaving_bytes();
    let utilization = |r: &Replica| {
        let volumes = &env.cluster.servers.by_id(r.server)?.volumes;
        let volume = volumes.iter().find(|volume| volume.volume == r.report.volume)?;
        Some(Disk::new(r.server, volume, &leaving).remaining_utilization())
    };
    let preference = |r: &&Replica| {
        (
            env.cluster.rack_of(r.server).map(|rack| spread.rack_load(rack)),
            env.stripes.allows_move(env.view(), chunk, r.server, to.server),
            medium_rank(env.cluster, r, target.class),
            !env.repair.is_throttled(cx, r.server),
            utilization(r),
        )
    };
    let Some(&from) = holders.iter().max_by_key(preference) else { return };
    if env.begin_move(PlannedMove { from, order: MoveOrder::new(sealed, to.server, to.volume) }) {
        reached!("mover.rack");
    }
}

/// Ranks a replica's medium for a storage class: 0 is the preferred medium, and higher is worse.
fn medium_rank(cluster: &Cluster, replica: &Replica, class: StorageClass) -> u8 {
    tier(cluster.locations.medium(replica), class, false).unwrap_or(u8::MAX)
}

/// Returns a target on the preferred medium for a replica that is on another medium.
fn preferred_medium_target(
    cx: &Context,
    cluster: &mut Cluster,
    chunk: &MovableChunk,
    from: &Replica,
) -> Option<MoveOrder> {
    let MovableChunk { sealed, target, holders } = chunk;
    let others = |id: ServerId| holders.iter().any(|r| r.server == id && r.server != from.server);
    let mut candidates = cluster.candidates_with(
        cx.config.min_free_bytes.saturating_add(sealed.length),
        target.class,
        &[],
        |id| !others(id),
    );
    candidates.retain(|candidate| candidate.tier == 0);
    let racks = cluster.racks_of(holders.iter().map(|r| r.server).filter(|id| *id != from.server));
    let chosen = placement::choose(&candidates, 1, &racks, &mut cluster.rng);
    let to = chosen.first().filter(|to| racks_allow(cluster, holders, from.server, to.server))?;
    Some(MoveOrder::new(*sealed, to.server, to.volume))
}

fn movable(env: &BalanceEnv<'_>, chunk: ChunkId) -> Option<MovableChunk> {
    let expected = env.cx.expected(chunk);
    let (sealed, target) = expected?;
    let is_busy = env.repair.moves().source(chunk).is_some()
        || env.repair.targets(chunk).next().is_some()
        || env.stripes.is_encoding(chunk);
    let replicas = env.cluster.locations.replicas(chunk, expected);
    let good = replicas
        .iter()
        .filter(|(quality, r)| *quality == Quality::Good && env.cluster.counts_towards_target(r, target));
    let holders: Vec<Replica> = good.map(|(_, r)| *r).collect();
    (!is_busy && holders.len() == usize::from(target.replicas) && holders.len() == replicas.len())
        .then_some(MovableChunk { sealed, target, holders })
}

/// Returns whether moving a replica from `from` to `to` preserves the chunk's spread over racks.
fn racks_allow(cluster: &Cluster, holders: &[Replica], from: ServerId, to: ServerId) -> bool {
    from == to || cluster.may_leave(from, holders.iter().map(|r| r.server).chain([to]))
}

/// Returns the SSDs or the spinning disks that take part in balancing. RAM volumes never do.
fn disks(cluster: &Cluster, repair: &Repair, is_ssd: bool) -> Vec<Disk> {
    use VolumeCondition::{Full, Good, NoInodes};
    let takes_part = |volume: &VolumeStatus| {
        let is_wanted = match volume.medium {
            Some(Medium::Ram) => false,
            medium => (medium == Some(Medium::Ssd)) == is_ssd,
        };
        let is_working = matches!(volume.condition, None | Some(Good | Full | NoInodes));
        is_wanted && is_working && volume.total_bytes > 0
    };
    let leaving = &repair.moves().leaving_bytes();
    let servers = cluster.servers.usable().filter(|(id, _)| cluster.remains_in_cluster(*id));
    servers
        .flat_map(|(server, known)| {
            known
                .volumes
                .iter()
                .filter(|volume| takes_part(volume))
                .map(move |volume| Disk::new(server, volume, leaving))
        })
        .collect()
}
