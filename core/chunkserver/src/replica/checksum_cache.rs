//! An LRU cache of the block checksums of sealed replicas.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use cairn_core_types::id::ChunkId;
use cairn_core_types::limits::Limit;

/// The capacity in checksums: 16 MiB of memory, which covers 256 GiB of chunks.
const MAX_CACHED_BLOCKS: Limit<usize> = Limit::new("checksum_cache.blocks", 4 * 1024 * 1024, 1);

/// The cached checksum tables, by chunk.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChecksumCache {
    entries: BTreeMap<ChunkId, (u64, Arc<Vec<u32>>)>,
    order: BTreeMap<u64, ChunkId>,
    clock: u64,
    blocks: usize,
}

impl ChecksumCache {
    pub(crate) fn put(&mut self, chunk: ChunkId, checksums: Vec<u32>) {
        self.forget(chunk);
        self.clock += 1;
        self.blocks += checksums.len() + 1;
        self.entries.insert(chunk, (self.clock, Arc::new(checksums)));
        self.order.insert(self.clock, chunk);
        // The caller looks up the new table next, so that one stays whatever its size.
        while self.blocks > MAX_CACHED_BLOCKS.get() && self.order.len() > 1 {
            let Some((_, oldest)) = self.order.pop_first() else { break };
            if let Some((_, checksums)) = self.entries.remove(&oldest) {
                self.blocks -= checksums.len() + 1;
            }
        }
    }

    pub(crate) fn lookup(&mut self, chunk: ChunkId) -> Option<Arc<Vec<u32>>> {
        let (stamp, checksums) = self.entries.get_mut(&chunk)?;
        self.order.remove(stamp);
        self.clock += 1;
        *stamp = self.clock;
        self.order.insert(self.clock, chunk);
        Some(checksums.clone())
    }

    /// Returns the number of chunks in the cache.
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn forget(&mut self, chunk: ChunkId) {
        if let Some((stamp, checksums)) = self.entries.remove(&chunk) {
            self.order.remove(&stamp);
            self.blocks -= checksums.len() + 1;
        }
    }
}

/// Hashes the order of use but not the timestamps, which do not affect behavior.
impl Hash for ChecksumCache {
    fn hash<H: Hasher>(&self, state: &mut H) {
        for chunk in self.order.values() {
            (chunk, self.entries.get(chunk).map(|(_, checksums)| checksums)).hash(state);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    #[test]
    fn full_cache_evicts_the_lru_table() {
        let mut checksum_cache = ChecksumCache::default();
        let third = MAX_CACHED_BLOCKS.get() / 3;
        for chunk in 1..=2 {
            checksum_cache.put(ChunkId(chunk), vec![0; third]);
        }
        assert!(checksum_cache.lookup(ChunkId(1)).is_some());
        checksum_cache.put(ChunkId(3), vec![0; third]);
        checksum_cache.put(ChunkId(4), vec![0; 16]);
        assert!(checksum_cache.lookup(ChunkId(2)).is_none());
        assert!(checksum_cache.lookup(ChunkId(1)).is_some());
        assert!(checksum_cache.blocks <= MAX_CACHED_BLOCKS.get());
        for chunk in 1..=4 {
            checksum_cache.forget(ChunkId(chunk));
        }
        assert_eq!((checksum_cache.blocks, checksum_cache.order.len()), (0, 0));
    }
}
