//! Packs. A client appends all its writes to its own *pack*, a nameless file. [Edits](super::edits) then
//! splice ranges of the pack into files.
//!
//! Data that is not yet in any file can be addressed only through its pack, and becomes unreachable when the
//! pack ends. A pack's chunks live as long as any file or snapshot refers to a range of them.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;

use super::file::{Extent, File};
use super::uploads::check_options;
use crate::apply::Plan;
use crate::names::node::Node;
use crate::names::trash::Deleted;
use crate::{Catalog, Event};
use cairn_core_types::error::{Denial, MasterError};
use cairn_core_types::id::{Durability, FileId, UploadId};
use cairn_core_types::levels;
use cairn_core_types::message::{Identity, MasterReply, Pack, Piece, StorageOptions};
use cairn_core_types::time::UnixMs;

/// Only a pack's owner may append to it.
pub(super) const PACK_MODE: u16 = 0o600;

/// Packs that have not ended.
pub(crate) type Packs = BTreeSet<FileId>;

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
        self.range_tokens
    }

    /// Whether the log has reached `level`, which is one of [`levels`].
    pub(crate) fn has_level(&self, level: u32) -> bool {
        self.rules.level >= level
    }

    /// Resolves a content id to its file. Any other id is returned unchanged.
    pub fn file_of(&self, content_id: FileId) -> FileId {
        self.namespace.file_of_content(content_id).unwrap_or(content_id)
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
            alone: self.has_members() && !self.range_tokens,
        })
    }

    pub(crate) fn begin_pack(
        &mut self,
        identity: &Identity,
        options: StorageOptions,
        at: UnixMs,
        events: &mut Vec<Event>,
    ) -> FileId {
        let attributes = self.attributes(identity, PACK_MODE);
        let file = self.namespace.create_hidden(attributes, File::new(options), at);
        self.packs.insert(file);
        events.push(Event::PackBegun(file));
        file
    }

    /// Whether `pack` is a client's session for locks, open files or delegations.
    pub fn is_session(&self, pack: FileId) -> bool {
        self.may_block_others(pack) || self.first_hold(pack).is_some()
    }

    /// Whether a pack has locks, leases or delegations, for which other clients may have to wait.
    pub fn may_block_others(&self, pack: FileId) -> bool {
        self.is_holder(pack) || self.locks.has_holder(pack) || self.leases.first_file_of(pack).is_some()
    }

    pub fn may_use_pack(&self, identity: &Identity, pack: FileId) -> bool {
        self.pack_of(identity, pack).is_ok()
    }

    /// Returns the node of a live pack that `identity` may use.
    pub(crate) fn pack_of(&self, identity: &Identity, pack: FileId) -> Result<Node, MasterError> {
        let ended_error = || MasterError::UploadGone(UploadId(pack.0));
        if !self.packs.contains(&pack) {
            return Err(ended_error());
        }
        let node = self.namespace.node(pack).ok_or_else(ended_error)?;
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
            return Ok(Plan::Reply(MasterReply::Done));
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
        self.end_leases(pack, events);
        self.delegations.end(pack, &mut self.namespace);
        self.revoked.end(pack, &mut self.namespace);
        self.allowances.reset(pack);
        self.discard_hidden(pack, at, 0, 0);
        events.push(Event::PackGone(pack));
    }

    /// Whether `file` is or was a pack whose last chunk is still open.
    pub(crate) fn is_unsealed_pack(&self, file: FileId) -> bool {
        let tail = self.tails.chunk(file).and_then(|chunk| self.chunks.chunk(chunk));
        tail.is_some_and(|chunk| chunk.is_partially_referenced)
    }

    /// Adds a nameless file to the trash as an entry that cannot be restored.
    pub(crate) fn discard_hidden(&mut self, node: FileId, at: UnixMs, undelete_ms: u64, bytes: u64) {
        let owner = self.namespace.existing_node(node).owner;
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
        let (start, extent_length, extent) = match self.tails.chunk(pack) {
            Some(chunk) if piece.at >= file.length => {
                let capacity = self.chunks.grant_of(chunk).map_or(0, |open| open.capacity);
                (file.length, capacity, Extent::new(chunk, 0, 0))
            }
            _ => {
                let first_extent = self.namespace.extents.from(pack, file, piece.at).next();
                let (_, start, extent) = first_extent.ok_or_else(missing)?;
                (start, extent.length.into(), extent)
            }
        };
        let offset_in_extent = piece.at - start;
        if piece.length == 0 || offset_in_extent.saturating_add(piece.length.into()) > extent_length {
            return Err(missing());
        }
        Ok(Extent::new(extent.chunk, extent.offset + offset_in_extent as u32, piece.length))
    }
}
