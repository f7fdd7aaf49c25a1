//! Makes room for new chunks in a full cluster.
//!
//! When a write would fail for lack of space, deleted data is purged early, and no more of it than needed.
//! The order is: quarantined replicas, data that cannot be restored, the trash (oldest first), and finally
//! the oldest scheduled snapshot.

use alloc::collections::BTreeMap;
use alloc::format;

use crate::config::ms;
use crate::id::{ClientId, ServerId};
use crate::machine::Level;
use crate::master::Master;
use crate::master::catalog::as_root;
use crate::master::command::{Change, MAX_PURGED};
use crate::master::machine::Fx;
use crate::master::servers::Server;
use crate::message::{StorageClass, ToServer};
use crate::time::{Span, Time, UnixMs};

/// How long a demand for space stays active. A rejected writer retries within this time.
const WANTED: Span = Span::from_ms(10_000);

/// How long a full cluster retains a deleted file that another client may have open.
const ELSEWHERE: Span = Span::from_ms(15_000);

/// How long a client counts as a compactor after it has requested extents to move.
const CLEANS: Span = Span::from_ms(60_000);

/// A writer's unmet demand for space.
#[derive(Clone, Copy, Debug, Hash)]
struct Wanted {
    until: Time,
    /// The size of the writer's chunk, needed on each of `replicas` servers.
    bytes: u64,
    replicas: u8,
    /// Whether the write was rejected. Otherwise it is only under-replicated, and nothing restorable is
    /// purged for it: the trash may not be on the servers that lack space.
    refused: bool,
}

/// The state of emergency space reclamation.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::master) struct Room {
    wanted: Option<Wanted>,
    /// The time from which heartbeats reflect the last action.
    next: Time,
    /// The clients that count as compactors, and until when.
    cleaners: BTreeMap<ClientId, Time>,
}

impl Master {
    /// Records that a client is compacting.
    pub(in crate::master) fn note_cleaner(&mut self, now: Time, client: ClientId) {
        self.chunks.room.cleaners.retain(|_, until| now < *until);
        self.chunks.room.cleaners.insert(client, now + CLEANS);
    }

    /// Returns the bytes that must stay free on a volume that gets a chunk of this client. A compactor frees
    /// space, so it may use the reserve.
    pub(in crate::master) fn floor_for(&self, now: Time, client: ClientId) -> u64 {
        let cleans = self.chunks.room.cleaners.get(&client).is_some_and(|until| now < *until);
        if cleans { 0 } else { self.config.min_free_bytes }
    }

    /// Records a demand for space if a chunk of `bytes` could not be placed on `replicas` servers and some
    /// volumes are full. `refused` means that not even a quorum had room.
    pub(in crate::master) fn want_room(&mut self, now: Time, bytes: u64, replicas: u8, refused: bool) {
        if self.config.trash_yields && self.is_any_full(bytes) {
            self.chunks.room.wanted = Some(Wanted { until: now + WANTED, bytes, replicas, refused });
        }
    }

    /// Returns whether a writer or compaction is waiting for space.
    pub(super) fn is_room_wanted(&self) -> bool {
        self.chunks.room.wanted.is_some() || self.surveyor.compaction.needs_reserve
    }

    /// Runs one step of reclaiming space, if a writer is waiting for it.
    pub(in crate::master) fn make_room(&mut self, now: Time, fx: &mut Fx) {
        let Some(Wanted { until, bytes, replicas, refused }) = self.chunks.room.wanted else { return };
        if now > until || self.could_place(bytes, replicas) {
            self.chunks.room.wanted = None;
            return;
        }
        if now < self.chunks.room.next || self.chunks.drops.is_freeing() || self.log.is_full() {
            return;
        }
        self.chunks.room.next = now + ms(self.config.heartbeat_ms * 2);
        if self.empty_quarantines(fx)
            || !refused
            || self.may_free_dead_members(bytes.saturating_mul(replicas.into()))
        {
            return;
        }
        let until = UnixMs(self.wall.at(now).0.saturating_sub(ELSEWHERE.as_ms()));
        let open = self.catalog.open_elsewhere(until, MAX_PURGED);
        if self.wall.is_settled() && !open.is_empty() {
            return open.into_iter().for_each(|entry| self.reclaim(now, entry));
        }
        let entries = self.catalog.oldest_trash(bytes.saturating_mul(replicas.into()), MAX_PURGED);
        if entries.is_empty() {
            self.give_up_snapshot(now, fx);
            return;
        }
        let text = format!(
            "the chunkservers are full: purging {} of the oldest trash entries so that writes \
            can continue",
            entries.len()
        );
        fx.note(Level::Warn, text);
        let identity = as_root();
        self.propose(now, Change::PurgeTrash { identity, entries });
    }

    /// Returns whether `replicas` servers could take a chunk of `bytes` now.
    pub(in crate::master) fn could_place(&self, bytes: u64, replicas: u8) -> bool {
        let takes = |(id, server): &(ServerId, &Server)| {
            self.stays(*id) && self.fitting_volumes(server, StorageClass::Standard, bytes).next().is_some()
        };
        self.servers.usable().filter(takes).count() >= usize::from(replicas)
    }

    /// Orders the chunkservers to empty their quarantines. Returns whether any was not empty.
    pub(in crate::master) fn empty_quarantines(&mut self, fx: &mut Fx) -> bool {
        let holds = |id: ServerId| {
            let volumes = self.servers.by_id(id).into_iter().flat_map(|server| &server.volumes);
            volumes.map(|volume| volume.quarantine_bytes).any(|bytes| bytes > 0)
        };
        let mut any = false;
        for server in self.servers.usable().map(|(id, _)| id).filter(|id| holds(*id)) {
            if let Some(peer) = self.servers.peer(server) {
                fx.send(peer, ToServer::EmptyQuarantine);
                any = true;
            }
        }
        any
    }
}
