//! Finds the bytes that programs have changed in a mapped page.
//!
//! The kernel writes back whole pages. If two hosts change different parts of a page, each under its own
//! lock, the later one would undo the changes of the other. So the mount keeps copies of what the kernel has
//! read from such files, and stores only the differences.
//!
//! A copy holds what the kernel's page would hold if no program had changed it through a mapping. Skipping a
//! byte that equals its copy therefore loses nothing. While programs change only what they have locked, no
//! byte outside of this mount's locks is stored.

mod locked_ranges;
#[cfg(test)]
mod tests;

use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::ops::Range;
use serde::{Deserialize, Serialize};

use cairn_core_types::id::FileId;

use self::locked_ranges::LockedRanges;
use super::calls::Step;
use super::{Resize, Write, WriteKind};
use crate::Owner;

/// The size of a copy. Every page size is a multiple of it.
const BLOCK: usize = 4_096;
/// The largest page size. The kernel writes back all blocks of a page together.
const MAX_PAGE: u64 = 65_536;
/// 64 MiB for all files.
const MAX_BLOCKS: usize = 16_384;
/// An eviction visits all copies, so it makes room for many.
const EVICTED_BLOCKS: usize = MAX_BLOCKS / 8;
/// Once half of the memory is used, a file with this many new copies has its dirty pages written back.
const MIN_BLOCKS_TO_WRITE_BACK: usize = 1_024;
/// Each changed range becomes an extent. Beyond this number in a block, ranges are joined where possible.
const MAX_RANGES_PER_BLOCK: usize = 64;

/// A point in the order of reads and invalidations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(u64);

/// How much depends on a block's copy, from the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Need {
    /// Its page lies within a lock, so no other host changes it.
    Locked,
    /// Only a change outside of the locks can make its page dirty.
    Unlocked,
    /// A lock begins or ends in its page, if pages are larger than blocks.
    NearEdge,
    /// A lock begins or ends in it.
    Edge,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct BlockCopy {
    /// When the kernel got the page.
    #[serde(skip)]
    since: Moment,
    bytes: Vec<u8>,
    /// One bit for each byte that a failed write may have changed, or empty. Those count as changed.
    unknown: Vec<u8>,
}

impl BlockCopy {
    fn differs(&self, at: usize, byte: u8) -> bool {
        self.bytes[at] != byte || self.unknown.get(at / 8).is_some_and(|bits| bits & (1 << (at % 8)) != 0)
    }

    fn set(&mut self, start: usize, data: &[u8]) {
        self.bytes[start..start + data.len()].copy_from_slice(data);
        if !self.unknown.is_empty() {
            (start..start + data.len()).for_each(|at| self.unknown[at / 8] &= !(1 << (at % 8)));
        }
    }

