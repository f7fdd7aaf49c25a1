//! Uploads: files that are being written. An upload stays invisible until one conditional command completes
//! it (chunk protocol, rules 8, 17, 19).

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use super::chunks::{ChunkCoverage, ChunkState, OpenChunk, Owner};
use super::file::{Contents, Extent, File};
use super::overwrite::{Destination, NewFile};
use crate::apply::Plan;
use crate::changes::Discard;
use crate::id_skip::IdSkip;
use crate::names::namespace::EntrySlot;
use crate::names::path::Path;
use crate::names::permission;
use crate::reclaim::Disposal;
use crate::{Catalog, Event};
use cairn_core_types::config::{CHUNK_UNIT, MAX_CHUNK_BYTES, MAX_REPLICATION, MasterConfig, is_chunk_size};
use cairn_core_types::error::{Denial, MasterError};
use cairn_core_types::id::{ChunkId, ChunkVersion, UploadId};
use cairn_core_types::invariant;
use cairn_core_types::levels;
use cairn_core_types::message::{ClassSetting, Identity, MasterReply, StorageClass, StorageOptions};
use cairn_core_types::payload;
use cairn_core_types::time::UnixMs;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IfExists {
    Replace,
    Fail,
}

/// A file being written.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
pub struct Upload {
    /// The path that the file will have.
    pub path: String,
    /// Whether an existing file is replaced.
    pub replace: bool,
    /// The requested permission bits, or a [`CreationMode`](cairn_core_types::message::CreationMode).
    pub mode: u16,
    pub options: StorageOptions,
    /// The user that began the upload.
    pub identity: Identity,
    /// Its chunks by ordinal.
    pub chunks: Vec<ChunkId>,
}

/// All uploads in progress.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(crate) struct Uploads {
    uploads: BTreeMap<UploadId, Upload>,
    last: UploadId,
}

/// An upload that is ready to become a file.
pub(crate) struct Completion<'a> {
    upload: UploadId,
    pub(crate) to: EntrySlot,
    pub(crate) length: u64,
    replaced: Option<Discard<'a>>,
}

impl Uploads {
    /// Skips ids that another log may have allocated.
    pub(crate) fn skip(&mut self, id_skip: IdSkip) {
        self.last.0 = id_skip.id(self.last.0);
    }

    pub(crate) fn len(&self) -> u64 {
        self.uploads.len() as u64
    }
}

impl Catalog {
    /// Returns an upload in progress.
    pub fn upload(&self, upload: UploadId) -> Option<&Upload> {
        self.uploads.uploads.get(&upload)
    }

    /// All uploads, oldest first.
    pub fn uploads(&self) -> impl Iterator<Item = (UploadId, &Upload)> {
        self.uploads.uploads.iter().map(|(id, upload)| (*id, upload))
    }

    /// Returns the upload, if it exists and `identity` began it or is root.
    pub fn writable_upload(&self, identity: &Identity, upload: UploadId) -> Result<&Upload, MasterError> {
        let entry = self.upload(upload).ok_or(MasterError::UploadGone(upload))?;
        if entry.identity.user != identity.user && !permission::is_root(identity) {
            return Err(MasterError::denied(upload.to_string(), Denial::ForeignUpload));
        }
        Ok(entry)
    }

