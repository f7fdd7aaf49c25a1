//! Transfers the leader's checkpoint to a follower that needs entries which the log no longer has. The
//! follower requests the current catalog piece by piece.
//!
//! The follower writes and syncs the whole checkpoint, persists its id if that is new, and renames the file.
//! It then recovers as at startup: it reads its own log, and installs the checkpoint unless the log has
//! caught up meanwhile. So a crash leaves either the old directory or the new one, and no record that was
//! acknowledged during the transfer is lost.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;

use bytes::Bytes;

use super::actions::Actions;
use super::messages::{PeerMessage, Sender};
use super::peers::PeerStatus;
use super::vote_file::Vote;
use super::{RaftNode, View};
use crate::log::checkpoint::{self, COPY, PIECE};
use crate::log::oplog::path;
use crate::raft::recovery::RecoverFrom;
use cairn_core_catalog::Catalog;
use cairn_core_catalog::command::run_start_time;
use cairn_core_catalog::tree::image::ImageWriter;
use cairn_core_types::consensus::{Entry, TransferOutcome};
use cairn_core_types::disk::{DiskError, DiskRequest, DiskResult};
use cairn_core_types::id::{Address, OpId};
use cairn_core_types::machine::Level;
use cairn_core_types::message::LogPosition;
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

/// A transfer is abandoned after the peer has been silent for this long.
const TRANSFER_TIMEOUT: Span = Span::from_ms(20_000);
/// How long the receiver has to load the complete checkpoint, which may be large.
const LOAD_TIMEOUT: Span = Span::from_ms(600_000);
/// Delay before an unanswered request or offer is repeated.
const RETRY_INTERVAL: Span = Span::from_ms(1_000);
/// Disk operation ids for transfers. The log, checkpoints and the vote file use other ranges.
const OPERATIONS: core::ops::Range<u64> = 1 << 61..1 << 62;

/// The last log record that a checkpoint includes.
#[derive(Clone, Copy)]
pub(super) struct CheckpointId {
    pub(super) index: u64,
    pub(super) term: u64,
}

/// The piece at `offset` of the checkpoint that ends at log index `index`.
#[derive(Clone, Copy)]
pub(super) struct PieceId {
    pub(super) index: u64,
    pub(super) offset: u64,
}

/// Checkpoint transfers in progress.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct CheckpointTransfer {
    /// Outgoing transfers, by receiver.
    sending: BTreeMap<u64, Outgoing>,
    incoming: Option<Incoming>,
    /// The sender to notify once the checkpoint is installed, and the checkpoint's last log index.
    sender_to_notify: Option<(u64, Address, u64)>,
    /// A received checkpoint that recovery found next to the log: its last log index, and its catalog if it
    /// is readable.
    pub(crate) waiting: Option<(u64, Option<Box<Catalog>>)>,
    /// The disk operation that removes an unneeded checkpoint.
    removal_op: Option<OpId>,
    operations: u64,
}

#[derive(Clone, Debug, Hash)]
struct Outgoing {
    index: u64,
    term: u64,
    head: Option<Bytes>,
    writer: Box<ImageWriter>,
    /// The offset and bytes of the piece that was requested last.
    offset: u64,
    piece: Bytes,
    offered: Time,
    until: Time,
}

#[derive(Clone, Copy, Debug, PartialEq, Hash)]
enum Step {
    /// Removing a partial checkpoint that a crashed process may have left.
    Clearing,
    Requesting,
    Writing(u64),
    Syncing,
    PersistingId,
    /// Waiting for writes in flight, which must not overlap with replacing the directory's contents.
    AwaitingIdleDisk,
    Renaming,
    SyncingDirectory,
}

#[derive(Clone, Debug, Hash)]
struct Incoming {
    from: u64,
    address: Address,
    index: u64,
    offset: u64,
    step: Step,
    last_piece_at: Time,
    requested_at: Time,
}

impl CheckpointTransfer {
    pub(crate) fn owns(&self, op: OpId) -> bool {
        OPERATIONS.contains(&op.0)
    }

    /// Returns whether the directory's contents are about to be replaced. Nothing may be written or
    /// acknowledged meanwhile.
    pub(crate) fn is_replacing_directory(&self) -> bool {
        let is_replacing = |incoming: &Incoming| {
            matches!(incoming.step, Step::AwaitingIdleDisk | Step::Renaming | Step::SyncingDirectory)
        };
        self.incoming.as_ref().is_some_and(is_replacing)
    }

