//! A compressed set of chunk ids: two bytes per id, or less where they are dense.

use core::hash::{Hash, Hasher};
use roaring::RoaringTreemap;

use cairn_core_types::id::ChunkId;

/// An ordered set of chunk ids.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ChunkSet {
    ids: RoaringTreemap,
    /// The bitmap would compute this by visiting all its containers.
    len: u64,
}

impl ChunkSet {
    pub(crate) fn insert(&mut self, chunk: ChunkId) {
        self.len += u64::from(self.ids.insert(chunk.0));
    }

    pub(crate) fn remove(&mut self, chunk: ChunkId) {
        self.len -= u64::from(self.ids.remove(chunk.0));
    }

    pub(super) fn set(&mut self, chunk: ChunkId, is_in: bool) {
        if is_in { self.insert(chunk) } else { self.remove(chunk) }
    }

    pub(crate) fn contains(&self, chunk: ChunkId) -> bool {
        self.ids.contains(chunk.0)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn len(&self) -> u64 {
        self.len
    }

    /// Returns the number of chunks before `end`.
    pub(super) fn count_before(&self, end: ChunkId) -> u64 {
        end.0.checked_sub(1).map_or(0, |last| self.ids.rank(last))
    }

    /// Adds all chunks of `other`.
    pub(crate) fn insert_all(&mut self, other: &ChunkSet) {
        self.ids |= &other.ids;
        self.len = self.ids.len();
    }

    /// Returns the chunks from `first` on.
    pub(crate) fn from(&self, first: ChunkId) -> impl Iterator<Item = ChunkId> {
        let mut chunks = self.ids.iter();
        chunks.advance_to(first.0);
        chunks.map(ChunkId)
    }

    /// Returns the chunks after `chunk`.
    pub(super) fn after(&self, chunk: Option<ChunkId>) -> impl Iterator<Item = ChunkId> {
        self.from(chunk.unwrap_or(ChunkId::MIN)).filter(move |found| Some(*found) != chunk)
    }
}

impl Hash for ChunkSet {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.len().hash(state);
        self.ids.iter().for_each(|chunk| chunk.hash(state));
    }
}
