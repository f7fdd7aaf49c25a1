//! Handles accepted data that can never be stored. It is handed to the runtime for the rescue directory, the
//! file's open descriptors fail permanently, and the inode keeps a mark until a program or an operator has
//! learned of the loss.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;

use super::calls::Step;
use super::flush::InFlight;
use super::inode::{Inode, Unlinked};
use super::{Target, WritePath};
use crate::SavedFile;
use cairn_core_client::delegation::{Location, Operation, Unsent, UnsentFile};
use cairn_core_client::{ClientResponse, ClientResult};
use cairn_core_types::error::{ClientError, MasterError, Reason};
use cairn_core_types::id::FileId;
use cairn_core_types::message::{Identity, MasterReply};
use cairn_core_types::reached;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LossEffect {
    BlocksIo,
    ReportedOnly,
}

/// A loss that no `fsync` has reported and no operator has acknowledged.
#[derive(Debug)]
pub(super) struct LossMark {
    /// New descriptors fail too. They do not after an expired lock or delegation, from which programs recover
    /// by reopening the file.
    pub(super) blocks_io: bool,
}

/// Changes of one file that the runtime must save in a rescue directory.
#[derive(Debug)]
pub struct LostFile {
    /// The file's [`FileStatus::node`](cairn_core_types::message::FileStatus::node).
    pub file: FileId,
    /// Why they cannot be stored. [`ClientError::Closed`] means that the mount is stopping.
    pub cause: ClientError,
    /// The changes and their data.
    pub unsent: Unsent,
}

fn is_expiry_error(error: &ClientError) -> bool {
    matches!(error, ClientError::Master(MasterError::Taken { term: 0, .. }))
}

/// Returns whether the error of a whole request rules out another attempt.
pub(super) fn is_permanent(error: &ClientError) -> bool {
    is_expiry_error(error)
        // After the next promotion, the write would change data that the other site has replaced.
        || error.reason() == Some(Reason::ReadOnlySnapshot)
        || matches!(
            error,
            ClientError::Master(MasterError::NotAdmitted(_) | MasterError::PermissionDenied { .. })
        )
}

/// The same for the refusal of an edit. Only there does `NotFound` refer to the file, and not to a pack.
pub(super) fn is_permanent_refusal(error: &MasterError) -> bool {
    matches!(error, MasterError::NotFound(_)) || is_permanent(&error.clone().into())
}

impl WritePath {
    /// Returns the losses that are not saved yet.
    pub fn take_lost(&mut self) -> Vec<LostFile> {
        core::mem::take(&mut self.lost)
    }

    /// Returns whether [`WritePath::take_lost`] has anything.
    pub fn has_unsaved_losses(&self) -> bool {
        !self.lost.is_empty()
    }

    /// Returns the files with an unreported loss, in the form in which a successor receives them.
    pub fn loss_marks(&self) -> Vec<SavedFile> {
        let saved = |inode: &Inode| {
            let is_lost = inode.loss.as_ref()?.blocks_io;
            Some(SavedFile {
                number: inode.file.0,
                identity: (*inode.writer).clone(),
                is_lost,
                handles: Vec::new(),
            })
        };
        self.inodes.values().filter_map(|inode| saved(inode)).collect()
    }

    /// Takes over a predecessor's unreported loss.
    pub fn restore_loss_mark(&mut self, file: FileId, writer: Identity, blocks_io: bool) {
        self.inodes.entry(file).or_insert_with(|| Inode::new(file, Arc::new(writer))).loss =
            Some(LossMark { blocks_io });
    }

    /// Clears a file's loss on behalf of an operator. Descriptors that were open during the loss still fail.
    pub fn acknowledge_loss(&mut self, file: FileId) {
        self.update(file, |_, inode| inode.loss = None);
    }

    /// Returns whether a handle has failed permanently.
    pub fn is_stale(&self, target: Target) -> bool {
        self.inodes.get(&target.file).is_none_or(|inode| inode.check_descriptor(target.handle).is_err())
    }

