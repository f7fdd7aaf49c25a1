//! Moves replicas from full disks to emptier disks of the same medium.

use alloc::vec::Vec;
use core::cmp::Reverse;

use super::{BalanceEnv, Balancer, CHUNK_WORK, MovableChunk, SHARD_WORK, movable, racks_allow};
use crate::cluster::budget::MAX_STEP_WORK;
use crate::cluster::{Cluster, roster};
use crate::locations::{Quality, Replica};
use crate::repair::{MoveOrder, PlannedMove, Repair, max_repairs};
use crate::stripes::shards;
use cairn_core_types::id::{ChunkId, ServerId, VolumeId};
use cairn_core_types::message::VolumeStatus;
use cairn_core_types::reached;

/// The tolerated difference in utilization between disks of one medium, in thousandths.
const IMBALANCE_THRESHOLD: u64 = 100;
/// How far moves may fill a disk, in thousandths, with `min_free_bytes` counted as used. A small disk stops
/// accepting writes at a low utilization, so moves could otherwise leave too few servers for a write quorum.
const MAX_TARGET_UTILIZATION: u64 = 900;
/// After this many fruitless passes, the remaining imbalance is assumed to be permanent: every chunk that
/// could move is already on all emptier servers.
const MAX_IDLE_PASSES: u32 = 50;
/// The number of emptiest disks that are considered for one move, and the least number of fullest disks in
/// one pass.
const DISKS_PER_PASS: usize = 8;
/// The least number of a server's chunks that are examined for one move. Only a few are on the disk that is
/// too full.
const MIN_PAGE: usize = 64;

/// A volume and its utilization.
pub(super) struct Disk {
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
    pub(super) fn new(server: ServerId, volume: &VolumeStatus, repair: &Repair) -> Disk {
        Disk {
            server,
            volume: volume.volume,
            used: roster::used_bytes(volume),
            leaving: repair.moves().leaving_bytes(volume.volume),
            total: volume.total_bytes,
            writable: volume.writable,
        }
    }

    /// Returns the utilization without the bytes that are leaving, in thousandths.
    pub(super) fn remaining_utilization(&self) -> u64 {
        self.used.saturating_sub(self.leaving).saturating_mul(1_000) / self.total.max(1)
    }

    /// Returns the utilization after adding `bytes`, in thousandths.
    fn utilization_with(&self, bytes: u64) -> u64 {
        (self.used.saturating_add(bytes)).saturating_mul(1_000) / self.total.max(1)
    }
}

impl Balancer {
    /// Moves chunks from the fullest to the emptiest disks of each medium, if they differ by more than
    /// `IMBALANCE_THRESHOLD`. Returns whether any move started.
    pub(super) fn balance(&mut self, env: &mut BalanceEnv<'_>) -> bool {
        let cx = env.cx;
        let is_available = |repair: &Repair, disk: &Disk| {
            !repair.is_throttled(cx, disk.server) && !repair.is_busy(cx, disk.server)
        };
        // Try several disks: the chunks of the fullest one may already be on all other servers, or be busy.
        let sources = DISKS_PER_PASS.max(max_repairs(cx, env.cluster) / 4);
        // Disks without a movable chunk must leave some of the budget to the others.
        let share = (MAX_STEP_WORK / CHUNK_WORK) as usize / sources;
        let page = share.max(MIN_PAGE).min(cx.config.step_budget as usize);
        let mut has_started = false;
        for is_ssd in [false, true] {
            let budget = env.cluster.budget();
            let mut disks = unbalanced_disks(env.cluster, env.repair, is_ssd);
            disks.sort_by_cached_key(|disk| disk.utilization_with(0));
            let mut fullest: Vec<usize> = (0..disks.len()).collect();
            fullest.sort_by_cached_key(|disk| Reverse(disks[*disk].remaining_utilization()));
            let mut emptiest = 0..disks.len();
            let mut targets = Vec::new();
            let mut tried = 0;
            for full in fullest {
                if tried == sources || env.cluster.is_spent(budget) || !env.has_room_for_moves() {
                    break;
                }
                tried += usize::from(!env.repair.is_throttled(cx, disks[full].server));
                while env.has_room_for_moves()
                    && !env.cluster.is_spent(budget)
                    && !env.repair.is_throttled(cx, disks[full].server)
                {
                    // A disk that is unavailable stays so for the rest of the step.
                    let is_target =
                        |disk: &usize| disks[*disk].writable && is_available(env.repair, &disks[*disk]);
                    targets.retain(is_target);
                    let missing = DISKS_PER_PASS - targets.len();
                    targets.extend(emptiest.by_ref().filter(is_target).take(missing));
                    let empty: Vec<(usize, &Disk)> =
                        targets.iter().map(|disk| (*disk, &disks[*disk])).collect();
                    let Some((to, bytes)) = self.move_one_from(env, &disks[full], empty, page) else { break };
                    disks[full].leaving += bytes;
                    disks[to].used += bytes;
                    has_started = true;
                }
            }
        }
        has_started
    }

