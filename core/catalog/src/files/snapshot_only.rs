//! Snapshot-only chunks: no file refers to them, but a snapshot may need them. They stay in the chunk table
//! without references until garbage collection frees them.

use alloc::vec::Vec;
use core::hash::{Hash, Hasher};
use serde::Deserialize;

use crate::reclaim::Disposal;
use crate::record::Record;
use crate::shared_map::SharedMap;
use crate::{Catalog, Event};
use cairn_core_types::id::ChunkId;

/// The set of snapshot-only chunks.
#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct SnapshotOnly {
    /// Chunks from this id on are in no snapshot.
    pub(crate) before: ChunkId,
    /// For each chunk, the index of the record that removed its last reference.
    pub(crate) chunks: SharedMap<ChunkId, u64>,
    /// The index of the latest record that may have made a chunk collectable.
    pub(crate) latest: u64,
    /// The disk space of these chunks.
    pub(crate) bytes: u64,
    /// The share of `bytes` in partially referenced chunks, which the chunk table also counts as dead.
    pub(crate) dead_bytes: u64,
    /// Counts updates of partially referenced chunks since this master started.
    #[serde(skip)]
    pub(crate) changes: u64,
    /// The index of the record that is being applied.
    #[serde(skip)]
    pub(crate) now: u64,
}

impl SnapshotOnly {
    pub(crate) fn write(&self, record: &mut Record) {
        let SnapshotOnly { before, chunks, latest, bytes, dead_bytes, changes: _, now: _ } = self;
        record.value(before);
        record.table(chunks);
        record.value(&(latest, bytes, dead_bytes));
    }
}

/// Omits the fields that a checkpoint does not store.
impl Hash for SnapshotOnly {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.before, &self.chunks, self.latest, self.bytes, self.dead_bytes).hash(state);
    }
}

impl Catalog {
    /// Iterates over the snapshot-only chunks, each with the index of the record that removed its last
    /// reference.
    pub fn snapshot_only_chunks(&self) -> impl Iterator<Item = (ChunkId, u64)> + '_ {
        self.chunks.snapshot_only.chunks.iter().map(|(chunk, since)| (*chunk, *since))
    }

    pub fn is_snapshot_only(&self, chunk: ChunkId) -> bool {
        self.chunks.snapshot_only.chunks.contains_key(&chunk)
    }

    /// Returns a value that changes whenever a partially referenced chunk is updated.
    pub fn partial_chunks_version(&self) -> u64 {
        self.chunks.snapshot_only.changes
    }

    /// Whether a chunk is too new to be in any snapshot.
    pub fn is_after_snapshots(&self, chunk: ChunkId) -> bool {
        chunk >= self.chunks.snapshot_only.before
    }

    /// Returns the disk space of the snapshot-only chunks.
    pub fn snapshot_only_bytes(&self) -> u64 {
        self.chunks.snapshot_only.bytes
    }

    /// Applies [`Change::FreeSnapshotChunks`](crate::command::Change::FreeKept). A garbage collection pass
    /// that began at record `since` found `chunks` in no snapshot.
    pub(crate) fn commit_free_snapshot_only(
        &mut self,
        chunks: &[ChunkId],
        since: u64,
        events: &mut Vec<Event>,
    ) {
        let freed: Vec<ChunkId> =
            chunks.iter().copied().filter(|chunk| self.chunks.free_snapshot_only(*chunk, since)).collect();
        self.retire_chunks(freed, Disposal::AfterQuarantine, events);
    }
}
