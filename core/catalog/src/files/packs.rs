//! Packs and file edits. A client appends all its writes to its own *pack*, a nameless file. Edits then
//! splice ranges of the pack's chunks into files. Chunks therefore stay write-once, and one log record can
//! change many files.
//!
//! Data that is not yet in any file can be addressed only through its pack, and becomes unreachable when the
//! pack ends. A pack's chunks live as long as any file or snapshot refers to a range of them.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::chunks::Owner;
use super::file::{Extent, File};
use super::uploads::check_options;
use crate::apply::Plan;
use crate::changes::Discard;
use crate::names::namespace::NOWHERE;
use crate::names::node::{Kind, Node};
use crate::names::path::Path;
use crate::names::search_permission::conceal;
use crate::names::trash::Deleted;
use crate::quotas::links::LinkBudget;
use crate::snapshots::moves::SnapshotMoves;
use crate::times::is_plausible;
use crate::{Catalog, Event};
use cairn_core_types::config::MAX_EDITED_EXTENTS;
use cairn_core_types::error::{Denial, MasterError, Reason};
use cairn_core_types::id::{Durability, FileId, UploadId};
use cairn_core_types::levels;
use cairn_core_types::message::{Deletion, Edit, Edited, Identity, MasterReply, Pack, Piece, StorageOptions};
use cairn_core_types::time::{UnixMs, UnixNs};

/// The maximum number of extents that one command adds. Before [`levels::JOINED`], this was also the limit
/// for an edited file.
const MAX_EXTENTS: u64 = 200_000;
/// An edited file may have [`MAX_EDITED_EXTENTS`] extents, plus one per this number of bytes. That is twice as many as
/// defragmentation leaves.
const BYTES_PER_EXTENT: u64 = 4_096;
/// Only a pack's owner may append to it.
const MODE: u16 = 0o600;

/// Packs that have not ended.
pub(crate) type Packs = BTreeSet<FileId>;

/// A batch of edits to apply.
pub(crate) struct EditFiles<'a> {
    pub(crate) identity: &'a Identity,
    pub(crate) pack: FileId,
    edits: &'a [Edit],
    undelete_ms: u64,
    links: LinkBudget,
}

/// A byte range of a file, and the extents that replace it.
struct Splice {
    from: u64,
    to: u64,
    new: Vec<Extent>,
    /// The checksum of the new data, if known.
    crc: Option<u32>,
}

