//! File contents, represented as lists of extents.

use alloc::vec::Vec;
use core::ops::Range;

use super::holes;
use crate::tree::Tree;
use crate::tree::number::{self, put_each, put_key, take, take_key};
use cairn_core_types::id::{ChunkId, FileId};
use cairn_core_types::message::StorageOptions;
use cairn_core_types::payload;

/// A range of a chunk. Chunks hold at most 1 GiB, so 32 bits suffice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Extent {
    pub(crate) chunk: ChunkId,
    pub(crate) offset: u32,
    pub(crate) length: u32,
    /// The bytes are zeros that stand for a hole in a sparse file.
    pub(crate) is_hole: bool,
    /// The number of bytes of the file that the extent covers. It exceeds `length` only in a hole, which then
    /// repeats the range.
    pub(crate) span: u64,
}

impl Extent {
    /// Returns an extent that holds data.
    pub(crate) fn new(chunk: ChunkId, offset: u32, length: u32) -> Extent {
        Extent { chunk, offset, length, is_hole: false, span: length.into() }
    }

    /// Returns a hole of `span` bytes that repeats this range, which holds zeros.
    pub(crate) fn as_hole(self, span: u64) -> Extent {
        Extent { length: span.min(self.length.into()) as u32, is_hole: true, span, ..self }
    }

    /// Whether the extent is a hole that is longer than its range.
    pub(crate) fn repeats(self) -> bool {
        self.span > self.length.into()
    }

    /// Returns the same range of the chunk as data.
    pub(crate) fn as_data(self) -> Extent {
        Extent::new(self.chunk, self.offset, self.length)
    }

    fn hole_bytes(self) -> u64 {
        if self.is_hole { self.span } else { 0 }
    }
}

/// The contents of a file.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct File {
    pub(crate) length: u64,
    pub(crate) crc: u32,
    pub(crate) options: StorageOptions,
    /// The replica count and quorum that the file was created with, if a class has changed them. They are
    /// part of the node so that snapshots keep them.
    pub(crate) original: Option<[u8; 2]>,
    pub(crate) extents: u32,
    /// The chunk and offset of a file with a single extent, which is the common case. Other files, and one
    /// whose extent repeats, have one row per extent in [`Extents`].
    pub(crate) inline: Option<(ChunkId, u32)>,
    /// The content id, if the file was overwritten. Otherwise the file's own id serves as its content id.
    pub(crate) content: Option<FileId>,
    /// The file's checksum is unknown.
    pub(crate) is_crc_unknown: bool,
    /// The total length of the extents that are holes.
    pub(crate) holes: u64,
}

impl File {
    /// Returns an empty file.
    pub(crate) fn new(options: StorageOptions) -> File {
        File {
            length: 0,
            crc: 0,
            options,
            original: None,
            extents: 0,
            inline: None,
            content: None,
            is_crc_unknown: false,
            holes: 0,
        }
    }

    /// Returns the extent of a single-extent file.
    pub(crate) fn inline_extent(&self) -> Option<Extent> {
        self.inline.map(|(chunk, offset)| Extent {
            chunk,
            offset,
            length: self.length as u32,
            is_hole: self.holes > 0,
            span: self.length,
        })
    }

    /// Extends the file's checksum by `length` appended bytes, whose checksum is `crc` if known.
    pub(crate) fn extend_crc(&mut self, crc: Option<u32>, length: u64) {
        self.is_crc_unknown |= crc.is_none();
        self.crc = if self.is_crc_unknown { 0 } else { payload::combine(self.crc, crc.unwrap_or(0), length) };
    }
}

/// A new file, and the extents that are to be added to it.
pub(crate) struct Contents {
    pub(crate) file: File,
    pub(crate) extents: Vec<Extent>,
}

/// A byte range of a file, and the extents that take its place.
pub(crate) struct Replacement<'a> {
    /// Starts within the file or at its end.
    pub(crate) range: Range<u64>,
    pub(crate) extents: &'a [Extent],
    pub(crate) merging: Merging,
}

/// Which adjacent extents become one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Merging {
    Never,
    /// Those that are contiguous in their chunk.
    Contiguous,
    /// Also any holes.
    Holes,
}

/// The references to chunks that a [`Replacement`] changes, apart from those of its new extents.
#[derive(Debug, Default)]
pub(crate) struct ReferenceChanges {
    /// Holes that were split or merged. They must be counted before the others are released.
    pub(crate) added: Vec<Extent>,
    /// Their chunks become partially referenced.
    pub(crate) removed: Vec<Extent>,
}