    fn forget(&mut self, bytes: Range<usize>) {
        self.unknown.resize(BLOCK / 8, 0);
        bytes.for_each(|at| self.unknown[at / 8] |= 1 << (at % 8));
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct FileCopies {
    blocks: BTreeMap<u64, BlockCopy>,
    /// The kernel may cache pages without a copy that it got up to this moment.
    #[serde(skip)]
    gaps_until: Option<Moment>,
    /// A copy at or near the edge of a lock was evicted.
    has_lost_edges: bool,
    /// The number of copies that were made since the last invalidation.
    #[serde(skip)]
    added: usize,
    #[serde(skip)]
    is_being_written_back: bool,
}

/// The copies of all files.
#[derive(Debug, Default)]
pub struct PageCopies {
    files: BTreeMap<FileId, FileCopies>,
    pub(crate) locked: LockedRanges,
    blocks: usize,
    now: Moment,
}

/// The copies and the locked ranges, in the form in which a successor receives them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SavedPages {
    files: BTreeMap<FileId, FileCopies>,
    locked: LockedRanges,
}

impl SavedPages {
    pub(crate) fn is_empty(&self) -> bool {
        self.files.is_empty() && self.locked.is_empty()
    }
}

fn blocks_of(bytes: &Range<u64>) -> Range<u64> {
    bytes.start / BLOCK as u64..bytes.end.max(bytes.start).div_ceil(BLOCK as u64)
}

fn bytes_of(block: u64) -> Range<u64> {
    block * BLOCK as u64..(block + 1) * BLOCK as u64
}

/// Splits data into the parts in each block. Yields the block, the part's start within it, and its range
/// within the data.
fn parts(offset: u64, length: usize) -> impl Iterator<Item = (u64, usize, Range<usize>)> {
    let end = offset + length as u64;
    blocks_of(&(offset..end)).map(move |block| {
        let from = offset.max(bytes_of(block).start);
        let to = end.min(bytes_of(block).end);
        (block, (from % BLOCK as u64) as usize, (from - offset) as usize..(to - offset) as usize)
    })
}

/// Joins the ascending ranges that are adjacent, or whose gap `may_fill` accepts.
fn join(
    ranges: impl IntoIterator<Item = Range<usize>>,
    may_fill: impl Fn(Range<usize>) -> bool,
) -> Vec<Range<usize>> {
    let mut joined: Vec<Range<usize>> = Vec::new();
    for range in ranges {
        match joined.last_mut() {
            Some(last) if last.end == range.start || may_fill(last.end..range.start) => last.end = range.end,
            _ => joined.push(range),
        }
    }
    joined
}

fn need_of(locked: &LockedRanges, file: FileId, block: u64) -> Need {
    let bytes = bytes_of(block);
    let page_start = bytes.start - bytes.start % MAX_PAGE;
    let page = page_start..page_start + MAX_PAGE;
    if !locked.touches(file, &page) {
        Need::Unlocked
    } else if locked.covers(file, &page) {
        Need::Locked
    } else if locked.touches(file, &bytes) && !locked.covers(file, &bytes) {
        Need::Edge
    } else {
        Need::NearEdge
    }
}

impl PageCopies {
    /// Keeps copies of a file from now until its last handle is removed.
    pub fn begin(&mut self, file: FileId) {
        let gaps_until = Some(self.advance());
        self.files.entry(file).or_insert_with(|| FileCopies { gaps_until, ..FileCopies::default() });
    }

    /// Returns whether a file has copies.
    pub fn is_tracked(&self, file: FileId) -> bool {
        self.files.contains_key(&file)
    }

    /// Returns whether the kernel may cache pages of such a file that have no copy. They must be invalidated
    /// before a lock gets an edge in them.
    pub fn has_gaps(&self, file: FileId) -> bool {
        self.files.get(&file).is_some_and(|copies| copies.gaps_until.is_some())
    }

    /// Returns, once, whether a file's pages should be invalidated now, so that those which were changed
    /// outside of the locks do not outlast their copies.
    pub fn take_due_write_back(&mut self, file: FileId) -> bool {
        let is_crowded = self.blocks > MAX_BLOCKS / 2;
        self.files.get_mut(&file).is_some_and(|copies| {
            is_crowded
                && copies.added >= MIN_BLOCKS_TO_WRITE_BACK
                && !core::mem::replace(&mut copies.is_being_written_back, true)
        })
    }

    /// Keeps no more copies of a file.
    pub fn end(&mut self, file: FileId) {
        self.blocks -= self.files.remove(&file).map_or(0, |copies| copies.blocks.len());
    }

    /// Returns the state for a successor. A program can change a page at any time during a handover.
    pub fn save(&self) -> SavedPages {
        SavedPages { files: self.files.clone(), locked: self.locked.clone() }
    }

    pub(super) fn restore(saved: SavedPages, has_locks: impl Fn(Owner) -> bool) -> PageCopies {
        let SavedPages { mut files, mut locked } = saved;
        locked.retain(has_locks);
        files.values_mut().for_each(|copies| copies.gaps_until = Some(Moment::default()));
        let blocks = files.values().map(|copies| copies.blocks.len()).sum();
        PageCopies { files, locked, blocks, now: Moment::default() }
    }

