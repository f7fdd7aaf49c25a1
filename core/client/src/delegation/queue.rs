//! The write-back queue: changes that were acknowledged to applications but are not committed yet. Steps are
//! batched briefly. Their data then goes into a pack, and the steps follow in order, each once its data is
//! stored.
//!
//! Steps are numbered and the master skips those that it already has, so any request can safely be resent.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use bytes::Bytes;

use crate::{ClientRequest, ClientResponse, ClientResult};
use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::{Durability, FileId, HandleId};
use cairn_core_types::invariant::Violation;
use cairn_core_types::message::{
    ALLOWANCE_BYTES, ALLOWANCE_INODES, Changed, DelegatedChange, Edit, MAX_QUEUED_BYTES, MAX_STEPS,
    MAX_WEIGHT, MasterReply, MasterRequest, Numbers, Pack, Step, StorageOptions,
};
use cairn_core_types::time::{Span, Time};
use cairn_core_types::{invariant, reached, violation};

/// Applications block when the queue holds this many steps, or a step of this age.
const MAX_ENTRIES: usize = 10_000;
const MAX_STEP_AGE: Span = Span::from_ms(5_000);

/// The most data in one step.
pub(super) const MAX_STEP_BYTES: u64 = 4 << 20;

// A step adds at most one name, and no more bytes than it carries. Whatever is queued therefore fits into the
// allowance, which no quota can reject.
const _: () = assert!(
    MAX_ENTRIES as u64 <= ALLOWANCE_INODES && MAX_QUEUED_BYTES as u64 + MAX_STEP_BYTES <= ALLOWANCE_BYTES
);

/// How long steps are batched unless a caller is waiting. Sent one by one, each small file would cost four
/// syncs on other machines.
const BATCH_DELAY: Span = Span::from_ms(25);

/// The size at which a pack is replaced by a new one, because its chunks cannot be freed until it ends.
const MAX_PACK_BYTES: u64 = 256 << 20;

/// The maximum number of ids that one step allocates.
pub(super) const MAX_IDS_PER_STEP: u64 = 64;

/// The delay before retrying after a failure.
const RETRY_INTERVAL: Span = Span::from_ms(200);

/// A step with its data.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) step: Step,
    /// The data of each edit that has a piece.
    pub(super) bytes: Vec<Bytes>,
    /// The number of ids that it allocates.
    pub(super) numbers: u64,
    /// The nodes whose state would differ from what applications saw if the step were lost.
    pub(super) files: Vec<FileId>,
}

#[derive(Debug)]
struct Queued {
    entry: Entry,
    since: Time,
    /// The number of pieces not yet stored in the pack.
    unstored_pieces: usize,
}

/// The purpose of a call made by the queue.
#[derive(Debug)]
pub(super) enum QueueCall {
    Begin,
    Open,
    /// Appends a piece: the pack, the step number and the piece's index.
    Append(FileId, u64, usize),
    /// Sends steps whose data is in this pack.
    Send(FileId),
    EndPack,
}

#[derive(Debug)]
pub(super) enum QueueRequest {
    Call(ClientRequest),
    /// Opens a pack for appends.
    OpenPack(Pack),
}

pub(super) type QueueAction = (QueueCall, QueueRequest);

#[derive(Clone, Copy, Debug, Default)]
enum PackState {
    #[default]
    None,
    Beginning,
    Begun(Pack),
    Opening,
    /// Includes the number of bytes appended so far.
    Open(FileId, HandleId, u64),
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    holder: FileId,
    /// The storage options of new files, fixed by the delegation because another leader may have other
    /// defaults.
    options: StorageOptions,
    entries: VecDeque<Queued>,
    bytes: usize,
    committed_steps: u64,
    /// The steps whose data was sent to the pack. Like `due_steps`, it counts from the first step ever.
    appended_steps: u64,
    due_steps: u64,
    is_sending: bool,
    is_late: bool,
    /// The data of a deleted file was dropped from some steps.
    has_discarded: bool,
    numbers: Vec<Numbers>,
    next_id: u64,
    pack: PackState,
    /// Calls that end a pack.
    end_pack_actions: Vec<QueueAction>,
    retry_at: Option<Time>,
    last_failure: Option<ClientError>,
    /// Alarms that the client has yet to raise.
    pub(super) violations: Vec<Violation>,
}

impl Queue {
    pub(super) fn new(holder: FileId, numbers: Vec<Numbers>, options: StorageOptions) -> Queue {
        Queue { holder, options, numbers, ..Queue::default() }
    }

