//! Streams. A stream is the only writer of a file while it has the file's *lease*. Like a hold, a lease is
//! logged, keeps the writer's access, and ends with its holder's pack.
//!
//! A tail records the stream that opened it. Once that stream has lost its lease, the tail is *abandoned*: no
//! writer may join it, and the leader seals it, which fixes the file's length.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use super::overwrite::Destination;
use crate::apply::Plan;
use crate::derived::Derived;
use crate::names::path::Path;
use crate::names::permission::WRITE;
use crate::{Catalog, Event};
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ExclusiveWriter, FileId};
use cairn_core_types::message::{Edited, Identity, MasterReply, StorageOptions, StreamOpening};
use cairn_core_types::reached;

/// The maximum number of streams of all clients. A checkpoint encodes them in one step.
const MAX_LEASES: usize = 250_000;

#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
pub(crate) struct Lease {
    pub(crate) holder: FileId,
    pub(crate) term: ExclusiveWriter,
}

#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(crate) struct Leases {
    by_file: BTreeMap<FileId, Lease>,
    /// Each holder with each of its files.
    #[serde(skip)]
    by_holder: Derived<BTreeSet<(FileId, FileId)>>,
}

impl Leases {
    /// Rebuilds the index that a checkpoint does not store.
    pub(crate) fn index(&mut self) {
        *self.by_holder = self.by_file.iter().map(|(file, lease)| (lease.holder, *file)).collect();
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_file.is_empty()
    }

    pub(crate) fn of(&self, file: FileId) -> Option<Lease> {
        self.by_file.get(&file).copied()
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = FileId> + '_ {
        self.by_file.keys().copied()
    }

    pub(crate) fn first_file_of(&self, holder: FileId) -> Option<FileId> {
        self.by_holder.range((holder, FileId::MIN)..=(holder, FileId::MAX)).next().map(|(_, file)| *file)
    }

    pub(crate) fn remove(&mut self, file: FileId) {
        if let Some(lease) = self.by_file.remove(&file) {
            self.by_holder.remove(&(lease.holder, file));
        }
    }
}

/// The fields of [`Change::OpenStream`](crate::command::Change::OpenStream).
pub(crate) struct OpenStreamArgs<'a> {
    pub(crate) path: &'a str,
    pub(crate) opening: StreamOpening,
    pub(crate) mode: u16,
    pub(crate) options: StorageOptions,
    pub(crate) lease: Lease,
    pub(crate) undelete_ms: u64,
}

impl Catalog {
    /// Returns the stream or exclusive appender that has a file.
    pub(crate) fn exclusive_writer(&self, file: FileId) -> Option<ExclusiveWriter> {
        self.leases.of(file).map(|lease| lease.term).or_else(|| self.tails.exclusive_appender(file))
    }

    /// Whether a file's open tail belongs to a stream that has lost its lease.
    pub fn has_abandoned_tail(&self, file: FileId) -> bool {
        let open = self.tails.chunk(file).and_then(|chunk| self.open_chunk(chunk));
        open.is_some_and(|open| open.term.is_stream() && self.exclusive_writer(file) != Some(open.term))
    }

    /// Returns the error for a caller with the number `term` that is not the file's exclusive writer.
    pub(crate) fn taken_error(&self, path: String, file: FileId, term: ExclusiveWriter) -> MasterError {
        let shown = match self.leases.of(file) {
            _ if term.is_stream() => ExclusiveWriter::NONE,
            // The number would let the caller append in the stream's name.
            Some(_) => ExclusiveWriter::STREAM,
            None => self.tails.last_appender(file),
        };
        MasterError::Taken { path, term: shown.0 }
    }