    pub(crate) fn prepare_begin_upload<'a>(
        &self,
        identity: &Identity,
        destination: Destination<'_>,
        options: StorageOptions,
    ) -> Result<Plan<'a>, MasterError> {
        let Destination { path, replace, mode } = destination;
        self.check_whole_file_mode(mode)?;
        check_options(options)?;
        self.whole_file_slot(identity, &Path::parse(path)?, replace, mode)?;
        let path = path.into();
        let identity = identity.clone();
        Ok(Plan::BeginUpload(Box::new(Upload { path, replace, mode, options, identity, chunks: Vec::new() })))
    }

    /// Checks that `identity` could create a file at `path`.
    pub fn check_create(
        &self,
        identity: &Identity,
        path: &str,
        replace: bool,
        mode: u16,
    ) -> Result<(), MasterError> {
        self.check_whole_file_mode(mode)?;
        let slot = self.whole_file_slot(identity, &Path::parse(path)?, replace, mode)?;
        self.check_new_file_quota(identity, &slot, 0)
    }

    /// Returns the directory entry for a new file. The name must be free or, with `IfExists::Replace`, belong
    /// to a file that `identity` may remove.
    pub(crate) fn file_slot(
        &self,
        identity: &Identity,
        path: &Path<'_>,
        if_exists: IfExists,
    ) -> Result<EntrySlot, MasterError> {
        if path.parts().is_empty() {
            return Err(MasterError::IsADirectory(path.text().into()));
        }
        self.check_not_in_snapshot([path.text(), ""])?;
        let slot = self.namespace.slot(identity, path)?;
        if let Some(existing) = slot.existing {
            if self.namespace.node(existing).is_some_and(|node| node.directory().is_some()) {
                return Err(MasterError::IsADirectory(path.text().into()));
            }
            if if_exists == IfExists::Fail {
                return Err(MasterError::AlreadyExists(path.text().into()));
            }
            self.namespace.check_sticky_bit(identity, existing, path.text())?;
        }
        self.namespace.require_writable(identity, &slot, path)?;
        Ok(slot)
    }

    pub(crate) fn commit_begin_upload(&mut self, upload: Upload, events: &mut Vec<Event>) -> MasterReply {
        let id = UploadId(self.uploads.last.0 + 1);
        let options = upload.options;
        self.uploads.last = id;
        self.uploads.uploads.insert(id, upload);
        events.push(Event::UploadBegun(id));
        MasterReply::Upload { upload: id, options }
    }

    pub(crate) fn prepare_grant<'a>(
        &self,
        id: UploadId,
        ordinal: u32,
        open: OpenChunk,
        replication: u8,
    ) -> Result<Plan<'a>, MasterError> {
        let upload = self.upload(id).ok_or(MasterError::UploadGone(id))?;
        if let Some(chunk) = upload.chunks.get(ordinal as usize) {
            return self.reply_for(*chunk).map(Plan::Reply);
        }
        if ordinal as usize != upload.chunks.len() {
            return Err(MasterError::InvalidArgument(format!(
                "chunk number {ordinal} of {id} can't come before number {}",
                upload.chunks.len()
            )));
        }
        self.check_grant(&open, replication)?;
        Ok(Plan::Grant(id, open, replication))
    }

    /// Checks that a grant is valid and names no draining server.
    pub(crate) fn check_grant(&self, open: &OpenChunk, replication: u8) -> Result<(), MasterError> {
        let members = &open.members;
        let distinct = members
            .iter()
            .enumerate()
            .all(|(i, member)| members[..i].iter().all(|other| other.server != member.server));
        let counts = [1, usize::from(open.quorum), members.len(), usize::from(replication)];
        let is_valid = distinct && counts.is_sorted() && replication <= MAX_REPLICATION;
        if !is_valid || open.capacity == 0 || open.capacity > MAX_CHUNK_BYTES {
            return Err(MasterError::InvalidArgument(format!(
                "invalid grant: {} servers (must be distinct), quorum {} of {replication}, {} bytes",
                members.len(),
                open.quorum,
                open.capacity
            )));
        }
        self.check_grant_not_draining(open)
    }

    /// Returns the response for a chunk that was already granted: its grant, or its final length.
    fn reply_for(&self, chunk: ChunkId) -> Result<MasterReply, MasterError> {
        let grant = self.grant(chunk).map(MasterReply::Grant);
        grant.or_else(|| self.sealed(chunk).map(MasterReply::Sealed)).ok_or(MasterError::ChunkNotOpen(chunk))
    }

    pub(crate) fn commit_grant(
        &mut self,
        upload: UploadId,
        open: OpenChunk,
        goal: u8,
        events: &mut Vec<Event>,
    ) -> MasterReply {
        let keeping = self.upload(upload).and_then(|upload| self.class_for_new_file(&upload.path));
        let class = keeping.map_or(StorageClass::Standard, |keeping| keeping.class);
        let goal = ClassSetting { class, replicas: goal };
        let chunk = self.chunks.grant(open, goal, Owner::Upload(upload), ChunkCoverage::Whole);
        if let Some(upload) = self.uploads.uploads.get_mut(&upload) {
            upload.chunks.push(chunk);
        }
        events.push(Event::ChunkGranted(chunk));
        self.reply_for(chunk).expect("the chunk was just granted")
    }

    /// Validates a seal (rule 8). The chunk must be open at exactly `version`. If that version was already
    /// sealed, the earlier result is returned.
    pub(crate) fn prepare_seal<'a>(
        &self,
        id: ChunkId,
        version: ChunkVersion,
        length: u64,
        crc: u32,
    ) -> Result<Plan<'a>, MasterError> {
        let chunk = self.chunks.chunk(id).ok_or(MasterError::ChunkNotOpen(id))?;
        match &chunk.state {
            ChunkState::Open(open) if chunk.version == version => {
                if length > open.capacity {
                    return Err(MasterError::InvalidArgument(format!(
                        "{id} can't be sealed at {length} bytes: its capacity is {}",
                        open.capacity
                    )));
                }
                Ok(Plan::Seal { chunk: id, length, crc })
            }
            ChunkState::Sealed { .. } if version.0.checked_add(1) == Some(chunk.version.0) => {
                cairn_core_types::reached!("catalog.sealed_before");
                self.reply_for(id).map(Plan::Reply)
            }
            _ => Err(MasterError::ChunkNotOpen(id)),
        }
    }

    pub(crate) fn prepare_complete<'a>(
        &self,
        identity: &'a Identity,
        id: UploadId,
        length: u64,
        undelete_ms: u64,
    ) -> Result<Plan<'a>, MasterError> {
        let upload = self.writable_upload(identity, id)?;
        let mut stored = 0;
        for chunk in &upload.chunks {
            let sealed = self.sealed(*chunk).ok_or_else(|| {
                MasterError::InvalidArgument(format!("{chunk} of {id} is still open; seal it first"))
            })?;
            stored += sealed.length;
        }
        if stored != length {
            return Err(MasterError::InvalidArgument(format!(
                "{id} has {stored} bytes in its chunks, not {length}"
            )));
        }
        let path = Path::parse(&upload.path)?;
        let to = self.whole_file_slot(identity, &path, upload.replace, upload.mode)?;
        let replaced = to.existing.map(|node| Discard::new(node, &upload.path, identity, undelete_ms));
        Ok(Plan::CompleteUpload(Completion { upload: id, to, length, replaced }))
    }

    pub(crate) fn commit_complete(
        &mut self,
        plan: Completion<'_>,
        at: UnixMs,
        events: &mut Vec<Event>,
    ) -> MasterReply {
        let upload = self.uploads.uploads.remove(&plan.upload).expect("the plan was made with this upload");
        if let Some(replaced) = &plan.replaced {
            self.commit_discard(replaced, at);
        }
        let mut extents = Vec::with_capacity(upload.chunks.len());
        let mut empty = Vec::new();
        let mut file = File::new(upload.options);
        for sealed in upload.chunks.iter().filter_map(|chunk| self.sealed(*chunk)) {
            if sealed.length == 0 {
                empty.push(sealed.chunk);
                continue;
            }
            // Capacities are at most 1 GiB, and no seal exceeds them.
            extents.push(Extent::new(sealed.chunk, 0, sealed.length as u32));
            file.crc = payload::combine(file.crc, sealed.crc, sealed.length);
        }
        let contents = Contents { file, extents: extents.clone() };
        let file = NewFile { creator: &upload.identity, mode: upload.mode, contents };
        let id = self.create_whole_file(&plan.to, file, at);
        if let Some(replaced) = &plan.replaced {
            self.inherit_class(replaced.node, id);
        }
        for chunk in &upload.chunks {
            self.chunks.transfer_to_file(*chunk, id);
        }
        // The class may have changed during the upload, or come from the replaced file.
        if self.rules.level >= levels::CLASS_INHERITANCE {
            self.raise_targets(id, &extents, events);
        }
        self.release(
            empty.into_iter().map(|chunk| (chunk, Owner::File(id), 0)).collect(),
            Disposal::AfterQuarantine,
            events,
        );
        events.push(Event::UploadGone(plan.upload));
        invariant!(self.length_of(id) == plan.length, "{id} differs in length from its upload");
        let node = self.namespace.node(id).expect("the file was just created");
        MasterReply::Status(self.namespace.status(id, &node, &upload.path))
    }

    /// Abandons an upload and releases its chunks.
    pub(crate) fn commit_abandon(&mut self, id: UploadId, events: &mut Vec<Event>) {
        if let Some(upload) = self.uploads.uploads.remove(&id) {
            let chunks = upload.chunks.iter().map(|chunk| (*chunk, Owner::Upload(id), 0));
            self.release(chunks.collect(), Disposal::AfterQuarantine, events);
            // An abandoned, longer log may have completed this upload.
            upload.chunks.into_iter().for_each(|chunk| self.disown_released(chunk, events));
            events.push(Event::UploadGone(id));
        }
    }
}

