//! Tombstones: a chunk version that was fenced before it was opened here must never be opened (chunk
//! protocol, rule 3).

use alloc::collections::BTreeMap;
use core::ops::Deref;

use cairn_core_types::id::{ChunkId, ChunkVersion, SessionId};

/// A chunk version that was fenced while absent, and so must not be opened (rule 3).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Tombstone {
    pub(crate) version: ChunkVersion,
    pub(crate) session: SessionId,
    /// The volume whose journal records the tombstone.
    pub(crate) volume: u16,
    /// Whether that record has been synced.
    pub(crate) is_durable: bool,
}

/// Chunk versions that were fenced while absent.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Tombstones {
    all: BTreeMap<ChunkId, Tombstone>,
}

impl Deref for Tombstones {
    type Target = BTreeMap<ChunkId, Tombstone>;

    fn deref(&self) -> &Self::Target {
        &self.all
    }
}

impl Tombstones {
    pub(crate) fn insert(&mut self, chunk: ChunkId, tombstone: Tombstone) {
        self.all.insert(chunk, tombstone);
    }

    /// Records that the journal has the tombstone of this version. Returns whether there is one.
    pub(crate) fn mark_durable(&mut self, chunk: ChunkId, version: ChunkVersion) -> bool {
        let Some(tombstone) = self.all.get_mut(&chunk).filter(|t| t.version == version) else { return false };
        tombstone.is_durable = true;
        true
    }

    /// Removes a volume's tombstones of other sessions. Without an open session, all of them stay.
    pub(crate) fn expire(&mut self, volume: u16, session: Option<SessionId>) {
        self.all.retain(|_, t| t.volume != volume || session.is_none_or(|id| id == t.session));
    }
}
