//! A bounded LRU cache of extent locations.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use super::LOCATE_BYTES;
use cairn_core_types::id::FileId;
use cairn_core_types::limits::Limit;
use cairn_core_types::message::{ExtentPlan, FilePlan};

/// How many bytes the first request for the locations of contents that this client has just edited covers.
const FIRST_LOOKAHEAD_BYTES: Limit<u64> = Limit::new("reader.first_lookahead_bytes", 16 << 10, 512);
/// The number of such contents that are remembered.
const MAX_EDITED: Limit<usize> = Limit::new("reader.edited_contents", 1_024, 1);

/// A content id and the file offset at which an extent starts. The bytes under one id never change, but
/// entries can still become outdated: compaction moves extents, and a file may have grown differently after
/// the cluster was restored from a backup.
type Key = (FileId, u64);

#[derive(Debug)]
pub(crate) struct LocationCache {
    capacity: usize,
    entries: BTreeMap<Key, (Arc<ExtentPlan>, u64)>,

    by_last_use: BTreeMap<u64, Key>,
    clock: u64,
    /// The latest content ids that edits of this client have produced, each with the length of its next
    /// request.
    edited: BTreeMap<FileId, u64>,
}

impl LocationCache {
    pub(super) fn new(capacity: u32) -> LocationCache {
        let capacity = (capacity as usize).max(1);
        let (entries, by_last_use, edited) = Default::default();
        LocationCache { capacity, entries, by_last_use, clock: 0, edited }
    }

    /// Records that an edit of this client has produced a content id. The next edit will probably replace it
    /// before most of its locations are used.
    pub(crate) fn on_edited(&mut self, content: FileId) {
        self.edited.entry(content).or_insert(FIRST_LOOKAHEAD_BYTES.get());
        if self.edited.len() > MAX_EDITED.get() {
            self.edited.pop_first();
        }
    }

