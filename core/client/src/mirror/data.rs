//! Copies the data of one file. If the base has a predecessor, the target clones its own copy of that, and
//! only the ranges that differ are sent. Data is skipped only if the source has it under the same content id
//! or in the same place of the same chunk, or in a repair pass after a [comparison](super::compare).

use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;

use super::compare::Depth;
use super::entry::{Entry, INITIAL_MODE};
use super::site::Site;
use super::{MirrorError, Result, Side, Versions};
use crate::join::join_all;
use crate::{Caller, ClientRequest, ClientResponse, FileEdit, concatenate};
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::{ChunkId, HandleId};
use cairn_core_types::limits::Limit;
use cairn_core_types::message::{FileKind, FileStatus, MasterRequest, StorageOptions};
use cairn_core_types::reached;

/// The most data in one read, write or call of edits.
pub(super) const PIECE_BYTES: Limit<u64> = Limit::new("mirror.piece_bytes", 4 << 20, 4_096);
/// The most edits in one call.
const MAX_EDITS: Limit<usize> = Limit::new("mirror.edits_per_call", 32, 1);
/// The longest hole in one edit, which bounds the work of a master that stores a hole as many extents.
const MAX_HOLE_BYTES: u64 = 16 << 30;
/// A file of at least this size gets chunks of its own, instead of a place in a pack.
const MIN_UPLOAD_BYTES: Limit<u64> = Limit::new("mirror.min_upload_bytes", 1 << 20, 1_024);

/// A range of a file.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Range {
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) is_hole: bool,
}

/// A file in a snapshot of the target, and the ranges in which the new file differs from it.
struct Predecessor {
    path: String,
    length: u64,
    ranges: Vec<Range>,
}

/// A range of a file, and the position in a chunk at which it begins.
#[derive(Clone, Copy, Debug)]
pub(super) struct Extent {
    range: Range,
    pub(super) chunk: ChunkId,
    chunk_offset: u64,
}

impl Extent {
    /// Where the byte at `offset` of the file comes from. All holes are equal.
    fn source_of(&self, offset: u64) -> Option<(ChunkId, u64)> {
        (!self.range.is_hole).then_some((self.chunk, self.chunk_offset + (offset - self.range.start)))
    }
}

pub(super) fn push_range(ranges: &mut Vec<Range>, range: Range) {
    match ranges.last_mut() {
        Some(last) if last.end == range.start && last.is_hole == range.is_hole => last.end = range.end,
        _ => ranges.push(range),
    }
}

/// Returns the ranges from `from` on in which `new` differs from `old`. Both are in file order.
pub(super) fn differing_ranges(old: &[Extent], new: &[Extent], from: u64) -> Vec<Range> {
    let mut ranges: Vec<Range> = Vec::new();
    let mut old = old.iter().peekable();
    for extent in new {
        let mut start = extent.range.start.max(from);
        while start < extent.range.end {
            while old.next_if(|old| old.range.end <= start).is_some() {}
            let previous = old.peek().filter(|old| old.range.start <= start);
            let end = previous.map_or(extent.range.end, |old| old.range.end.min(extent.range.end));
            if previous.is_none_or(|old| old.source_of(start) != extent.source_of(start)) {
                push_range(&mut ranges, Range { start, end, is_hole: extent.range.is_hole });
            }
            start = end;
        }
    }
    ranges
}

