//! Rebalancing: moves replicas of healthy chunks to a rack that has none, to the medium of their storage
//! class, and from full disks to emptier disks of the same medium.
//!
//! A move first creates a copy beyond the replication target. The old replica is then dropped as surplus. No
//! move starts while an under-replicated chunk could be repaired.

mod disks;
mod racks;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use self::disks::Disk;
use self::racks::FewRacks;
use crate::cluster::Cluster;
use crate::cluster::candidates::{RamPolicy, Wanted, tier};
use crate::cluster::racks::Spread;
use crate::context::Context;
use crate::context::outbox::Outbox;
use crate::locations::{Quality, Replica, StorageTarget};
use crate::repair::{MoveOrder, PlannedMove, Repair};
use crate::servers::Server;
use crate::stripes::Stripes;
use crate::stripes::copy_places::has_repair_work;
use crate::stripes::env::ReplicaView;
use cairn_core_types::config::ms;
use cairn_core_types::id::{ChunkId, ServerId, VolumeId};
use cairn_core_types::message::{SealedChunk, StorageClass};
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

/// The interval between the steps of a scan that may find work. At the default `step_budget`, it covers 100
/// million chunks in under two hours.
const SCAN_INTERVAL: Span = Span::from_ms(60);
/// The work of examining a chunk's replicas for a move, and of doing so for a shard, whose whole stripe
/// matters.
const CHUNK_WORK: u64 = 4;
const SHARD_WORK: u64 = 100;

/// Where the search for the next moves continues.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Balancer {
    racks: FewRacks,
    /// The cursor of the scan for chunks on the wrong medium.
    cursor: Option<ChunkId>,
    /// Until when that scan waits for busy servers. Each move extends this, so a hung copy cannot stop the
    /// scan.
    wait_deadline: Time,
    /// Per volume, the cursor of the scan for chunks to move off it.
    cursors: BTreeMap<VolumeId, ChunkId>,
    /// Whether the last full scan found no chunk that could move to a better medium.
    are_media_settled: bool,
    found: bool,
    /// The number of consecutive passes that found nothing to move off a full disk.
    idle_passes: u32,
    /// When the scans continue ahead of the next background step.
    next_scan: Option<Time>,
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

    fn has_room_for_moves(&self) -> bool {
        self.repair.has_room_for_moves(self.cx, self.cluster)
    }

    /// Returns whether neither a setting, a repair nor the limit keeps moves from starting.
    fn may_move(&self) -> bool {
        let BalanceEnv { cx, .. } = self;
        cx.config.background_bytes_per_second != 0
            && self.has_room_for_moves()
            && self.cluster.locations.is_indexed()
            && !has_repair_work(cx, self.cluster, self.repair)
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
        self.next_scan = None;
        self.scan_racks(env);
        let few_racks = self.racks.recheck(cx, env.cluster);
        if !env.may_move() {
            return;
        }
        let budget = env.cluster.budget();
        for chunk in few_racks {
            if env.has_room_for_moves() && !env.cluster.is_spent(budget) {
                move_to_rack(env, chunk);
            }
        }
        self.move_to_medium(env);
        let is_throttled = env.repair.moves().is_throttling();
        let has_started = self.balance(env);
        self.idle_passes = if is_throttled || has_started { 0 } else { self.idle_passes.saturating_add(1) };
    }

    /// Returns when the scans continue, if that is before the next background step.
    pub(crate) fn next_scan(&self) -> Option<Time> {
        self.next_scan
    }

    /// Continues the scans that may find work, if they are due.
    pub(crate) fn step_scans(&mut self, env: &mut BalanceEnv<'_>, is_trusted: bool) {
        if self.next_scan.take_if(|at| env.cx.now >= *at).is_none() || !is_trusted {
            return;
        }
        if self.racks.is_urgent() {
            self.scan_racks(env);
        }
        if self.has_pending_medium_moves(env.cx) && env.may_move() {
            self.move_to_medium(env);
        }
    }

    fn scan_racks(&mut self, env: &BalanceEnv<'_>) {
        // Until the reports are in, chunks seem to lack replicas, and the scan would pass over them.
        if env.repair.has_reports() {
            self.racks.scan(env.cx, env.cluster);
        }
        if self.racks.is_urgent() {
            self.next_scan = Some(env.cx.now + SCAN_INTERVAL);
        }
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
        let work = env.cluster.budget();
        let has_medium = [StorageClass::Hot, StorageClass::Scratch]
            .map(|class| (class, env.cluster.has_best_medium(class)));
        let mut deferred = None;
        let mut last = self.cursor;
        let mut examined = 0;
        for (chunk, entry) in cx.catalog.chunks_after(self.cursor).take(budget) {
            if has_medium.contains(&(entry.class, true)) && self.move_to_its_medium(env, chunk) == Some(false)
            {
                deferred.get_or_insert(chunk);
            }
            last = Some(chunk);
            examined += 1;
            if env.cluster.is_spent(work) {
                break;
            }
        }
        // Resume at the first deferred move. A file's chunks are adjacent, so a full pass would otherwise
        // move only a few.
        if let Some(chunk) = deferred
            && cx.now < self.wait_deadline
        {
            self.cursor = Some(ChunkId(chunk.0 - 1));
            return;
        }
        let is_end = examined < budget && !env.cluster.is_spent(work);
        self.cursor = if is_end { None } else { last };
        if is_end {
            self.are_media_settled = !core::mem::take(&mut self.found) && env.repair.moves().count() == 0;
        } else if !self.are_media_settled && deferred.is_none() {
            self.next_scan = Some(cx.now + SCAN_INTERVAL);
        }
    }

    /// Returns whether the move has started, or `None` if no replica can move.
    fn move_to_its_medium(&mut self, env: &mut BalanceEnv<'_>, chunk: ChunkId) -> Option<bool> {
        let cx = env.cx;
        env.cluster.spend(CHUNK_WORK);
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
}

/// Moves one replica from the rack that has the most to a rack that has none.
fn move_to_rack(env: &mut BalanceEnv<'_>, chunk: ChunkId) {
    let cx = env.cx;
    let Some(MovableChunk { sealed, target, holders }) = movable(env, chunk) else { return };
    let racks = env.cluster.racks_of(holders.iter().map(|r| r.server));
    let spread: Spread<'_> = racks.iter().map(|rack| rack.as_str()).collect();
    let floor = cx.config.min_free_bytes.saturating_add(sealed.length);
    let wanted = Wanted { racks: &racks, ..Wanted::one(floor, target.class) };
    let accepts =
        |id, server: &Server| spread.rack_load(&server.rack) == 0 && !env.repair.is_throttled(cx, id);
    let Some(to) = env.cluster.place(wanted, accepts).pop() else { return };
    env.cluster.spend(if target.group.is_some() { SHARD_WORK } else { CHUNK_WORK });
    // Prefer the fullest disk, because balancing would have to fill an emptier one again.
    let utilization = |r: &Replica| {
        let volumes = &env.cluster.servers.by_id(r.server)?.volumes;
        let volume = volumes.iter().find(|volume| volume.volume == r.report.volume)?;
        Some(Disk::new(r.server, volume, env.repair).remaining_utilization())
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
    tier(cluster.locations.medium(replica), class, RamPolicy::ScratchOnly).unwrap_or(u8::MAX)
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
    let racks = cluster.racks_of(holders.iter().map(|r| r.server).filter(|id| *id != from.server));
    let one = Wanted::one(cx.config.min_free_bytes.saturating_add(sealed.length), target.class);
    let chosen = cluster.place(Wanted { racks: &racks, needs_best_medium: true, ..one }, |id, _| !others(id));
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
