//! Indexes sealed chunks by the repair or cleanup that they need. [`super::Locations`] maintains it.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Ordering;

use super::set::ChunkSet;
use cairn_core_types::id::{ChunkId, ServerId};
use cairn_core_types::invariant;

/// The state of a chunk relative to its replication target.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Health {
    /// Not sealed, or unknown.
    #[default]
    Unindexed,
    /// No server has a readable replica.
    Missing,
    /// Under-replicated, with this number of good replicas.
    Under(u8),
    /// At its target only if replicas on draining servers or read-only disks are counted.
    Moving,
    Fine,
    /// Over-replicated, even without replicas on draining servers or read-only disks.
    Over,
}

/// The states without a payload, encoded as their index. Higher bytes encode `Under`.
const PLAIN: [Health; 5] = [Health::Unindexed, Health::Missing, Health::Moving, Health::Fine, Health::Over];

impl Health {
    /// Returns whether some server can serve the chunk.
    pub(super) fn is_readable(self) -> bool {
        !matches!(self, Health::Unindexed | Health::Missing)
    }

    /// Returns the state of a chunk whose `count` replicas are all good, and count towards its `target`.
    pub(super) fn of_count(count: u8, target: u8) -> Health {
        match count.cmp(&target) {
            Ordering::Less => Health::Under(count),
            Ordering::Equal => Health::Fine,
            Ordering::Greater => Health::Over,
        }
    }

    pub(super) fn to_byte(self) -> u8 {
        match self {
            Health::Under(good) => good.saturating_add(PLAIN.len() as u8),
            health => PLAIN.iter().position(|plain| *plain == health).unwrap_or(0) as u8,
        }
    }

    pub(super) fn from_byte(byte: u8) -> Health {
        let under = || Health::Under(byte - PLAIN.len() as u8);
        PLAIN.get(usize::from(byte)).copied().unwrap_or_else(under)
    }
}

/// The repair priority of [`Health::Moving`] chunks, which come after all under-replicated chunks.
const MOVING_PRIORITY: u8 = u8::MAX;

/// The sets of chunks that need repair or cleanup.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Index {
    /// Under-replicated chunks, by their number of good replicas.
    under: BTreeMap<u8, ChunkSet>,
    moving: ChunkSet,
    /// Those of `moving` that reach their target only with replicas on read-only disks.
    on_read_only: ChunkSet,
    over: ChunkSet,
    needs_cleanup: ChunkSet,
    /// The number of readable chunks. All other sealed chunks are missing, so those need no index.
    readable: u64,
    /// The readable chunks of class `scratch`.
    scratch: ChunkSet,
    /// The draining servers, each with the chunks for which it is still needed.
    draining: BTreeMap<ServerId, ChunkSet>,
}

impl Index {
    /// Moves a chunk from state `old` to state `new`.
    pub(super) fn reclassify(&mut self, chunk: ChunkId, old: Health, new: Health) {
        invariant!(self.lists(chunk, old), "{chunk} is {old:?} in its row, but not in the index");
        if old == new {
            return;
        }
        match old {
            Health::Under(good) => {
                if let Some(chunks) = self.under.get_mut(&good) {
                    chunks.remove(chunk);
                    if chunks.is_empty() {
                        self.under.remove(&good);
                    }
                }
            }
            Health::Moving => self.moving.remove(chunk),
            Health::Over => self.over.remove(chunk),
            Health::Fine | Health::Unindexed | Health::Missing => {}
        }
        match new {
            Health::Under(good) => self.under.entry(good).or_default().insert(chunk),
            Health::Moving => self.moving.insert(chunk),
            Health::Over => self.over.insert(chunk),
            Health::Fine | Health::Unindexed | Health::Missing => {}
        }
        self.readable = self.readable + u64::from(new.is_readable()) - u64::from(old.is_readable());
    }

    fn lists(&self, chunk: ChunkId, health: Health) -> bool {
        match health {
            Health::Under(good) => self.under.get(&good).is_some_and(|chunks| chunks.contains(chunk)),
            Health::Moving => self.moving.contains(chunk),
            Health::Over => self.over.contains(chunk),
            Health::Fine | Health::Unindexed | Health::Missing => true,
        }
    }

    pub(super) fn set_needs_read_only(&mut self, chunk: ChunkId, needs: bool) {
        self.on_read_only.set(chunk, needs);
    }

    /// Returns the number of chunks that reach their target only with replicas on read-only disks.
    pub(crate) fn needing_read_only(&self) -> u64 {
        self.on_read_only.len()
    }

