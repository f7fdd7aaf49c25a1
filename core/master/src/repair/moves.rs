//! Replica moves in flight, and the background bandwidth that each chunkserver has used. Balancing and
//! erasure coding share both.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::{Copy, Repair, max_repairs};
use crate::cluster::Cluster;
use crate::context::Context;
use crate::context::outbox::Outbox;
use crate::locations::small_sort::sort_few;
use crate::locations::{Quality, Replica};
use cairn_core_types::config::ms;
use cairn_core_types::id::{Address, ChunkId, ServerId, VolumeId};
use cairn_core_types::limits::Limit;
use cairn_core_types::message::{SealedChunk, ToServer};
use cairn_core_types::time::{Span, Time};

/// The maximum number of moves in flight, unless the cluster allows more of any size. The main limit is on
/// their bytes, which lets many small chunks move at once.
const MAX_MOVES: Limit<usize> = Limit::new("repair.moves", 256, 1);
/// The number of heartbeats after which a disk's reported usage reflects a dropped replica.
const USAGE_LAG_HEARTBEATS: u64 = 2;

/// A replica to be dropped once its replacement exists.
#[derive(Clone, Debug, Hash)]
struct Move {
    from: ServerId,
    volume: VolumeId,
    to: VolumeId,
    bytes: u64,
    until: Time,
}

/// An order to copy a chunk that is not under-replicated.
#[derive(Clone, Copy)]
pub(crate) struct MoveOrder {
    pub(crate) sealed: SealedChunk,
    pub(crate) target: ServerId,
    pub(crate) volume: VolumeId,
    pub(crate) is_for_new_stripe: bool,
}

impl MoveOrder {
    pub(crate) fn new(sealed: SealedChunk, target: ServerId, volume: VolumeId) -> MoveOrder {
        MoveOrder { sealed, target, volume, is_for_new_stripe: false }
    }
}

/// A copy, and the replica that it replaces.
#[derive(Clone, Copy)]
pub(crate) struct PlannedMove {
    pub(crate) from: Replica,
    pub(crate) order: MoveOrder,
}

/// The moves in flight, and their cost.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Moves {
    moves: BTreeMap<ChunkId, Move>,
    /// Until when each server's background bandwidth is used up.
    throttled_until: BTreeMap<ServerId, Time>,
    /// Bytes that have left a volume but may not be reflected in its reported usage yet, with the time at
    /// which the entry expires.
    departed: Vec<(Time, VolumeId, u64)>,
    /// The bytes of `moves`, and per volume those of `moves` and `departed`. Each background step recomputes
    /// both.
    moving_bytes: u64,
    leaving_bytes: BTreeMap<VolumeId, u64>,
    /// Total bytes for which moves were ordered.
    pub(super) moved: u64,
}

impl Moves {
    pub(crate) fn table_sizes(&self) -> [(&'static str, usize); 1] {
        [("moves", self.moves.len())]
    }

    pub(crate) fn count(&self) -> usize {
        self.moves.len()
    }

    /// Whether any chunkserver is still using its background bandwidth.
    pub(crate) fn is_throttling(&self) -> bool {
        !self.throttled_until.is_empty()
    }

    /// Cancels the move of a chunk that has become under-replicated, so that the source replica is not
    /// dropped.
    pub(super) fn forget(&mut self, chunk: ChunkId) {
        self.moves.remove(&chunk);
    }

    /// Ends the move of a chunk by `until`. It is kept that long because its copy may have succeeded
    /// unnoticed, and to delay the next attempt.
    pub(super) fn on_copy_failed(&mut self, chunk: ChunkId, until: Time) {
        if let Some(planned) = self.moves.get_mut(&chunk) {
            planned.until = planned.until.min(until);
        }
    }

    /// Returns the replica that a move of `chunk` replaces.
    pub(crate) fn source(&self, chunk: ChunkId) -> Option<(ServerId, VolumeId)> {
        self.moves.get(&chunk).map(|planned| (planned.from, planned.volume))
    }

    /// The bytes that are moving off a volume, or have moved and may still be reported as used.
    pub(crate) fn leaving_bytes(&self, volume: VolumeId) -> u64 {
        self.leaving_bytes.get(&volume).copied().unwrap_or(0)
    }

    fn recount_bytes(&mut self) {
        self.moving_bytes = self.moves.values().map(|planned| planned.bytes).fold(0, u64::saturating_add);
        self.leaving_bytes.clear();
        let in_flight = self.moves.values().map(|planned| (planned.volume, planned.bytes));
        for (volume, bytes) in
            in_flight.chain(self.departed.iter().map(|(_, volume, bytes)| (*volume, *bytes)))
        {
            *self.leaving_bytes.entry(volume).or_default() += bytes;
        }
    }
}

impl Repair {
    /// Forgets moves that have ended or timed out.
    pub(crate) fn expire_moves(&mut self, cx: &Context, cluster: &Cluster) {
        let locations = &cluster.locations;
        let has_source = |chunk: ChunkId, planned: &Move| {
            let holds =
                |(_, r): &(Quality, Replica)| (r.server, r.report.volume) == (planned.from, planned.volume);
            locations.replicas(chunk, None).iter().any(holds)
        };
        // If the chunk has lost a replica or got a higher target meanwhile, the copy leaves nothing to drop.
        let keeps_both = |chunk: ChunkId, planned: &Move| {
            let Some((sealed, target)) = cx.expected(chunk) else { return false };
            let replicas = locations.replicas(chunk, Some((sealed, target)));
            replicas.len() <= target.replicas.into()
                && replicas
                    .iter()
                    .any(|(quality, r)| *quality == Quality::Good && r.report.volume == planned.to)
        };
        let reported_by = cx.now + ms(cx.config.heartbeat_ms * USAGE_LAG_HEARTBEATS);
        let moves = &mut self.moves;
        moves.departed.retain(|(until, ..)| cx.now < *until);
        moves.moves.retain(|chunk, planned| {
            let is_in_flight = has_source(*chunk, planned);
            if !is_in_flight {
                moves.departed.push((reported_by, planned.volume, planned.bytes));
            }
            cx.now < planned.until && is_in_flight && !keeps_both(*chunk, planned)
        });
        moves.throttled_until.retain(|_, until| cx.now < *until);
        moves.recount_bytes();
    }