    /// Plans the creation of the file, if any. [`Catalog::grant_lease`] follows the plan.
    pub(crate) fn prepare_open_stream<'a>(
        &self,
        identity: &'a Identity,
        args: OpenStreamArgs<'_>,
    ) -> Result<Plan<'a>, MasterError> {
        let OpenStreamArgs { path, opening, mode, options, lease, undelete_ms } = args;
        self.pack_of(identity, lease.holder)?;
        if !lease.term.is_stream() {
            return Err(MasterError::InvalidArgument(format!(
                "{} is not the number of a stream",
                lease.term
            )));
        }
        if self.leases.by_file.len() >= MAX_LEASES {
            let text = format!("{MAX_LEASES} files are open as streams; close some before opening {path}");
            return Err(MasterError::InvalidArgument(text));
        }
        let find_without_writer = || {
            let (id, node) = self.namespace.find(identity, &Path::parse(path)?)?;
            node.regular_file(|| path.into())?;
            self.namespace.require(identity, &node, WRITE, path)?;
            if self.exclusive_writer(id).is_some() {
                reached!("catalog.second_stream_rejected");
                return Err(self.taken_error(path.into(), id, ExclusiveWriter::NONE));
            }
            Ok(self.status_for(identity, id, &node, path))
        };
        if opening == StreamOpening::Append {
            return find_without_writer().map(|status| Plan::Reply(MasterReply::Status(status)));
        }
        let destination = Destination { path, replace: opening == StreamOpening::Replace, mode };
        self.prepare_empty_file(identity, destination, options, undelete_ms).map_err(|error| match error {
            MasterError::AlreadyExists(_) => match find_without_writer() {
                Err(taken @ MasterError::Taken { .. }) => taken,
                _ => error,
            },
            error => error,
        })
    }

    pub(crate) fn grant_lease(&mut self, file: FileId, lease: Lease) {
        self.leases.remove(file);
        self.leases.by_file.insert(file, lease);
        self.leases.by_holder.insert((lease.holder, file));
    }

    /// Checks that `identity` may close the stream `term`, or with 0, fence any exclusive writer.
    pub fn may_close_stream(
        &self,
        identity: &Identity,
        file: FileId,
        term: ExclusiveWriter,
    ) -> Result<(), MasterError> {
        self.may_seal(identity, file)?;
        if self.packs.contains(&file) {
            return Err(MasterError::NotFound(file.to_string()));
        }
        if term != ExclusiveWriter::NONE && self.exclusive_writer(file) != Some(term) {
            reached!("catalog.fenced_stream_rejected");
            return Err(self.taken_error(self.visible_name_of(identity, file), file, term));
        }
        Ok(())
    }

    pub(crate) fn commit_close_stream(
        &mut self,
        identity: &Identity,
        file: FileId,
        events: &mut Vec<Event>,
    ) -> MasterReply {
        self.commit_release_tail(file);
        self.end_lease(file, events);
        if self.is_discarded(file) {
            return MasterReply::Done;
        }
        MasterReply::Status(self.status_for(identity, file, &self.namespace.existing_node(file), ""))
    }

    /// Applies [`Edit::CloseStream`](cairn_core_types::message::Edit::CloseStream).
    pub(crate) fn close_stream_in_edit(
        &mut self,
        identity: &Identity,
        file: FileId,
        term: ExclusiveWriter,
        events: &mut Vec<Event>,
    ) -> Result<Edited, MasterError> {
        self.may_close_stream(identity, file, term)?;
        match self.commit_close_stream(identity, file, events) {
            MasterReply::Status(status) => {
                Ok(Edited::Done { offset: status.length, length: status.length, content: status.id })
            }
            _ => Err(MasterError::NotFound(self.visible_name_of(identity, file))),
        }
    }

    /// Ends the leases of a pack that has ended.
    pub(crate) fn end_leases(&mut self, holder: FileId, events: &mut Vec<Event>) {
        while let Some(file) = self.leases.first_file_of(holder) {
            reached!("catalog.lease_ended_with_holder");
            self.end_lease(file, events);
        }
    }

    fn end_lease(&mut self, file: FileId, events: &mut Vec<Event>) {
        self.leases.remove(file);
        events.extend(self.tails.chunk(file).map(|_| Event::PermissionsChanged(file)));
    }
}