    /// Returns a moment after all earlier ones.
    pub fn advance(&mut self) -> Moment {
        self.now.0 += 1;
        self.now
    }

    /// Records the result of a read into the page cache, before the kernel gets it. The kernel pads a short
    /// read with zeros.
    pub fn on_read(&mut self, file: FileId, requested: Range<u64>, data: &[u8]) {
        if !self.is_tracked(file) {
            return;
        }
        for (block, start, part) in parts(requested.start, (requested.end - requested.start) as usize) {
            let bytes = data.get(part.start..part.end.min(data.len())).unwrap_or_default();
            if part.len() == BLOCK {
                self.insert(file, block, bytes);
            } else if let Some(copy) = self.copy_mut(file, block) {
                copy.set(start, bytes);
            }
        }
    }

    /// Records that the kernel has dropped the pages that it had of a range at `began`.
    pub fn on_invalidated(&mut self, file: FileId, began: Moment, bytes: Range<u64>) {
        let Some(copies) = self.files.get_mut(&file) else { return };
        // Older kernels do not wait for the pages that they had already begun to write back.
        let is_unused = |block: &u64, copy: &mut BlockCopy| {
            copy.since <= began && need_of(&self.locked, file, *block) < Need::NearEdge
        };
        self.blocks -= copies.blocks.extract_if(blocks_of(&bytes), is_unused).count();
        if bytes == (0..u64::MAX) {
            if copies.gaps_until.take_if(|until| *until <= began).is_some() {
                copies.has_lost_edges = false;
            }
            copies.added = 0;
            copies.is_being_written_back = false;
        }
    }

    /// Records a write that the mount has accepted. An append does not change the kernel's pages.
    pub(super) fn on_buffered(&mut self, file: FileId, write: &Write, data: &[u8]) {
        if let Some(offset) = write.offset.filter(|_| write.kind != WriteKind::Mapped) {
            self.on_written(file, offset, data);
        }
    }

    /// Records that a synchronous edit was applied. The kernel keeps the pages that it covers in part.
    pub(super) fn on_edit_applied(&mut self, file: FileId, step: &Step) {
        let zeroed = match step {
            Step::SendWrite(write, data) => return self.on_buffered(file, write, data),
            Step::SendResize(Resize::To(end), _) => *end..u64::MAX,
            Step::SendResize(Resize::Hole { offset, end, .. }, _) => *offset..*end,
            _ => return,
        };
        let Some(copies) = self.files.get_mut(&file) else { return };
        for (block, copy) in copies.blocks.range_mut(blocks_of(&zeroed)) {
            let bytes = bytes_of(*block);
            let from = zeroed.start.max(bytes.start);
            let length = zeroed.end.min(bytes.end).saturating_sub(from) as usize;
            copy.set((from - bytes.start) as usize, &[0; BLOCK][..length]);
        }
    }

    /// Records that a synchronous edit has failed. A write may have changed the pages and the file anyway.
    pub(super) fn on_edit_failed(&mut self, file: FileId, step: &Step) {
        let Step::SendWrite(Write { offset: Some(offset), .. }, data) = step else { return };
        for (block, start, part) in parts(*offset, data.len()) {
            if let Some(copy) = self.copy_mut(file, block) {
                copy.forget(start..start + part.len());
            }
        }
    }

    /// Records data that a `write` has put into the kernel's pages.
    pub fn on_written(&mut self, file: FileId, offset: u64, data: &[u8]) {
        if !self.is_tracked(file) {
            return;
        }
        for (block, start, part) in parts(offset, data.len()) {
            if part.len() == BLOCK {
                // The kernel caches such a page without reading it.
                self.insert(file, block, &data[part]);
            } else if let Some(copy) = self.copy_mut(file, block) {
                copy.set(start, &data[part]);
            }
        }
    }