impl<S: Caller, T: Caller> Versions<'_, S, T> {
    /// Creates the file at a vacant path. Returns it, and the number of bytes sent.
    pub(super) async fn copy_data(self, entry: &Entry) -> Result<(FileStatus, u64)> {
        let source = &entry.source;
        match self.patch_predecessor(entry).await {
            Ok(Some(patched)) => return Ok(patched),
            Ok(None) => {}
            // The clone has too many extents, or its predecessor was excluded. Any other cause will fail the
            // whole copy too.
            Err(MirrorError::Request {
                side: Side::Target,
                error:
                    ClientError::Master(
                        MasterError::InvalidArgument(_)
                        | MasterError::NotFound(_)
                        | MasterError::NotADirectory(_),
                    ),
            }) => {
                if self.mirror.target.find(self.in_working_tree(&entry.path)).await?.is_some() {
                    self.delete(&entry.path).await?;
                }
            }
            Err(error) => return Err(error),
        }
        if source.holes == 0 && source.length >= MIN_UPLOAD_BYTES.get() {
            return Ok((self.upload(entry).await?, source.length));
        }
        let ranges = match source.holes {
            0 => Vec::from_iter((source.length > 0).then_some(Range {
                start: 0,
                end: source.length,
                is_hole: false,
            })),
            _ => differing_ranges(&[], &self.mirror.source.extents_of(source, 0).await?, 0),
        };
        let copy = self.make_node(entry).await?;
        let sent = self.send_ranges(source, &copy, ranges).await?;
        Ok((copy, sent))
    }

    /// Returns the file of the base that this one comes from.
    async fn predecessor_in_base(self, base: &str, entry: &Entry) -> Result<Option<Predecessor>> {
        let source = &self.mirror.source;
        let new = &entry.source;
        let old_path = entry.origin.path.as_ref().unwrap_or(&entry.path);
        let Some(old) = self.regular_file(source, base, old_path).await? else { return Ok(None) };
        let ranges = if entry.origin.keeps_content {
            differing_ranges(&[], &source.extents_of(new, old.length).await?, old.length)
        } else {
            differing_ranges(&source.extents_of(&old, 0).await?, &source.extents_of(new, 0).await?, 0)
        };
        Ok(Some(Predecessor {
            path: self.mirror.target.in_snapshot(base, old_path),
            length: old.length,
            ranges,
        }))
    }

    /// Returns the file that the standby publishes at the same path, if it can be read.
    async fn published_predecessor(self, published: &str, entry: &Entry) -> Result<Option<Predecessor>> {
        let target = &self.mirror.target;
        let path = self.mirror.target.in_snapshot(published, &entry.path);
        let Some(old) = self.regular_file(target, published, &entry.path).await? else { return Ok(None) };
        if target.has_lost(path.clone()).await? {
            return Ok(None);
        }
        let ranges = self.differing_data(&entry.source, &old, Depth::Checksum).await?;
        Ok(ranges.map(|ranges| Predecessor { path, length: old.length, ranges }))
    }

    async fn regular_file<C: Caller>(
        self,
        site: &Site<'_, C>,
        snapshot: &str,
        path: &str,
    ) -> Result<Option<FileStatus>> {
        if !self.fits_in_snapshots(path) {
            return Ok(None);
        }
        let found = site.find(site.in_snapshot(snapshot, path)).await?;
        Ok(found.filter(|file| !file.directory && file.kind == FileKind::Regular))
    }

    /// Returns `None`, having changed nothing, if no file of the target shares data with this one.
    async fn patch_predecessor(self, entry: &Entry) -> Result<Option<(FileStatus, u64)>> {
        let mirror = self.mirror;
        let new = &entry.source;
        let predecessor = match (self.base, self.published) {
            (Some(base), _) if new.length > 0 => self.predecessor_in_base(base, entry).await?,
            (None, Some(published)) if new.length > 0 => self.published_predecessor(published, entry).await?,
            _ => None,
        };
        let Some(Predecessor { path, length, ranges }) = predecessor else { return Ok(None) };
        if ranges.iter().map(|range| range.end - range.start).sum::<u64>() == new.length {
            return Ok(None);
        }
        reached!("mirror.patched");
        let sources = Vec::from([path]);
        let to = self.in_working_tree(&entry.path);
        let copy = mirror
            .target
            .status(MasterRequest::Concat { sources, to, replace: false, mode: INITIAL_MODE })
            .await?;
        if copy.length != length {
            return Err(mirror.target.unexpected(&copy));
        }
        if new.length < length {
            self.edit(&copy, Vec::from([FileEdit::Cut { length: new.length }])).await?;
        }
        let sent = self.send_ranges(new, &copy, ranges).await?;
        Ok(Some((copy, sent)))
    }

    /// Writes `ranges` of `source` to `copy`, in order. Returns the number of bytes sent.
    async fn send_ranges(
        self,
        source: &FileStatus,
        copy: &FileStatus,
        mut ranges: Vec<Range>,
    ) -> Result<u64> {
        // Each hole that is sent separately brings its own zeros, so one extension makes all those beyond the
        // end.
        if ranges.iter().any(|range| range.is_hole && range.end > copy.length) {
            self.edit(copy, Vec::from([FileEdit::Grow { from: copy.length, length: source.length }])).await?;
            ranges
                .iter_mut()
                .filter(|range| range.is_hole)
                .for_each(|hole| hole.end = hole.end.min(copy.length));
            ranges.retain(|range| range.start < range.end);
        }
        if ranges.is_empty() {
            return Ok(0);
        }
        let reader = self.mirror.source.open(source).await?;
        let sent = self.send_pieces(reader, copy, &ranges).await;
        self.mirror.source.call(ClientRequest::Release { handle: reader }).await?;
        sent
    }

    async fn send_pieces(self, reader: HandleId, copy: &FileStatus, ranges: &[Range]) -> Result<u64> {
        let mut pieces = Vec::new();
        let mut bytes = 0;
        let mut sent = 0;
        for (index, range) in ranges.iter().enumerate() {
            let step = if range.is_hole { MAX_HOLE_BYTES } else { PIECE_BYTES.get() };
            let mut start = range.start;
            while start < range.end {
                let end = range.end.min(start.saturating_add(step));
                pieces.push(self.edit_for(reader, Range { start, end, ..*range }));
                bytes += if range.is_hole { 0 } else { end - start };
                let is_last = index + 1 == ranges.len() && end == range.end;
                if is_last || bytes >= PIECE_BYTES.get() || pieces.len() == MAX_EDITS.get() {
                    let edits = join_all(core::mem::take(&mut pieces).into_iter()).await;
                    self.edit(copy, edits.into_iter().collect::<Result<_>>()?).await?;
                    sent += core::mem::take(&mut bytes);
                }
                start = end;
            }
        }
        Ok(sent)
    }

    async fn edit_for(self, reader: HandleId, Range { start, end, is_hole }: Range) -> Result<FileEdit> {
        Ok(if is_hole {
            FileEdit::Hole { offset: start, length: end - start }
        } else {
            FileEdit::Write {
                offset: start,
                data: self.mirror.source.read(reader, start, end - start).await?,
            }
        })
    }

    async fn edit(self, file: &FileStatus, edits: Vec<FileEdit>) -> Result<()> {
        let storage = (file.replication, 0);
        let pack_key = file.pack_key;
        self.mirror
            .target
            .call(ClientRequest::Edit { file: file.node, storage, pack_key, edits })
            .await
            .map(drop)
    }

    async fn upload(self, entry: &Entry) -> Result<FileStatus> {
        let reader = self.mirror.source.open(&entry.source).await?;
        let uploaded = self.upload_from(reader, entry).await;
        self.mirror.source.call(ClientRequest::Release { handle: reader }).await?;
        uploaded
    }

    async fn upload_from(self, reader: HandleId, entry: &Entry) -> Result<FileStatus> {
        let target = &self.mirror.target;
        let path = self.in_working_tree(&entry.path);
        let options = StorageOptions::default();
        let handle = match target
            .call(ClientRequest::Create { path, replace: false, mode: INITIAL_MODE, options })
            .await?
        {
            ClientResponse::Created { handle, .. } => handle,
            other => return Err(target.unexpected(&other)),
        };
        let length = entry.source.length;
        for offset in (0..length).step_by(PIECE_BYTES.get() as usize) {
            // A write returns as soon as it is in the window, so the next read overlaps with it.
            let written =
                match self.mirror.source.read(reader, offset, PIECE_BYTES.get().min(length - offset)).await {
                    Ok(data) => target.call(ClientRequest::Write { handle, data }).await,
                    Err(error) => Err(error),
                };
            if let Err(error) = written {
                _ = target.call(ClientRequest::Abort { handle }).await;
                return Err(error);
            }
        }
        match target.call(ClientRequest::Close { handle }).await? {
            ClientResponse::Status(status) => Ok(status),
            other => Err(target.unexpected(&other)),
        }
    }
}

