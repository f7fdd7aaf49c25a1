//! Appendable files. Each has at most one open chunk at its end, its *tail*, to which many clients may append
//! (chunk protocol, rules 12, 15 and 17).
//!
//! A seal turns the tail into an extent and records the last sequence number of each recent writer. A writer
//! whose last batch was not acknowledged learns from this whether the batch was stored.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::ops::Bound;
use serde::{Deserialize, Serialize};

use super::chunks::{ChunkCoverage, ChunkState, OpenChunk, Owner};
use super::file::{Contents, Extent, File};
use super::uploads::{IfExists, check_options};
use crate::apply::Plan;
use crate::derived::Derived;
use crate::names::namespace::journal::NodeChange;
use crate::names::namespace::{EntrySlot, Mark, Namespace, ROOT};
use crate::names::node::Node;
use crate::names::path::Path;
use crate::names::permission::{self, READ, WRITE};
use crate::reclaim::Disposal;
use crate::record::Record;
use crate::shared_map::SharedMap;
use crate::{Catalog, Event};
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ChunkId, ChunkVersion, ExclusiveWriter, FileId, WriterId};
use cairn_core_types::invariant;
use cairn_core_types::levels;
use cairn_core_types::message::{
    ClassSetting, Identity, MasterReply, Member, SealedChunk, StorageOptions, WriterMark,
};
use cairn_core_types::reached;
use cairn_core_types::time::UnixMs;

/// How long a writer can still query the outcome of its last batch. A client's operation times out much
/// sooner.
const SEALED_TAIL_TTL_MS: u64 = 60 * 60 * 1_000;
/// The maximum number of seals retained, even if they have not expired.
const MAX_SEALED_TAILS: usize = 100_000;

/// The append state of a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Tail {
    chunk: Option<ChunkId>,
    /// The number of the latest exclusive writer.
    term: ExclusiveWriter,
    /// That writer has not released the file.
    is_taken: bool,
}

#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
struct SealedTail {
    sealed: SealedChunk,
    /// The tail's offset in its file.
    offset: u64,
    marks: Vec<WriterMark>,
    at: UnixMs,
}

/// The append state of all files, and the recently sealed tails.
#[derive(Clone, Debug, Default, Hash, Deserialize)]
pub(crate) struct Tails {
    files: SharedMap<FileId, Tail>,
    /// Keyed by chunk and the version under which it was open.
    ended: SharedMap<(ChunkId, ChunkVersion), SealedTail>,
    /// The open tails. `files` also holds every file that ever had an exclusive writer.
    #[serde(skip)]
    pub(crate) open: Derived<BTreeMap<FileId, ChunkId>>,
}

impl Tails {
    pub(crate) fn write(&self, record: &mut Record) {
        let Tails { files, ended, open: _ } = self;
        record.table(files);
        record.table(ended);
    }

    /// Rebuilds the indexes that a checkpoint does not store.
    pub(crate) fn index(&mut self, namespace: &mut Namespace) {
        *self.open = self.files.iter().filter_map(|(file, tail)| Some((*file, tail.chunk?))).collect();
        self.open.keys().for_each(|file| namespace.mark(*file, Mark::Tail));
    }

    /// Returns the open tail of a file.
    pub(crate) fn chunk(&self, file: FileId) -> Option<ChunkId> {
        self.open.get(&file).copied()
    }

    /// Returns the number of a file's latest exclusive appender, or 0.
    pub(crate) fn last_appender(&self, file: FileId) -> ExclusiveWriter {
        self.files.get(&file).map_or(ExclusiveWriter::NONE, |tail| tail.term)
    }

    /// Returns the exclusive appender that holds a file.
    pub(crate) fn exclusive_appender(&self, file: FileId) -> Option<ExclusiveWriter> {
        self.files.get(&file).filter(|tail| tail.is_taken).map(|tail| tail.term)
    }

    /// Removes the state of an erased file, and returns its open tail.
    pub(crate) fn erase(&mut self, file: FileId) -> Option<ChunkId> {
        self.open.remove(&file);
        self.files.remove(&file)?.chunk
    }

    fn end(&mut self, key: (ChunkId, ChunkVersion), ended: SealedTail) {
        let is_expired = |old: &SealedTail| old.at.0.saturating_add(SEALED_TAIL_TTL_MS) < ended.at.0;
        while self
            .ended
            .iter()
            .next()
            .is_some_and(|(_, old)| is_expired(old) || self.ended.len() >= MAX_SEALED_TAILS)
        {
            self.ended.pop_first();
        }
        self.ended.insert(key, ended);
    }
}

