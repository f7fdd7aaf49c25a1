//! Room for new chunks in a full cluster: when a write would be refused for lack of space, what was deleted gives way. First
//! goes what waits in quarantines, then what nobody can restore, then the trash, the oldest first, no more of it than is needed, and
//! in the end the oldest snapshot that a schedule made.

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

/// A writer that was refused asks again within this time.
const WANTED: Span = Span::from_ms(10_000);

/// In a full cluster a deleted file that somebody may have open elsewhere is kept for so long.
const ELSEWHERE: Span = Span::from_ms(15_000);

/// Who has asked for parts to move them counts as a cleaner for so long.
const CLEANS: Span = Span::from_ms(60_000);

/// Somebody waits for room.
#[derive(Clone, Copy, Debug, Hash)]
struct Wanted {
    until: Time,
    /// What a chunk of theirs takes, and on how many servers.
    bytes: u64,
    replicas: u8,
    /// Their write was refused; else it only has fewer replicas than it should, for which nothing is given up that can be restored: the
    /// trash may take no space where it is lacking.
    refused: bool,
}

/// What is being done to make room.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::master) struct Room {
    wanted: Option<Wanted>,
    /// What was done last shows in heartbeats from this time on.
    next: Time,
    /// Who empties chunks that are mostly dead, and until when that counts.
    cleaners: BTreeMap<ClientId, Time>,
}

impl Master {
    /// A client moves parts of files, so that chunks can go.
    pub(in crate::master) fn note_cleaner(&mut self, now: Time, client: ClientId) {
        self.chunks.room.cleaners.retain(|_, until| now < *until);
        self.chunks.room.cleaners.insert(client, now + CLEANS);
    }

    /// How much has to stay free on a volume that gets a chunk of a client's. What frees space may use what others must leave.
    pub(in crate::master) fn floor_for(&self, now: Time, client: ClientId) -> u64 {
        let cleans = self.chunks.room.cleaners.get(&client).is_some_and(|until| now < *until);
        if cleans { 0 } else { self.config.min_free_bytes }
    }

    /// A chunk of `bytes` could not be placed on `replicas` servers: room is wanted if volumes are full. `refused`: not even on a quorum.
    pub(in crate::master) fn want_room(&mut self, now: Time, bytes: u64, replicas: u8, refused: bool) {
        if self.config.trash_yields && self.is_any_full(bytes) {
            self.chunks.room.wanted = Some(Wanted { until: now + WANTED, bytes, replicas, refused });
        }
    }

    /// Whether somebody waits for room.
    pub(super) fn is_room_wanted(&self) -> bool {
        self.chunks.room.wanted.is_some() || self.surveyor.compaction.needs_reserve
    }

    /// One step, if room is wanted.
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
            "the chunkservers are full: {} of the oldest entries of the trash are given up, so that writing goes on",
            entries.len()
        );
        fx.note(Level::Warn, text);
        let identity = as_root();
        self.propose(now, Change::PurgeTrash { identity, entries });
    }

    /// Whether so many servers would take a chunk of `bytes` now.
    pub(in crate::master) fn could_place(&self, bytes: u64, replicas: u8) -> bool {
        let takes = |(id, server): &(ServerId, &Server)| {
            self.stays(*id) && self.fitting_volumes(server, StorageClass::Standard, bytes).next().is_some()
        };
        self.servers.usable().filter(takes).count() >= usize::from(replicas)
    }

    /// Has quarantines emptied. Whether there was anything in them.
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
