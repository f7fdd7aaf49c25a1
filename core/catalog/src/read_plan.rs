//! Read plans: the extents that cover a range of a file, each with its chunk.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::Catalog;
use super::files::file::{Extent, File};
use super::names::path::Path;
use super::names::permission::{READ, as_root};
use super::read::PAGE;
use super::snapshots::lookup::Located;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ChunkId, FileId};
use cairn_core_types::message::{ExtentPlan, FilePlan, Identity, SealedChunk};
use cairn_core_types::path::MAX_LINKS;

/// The bytes of a file that a read plan is to cover.
#[derive(Clone, Copy, Debug)]
pub struct ReadRange {
    pub offset: u64,
    pub length: u64,
    pub max_extents: usize,
}

/// Returns the reads of an extent that covers `span` bytes, from the one that contains byte `offset` of the
/// file. A hole takes one read for each repetition of its zeros.
fn reads_of(first: ExtentPlan, span: u64, offset: u64) -> impl Iterator<Item = ExtentPlan> {
    let step = first.length.max(1);
    let skipped = offset.saturating_sub(first.file_offset) / step;
    (skipped..span.div_ceil(step)).map(move |count| ExtentPlan {
        file_offset: first.file_offset + count * step,
        length: step.min(span - count * step),
        ..first.clone()
    })
}

impl Catalog {
    /// Returns up to `max` extents that cover a byte range of a file. `replicas` are left empty for the
    /// caller to fill in.
    pub fn plan(
        &self,
        identity: &Identity,
        path: &str,
        offset: u64,
        length: u64,
        max: usize,
    ) -> Result<FilePlan, MasterError> {
        let range = ReadRange { offset, length, max_extents: max };
        let mut path = String::from(path);
        for _ in 0..=MAX_LINKS {
            let parsed = Path::parse(&path)?;
            let located = self.locate(identity, &parsed)?;
            let Some(next) = located.node.symlink_target(&path) else {
                let file = located.node.regular_file(|| parsed.text().into())?;
                located.namespace.require(identity, &located.node, READ, parsed.text())?;
                return Ok(self.build_read_plan(&located, file, range));
            };
            path = next;
        }
        Err(MasterError::InvalidArgument(format!(
            "{path}: too many links to follow; the symbolic links may form a loop"
        )))
    }

    /// Like `plan`, for a file that is named by its content id. The file may have been moved since, or be in
    /// the trash.
    pub fn plan_by_content_id(
        &self,
        identity: &Identity,
        id: FileId,
        offset: u64,
        length: u64,
        max: usize,
    ) -> Result<FilePlan, MasterError> {
        let range = ReadRange { offset, length, max_extents: max };
        let (located, file) = self.readable_file(identity, id, self.namespace.file_of_content(id))?;
        Ok(self.build_read_plan(&located, &file, range))
    }

    /// Returns up to `max` extents of a file as they are stored, from the one that contains byte `offset`. A
    /// hole is one extent, so it cannot be read from its chunk. `id` is a node id or a content id.
    pub fn list_extents(
        &self,
        identity: &Identity,
        id: FileId,
        offset: u64,
        max: usize,
    ) -> Result<FilePlan, MasterError> {
        let (located, file) = self.readable_file(identity, id, Some(self.file_of(id)))?;
        let extents = self.first_reads(&located, &file, offset).take(max);
        Ok(self.file_plan(&located, &file, extents.map(|(first, length)| ExtentPlan { length, ..first })))
    }

    /// Returns the range of a chunk that each extent of a file refers to, ignoring permissions.
    pub fn referenced_ranges(&self, id: FileId) -> Vec<ExtentPlan> {
        let Ok((located, file)) = self.readable_file(&as_root(), id, Some(self.file_of(id))) else {
            return Vec::new();
        };
        self.first_reads(&located, &file, 0).map(|(first, _)| first).collect()
    }

