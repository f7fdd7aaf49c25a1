//! Takes a master from its replayed log and its vote file to running Raft, running alone, or waiting for a
//! checkpoint.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::actions::{Action, Actions};
use super::age::Age;
use super::read_barrier::ReadBarrier;
use super::vote_file::Vote;
use super::{RaftNode, TICK, View, to_log};
use crate::read_record;
use cairn_core_catalog::Catalog;
use cairn_core_catalog::command::{Change, Role, membership_change};
use cairn_core_types::consensus::{Ballot, Entry, MembershipChange, Start};
use cairn_core_types::machine::Level;
use cairn_core_types::reached;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecoverFrom {
    ReceivedCheckpoint,
    OwnLog,
}

impl RaftNode {
    /// Buffers a record that was replayed from a replicated log and may not be committed. Returns whether it
    /// accepts a backup, which commits all replayed records regardless of the other masters.
    pub(crate) fn restore(
        &mut self,
        catalog: &Catalog,
        index: u64,
        op: u8,
        payload: Vec<u8>,
    ) -> Result<bool, String> {
        let entries = &mut self.restored;
        // The record overwrites uncommitted records of a previous leader.
        while entries.pop_if(|entry| entry.index >= index).is_some() {}
        if index <= catalog.applied() {
            return Ok(false);
        }
        let before = entries.last().map_or(catalog.term().max(1), |entry| entry.term);
        let (entry, is_adopted) = match read_record(index, op, &payload)?.change {
            Change::Lead { term } => (Entry { index, term, op: 0, payload: Bytes::new() }, false),
            // An operator made this log continue without the other masters.
            Change::Adopt {} | Change::Accept { .. } => {
                (Entry { index, term: before, op, payload: payload.into() }, true)
            }
            _ => (Entry { index, term: before, op, payload: payload.into() }, false),
        };
        entries.push(entry);
        Ok(is_adopted)
    }

    /// Starts committing as a single master, with a log that ends at index `last`.
    pub(crate) fn start_single_master(&mut self, last: u64) {
        self.consensus.begin(Start { applied: (last, 0), ..Start::default() });
    }

    /// Returns the buffered records in their log form.
    pub(crate) fn take_restored(&mut self) -> impl Iterator<Item = Entry> + use<> {
        core::mem::take(&mut self.restored).into_iter().map(to_log)
    }

    /// Continues startup after the log has been read.
    pub(crate) fn join(&mut self, view: View<'_>, out: &mut Actions) {
        if self.install_or_remove_checkpoint(view, out) {
            return;
        }
        if view.catalog.was_ever_replicated() {
            self.votes.read(out)
        } else {
            out.push(Action::StartSingleMaster)
        }
    }

    pub(super) fn on_vote_read(&mut self, view: View<'_>, vote: Result<Vote, String>, out: &mut Actions) {
        match (self.membership.unreadable.take(), vote) {
            (None, Ok(Vote { me, ballot })) => {
                self.membership.me = me;
                self.ballot = ballot;
                if self.accepts_backup {
                    self.begin_accept_backup(view.now)
                } else {
                    self.start_raft(view, out)
                }
            }
            (None, Err(_)) if self.accepts_backup => self.begin_accept_backup(view.now),
            (None, Err(error)) => {
                reached!("group.vote_lost");
                let reason =
                    format!("master-vote: {error}, and a master that has lost its vote must not vote again");
                out.push(Action::AwaitCopy(reason));
            }
            (Some(reason), Ok(_)) => out.push(Action::AwaitCopy(reason)),
            // Without a vote file, there never were other masters to copy from.
            (Some(reason), Err(_)) => out.fail(reason),
        }
    }

    /// Handles an unreadable log. If there are other masters, this one recovers from them.
    pub(crate) fn on_log_unreadable(&mut self, reason: String, out: &mut Actions) {
        if self.membership.joins {
            return out.push(Action::AwaitCopy(reason));
        }
        self.membership.unreadable = Some(reason);
        self.votes.read(out);
    }

    /// Takes the new id `me` and waits to be added to the cluster again, because the directory cannot be
    /// trusted. Nothing is removed until a complete checkpoint has arrived.
    pub(crate) fn await_copy(&mut self, me: u64, reason: &str, out: &mut Actions) {
        reached!("group.awaits_copy");
        let text = format!("{reason}. This master waits for a copy from the others");
        out.note(Level::Alarm, text.clone());
        self.membership.me = me;
        self.membership.awaits = Some(text);
    }

    /// Waits to be added to an existing cluster, because the directory is empty.
    pub(crate) fn await_invitation(&mut self, me: u64, out: &mut Actions) {
        let text = format!(
            "this master waits to be taken into a cluster: cairn admin masters add {}; if no other \
            master has the cluster's data, mount its disk, restore a backup, or create a new cluster \
            with --new-cluster",
            self.membership.address
        );
        out.note(Level::Info, text.clone());
        self.membership.me = me;
        self.membership.awaits = Some(text);
    }

    /// Starts running Raft.
    pub(crate) fn start_raft(&mut self, view: View<'_>, out: &mut Actions) {
        // A master that is the only member needs no confirmation, because no other master can know more.
        let me = self.membership.me;
        let is_other = |membership_change: MembershipChange| matches!(membership_change, MembershipChange::RoleAssigned { master, .. } if master != me);
        let adds_other_master =
            |entry: &Entry| membership_change(entry.op, &entry.payload).is_some_and(is_other);
        let is_alone = view.catalog.masters().keys().all(|master| *master == me)
            && !self.restored.iter().any(adds_other_master);
        let entries = core::mem::take(&mut self.restored);
        self.membership.pending_addresses.clear();
        for entry in &entries {
            self.startup.on_record(entry);
            self.track_addresses(view.catalog.applied(), entry);
        }
        let seats = view.catalog.masters().iter();
        self.consensus.begin(Start {
            me,
            members: seats.map(|(id, seat)| (*id, seat.role == Role::Votes)).collect(),
            ballot: self.ballot,
            applied: (view.catalog.applied(), view.catalog.term().max(1)),
            entries,
            commit_index: self.recovered_commit_index,
            is_state_current: is_alone,
        });
        self.pending_writes.clear();
        self.barrier = ReadBarrier::default();
        self.membership.runs_raft = true;
        self.membership.next_raft_tick = view.now + TICK;
        self.acknowledge_checkpoint(view, out);
    }

    /// Restarts recovery from disk. If `source` is `ReceivedCheckpoint`, the received checkpoint replaces the
    /// log.
    pub(crate) fn restart_recovery(&mut self, source: RecoverFrom, out: &mut Actions) {
        self.leave(out);
        self.membership.awaits = None;
        self.restored.clear();
        self.recovered_commit_index = 0;
        self.startup.restart_recovery();
        self.age = Age::default();
        self.ballot = Ballot::default();
        out.push(Action::RestartRecovery(source == RecoverFrom::ReceivedCheckpoint));
    }
}