    /// Returns the first id that the next step may allocate, or `None` if it has to wait.
    pub(super) fn next_free_id(&self) -> Option<FileId> {
        let is_full = self.entries.len() >= MAX_ENTRIES
            || self.bytes >= MAX_QUEUED_BYTES
            || self.is_late
            || self.is_pack_full();
        if is_full {
            return None;
        }
        let first_free = |range: &Numbers| {
            Some(range.from.max(self.next_id)).filter(|from| from + MAX_IDS_PER_STEP <= range.to)
        };
        self.numbers.iter().find_map(first_free).map(FileId)
    }

    fn is_pack_full(&self) -> bool {
        matches!(self.pack, PackState::Open(_, _, MAX_PACK_BYTES..))
    }

    pub(super) fn push(&mut self, now: Time, entry: Entry) {
        invariant!(entry.step.number.0 >= self.next_id, "a step reuses the id {}", entry.step.number);
        self.next_id = entry.step.number.0 + entry.numbers;
        self.bytes += entry.bytes.iter().map(Bytes::len).sum::<usize>();
        self.entries.push_back(Queued { unstored_pieces: entry.bytes.len(), entry, since: now });
    }

    /// Returns the id for a step that allocates none.
    pub(super) fn next_id(&self) -> FileId {
        FileId(self.next_id)
    }

