//! Finds the bytes that programs have changed in a mapped page.
//!
//! The kernel writes back whole pages. If two hosts change different parts of a page, each under its own
//! lock, the later one would undo the changes of the other. So the mount keeps copies of what the kernel has
//! read from such files, and stores only the differences.
//!
//! A copy holds the file's content as this host last knew it. Skipping a byte that equals its copy therefore
//! loses nothing.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec;
use alloc::vec::Vec;
use core::ops::Range;

use cairn_core_types::id::FileId;
use cairn_core_types::limits::Limit;

use super::calls::Step;
use super::{Resize, Write, WriteKind};

/// The size of a copy. Every page size is a multiple of it.
const BLOCK: usize = 4_096;
/// 64 MiB for all files. A page without a copy is stored whole.
const MAX_BLOCKS: usize = 16_384;
/// Once half of that is used, a file with this many copies has its dirty pages written back before any copy
/// is evicted.
const MIN_BLOCKS_TO_WRITE_BACK: usize = 1_024;
/// Each changed range becomes an extent. Beyond this number in a block, the closest ones are joined.
const MAX_RANGES_PER_BLOCK: usize = 64;
/// A read that overlaps more changes than this leaves no copies.
const MAX_RECENT_CHANGES: Limit<usize> = Limit::new("page_copies.recent_changes", 1_024, 1);

/// A point in the order of reads and changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(u64);

#[derive(Debug, Default)]
struct FileCopies {
    /// Each block with the moment at which the kernel got it.
    blocks: BTreeMap<u64, (Moment, Vec<u8>)>,
    /// The blocks that were changed last, and the moment since which that list is complete.
    changes: VecDeque<(Moment, Range<u64>)>,
    complete_since: Moment,
    /// The kernel may cache pages that have no copy.
    has_gaps: bool,
    is_being_written_back: bool,
}

/// The copies of all files.
#[derive(Debug, Default)]
pub struct PageCopies {
    files: BTreeMap<FileId, FileCopies>,
    blocks: usize,
    now: Moment,
}

fn blocks_of(bytes: &Range<u64>) -> Range<u64> {
    bytes.start / BLOCK as u64..bytes.end.max(bytes.start).div_ceil(BLOCK as u64)
}

/// Splits data into the parts in each block. Yields the block, the part's start within it, and its range
/// within the data.
fn parts(offset: u64, length: usize) -> impl Iterator<Item = (u64, usize, Range<usize>)> {
    let end = offset + length as u64;
    blocks_of(&(offset..end)).map(move |block| {
        let from = offset.max(block * BLOCK as u64);
        let to = end.min((block + 1) * BLOCK as u64);
        (block, (from % BLOCK as u64) as usize, (from - offset) as usize..(to - offset) as usize)
    })
}

/// Appends a range, and joins it to the last one if they are at most `gap` apart.
fn push_range(ranges: &mut Vec<Range<usize>>, range: Range<usize>, gap: usize) {
    match ranges.last_mut() {
        Some(last) if range.start - last.end <= gap => last.end = range.end,
        _ => ranges.push(range),
    }
}

fn differences(old: &[u8], new: &[u8]) -> Vec<Range<usize>> {
    let mut ranges = Vec::new();
    (0..new.len()).filter(|at| old[*at] != new[*at]).for_each(|at| push_range(&mut ranges, at..at + 1, 0));
    if ranges.len() > MAX_RANGES_PER_BLOCK {
        let mut gaps: Vec<usize> = ranges.windows(2).map(|pair| pair[1].start - pair[0].end).collect();
        gaps.sort_unstable();
        let gap = gaps[ranges.len() - MAX_RANGES_PER_BLOCK - 1];
        core::mem::take(&mut ranges).into_iter().for_each(|range| push_range(&mut ranges, range, gap));
    }
    ranges
}

impl PageCopies {
    /// Keeps copies of a file from now until its last handle is removed. Returns whether the kernel may cache
    /// pages without a copy, which the caller must invalidate.
    pub fn begin(&mut self, file: FileId) -> bool {
        let complete_since = self.advance();
        let new = || FileCopies { complete_since, has_gaps: true, ..FileCopies::default() };
        core::mem::take(&mut self.files.entry(file).or_insert_with(new).has_gaps)
    }

