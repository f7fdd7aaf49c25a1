//! A master that lacks more than the log still has gets the leader's checkpoint: the catalog as it is, piece by piece, each when it is asked
//! for.
//!
//! Who gets it goes on as after a start. Order: all of it written and synced → its id written down, if it is new → renamed → the log beside it
//! read → put in the place of whatever the directory had, unless that has more by now. So a process that dies meanwhile has the old directory
//! or the new one, and nothing that it promised while the copy came is forgotten.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use bytes::Bytes;

use super::actions::Actions;
use super::messages::Letter;
use super::peers::Stand;
use super::vote_file::Vote;
use super::{Group, View};
use crate::consensus::Entry;
use crate::disk::{DiskError, DiskRequest, DiskResult};
use crate::id::{Address, OpId};
use crate::machine::Level;
use crate::master::catalog::Catalog;
use crate::master::command::begun;
use crate::master::log::checkpoint::{self, PIECE};
use crate::master::log::oplog::path;
use crate::message::LogPosition;
use crate::reached;
use crate::time::{Span, Time};
use crate::tree::image::ImageWriter;

/// What is being received has this name.
const COPY: &str = "checkpoint.copy";
/// Who says nothing for so long has gone away.
const SILENT_AFTER: Span = Span::from_ms(20_000);
/// Who has all of it reads it, and may have much to read.
const READ_WITHIN: Span = Span::from_ms(600_000);
/// A question without an answer is asked again after so long.
const AGAIN_AFTER: Span = Span::from_ms(1_000);
/// The log, checkpoints and votes have operations of their own.
const OPERATIONS: core::ops::Range<u64> = 1 << 61..1 << 62;

/// Checkpoints on their way from one master to another.
#[derive(Clone, Debug, Default, Hash)]
pub(in crate::master) struct CheckpointTransfer {
    /// From here.
    sending: BTreeMap<u64, Sending>,
    /// To here.
    taking: Option<Taking>,
    /// Whom to tell that the checkpoint arrived, and which.
    giver: Option<(u64, Address, u64)>,
    /// One that waits beside the log that was just read: its last record, and its catalog, if that can be read.
    pub(in crate::master) waiting: Option<(u64, Option<Box<Catalog>>)>,
    /// The removal of one that is not needed.
    removes: Option<OpId>,
    operations: u64,
}

#[derive(Clone, Debug, Hash)]
struct Sending {
    index: u64,
    term: u64,
    head: Option<Bytes>,
    writer: Box<ImageWriter>,
    /// The piece that was asked for last, and where it begins.
    offset: u64,
    piece: Bytes,
    offered: Time,
    until: Time,
}

#[derive(Clone, Copy, Debug, PartialEq, Hash)]
enum Step {
    /// A process that died may have left a beginning.
    Clearing,
    Asking,
    Writing(u64),
    Syncing,
    Voting,
    /// What is on its way to the disk must not meet what takes its place.
    Settling,
    Renaming,
    SyncingName,
}

#[derive(Clone, Debug, Hash)]
struct Taking {
    from: u64,
    address: Address,
    index: u64,
    offset: u64,
    step: Step,
    heard: Time,
    asked: Time,
}

impl CheckpointTransfer {
    pub(in crate::master) fn owns(&self, op: OpId) -> bool {
        OPERATIONS.contains(&op.0)
    }

    /// Whether the directory is about to be another one: nothing else may be written, or promised.
    pub(in crate::master) fn takes_over(&self) -> bool {
        let settles =
            |taking: &Taking| matches!(taking.step, Step::Settling | Step::Renaming | Step::SyncingName);
        self.taking.as_ref().is_some_and(settles)
    }

    pub(super) fn is_sending_to(&self, master: u64) -> bool {
        self.sending.contains_key(&master)
    }

    /// The oldest record after which somebody will need the log.
    pub(in crate::master) fn needs_after(&self) -> Option<u64> {
        self.sending.values().map(|sending| sending.index).min()
    }

    /// Another master leads.
    pub(super) fn stop_sending(&mut self) {
        self.sending.clear();
    }

    fn start(&mut self, step: Step, request: DiskRequest, out: &mut Actions) {
        if let Some(taking) = &mut self.taking {
            taking.step = step;
            self.operations += 1;
            out.disk(OpId(OPERATIONS.start + self.operations), request);
        }
    }
}

impl Group {
    /// A master lacks what the log has no more.
    pub(super) fn offer_checkpoint(&mut self, view: View<'_>, master: u64, out: &mut Actions) {
        reached!("transfer.offered");
        let (index, term) = (view.catalog.applied(), view.catalog.term().max(1));
        let (head, writer) = checkpoint::begin(view.catalog);
        let sending = Sending {
            index,
            term,
            head: Some(head),
            writer: Box::new(writer),
            offset: 0,
            piece: Bytes::new(),
            offered: view.now,
            until: view.now + SILENT_AFTER,
        };
        self.transfer.sending.insert(master, sending);
        self.write_to(view, master, Letter::Offer { index, term }, out);
    }

