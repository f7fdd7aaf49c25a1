//! A compressed set of chunk ids: two bytes per id, or less where they are dense.

use core::hash::{Hash, Hasher};
use roaring::RoaringTreemap;

use cairn_core_types::id::ChunkId;

/// An ordered set of chunk ids.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ChunkSet(RoaringTreemap);

impl ChunkSet {
    pub(crate) fn insert(&mut self, chunk: ChunkId) {
        self.0.insert(chunk.0);
    }

    pub(crate) fn remove(&mut self, chunk: ChunkId) {
        self.0.remove(chunk.0);
    }

    pub(super) fn set(&mut self, chunk: ChunkId, is_in: bool) {
        if is_in { self.insert(chunk) } else { self.remove(chunk) }
    }

    pub(crate) fn contains(&self, chunk: ChunkId) -> bool {
        self.0.contains(chunk.0)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn len(&self) -> u64 {
        self.0.len()
    }

    /// Adds all chunks of `other`.
    pub(super) fn insert_all(&mut self, other: &ChunkSet) {
        self.0 |= &other.0;
    }

    /// Returns the chunks from `first` on.
    pub(crate) fn from(&self, first: ChunkId) -> impl Iterator<Item = ChunkId> {
        let mut chunks = self.0.iter();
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
        self.0.iter().for_each(|chunk| chunk.hash(state));
    }
}