    /// Starts moving one of the next `page` chunks of `full` to one of the `empty` disks. Returns that disk's
    /// number and the chunk's length.
    fn move_one_from(
        &mut self,
        env: &mut BalanceEnv<'_>,
        full: &Disk,
        mut empty: Vec<(usize, &Disk)>,
        page: usize,
    ) -> Option<(usize, u64)> {
        empty.retain(|(_, disk)| {
            disk.utilization_with(0) + IMBALANCE_THRESHOLD < full.remaining_utilization()
        });
        if empty.is_empty() {
            return None;
        }
        let (found, work) = self.find_move(env, full, &empty, page);
        env.cluster.spend(work);
        let (to, plan) = found?;
        reached!("mover.balance");
        env.begin_move(plan).then_some((to, plan.order.sealed.length))
    }

    /// Finds a chunk on `full` that one of the `empty` disks may take without becoming as full as the source.
    /// Also returns the work of the search.
    fn find_move(
        &mut self,
        env: &BalanceEnv<'_>,
        full: &Disk,
        empty: &[(usize, &Disk)],
        page: usize,
    ) -> (Option<(usize, PlannedMove)>, u64) {
        let cx = env.cx;
        let locations = &env.cluster.locations;
        let floor = cx.config.min_free_bytes;
        let cursor = self.cursors.entry(full.volume).or_default();
        let mut chunks = locations.held_after(full.server, *cursor);
        let mut found = None;
        let mut work = 0;
        for _ in 0..page {
            if found.is_some() || work >= MAX_STEP_WORK / DISKS_PER_PASS as u64 {
                break;
            }
            let Some(chunk) = chunks.next() else {
                *cursor = ChunkId::MIN;
                break;
            };
            *cursor = chunk;
            work += 1;
            // Most chunks of a server are on its other disks, which shows without a lookup in the catalog.
            let is_on_source =
                |(_, r): &(Quality, Replica)| (r.server, r.report.volume) == (full.server, full.volume);
            let Some((_, from)) = locations.replicas(chunk, None).into_iter().find(is_on_source) else {
                continue;
            };
            let Some(MovableChunk { sealed, target, holders }) = movable(env, chunk) else {
                continue;
            };
            work += if target.group.is_some() { SHARD_WORK } else { CHUNK_WORK };
            let is_barred = shards::excluded_servers_for(cx, env.cluster, env.repair, chunk, target);
            let can_receive = |(_, disk): &&(usize, &Disk)| {
                let is_elsewhere =
                    disk.server == full.server || holders.iter().all(|r| r.server != disk.server);
                is_elsewhere
                    && (disk.server == full.server || !is_barred(disk.server))
                    && disk.utilization_with(sealed.length) < full.remaining_utilization()
                    && disk.utilization_with(floor.saturating_add(sealed.length)) <= MAX_TARGET_UTILIZATION
                    && racks_allow(env.cluster, &holders, full.server, disk.server)
                    && env.stripes.allows_move(env.view(), chunk, full.server, disk.server)
            };
            found = empty.iter().find(can_receive).map(|(to, disk)| {
                (*to, PlannedMove { from, order: MoveOrder::new(sealed, disk.server, disk.volume) })
            });
        }
        (found, work)
    }

    /// Returns the number of moves in flight, and the bytes that still have to leave overfull disks.
    pub(crate) fn to_move(&self, cluster: &Cluster, repair: &Repair) -> (u64, u64) {
        if self.idle_passes > MAX_IDLE_PASSES {
            return (repair.moves().count() as u64, 0);
        }
        let mut excess_bytes = 0_u64;
        for is_ssd in [false, true] {
            let disks = unbalanced_disks(cluster, repair, is_ssd);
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

/// Returns the SSDs or the spinning disks that take part in balancing, unless they are balanced already.
fn unbalanced_disks(cluster: &Cluster, repair: &Repair, is_ssd: bool) -> Vec<Disk> {
    if cluster.roster.imbalance(is_ssd) <= IMBALANCE_THRESHOLD {
        return Vec::new();
    }
    let takes_part = |volume: &&VolumeStatus| roster::is_balanced(volume) && roster::is_ssd(volume) == is_ssd;
    let servers = cluster.servers.usable().filter(|(id, _)| cluster.remains_in_cluster(*id));
    servers
        .flat_map(|(server, known)| {
            known.volumes.iter().filter(takes_part).map(move |volume| Disk::new(server, volume, repair))
        })
        .collect()
}