    pub(super) fn is_sending_to(&self, master: u64) -> bool {
        self.sending.contains_key(&master)
    }

    /// Returns the lowest index after which a receiver will need log entries.
    pub(crate) fn oldest_needed_index(&self) -> Option<u64> {
        self.sending.values().map(|sending| sending.index).min()
    }

    /// Abandons the outgoing transfers when this master steps down.
    pub(super) fn stop_sending(&mut self) {
        self.sending.clear();
    }

    fn start(&mut self, step: Step, request: DiskRequest, out: &mut Actions) {
        if let Some(incoming) = &mut self.incoming {
            incoming.step = step;
            self.operations += 1;
            out.disk(OpId(OPERATIONS.start + self.operations), request);
        }
    }
}

impl RaftNode {
    /// Starts a transfer to a master that needs entries which the log no longer has.
    pub(super) fn offer_checkpoint(&mut self, view: View<'_>, master: u64, out: &mut Actions) {
        reached!("transfer.offered");
        let index = view.catalog.applied();
        let term = view.catalog.term().max(1);
        let (head, writer) = checkpoint::begin(view.catalog);
        let sending = Outgoing {
            index,
            term,
            head: Some(head),
            writer: Box::new(writer),
            offset: 0,
            piece: Bytes::new(),
            offered: view.now,
            until: view.now + TRANSFER_TIMEOUT,
        };
        self.transfer.sending.insert(master, sending);
        self.send_to(view, master, PeerMessage::Offer { index, term }, out);
    }

    /// Handles a request for the next piece, or for the previous one again.
    pub(super) fn on_next(&mut self, view: View<'_>, from: u64, piece: PieceId, out: &mut Actions) {
        let PieceId { index, offset } = piece;
        let Some(sending) = self.transfer.sending.get_mut(&from).filter(|sending| sending.index == index)
        else {
            return;
        };
        if offset == sending.offset + sending.piece.len() as u64 {
            let piece = match sending.head.take() {
                Some(head) => head,
                None => sending.writer.next_piece(PIECE.get()).unwrap_or_default().into(),
            };
            sending.offset = offset;
            sending.piece = piece;
        } else if offset != sending.offset {
            // The receiver has started over.
            return self.offer_checkpoint(view, from, out);
        }
        sending.until = view.now + if sending.piece.is_empty() { LOAD_TIMEOUT } else { TRANSFER_TIMEOUT };
        let bytes = sending.piece.clone();
        self.send_to(view, from, PeerMessage::Piece { index, offset, bytes }, out);
    }

    pub(super) fn on_transfer_done(&mut self, from: u64, index: u64) {
        if self.transfer.sending.get(&from).is_some_and(|sending| sending.index == index) {
            self.transfer.sending.remove(&from);
            self.consensus.on_checkpoint_sent(from, TransferOutcome::Done);
        }
    }

    /// Handles the leader's offer of a checkpoint.
    pub(super) fn on_offer(
        &mut self,
        view: View<'_>,
        sender: Sender<'_>,
        offered: CheckpointId,
        out: &mut Actions,
    ) {
        let Sender { id: from, address, .. } = sender;
        let CheckpointId { index, term } = offered;
        let is_transfer_active = |incoming: &Incoming| {
            // The leader offers a newer checkpoint when it is asked again for the start of one that it has
            // already sent.
            let is_replaced = (incoming.from, incoming.step, incoming.offset) == (from, Step::Requesting, 0)
                && index > incoming.index;
            (incoming.from, incoming.index) == (from, index)
                || view.now < incoming.last_piece_at + TRANSFER_TIMEOUT && !is_replaced
        };
        // Never replace records that are known to be committed with a log that lacks them.
        let lacks =
            |(master, _, status): (u64, &Address, &PeerStatus)| master == from && status.lacks_committed;
        let has_diverged = self.consensus.raft_status().diverged_from.is_some()
            || self.startup.peer_statuses.recent(view.now).any(lacks);
        if self.transfer.incoming.as_ref().is_some_and(is_transfer_active)
            || self.leader_term.is_some()
            || has_diverged
        {
            return;
        }
        let runs_raft = self.membership.runs_raft;
        if runs_raft && (view.catalog.applied() >= index || self.consensus.has(index, term)) {
            return self.reply(view, sender, PeerMessage::CheckpointInstalled { index }, out);
        }
        out.note(
            Level::Info,
            format!("receiving a checkpoint from the master at {address}, up to record {index}"),
        );
        let incoming = Incoming {
            from,
            address: address.clone(),
            index,
            offset: 0,
            step: Step::Clearing,
            last_piece_at: view.now,
            requested_at: view.now,
        };
        self.transfer.incoming = Some(incoming);
        self.transfer.start(Step::Clearing, DiskRequest::Remove(path(COPY)), out);
    }

