//! Which replicas have changed since the last block report. A directory scan must not judge a replica that
//! changed while it ran.

use alloc::collections::BTreeMap;

use cairn_core_types::id::ChunkId;

/// Counts changes of replicas. `changed_at` has the last change of each chunk since the last report.
#[derive(Clone, Debug, Default)]
pub(crate) struct Changes {
    count: u64,
    changed_at: BTreeMap<ChunkId, u64>,
}

impl Changes {
    /// Records that a replica changed, so that a running scan does not check it.
    pub(crate) fn touch(&mut self, chunk: ChunkId) {
        self.count += 1;
        self.changed_at.insert(chunk, self.count);
    }

    /// The number of the latest change.
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// The number of a chunk's latest change.
    pub(crate) fn last_of(&self, chunk: ChunkId) -> Option<u64> {
        self.changed_at.get(&chunk).copied()
    }

    /// Each changed chunk with the number of its latest change.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (ChunkId, u64)> {
        self.changed_at.iter().map(|(chunk, at)| (*chunk, *at))
    }

    /// Returns the number of chunks that changed since the last report.
    pub(crate) fn len(&self) -> usize {
        self.changed_at.len()
    }

    /// Forgets the changes up to and including number `change`.
    pub(crate) fn forget_until(&mut self, change: u64) {
        self.changed_at.retain(|_, at| *at > change);
    }
}