    /// Returns for how many bytes to request locations. For freshly edited contents that doubles with each
    /// request, so a few random reads locate little, and a scan needs few requests.
    pub(crate) fn next_lookahead(&mut self, content: FileId) -> u64 {
        let Some(bytes) = self.edited.get_mut(&content) else { return LOCATE_BYTES };
        core::mem::replace(bytes, (*bytes * 2).min(LOCATE_BYTES))
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns the extent that contains byte `offset` of `file`.
    pub(super) fn lookup(&mut self, file: FileId, offset: u64) -> Option<Arc<ExtentPlan>> {
        let (key, (extent, last_use)) = self.entries.range_mut((file, 0)..=(file, offset)).next_back()?;
        if offset >= extent.file_offset + extent.length {
            return None;
        }
        self.by_last_use.remove(last_use);
        self.clock += 1;
        *last_use = self.clock;
        self.by_last_use.insert(self.clock, *key);
        Some(extent.clone())
    }

    /// Caches a plan. If it has more extents than fit, keeps the first ones, because those were requested.
    pub(crate) fn insert(&mut self, plan: FilePlan) {
        let new_extents: Vec<ExtentPlan> =
            plan.extents.into_iter().filter(|extent| extent.length > 0).take(self.capacity).collect();
        if let (Some(first), Some(last)) = (new_extents.first(), new_extents.last()) {
            self.forget_within(plan.file, first.file_offset..last.file_offset + last.length);
        }
        for extent in new_extents.into_iter().rev() {
            let key = (plan.file, extent.file_offset);
            self.clock += 1;
            self.entries.insert(key, (Arc::new(extent), self.clock));
            self.by_last_use.insert(self.clock, key);
        }
        while self.entries.len() > self.capacity {
            let Some((_, oldest)) = self.by_last_use.pop_first() else { break };
            self.entries.remove(&oldest);
        }
    }

    /// Removes all extents that overlap a range.
    fn forget_within(&mut self, file: FileId, range: Range<u64>) {
        let preceding = self.entries.range((file, 0)..(file, range.end)).rev();
        let overlaps =
            |(_, (extent, _)): &(_, &(Arc<ExtentPlan>, _))| extent.file_offset + extent.length > range.start;
        let old: Vec<u64> = preceding.take_while(overlaps).map(|((_, at), _)| *at).collect();
        old.into_iter().for_each(|at| self.forget(file, at));
    }

    /// Removes the extent that starts at `file_offset`, for example because its replicas could not be read.
    pub(super) fn forget(&mut self, file: FileId, file_offset: u64) {
        if let Some((_, last_use)) = self.entries.remove(&(file, file_offset)) {
            self.by_last_use.remove(&last_use);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_core_types::id::{ChunkId, ChunkVersion};
    use cairn_core_types::message::SealedChunk;
    use proptest::prelude::*;

    fn plan(file: u64, first: u32, count: u32) -> FilePlan {
        let extents = (first..first + count)
            .map(|index| ExtentPlan {
                index,
                file_offset: u64::from(index) * 10,
                chunk_offset: 0,
                length: 10,
                chunk: SealedChunk {
                    chunk: ChunkId(u64::from(index)),
                    version: ChunkVersion(2),
                    length: 10,
                    crc: 0,
                },
                replicas: Vec::new(),
                group: None,
                corrupt: 0,
                is_hole: false,
                decode: None,
            })
            .collect();
        FilePlan { file: FileId(file), length: 1_000, extents, tail: None }
    }

    #[test]
    fn inserting_a_plan_evicts_overlapping_extents() {
        let mut cache = LocationCache::new(9);
        let part = |file_offset, length, chunk| {
            let mut plan = plan(7, 0, 1);
            let extent = &mut plan.extents[0];
            extent.file_offset = file_offset;
            extent.length = length;
            extent.chunk.chunk = ChunkId(chunk);
            plan
        };
        for (at, chunk) in [(0, 1), (10, 2), (20, 3), (30, 4)] {
            cache.insert(part(at, 10, chunk));
        }
        cache.insert(part(5, 18, 9));
        let found = [0, 4, 5, 22, 23, 29, 30]
            .map(|at| cache.lookup(FileId(7), at).map(|extent| extent.chunk.chunk.0));
        assert_eq!(found, [None, None, Some(9), Some(9), None, None, Some(4)]);
        assert_eq!((cache.len(), cache.by_last_use.len()), (2, 2));
    }

    #[test]
    fn lookahead_of_edited_contents_starts_small_and_doubles_up_to_the_usual_one() {
        let mut cache = LocationCache::new(9);
        (1..=MAX_EDITED.get() as u64 + 1).for_each(|content| cache.on_edited(FileId(content)));
        assert_eq!(cache.next_lookahead(FileId(1)), LOCATE_BYTES, "the oldest is forgotten");
        let lengths: Vec<u64> = (0..100).map(|_| cache.next_lookahead(FileId(2))).collect();
        assert_eq!([lengths[0], lengths[1], lengths[99]], [16 << 10, 32 << 10, LOCATE_BYTES]);
        assert_eq!(cache.next_lookahead(FileId(3)), 16 << 10);
    }

    proptest! {
        #[test]
        fn cache_matches_an_lru_list_model(
            capacity in 1_u32..6,
            steps in proptest::collection::vec((0_u8..3, 0_u64..2, 0_u32..8, 1_u32..4), 1..100),
        ) {
            let mut cache = LocationCache::new(capacity);
            let mut model: Vec<(u64, u32)> = Vec::new();
            for (step, file, index, count) in steps {
                match step {
                    0 => {
                        cache.insert(plan(file, index, count));
                        for i in (index..index + count.min(capacity)).rev() {
                            model.retain(|entry| *entry != (file, i));
                            model.push((file, i));
                        }
                        while model.len() > capacity as usize {
                            model.remove(0);
                        }
                    }
                    1 => {
                        let offset = u64::from(index) * 10 + u64::from(count);
                        let found = cache.lookup(FileId(file), offset).map(|extent| extent.index);
                        let expected = model.iter().position(|entry| *entry == (file, index));
                        prop_assert_eq!(found, expected.map(|_| index));
                        if let Some(at) = expected {
                            let entry = model.remove(at);
                            model.push(entry);
                        }
                    }
                    _ => {
                        cache.forget(FileId(file), u64::from(index) * 10);
                        model.retain(|entry| *entry != (file, index));
                    }
                }
                prop_assert_eq!(cache.len(), model.len());
            }
        }
    }
}