    fn request_piece(&mut self, view: View<'_>, out: &mut Actions) {
        let Some(incoming) = &mut self.transfer.incoming else { return };
        incoming.step = Step::Requesting;
        incoming.requested_at = view.now;
        let Incoming { from, address, index, offset, .. } = incoming.clone();
        out.send_at(&address, self.wrap_in_envelope(view, from, PeerMessage::RequestPiece { index, offset }));
    }

    pub(super) fn on_piece(&mut self, now: Time, piece: PieceId, bytes: Bytes, out: &mut Actions) {
        let PieceId { index, offset } = piece;
        let is_next = |incoming: &&mut Incoming| {
            incoming.step == Step::Requesting && (incoming.index, incoming.offset) == (index, offset)
        };
        let Some(incoming) = self.transfer.incoming.as_mut().filter(is_next) else { return };
        incoming.last_piece_at = now;
        if bytes.is_empty() {
            return self.transfer.start(Step::Syncing, DiskRequest::Sync(path(COPY)), out);
        }
        let step = Step::Writing(bytes.len() as u64);
        let data = alloc::vec![bytes];
        self.transfer.start(step, DiskRequest::Write { path: path(COPY), offset, data, create: true }, out);
    }

    /// Installs a received checkpoint if the log is behind it, and removes it otherwise. Returns whether it
    /// is being installed.
    pub(super) fn install_or_remove_checkpoint(&mut self, view: View<'_>, out: &mut Actions) -> bool {
        let Some((index, catalog)) = self.transfer.waiting.take() else { return false };
        if catalog.is_some_and(|catalog| self.is_behind(view, &catalog)) {
            self.restart_recovery(RecoverFrom::ReceivedCheckpoint, out);
            return true;
        }
        reached!("transfer.needed_no_more");
        self.remove_copy(index, out);
        false
    }

    fn remove_copy(&mut self, index: u64, out: &mut Actions) {
        self.transfer.operations += 1;
        let op = OpId(OPERATIONS.start + self.transfer.operations);
        self.transfer.removal_op = Some(op);
        out.disk(op, DiskRequest::Remove(path(&checkpoint::received_name(index))));
    }

    /// Returns whether `copy` has records that the log lacks, and every record that the log knows to be
    /// committed.
    fn is_behind(&self, view: View<'_>, copy: &Catalog) -> bool {
        if copy.cluster() != view.catalog.cluster() {
            // This master's own cluster was never used.
            return true;
        }
        let index = copy.applied();
        let term = copy.term().max(1);
        let is_last_record = |entry: &Entry| (entry.index, entry.term) == (index, term);
        let log_has_checkpoint = view.catalog.applied() >= index || self.restored.iter().any(is_last_record);
        !log_has_checkpoint && self.committed_position(view).is_none_or(|position| copy.has_passed(position))
    }

    /// Returns the last position that the replayed log knows to be committed.
    pub(super) fn committed_position(&self, view: View<'_>) -> Option<LogPosition> {
        let mut position = view.catalog.position();
        for entry in self.restored.iter().take_while(|entry| entry.index <= self.recovered_commit_index) {
            position = match run_start_time(entry.op, &entry.payload) {
                Some(began) => Some(LogPosition { run: entry.index, began, index: entry.index }),
                None => position.map(|known| LogPosition { index: entry.index, ..known }),
            };
        }
        position
    }

