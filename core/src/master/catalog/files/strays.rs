//! Turns the chunks that were incomplete in an accepted backup into strays, which the master never deletes.
//! The discarded, longer log may have stored acknowledged data in them.

use alloc::vec::Vec;

use crate::id::{ChunkId, FileId};
use crate::master::catalog::{Catalog, Event};
use crate::master::levels;

impl Catalog {
    /// Disowns a chunk that an upload or an empty tail has just released, if it predates the accepted backup.
    pub(in crate::master::catalog) fn disown_released(&mut self, chunk: ChunkId, events: &mut Vec<Event>) {
        // A newer snapshot makes the chunk snapshot-only, but can need it only if it belongs to a pack.
        let is_unneeded = self.chunk(chunk).is_some_and(|entry| !entry.in_parts);
        if is_unneeded && self.rules.level >= levels::SAFETY && self.predates_accepted_backup(chunk) {
            self.commit_free_snapshot_only(&[chunk], self.applied, events);
        }
        if self.chunk(chunk).is_none() {
            self.chunks.disown(chunk);
        }
    }

    /// Disowns the chunks of a live pack to which no file refers yet.
    pub(in crate::master::catalog) fn disown_unused_chunks_of(&mut self, pack: FileId) {
        let node = self.namespace.known(pack);
        let Some(file) = node.file().filter(|_| self.rules.level >= levels::SAFETY) else { return };
        // The pack itself refers to all bytes of its sealed chunks, and to none of its tail.
        let sealed =
            self.namespace.extents.from(pack, file, 0).map(|(.., extent)| (extent.chunk, extent.length));
        let own: Vec<(ChunkId, u32)> = sealed.chain(self.tails.chunk(pack).map(|tail| (tail, 0))).collect();
        for (chunk, bytes) in own {
            if self.chunk(chunk).is_some_and(|entry| entry.refs == u64::from(bytes)) {
                self.chunks.disown(chunk);
            }
        }
    }
}