/// The extents of files that have more than one, keyed by file and offset.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Extents {
    pub(crate) rows: Tree,
}

/// Returns the key of a row of [`Extents`].
pub(crate) fn key(file: FileId, offset: u64) -> Vec<u8> {
    let mut key = number::key(file.0);
    put_key(&mut key, offset);
    key
}

/// Decodes a row into file, file offset, index and extent.
fn read(mut key: &[u8], mut row: &[u8]) -> Option<(FileId, u64, u32, Extent)> {
    let file = FileId(take_key(&mut key)?);
    let start = take_key(&mut key)?;
    let index = take(&mut row)? as u32;
    let chunk = ChunkId(take(&mut row)?);
    let range = Extent::new(chunk, take(&mut row)? as u32, take(&mut row)? as u32);
    let extent = match row.split_first() {
        None => range,
        Some((_, [])) => range.as_hole(range.span),
        Some((_, mut span)) => range.as_hole(take(&mut span)?),
    };
    Some((file, start, index, extent))
}

/// Decodes a row of [`Extents`] into file, file offset and extent.
pub(crate) fn extent_of_row(key: &[u8], row: &[u8]) -> Option<(FileId, u64, Extent)> {
    read(key, row).map(|(file, start, _, extent)| (file, start, extent))
}

/// Returns a row of [`Extents`] with `old` replaced by `new`, or `None` if it does not hold `old`.
pub(crate) fn row_after_move(key: &[u8], row: &[u8], old: Extent, new: Extent) -> Option<Vec<u8>> {
    let (_, _, index, extent) = read(key, row)?;
    (extent.as_data() == old).then(|| write(index, Extent { chunk: new.chunk, offset: new.offset, ..extent }))
}

fn write(index: u32, extent: Extent) -> Vec<u8> {
    let Extent { chunk, offset, length, is_hole, span } = extent;
    let mut row = Vec::with_capacity(24);
    put_each(&mut row, [index.into(), chunk.0, offset.into(), length.into()]);
    row.extend(is_hole.then_some(1));
    put_each(&mut row, extent.repeats().then_some(span));
    row
}

impl Extents {
    /// Returns the extent that starts exactly at `offset`, if it has a row.
    pub(crate) fn at(&self, file: FileId, offset: u64) -> Option<Extent> {
        let key = key(file, offset);
        read(&key, self.rows.get(&key)?).map(|(.., extent)| extent)
    }

