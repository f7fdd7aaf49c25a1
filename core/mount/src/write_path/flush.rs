//! Sends a file's buffer in batches, and retries until it is stored.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::admission::StoredGrowth;
use super::edits::{EditData, SentEdits, data_bytes};
use super::inode::Inode;
use super::losses::{is_permanent, is_permanent_refusal};
use super::{Output, REMAINDER_TIMEOUT, Requester, WritePath};
use crate::ContentVersion;
use cairn_core_client::{ClientRequest, ClientResponse, ClientResult};
use cairn_core_types::error::{ClientError, MasterError, Reason};
use cairn_core_types::id::{CallId, FileId};
use cairn_core_types::levels;
use cairn_core_types::message::{Identity, MasterReply, MasterRequest};
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};
use cairn_core_types::violation;

const MIN_RETRY_MS: u64 = 100;
const MAX_RETRY_MS: u64 = 2_000;
/// Each refused batch leaves its data in a pack as garbage.
const MAX_RESEND_MS: u64 = 60_000;
/// Older masters do not say which quota a file is under, so all limited files count as being under this one.
const ANY_QUOTA: FileId = FileId::MAX;

/// The request that an inode has in flight.
#[derive(Debug)]
pub(super) enum InFlight {
    Batch(SentEdits),
    /// Asks, without the data, whether a refused batch would be admitted now.
    Probe,
    /// Fetches the length that an exclusive writer has left.
    LengthAfterExclusion,
    Attributes,
    /// Fetches the length after a rejected batch. It has the version that was known before.
    Length(ContentVersion),
    Room(StoredGrowth),
    /// The synchronous edit of a call.
    Direct(CallId, SentEdits),
    /// Its changes have left the buffer meanwhile.
    Obsolete,
}

impl InFlight {
    pub(super) fn is_direct(&self) -> bool {
        matches!(self, InFlight::Direct(..))
    }
}

/// The last attempt to flush has failed.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) error: ClientError,
    /// Calls with a later id get an attempt of their own at once.
    attempt: CallId,
    count: u32,
    retry_at: Time,
    needs_probe: bool,
}

/// Returns whether a refusal may mean that another client has truncated the file below the offset of a write,
/// or has raised its replication.
pub(super) fn may_be_outdated(error: &MasterError) -> bool {
    matches!(error, MasterError::InvalidArgument(_)) && error.reason().is_none()
}

impl Inode {
    /// Has all changes sent that precede a call from `thread`, and returns their barrier.
    pub(super) fn request_flush(&mut self, thread: u32) -> u64 {
        // A thread's own write has returned, and is complete. Another thread's append must stay in one piece.
        if self.partial.is_some_and(|partial| !partial.is_append || thread != 0 && thread == partial.thread) {
            self.finish_partial();
        }
        self.attributes.request_flush();
        self.flush_barrier = self.accepted_bytes;
        self.accepted_bytes
    }

    fn needs_probe(&self) -> bool {
        self.failure.as_ref().is_some_and(|failure| failure.needs_probe)
    }
}

impl WritePath {
    pub(super) fn flush_if_due(&mut self, inode: &mut Inode) {
        if inode.partial.is_some_and(|partial| self.now >= partial.since + REMAINDER_TIMEOUT) {
            inode.finish_partial();
        }
        if inode.attributes.has_expired(self.now) {
            inode.request_flush(0);
        }
        if self.now >= inode.flush_at {
            inode.flush_barrier = inode.accepted_bytes;
        }
        if inode.request.is_some() {
            return;
        }
        if inode.needs_room {
            let request = MasterRequest::StatFileSystem { file: inode.file };
            return self.send_to_master(
                inode,
                InFlight::Room(self.stored_growth),
                inode.writer.clone(),
                request,
            );
        }
        if let Some(failure) = &inode.failure
            && self.now < failure.retry_at
            && !inode.tasks.iter().any(|task| task.id > failure.attempt && task.needs_flush())
        {
            return;
        }
        let should_flush =
            !inode.has_reached(inode.flush_barrier) || inode.buffer.weight() > 0 || inode.failure.is_some();
        if inode.attributes.is_due() && inode.has_reached(inode.attributes.barrier) {
            let (creator, request) = inode.attributes.request(inode.file);
            self.send_to_master(inode, InFlight::Attributes, creator, request);
        } else if should_flush && inode.buffer.due() > 0 {
            if inode.exclusion.is_some() && !inode.needs_probe() {
                let request = MasterRequest::StatFile { file: inode.file };
                self.send_to_master(inode, InFlight::LengthAfterExclusion, inode.writer.clone(), request);
            } else {
                self.send_batch(inode);
            }
        }
    }

