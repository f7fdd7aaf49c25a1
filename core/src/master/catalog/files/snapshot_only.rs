//! Snapshot-only chunks: no file refers to them, but a snapshot may need them. They stay in the chunk table
//! without references until garbage collection frees them.

use alloc::collections::BTreeMap;
use core::hash::{Hash, Hasher};
use serde::{Deserialize, Serialize};

use crate::id::ChunkId;

/// The set of snapshot-only chunks.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(in crate::master::catalog) struct SnapshotOnly {
    /// Chunks from this id on are in no snapshot.
    pub(in crate::master::catalog) before: ChunkId,
    /// For each chunk, the index of the record that removed its last reference.
    pub(in crate::master::catalog) chunks: BTreeMap<ChunkId, u64>,
    /// The index of the latest record that may have made a chunk collectable.
    pub(in crate::master::catalog) latest: u64,
    /// The disk space of these chunks.
    pub(in crate::master::catalog) bytes: u64,
    /// The share of `bytes` in partially referenced chunks, which the chunk table also counts as dead.
    pub(in crate::master::catalog) in_parts: u64,
    /// Counts updates of partially referenced chunks since this master started.
    #[serde(skip)]
    pub(in crate::master::catalog) changes: u64,
    /// The index of the record that is being applied.
    #[serde(skip)]
    pub(in crate::master::catalog) now: u64,
}

/// Omits the fields that a checkpoint does not store.
impl Hash for SnapshotOnly {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.before, &self.chunks, self.latest, self.bytes, self.in_parts).hash(state);
    }
}