impl Catalog {
    /// Iterates over the packs that have not ended.
    pub fn packs(&self) -> impl Iterator<Item = FileId> + '_ {
        self.packs.iter().copied()
    }

    /// Whether the log's feature level supports packs and edits.
    pub fn supports_packs(&self) -> bool {
        self.rules.level >= levels::PACKS
    }

    /// Whether access tokens are limited to byte ranges, so that files of different principals may share a
    /// chunk.
    pub fn has_range_tokens(&self) -> bool {
        self.windows
    }

    /// Whether the log has reached [`levels::JOINED`], from which contiguous extents are merged.
    pub(crate) fn has_joined_level(&self) -> bool {
        self.rules.level >= levels::JOINED
    }

    /// Resolves a content id to its file. Any other id is returned unchanged.
    pub fn file_of(&self, number: FileId) -> FileId {
        self.namespace.of_content(number).unwrap_or(number)
    }

    pub(crate) fn prepare_begin_pack<'a>(
        &self,
        identity: &'a Identity,
        options: StorageOptions,
    ) -> Result<Plan<'a>, MasterError> {
        check_options(options)?;
        if options.durability != Durability::Sync {
            return Err(MasterError::InvalidArgument("a pack must use `sync` durability".into()));
        }
        Ok(Plan::BeginPack(identity, options))
    }

    pub(crate) fn commit_begin_pack(
        &mut self,
        identity: &Identity,
        options: StorageOptions,
        at: UnixMs,
        events: &mut Vec<Event>,
    ) -> MasterReply {
        let file = self.begin_pack(identity, options, at, events);
        MasterReply::Pack(Pack {
            file,
            chunk_bytes: options.chunk_bytes,
            alone: self.has_members() && !self.windows,
        })
    }

    pub(crate) fn begin_pack(
        &mut self,
        identity: &Identity,
        options: StorageOptions,
        at: UnixMs,
        events: &mut Vec<Event>,
    ) -> FileId {
        let attributes = self.attributes(identity, MODE);
        let file = self.namespace.create_hidden(attributes, File::new(options), at);
        self.packs.insert(file);
        events.push(Event::PackBegun(file));
        file
    }

    /// Whether `pack` is a client's session for locks, open files or delegations.
    pub fn is_session(&self, pack: FileId) -> bool {
        self.may_block_others(pack) || self.first_hold(pack).is_some()
    }

    /// Whether a pack has locks or delegations, for which other clients may have to wait.
    pub fn may_block_others(&self, pack: FileId) -> bool {
        self.is_holder(pack) || self.locks.has_holder(pack)
    }

    pub fn may_use_pack(&self, identity: &Identity, pack: FileId) -> bool {
        self.pack_of(identity, pack).is_ok()
    }

    /// Returns the node of a live pack that `identity` may use.
    pub(crate) fn pack_of(&self, identity: &Identity, pack: FileId) -> Result<Node, MasterError> {
        let node = self.namespace.node(pack).filter(|_| self.packs.contains(&pack));
        let node = node.ok_or(MasterError::UploadGone(UploadId(pack.0)))?;
        if !self.namespace.owns(identity, &node) {
            return Err(MasterError::denied(pack.to_string(), Denial::ForeignPack));
        }
        Ok(node)
    }

    pub(crate) fn prepare_end_pack<'a>(
        &self,
        identity: &Identity,
        pack: FileId,
    ) -> Result<Plan<'a>, MasterError> {
        if !self.packs.contains(&pack) {
            return Ok(Plan::Answered(MasterReply::Done));
        }
        self.pack_of(identity, pack).map(|_| Plan::EndPack(pack))
    }

    /// Ends a pack with its locks and delegations. It is freed like an unrestorable trash entry once its last
    /// chunk is sealed.
    pub(crate) fn commit_end_pack(&mut self, pack: FileId, at: UnixMs, events: &mut Vec<Event>) {
        self.record_pack_release(pack);
        self.packs.remove(&pack);
        self.locks.end(pack);
        self.end_holds(pack);
        self.delegations.end(pack);
        self.revoked.end(pack);
        self.allowances.reset(pack);
        self.discard_hidden(pack, at, 0, 0);
        events.push(Event::PackGone(pack));
    }

    /// Whether `file` is or was a pack whose last chunk is still open.
    pub(crate) fn is_unsealed_pack(&self, file: FileId) -> bool {
        let tail = self.tails.chunk(file).and_then(|chunk| self.chunks.chunk(chunk));
        tail.is_some_and(|chunk| chunk.in_parts)
    }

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
        Ok(Plan::Edit(EditFiles { identity, pack, edits, undelete_ms, links: LinkBudget::default() }))
    }

    pub(crate) fn commit_edit(
        &mut self,
        plan: &EditFiles<'_>,
        at: UnixMs,
        events: &mut Vec<Event>,
    ) -> MasterReply {
        let mut refused: BTreeSet<FileId> = BTreeSet::new();
        let (mut moved, mut past, mut room) = (Vec::new(), SnapshotMoves::new(), MAX_EXTENTS);
        let joins = self.has_joined_level();
        let changed_before = |edit: &Edit| {
            let file = edit.stamp().and(edit.file())?;
            self.namespace.node(file).map(|node| (file, node.changed.unwrap_or(node.modified)))
        };
        let changed: BTreeMap<FileId, UnixNs> = plan.edits.iter().filter_map(changed_before).collect();
        let edit = |edit: &Edit| {
            // A move does not change the content, so later edits do not depend on its success.
            let file = edit.file().filter(|_| !(joins && matches!(edit, Edit::Move { .. })));
            if file.is_some_and(|file| refused.contains(&file)) {
                let why = "an earlier change to the same file was rejected";
                return Edited::Refused(MasterError::InvalidArgument(why.into()));
            }
            if edit.file() != self.namespace.deferred_file() {
                self.namespace.settle_lengths();
            }
            let done = match edit {
                Edit::Make { .. } => self.make_file(plan, edit, at, events),
                Edit::Publish { .. } => self.publish_file(plan, edit, at, events),
                Edit::Move { file, .. } if file.of_present() != *file => {
                    self.plan_snapshot_move(plan, edit, &mut past, &mut moved)
                }
                Edit::Move { .. } => self.apply_extent_move(plan, edit, &mut moved, events),
                Edit::Stamp { file, .. } | Edit::StampNs { file, .. } => {
                    let modified = edit.stamp().filter(|time| is_plausible(*time, at)).unwrap_or(at.into());
                    self.set_written(plan.identity, *file, modified, changed.get(file).copied())
                }
                Edit::SetAttributes { file, mode, owner, group, modified } => {
                    let names = (owner.as_deref(), group.as_deref());
                    self.edit_attributes(plan.identity, *file, (*mode, *modified), names, at)
                }
                &Edit::Admit { file, end, appended, is_buffered } => {
                    plan.links.buffered_file.set(is_buffered.then_some(file));
                    self.admit_batch(plan.identity, &plan.links, file, end, appended)
                }
                _ => self.edit_file(plan, edit, at, &mut room, events),
            };
            done.unwrap_or_else(|error| {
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
        self.move_in_snapshots(past);
        self.keep_moved(plan, moved, at);
        MasterReply::Edited { edits }
    }

    /// Retains the old extents of moved data for as long as a deleted file.
    fn keep_moved(&mut self, plan: &EditFiles<'_>, moved: Vec<Extent>, at: UnixMs) {
        if moved.is_empty() {
            return;
        }
        let attributes = self.attributes(plan.identity, MODE);
        let options =
            self.namespace.known(plan.pack).file().map_or_else(StorageOptions::default, |f| f.options);
        let id = self.namespace.create_hidden(attributes, File::new(options), at);
        let node = self.namespace.known(id);
        let bytes = self.namespace.change(id, node, at.into(), |extents, file| {
            moved.into_iter().for_each(|extent| extents.push(id, file, extent));
        });
        self.discard_hidden(id, at, plan.undelete_ms, bytes);
    }

    /// Adds a nameless file to the trash as an entry that cannot be restored.
    pub(crate) fn discard_hidden(&mut self, node: FileId, at: UnixMs, undelete_ms: u64, bytes: u64) {
        let owner = self.namespace.known(node).owner;
        let since = self.trash.time(at);
        let entry = self.trash.insert(Deleted {
            node,
            path: "".into(),
            deleted: at,
            since,
            expires: UnixMs(since.0.saturating_add(undelete_ms)),
            by: owner,
            owner,
            bytes,
            is_purged: false,
            reclaiming: None,
        });
        self.trash.reclaim_at(entry, node);
    }

    /// Maps a range of a pack to an extent. The range is always within one chunk, because each appended
    /// record is.
    pub(crate) fn extent_of(&self, pack: FileId, piece: &Piece) -> Result<Extent, MasterError> {
        let missing = || {
            MasterError::InvalidArgument(format!("{} bytes at {} are not in {pack}", piece.length, piece.at))
        };
        let node = self.namespace.node(pack).ok_or_else(missing)?;
        let file = node.file().ok_or_else(missing)?;
        let (start, room, extent) = match self.tails.chunk(pack) {
            Some(chunk) if piece.at >= file.length => {
                let capacity = self.chunks.granted(chunk).map_or(0, |open| open.capacity);
                (file.length, capacity, Extent::new(chunk, 0, 0))
            }
            _ => {
                let found = self.namespace.extents.from(pack, file, piece.at).next();
                let (_, start, extent) = found.ok_or_else(missing)?;
                (start, extent.length.into(), extent)
            }
        };
        let inside = piece.at - start;
        if piece.length == 0 || inside.saturating_add(piece.length.into()) > room {
            return Err(missing());
        }
        Ok(Extent::new(extent.chunk, extent.offset + inside as u32, piece.length))
    }

    /// Returns the node of a file that `identity` may edit now.
    pub(crate) fn changeable(&self, identity: &Identity, id: FileId) -> Result<Node, MasterError> {
        let missing = || MasterError::NotFound(self.name_for(identity, id));
        let in_trash = self.check_ancestors(identity, id)? && !self.is_unlinked(id);
        let node =
            self.namespace.node(id).filter(|_| !in_trash && !self.packs.contains(&id)).ok_or_else(missing)?;
        self.check_writable(identity, id, &node)?;
        if let Some(term) = self.tails.taken(id) {
            return Err(MasterError::Taken { path: self.name_for(identity, id), term: term.0 });
        }
        if self.tails.chunk(id).is_some() {
            return Err(MasterError::Busy(format!(
                "another client is appending to {}",
                self.name_for(identity, id)
            )));
        }
        Ok(node)
    }

    fn edit_file(
        &mut self,
        plan: &EditFiles<'_>,
        edit: &Edit,
        at: UnixMs,
        room: &mut u64,
        events: &mut Vec<Event>,
    ) -> Result<Edited, MasterError> {
        let id = edit.file().unwrap_or_default();
        let mut node = self.changeable(plan.identity, id)?;
        let Some(file) = node.file().cloned() else { return Err(MasterError::IsADirectory(id.to_string())) };
        let length = file.length;
        let wanted = file.options.replication;
        if let Some(pack) = self.namespace.node(plan.pack).as_ref().and_then(Node::file)
            && pack.options.replication < wanted
            && !self.has_classes()
        {
            return Err(MasterError::InvalidArgument(format!(
                "{} has {} replicas, but the new data has only {}",
                self.name_for(plan.identity, id),
                file.options.replication,
                pack.options.replication
            )));
        }
        let splice = match edit {
            Edit::Write { offset, .. } | Edit::Hole { offset, .. } if *offset > length => {
                return Err(MasterError::InvalidArgument(format!(
                    "{} ends at {length}, before the write offset {offset}",
                    self.name_for(plan.identity, id)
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
            Edit::Fill { length: wanted, piece, .. } => {
                let new = self.hole_extents(plan, (id, &file), piece, wanted.saturating_sub(length), room)?;
                Splice { from: length, to: length, new, crc: None }
            }
            Edit::Hole { offset, length: size, piece, .. } => {
                let new = self.hole_extents(plan, (id, &file), piece, *size, room)?;
                Splice { from: *offset, to: offset.saturating_add(*size).min(length), new, crc: None }
            }
            Edit::Cut { length: wanted, .. } => {
                Splice { from: (*wanted).min(length), to: length, new: Vec::new(), crc: Some(0) }
            }
            Edit::Guard { holder, .. } if self.packs.contains(holder) => {
                Splice { from: length, to: length, new: Vec::new(), crc: None }
            }
            Edit::Guard { .. } => {
                let path = format!("a lock of {}", self.name_for(plan.identity, id));
                return Err(MasterError::Taken { path, term: 0 });
            }
            Edit::Make { .. }
            | Edit::Publish { .. }
            | Edit::Admit { .. }
            | Edit::Move { .. }
            | Edit::SetAttributes { .. }
            | Edit::Stamp { .. }
            | Edit::StampNs { .. } => {
                return Err(MasterError::Protocol("the edit does not modify file data".into()));
            }
        };
        let Splice { from, to, new, crc } = splice;
        if from == to && new.is_empty() {
            return Ok(Edited::Done { offset: from, length, content: file.content.unwrap_or(id) });
        }
        if !new.is_empty() {
            self.check_fragments(plan.identity, id, &file, new.len() as u64 + 1)?;
        }
        let added: u64 = new.iter().map(|extent| u64::from(extent.length)).sum();
        if to == length && from + added != length {
            self.admit_length(plan.identity, &plan.links, (id, &node), from + added)?;
        }
        node.mode = self.mode_after_write(plan.identity, &node).unwrap_or(node.mode);
        // A file that only grows keeps its content id.
        if from < to {
            let mut file = file;
            self.namespace.renew(id, &mut file);
            node.kind = Kind::File(file);
        }
        let (mut gone, mut now) = (Vec::new(), (0, FileId(0)));

        let joins = self.has_joined_level();
        self.namespace.change(id, node, self.namespace.clock.time(at), |extents, file| {
            if from == 0 && to == length {
                (file.crc, file.is_crc_unknown) = (0, false);
            }
            file.extend_crc(crc.filter(|_| from == length || (from, to) == (0, length)), added);
            gone = extents.replace(id, file, (from, to), &new, joins);
            now = (file.length, file.content.unwrap_or(id));
        });
        for extent in &gone {
            self.chunks.make_partially_referenced(extent.chunk);
        }
        for extent in &new {
            self.chunks.share(extent.chunk, id, extent.length);
        }
        self.raise_targets(id, &new, events);
        let gone = gone.into_iter().map(|extent| (extent.chunk, Owner::File(id), extent.length));
        self.release(gone.collect(), false, events);
        Ok(Edited::Done { offset: from, length: now.0, content: now.1 })
    }

    /// Returns the extents of a hole of `length` bytes, which repeat the zeros in `piece`.
    fn hole_extents(
        &self,
        plan: &EditFiles<'_>,
        (id, file): (FileId, &File),
        piece: &Piece,
        length: u64,
        room: &mut u64,
    ) -> Result<Vec<Extent>, MasterError> {
        let extent =
            Extent { is_hole: self.rules.level >= levels::SAFETY, ..self.extent_of(plan.pack, piece)? };
        let times = length.div_ceil(piece.length.into());
        // Limit the work of one record to that of one file.
        self.check_fragments(plan.identity, id, file, times)?;
        *room = room.checked_sub(times).ok_or_else(|| {
            MasterError::Busy("too much to fill in one request; send the rest in the next".into())
        })?;
        let mut new = alloc::vec![extent; times as usize];
        if let Some(last) = new.last_mut() {
            last.length = (length - (times - 1) * u64::from(piece.length)) as u32;
        }
        Ok(new)
    }

    /// Sets a file's modification time to the time of a write. `changed` is its change time before this
    /// record, which may be later.
    fn set_written(
        &mut self,
        identity: &Identity,
        id: FileId,
        modified: UnixNs,
        changed: Option<UnixNs>,
    ) -> Result<Edited, MasterError> {
        let node = self.changeable(identity, id)?;
        let file = node.regular_file(|| id.to_string())?;
        let done =
            Edited::Done { offset: file.length, length: file.length, content: file.content.unwrap_or(id) };
        let changed = changed.filter(|changed| *changed > modified);
        self.namespace.put(id, &Node { modified, changed, ..node });
        Ok(done)
    }

    /// Applies [`Edit::SetAttributes`]. A file with an open tail is not changeable, so no appender can lose a permission here.
    fn edit_attributes(
        &mut self,
        identity: &Identity,
        id: FileId,
        (mode, modified): (Option<u16>, Option<UnixNs>),
        names: (Option<&str>, Option<&str>),
        at: UnixMs,
    ) -> Result<Edited, MasterError> {
        let node = self.changeable(identity, id)?;
        let file = node.regular_file(|| id.to_string())?;
        let done =
            Edited::Done { offset: file.length, length: file.length, content: file.content.unwrap_or(id) };
        if let Plan::SetAttributes(_, new) =
            self.prepare_set_attributes(identity, id, mode, names, modified)?
        {
            self.commit_set_attributes(identity, &new, at);
        }
        Ok(done)
    }

    fn check_fragments(
        &self,
        identity: &Identity,
        id: FileId,
        file: &File,
        more: u64,
    ) -> Result<(), MasterError> {
        let extents = u64::from(file.extents).saturating_add(more);
        let by_length = (MAX_EDITED_EXTENTS + file.length / BYTES_PER_EXTENT).min(u64::from(u32::MAX / 2));
        let max = if self.has_joined_level() { by_length } else { MAX_EXTENTS };
        if extents <= max {
            return Ok(());
        }
        // Released mounts look for "parts; at most".
        let detail =
            format!("{} would consist of {extents} parts; at most {max}", self.name_for(identity, id));
        Err(MasterError::invalid(Reason::TooManyExtents, detail))
    }

    /// Creates a file whose data is entirely in the pack.
    pub(crate) fn make_file(
        &mut self,
        plan: &EditFiles<'_>,
        edit: &Edit,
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
        let place = self.whole_file_place(plan.identity, &Path::parse(path)?, *replace, *mode)?;
        self.check_new_file_quota(plan.identity, &place, extent.map_or(0, |extent| extent.length.into()))?;

        if let Some(node) = place.existing {
            self.commit_discard(&Discard::new(node, path, plan.identity, plan.undelete_ms), at);
        }
        let mut file = File::new(options);
        file.crc = piece.map_or(0, |piece| piece.crc);
        let id =
            self.create_whole_file(plan.identity, &place, *mode, (file, extent.into_iter().collect()), at);
        if let Some(replaced) = place.existing {
            self.inherit_class(replaced, id);
        }
        if let Some(extent) = extent {
            self.chunks.share(extent.chunk, id, extent.length);
            // The writer chose its pack without knowing the class of the replaced file.
            if self.rules.level >= levels::SAFETY && self.classes.has_own_class(id) {
                self.raise_targets(id, &[extent], events);
            }
        }
        if let Some(modified) = modified {
            let mut node = self.namespace.known(id);
            node.modified = (*modified).into();
            self.namespace.put(id, &node);
        }
        let node = self.namespace.known(id);
        // Omit the path: the caller knows it, and the deduplication table has to store the response.
        let mut status = self.namespace.status(id, &node, "");
        conceal(plan.identity, &mut status);
        Ok(Edited::Made(status))
    }
}