    /// Records whether a chunk is a readable `scratch` chunk.
    pub(super) fn set_scratch(&mut self, chunk: ChunkId, is_readable: bool) {
        self.scratch.set(chunk, is_readable);
    }

    /// Records whether a sealed chunk has replicas that are not good, or two on one server.
    pub(super) fn set_needs_cleanup(&mut self, chunk: ChunkId, needs_cleanup: bool) {
        self.needs_cleanup.set(chunk, needs_cleanup);
    }

    /// Records for each draining server whether this chunk still needs it.
    pub(super) fn set_needed(&mut self, chunk: ChunkId, health: Health, holds: impl Fn(ServerId) -> bool) {
        let needs = matches!(health, Health::Under(_) | Health::Moving);
        for (server, needed_for) in &mut self.draining {
            needed_for.set(chunk, needs && holds(*server));
        }
    }

    /// Starts or cancels the drain of a server. The caller must reindex the server's chunks.
    pub(super) fn set_draining(&mut self, server: ServerId, draining: bool) {
        if draining {
            self.draining.entry(server).or_default();
        } else {
            self.draining.remove(&server);
        }
    }

    pub(super) fn draining_servers(&self) -> Vec<ServerId> {
        self.draining.keys().copied().collect()
    }

    /// Returns whether a server is draining.
    pub(crate) fn is_draining(&self, server: ServerId) -> bool {
        self.draining.contains_key(&server)
    }

    /// Returns the number of readable sealed chunks that still need a draining server.
    pub(crate) fn needed_for(&self, server: ServerId) -> u64 {
        self.draining.get(&server).map_or(0, ChunkSet::len)
    }

    /// Returns whether a chunk needs a copy and has a readable source.
    pub(crate) fn needs_copy(&self, chunk: ChunkId) -> bool {
        self.under.values().chain([&self.moving]).any(|chunks| chunks.contains(chunk))
    }

    /// Returns the number of chunks that need a copy and have a readable source.
    pub(crate) fn to_copy(&self) -> u64 {
        self.under.values().chain([&self.moving]).map(ChunkSet::len).sum()
    }

    /// Returns the chunks that need a copy and have a readable source, most endangered first.
    pub(crate) fn endangered(&self) -> impl Iterator<Item = ChunkId> {
        self.endangered_from(0, ChunkId::MIN).map(|(_, chunk)| chunk)
    }

    /// Like `endangered`, but resumes after the position `after`.
    pub(crate) fn endangered_after(&self, after: (u8, ChunkId)) -> impl Iterator<Item = (u8, ChunkId)> {
        self.endangered_from(after.0, after.1).filter(move |position| *position > after)
    }

    fn endangered_from(&self, good: u8, first: ChunkId) -> impl Iterator<Item = (u8, ChunkId)> {
        let moving = (MOVING_PRIORITY, &self.moving);
        let sets = self.under.range(good..).map(|(good, chunks)| (*good, chunks)).chain([moving]);
        sets.flat_map(move |(priority, chunks)| {
            chunks
                .from(if priority == good { first } else { ChunkId::MIN })
                .map(move |chunk| (priority, chunk))
        })
    }

    /// Returns the over-replicated chunks after `after`.
    pub(crate) fn over_replicated_after(&self, after: Option<ChunkId>) -> impl Iterator<Item = ChunkId> {
        self.over.after(after)
    }

    /// Returns whether a chunk is over-replicated.
    pub(crate) fn is_over_replicated(&self, chunk: ChunkId) -> bool {
        self.over.contains(chunk)
    }

    /// Returns the sealed chunks after `after` that have replicas that are not good, or two on one server.
    pub(crate) fn needing_cleanup_after(&self, after: Option<ChunkId>) -> impl Iterator<Item = ChunkId> {
        self.needs_cleanup.after(after)
    }

    /// Returns whether a chunk has replicas that are not good, or two on one server.
    pub(crate) fn needs_replica_cleanup(&self, chunk: ChunkId) -> bool {
        self.needs_cleanup.contains(chunk)
    }

    /// Returns the numbers of under-replicated (including missing), missing, over-replicated and lost
    /// `scratch` chunks, given the totals of `sealed` and `scratch` chunks.
    pub(super) fn counts(&self, sealed: u64, scratch: u64) -> (u64, u64, u64, u64) {
        let lost = scratch.saturating_sub(self.scratch.len());
        let missing = sealed.saturating_sub(self.readable).saturating_sub(lost);
        let under: u64 = self.under.values().map(ChunkSet::len).sum();
        (under + missing, missing, self.over.len(), lost)
    }
}
