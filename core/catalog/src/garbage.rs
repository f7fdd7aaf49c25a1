//! What the catalog knows about data that takes space although no user can restore it.

use serde::{Deserialize, Serialize};

use super::Catalog;
use super::files::chunks::PartialChunk;
use super::read::REMOTE_OPEN_TTL_MS;
use crate::command::MAX_PURGED;
use cairn_core_types::id::{FileId, TrashId};
use cairn_core_types::time::UnixMs;

/// The restorable data that leaders have deleted because the cluster was full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct EarlyDeletions {
    pub trash_entries: u64,
    pub snapshots: u64,
    pub last: Option<UnixMs>,
}

impl EarlyDeletions {
    pub(super) fn count(&mut self, trash_entries: u64, snapshots: u64, at: UnixMs) {
        self.trash_entries = self.trash_entries.saturating_add(trash_entries);
        self.snapshots = self.snapshots.saturating_add(snapshots);
        self.last = Some(at);
    }
}

impl Catalog {
    pub fn early_deletions(&self) -> EarlyDeletions {
        self.early_deletions
    }

    pub fn last_trash_entry(&self) -> TrashId {
        self.trash.last()
    }

    /// Returns the disk space of the moved extents that are retained for backups.
    pub fn retained_bytes(&self) -> u64 {
        self.trash.retained().bytes
    }

    /// Iterates over the hidden trash entries of those extents, oldest first, with their disk space.
    pub fn retained(&self) -> impl DoubleEndedIterator<Item = (TrashId, u64)> + ExactSizeIterator {
        self.trash.retained().entries.iter().map(|(entry, bytes)| (*entry, *bytes))
    }

    /// Whether a trash entry up to `last` has been purged and is not freed yet.
    pub fn is_purging(&self, last: TrashId) -> bool {
        self.trash.by_expiry().next().is_some_and(|(expires, entry)| expires == UnixMs(0) && entry <= last)
    }

    /// Whether an expired trash entry, an ended pack or a file that a mount has just unlinked still holds
    /// data.
    pub fn has_expiring_data(&self, now: UnixMs) -> bool {
        let now = self.trash.time(now);
        let expiring =
            self.trash.by_expiry().take_while(|(at, _)| at.0 <= now.0.saturating_add(REMOTE_OPEN_TTL_MS));
        expiring.take(MAX_PURGED).filter_map(|(_, entry)| self.trash.entry(entry)).any(|deleted| {
            let file = self.namespace.node(self.namespace.link_target(deleted.node));
            (deleted.expires <= now || deleted.is_unlinked())
                && file.is_some_and(|node| node.weight().bytes > 0)
                && !self.is_unsealed_pack(deleted.node)
        })
    }

    /// Iterates over the sealed chunks of a live pack, as their dead bytes and their length. The pack's bytes
    /// from `edited_end` on are waiting for their edits, and are not dead.
    pub fn dead_in_pack(&self, pack: FileId, edited_end: u64) -> impl Iterator<Item = (u64, u64)> {
        let file = self.namespace.node(pack).and_then(|node| node.file().cloned());
        let extents = file.map(|file| self.namespace.extents.from(pack, &file, 0)).into_iter().flatten();
        extents.filter_map(move |(_, start, extent)| {
            let PartialChunk { refs, length, .. } = PartialChunk::of(&self.chunks.chunks, extent.chunk)?;
            // The pack itself refers to the whole chunk.
            let live = refs.saturating_sub(length);
            Some((edited_end.saturating_sub(start).min(length).saturating_sub(live), length))
        })
    }
}
