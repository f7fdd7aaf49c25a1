//! How much of a pack's open chunk files may refer to (chunk protocol, rule 21).
//!
//! Only an edit makes bytes of a pack reachable: copies and snapshots reuse ranges that an edit has named.
//! One high-water mark per open chunk therefore covers them all, and it is final once the pack has ended.

use super::chunks::{Chunk, Owner};
use crate::Catalog;
use cairn_core_types::id::{ChunkId, FileId};
use cairn_core_types::levels;
use cairn_core_types::message::{Edit, Edited};

impl Catalog {
    /// Starts the high-water mark of a tail that was just granted, if it belongs to a pack.
    pub(super) fn track_referenced_end(&mut self, id: ChunkId) {
        if self.rules.level >= levels::DURABILITY
            && let Some(chunk) = self.chunk(id).filter(|chunk| chunk.is_partially_referenced)
        {
            self.chunks.put(id, &Chunk { referenced_end: Some(0), ..chunk });
        }
    }

    /// Raises the high-water mark of a pack's tail to cover the edits that were applied.
    pub(super) fn raise_referenced_end(&mut self, pack: FileId, edits: &[Edit], results: &[Edited]) {
        let Some((id, _, start)) = self.tail(pack) else { return };
        let applied = edits.iter().zip(results).filter(|(_, result)| !matches!(result, Edited::Refused(_)));
        let pieces = applied.filter_map(|(edit, _)| edit.piece());
        let end =
            pieces.map(|piece| piece.at.saturating_add(piece.length.into()).saturating_sub(start)).max();
        if let Some(chunk) = self.chunk(id)
            && chunk.referenced_end.is_some()
            && chunk.referenced_end < end
        {
            self.chunks.put(id, &Chunk { referenced_end: end, ..chunk });
        }
    }

    /// Returns the pack, live or ended, whose open chunk this is.
    pub fn pack_of_tail(&self, id: ChunkId) -> Option<FileId> {
        match self.chunk(id).filter(|chunk| chunk.is_partially_referenced && chunk.open().is_some())?.owner {
            Owner::File(pack) => Some(pack),
            Owner::Upload(_) => None,
        }
    }

    /// Whether this is the open chunk of a pack that has ended, so that no further edit can refer to it.
    pub fn is_tail_of_ended_pack(&self, id: ChunkId) -> bool {
        self.pack_of_tail(id).is_some_and(|pack| !self.packs.contains(&pack))
    }

    /// Returns the length of an open chunk beyond which no byte can ever be read, if the catalog knows one.
    pub fn needed_length(&self, id: ChunkId) -> Option<u64> {
        // The log that a backup replaced may have had more edits.
        if !self.is_tail_of_ended_pack(id) || self.predates_accepted_backup(id) {
            return None;
        }
        let chunk = self.chunk(id)?;
        if chunk.refs == 0 && self.is_after_snapshots(id) { Some(0) } else { chunk.referenced_end }
    }
}