    /// Returns whether a file has copies.
    pub fn is_tracked(&self, file: FileId) -> bool {
        self.files.contains_key(&file)
    }

    /// Returns, once, whether a file's pages must be invalidated now, so that no dirty one outlasts its copy.
    pub fn take_due_write_back(&mut self, file: FileId) -> bool {
        let is_crowded = self.blocks > MAX_BLOCKS / 2;
        self.files.get_mut(&file).is_some_and(|copies| {
            is_crowded
                && copies.blocks.len() >= MIN_BLOCKS_TO_WRITE_BACK
                && !core::mem::replace(&mut copies.is_being_written_back, true)
        })
    }

    /// Keeps no more copies of a file.
    pub fn end(&mut self, file: FileId) {
        self.blocks -= self.files.remove(&file).map_or(0, |copies| copies.blocks.len());
    }

    /// Returns a moment after all earlier ones.
    pub fn advance(&mut self) -> Moment {
        self.now.0 += 1;
        self.now
    }

    /// Records the result of a read into the page cache that has begun at `began`, before the kernel gets it.
    /// The kernel pads a short read with zeros.
    pub fn on_read(&mut self, file: FileId, began: Moment, requested: Range<u64>, data: &[u8]) {
        if !self.files.contains_key(&file) {
            return;
        }
        for (block, _, part) in parts(requested.start, (requested.end - requested.start) as usize) {
            let bytes = data.get(part.start..part.end.min(data.len())).unwrap_or_default();
            let is_current = self.files.get(&file).is_some_and(|copies| {
                let mut later = copies.changes.iter().rev().take_while(|(at, _)| *at > began);
                began > copies.complete_since && !later.any(|(_, blocks)| blocks.contains(&block))
            });
            if part.len() >= BLOCK {
                if is_current {
                    self.insert(file, block, bytes);
                } else {
                    self.discard(file, block..block + 1);
                }
            }
        }
    }

    /// Records that the kernel has dropped the pages that it had of a range at `began`.
    pub fn on_invalidated(&mut self, file: FileId, began: Moment, bytes: Range<u64>) {
        self.remove(file, blocks_of(&bytes), began);
        self.files.entry(file).and_modify(|copies| copies.is_being_written_back = false);
    }

    /// Records a write that the mount has accepted into the buffer of a file with this stored length.
    pub(super) fn on_buffered(&mut self, file: FileId, write: &Write, data: &[u8], length: u64) {
        match write.offset {
            _ if write.kind == WriteKind::Mapped => {}
            Some(offset) => self.on_written(file, offset, data),
            None => self.on_changed(file, length..u64::MAX),
        }
    }

    /// Records that a synchronous edit of a file that had this length was applied. The kernel keeps the pages
    /// that a write or a hole covers in part.
    pub(super) fn on_edit_applied(&mut self, file: FileId, step: &Step, length: u64) {
        match step {
            Step::SendWrite(write, data) => self.on_buffered(file, write, data, length),
            Step::SendResize(Resize::Hole { offset, end, .. }, _) if self.is_tracked(file) => {
                let head_end = offset.next_multiple_of(BLOCK as u64).min(*end);
                let tail = (end - end % BLOCK as u64).max(head_end);
                self.on_written(file, *offset, &[0; BLOCK][..(head_end - offset) as usize]);
                self.on_written(file, tail, &[0; BLOCK][..(end - tail) as usize]);
                if head_end < tail {
                    self.on_changed(file, head_end..tail);
                }
            }
            _ => self.on_edit_failed(file, step, length),
        }
    }

    /// Records the end of any other synchronous edit. It may have been applied in part.
    pub(super) fn on_edit_failed(&mut self, file: FileId, step: &Step, length: u64) {
        let bytes = match step {
            Step::SendWrite(Write { offset: Some(offset), .. }, data) => *offset..offset + data.len() as u64,
            Step::SendWrite(..) => length..u64::MAX,
            Step::SendResize(Resize::To(end), _) => *end..u64::MAX,
            Step::SendResize(Resize::Hole { offset, end, .. }, _) => *offset..*end,
            _ => return,
        };
        self.on_changed(file, bytes);
    }

