//! The catalog's side of compaction: repoints a file's extents from mostly dead chunks to copies in a pack.
//! The file's content does not change.

use alloc::string::ToString;
use alloc::vec::Vec;

use super::edits::EditFiles;
use super::file::{Extent, File, Merging, Replacement};
use crate::names::node::Node;
use crate::names::permission;
use crate::{Catalog, Event};
use cairn_core_types::error::{Denial, MasterError};
use cairn_core_types::levels;
use cairn_core_types::message::{Edit, Edited, Piece};
use cairn_core_types::reached;

impl Catalog {
    /// Applies [`Edit::Move`], provided that the file still has that extent at that offset.
    pub(crate) fn apply_extent_move(
        &mut self,
        plan: &EditFiles<'_>,
        edit: &Edit,
        moved: &mut Vec<Extent>,
        events: &mut Vec<Event>,
    ) -> Result<Edited, MasterError> {
        let Edit::Move { file: id, offset, chunk, from, piece, keep } = edit else {
            return Err(MasterError::Protocol("the edit is not a move".into()));
        };
        if !permission::is_root(plan.identity) {
            return Err(MasterError::denied(id.to_string(), Denial::Root));
        }
        let changed = || MasterError::Changed(id.to_string());
        // A file that is being freed must not change.
        self.check_ancestors(plan.identity, *id).map_err(|_| changed())?;
        let node = self.namespace.node(*id).filter(|_| !self.packs.contains(id)).ok_or_else(changed)?;
        let file = node.file().ok_or_else(changed)?.clone();
        let to = offset.checked_add(piece.length.into()).ok_or_else(changed)?;
        let (_, start, current) =
            self.namespace.extents.from(*id, &file, *offset).next().ok_or_else(changed)?;
        let offset_in_extent = offset.checked_sub(start).ok_or_else(changed)?;
        let chunk_offset = u64::from(current.offset) + offset_in_extent;
        let is_unchanged = current.chunk == *chunk && chunk_offset == u64::from(*from);
        if !is_unchanged || to > start + u64::from(current.length) {
            reached!("catalog.move_of_changed_extent_rejected");
            return Err(changed());
        }
        self.check_moved_piece(plan, &file, piece)?;
        let copy = self.extent_of(plan.pack, piece)?;
        let merging = self.merging();
        let (range, old, new) = if current.is_hole && merging == Merging::Holes {
            // A copy of any of its zeros serves the whole hole.
            (start..start + current.span, current.as_data(), copy.as_hole(current.span))
        } else {
            (
                *offset..to,
                Extent::new(*chunk, *from, piece.length),
                Extent { is_hole: current.is_hole, ..copy },
            )
        };
        let length = file.length;
        let content = file.content.unwrap_or(*id);
        let at = node.modified;
        let change_time = if merging == Merging::Never { None } else { node.changed };
        let mut changes = Default::default();
        self.namespace.change(*id, node, at, |extents, file| {
            changes = extents.replace(*id, file, Replacement { range, extents: &[new], merging });
        });
        if change_time.is_some() {
            let mut node = self.namespace.existing_node(*id);
            node.changed = change_time;
            self.namespace.put(*id, &node);
        }
        self.count_replacement(*id, &[new], &changes);
        self.raise_targets(*id, &[new], events);
        // No class applies to a deleted file, but it must keep its redundancy while it can be restored.
        if self.rules.level >= levels::CLASS_INHERITANCE
            && self.has_classes()
            && self.is_discarded(*id)
            && self.chunk(old.chunk).is_some_and(|old| self.raise_target(new.chunk, old.keeping()))
        {
            events.push(Event::TargetsChanged(Vec::from([new.chunk])));
        }
        if *keep {
            // The retained extent takes over the file's reference, which is the first that was removed.
            changes.removed.remove(0);
            moved.push(old);
        }
        self.release_replaced(*id, changes, events);
        Ok(Edited::Done { offset: *offset, length, content })
    }

    /// Checks that `piece`, a range of a pack, may replace an extent of `file`.
    pub(crate) fn check_moved_piece(
        &self,
        plan: &EditFiles<'_>,
        file: &File,
        piece: &Piece,
    ) -> Result<(), MasterError> {
        if file.length == u64::from(piece.length) && !file.is_crc_unknown && file.crc != piece.crc {
            // The copy is corrupt or the original was misread. In either case, keep the old data.
            return Err(MasterError::InvalidArgument(
                "the moved data does not match the file's checksum".into(),
            ));
        }
        let pack = self.namespace.node(plan.pack);
        let replication = pack.as_ref().and_then(Node::file).map_or(0, |pack| pack.options.replication);
        if replication < file.options.replication && !self.has_classes() {
            return Err(MasterError::InvalidArgument("the file has more replicas than the pack".into()));
        }
        Ok(())
    }
}
