//! Counts the references that a file's extents hold to chunks, when the file is copied or edited.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::chunks::Owner;
use super::file::{Contents, Extent, File, Merging, ReferenceChanges};
use super::holes::with_holes_joined;
use crate::names::node::Node;
use crate::reclaim::Disposal;
use crate::{Catalog, Event};
use cairn_core_types::id::FileId;

impl Catalog {
    /// Gives `extents` to the node that is created next. They go straight into the table, because a list of
    /// them could take more memory than the file.
    pub(crate) fn copy_extents(&mut self, mut file: File, extents: impl Iterator<Item = Extent>) -> Contents {
        let extents: Box<dyn Iterator<Item = Extent>> = match self.merging() {
            Merging::Holes => Box::new(with_holes_joined(extents)),
            _ => Box::new(extents),
        };
        self.namespace.prefill(&mut file, extents);
        Contents { file, extents: Vec::new() }
    }

    /// Counts the references of a new copy. Returns one extent for each of its chunks.
    pub(crate) fn count_copy(&mut self, id: FileId) -> Vec<Extent> {
        let node = self.namespace.node(id);
        let Some(file) = node.as_ref().and_then(Node::file) else { return Vec::new() };
        let mut chunks = BTreeSet::new();
        let mut first_extents = Vec::new();
        for (.., extent) in self.namespace.extents.from(id, file, 0) {
            self.chunks.share(extent.chunk, id, extent.length);
            first_extents.extend(chunks.insert(extent.chunk).then_some(extent));
        }
        first_extents
    }

    /// Counts the references that a file has gained by replacing a range with `new`.
    pub(super) fn count_replacement(&mut self, id: FileId, new: &[Extent], changes: &ReferenceChanges) {
        for extent in &changes.removed {
            self.chunks.make_partially_referenced(extent.chunk);
        }
        for extent in new.iter().chain(&changes.added) {
            self.chunks.share(extent.chunk, id, extent.length);
        }
    }

    /// Releases the references that a file has lost, after [`Catalog::count_replacement`].
    pub(super) fn release_replaced(
        &mut self,
        id: FileId,
        changes: ReferenceChanges,
        events: &mut Vec<Event>,
    ) {
        let removed =
            changes.removed.into_iter().map(|extent| (extent.chunk, Owner::File(id), extent.length));
        self.release(removed.collect(), Disposal::AfterQuarantine, events);
    }
}
