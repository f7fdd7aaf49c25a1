//! Compares a node of the source with its copy, without relying on their history.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::cursor::compare_paths;
use super::data::{PIECE_BYTES, Range, differing_ranges, push_range};
use super::entry::Entry;
use super::site::Site;
use super::{Result, Side, Versions};
use crate::mirror::scope::EntryKind;
use crate::{Caller, ClientRequest};
use cairn_core_types::id::{ChunkId, FileId, HandleId};
use cairn_core_types::message::{FileKind, FileStatus};

/// The unit in which differing data is sent.
const BLOCK_BYTES: usize = 64 << 10;
/// Bounds the memory for lost files. The master is asked about each file after the last of them.
const MAX_LOST_FILES: usize = 100_000;

/// The files of a tree that have lost data.
pub(super) struct LostFiles {
    tree: String,
    paths: BTreeSet<String>,
    /// The last of the paths in the order of a walk, if there are more.
    truncated_at: Option<String>,
}

impl LostFiles {
    pub(super) async fn read<C: Caller>(site: &Site<'_, C>, tree: String) -> Result<LostFiles> {
        let paths = site.lost_files(&tree, MAX_LOST_FILES).await?;
        let truncated_at = paths.last().filter(|_| paths.len() >= MAX_LOST_FILES).cloned();
        Ok(LostFiles { tree, paths: paths.into_iter().collect(), truncated_at })
    }

    pub(super) fn first(&self) -> Option<&str> {
        self.paths.first().map(String::as_str)
    }

    pub(super) async fn contains<C: Caller>(&self, site: &Site<'_, C>, path: &str) -> Result<bool> {
        match &self.truncated_at {
            Some(last) if compare_paths(path, last).is_gt() => {
                site.has_lost(format!("{}{path}", self.tree)).await
            }
            _ => Ok(self.paths.contains(path)),
        }
    }
}

/// How far the data of the source is read.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Depth {
    /// Not at all, if the copy has the source's time and its data has the source's recorded checksum. The
    /// link between the sites is what a resync must spare.
    Checksum,
    Bytes,
}

impl<S: Caller, T: Caller> Versions<'_, S, T> {
    /// Returns the names of a file of the next snapshot that are not excluded.
    pub(super) async fn names_in_scope(self, file: FileId) -> Result<Vec<String>> {
        let mut names = self.mirror.source.hard_links(file).await?;
        names.retain(|name| !self.scope.excludes(name, EntryKind::Other));
        Ok(names)
    }

    /// Whether a repair pass leaves the working tree's file in place. `is_complete` says that the mirror has
    /// finished it.
    pub(super) async fn can_keep(self, entry: &Entry, is_complete: bool, lost: &LostFiles) -> Result<bool> {
        let Some(copy) = entry.existing.as_ref().filter(|_| entry.has_file_of_its_length()) else {
            return Ok(false);
        };
        if lost.contains(&self.mirror.target, &entry.path).await? {
            return Ok(false);
        }
        // The other names of a copy may be those of another file. A clone has none, and costs no data.
        Ok(is_complete
            || copy.names == 1
                && self.has_same_attributes(&entry.source, copy).await?
                && self
                    .differing_data(&entry.source, copy, Depth::Checksum)
                    .await?
                    .is_some_and(|ranges| ranges.is_empty()))
    }

    /// Compares all that is mirrored, except types, data and hard links.
    pub(super) async fn has_same_attributes(self, source: &FileStatus, copy: &FileStatus) -> Result<bool> {
        if (source.mode, &source.owner, &source.group, source.modified_at())
            != (copy.mode, &copy.owner, &copy.group, copy.modified_at())
            || (&source.acl, &source.default_acl, &source.notes)
                != (&copy.acl, &copy.default_acl, &copy.notes)
        {
            return Ok(false);
        }
        let wanted = self.mirror.source.xattrs(source.node).await?;
        let present = self.mirror.target.xattrs(copy.node).await?;
        Ok(wanted.len() == present.len() && wanted.iter().all(|xattr| present.contains(xattr)))
    }

    /// Returns the ranges of `source` that `copy` lacks, or `None` if the copy cannot be read.
    pub(super) async fn differing_data(
        self,
        source: &FileStatus,
        copy: &FileStatus,
        depth: Depth,
    ) -> Result<Option<Vec<Range>>> {
        if source.kind != FileKind::Regular || source.length == 0 {
            return Ok(Some(Vec::new()));
        }
        let target = &self.mirror.target;
        let compared = async {
            let reader = target.open(copy).await?;
            let ranges = self.compare_open(source, (copy, reader), depth).await;
            target.call(ClientRequest::Release { handle: reader }).await?;
            ranges
        };
        match compared.await {
            Err(error) if error.is_unreadable_at(Side::Target) => Ok(None),
            ranges => ranges.map(Some),
        }
    }

    async fn compare_open(
        self,
        file: &FileStatus,
        (copy, copy_reader): (&FileStatus, HandleId),
        depth: Depth,
    ) -> Result<Vec<Range>> {
        let source = &self.mirror.source;
        let target = &self.mirror.target;
        let looks_equal = (file.length, file.modified_at(), file.holes, copy.holes)
            == (copy.length, copy.modified_at(), 0, 0);
        if let Some(crc) = file.known_crc().filter(|_| looks_equal && depth == Depth::Checksum) {
            let mut hasher = crc32fast::Hasher::new();
            for offset in (0..copy.length).step_by(PIECE_BYTES.get() as usize) {
                hasher.update(
                    &target.read(copy_reader, offset, PIECE_BYTES.get().min(copy.length - offset)).await?,
                );
            }
            if hasher.finalize() == crc {
                return Ok(Vec::new());
            }
        }
        // No chunk id means the same in both clusters, so this skips only the ranges that are holes in both.
        let mut present = target.extents_of(copy, 0).await?;
        present.iter_mut().for_each(|extent| extent.chunk = ChunkId::MAX);
        let candidates = differing_ranges(&present, &source.extents_of(file, 0).await?, 0);
        let reader = source.open(file).await?;
        let compared = async {
            let mut ranges = Vec::new();
            for candidate in candidates {
                let shared_end = candidate.end.min(copy.length).max(candidate.start);
                for start in (candidate.start..shared_end).step_by(PIECE_BYTES.get() as usize) {
                    let length = PIECE_BYTES.get().min(shared_end - start);
                    let wanted = source.read(reader, start, length).await?;
                    let found = target.read(copy_reader, start, length).await?;
                    for (index, (a, b)) in
                        wanted.chunks(BLOCK_BYTES).zip(found.chunks(BLOCK_BYTES)).enumerate()
                    {
                        let start = start + (index * BLOCK_BYTES) as u64;
                        if a != b {
                            push_range(
                                &mut ranges,
                                Range { start, end: start + a.len() as u64, ..candidate },
                            );
                        }
                    }
                }
                if shared_end < candidate.end {
                    push_range(&mut ranges, Range { start: shared_end, ..candidate });
                }
            }
            Ok(ranges)
        };
        let ranges = compared.await;
        source.call(ClientRequest::Release { handle: reader }).await?;
        ranges
    }
}