pub(crate) fn check_options(options: StorageOptions) -> Result<(), MasterError> {
    let StorageOptions { replication, quorum, chunk_bytes, .. } = options;
    if replication == 0 || replication > MAX_REPLICATION {
        return Err(MasterError::InvalidArgument(format!(
            "replication factor {replication} is not between 1 and {MAX_REPLICATION}"
        )));
    }
    if quorum == 0 || quorum > replication {
        return Err(MasterError::InvalidArgument(format!(
            "quorum {quorum} is not between 1 and the replication factor {replication}"
        )));
    }
    if !is_chunk_size(chunk_bytes) {
        return Err(MasterError::InvalidArgument(format!(
            "chunk size {chunk_bytes} is not a multiple of {CHUNK_UNIT} up to {MAX_CHUNK_BYTES}"
        )));
    }
    Ok(())
}

/// Fills in the cluster's defaults for the options that `requested` leaves unset. The result is validated by
/// [`Change::BeginUpload`](crate::command::Change::BeginUpload).
pub fn resolve_options(requested: StorageOptions, config: &MasterConfig) -> StorageOptions {
    let replication = if requested.replication == 0 { config.replication } else { requested.replication };
    let majority = replication / 2 + 1;
    let quorum = match (requested.quorum, config.quorum) {
        (0, 0) => majority,
        (0, default) if default > replication => majority,
        (0, default) => default,
        (quorum, _) => quorum,
    };
    let chunk_bytes = if requested.chunk_bytes == 0 { config.chunk_bytes } else { requested.chunk_bytes };
    StorageOptions { replication, quorum, chunk_bytes, durability: requested.durability }
}
