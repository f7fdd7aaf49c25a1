//! Compaction of snapshots: repoints their extents to copies in a pack, so that a mostly dead chunk can be
//! freed although snapshots need part of it.

use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::extent_scan::ExtentLocation;
use crate::files::edits::EditFiles;
use crate::files::file::{self, Extent};
use crate::names::node::{Kind, Node};
use crate::names::permission;
use crate::tree::UpdatedPages;
use crate::tree::number;
use crate::{Catalog, Event};
use cairn_core_types::error::{Denial, MasterError};
use cairn_core_types::id::{ChunkId, FileId};
use cairn_core_types::levels;
use cairn_core_types::message::{Edit, Edited};

/// Old extent locations and their new extents, keyed by the directory whose snapshots contain them.
pub(crate) type SnapshotMoves = BTreeMap<FileId, Vec<(ExtentLocation, Extent)>>;

impl Catalog {
    /// Validates an [`Edit::Move`] of a file in a snapshot and adds it to `moves`. At the end of the record,
    /// the move is applied to all snapshots of that directory that have the same extent.
    pub(crate) fn plan_snapshot_move(
        &mut self,
        plan: &EditFiles<'_>,
        edit: &Edit,
        moves: &mut SnapshotMoves,
        retained: &mut Vec<Extent>,
    ) -> Result<Edited, MasterError> {
        let Edit::Move { file: id, offset, chunk, from, piece, keep } = edit else {
            return Err(MasterError::Protocol("the edit is not a move".into()));
        };
        if !permission::is_root(plan.identity) {
            return Err(MasterError::denied(id.to_string(), Denial::Root));
        }
        let changed = || MasterError::Changed(id.to_string());
        let (namespace, file_id, number) = self
            .namespace_of(*id)
            .filter(|_| self.has_level(levels::SNAPSHOT_MANAGEMENT))
            .ok_or_else(changed)?;
        let node = namespace.node(file_id).ok_or_else(changed)?;
        let file = node.file().ok_or_else(changed)?;
        let old = Extent::new(*chunk, *from, piece.length);
        let location = match file.inline_extent() {
            Some(inline) if inline.as_data() == old && *offset == 0 => {
                ExtentLocation { file: file_id, offset: None, extent: old }
            }
            None if namespace.extents.at(file_id, *offset).map(Extent::as_data) == Some(old) => {
                ExtentLocation { file: file_id, offset: Some(*offset), extent: old }
            }
            _ => return Err(changed()),
        };
        self.check_moved_piece(plan, file, piece)?;
        let new = self.extent_of(plan.pack, piece)?;
        let done =
            Edited::Done { offset: *offset, length: file.length, content: file.content.unwrap_or(file_id) };
        let directory = self.snapshots.all.get(&number).ok_or_else(changed)?.directory;
        moves.entry(directory).or_default().push((location, new));
        if *keep {
            self.chunks.make_partially_referenced(old.chunk);
            // The request may name a file outside the snapshot's directory, whose chunks the snapshot does
            // not retain.
            self.chunks.share_if_present(old.chunk, file_id, old.length);
            retained.push(old);
        }
        Ok(done)
    }

    /// Raises the targets of the chunks into which `edits` moved snapshot data, so that the data keeps its
    /// redundancy.
    pub(crate) fn raise_targets_of_moved(
        &mut self,
        pack: FileId,
        edits: &[Edit],
        done: &[Edited],
        events: &mut Vec<Event>,
    ) {
        for (edit, done) in edits.iter().zip(done) {
            if let (Edit::Move { file, chunk, piece, .. }, Edited::Done { .. }) = (edit, done)
                && file.of_present() != *file
                && let (Some(old), Ok(new)) = (self.chunk(*chunk), self.extent_of(pack, piece))
                && self.raise_target(new.chunk, old.keeping())
            {
                events.push(Event::TargetsChanged(Vec::from([new.chunk])));
            }
        }
    }

    /// Applies the collected moves. Pages that snapshots share remain shared.
    pub(crate) fn move_in_snapshots(&mut self, moves: SnapshotMoves) {
        if moves.is_empty() {
            return;
        }
        for (directory, moves) in moves {
            let latest = moves.iter().map(|(_, new)| new.chunk).max().unwrap_or_default();
            let mut files = BTreeMap::new();
            let mut rows = BTreeMap::new();
            for (ExtentLocation { file, offset, extent }, new) in moves {
                match offset {
                    None => files.insert(number::key(file.0), (extent, new)),
                    Some(offset) => rows.insert(file::key(file, offset), (extent, new)),
                };
            }
            let [keys_of_files, keys_of_rows] =
                [&files, &rows].map(|moves| moves.keys().cloned().collect::<Vec<_>>());
            let update_file = |key: &[u8], row: &[u8]| {
                let (old, new) = files.get(key)?;
                let mut node = Node::read(row)?;
                let Kind::File(file) = &mut node.kind else { return None };
                if file.inline_extent().map(Extent::as_data) != Some(*old) {
                    return None;
                }
                file.inline = Some((new.chunk, new.offset));
                Some(node.write())
            };
            let update_row = |key: &[u8], row: &[u8]| {
                let (old, new) = rows.get(key)?;
                file::row_after_move(key, row, *old, *new)
            };
            let mut changed_files = UpdatedPages::default();
            let mut changed_rows = UpdatedPages::default();
            let snapshots =
                self.snapshots.all.values_mut().filter(|snapshot| snapshot.directory == directory);
            for snapshot in snapshots {
                let Some(namespace) = snapshot.namespace.as_mut().map(Arc::make_mut) else { continue };
                namespace.nodes.change_with(&keys_of_files, &update_file, &mut changed_files);
                namespace.extents.rows.change_with(&keys_of_rows, &update_row, &mut changed_rows);
                snapshot.next_chunk = snapshot.next_chunk.max(ChunkId(latest.0 + 1));
            }
        }
        self.chunks.snapshot_only.before = self.snapshots.next_chunk();
        // The old chunks may now be collectable.
        self.chunks.snapshot_only.latest = self.chunks.snapshot_only.now;
    }
}