    /// Records mapped pages that the kernel is writing back. Returns the ranges of the data that must be
    /// stored, or `None` if the changes cannot be told from bytes that another host may have locked.
    pub fn on_written_back(&mut self, file: FileId, offset: u64, data: &[u8]) -> Option<Vec<Range<usize>>> {
        let Some(copies) = self.files.get(&file) else {
            return Some(core::iter::once(0..data.len()).collect());
        };
        let mut ranges = Vec::new();
        for (block, start, part) in parts(offset, data.len()) {
            if let Some(copy) = copies.blocks.get(&block) {
                let changed = part.clone().filter(|at| copy.differs(start + at - part.start, data[*at]));
                ranges.extend(self.limit_ranges(file, offset, join(changed.map(|at| at..at + 1), |_| false)));
            } else if copies.has_lost_edges
                && need_of(&self.locked, file, block) >= Need::NearEdge
                && !self.locked.covers(file, &bytes_of(block))
            {
                return None;
            } else {
                ranges.push(part);
            }
        }
        for (block, start, part) in parts(offset, data.len()) {
            if let Some(copy) = self.copy_mut(file, block) {
                copy.set(start, &data[part]);
            }
        }
        Some(join(ranges, |_| false))
    }

    /// Joins the changed ranges of a block if they are too many. They count from `offset`.
    fn limit_ranges(&self, file: FileId, offset: u64, ranges: Vec<Range<usize>>) -> Vec<Range<usize>> {
        if ranges.len() <= MAX_RANGES_PER_BLOCK {
            return ranges;
        }
        let with_ends = |gap: &Range<usize>| offset + gap.start as u64 - 1..offset + gap.end as u64 + 1;
        let ranges = join(ranges, |gap| self.locked.is_current(file, &with_ends(&gap)));
        // A program that fills an array without locking it would otherwise run out of extents.
        let is_unlocked = |gap: &Range<usize>| !self.locked.touches(file, &with_ends(gap));
        let gaps = ranges.windows(2).map(|pair| pair[0].end..pair[1].start);
        let mut lengths: Vec<usize> = gaps.filter(is_unlocked).map(|gap| gap.len()).collect();
        lengths.sort_unstable();
        let longest = lengths.len().checked_sub(MAX_RANGES_PER_BLOCK).map_or(0, |index| lengths[index]);
        join(ranges, |gap| gap.len() <= longest && is_unlocked(&gap))
    }

    fn copy_mut(&mut self, file: FileId, block: u64) -> Option<&mut BlockCopy> {
        self.files.get_mut(&file)?.blocks.get_mut(&block)
    }

    fn insert(&mut self, file: FileId, block: u64, bytes: &[u8]) {
        let since = self.advance();
        let Some(copies) = self.files.get_mut(&file) else { return };
        let mut copy = BlockCopy { since, bytes: vec![0; BLOCK], unknown: Vec::new() };
        copy.set(0, bytes);
        copies.added += 1;
        self.blocks += usize::from(copies.blocks.insert(block, copy).is_none());
        if self.blocks > MAX_BLOCKS {
            self.evict();
        }
    }

    /// Removes the least needed copies, beginning with the oldest ones of the largest file.
    fn evict(&mut self) {
        let mut order = Vec::with_capacity(self.blocks);
        for (file, copies) in &self.files {
            let size = Reverse(copies.blocks.len());
            for (block, copy) in &copies.blocks {
                order.push((need_of(&self.locked, *file, *block), size, copy.since, *file, *block));
            }
        }
        order.sort_unstable();
        for (need, _, _, file, block) in order.into_iter().take(EVICTED_BLOCKS) {
            let Some(copies) = self.files.get_mut(&file) else { continue };
            copies.blocks.remove(&block);
            copies.gaps_until = Some(self.now);
            copies.has_lost_edges |= need >= Need::NearEdge;
            self.blocks -= 1;
        }
    }
}
