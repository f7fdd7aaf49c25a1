//! Which sealed chunks need something, by what it is: an index that [`super::Locations`] keeps.

use alloc::collections::BTreeMap;

use super::set::ChunkSet;
use crate::id::{ChunkId, ServerId};

/// How a chunk stands against its goal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Health {
    /// Not sealed, or unknown.
    #[default]
    Unindexed,
    /// Nobody can serve it.
    Missing,
    /// So many good replicas are fewer than its goal.
    Under(u8),
    /// At its goal, but only while servers that are to go are there.
    Moving,
    Fine,
    /// Above its goal, and not only because of servers that are to go.
    Over,
}

/// Classes without a number, as bytes; those below their goal follow.
const PLAIN: [Health; 5] = [Health::Unindexed, Health::Missing, Health::Moving, Health::Fine, Health::Over];

impl Health {
    /// Whether somebody can serve the chunk.
    pub(super) fn is_readable(self) -> bool {
        !matches!(self, Health::Unindexed | Health::Missing)
    }

    pub(super) fn to_byte(self) -> u8 {
        match self {
            Health::Under(good) => good.saturating_add(PLAIN.len() as u8),
            class => PLAIN.iter().position(|plain| *plain == class).unwrap_or(0) as u8,
        }
    }

    pub(super) fn from_byte(byte: u8) -> Health {
        let under = || Health::Under(byte - PLAIN.len() as u8);
        PLAIN.get(usize::from(byte)).copied().unwrap_or_else(under)
    }
}

/// Chunks below their goal come first, those of servers that are to go last.
const LAST: u8 = u8::MAX;

/// The index.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::master) struct Index {
    /// By how many good replicas they have.
    under: BTreeMap<u8, ChunkSet>,
    moving: ChunkSet,
    over: ChunkSet,
    untidy: ChunkSet,
    /// Chunks that somebody can serve. All other sealed ones are missing, which needs no index.
    readable: u64,
    /// Those of them that are in memory alone.
    scratch: ChunkSet,
    /// Servers that are to go, each with the chunks for which it is still needed.
    draining: BTreeMap<ServerId, ChunkSet>,
}

impl Index {
    /// Files a chunk under another class.
    pub(super) fn file(&mut self, chunk: ChunkId, old: Health, new: Health) {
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

    /// Notes whether somebody can serve a chunk that is to be in memory alone.
    pub(super) fn set_scratch(&mut self, chunk: ChunkId, is_there: bool) {
        self.scratch.set(chunk, is_there);
    }

    /// Notes whether a sealed chunk has replicas that are not good, or two on one server.
    pub(super) fn set_untidy(&mut self, chunk: ChunkId, untidy: bool) {
        self.untidy.set(chunk, untidy);
    }

    /// Notes for each server that is to go whether a chunk needs it still.
    pub(super) fn set_needed(&mut self, chunk: ChunkId, class: Health, holds: impl Fn(ServerId) -> bool) {
        let needs = matches!(class, Health::Under(_) | Health::Moving);
        for (server, needed_for) in &mut self.draining {
            needed_for.set(chunk, needs && holds(*server));
        }
    }

    /// A server is to go, or to stay after all. What it has must be looked at again.
    pub(super) fn set_draining(&mut self, server: ServerId, draining: bool) {
        if draining {
            self.draining.entry(server).or_default();
        } else {
            self.draining.remove(&server);
        }
    }

    /// Whether a server is to go.
    pub(in crate::master) fn is_draining(&self, server: ServerId) -> bool {
        self.draining.contains_key(&server)
    }

    /// For how many sealed chunks that somebody can serve a server that is to go is still needed.
    pub(in crate::master) fn needed_for(&self, server: ServerId) -> u64 {
        self.draining.get(&server).map_or(0, ChunkSet::len)
    }

    /// How many chunks can be copied and need it.
    pub(in crate::master) fn to_copy(&self) -> u64 {
        self.under.values().chain([&self.moving]).map(ChunkSet::len).sum()
    }

    /// Chunks that can be copied and need it, most endangered first.
    pub(in crate::master) fn endangered(&self) -> impl Iterator<Item = ChunkId> {
        self.endangered_from(0, ChunkId(0)).map(|(_, chunk)| chunk)
    }

    /// The same after a place in that order.
    pub(in crate::master) fn endangered_after(
        &self,
        after: (u8, ChunkId),
    ) -> impl Iterator<Item = (u8, ChunkId)> {
        self.endangered_from(after.0, after.1).filter(move |place| *place > after)
    }

    fn endangered_from(&self, good: u8, first: ChunkId) -> impl Iterator<Item = (u8, ChunkId)> {
        let moving = (LAST, &self.moving);
        let classes = self.under.range(good..).map(|(good, chunks)| (*good, chunks)).chain([moving]);
        classes.flat_map(move |(class, chunks)| {
            chunks.from(if class == good { first } else { ChunkId(0) }).map(move |chunk| (class, chunk))
        })
    }

    /// Chunks above their goal, after `after`.
    pub(in crate::master) fn crowded_after(&self, after: ChunkId) -> impl Iterator<Item = ChunkId> {
        self.over.after(after)
    }

    /// Whether a chunk is above its goal.
    pub(in crate::master) fn is_crowded(&self, chunk: ChunkId) -> bool {
        self.over.contains(chunk)
    }

    /// Sealed chunks with replicas that are not good, or with two on one server, after `after`.
    pub(in crate::master) fn untidy_after(&self, after: ChunkId) -> impl Iterator<Item = ChunkId> {
        self.untidy.after(after)
    }

    /// Whether a chunk is one of them.
    pub(super) fn is_untidy(&self, chunk: ChunkId) -> bool {
        self.untidy.contains(chunk)
    }

    /// Of `sealed` chunks, those with fewer good replicas than their goal, the missing ones included; missing; above their goal; and lost, of
    /// `scratch` ones that were in memory alone.
    pub(super) fn counts(&self, sealed: u64, scratch: u64) -> (u64, u64, u64, u64) {
        let lost = scratch.saturating_sub(self.scratch.len());
        let missing = sealed.saturating_sub(self.readable).saturating_sub(lost);
        let under: u64 = self.under.values().map(ChunkSet::len).sum();
        (under + missing, missing, self.over.len(), lost)
    }
}