    /// A master asks for the next piece, or for the last one again.
    pub(super) fn on_next(&mut self, view: View<'_>, from: u64, index: u64, offset: u64, out: &mut Actions) {
        let Some(sending) = self.transfer.sending.get_mut(&from).filter(|sending| sending.index == index)
        else {
            return;
        };
        if offset == sending.offset + sending.piece.len() as u64 {
            let piece = match sending.head.take() {
                Some(head) => head,
                None => sending.writer.next_piece(PIECE).unwrap_or_default().into(),
            };
            (sending.offset, sending.piece) = (offset, piece);
        } else if offset != sending.offset {
            // It began anew.
            return self.offer_checkpoint(view, from, out);
        }
        sending.until = view.now + if sending.piece.is_empty() { READ_WITHIN } else { SILENT_AFTER };
        let bytes = sending.piece.clone();
        self.write_to(view, from, Letter::Piece { index, offset, bytes }, out);
    }

    pub(super) fn on_supplied(&mut self, from: u64, index: u64) {
        if self.transfer.sending.get(&from).is_some_and(|sending| sending.index == index) {
            self.transfer.sending.remove(&from);
            self.consensus.supplied(from, true);
        }
    }

    /// The leader offers what this master lacks.
    pub(super) fn on_offer(
        &mut self,
        view: View<'_>,
        (from, address): (u64, Address),
        (index, term): (u64, u64),
        out: &mut Actions,
    ) {
        let is_under_way = |taking: &Taking| {
            // Asked for the beginning of one that it has sent already, the leader offers a newer one.
            let is_replaced =
                (taking.from, taking.step, taking.offset) == (from, Step::Asking, 0) && index > taking.index;
            (taking.from, taking.index) == (from, index)
                || view.now < taking.heard + SILENT_AFTER && !is_replaced
        };
        // What this master knows to be decided is not exchanged for a log without it.
        let lacks = |(master, _, stand): (u64, &Address, &Stand)| master == from && stand.lacks;
        let is_parted =
            self.consensus.standing().parted.is_some() || self.roll.stands.heard(view.now).any(lacks);
        if self.transfer.taking.as_ref().is_some_and(is_under_way) || self.leads_in.is_some() || is_parted {
            return;
        }
        let takes_part = self.membership.takes_part;
        if takes_part && (view.catalog.applied() >= index || self.consensus.has(index, term)) {
            return self.write_at(view, &address, from, Letter::Supplied { index }, out);
        }
        out.note(
            Level::Info,
            format!("takes a checkpoint from the master at {address}, up to record {index}"),
        );
        let taking = Taking {
            from,
            address,
            index,
            offset: 0,
            step: Step::Clearing,
            heard: view.now,
            asked: view.now,
        };
        self.transfer.taking = Some(taking);
        self.transfer.start(Step::Clearing, DiskRequest::Remove(path(COPY)), out);
    }

    fn ask_for_piece(&mut self, view: View<'_>, out: &mut Actions) {
        let Some(taking) = &mut self.transfer.taking else { return };
        (taking.step, taking.asked) = (Step::Asking, view.now);
        let Taking { from, address, index, offset, .. } = taking.clone();
        self.write_at(view, &address, from, Letter::Next { index, offset }, out);
    }

    pub(super) fn on_piece(&mut self, now: Time, index: u64, offset: u64, bytes: Bytes, out: &mut Actions) {
        let is_next = |taking: &&mut Taking| {
            taking.step == Step::Asking && (taking.index, taking.offset) == (index, offset)
        };
        let Some(taking) = self.transfer.taking.as_mut().filter(is_next) else { return };
        taking.heard = now;
        if bytes.is_empty() {
            return self.transfer.start(Step::Syncing, DiskRequest::Sync(path(COPY)), out);
        }
        let step = Step::Writing(bytes.len() as u64);
        let data = alloc::vec![bytes];
        self.transfer.start(step, DiskRequest::Write { path: path(COPY), offset, data, create: true }, out);
    }

    /// Whether another master's checkpoint that waits beside this log takes its place; else it is removed.
    pub(super) fn judge_copy(&mut self, view: View<'_>, out: &mut Actions) -> bool {
        let Some((index, catalog)) = self.transfer.waiting.take() else { return false };
        if catalog.is_some_and(|catalog| self.is_behind(view, &catalog)) {
            self.begin_again(true, out);
            return true;
        }
        reached!("transfer.needed_no_more");
        self.remove_copy(index, out);
        false
    }

    fn remove_copy(&mut self, index: u64, out: &mut Actions) {
        self.transfer.operations += 1;
        let op = OpId(OPERATIONS.start + self.transfer.operations);
        self.transfer.removes = Some(op);
        out.disk(op, DiskRequest::Remove(path(&checkpoint::taken_name(index))));
    }