    /// Returns the file `id` of a snapshot, or else the file `live`, if `identity` may read it.
    fn readable_file(
        &self,
        identity: &Identity,
        id: FileId,
        live: Option<FileId>,
    ) -> Result<(Located<'_>, File), MasterError> {
        let missing = || MasterError::NotFound(id.to_string());
        if let Some(located) = self.snapshot_node(identity, id)? {
            let file = located.node.regular_file(|| id.to_string())?.clone();
            located.namespace.require(identity, &located.node, READ, &id.to_string())?;
            return Ok((located, file));
        }
        let id = live.ok_or_else(missing)?;
        let node = self.namespace.node(id).ok_or_else(missing)?;
        if self.check_ancestors(identity, id)? {
            cairn_core_types::reached!("catalog.located_in_trash");
        }
        let located = Located { namespace: &self.namespace, id, node, snapshot: 0 };
        let file = located.node.regular_file(|| self.visible_name_of(identity, id))?.clone();
        self.require_access_by_id(identity, id, &located.node, READ)?;
        Ok((located, file))
    }

    /// Returns a plan that belongs to no file, with one extent for each of the `chunks` that is sealed.
    pub fn plan_of_chunks(&self, chunks: &[ChunkId]) -> FilePlan {
        let sealed = chunks.iter().take(PAGE as usize).filter_map(|chunk| self.sealed(*chunk));
        let extents = sealed.map(|chunk| ExtentPlan {
            index: 0,
            file_offset: 0,
            chunk_offset: 0,
            length: chunk.length,
            chunk,
            replicas: Vec::new(),
            group: None,
            corrupt: 0,
            is_hole: false,
            decode: None,
        });
        FilePlan { file: FileId::NONE, length: 0, extents: extents.collect(), tail: None }
    }

    fn build_read_plan(&self, located: &Located<'_>, file: &File, range: ReadRange) -> FilePlan {
        let ReadRange { offset, length, max_extents } = range;
        let end = offset.saturating_add(length).min(file.length);
        let reads =
            self.first_reads(located, file, offset).flat_map(|(first, span)| reads_of(first, span, offset));
        self.file_plan(located, file, reads.take_while(|read| read.file_offset < end).take(max_extents))
    }

    /// Returns the first read and the span of each extent, from the one that contains byte `offset`.
    fn first_reads<'a>(
        &'a self,
        located: &Located<'a>,
        file: &File,
        offset: u64,
    ) -> impl Iterator<Item = (ExtentPlan, u64)> + use<'a> {
        located.namespace.extents.from(located.id, file, offset).filter_map(|(index, file_offset, extent)| {
            let first = ExtentPlan {
                index,
                file_offset,
                chunk_offset: u64::from(extent.offset),
                length: u64::from(extent.length),
                chunk: self.covering_seal(&extent).or_else(|| self.provisional_seal(&extent))?,
                replicas: Vec::new(),
                group: None,
                corrupt: 0,
                is_hole: extent.is_hole,
                decode: None,
            };
            Some((first, extent.span))
        })
    }

    fn file_plan(
        &self,
        located: &Located<'_>,
        file: &File,
        extents: impl Iterator<Item = ExtentPlan>,
    ) -> FilePlan {
        let content_id = self.id_in_snapshot(located.snapshot, file.content.unwrap_or(located.id));
        FilePlan { file: content_id, length: file.length, extents: extents.collect(), tail: None }
    }

    /// Returns an extent's chunk, if it is sealed and contains the whole extent.
    fn covering_seal(&self, extent: &Extent) -> Option<SealedChunk> {
        let end = u64::from(extent.offset) + u64::from(extent.length);
        self.sealed(extent.chunk).filter(|chunk| chunk.length >= end)
    }

    /// Describes the chunk of an extent that no seal covers. There are two cases. A pack may still be
    /// appending to the chunk, and then the extent's data is committed. Or the chunk was sealed too short,
    /// because disks were lost or an older backup was accepted, and then the reader finds that no replica has
    /// the data.
    fn provisional_seal(&self, extent: &Extent) -> Option<SealedChunk> {
        let version = self.chunk(extent.chunk).filter(|chunk| chunk.is_partially_referenced)?.version;
        let length = u64::from(extent.offset) + u64::from(extent.length);
        Some(SealedChunk { chunk: extent.chunk, version, length, crc: 0 })
    }
}
