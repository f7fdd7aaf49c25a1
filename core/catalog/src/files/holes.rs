//! Holes. A hole is one extent that repeats a short range of zeros, so a client can read it from a chunk like
//! any other extent. Below [`levels::WHOLE_HOLES`] each repetition was an extent, and such extents are merged
//! here.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::ops::Range;

use super::file::{Extent, Merging, Replacement};
use crate::apply::Plan;
use crate::names::node::Node;
use crate::{Catalog, Event};
use cairn_core_types::error::MasterError;
use cairn_core_types::id::FileId;
use cairn_core_types::levels;
use cairn_core_types::message::Identity;
use cairn_core_types::payload::MAX_BATCH;

/// The greatest length that a hole or a concatenation can give a file. The number of extents does not bound
/// it.
const MAX_FILE_BYTES: u64 = 1 << 50;
/// The number of extents that one record examines.
pub(super) const MERGE_BUDGET: usize = 20_000;
/// The length of any range of zeros that a client has repeated is a multiple of this.
const ZEROS_UNIT: u32 = 4_096;

/// Returns the hole that covers two adjacent ones. It repeats the longer range, which takes fewer reads, or
/// else the older one.
pub(super) fn joined(first: Extent, second: Extent) -> Extent {
    let zeros = core::cmp::min_by_key(first, second, |hole| (Reverse(hole.length), hole.chunk));
    zeros.as_hole(first.span + second.span)
}

/// Joins the adjacent holes among consecutive extents.
pub(crate) fn with_holes_joined(extents: impl Iterator<Item = Extent>) -> impl Iterator<Item = Extent> {
    let mut extents = extents.peekable();
    core::iter::from_fn(move || {
        let mut extent = extents.next()?;
        while let Some(next) = extents.next_if(|next| extent.is_hole && next.is_hole) {
            extent = joined(extent, next);
        }
        Some(extent)
    })
}

/// Whether two adjacent extents may be parts of one hole. Below [`levels::POSIX_FILES`] nothing marked a
/// hole, so only its bytes tell it from repeated data.
pub(super) fn may_be_one_hole(first: Extent, second: Extent) -> bool {
    let is_repeated = (first.chunk, first.offset) == (second.chunk, second.offset)
        && second.length <= first.length
        && first.length.is_multiple_of(ZEROS_UNIT)
        && u64::from(first.length) <= MAX_BATCH;
    first.is_hole && second.is_hole || is_repeated
}

pub(super) fn check_file_length(length: u64, path: impl FnOnce() -> String) -> Result<(), MasterError> {
    if length <= MAX_FILE_BYTES { Ok(()) } else { Err(MasterError::too_long(path())) }
}

/// Where to merge holes.
#[derive(Clone, Copy)]
pub(crate) struct MergeHoles {
    pub(crate) file: FileId,
    pub(crate) offset: u64,
    /// A range of a chunk that is known to hold zeros.
    pub(crate) zeros: Extent,
}

impl MergeHoles {
    fn is_zeros(&self, extent: Extent) -> bool {
        let end = |extent: Extent| u64::from(extent.offset) + u64::from(extent.length);
        let zeros = self.zeros;
        extent.is_hole
            || extent.chunk == zeros.chunk && extent.offset >= zeros.offset && end(extent) <= end(zeros)
    }
}

impl Catalog {
    pub(crate) fn merging(&self) -> Merging {
        match self.rules.level {
            levels::WHOLE_HOLES.. => Merging::Holes,
            levels::EXTENT_MERGING.. => Merging::Contiguous,
            _ => Merging::Never,
        }
    }

    pub(crate) fn prepare_merge_holes<'a>(
        &self,
        identity: &Identity,
        plan: MergeHoles,
    ) -> Result<Plan<'a>, MasterError> {
        self.require_root(identity)?;
        let changed = || MasterError::Changed(plan.file.to_string());
        // A file that is being freed must not change.
        self.check_ancestors(identity, plan.file).map_err(|_| changed())?;
        let node = self.namespace.node(plan.file).filter(|_| !self.packs.contains(&plan.file));
        node.as_ref().and_then(Node::file).ok_or_else(changed)?;
        Ok(Plan::MergeHoles(plan))
    }

    pub(crate) fn commit_merge_holes(&mut self, plan: MergeHoles, events: &mut Vec<Event>) {
        let id = plan.file;
        for (range, hole) in self.split_holes(&plan) {
            let node = self.namespace.existing_node(id);
            let Node { modified, changed, .. } = node;
            let mut changes = Default::default();
            self.namespace.change(id, node, modified, |extents, file| {
                changes = extents.replace(
                    id,
                    file,
                    Replacement { range, extents: &[hole], merging: Merging::Holes },
                );
            });
            self.namespace.put(id, &Node { changed, ..self.namespace.existing_node(id) });
            self.count_replacement(id, &[hole], &changes);
            self.release_replaced(id, changes, events);
        }
    }

    /// Returns the next ranges of a file that consist of several extents of zeros, each with the hole to
    /// replace it.
    fn split_holes(&self, plan: &MergeHoles) -> Vec<(Range<u64>, Extent)> {
        let node = self.namespace.existing_node(plan.file);
        let Some(file) = node.file() else { return Vec::new() };
        let extents: Vec<_> =
            self.namespace.extents.from(plan.file, file, plan.offset).take(MERGE_BUDGET).collect();
        let runs =
            extents.chunk_by(|(.., first), (.., second)| plan.is_zeros(*first) && plan.is_zeros(*second));
        let merge = |run: &[(u32, u64, Extent)]| {
            let (_, start, _) = *run.first()?;
            let hole = run.iter().map(|(.., extent)| *extent).reduce(joined)?;
            Some((start..start + hole.span, hole))
        };
        runs.filter(|run| run.len() > 1).filter_map(merge).collect()
    }
}