    /// Whether a checkpoint has what the log lacks, and everything that the log knows to be decided.
    fn is_behind(&self, view: View<'_>, copy: &Catalog) -> bool {
        if copy.cluster() != view.catalog.cluster() {
            // Nobody has used the cluster that was here.
            return true;
        }
        let (index, term) = (copy.applied(), copy.term().max(1));
        let is_there = |entry: &Entry| (entry.index, entry.term) == (index, term);
        let has_it = view.catalog.applied() >= index || self.restored.iter().any(is_there);
        !has_it && self.decided_position(view).is_none_or(|position| copy.has_come_by(position))
    }

    /// How far that is which this log knows to be decided.
    pub(super) fn decided_position(&self, view: View<'_>) -> Option<LogPosition> {
        let mut position = view.catalog.position();
        for entry in self.restored.iter().take_while(|entry| entry.index <= self.decided) {
            position = match begun(entry.op, &entry.payload) {
                Some(began) => Some(LogPosition { run: entry.index, began, index: entry.index }),
                None => position.map(|known| LogPosition { index: entry.index, ..known }),
            };
        }
        position
    }

    pub(in crate::master) fn on_supply_disk(
        &mut self,
        view: View<'_>,
        op: OpId,
        result: DiskResult,
        out: &mut Actions,
    ) {
        if self.transfer.removes.take_if(|removes| *removes == op).is_some() {
            // If it is still there, the next start compares it again.
            return;
        }
        let Some(taking) = &mut self.transfer.taking else { return };
        match (taking.step, result) {
            (Step::Clearing, Ok(_) | Err(DiskError::NotFound)) => self.ask_for_piece(view, out),
            (step, Err(error)) => {
                let index = taking.index;
                self.transfer.taking = None;
                if matches!(step, Step::Renaming | Step::SyncingName) {
                    self.remove_copy(index, out);
                }
                out.note(Level::Alarm, format!("the other masters' checkpoint can't be written: {error}"));
            }
            (Step::Writing(length), Ok(_)) => {
                taking.offset += length;
                self.ask_for_piece(view, out);
            }
            (Step::Syncing, Ok(_)) if self.membership.awaits.is_some() => {
                taking.step = Step::Voting;
                let vote = Vote { me: self.membership.me, ..Vote::default() };
                self.votes.write(vote, out);
            }
            (Step::Syncing, Ok(_)) => taking.step = Step::Settling,
            (Step::Renaming, Ok(_)) => {
                self.transfer.start(Step::SyncingName, DiskRequest::SyncDir(path("")), out);
            }
            (Step::SyncingName, Ok(_)) => {
                reached!("transfer.taken");
                let Taking { from, address, index, .. } = taking.clone();
                (self.transfer.taking, self.transfer.giver) = (None, Some((from, address, index)));
                self.begin_again(false, out);
            }
            (Step::Asking | Step::Voting | Step::Settling, Ok(_)) => {}
        }
    }

    /// A new master has written down who it is.
    pub(super) fn on_named(&mut self) {
        if let Some(taking) = self.transfer.taking.as_mut().filter(|taking| taking.step == Step::Voting) {
            taking.step = Step::Settling;
        }
    }

    /// Goes on after a while: letters may be lost, and their writers gone.
    /// `is_quiet`: no checkpoint is on its way to the disk.
    pub(in crate::master) fn tend_supply(&mut self, view: View<'_>, is_quiet: bool, out: &mut Actions) {
        if let Some(taking) = &self.transfer.taking {
            match taking.step {
                Step::Asking if view.now >= taking.heard + SILENT_AFTER => self.transfer.taking = None,
                Step::Asking if view.now >= taking.asked + AGAIN_AFTER => self.ask_for_piece(view, out),
                Step::Settling if is_quiet && view.log.is_quiet() && self.votes.is_idle() => {
                    let to = path(&checkpoint::taken_name(taking.index));
                    self.transfer.start(Step::Renaming, DiskRequest::Rename { from: path(COPY), to }, out);
                }
                _ => {}
            }
        }
        let silent = self.transfer.sending.extract_if(.., |_, sending| view.now >= sending.until);
        silent.map(|(master, _)| master).for_each(|master| self.consensus.supplied(master, false));
        // Before the first piece, and after the last one: who could not keep it, or died meanwhile, does not say so.
        let is_due =
            |sending: &Sending| sending.piece.is_empty() && view.now >= sending.offered + AGAIN_AFTER;
        let unheard = self.transfer.sending.iter_mut().filter(|(_, sending)| is_due(sending));
        let offers = unheard.map(|(master, sending)| {
            sending.offered = view.now;
            (*master, Letter::Offer { index: sending.index, term: sending.term })
        });
        for (master, offer) in offers.collect::<alloc::vec::Vec<_>>() {
            self.write_to(view, master, offer, out);
        }
    }

    /// The checkpoint was read, and this master goes on from it.
    pub(super) fn thank_for_copy(&mut self, view: View<'_>, out: &mut Actions) {
        if let Some((from, address, index)) = self.transfer.giver.take() {
            self.write_at(view, &address, from, Letter::Supplied { index }, out);
        }
    }
}