    /// The steps that are not known to be committed, oldest first.
    pub(super) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter().map(|queued| &queued.entry)
    }

    /// Whether a queued step names a file, or a name in a directory.
    pub(super) fn mentions(&self, node: FileId) -> bool {
        self.entries().any(|entry| entry.files.contains(&node))
    }

    /// The files that queued steps create, write or set attributes of.
    pub(super) fn changed_files(&self) -> impl Iterator<Item = FileId> + '_ {
        let changes_file = |entry: &&Entry| {
            !matches!(entry.step.change, DelegatedChange::Unlink { .. } | DelegatedChange::Move { .. })
        };
        self.entries().filter(changes_file).filter_map(|entry| entry.files.first().copied())
    }

    /// Drops the queued data of a file that is being deleted. Its steps stay, as timestamps, because the
    /// master counts steps.
    pub(super) fn discard_data(&mut self, file: FileId) {
        for Queued { entry, unstored_pieces, .. } in &mut self.entries {
            if let DelegatedChange::Edits { edits } = &mut entry.step.change
                && entry.files.contains(&file)
            {
                *edits = Vec::from([Edit::Stamp { file, modified: entry.step.at }]);
                self.bytes -= entry.bytes.drain(..).map(|bytes| bytes.len()).sum::<usize>();
                *unstored_pieces = 0;
                self.has_discarded = true;
            }
        }
    }

    pub(super) fn is_late(&self, now: Time) -> bool {
        self.entries.front().is_some_and(|oldest| now >= oldest.since + MAX_STEP_AGE)
    }

    pub(super) fn committed_steps(&self) -> u64 {
        self.committed_steps
    }

    /// Returns the total number of steps, committed or queued.
    pub(super) fn total_steps(&self) -> u64 {
        self.committed_steps + self.entries.len() as u64
    }

    /// Returns whether none of the first `end` steps is still queued.
    pub(super) fn has_committed(&self, end: u64) -> bool {
        end <= self.committed_steps || self.entries.is_empty()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn is_sending(&self) -> bool {
        self.is_sending
    }

    /// Describes the latest failure.
    pub(super) fn last_failure(&self) -> Option<String> {
        self.last_failure.as_ref().map(|error| match error {
            // The argument is the mount's own step, not anything that a user gave.
            ClientError::Master(MasterError::InvalidArgument(reason)) => reason.clone(),
            error => error.to_string(),
        })
    }

    pub(super) fn next_wake(&self) -> Option<Time> {
        self.retry_at.into_iter().chain(self.batch_deadline()).min()
    }

    fn batch_deadline(&self) -> Option<Time> {
        Some(self.entries.get(self.due_entries())?.since + BATCH_DELAY)
    }

    fn due_entries(&self) -> usize {
        self.due_steps.saturating_sub(self.committed_steps) as usize
    }

    /// Discards the queue. Returns the files and directories that the remaining steps name.
    pub(super) fn discard(&mut self) -> BTreeSet<FileId> {
        self.bytes = 0;
        core::mem::take(&mut self.entries).into_iter().flat_map(|queued| queued.entry.files).collect()
    }

    /// Returns the calls that end the pack. Data that is still needed goes into another one.
    pub(super) fn end_pack(&mut self) -> Vec<QueueAction> {
        if let PackState::Open(pack, handle, _) = self.pack {
            self.pack = PackState::None;
            let calls =
                [ClientRequest::Close { handle }, ClientRequest::Master(MasterRequest::EndPack { pack })];
            self.end_pack_actions.extend(calls.map(|call| (QueueCall::EndPack, QueueRequest::Call(call))));
            self.forget_stored_pieces();
        }
        core::mem::take(&mut self.end_pack_actions)
    }

    /// Has the data of all queued steps appended again.
    fn forget_stored_pieces(&mut self) {
        self.entries.iter_mut().for_each(|queued| queued.unstored_pieces = queued.entry.bytes.len());
        self.appended_steps = self.committed_steps;
    }

    /// Returns the calls that can be made now. `is_awaited` skips the batching delay because a caller is
    /// waiting.
    pub(super) fn actions(&mut self, now: Time, is_awaited: bool) -> Vec<QueueAction> {
        if is_awaited || self.batch_deadline().is_some_and(|until| now >= until) {
            self.due_steps = self.total_steps();
        }
        self.is_late = self.is_late(now);
        let is_pack_used_up = self.is_pack_full() && self.entries.is_empty();
        let mut actions =
            if is_pack_used_up { self.end_pack() } else { core::mem::take(&mut self.end_pack_actions) };
        self.retry_at = self.retry_at.filter(|at| *at > now);
        if self.retry_at.is_none() {
            self.append_data(&mut actions);
            actions.extend(self.send_steps(now));
        }
        actions
    }

    fn append_data(&mut self, actions: &mut Vec<QueueAction>) {
        match &mut self.pack {
            PackState::None if self.bytes > 0 => {
                self.pack = PackState::Beginning;
                let options = StorageOptions { durability: Durability::Sync, ..self.options };
                actions.push((
                    QueueCall::Begin,
                    QueueRequest::Call(ClientRequest::Master(MasterRequest::BeginPack { options })),
                ));
            }
            &mut PackState::Begun(pack) => {
                self.pack = PackState::Opening;
                actions.push((QueueCall::Open, QueueRequest::OpenPack(pack)));
            }
            PackState::Open(pack, handle, length) => {
                let unappended = self
                    .entries
                    .iter()
                    .zip(self.committed_steps..self.due_steps)
                    .skip(self.appended_steps.saturating_sub(self.committed_steps) as usize);
                for (queued, step) in unappended {
                    for (piece, record) in queued.entry.bytes.iter().cloned().enumerate() {
                        *length += record.len() as u64;
                        let append = ClientRequest::Append { handle: *handle, record, expected: None };
                        actions.push((QueueCall::Append(*pack, step, piece), QueueRequest::Call(append)));
                    }
                }
                self.appended_steps = self.due_steps;
            }
            PackState::None | PackState::Beginning | PackState::Opening => {}
        }
    }

    /// Builds the next request. One is in flight at a time, and further steps accumulate meanwhile.
    fn send_steps(&mut self, now: Time) -> Option<QueueAction> {
        // A file whose data was dropped must not stay in the cluster, empty, while its deletion waits behind
        // other data.
        if self.has_discarded && self.entries.iter().any(|queued| queued.unstored_pieces > 0) {
            return None;
        }
        let mut weight = 0;
        let is_ready = |queued: &&Queued| {
            weight += queued.entry.step.weight();
            !self.is_sending && queued.unstored_pieces == 0 && weight <= MAX_WEIGHT
        };
        let steps: Vec<Step> = self
            .entries
            .iter()
            .take(MAX_STEPS.min(self.due_entries()))
            .take_while(is_ready)
            .map(|queued| queued.entry.step.clone())
            .collect();
        if steps.is_empty() {
            return None;
        }
        let pack = match self.pack {
            PackState::Open(pack, ..) => pack,
            _ if self.entries().take(steps.len()).all(|entry| entry.bytes.is_empty()) => FileId::NONE,
            _ => {
                self.violations.push(violation!("steps of {} refer to data in no open pack", self.holder));
                self.forget_stored_pieces();
                self.fail(now, None);
                return None;
            }
        };
        self.is_sending = true;
        let request = MasterRequest::Changes {
            holder: self.holder,
            pack,
            first: self.committed_steps,
            steps,
            options: self.options,
        };
        Some((QueueCall::Send(pack), QueueRequest::Call(ClientRequest::Master(request))))
    }

    /// Handles the result of a call. An error means that the master accepts no further steps.
    pub(super) fn on_reply(&mut self, now: Time, purpose: QueueCall, result: ClientResult) -> Result<(), ()> {
        use MasterError::{InvalidArgument, NotAdmitted, PermissionDenied, UploadGone};
        self.is_sending &= !matches!(purpose, QueueCall::Send(_));
        match (purpose, result) {
            (QueueCall::Begin, Ok(ClientResponse::Master(MasterReply::Pack(pack)))) => {
                self.pack = PackState::Begun(pack)
            }
            (QueueCall::Open, Ok(ClientResponse::Appending { handle, file, .. })) => {
                self.pack = PackState::Open(file, handle, 0)
            }
            (QueueCall::Begin | QueueCall::Open, result) => {
                self.pack = PackState::None;
                self.fail(now, result.err());
            }
            (QueueCall::Append(pack, ..), _) if !self.is_open(pack) => {}
            (QueueCall::Append(pack, step, piece), Ok(ClientResponse::Appended { offset })) => {
                if let Err(violation) = self.on_appended(step, piece, offset) {
                    self.violations.push(violation);
                    self.abandon_pack(now, pack, None);
                }
            }
            (QueueCall::Append(pack, ..), result) => self.abandon_pack(now, pack, result.err()),
            (QueueCall::Send(pack), Ok(ClientResponse::Master(MasterReply::Changed(changed)))) => {
                let Changed { done, refusal, numbers, .. } = *changed;
                self.on_committed(done);
                self.numbers = numbers;
                match refusal {
                    None => self.last_failure = None,
                    Some(error @ UploadGone(_)) => {
                        self.abandon_pack(now, pack, Some(ClientError::Master(error)))
                    }
                    Some(refusal) => {
                        self.last_failure = Some(ClientError::Master(refusal));
                        return Err(());
                    }
                }
            }
            (QueueCall::Send(_), Err(ClientError::Master(UploadGone(_)))) => {
                self.last_failure = None;
                return Err(());
            }
            (
                QueueCall::Send(_),
                Err(
                    error
                    @ ClientError::Master(InvalidArgument(_) | NotAdmitted(_) | PermissionDenied { .. }),
                ),
            ) => {
                self.last_failure = Some(error);
                return Err(());
            }
            (QueueCall::Send(_), result) => self.fail(now, result.err()),
            (QueueCall::EndPack, _) => {}
        }
        Ok(())
    }

    fn is_open(&self, pack: FileId) -> bool {
        matches!(self.pack, PackState::Open(open, ..) if open == pack)
    }

    fn fail(&mut self, now: Time, error: Option<ClientError>) {
        self.retry_at = Some(now + RETRY_INTERVAL);
        self.last_failure = error;
    }

    fn abandon_pack(&mut self, now: Time, pack: FileId, error: Option<ClientError>) {
        if self.is_open(pack) {
            reached!("loans.bytes_elsewhere");
            self.end_pack_actions = self.end_pack();
        }
        self.fail(now, error);
    }

    fn on_appended(&mut self, step: u64, piece: usize, offset: u64) -> Result<(), Violation> {
        // A request that got no response may already have committed the step, with its data in an earlier
        // pack.
        let Some(queued) =
            step.checked_sub(self.committed_steps).and_then(|index| self.entries.get_mut(index as usize))
        else {
            return Ok(());
        };
        if let DelegatedChange::Edits { edits } = &mut queued.entry.step.change
            && let Some(piece) = edits.iter_mut().filter_map(|edit| edit.piece_mut()).nth(piece)
        {
            if queued.unstored_pieces == 0 {
                return Err(violation!("step {step} of {} has more stored pieces than it sent", self.holder));
            }
            piece.at = offset;
            queued.unstored_pieces -= 1;
        }
        Ok(())
    }

    fn on_committed(&mut self, done: u64) {
        while self.committed_steps < done
            && let Some(queued) = self.entries.pop_front()
        {
            self.bytes -= queued.entry.bytes.iter().map(Bytes::len).sum::<usize>();
            self.committed_steps += 1;
        }
        invariant!(!self.entries.is_empty() || self.bytes == 0, "an empty queue has {} bytes", self.bytes);
        self.is_late &= !self.entries.is_empty();
    }
}