impl<C: Caller> Site<'_, C> {
    /// Returns the extents of a file that cover it from `offset` on.
    pub(super) async fn extents_of(&self, file: &FileStatus, mut offset: u64) -> Result<Vec<Extent>> {
        let mut extents = Vec::new();
        while offset < file.length {
            let page = self.extents(file.id, offset).await?;
            for extent in page.iter().take_while(|extent| extent.file_offset < file.length) {
                // Compaction may have merged extents since the previous page.
                let end = extent.file_offset + extent.length;
                if !(extent.file_offset..end).contains(&offset) {
                    return Err(self.unexpected(extent));
                }
                let chunk_offset = extent.chunk_offset + (offset - extent.file_offset);
                let range = Range { start: offset, end, is_hole: extent.is_hole };
                extents.push(Extent { range, chunk: extent.chunk.chunk, chunk_offset });
                offset = end;
            }
        }
        Ok(extents)
    }

    pub(super) async fn open(&self, file: &FileStatus) -> Result<HandleId> {
        match self.call(ClientRequest::OpenFile { file: file.id }).await? {
            ClientResponse::Opened { handle, .. } => Ok(handle),
            other => Err(self.unexpected(&other)),
        }
    }

    pub(super) async fn read(&self, handle: HandleId, offset: u64, length: u64) -> Result<Bytes> {
        match self.call(ClientRequest::Read { handle, offset, length: length as u32 }).await? {
            ClientResponse::Data(pieces) => {
                let data = Some(concatenate(pieces)).filter(|data| data.len() as u64 == length);
                data.ok_or_else(|| self.unexpected(&"a short read"))
            }
            other => Err(self.unexpected(&other)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Extents that cover a file, from few enough chunks that two files often share bytes.
    fn file() -> impl Strategy<Value = Vec<Extent>> {
        proptest::collection::vec((1..5_u64, 0..3_u64, 0..2_u64), 0..8).prop_map(|parts| {
            let mut start = 0;
            let extent = |(length, chunk, shift)| {
                let range = Range { start, end: start + length, is_hole: chunk == 0 };
                start = range.end;
                Extent { range, chunk: ChunkId(chunk), chunk_offset: range.start + shift }
            };
            parts.into_iter().map(extent).collect()
        })
    }

    fn bytes_of(extents: &[Extent]) -> Vec<Option<(ChunkId, u64)>> {
        extents
            .iter()
            .flat_map(|extent| (extent.range.start..extent.range.end).map(|at| extent.source_of(at)))
            .collect()
    }

    proptest! {
            #[test]
            fn exactly_the_bytes_that_differ_are_sent(old in file(), new in file()) {
                let before = bytes_of(&old);
    let after = bytes_of(&new);
                let expected = (0..after.len()).filter(|at| before.get(*at) != after.get(*at));
                let expected: Vec<(u64, bool)> = expected.map(|at| (at as u64, after[at].is_none())).collect();
                let ranges = differing_ranges(&old, &new, 0);
                let sent = ranges.iter().flat_map(|range| (range.start..range.end).map(|at| (at, range.is_hole)));
                prop_assert_eq!(sent.collect::<Vec<_>>(), expected);
            }
        }
}