    fn send_to_master(
        &mut self,
        inode: &mut Inode,
        in_flight: InFlight,
        identity: Arc<Identity>,
        request: MasterRequest,
    ) {
        inode.request = Some(in_flight);
        inode.request_sent = self.now;
        self.request(Requester::Inode(inode.file), Some(&identity), ClientRequest::Master(request));
    }

    fn send_batch(&mut self, inode: &mut Inode) {
        let data = inode.buffer.batch(inode.stored.1);
        let session = inode.expired_session.or(self.locks.guard(inode.file));
        if session.is_some() {
            reached!("mount.batch_guarded_by_lock");
        }
        let mut edits: Vec<_> = self.preamble(&data, EditData::Buffered, session);
        let writer = inode.writer.clone();
        if inode.needs_probe() {
            drop(data);
            inode.buffer.complete(0);
            self.send_edits(inode, writer, edits, inode.modified);
            inode.request = Some(InFlight::Probe);
            return;
        }
        let is_last = data_bytes(&data) == inode.buffer.len();
        edits.extend(data.into_iter().chain(self.mtime_edit(inode.modified)));
        // A delegation batches its steps anyway, and cannot serve that edit from memory.
        if is_last && self.level >= levels::SMALL_FILE_EDITS && !self.settings.is_write_back {
            edits.extend(inode.attributes.edit_for(&writer));
        }
        inode.request = Some(InFlight::Batch(self.send_edits(inode, writer, edits, inode.modified)));
    }

    pub(super) fn on_inode_response(&mut self, inode: &mut Inode, id: CallId, result: ClientResult) {
        let Some(request) = inode.request.take() else {
            self.raise_alarm(inode.file, violation!("{id} was sent for a file with no request in flight"));
            return;
        };
        match (request, result) {
            (InFlight::Obsolete, _) => {}
            (InFlight::Direct(call, sent), result) => self.on_direct_response(inode, call, sent, result),
            (InFlight::Room(stored_growth), result) => {
                inode.needs_room = false;
                if let Ok(ClientResponse::Master(MasterReply::FileSystem(space))) = result {
                    (inode.access.quota, inode.access.room) =
                        space.bytes.map(|quota| (ANY_QUOTA, quota.free())).unwrap_or_default();
                    inode.growth_at_access = stored_growth;
                }
            }
            (InFlight::Attributes, Ok(_)) => (inode.attributes, inode.failure) = Default::default(),
            (InFlight::Attributes, Err(ClientError::Master(error)))
                if is_permanent_refusal(&error) || may_be_outdated(&error) =>
            {
                self.lose_attributes(inode, error.into());
            }
            // Positioned writes can be repeated, but an append could then be stored twice.
            (InFlight::Batch(sent), Err(error))
                if sent.has_appends() && error.reason() == Some(Reason::OutcomeUnknown) =>
            {
                reached!("mount.uncertain_append_not_repeated");
                self.lose_changes(inode, error);
            }
            (InFlight::LengthAfterExclusion, Ok(ClientResponse::Master(MasterReply::Status(status)))) => {
                self.end_exclusion(inode, &status)
            }
            // The response to the batch says what has become of the file.
            (InFlight::LengthAfterExclusion, Ok(_) | Err(ClientError::Master(MasterError::NotFound(_)))) => {
                inode.exclusion = None
            }
            (_, Err(error)) if is_permanent(&error) => self.lose_changes(inode, error),
            (_, Err(error)) => {
                reached!("mount.failed_batch_kept");
                inode.buffer.complete(0);
                self.record_failure(inode, id, error);
            }
            (InFlight::Batch(sent), Ok(response)) => self.on_batch_response(inode, id, sent, response),
            (InFlight::Probe, Ok(ClientResponse::Batch(outcome)))
                if let Some(refusal) = outcome.refusal.clone() =>
            {
                self.on_refusal(inode, id, refusal, MAX_RETRY_MS);
            }
            (InFlight::Probe, Ok(_)) => {
                if let Some(failure) = &mut inode.failure {
                    failure.needs_probe = false;
                    failure.retry_at = self.now;
                }
            }
            (InFlight::Length(previous_version), Ok(ClientResponse::Master(MasterReply::Status(status))))
                if (status.id, status.length) != previous_version
                    || status.replication != inode.replication =>
            {
                inode.replication = status.replication;
                inode.pack_key = status.pack_key;
                inode.observe_response(previous_version, (status.id, status.length));
                inode.on_buffer_shrunk();
            }
            (InFlight::Length(_), Ok(_)) => {
                let refusal =
                    MasterError::InvalidArgument("the master rejects a write to an unchanged file".into());
                self.on_refusal(inode, id, refusal, MAX_RESEND_MS);
            }
        }
    }

