//! File edits, which splice ranges of a [pack](super::packs)'s chunks into files. Chunks therefore stay
//! write-once, and one log record can change many files.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cell::Cell;

use super::file::{Contents, Extent, File, Merging, ReferenceChanges, Replacement};
use super::holes::check_file_length;
use super::overwrite::NewFile;
use super::packs::PACK_MODE;
use crate::apply::Plan;
use crate::changes::{Discard, NewAttributes};
use crate::names::namespace::NOWHERE;
use crate::names::namespace::journal::NodeChange;
use crate::names::node::{Kind, Node};
use crate::names::path::Path;
use crate::names::search_permission::redact_if_unreadable;
use crate::quotas::growth::Resize;
use crate::quotas::links::LinkBudget;
use crate::snapshots::moves::SnapshotMoves;
use crate::times::is_plausible;
use crate::versions::NewVersion;
use crate::{Catalog, Event};
use cairn_core_types::config::MAX_EDITED_EXTENTS;
use cairn_core_types::error::{MasterError, Reason};
use cairn_core_types::id::{ExclusiveWriter, FileId};
use cairn_core_types::levels;
use cairn_core_types::message::{Deletion, Edit, Edited, Identity, MasterReply, Piece, StorageOptions};
use cairn_core_types::reached;
use cairn_core_types::time::{UnixMs, UnixNs};

/// The maximum number of extents that one command adds. Before [`levels::EXTENT_MERGING`], this was also the
/// limit for an edited file.
const MAX_EXTENTS: u64 = 200_000;

/// An edited file may have [`MAX_EDITED_EXTENTS`] extents, plus one per this number of bytes. That is twice
/// as many as defragmentation leaves.
const BYTES_PER_EXTENT: u64 = 4_096;

/// A batch of edits to apply.
pub(crate) struct EditFiles<'a> {
    pub(crate) identity: &'a Identity,
    pub(crate) pack: FileId,
    edits: &'a [Edit],
    pub(super) undelete_ms: u64,
    pub(crate) links: LinkBudget,
    /// Below [`levels::WHOLE_HOLES`], the number of extents that the holes of this batch may still add. It
    /// limits the work of one record.
    hole_budget: Cell<u64>,
}

impl EditFiles<'_> {
    /// Returns the extents of a hole of `length` bytes, which repeat `zeros`.
    fn repeat_zeros(&self, zeros: Extent, length: u64) -> Result<Vec<Extent>, MasterError> {
        let count = length.div_ceil(zeros.length.into());
        let Some(budget) = self.hole_budget.get().checked_sub(count) else {
            return Err(MasterError::Busy(
                "too much to fill in one request; send the rest in the next".into(),
            ));
        };
        self.hole_budget.set(budget);
        let mut extents = alloc::vec![zeros; count as usize];
        if let Some(last) = extents.last_mut() {
            last.span = length - (count - 1) * zeros.span;
            last.length = last.span as u32;
        }
        Ok(extents)
    }
}

/// A byte range of a file, and the extents that replace it.
pub(super) struct Splice {
    pub(super) from: u64,
    pub(super) to: u64,
    pub(super) new: Vec<Extent>,
    /// The checksum of the new data, if known.
    pub(super) crc: Option<u32>,
}

