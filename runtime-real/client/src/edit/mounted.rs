//! The use of a [`File`] as a mount's reader. A mount writes through [`cairn_core_mount::write_path`]
//! instead.

use bytes::Bytes;
use cairn_core_mount::write_path::Stored;
use cairn_core_types::id::FileId;

use super::{File, STATUS_TTL};
use crate::{Cluster, Result};

#[doc(hidden)]
impl Cluster {
    /// Caches data that a mount has just stored.
    pub fn cache_written(&self, stored: &Stored) {
        let (before, content) = stored.contents;
        self.recent().stored(&stored.writer.user, before, content, stored.offset, &stored.edits);
    }
}

#[doc(hidden)]
impl File {
    /// Enables read-ahead.
    pub fn mounted(self) -> File {
        self.state().is_mounted = true;
        self
    }

    /// Records a stored content id and length, so that no later read returns an earlier version.
    pub fn observe(&self, version: (FileId, u64)) {
        let mut state = self.state();
        state.stored = state.stored.max(version);
    }

    /// Like [`File::read_at`], but uses the cache of recent writes.
    pub async fn read_cached(&self, offset: u64, length: usize) -> Result<Bytes> {
        match self.recall(offset, length) {
            Some(stored) => Ok(stored),
            None => self.read_stored(offset, length).await,
        }
    }

    /// Returns the stored bytes from the cache, if this mount wrote them recently.
    pub fn recall(&self, offset: u64, length: usize) -> Option<Bytes> {
        let (content, end) =
            Some(self.state()).filter(|state| state.refreshed_at.elapsed() < STATUS_TTL)?.stored;
        let range = offset..end.min(offset.saturating_add(length as u64));
        self.cluster.recent().read(&self.cluster.identity().user, content, range)
    }
}