    fn on_changed(&mut self, file: FileId, bytes: Range<u64>) {
        self.record_change(file, blocks_of(&bytes));
        self.discard(file, blocks_of(&bytes));
    }

    /// Removes the copies of pages that the kernel may keep.
    fn discard(&mut self, file: FileId, blocks: Range<u64>) {
        self.remove(file, blocks, self.now);
        self.files.entry(file).and_modify(|copies| copies.has_gaps = true);
    }

    /// Records mapped pages that the kernel is writing back. Returns the ranges of the data that must be
    /// stored.
    pub fn on_written_back(&mut self, file: FileId, offset: u64, data: &[u8]) -> Vec<Range<usize>> {
        let ranges = self.changed_ranges(file, offset, data);
        self.on_written(file, offset, data);
        ranges
    }

    fn changed_ranges(&self, file: FileId, offset: u64, data: &[u8]) -> Vec<Range<usize>> {
        let Some(copies) = self.files.get(&file) else { return core::iter::once(0..data.len()).collect() };
        let mut ranges = Vec::new();
        for (block, start, part) in parts(offset, data.len()) {
            let Some((_, copy)) = copies.blocks.get(&block) else {
                push_range(&mut ranges, part, 0);
                continue;
            };
            for changed in differences(&copy[start..], &data[part.clone()]) {
                push_range(&mut ranges, part.start + changed.start..part.start + changed.end, 0);
            }
        }
        ranges
    }

    fn on_written(&mut self, file: FileId, offset: u64, data: &[u8]) {
        if !self.files.contains_key(&file) {
            return;
        }
        self.record_change(file, blocks_of(&(offset..offset + data.len() as u64)));
        for (block, start, part) in parts(offset, data.len()) {
            if part.len() == BLOCK {
                // The kernel caches such a page without reading it.
                self.insert(file, block, &data[part]);
            } else if let Some((_, copy)) =
                self.files.get_mut(&file).and_then(|copies| copies.blocks.get_mut(&block))
            {
                copy[start..start + part.len()].copy_from_slice(&data[part]);
            }
        }
    }

    fn record_change(&mut self, file: FileId, blocks: Range<u64>) {
        let now = self.advance();
        let Some(copies) = self.files.get_mut(&file) else { return };
        copies.changes.push_back((now, blocks));
        if copies.changes.len() > MAX_RECENT_CHANGES.get()
            && let Some((at, _)) = copies.changes.pop_front()
        {
            copies.complete_since = at;
        }
    }

    fn insert(&mut self, file: FileId, block: u64, bytes: &[u8]) {
        let now = self.advance();
        let Some(copies) = self.files.get_mut(&file) else { return };
        let mut copy = vec![0; BLOCK];
        copy[..bytes.len()].copy_from_slice(bytes);
        self.blocks += usize::from(copies.blocks.insert(block, (now, copy)).is_none());
        if self.blocks > MAX_BLOCKS
            && let Some(largest) = self.files.values_mut().max_by_key(|copies| copies.blocks.len())
        {
            // The older half goes, so that evictions are rare.
            let mut moments: Vec<Moment> = largest.blocks.values().map(|(at, _)| *at).collect();
            moments.sort_unstable();
            largest.blocks.retain(|_, (at, _)| *at > moments[moments.len() / 2]);
            self.blocks -= moments.len() - largest.blocks.len();
            largest.has_gaps = true;
        }
    }

    fn remove(&mut self, file: FileId, blocks: Range<u64>, until: Moment) {
        let Some(copies) = self.files.get_mut(&file) else { return };
        let old: Vec<u64> = copies
            .blocks
            .range(blocks)
            .filter(|(_, (at, _))| *at <= until)
            .map(|(block, _)| *block)
            .collect();
        self.blocks -= old.len();
        old.iter().for_each(|block| _ = copies.blocks.remove(block));
    }
}

#[cfg(test)]
mod tests {
    use cairn_core_types::time::UnixNs;

    use super::*;

    const FILE: FileId = FileId(1);

    fn after_read(data: &[u8]) -> PageCopies {
        let mut copies = PageCopies::default();
        copies.begin(FILE);
        let began = copies.advance();
        copies.on_read(FILE, began, 0..data.len().next_multiple_of(BLOCK) as u64, data);
        copies
    }