impl Catalog {
    pub(crate) fn prepare_edit<'a>(
        &self,
        identity: &'a Identity,
        pack: FileId,
        edits: &'a [Edit],
        undelete_ms: u64,
    ) -> Result<Plan<'a>, MasterError> {
        if pack != NOWHERE {
            self.pack_of(identity, pack)?;
        }
        Ok(Plan::Edit(EditFiles {
            identity,
            pack,
            edits,
            undelete_ms,
            links: LinkBudget::default(),
            hole_budget: Cell::new(MAX_EXTENTS),
        }))
    }

    pub(crate) fn commit_edit(
        &mut self,
        plan: &EditFiles<'_>,
        at: UnixMs,
        events: &mut Vec<Event>,
    ) -> MasterReply {
        let mut refused: BTreeSet<FileId> = BTreeSet::new();
        let mut moved = Vec::new();
        let mut snapshot_moves = SnapshotMoves::new();
        let changed_before = |edit: &Edit| {
            let file = edit.stamp().and(edit.file())?;
            self.namespace.node(file).map(|node| (file, node.changed.unwrap_or(node.modified)))
        };
        let changed: BTreeMap<FileId, UnixNs> = plan.edits.iter().filter_map(changed_before).collect();
        let edit = |edit: &Edit| {
            // A move does not change the content, so later edits do not depend on its success.
            let is_independent = self.has_level(levels::EXTENT_MERGING) && matches!(edit, Edit::Move { .. });
            let file = if is_independent { None } else { edit.file() };
            if file.is_some_and(|file| refused.contains(&file)) {
                let message = "an earlier change to the same file was rejected";
                return Edited::Refused(MasterError::InvalidArgument(message.into()));
            }
            if edit.file() != self.namespace.deferred_file() {
                self.namespace.settle_lengths();
            }
            let result = match edit {
                Edit::Make { .. } => self.make_file(plan, edit, None, at, events),
                Edit::Publish { .. } => self.publish_file(plan, edit, at, events),
                Edit::Move { file, .. } if file.of_present() != *file => {
                    self.plan_snapshot_move(plan, edit, &mut snapshot_moves, &mut moved)
                }
                Edit::Move { .. } => self.apply_extent_move(plan, edit, &mut moved, events),
                Edit::Stamp { file, .. } | Edit::StampNs { file, .. } => {
                    let modified = edit.stamp().filter(|time| is_plausible(*time, at)).unwrap_or(at.into());
                    self.set_write_time(plan.identity, *file, modified, changed.get(file).copied())
                }
                &Edit::SetAttributes { file, mode, ref owner, ref group, modified } => {
                    let new = NewAttributes {
                        node: file,
                        mode,
                        owner: owner.as_deref(),
                        group: group.as_deref(),
                        modified,
                    };
                    self.edit_attributes(plan.identity, new, at)
                }
                &Edit::Admit { file, end, appended, is_buffered } => {
                    plan.links.buffered_file.set(is_buffered.then_some(file));
                    self.admit_batch(plan, file, end, appended)
                }
                &Edit::CloseStream { file, term } => {
                    self.close_stream_in_edit(plan.identity, file, term, events)
                }
                _ => self.edit_file(plan, edit, at, events),
            };
            result.unwrap_or_else(|error| {
                refused.extend(file);
                // Omit the path: the caller knows it, and the deduplication table has to store the response.
                let error = Deletion::Refused(error).at("").err().map(|error| match error {
                    MasterError::AlreadyExists(_) if file.is_none() => {
                        MasterError::AlreadyExists(String::new())
                    }
                    MasterError::NotFound(_) if file.is_none() => MasterError::NotFound(String::new()),
                    error => error,
                });
                Edited::Refused(error.unwrap_or_else(|| MasterError::Changed(String::new())))
            })
        };
        let edits: Vec<Edited> = plan.edits.iter().map(edit).collect();
        self.raise_referenced_end(plan.pack, plan.edits, &edits);
        self.namespace.settle_lengths();
        self.move_in_snapshots(snapshot_moves);
        self.retain_moved_extents(plan, moved, at);
        MasterReply::Edited { edits }
    }

    /// Retains the old extents of moved data for as long as a deleted file.
    fn retain_moved_extents(&mut self, plan: &EditFiles<'_>, moved: Vec<Extent>, at: UnixMs) {
        if moved.is_empty() {
            return;
        }
        let attributes = self.attributes(plan.identity, PACK_MODE);
        let options = self
            .namespace
            .existing_node(plan.pack)
            .file()
            .map_or_else(StorageOptions::default, |f| f.options);
        let id = self.namespace.create_hidden(attributes, File::new(options), at);
        let node = self.namespace.existing_node(id);
        let bytes = self.namespace.change(id, node, at.into(), |extents, file| {
            moved.into_iter().for_each(|extent| extents.push(id, file, extent));
        });
        self.discard_hidden(id, at, plan.undelete_ms, bytes);
    }

    /// Returns the node of a file that `identity` may edit now.
    pub(crate) fn editable_node(&self, identity: &Identity, id: FileId) -> Result<Node, MasterError> {
        let missing = || MasterError::NotFound(self.visible_name_of(identity, id));
        let in_trash = self.check_ancestors(identity, id)? && !self.is_unlinked(id);
        if in_trash || self.packs.contains(&id) {
            return Err(missing());
        }
        let node = self.namespace.node(id).ok_or_else(missing)?;
        self.check_not_versioned(identity, id)?;
        self.check_writable(identity, id, &node)?;
        if self.exclusive_writer(id).is_some() {
            return Err(self.taken_error(self.visible_name_of(identity, id), id, ExclusiveWriter::NONE));
        }
        if self.tails.chunk(id).is_some() {
            reached!("catalog.edit_of_open_log_rejected");
            return Err(MasterError::Busy(format!(
                "another client is appending to {}",
                self.visible_name_of(identity, id)
            )));
        }
        Ok(node)
    }

    fn edit_file(
        &mut self,
        plan: &EditFiles<'_>,
        edit: &Edit,
        at: UnixMs,
        events: &mut Vec<Event>,
    ) -> Result<Edited, MasterError> {
        let id = edit.file().unwrap_or_default();
        let node = self.editable_node(plan.identity, id)?;
        let Some(file) = node.file().cloned() else { return Err(MasterError::IsADirectory(id.to_string())) };
        let length = file.length;
        let required_replicas = file.options.replication;
        if let Some(pack) = self.namespace.node(plan.pack).as_ref().and_then(Node::file)
            && pack.options.replication < required_replicas
            && !self.has_classes()
        {
            return Err(MasterError::InvalidArgument(format!(
                "{} has {} replicas, but the new data has only {}",
                self.visible_name_of(plan.identity, id),
                file.options.replication,
                pack.options.replication
            )));
        }
        let Splice { from, to, new, crc } = self.splice_of(plan, edit, id, &file)?;
        if from == to && new.is_empty() {
            return Ok(Edited::Done { offset: from, length, content: file.content.unwrap_or(id) });
        }
        if !new.is_empty() {
            self.check_extent_limit(plan.identity, id, &file, new.len() as u64 + 1)?;
        }
        let added: u64 = new.iter().map(|extent| extent.span).sum();
        if to == length && from + added != length {
            self.admit_length(plan.identity, &plan.links, Resize { id, node: &node, length: from + added })?;
        }
        Ok(self.apply_splice(plan.identity, id, Splice { from, to, new, crc }, at, events))
    }

    /// Changes the data of a regular file.
    pub(super) fn apply_splice(
        &mut self,
        identity: &Identity,
        id: FileId,
        splice: Splice,
        at: UnixMs,
        events: &mut Vec<Event>,
    ) -> Edited {
        let Splice { from, to, new, crc } = splice;
        let mut node = self.namespace.existing_node(id);
        let length = node.file().map_or(0, |file| file.length);
        let added: u64 = new.iter().map(|extent| extent.span).sum();
        node.mode = self.mode_after_write(identity, &node).unwrap_or(node.mode);
        self.clear_capability(id);
        self.clear_version(id);
        // A file that only grows keeps its content id.
        if from < to
            && let Kind::File(file) = &mut node.kind
        {
            self.namespace.assign_content_id(id, file);
        }
        let mut changes = ReferenceChanges::default();
        let mut new_length = 0;
        let mut content = id;
        let merging = self.merging();
        self.namespace.change(id, node, self.namespace.clock.time(at), |extents, file| {
            let replaces_all = from == 0 && to == length;
            if replaces_all {
                file.crc = 0;
                file.is_crc_unknown = false;
            }
            file.extend_crc(if replaces_all || from == length { crc } else { None }, added);
            changes = extents.replace(id, file, Replacement { range: from..to, extents: &new, merging });
            new_length = file.length;
            content = file.content.unwrap_or(id);
        });
        self.count_replacement(id, &new, &changes);
        self.namespace.journal.note(id, NodeChange::Written);
        self.raise_targets(id, &new, events);
        self.release_replaced(id, changes, events);
        Edited::Done { offset: from, length: new_length, content }
    }

    fn splice_of(
        &self,
        plan: &EditFiles<'_>,
        edit: &Edit,
        id: FileId,
        file: &File,
    ) -> Result<Splice, MasterError> {
        let length = file.length;
        let hole = |piece: &Piece, start: u64, size: u64| {
            let zeros = Extent {
                is_hole: self.rules.level >= levels::POSIX_FILES,
                ..self.extent_of(plan.pack, piece)?
            };
            if self.merging() == Merging::Holes {
                let end = start.saturating_add(size);
                if end > length {
                    check_file_length(end, || self.visible_name_of(plan.identity, id))?;
                }
                return Ok(Vec::from_iter((size > 0).then(|| zeros.as_hole(size))));
            }
            self.check_extent_limit(plan.identity, id, file, size.div_ceil(zeros.length.into()))?;
            plan.repeat_zeros(zeros, size)
        };
        Ok(match edit {
            Edit::Write { offset, .. } | Edit::Hole { offset, .. } if *offset > length => {
                return Err(MasterError::InvalidArgument(format!(
                    "{} ends at {length}, before the write offset {offset}",
                    self.visible_name_of(plan.identity, id)
                )));
            }
            Edit::Write { offset, piece, .. } => {
                let to = (offset + u64::from(piece.length)).min(length);
                let new = Vec::from([self.extent_of(plan.pack, piece)?]);
                Splice { from: *offset, to, new, crc: Some(piece.crc) }
            }
            Edit::Append { piece, .. } => {
                let new = Vec::from([self.extent_of(plan.pack, piece)?]);
                Splice { from: length, to: length, new, crc: Some(piece.crc) }
            }
            Edit::Fill { length: new_length, piece, .. } => {
                let new = hole(piece, length, new_length.saturating_sub(length))?;
                Splice { from: length, to: length, new, crc: None }
            }
            Edit::Hole { offset, length: size, piece, .. } => {
                let new = hole(piece, *offset, *size)?;
                Splice { from: *offset, to: offset.saturating_add(*size).min(length), new, crc: None }
            }
            Edit::Cut { length: new_length, .. } => {
                Splice { from: (*new_length).min(length), to: length, new: Vec::new(), crc: Some(0) }
            }
            Edit::Guard { holder, .. } if self.packs.contains(holder) => {
                Splice { from: length, to: length, new: Vec::new(), crc: None }
            }
            Edit::Guard { .. } => {
                let path = format!("a lock of {}", self.visible_name_of(plan.identity, id));
                return Err(MasterError::Taken { path, term: 0 });
            }
            Edit::Make { .. }
            | Edit::Publish { .. }
            | Edit::Admit { .. }
            | Edit::CloseStream { .. }
            | Edit::Move { .. }
            | Edit::SetAttributes { .. }
            | Edit::Stamp { .. }
            | Edit::StampNs { .. } => {
                return Err(MasterError::Protocol("the edit does not modify file data".into()));
            }
        })
    }

    /// Sets a file's modification time to the time of a write. `changed` is its change time before this
    /// record, which may be later.
    fn set_write_time(
        &mut self,
        identity: &Identity,
        id: FileId,
        modified: UnixNs,
        changed: Option<UnixNs>,
    ) -> Result<Edited, MasterError> {
        let node = self.editable_node(identity, id)?;
        let file = node.regular_file(|| id.to_string())?;
        let done =
            Edited::Done { offset: file.length, length: file.length, content: file.content.unwrap_or(id) };
        let changed = changed.filter(|changed| *changed > modified);
        self.namespace.journal.note(id, NodeChange::Written);
        self.namespace.put(id, &Node { modified, changed, ..node });
        Ok(done)
    }

    /// Applies [`Edit::SetAttributes`]. A file with an open tail is not changeable, so no appender can lose a
    /// permission here.
    fn edit_attributes(
        &mut self,
        identity: &Identity,
        new: NewAttributes<'_>,
        at: UnixMs,
    ) -> Result<Edited, MasterError> {
        let id = new.node;
        let node = self.editable_node(identity, id)?;
        let file = node.regular_file(|| id.to_string())?;
        let done =
            Edited::Done { offset: file.length, length: file.length, content: file.content.unwrap_or(id) };
        if let Plan::SetAttributes(_, new) = self.prepare_set_attributes(identity, new)? {
            self.commit_set_attributes(identity, &new, at);
        }
        Ok(done)
    }

    fn check_extent_limit(
        &self,
        identity: &Identity,
        id: FileId,
        file: &File,
        added_extents: u64,
    ) -> Result<(), MasterError> {
        let extents = u64::from(file.extents).saturating_add(added_extents);
        let by_length = (MAX_EDITED_EXTENTS + file.length / BYTES_PER_EXTENT).min(u64::from(u32::MAX / 2));
        let max = if self.has_level(levels::EXTENT_MERGING) { by_length } else { MAX_EXTENTS };
        if extents <= max {
            return Ok(());
        }
        // Released mounts look for "parts; at most".
        let detail =
            format!("{} would consist of {extents} parts; at most {max}", self.visible_name_of(identity, id));
        Err(MasterError::invalid(Reason::TooManyExtents, detail))
    }

    /// Creates a file whose data is entirely in the pack.
    pub(crate) fn make_file(
        &mut self,
        plan: &EditFiles<'_>,
        edit: &Edit,
        new_version: Option<NewVersion<'_>>,
        at: UnixMs,
        events: &mut Vec<Event>,
    ) -> Result<Edited, MasterError> {
        let Edit::Make { path, replace, mode, modified, piece } = edit else {
            return Err(MasterError::Protocol("the edit does not create a file".into()));
        };
        self.check_whole_file_mode(*mode)?;
        let node = self.pack_of(plan.identity, plan.pack)?;
        let options = node.file().map_or_else(StorageOptions::default, |file| file.options);
        let extent = piece.as_ref().map(|piece| self.extent_of(plan.pack, piece)).transpose()?;
        self.check_name_level([path, ""])?;
        let parsed = Path::parse(path)?;
        if new_version.is_none() {
            self.check_path_not_versioned(plan.identity, &parsed)?;
        }
        let slot = self.whole_file_slot(plan.identity, &parsed, *replace, *mode)?;
        let length = extent.map_or(0, |extent| extent.length.into());
        self.check_new_version_quota(plan.identity, &slot, length, new_version.as_ref())?;

        let version = new_version.map(|new| self.displace_current(&new, at, events));
        if let Some(node) = slot.existing.filter(|_| version.is_none()) {
            self.commit_discard(&Discard::new(node, path, plan.identity, plan.undelete_ms), at);
        }
        let mut file = File::new(options);
        file.crc = piece.map_or(0, |piece| piece.crc);
        let contents = Contents { file, extents: extent.into_iter().collect() };
        let id = self.create_whole_file(&slot, NewFile { creator: plan.identity, mode: *mode, contents }, at);
        if let Some(version) = version {
            self.label_version(id, version);
        }
        if let Some(replaced) = slot.existing {
            self.inherit_class(replaced, id);
        }
        if let Some(extent) = extent {
            self.chunks.share(extent.chunk, id, extent.length);
            // The writer chose its pack without knowing the class of the replaced file.
            if self.rules.level >= levels::CLASS_INHERITANCE && self.classes.has_own_class(id) {
                self.raise_targets(id, &[extent], events);
            }
        }
        if let Some(modified) = modified {
            let mut node = self.namespace.existing_node(id);
            node.modified = (*modified).into();
            self.namespace.put(id, &node);
        }
        let node = self.namespace.existing_node(id);
        // Omit the path: the caller knows it, and the deduplication table has to store the response.
        let mut status = self.namespace.status(id, &node, "");
        redact_if_unreadable(plan.identity, &mut status);
        Ok(Edited::Made(status))
    }
}
