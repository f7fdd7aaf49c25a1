//! Records that writers or compaction are short of space. Space reclamation and erasure coding react to it.

use alloc::collections::BTreeMap;

use super::Cluster;
use crate::id::ClientId;
use crate::master::context::Context;
use crate::time::{Span, Time};

/// How long a demand for space stays active. A rejected writer retries within this time.
const DEMAND_TTL: Span = Span::from_ms(10_000);
/// How long a client counts as a compactor after it has requested extents to move.
const COMPACTOR_TTL: Span = Span::from_ms(60_000);

/// A writer's unmet demand for space.
#[derive(Clone, Copy, Debug, Hash)]
pub(in crate::master) struct Wanted {
    until: Time,
    /// The size of the writer's chunk, needed on each of `replicas` servers.
    pub(in crate::master) bytes: u64,
    pub(in crate::master) replicas: u8,
    /// Whether the write was rejected. Otherwise it is only under-replicated, and nothing restorable is
    /// purged for it: the trash may not be on the servers that lack space.
    pub(in crate::master) refused: bool,
}

/// The state of emergency space reclamation.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Room {
    wanted: Option<Wanted>,
    /// Shards are in progress in a nearly full cluster, so erasure coding may use the space that writers leave free.
    needs_reserve: bool,
    /// The clients that count as compactors, and until when.
    compactors: BTreeMap<ClientId, Time>,
}

impl Room {
    /// Compaction keeps its state when this master stops leading, so its demand stays too.
    pub(super) fn reset(&mut self) {
        *self = Room { needs_reserve: self.needs_reserve, ..Room::default() };
    }
}

impl Cluster {
    /// Records that a client is compacting.
    pub(in crate::master) fn record_compactor(&mut self, cx: &Context, client: ClientId) {
        self.room.compactors.retain(|_, until| cx.now < *until);
        self.room.compactors.insert(client, cx.now + COMPACTOR_TTL);
    }

    /// Returns the bytes that must stay free on a volume that gets a chunk of this client. A compactor frees
    /// space, so it may use the reserve.
    pub(in crate::master) fn floor_for(&self, cx: &Context, client: ClientId) -> u64 {
        let cleans = self.room.compactors.get(&client).is_some_and(|until| cx.now < *until);
        if cleans { 0 } else { cx.config.min_free_bytes }
    }

    /// Records a demand for space if a chunk of `bytes` could not be placed on `replicas` servers and some
    /// volumes are full. `refused` means that not even a quorum had room.
    pub(in crate::master) fn record_space_demand(
        &mut self,
        cx: &Context,
        bytes: u64,
        replicas: u8,
        refused: bool,
    ) {
        if cx.config.trash_yields && self.is_any_full(cx, bytes) {
            self.room.wanted = Some(Wanted { until: cx.now + DEMAND_TTL, bytes, replicas, refused });
        }
    }

    /// Returns whether a writer or compaction is waiting for space.
    pub(in crate::master) fn is_space_needed(&self) -> bool {
        self.room.wanted.is_some() || self.room.needs_reserve
    }

    pub(in crate::master) fn set_needs_reserve(&mut self, needs_reserve: bool) {
        self.room.needs_reserve = needs_reserve;
    }

    /// The space that a writer still waits for. A demand that has expired or can be met is forgotten.
    pub(in crate::master) fn unmet_demand(&mut self, cx: &Context) -> Option<Wanted> {
        let wanted = self.room.wanted?;
        if cx.now > wanted.until || self.could_place(cx, wanted.bytes, wanted.replicas) {
            self.room.wanted = None;
        }
        self.room.wanted
    }
}