    fn changed(copies: &PageCopies, data: &[u8]) -> Vec<(usize, usize)> {
        copies.changed_ranges(FILE, 0, data).into_iter().map(|range| (range.start, range.end)).collect()
    }

    #[test]
    fn only_changed_bytes_and_pages_without_a_copy_are_stored() {
        let mut copies = after_read(&[1; 5_000]);
        let mut data = [[1; 5_000].as_slice(), &[0; 4_000]].concat();
        data[4_095..4_098].fill(2);
        data[6_000] = 2;
        assert_eq!(changed(&copies, &data), [(4_095, 4_098), (6_000, 6_001), (8_192, 9_000)]);
        copies.on_written(FILE, 7, &[3]);
        assert_eq!(changed(&copies, &[1; 100]), [(7, 8)], "a mapping restores what a write has changed");
        copies.on_changed(FILE, 50..u64::MAX);
        assert_eq!(changed(&copies, &[1; 100]), [(0, 100)]);
    }

    #[test]
    fn read_that_overlaps_a_write_leaves_no_copy() {
        let mut copies = after_read(&[1; 2 * BLOCK]);
        let began = copies.advance();
        copies.on_written(FILE, 7, &[3]);
        copies.on_read(FILE, began, 0..8_192, &[1; 2 * BLOCK]);
        assert_eq!(changed(&copies, &[1; 2 * BLOCK]), [(0, BLOCK)]);
    }

    #[test]
    fn invalidation_keeps_the_copy_of_a_page_that_was_read_again() {
        let mut copies = after_read(&[1; 2 * BLOCK]);
        let began = copies.advance();
        copies.on_read(FILE, began, 0..4_096, &[1; BLOCK]);
        copies.on_invalidated(FILE, began, 0..u64::MAX);
        assert_eq!(changed(&copies, &[1; 2 * BLOCK]), [(BLOCK, 2 * BLOCK)]);
    }

    #[test]
    fn synchronous_writes_and_holes_update_the_copies_of_pages_that_stay_cached() {
        let mut copies = after_read(&[1; 2 * BLOCK]);
        let write = Write { offset: Some(7), modified: UnixNs::EPOCH, kind: WriteKind::Durable };
        copies.on_edit_applied(FILE, &Step::SendWrite(write, vec![3].into()), 8_192);
        let hole = Resize::Hole { offset: 4_000, end: 4_100, may_extend: false };
        copies.on_edit_applied(FILE, &Step::SendResize(hole, UnixNs::EPOCH), 8_192);
        assert_eq!(changed(&copies, &[1; 2 * BLOCK]), [(7, 8), (4_000, 4_100)]);
        assert!(!copies.begin(FILE));
        copies.on_edit_failed(FILE, &Step::SendWrite(write, vec![4].into()), 8_192);
        assert!(copies.begin(FILE), "the next lock invalidates the page that has lost its copy");
    }

    #[test]
    fn write_back_is_due_once_before_copies_are_evicted() {
        let mut copies = after_read(&[0; BLOCK]);
        (1..MAX_BLOCKS as u64 / 2).for_each(|block| copies.insert(FILE, block, &[]));
        assert!(!copies.take_due_write_back(FILE));
        copies.insert(FILE, MAX_BLOCKS as u64, &[]);
        assert_eq!([(); 2].map(|()| copies.take_due_write_back(FILE)), [true, false]);
        let began = copies.advance();
        copies.on_invalidated(FILE, began, 0..u64::MAX);
        assert_eq!(copies.blocks, 0);
    }

    #[test]
    fn ranges_and_memory_are_bounded() {
        let data: Vec<u8> =
            (0..BLOCK).map(|at| u8::from(at % 4 == 0 && !(2_000..2_008).contains(&at))).collect();
        let mut copies = after_read(&[0; BLOCK]);
        assert_eq!(changed(&copies, &data), [(0, 1_997), (2_008, 4_093)]);
        (1..=MAX_BLOCKS as u64).for_each(|block| copies.insert(FILE, block, &[]));
        assert_eq!((copies.blocks, copies.files[&FILE].blocks.len()), (MAX_BLOCKS / 2, MAX_BLOCKS / 2));
        assert!(copies.begin(FILE), "the next lock invalidates the evicted pages");
    }
}