    /// Returns how many bytes the file has ever buffered, provided that the handle may read the stored file
    /// directly: nothing is buffered or lost.
    pub fn accepted_if_clean(&self, target: Target) -> Option<u64> {
        let inode = self.inodes.get(&target.file)?;
        (!inode.is_dirty() && inode.check_io(target.handle).is_ok()).then_some(inode.accepted_bytes)
    }

    /// Makes the open descriptors of a file fail permanently.
    pub fn invalidate(&mut self, file: FileId) {
        self.update(file, |_, inode| inode.invalidate_descriptors());
    }

    /// Returns a copy of all unstored changes.
    pub fn copy_unstored(&self) -> Vec<Unsent> {
        self.active_inodes().map(Inode::unstored).collect()
    }

    /// Gives up a file's unstored changes because the mount must stop.
    pub fn stop_file(&mut self, file: FileId) {
        self.update(file, |path, inode| {
            if inode.is_dirty() || inode.waiting_pages().next().is_some() {
                path.lose_changes(inode, ClientError::Closed);
            }
        });
    }

    /// Does that for all files.
    pub fn stop(&mut self) {
        self.active.clone().into_iter().for_each(|file| self.stop_file(file));
    }

    /// Handles the loss of a write-back queue that had changes of the `affected` files. Any later write could
    /// follow a gap, so all files that are being written fail too.
    pub fn on_queue_lost(&mut self, is_affected: impl Fn(FileId) -> bool) {
        let cause = ClientError::Master(MasterError::Taken { path: "a delegation".into(), term: 0 });
        for file in self.inodes.keys().copied().collect::<Vec<FileId>>() {
            self.update(file, |path, inode| {
                if is_affected(file)
                    || inode.is_dirty()
                    || inode.descriptors.values().any(|descriptor| descriptor.writes)
                {
                    path.lose_changes(inode, cause.clone());
                }
                if is_affected(file) {
                    (inode.stored, inode.stamp) = Default::default();
                }
            });
        }
    }

    /// Gives up all unstored changes of a file.
    pub(super) fn lose_changes(&mut self, inode: &mut Inode, cause: ClientError) {
        let unsent = inode.unstored();
        for task in
            inode.tasks.iter_mut().filter(|task| task.steps.front().and_then(Step::mapped_data).is_some())
        {
            self.reply(task, Err(cause.clone()));
        }
        inode.clear_changes();
        if is_expiry_error(&cause) {
            self.renew_locks();
        }
        let blocks_io = !is_expiry_error(&cause);
        let effect = if blocks_io { LossEffect::BlocksIo } else { LossEffect::ReportedOnly };
        self.record_loss(inode, cause, unsent, effect);
    }

    pub(super) fn lose_attributes(&mut self, inode: &mut Inode, cause: ClientError) {
        let attributes = core::mem::take(&mut inode.attributes).describe();
        inode.on_buffer_shrunk();
        let unsent = inode.describe(Vec::new(), attributes);
        self.record_loss(inode, cause, unsent, LossEffect::ReportedOnly);
    }

    /// Saves pages that the kernel writes back through a descriptor that has failed.
    pub(super) fn lose_mapped_pages(&mut self, inode: &mut Inode, offset: Option<u64>, data: Bytes) {
        let cause = MasterError::Taken { path: "the descriptor of a mapping".into(), term: 0 };
        let unsent = inode.describe(vec![(offset, data)], None);
        self.record_loss(inode, cause.into(), unsent, LossEffect::ReportedOnly);
    }

    /// Gives up mapped pages that would overwrite what another host may have locked. Returns the error for
    /// their write-back.
    pub fn refuse_mapped_pages(&mut self, file: FileId, offset: u64, data: Bytes) -> ClientError {
        let advice = "too many mapped pages are partly locked at once; hold fewer locks, or lock whole pages";
        let cause = ClientError::from(MasterError::InvalidArgument(advice.into()));
        self.update(file, |path, inode| {
            let unsent = inode.describe(vec![(Some(offset), data)], None);
            path.record_loss(inode, cause.clone(), unsent, LossEffect::ReportedOnly);
        });
        cause
    }