    fn on_batch_response(
        &mut self,
        inode: &mut Inode,
        id: CallId,
        sent: SentEdits,
        response: ClientResponse,
    ) {
        let previous_version = sent.previous_version;
        let batch_bytes = data_bytes(&sent.edits);
        let has_attributes = sent.has_attributes();
        let outcome = self.record_outcome(inode, sent, response);
        let in_flight = inode.buffer.batch_bytes();
        if in_flight != batch_bytes || outcome.stored_bytes > batch_bytes {
            // It is unknown which of the buffered bytes are stored, so all of them stay.
            let stored = outcome.stored_bytes;
            let violation = violation!(
                "{stored} of {batch_bytes} bytes were stored, but the buffer has sent {in_flight}"
            );
            let error = self.raise_alarm(inode.file, violation);
            inode.buffer.complete(0);
            return self.record_failure(inode, id, error);
        }
        inode.buffer.complete(outcome.stored_bytes);
        inode.on_buffer_shrunk();
        if outcome.stored_bytes > 0 {
            if inode.failure.take().is_some() {
                inode.delayed_barrier = inode.accepted_bytes;
            }
            inode.tasks.iter_mut().for_each(|task| task.since = self.now);
        }
        match outcome.refusal {
            None if has_attributes => inode.attributes = Default::default(),
            None => {}
            // Only the attributes were rejected. They get a request of their own.
            Some(_) if outcome.stored_bytes == batch_bytes => {}
            Some(refusal) if may_be_outdated(&refusal) => {
                let request = MasterRequest::StatFile { file: inode.file };
                self.send_to_master(inode, InFlight::Length(previous_version), inode.writer.clone(), request);
            }
            Some(refusal) => self.on_refusal(inode, id, refusal, MAX_RESEND_MS),
        }
    }

    /// Keeps the data for when a quota is raised or an exclusive writer leaves. Calls need not wait for that.
    fn on_refusal(&mut self, inode: &mut Inode, attempt: CallId, refusal: MasterError, max_pause_ms: u64) {
        if is_permanent_refusal(&refusal) {
            return self.lose_changes(inode, refusal.into());
        }
        if matches!(refusal, MasterError::Taken { .. }) {
            inode.exclusion = Some(refusal.clone());
        }
        let error = ClientError::Master(refusal);
        let needs_probe = self.level >= levels::DURABILITY;
        let failure = self.next_failure(inode, attempt, error.clone(), max_pause_ms);
        inode.failure = Some(Failure { needs_probe, ..failure });
        // The batch may have stored all that some of the calls are waiting for.
        self.run_tasks(inode);
        for task in inode.tasks.iter_mut().filter(|task| task.id < attempt && task.needs_flush()) {
            self.reply(task, Err(error.clone()));
        }
    }

    pub(super) fn record_failure(&mut self, inode: &mut Inode, attempt: CallId, error: ClientError) {
        // The master says at once that a log cannot be sealed, and each attempt would leave its data in a
        // pack.
        let is_unsealable = matches!(
            error,
            ClientError::Master(MasterError::QuorumLost { .. } | MasterError::NotEnoughServers { .. })
        );
        let needs_probe = self.level >= levels::DURABILITY && (is_unsealable || inode.exclusion.is_some());
        inode.failure =
            Some(Failure { needs_probe, ..self.next_failure(inode, attempt, error, MAX_RETRY_MS) });
    }

    fn next_failure(
        &mut self,
        inode: &Inode,
        attempt: CallId,
        error: ClientError,
        max_pause_ms: u64,
    ) -> Failure {
        let count = inode.failure.as_ref().map_or(0, |failure| failure.count.saturating_add(1));
        if count == 0 {
            self.outputs.push(Output::Retrying(inode.file, error.clone()));
        }
        let retry_at = self.now + Span::from_ms((MIN_RETRY_MS << count.min(10)).min(max_pause_ms));
        Failure { error, attempt, count, retry_at, needs_probe: false }
    }
}
