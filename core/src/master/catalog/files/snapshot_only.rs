//! Chunks that no file refers to any more, and that snapshots may need: they stay in the table, without references.

use alloc::collections::BTreeMap;
use core::hash::{Hash, Hasher};
use serde::{Deserialize, Serialize};

use crate::id::ChunkId;

/// All of them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(in crate::master::catalog) struct SnapshotOnly {
    /// Chunks from this one on are in no snapshot.
    pub(in crate::master::catalog) before: ChunkId,
    /// Since which record nothing refers to them.
    pub(in crate::master::catalog) chunks: BTreeMap<ChunkId, u64>,
    /// The last of these records.
    pub(in crate::master::catalog) latest: u64,
    /// What they take on disks.
    pub(in crate::master::catalog) bytes: u64,
    /// How much of that files had parts of, which counts as dead in the table.
    pub(in crate::master::catalog) in_parts: u64,
    /// Counts changes of what files have of chunks, since this master's start.
    #[serde(skip)]
    pub(in crate::master::catalog) changes: u64,
    /// The number of the record that is being applied.
    #[serde(skip)]
    pub(in crate::master::catalog) now: u64,
}

/// But for what a checkpoint does not have.
impl Hash for SnapshotOnly {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.before, &self.chunks, self.latest, self.bytes, self.in_parts).hash(state);
    }
}