    fn record_loss(&mut self, inode: &mut Inode, cause: ClientError, unsent: Unsent, effect: LossEffect) {
        inode.invalidate_descriptors();
        inode.was_demoted = cause.reason() == Some(Reason::ReadOnlySnapshot);
        let mut is_reported = false;
        for task in inode.tasks.iter_mut().filter(|task| task.may_fail()) {
            is_reported |= matches!(task.steps.back(), Some(Step::ReportLoss));
            self.reply(task, Err(cause.clone()));
        }
        self.runnable.insert(inode.file);
        if unsent.operations.is_empty() {
            return;
        }
        if !is_reported {
            inode.loss.get_or_insert(LossMark { blocks_io: effect == LossEffect::BlocksIo }).blocks_io |=
                effect == LossEffect::BlocksIo;
        }
        reached!("mount.unsent_data_rescued");
        self.lost.push(LostFile { file: inode.file, cause, unsent });
    }
}

impl Inode {
    pub(super) fn invalidate_descriptors(&mut self) {
        self.descriptors.values_mut().for_each(|descriptor| descriptor.is_stale = true);
    }

    /// Returns whether the file has data or a loss that would not matter if its last name is gone.
    pub(super) fn may_be_dropped(&self) -> bool {
        self.unlinked.is_some() && self.loss.is_some() || self.is_dirty() && self.is_unreachable()
    }

    fn is_unreachable(&self) -> bool {
        self.unlinked == Some(Unlinked::Permanently) && !self.is_open()
    }

    /// Handles the status of an unlinked file. Only the master knows whether it has another name.
    pub(super) fn drop_if_deleted(&mut self, status: &ClientResult) {
        match status {
            Ok(ClientResponse::Master(MasterReply::Status(status))) if status.names > 0 => {
                self.unlinked = None
            }
            Ok(_) | Err(ClientError::Master(MasterError::NotFound(_))) => {
                self.loss = None;
                if self.is_unreachable() {
                    self.clear_changes();
                }
            }
            Err(_) => {}
        }
    }

    fn clear_changes(&mut self) {
        (self.buffer, self.attributes) = Default::default();
        if let Some(request) = self.request.as_mut().filter(|request| !request.is_direct()) {
            *request = InFlight::Obsolete;
        }
        self.on_buffer_shrunk();
    }

    /// Iterates over the mapped pages that are waiting for room in the buffer.
    fn waiting_pages(&self) -> impl Iterator<Item = (Option<u64>, Bytes)> {
        self.tasks.iter().filter_map(|task| task.steps.front()?.mapped_data())
    }

    fn unstored(&self) -> Unsent {
        let writes = self.buffer.writes().into_iter().chain(self.waiting_pages()).collect();
        self.describe(writes, self.attributes.describe())
    }

    fn describe(&self, writes: Vec<(Option<u64>, Bytes)>, attributes: Option<String>) -> Unsent {
        let location = Location { base: self.file, path: String::new() };
        let actions = writes.iter().map(|(offset, data)| match offset {
            Some(offset) => format!("write {} bytes at offset {offset}", data.len()),
            None => format!("append {} bytes", data.len()),
        });
        let is_batch_in_flight = matches!(self.request, Some(InFlight::Batch(_)));
        let warning = is_batch_in_flight
            .then(|| "the first of these writes were in flight, and may be stored".to_string());
        let operation = |action| Operation { action, locations: vec![location.clone()] };
        let operations = actions.chain(attributes).chain(warning).map(operation).collect();
        let file = (!writes.is_empty()).then(|| UnsentFile {
            location,
            length: self.buffer.end(self.stored.1),
            writes,
        });
        Unsent { operations, files: file.into_iter().collect() }
    }
}
