//! Snapshot-only chunks: no file refers to them, but a snapshot may need them. They stay in the chunk table
//! without references until garbage collection frees them.

use alloc::collections::BTreeMap;
use core::hash::{Hash, Hasher};
use serde::{Deserialize, Serialize};

use cairn_core_types::id::ChunkId;

/// The set of snapshot-only chunks.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct SnapshotOnly {
    /// Chunks from this id on are in no snapshot.
    pub(crate) before: ChunkId,
    /// For each chunk, the index of the record that removed its last reference.
    pub(crate) chunks: BTreeMap<ChunkId, u64>,
    /// The index of the latest record that may have made a chunk collectable.
    pub(crate) latest: u64,
    /// The disk space of these chunks.
    pub(crate) bytes: u64,
    /// The share of `bytes` in partially referenced chunks, which the chunk table also counts as dead.
    pub(crate) in_parts: u64,
    /// Counts updates of partially referenced chunks since this master started.
    #[serde(skip)]
    pub(crate) changes: u64,
    /// The index of the record that is being applied.
    #[serde(skip)]
    pub(crate) now: u64,
}

/// Omits the fields that a checkpoint does not store.
impl Hash for SnapshotOnly {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.before, &self.chunks, self.latest, self.bytes, self.in_parts).hash(state);
    }
}
