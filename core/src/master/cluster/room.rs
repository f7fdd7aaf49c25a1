//! Records that writers or compaction are short of space. Space reclamation and erasure coding react to it.

use alloc::collections::BTreeMap;

use super::Cluster;
use crate::id::ClientId;
use crate::master::context::Context;
use crate::time::{Span, Time};

/// A writer that was refused asks again within this time.
const WANTED: Span = Span::from_ms(10_000);
/// Who has asked for parts to move them counts as a cleaner for so long.
const CLEANS: Span = Span::from_ms(60_000);

/// Somebody waits for room.
#[derive(Clone, Copy, Debug, Hash)]
pub(in crate::master) struct Wanted {
    until: Time,
    /// What a chunk of theirs takes, and on how many servers.
    pub(in crate::master) bytes: u64,
    pub(in crate::master) replicas: u8,
    /// Their write was refused; else it only has fewer replicas than it should, for which nothing is given up that can be restored: the
    /// trash may take no space where it is lacking.
    pub(in crate::master) refused: bool,
}

/// What is being done to make room.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Room {
    wanted: Option<Wanted>,
    /// Shards are in progress in a nearly full cluster, so erasure coding may use the space that writers leave free.
    needs_reserve: bool,
    /// Who empties chunks that are mostly dead, and until when that counts.
    cleaners: BTreeMap<ClientId, Time>,
}

impl Room {
    /// Compaction keeps its state when this master stops leading, so its demand stays too.
    pub(super) fn reset(&mut self) {
        *self = Room { needs_reserve: self.needs_reserve, ..Room::default() };
    }
}

impl Cluster {
    /// A client moves parts of files, so that chunks can go.
    pub(in crate::master) fn note_cleaner(&mut self, cx: &Context, client: ClientId) {
        self.room.cleaners.retain(|_, until| cx.now < *until);
        self.room.cleaners.insert(client, cx.now + CLEANS);
    }

    /// How much has to stay free on a volume that gets a chunk of a client's. What frees space may use what others must leave.
    pub(in crate::master) fn floor_for(&self, cx: &Context, client: ClientId) -> u64 {
        let cleans = self.room.cleaners.get(&client).is_some_and(|until| cx.now < *until);
        if cleans { 0 } else { cx.config.min_free_bytes }
    }

    /// A chunk of `bytes` could not be placed on `replicas` servers: room is wanted if volumes are full. `refused`: not even on a quorum.
    pub(in crate::master) fn want_room(&mut self, cx: &Context, bytes: u64, replicas: u8, refused: bool) {
        if cx.config.trash_yields && self.is_any_full(cx, bytes) {
            self.room.wanted = Some(Wanted { until: cx.now + WANTED, bytes, replicas, refused });
        }
    }

    /// Whether somebody waits for room.
    pub(in crate::master) fn is_room_wanted(&self) -> bool {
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