    /// The extents from the one that holds byte `offset` on: `(index, file offset, extent)`.
    pub(crate) fn from(
        &self,
        id: FileId,
        file: &File,
        offset: u64,
    ) -> impl Iterator<Item = (u32, u64, Extent)> + use<'_> {
        let inline = file.inline_extent().filter(|_| offset < file.length).map(|extent| (0, 0, extent));
        let has_rows = file.extents > 0 && file.inline.is_none();
        inline.into_iter().chain(has_rows.then(|| self.rows_from(id, offset)).into_iter().flatten())
    }

    fn rows_from(&self, id: FileId, offset: u64) -> impl Iterator<Item = (u32, u64, Extent)> + '_ {
        // The extent that contains the offset starts at or before it.
        let start = self.rows.before(&key(id, offset.saturating_add(1)));
        let mut rows = self.rows.from(&start.map_or_else(|| key(id, 0), |(start, _)| start));
        let next = move || loop {
            let (key, row) = rows.next()?;
            let (file, start, index, extent) = read(key, row)?;
            match file.cmp(&id) {
                // The row before this file's first.
                core::cmp::Ordering::Less => {}
                core::cmp::Ordering::Equal => return Some((index, start, extent)),
                core::cmp::Ordering::Greater => return None,
            }
        };
        core::iter::from_fn(next).skip_while(move |(_, start, extent)| start + extent.span <= offset)
    }

    /// Iterates over the rows of all files, starting at `file` and `offset`: `(file, file offset, extent)`.
    pub(super) fn all_from(
        &self,
        file: FileId,
        offset: u64,
    ) -> impl Iterator<Item = (FileId, u64, Extent)> + '_ {
        let mut rows = self.rows.from(&key(file, offset));
        core::iter::from_fn(move || rows.next().and_then(|(key, row)| extent_of_row(key, row)))
    }

    /// Adds an extent at the end of a file.
    pub(crate) fn push(&mut self, id: FileId, file: &mut File, extent: Extent) {
        self.move_inline_to_row(id, file);
        if file.extents == 0 && file.length == 0 && !extent.repeats() {
            file.inline = Some((extent.chunk, extent.offset));
        } else {
            self.insert(id, file.length, file.extents, extent);
        }
        file.extents += 1;
        file.length += extent.span;
        file.holes += extent.hole_bytes();
    }

    /// Moves the inline extent of a single-extent file into a row.
    fn move_inline_to_row(&mut self, id: FileId, file: &mut File) {
        if let Some(extent) = file.inline_extent() {
            file.inline = None;
            self.insert(id, 0, 0, extent);
        }
    }

    pub(crate) fn replace(
        &mut self,
        id: FileId,
        file: &mut File,
        replacement: Replacement<'_>,
    ) -> ReferenceChanges {
        let Replacement { range: Range { start: from, end: to }, extents: new, merging } = replacement;
        self.move_inline_to_row(id, file);
        let mut covered = Vec::new();
        if from < to && file.extents > 0 {
            let rows = self.rows_from(id, from).take_while(|(_, start, _)| *start < to);
            covered.extend(rows.map(|(_, start, extent)| (start, extent)));
        }
        let mut changes = ReferenceChanges { added: Vec::new(), removed: Vec::with_capacity(covered.len()) };
        for (start, extent) in covered {
            let end = start + extent.span;
            // Each remainder of such a hole repeats the same zeros, and so needs a reference of its own.
            let is_whole_hole = extent.is_hole && merging == Merging::Holes;
            let slice = |a: u64, b: u64| {
                if is_whole_hole {
                    extent.as_hole(b - a)
                } else {
                    Extent {
                        offset: extent.offset + (a - start) as u32,
                        length: (b - a) as u32,
                        span: b - a,
                        ..extent
                    }
                }
            };
            self.rows.remove(&key(id, start));
            file.extents -= 1;
            for (a, b) in [(start, from), (to, end)] {
                if a < b {
                    self.insert(id, a, 0, slice(a, b));
                    file.extents += 1;
                    changes.added.extend(is_whole_hole.then(|| slice(a, b)));
                }
            }
            let replaced = slice(start.max(from), end.min(to));
            file.holes -= replaced.hole_bytes();
            changes.removed.push(if is_whole_hole { extent } else { replaced });
        }
        let mut at = from;
        for extent in new {
            self.insert(id, at, 0, *extent);
            file.extents += 1;
            file.holes += extent.hole_bytes();
            at += extent.span;
        }
        file.length = if to >= file.length { at } else { file.length };
        if merging != Merging::Never {
            file.extents -= self.merge(id, from..at, merging, &mut changes);
        }
        self.inline_single_extent(id, file);
        changes
    }

    /// Merges the extents of a range with each other and with their two neighbours. Returns how many fewer
    /// there are.
    fn merge(
        &mut self,
        id: FileId,
        range: Range<u64>,
        merging: Merging,
        changes: &mut ReferenceChanges,
    ) -> u32 {
        let Range { start: from, end: to } = range;
        let rows = self.rows_from(id, from.saturating_sub(1)).take_while(|(_, start, _)| *start <= to);
        let mut merged: Vec<(u64, Extent, u32)> = Vec::new();
        let mut removed = Vec::new();
        for (_, start, extent) in rows {
            match merged.last_mut() {
                Some((_, last, count)) if merging == Merging::Holes && last.is_hole && extent.is_hole => {
                    changes.removed.extend([*last, extent]);
                    *last = holes::joined(*last, extent);
                    changes.added.push(*last);
                    *count += 1;
                    removed.push(start);
                }
                Some((_, last, count))
                    if (last.chunk, last.is_hole) == (extent.chunk, extent.is_hole)
                        && last.offset + last.length == extent.offset =>
                {
                    last.length += extent.length;
                    last.span += extent.span;
                    *count += 1;
                    removed.push(start);
                }
                _ => merged.push((start, extent, 1)),
            }
        }
        for start in &removed {
            self.rows.remove(&key(id, *start));
        }
        for (start, extent, _) in merged.into_iter().filter(|(.., count)| *count > 1) {
            self.insert(id, start, 0, extent);
        }
        removed.len() as u32
    }

    /// Stores the extent inline again if the file has only one.
    fn inline_single_extent(&mut self, id: FileId, file: &mut File) {
        let first = if file.extents == 1 { self.rows_from(id, 0).next() } else { None };
        if let Some((_, 0, extent)) = first
            && u64::from(extent.length) == file.length
        {
            self.rows.remove(&key(id, 0));
            file.inline = Some((extent.chunk, extent.offset));
        }
    }

    fn insert(&mut self, id: FileId, start: u64, index: u32, extent: Extent) {
        self.rows.insert(&key(id, start), &write(index, extent));
    }

    /// Removes the last extent of a file that is being freed. The file's length is not updated.
    pub(crate) fn pop(&mut self, id: FileId, file: &mut File) -> Option<Extent> {
        if file.extents == 0 {
            return None;
        }
        file.extents -= 1;
        if let Some((chunk, offset)) = file.inline.take() {
            return Some(Extent::new(chunk, offset, file.length as u32));
        }
        let (last, row) = self.rows.before(&key(FileId(id.0 + 1), 0))?;
        let (_, _, _, extent) = read(&last, row).filter(|(file, ..)| *file == id)?;
        self.rows.remove(&last);
        Some(extent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
            #[test]
            fn every_offset_resolves_to_its_extent(
                lengths in proptest::collection::vec((0_u32..2, 1_u32..50), 0..300),
                others in 0_usize..3,
            ) {
                let mut extents = Extents::default();
    let options = StorageOptions::default();
                let id = FileId(300);
                for other in [FileId(2), FileId(299), FileId(301)] {
                    let mut file = File::new(options);
                    (0..others).for_each(|_| extents.push(other, &mut file, Extent::new(ChunkId(9), 0, 1000)));
                }
                let mut file = File::new(options);
                let list: Vec<Extent> = lengths.iter().enumerate()
                    .map(|(i, (offset, length))| Extent::new(ChunkId(i as u64 + 1), *offset, *length)).collect();
                list.iter().for_each(|extent| extents.push(id, &mut file, *extent));
                prop_assert_eq!(file.length, list.iter().map(|e| u64::from(e.length)).sum::<u64>());
                let mut position = 0;
                for (index, extent) in list.iter().enumerate() {
                    for offset in [position, position + u64::from(extent.length) - 1] {
                        prop_assert_eq!(extents.from(id, &file, offset).next(), Some((index as u32, position, *extent)));
                        prop_assert_eq!(extents.from(id, &file, offset).count(), list.len() - index);
                    }
                    position += u64::from(extent.length);
                }
                prop_assert_eq!(extents.from(id, &file, file.length).next(), None);
                for extent in list.iter().rev() {
                    prop_assert_eq!(extents.pop(id, &mut file), Some(*extent));
                }
                prop_assert_eq!((extents.pop(id, &mut file), file.extents), (None, 0));
            }

            /// Compares with a model that stores the chunk position of every byte.
            #[test]
            fn replacing_a_range_preserves_all_other_bytes(
                steps in proptest::collection::vec((0_u64..40, 0_u64..30, 0_u32..20), 1..60),
                merges in any::<bool>(),
            ) {
                let mut extents = Extents::default();
    let id = FileId(7);
                let mut file = File::new(StorageOptions::default());
    let mut model = Vec::new();
    let mut next = 0_u32;
                let positions = |extent: &Extent| {
                    let chunk = extent.chunk;
                    (extent.offset..extent.offset + extent.length).map(move |position| (chunk, position)).collect::<Vec<_>>()
                };
                for (from, covered, length) in steps {
                    let from = from.min(file.length);
                    // An overwrite replaces as many bytes as it writes. Only at the end of the file may the
                    // lengths differ.
                    let to = if from + covered >= file.length { file.length } else { from + u64::from(length) };
                    let to = to.min(file.length);
                    let new = Extent::new(ChunkId(3), next, length);
                    let new = if length > 0 { Vec::from([new]) } else { Vec::new() };
                    let to = if new.is_empty() { file.length } else { to.max(from) };
                    next += length;
                    let merging = if merges { Merging::Contiguous } else { Merging::Never };
                    let removed = extents.replace(id, &mut file, Replacement { range: from..to, extents: &new, merging }).removed;
                    let replaced: Vec<_> = model.splice(from as usize..to as usize, new.iter().flat_map(positions)).collect();
                    prop_assert_eq!(removed.iter().flat_map(positions).collect::<Vec<_>>(), replaced);
                    prop_assert_eq!(file.length, model.len() as u64);
                    let all: Vec<_> = extents.from(id, &file, 0).collect();
                    prop_assert_eq!(all.len(), file.extents as usize);
                    let is_contiguous = |pair: &[(u32, u64, Extent)]| pair[0].2.offset + pair[0].2.length == pair[1].2.offset;
                    prop_assert!(!merges || !all.windows(2).any(is_contiguous), "{:?}", all);
                    let mut at = 0;
                    for (_, start, extent) in &all {
                        prop_assert_eq!(*start, at);
                        at += u64::from(extent.length);
                    }
                    prop_assert_eq!(all.iter().flat_map(|(_, _, e)| positions(e)).collect::<Vec<_>>(), model.clone());
                }
            }
        }
}
