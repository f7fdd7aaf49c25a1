//! Turns the chunks that were incomplete in an accepted backup into strays, which the master never deletes.
//! The discarded, longer log may have stored acknowledged data in them.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use crate::{Catalog, Event};
use cairn_core_types::id::{ChunkId, FileId};
use cairn_core_types::levels;

/// The incomplete chunks that were released between the start of a master and the next allocation of a chunk
/// id.
///
/// A master that reaches no chunkserver cannot tell that its directory is outdated, and may end uploads and
/// packs that the longer log completed. An allocation needs chunkservers, so it shows that they follow this
/// log.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(crate) struct UnconfirmedReleases {
    /// The next chunk id at that start.
    next_chunk: Option<ChunkId>,
    chunks: BTreeSet<ChunkId>,
}

impl Catalog {
    fn is_unconfirmed(&self) -> bool {
        self.unconfirmed.next_chunk == Some(self.chunks.next())
    }

    /// Starts recording releases, unless nothing has confirmed the log since an earlier start.
    pub(crate) fn track_unconfirmed_releases(&mut self) {
        if self.rules.level >= levels::DURABILITY && !self.is_unconfirmed() {
            self.unconfirmed =
                UnconfirmedReleases { next_chunk: Some(self.chunks.next()), chunks: BTreeSet::new() };
        }
    }

    /// Records the release of an incomplete chunk, in case this log is later accepted as a backup.
    pub(crate) fn record_release(&mut self, chunk: ChunkId) {
        if self.is_unconfirmed() {
            self.unconfirmed.chunks.insert(chunk);
        }
    }

    /// Records the release of the unused chunks of a pack that is ending.
    pub(crate) fn record_pack_release(&mut self, pack: FileId) {
        if self.is_unconfirmed() {
            let unused = self.unused_chunks_of(pack);
            self.unconfirmed.chunks.extend(unused);
        }
    }

    /// Returns the released chunks that accepting this log must disown.
    pub(crate) fn take_unconfirmed_releases(&mut self) -> BTreeSet<ChunkId> {
        let is_unconfirmed = self.is_unconfirmed();
        let releases = core::mem::take(&mut self.unconfirmed);
        if is_unconfirmed { releases.chunks } else { BTreeSet::new() }
    }

    /// Disowns a chunk that an upload or an empty tail has just released, if it predates the accepted backup.
    pub(crate) fn disown_released(&mut self, chunk: ChunkId, events: &mut Vec<Event>) {
        self.record_release(chunk);
        // A newer snapshot makes the chunk snapshot-only, but can need it only if it belongs to a pack.
        let is_unneeded = self.chunk(chunk).is_some_and(|entry| !entry.is_partially_referenced);
        if is_unneeded && self.rules.level >= levels::BACKUP_RECOVERY && self.predates_accepted_backup(chunk)
        {
            self.commit_free_snapshot_only(&[chunk], self.applied, events);
        }
        if self.chunk(chunk).is_none() {
            self.chunks.disown(chunk);
        }
    }

    /// Disowns the chunks of a live pack to which no file refers yet.
    pub(crate) fn disown_unused_chunks_of(&mut self, pack: FileId) {
        self.unused_chunks_of(pack).into_iter().for_each(|chunk| self.chunks.disown(chunk));
    }

    fn unused_chunks_of(&self, pack: FileId) -> Vec<ChunkId> {
        if self.rules.level < levels::BACKUP_RECOVERY {
            return Vec::new();
        }
        let node = self.namespace.existing_node(pack);
        let Some(file) = node.file() else { return Vec::new() };
        // The pack itself refers to all bytes of its sealed chunks, and to none of its tail.
        let sealed =
            self.namespace.extents.from(pack, file, 0).map(|(.., extent)| (extent.chunk, extent.length));
        sealed
            .chain(self.tails.chunk(pack).map(|tail| (tail, 0)))
            .filter(|(chunk, bytes)| self.chunk(*chunk).is_some_and(|entry| entry.refs == u64::from(*bytes)))
            .map(|(chunk, _)| chunk)
            .collect()
    }
}