/// A new tail to grant.
pub(crate) struct GrantTail {
    pub(crate) file: FileId,
    open: OpenChunk,
    goal: ClassSetting,
}

pub(crate) struct SealTail<'a> {
    pub(crate) chunk: ChunkId,
    pub(crate) version: ChunkVersion,
    pub(crate) length: u64,
    pub(crate) crc: u32,
    pub(crate) marks: &'a [WriterMark],
    pub(crate) modified: UnixMs,
}

/// An empty file to create.
pub(crate) struct CreateFile<'a> {
    identity: &'a Identity,
    pub(crate) to: EntrySlot,
    path: &'a str,
    mode: u16,
    options: StorageOptions,
}

impl Catalog {
    /// Iterates over the files after `after` that have an open tail, each with that tail.
    pub fn tails_after(&self, after: Option<FileId>) -> impl Iterator<Item = (FileId, ChunkId)> + '_ {
        self.tails
            .open
            .range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded))
            .map(|(file, chunk)| (*file, *chunk))
    }

    pub fn open_tails(&self) -> impl Iterator<Item = (FileId, ChunkId)> + '_ {
        self.tails_after(None)
    }

    /// Returns a file's open tail, its version, and its offset in the file.
    pub fn tail(&self, file: FileId) -> Option<(ChunkId, ChunkVersion, u64)> {
        let file = self.file_of(file);
        let chunk = self.tails.chunk(file)?;
        let offset = self.length_of(file);
        Some((chunk, self.chunk(chunk)?.version, offset))
    }

    /// Returns the number of a file's extents, excluding its tail.
    pub fn extents_of(&self, file: FileId) -> u32 {
        self.namespace
            .node(self.file_of(file))
            .and_then(|node| Some(node.file()?.extents))
            .unwrap_or_default()
    }

    /// Returns a file's length, excluding its tail.
    pub fn length_of(&self, file: FileId) -> u64 {
        self.namespace.node(file).and_then(|node| Some(node.file()?.length)).unwrap_or_default()
    }

    /// Whether a file is in the trash or no longer exists.
    pub fn is_discarded(&self, file: FileId) -> bool {
        self.namespace.top_of(file) != Some(ROOT) && !self.packs.contains(&file)
    }

    /// Checks that `identity` may append to `file`, and returns its storage options. `term` is the exclusive
    /// writer's number, or 0 for a shared append.
    pub fn appendable(
        &self,
        identity: &Identity,
        file: FileId,
        term: ExclusiveWriter,
    ) -> Result<StorageOptions, MasterError> {
        self.check_ancestors(identity, file)?;
        self.appendable_ignoring_ancestors(identity, file, term)
    }

    /// Like `appendable`, but does not check search permission on the directories above the file.
    fn appendable_ignoring_ancestors(
        &self,
        identity: &Identity,
        file: FileId,
        term: ExclusiveWriter,
    ) -> Result<StorageOptions, MasterError> {
        let missing = || MasterError::NotFound(self.visible_name_of(identity, file));
        let node = self.namespace.node(file).filter(|_| !self.is_discarded(file)).ok_or_else(missing)?;
        let options = self.writable_file(identity, file, &node)?.options;
        if self.exclusive_writer(file).unwrap_or_default() != term {
            reached!("catalog.fenced_appender_rejected");
            return Err(self.taken_error(self.visible_name_of(identity, file), file, term));
        }
        Ok(options)
    }

    pub(crate) fn writable_file<'a>(
        &self,
        identity: &Identity,
        file: FileId,
        node: &'a Node,
    ) -> Result<&'a File, MasterError> {
        let regular = node.regular_file(|| self.visible_name_of(identity, file))?;
        self.require_access_by_id(identity, file, node, WRITE)?;
        Ok(regular)
    }

    /// Checks that `identity` may request a seal of a file's tail, even if the file was moved or deleted.
    pub fn may_seal(&self, identity: &Identity, file: FileId) -> Result<(), MasterError> {
        self.check_ancestors(identity, file)?;
        self.may_write(identity, file)
    }

    fn may_write(&self, identity: &Identity, file: FileId) -> Result<(), MasterError> {
        let node = self.namespace.node(file).ok_or_else(|| MasterError::NotFound(file.to_string()))?;
        self.writable_file(identity, file, &node).map(drop)
    }

    /// Returns the outcome of a tail that was open under `version`, with the last batch of `writer` in it.
    /// The checksum covers all writers' data, so it is returned only if the caller may read the file.
    pub fn tail_end(
        &self,
        identity: &Identity,
        chunk: ChunkId,
        version: ChunkVersion,
        writer: WriterId,
    ) -> Option<MasterReply> {
        let ended = self.tails.ended.get(&(chunk, version))?;
        let mark = ended.marks.iter().find(|mark| mark.writer == writer).copied();
        let is_readable = |file| {
            let node = self.namespace.node(file);
            node.is_some_and(|node| self.namespace.require(identity, &node, READ, "").is_ok())
        };
        let may_read = match self.chunk(chunk).map(|entry| entry.owner) {
            Some(Owner::File(file)) => is_readable(file),
            _ => permission::is_root(identity),
        };
        let crc = if may_read { ended.sealed.crc } else { 0 };
        let sealed = SealedChunk { crc, ..ended.sealed };
        Some(MasterReply::TailEnd { sealed, offset: ended.offset, mark })
    }

    pub(crate) fn prepare_create_file<'a>(
        &self,
        identity: &'a Identity,
        path: &'a str,
        mode: u16,
        options: StorageOptions,
    ) -> Result<Plan<'a>, MasterError> {
        self.check_creation_mode(mode)?;
        check_options(options)?;
        let parsed = Path::parse(path)?;
        match self.file_slot(identity, &parsed, IfExists::Fail) {
            Ok(to) => Ok(Plan::CreateFile(CreateFile { identity, to, path, mode, options })),
            Err(MasterError::AlreadyExists(_)) => {
                let (id, node) = self.namespace.find(identity, &parsed)?;
                node.regular_file(|| path.into())?;
                let status = self.status_for(identity, id, &node, path);
                Ok(Plan::Reply(MasterReply::Status(status)))
            }
            Err(error) => Err(error),
        }
    }

    pub(crate) fn commit_create_file(&mut self, plan: CreateFile<'_>, at: UnixMs) -> MasterReply {
        let attributes = self.new_file_attributes(plan.identity, plan.to.parent, plan.mode);
        let contents = Contents { file: File::new(plan.options), extents: Vec::new() };
        let id = self.namespace.create_file(&plan.to, attributes, contents, at);
        let node = self.namespace.node(id).expect("the file was just created");
        MasterReply::Status(self.status(id, &node, plan.path))
    }

    /// Plans a new tail. A file has only one, so an existing tail is returned instead (rule 17).
    pub(crate) fn prepare_grant_tail<'a>(
        &self,
        identity: &Identity,
        file: FileId,
        term: ExclusiveWriter,
        members: &[Member],
    ) -> Result<Plan<'a>, MasterError> {
        self.check_ancestors_for_record(identity, file)?;
        let (class, options) =
            self.grant_options_of(file, self.appendable_ignoring_ancestors(identity, file, term)?);
        let StorageOptions { replication, quorum, chunk_bytes, durability } = options;
        if let Some(chunk) = self.tails.chunk(file) {
            return self.tail_reply(file, chunk).map(Plan::Reply);
        }
        // With a quorum of one, a single corrupt replica could permanently hide the file's length. Appenders
        // keep no copy from which to start again.
        let quorum = if members.len() > 1 { quorum.max(2) } else { quorum };
        // The servers may have been chosen before the file's class changed, so there can be too few or too
        // many. The writer's retry gets new ones.
        if members.len() < usize::from(quorum) {
            return Err(MasterError::Busy(format!("the storage class of {file} has just changed")));
        }
        let members = members.to_vec();
        let open = OpenChunk { members, quorum, durability, capacity: chunk_bytes, term };
        self.check_grant(&open, replication.max(open.members.len() as u8))?;
        Ok(Plan::GrantTail(GrantTail { file, open, goal: ClassSetting { class, replicas: replication } }))
    }

    fn tail_reply(&self, file: FileId, chunk: ChunkId) -> Result<MasterReply, MasterError> {
        let grant = self.grant(chunk).ok_or(MasterError::ChunkNotOpen(chunk))?;
        let offset = self.length_of(file);
        Ok(MasterReply::Tail { grant, offset })
    }

    pub(crate) fn commit_grant_tail(&mut self, plan: GrantTail, events: &mut Vec<Event>) -> MasterReply {
        let GrantTail { file, open, goal } = plan;
        invariant!(self.tails.chunk(file).is_none(), "{file} gets a second tail");
        let coverage = if self.packs.contains(&file) { ChunkCoverage::Partial } else { ChunkCoverage::Whole };
        let chunk = self.chunks.grant(open, goal, Owner::File(file), coverage);
        self.tails.files.get_or_insert_with(file, Tail::default).chunk = Some(chunk);
        self.tails.open.insert(file, chunk);
        self.namespace.mark(file, Mark::Tail);
        self.track_referenced_end(chunk);
        self.namespace.journal.note(file, NodeChange::Written);
        events.push(Event::ChunkGranted(chunk));
        self.tail_reply(file, chunk).expect("the chunk was just granted")
    }

    /// Validates the seal of a chunk that belongs to a file (rule 8).
    pub(crate) fn prepare_seal_tail<'a>(&self, seal: SealTail<'a>) -> Result<Plan<'a>, MasterError> {
        let chunk = self.chunk(seal.chunk).ok_or(MasterError::ChunkNotOpen(seal.chunk))?;
        match (&chunk.state, chunk.owner) {
            (ChunkState::Open(open), Owner::File(file))
                if chunk.version == seal.version && seal.length <= open.capacity =>
            {
                Ok(Plan::SealTail(file, seal))
            }
            _ => Err(MasterError::ChunkNotOpen(seal.chunk)),
        }
    }

    pub(crate) fn commit_seal_tail(
        &mut self,
        file: FileId,
        plan: &SealTail<'_>,
        at: UnixMs,
        events: &mut Vec<Event>,
    ) -> MasterReply {
        let &SealTail { chunk, version, length, crc, marks, modified } = plan;
        let sealed = self.chunks.seal(chunk, length, crc);
        self.namespace.journal.note(file, NodeChange::Written);
        events.push(Event::ChunkSealed(sealed));
        let offset = self.length_of(file);
        if let Some(tail) = self.tails.files.get_mut(&file) {
            tail.chunk = None;
            if tail.term == ExclusiveWriter::NONE {
                self.tails.files.remove(&file);
            }
        }
        self.tails.open.remove(&file);
        self.namespace.unmark(file, Mark::Tail);
        self.tails.end((chunk, version), SealedTail { sealed, offset, marks: marks.to_vec(), at });
        if length == 0 {
            self.release(Vec::from([(chunk, Owner::File(file), 0)]), Disposal::AfterQuarantine, events);
            // A replica that has data after all may have received it under an abandoned, longer log.
            self.disown_released(chunk, events);
        } else {
            // The file's attributes may have changed after its last record was appended.
            let changed = if self.has_level(levels::WRITE_ATTRIBUTES) {
                self.namespace.existing_node(file).changed
            } else {
                None
            };
            let bytes = self.namespace.grow(file, Extent::new(chunk, 0, length as u32), crc, modified);
            let mut node = self.namespace.existing_node(file);
            if changed > Some(node.modified) {
                node.changed = changed;
                self.namespace.put(file, &node);
            }
            if let Some(top) = self.namespace.top_of(file).filter(|top| *top != ROOT) {
                self.trash.grow(top, bytes);
            }
        }
        MasterReply::Sealed(sealed)
    }

    /// Validates a request to become a file's next exclusive writer.
    pub(crate) fn prepare_take_tail<'a>(
        &self,
        identity: &Identity,
        file: FileId,
    ) -> Result<Plan<'a>, MasterError> {
        self.check_ancestors_for_record(identity, file)?;
        match self.appendable_ignoring_ancestors(identity, file, ExclusiveWriter::NONE) {
            Ok(_) | Err(MasterError::Taken { .. }) => Ok(Plan::TakeTail(file)),
            Err(error) => Err(error),
        }
    }

    pub(crate) fn commit_take_tail(&mut self, file: FileId) -> MasterReply {
        self.leases.remove(file);
        let tail = self.tails.files.get_or_insert_with(file, Tail::default);
        tail.term.0 += 1;
        tail.is_taken = true;
        MasterReply::Taken(tail.term)
    }

    pub(crate) fn prepare_release_tail<'a>(
        &self,
        identity: &Identity,
        file: FileId,
        term: ExclusiveWriter,
    ) -> Result<Plan<'a>, MasterError> {
        self.check_ancestors_for_record(identity, file)?;
        self.may_write(identity, file)?;
        let is_current_writer =
            self.tails.files.get(&file).is_some_and(|tail| tail.is_taken && tail.term == term);
        Ok(if is_current_writer { Plan::ReleaseTail(file) } else { Plan::Reply(MasterReply::Done) })
    }

    pub(crate) fn commit_release_tail(&mut self, file: FileId) {
        if let Some(tail) = self.tails.files.get_mut(&file) {
            tail.is_taken = false;
        }
    }

    /// Returns a node's status under `path`. A file with an open tail is flagged as growing, because only the
    /// tail's primary knows its length.
    pub(crate) fn status(
        &self,
        id: FileId,
        node: &Node,
        path: &str,
    ) -> cairn_core_types::message::FileStatus {
        let mut status = self.namespace.status(id, node, path);
        status.mark_growing_if(self.tails.chunk(id).is_some());
        status
    }
}