    /// Returns whether another move may start. A quarter as many as repairs are allowed at any size, and more
    /// while their total is below one second of background bandwidth.
    pub(crate) fn has_room_for_moves(&self, cx: &Context, cluster: &Cluster) -> bool {
        let Moves { moves, moving_bytes, .. } = &self.moves;
        moves.len() < (max_repairs(cx, cluster) / 4).max(1)
            || moves.len() < MAX_MOVES.get() && *moving_bytes < cx.config.background_bytes_per_second
    }

    pub(crate) fn begin_move(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        plan: PlannedMove,
        out: &mut Outbox,
    ) -> bool {
        let PlannedMove { from, order } = plan;
        let MoveOrder { sealed, target: to, .. } = order;
        if self.is_throttled(cx, from.server)
            || self.is_throttled(cx, to)
            || !self.order_move(cx, cluster, order, out)
        {
            return false;
        }
        // Charge the bandwidth of both servers.
        [from.server, to].into_iter().for_each(|end| self.charge_bandwidth(cx, end, sealed.length));
        let moves = &mut self.moves;
        moves.moved = moves.moved.saturating_add(sealed.length);
        moves.moving_bytes = moves.moving_bytes.saturating_add(sealed.length);
        *moves.leaving_bytes.entry(from.report.volume).or_default() += sealed.length;
        let timeout = cx.config.repair_timeout_ms.saturating_add(cx.config.dead_after_ms);
        let until = cx.now + Span::from_ms(timeout);
        moves.moves.insert(
            sealed.chunk,
            Move {
                from: from.server,
                volume: from.report.volume,
                to: order.volume,
                bytes: sealed.length,
                until,
            },
        );
        true
    }

    /// Charges `bytes` of background I/O to a server, which throttles it for the corresponding time.
    pub(crate) fn charge_bandwidth(&mut self, cx: &Context, server: ServerId, bytes: u64) {
        let rate = cx.config.background_bytes_per_second;
        let cost = Span(bytes.saturating_mul(1_000_000).checked_div(rate).unwrap_or(0).saturating_mul(1_000));
        let until = self.moves.throttled_until.entry(server).or_insert(cx.now);
        *until = cx.now.max(*until) + cost;
    }

    /// Returns whether a server's background bandwidth is used up beyond the next background step.
    pub(crate) fn is_throttled(&self, cx: &Context, server: ServerId) -> bool {
        self.moves.throttled_until.get(&server).is_some_and(|until| *until > cx.now + cx.tick())
    }

    /// Orders a server to copy a chunk that is not under-replicated, or to move its own replica to another
    /// volume. Returns whether the order was sent.
    pub(crate) fn order_move(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        order: MoveOrder,
        out: &mut Outbox,
    ) -> bool {
        let MoveOrder { sealed, target, volume, is_for_new_stripe } = order;
        let chunk = sealed.chunk;
        let replicas = cluster.locations.replicas(chunk, cx.expected(chunk));
        let good = replicas.iter().filter(|(quality, _)| *quality == Quality::Good).map(|(_, r)| r.server);
        let mut holders: Vec<ServerId> = good.filter(|id| cluster.servers.peer(*id).is_some()).collect();
        // Prefer other sources, because the target also has to write.
        sort_few(&mut holders, |id| (*id == target, self.streams(*id)));
        let (Some(&source), Some(peer)) = (holders.first(), cluster.servers.peer(target)) else {
            return false;
        };
        // A new stripe needs all its copies at once, and they may share a source. Their bandwidth is already
        // charged.
        if (self.is_busy(cx, target) || self.is_busy(cx, source)) && !is_for_new_stripe {
            return false;
        }
        let tokens = cx.access.read_tokens(chunk, sealed.version, holders.iter().copied());
        let address = |id: &ServerId| Some(cluster.servers.by_id(*id)?.address.clone());
        let sources: Vec<Address> = holders.iter().filter_map(address).collect();
        let deadline = cx.now + ms(cx.config.repair_timeout_ms);
        self.add_copy(chunk, target, Copy { sources: [source].into_iter().collect(), deadline, moves: true });
        cluster.servers.reserve(target, volume, sealed.length);
        let moves = holders.contains(&target);
        out.send(peer, ToServer::Copy { sealed, sources, tokens, volume, moves });
        true
    }
}
