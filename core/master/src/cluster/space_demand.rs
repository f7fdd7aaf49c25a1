//! Records that writers or compaction are short of space. Space reclamation and erasure coding react to it.

use alloc::collections::BTreeMap;

use super::Cluster;
use crate::context::Context;
use cairn_core_types::id::{ClientId, TrashId};
use cairn_core_types::time::{Span, Time};

/// How long a demand for space stays active. A rejected writer retries within this time.
const DEMAND_TTL: Span = Span::from_ms(10_000);
/// How long a client counts as a compactor after it has requested work. This exceeds the time for which it
/// may wait for space, so that it is never taken for a blocked writer.
const COMPACTOR_TTL: Span = Span::from_ms(180_000);

/// What a lack of space has caused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shortage {
    /// A new chunk has fewer replicas than its target, or none.
    FewerReplicas,
    /// A client's write was rejected, because not even a quorum had room.
    WriterBlocked,
    /// The same for a compactor, although it may use the reserve.
    CompactorBlocked,
}

/// A demand for a chunk of `bytes` on each of `servers` chunkservers.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct Demand {
    until: Time,
    pub(crate) bytes: u64,
    pub(crate) servers: u8,
    /// The newest trash entry when the demand was last made.
    pub(crate) last_entry: TrashId,
}

/// Space on the reachable chunkservers, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Capacity {
    pub(crate) total: u64,
    pub(crate) free: u64,
    /// The part of `free` that writers may use.
    pub(crate) spare: u64,
    /// What `spare` would be with empty quarantines.
    pub(crate) available: u64,
    pub(crate) volumes: u64,
}

impl Capacity {
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.spare < self.total / 10
    }
}

/// The state of emergency space reclamation.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct SpaceDemands {
    /// The latest demand for each [`Shortage`].
    demands: [Option<Demand>; 3],
    /// Shards are in progress in a nearly full cluster, so erasure coding may use the space that writers
    /// leave free.
    needs_reserve: bool,
    /// The clients that count as compactors, and until when.
    compactors: BTreeMap<ClientId, Time>,
}

impl Cluster {
    pub(crate) fn capacity(&self, cx: &Context) -> Capacity {
        let mut sum = Capacity::default();
        let mut quarantined = 0_u64;
        for volume in self.servers.usable().flat_map(|(_, server)| &server.volumes) {
            sum.total = sum.total.saturating_add(volume.total_bytes);
            sum.free = sum.free.saturating_add(volume.free_bytes);
            sum.volumes += 1;
            quarantined = quarantined.saturating_add(volume.quarantine_bytes);
        }
        let reserve = cx.config.min_free_bytes.saturating_mul(sum.volumes);
        let available = sum.free.saturating_add(quarantined).saturating_sub(reserve);
        Capacity { spare: sum.free.saturating_sub(reserve), available, ..sum }
    }

    /// Records that a client is compacting.
    pub(crate) fn record_compactor(&mut self, cx: &Context, client: ClientId) {
        self.space_demands.compactors.retain(|_, until| cx.now < *until);
        self.space_demands.compactors.insert(client, cx.now + COMPACTOR_TTL);
    }

    /// Whether a client is compacting. It frees space, so it may use the reserve of `min_free_bytes`.
    pub(crate) fn is_compactor(&self, cx: &Context, client: ClientId) -> bool {
        self.space_demands.compactors.get(&client).is_some_and(|until| cx.now < *until)
    }

    /// Records that a chunk of `bytes` could not be placed on `servers` chunkservers, if some volumes are
    /// full.
    pub(crate) fn record_space_demand(&mut self, cx: &Context, bytes: u64, servers: u8, shortage: Shortage) {
        if self.is_any_full(cx, bytes) {
            self.space_demands.demands[shortage as usize] = Some(Demand {
                until: cx.now + DEMAND_TTL,
                bytes,
                servers,
                last_entry: cx.catalog.last_trash_entry(),
            });
        }
    }

    pub(crate) fn demand(&self, shortage: Shortage) -> Option<Demand> {
        self.space_demands.demands[shortage as usize]
    }

    /// Returns whether a writer or compaction is waiting for space.
    pub(crate) fn is_space_needed(&self) -> bool {
        self.space_demands.demands.iter().any(Option::is_some) || self.space_demands.needs_reserve
    }

    pub(crate) fn set_needs_reserve(&mut self, needs_reserve: bool) {
        self.space_demands.needs_reserve = needs_reserve;
    }

    /// Forgets the demands that have expired or can be met.
    pub(crate) fn expire_demands(&mut self, cx: &Context) {
        let reserves = [cx.config.min_free_bytes, cx.config.min_free_bytes, 0];
        for (index, reserve) in reserves.into_iter().enumerate() {
            let is_unmet = |demand: &Demand| {
                let with_room = self.servers_with_room(demand.bytes.saturating_add(reserve));
                cx.now <= demand.until && with_room < demand.servers.into()
            };
            self.space_demands.demands[index] = self.space_demands.demands[index].filter(is_unmet);
        }
    }
}