    pub(crate) fn on_transfer_disk(
        &mut self,
        view: View<'_>,
        op: OpId,
        result: DiskResult,
        out: &mut Actions,
    ) {
        if self.transfer.removal_op.take_if(|removal_op| *removal_op == op).is_some() {
            // If the removal failed, the next startup compares the checkpoint again.
            return;
        }
        let Some(incoming) = &mut self.transfer.incoming else { return };
        match (incoming.step, result) {
            (Step::Clearing, Ok(_) | Err(DiskError::NotFound)) => self.request_piece(view, out),
            (step, Err(error)) => {
                let index = incoming.index;
                self.transfer.incoming = None;
                if matches!(step, Step::Renaming | Step::SyncingDirectory) {
                    self.remove_copy(index, out);
                }
                out.note(
                    Level::Alarm,
                    format!("the checkpoint received from the leader can't be written: {error}"),
                );
            }
            (Step::Writing(length), Ok(_)) => {
                incoming.offset += length;
                self.request_piece(view, out);
            }
            (Step::Syncing, Ok(_)) if self.membership.awaits.is_some() => {
                incoming.step = Step::PersistingId;
                let vote = Vote { me: self.membership.me, ..Vote::default() };
                self.votes.write(vote, out);
            }
            (Step::Syncing, Ok(_)) => incoming.step = Step::AwaitingIdleDisk,
            (Step::Renaming, Ok(_)) => {
                self.transfer.start(Step::SyncingDirectory, DiskRequest::SyncDir(path("")), out);
            }
            (Step::SyncingDirectory, Ok(_)) => {
                reached!("transfer.taken");
                let Incoming { from, address, index, .. } = incoming.clone();
                self.transfer.incoming = None;
                self.transfer.sender_to_notify = Some((from, address, index));
                self.restart_recovery(RecoverFrom::OwnLog, out);
            }
            (Step::Requesting | Step::PersistingId | Step::AwaitingIdleDisk, Ok(_)) => {}
        }
    }

    /// Continues the transfer after a new master's id has become durable.
    pub(super) fn on_id_persisted(&mut self) {
        if let Some(incoming) =
            self.transfer.incoming.as_mut().filter(|incoming| incoming.step == Step::PersistingId)
        {
            incoming.step = Step::AwaitingIdleDisk;
        }
    }

    /// Handles retries and timeouts, because messages can be lost and peers can die. `is_quiet` is set if no
    /// local checkpoint is being written.
    pub(crate) fn advance_transfers(&mut self, view: View<'_>, is_quiet: bool, out: &mut Actions) {
        if let Some(incoming) = &self.transfer.incoming {
            match incoming.step {
                Step::Requesting if view.now >= incoming.last_piece_at + TRANSFER_TIMEOUT => {
                    self.transfer.incoming = None
                }
                Step::Requesting if view.now >= incoming.requested_at + RETRY_INTERVAL => {
                    self.request_piece(view, out)
                }
                Step::AwaitingIdleDisk if is_quiet && view.log.is_quiet() && self.votes.is_idle() => {
                    let to = path(&checkpoint::received_name(incoming.index));
                    self.transfer.start(Step::Renaming, DiskRequest::Rename { from: path(COPY), to }, out);
                }
                _ => {}
            }
        }
        let silent = self.transfer.sending.extract_if(.., |_, sending| view.now >= sending.until);
        silent
            .map(|(master, _)| master)
            .for_each(|master| self.consensus.on_checkpoint_sent(master, TransferOutcome::Failed));
        // Repeat the offer before the first piece and after the last: a receiver that crashed or failed to
        // store the checkpoint does not report it.
        let is_due =
            |sending: &Outgoing| sending.piece.is_empty() && view.now >= sending.offered + RETRY_INTERVAL;
        let unacknowledged = self.transfer.sending.iter_mut().filter(|(_, sending)| is_due(sending));
        let offers = unacknowledged.map(|(master, sending)| {
            sending.offered = view.now;
            (*master, PeerMessage::Offer { index: sending.index, term: sending.term })
        });
        for (master, offer) in offers.collect::<alloc::vec::Vec<_>>() {
            self.send_to(view, master, offer, out);
        }
    }

    /// Tells the sender that its checkpoint has been processed.
    pub(super) fn acknowledge_checkpoint(&mut self, view: View<'_>, out: &mut Actions) {
        if let Some((from, address, index)) = self.transfer.sender_to_notify.take() {
            out.send_at(
                &address,
                self.wrap_in_envelope(view, from, PeerMessage::CheckpointInstalled { index }),
            );
        }
    }
}
