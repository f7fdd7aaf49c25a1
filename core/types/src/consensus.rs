//! The interface that orders the records of the operation log and determines when they are committed.
//!
//! The algorithm is behind the [`Consensus`] trait, so that this crate needs no dependency that requires
//! `std`. Several masters use the Raft implementation in `cairn-consensus`, and a single master uses
//! [`SingleMaster`]. The implementation does no I/O: the master persists the records through its own group
//! commit and reports when they are durable.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;
use core::fmt::Debug;
use core::hash::{Hash, Hasher};

/// A record of the operation log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Entry {
    /// The log index, starting at 1.
    pub index: u64,
    /// The term of the leader that proposed the record, or 0 if there are no elections.
    pub term: u64,
    /// The record type. The first record of each term comes from Raft, not from the master, and has op 0.
    pub op: u8,
    /// The encoded command.
    pub payload: Bytes,
}

/// The election state that a master must persist: its current term and its vote in that term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Ballot {
    pub term: u64,
    /// The master voted for; 0 for none.
    pub vote: u64,
}

/// What a master stores for Raft, apart from the records that it has applied.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PersistentState {
    /// This master's id, or 0 if it does not run Raft.
    pub me: u64,
    pub ballot: Ballot,
    /// The records that were handed out as [`Work`], and not yet as committed.
    pub unapplied: Vec<Entry>,
}

/// An encoded Raft message for another master.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RaftMessage {
    /// The id of the recipient.
    pub to: u64,
    /// The bytes to pass to the recipient's [`Consensus::on_message_received`].
    pub body: Bytes,
}

/// The writes and sends that the master must perform for its Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Work {
    /// Pass this to [`Consensus::on_work_durable`] when all of the work is durable. Work must be completed in
    /// order.
    pub number: u64,
    /// The term and vote to persist, if they changed.
    pub ballot: Option<Ballot>,
    /// The records to persist. They replace any existing records from the first one's index on.
    pub entries: Vec<Entry>,
    /// Messages to send immediately.
    pub peer_messages: Vec<RaftMessage>,
    /// Messages to send only when the ballot and entries are durable, because they acknowledge them.
    pub messages_after_sync: Vec<RaftMessage>,
    /// Masters that need records which the log no longer has. Each must be sent a checkpoint.
    pub lacking: Vec<u64>,
}

/// A change to the membership of the Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum MembershipChange {
    /// A master becomes a voter or a learner.
    RoleAssigned {
        /// The id of the master.
        master: u64,
        /// Whether it is a voter.
        votes: bool,
    },
    /// A master is removed from the Raft group.
    Gone {
        /// The id of the master.
        master: u64,
    },
}

/// The Raft state that a master recovers from its log at startup.
#[derive(Clone, Debug, Default)]
pub struct Start {
    /// The id of this master.
    pub me: u64,
    /// The Raft group as of the last applied record, and whether each master is a voter. Empty for a single
    /// master.
    pub members: Vec<(u64, bool)>,
    /// The last persisted term and vote.
    pub ballot: Ballot,
    /// Index and term of the last record that was applied.
    pub applied: (u64, u64),
    /// The records after the last applied one.
    pub entries: Vec<Entry>,
    /// The highest index known to be committed, or 0 if none is known.
    pub commit_index: u64,
    /// Whether this master's persisted state is confirmed to be current. A disk may be older than the votes
    /// and acknowledgements that the master gave. A master that has just started therefore does not vote,
    /// unless [`Trust`] allows it, until it holds everything that a leader reports as committed.
    pub is_state_current: bool,
}

/// What a master may do before its persisted state is confirmed to be current.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Trust {
    /// Whether it may campaign for leadership. This also applies to a confirmed master.
    pub may_campaign: bool,
    /// The candidates that it may vote for.
    pub allowed_candidates: Vec<u64>,
    /// The leaders that can confirm its state: masters that have responded since it started. A message from
    /// any other master may predate the start.
    pub trusted_leaders: Vec<u64>,
}

/// This master's view of the leadership and of its own log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct RaftStatus {
    pub term: u64,
    /// The id of the leader, or 0 if none is known.
    pub leader: u64,
    /// Whether this master is the leader.
    pub leads: bool,
    /// Whether this master lacks a record that it acknowledged. Its log was damaged in a place where damage
    /// is indistinguishable from a crash.
    pub has_lost_acked_entry: bool,
    /// A leader whose log differs in records that this master knows to be committed. This master does not
    /// follow it.
    pub diverged_from: Option<DivergedLeader>,
    /// Whether this master's persisted state is confirmed to be current: see [`Start::is_state_current`].
    pub is_state_current: bool,
    /// Term and index of the last record in the log.
    pub end: (u64, u64),
}

/// A leader whose log has diverged from this master's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct DivergedLeader {
    /// The id of the leader.
    pub leader: u64,
    /// The term in which it leads.
    pub term: u64,
    /// The last index at which both logs agree.
    pub same: u64,
}

/// How sending a checkpoint to another master ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferOutcome {
    Done,
    Failed,
}

/// Orders and commits log records. No method blocks or reads a clock.
pub trait Consensus: Debug + Send + Sync {
    /// Resets all state to what was recovered from the log.
    fn begin(&mut self, start: Start);

    /// Advances the logical clock by one tick. All masters use the same tick length.
    fn tick(&mut self);

    /// Processes a Raft message from another master. Malformed messages are ignored.
    fn on_message_received(&mut self, peer_message: &[u8]);

    /// Processes a Raft message from a peer that claims to be a master but is not at that master's known
    /// address. It may run on a copy of that master's disk. It can receive records and be followed as the
    /// leader, but its votes and acknowledgements are ignored.
    fn receive_unverified(&mut self, peer_message: &[u8]);

    /// Processes a Raft message whose sender or receiver is not at its logged address. A vote or
    /// acknowledgement counts only once every voter has given the same one.
    fn receive_if_unanimous(&mut self, peer_message: &[u8]);

    /// Returns the current view of the leadership.
    fn raft_status(&self) -> RaftStatus;

    /// Proposes a record and returns its index. Returns `None` if this master is not the leader or is
    /// transferring leadership, and for a membership change while another one is uncommitted.
    fn propose(&mut self, op: u8, payload: Bytes) -> Option<u64>;

    /// Returns the next pending writes and sends, if there are any.
    fn work(&mut self) -> Option<Work>;

    /// Reports that all work up to `number` is durable.
    fn on_work_durable(&mut self, number: u64);

    /// Returns the records committed since the last call, in order. The caller must apply them.
    fn take_committed(&mut self) -> Vec<Entry>;

    /// Discards the records up to `index`, which a checkpoint covers.
    fn forget(&mut self, index: u64);

    /// Asks a majority to confirm that this master is still the leader. `number` must increase with each
    /// call.
    fn confirm(&mut self, number: u64);

    /// The highest number that was confirmed.
    fn confirmed(&self) -> u64;

    /// Transfers leadership to a voter that is not in `unable`, if there is one.
    fn hand_over(&mut self, unable: &[u64]);

    /// Sets what this master may do in elections from now on.
    fn trust(&mut self, trust: Trust);

    /// Advances to `term`, in which no master can have voted yet. Does nothing if the current term is already
    /// later.
    fn advance_term(&mut self, term: u64);

    /// Starts an election now, without waiting for the election timeout.
    fn campaign(&mut self);

    /// Reports whether sending a checkpoint to a lagging master succeeded.
    fn on_checkpoint_sent(&mut self, master: u64, outcome: TransferOutcome);

    /// Returns the state that [`Consensus::begin`] must restore after a crash. Its writes may still be in
    /// flight.
    fn persistent_state(&self) -> PersistentState;

    /// Returns whether the log has a record with this index and term.
    fn has(&self, index: u64, term: u64) -> bool;

    /// Returns the highest index that each master is known to hold. Only the leader knows this for other
    /// masters.
    fn progress(&self) -> Vec<(u64, u64)>;

    /// Returns a clone, for the model checker.
    fn copied(&self) -> Box<dyn Consensus>;

    /// Hashes all state that affects future behavior into `state`.
    fn fingerprint(&self, state: &mut dyn Hasher);
}

impl Clone for Box<dyn Consensus> {
    fn clone(&self) -> Self {
        self.copied()
    }
}

impl Hash for dyn Consensus {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.fingerprint(state);
    }
}

/// Consensus for a single master: a record is committed as soon as it is durable.
#[derive(Clone, Debug, Default, Hash)]
pub struct SingleMaster {
    last: u64,
    /// Records not yet returned as committed. The first `handed_out` of them were already returned as work.
    entries: VecDeque<Entry>,
    handed_out: usize,
    /// The index of the last durable record.
    durable: u64,
}

impl Consensus for SingleMaster {
    fn begin(&mut self, start: Start) {
        *self = SingleMaster { last: start.applied.0, ..SingleMaster::default() };
    }

    fn tick(&mut self) {}

    fn on_message_received(&mut self, _: &[u8]) {}

    fn receive_unverified(&mut self, _: &[u8]) {}

    fn receive_if_unanimous(&mut self, _: &[u8]) {}

    fn raft_status(&self) -> RaftStatus {
        let end = (0, self.last);
        RaftStatus { leader: 1, leads: true, is_state_current: true, end, ..RaftStatus::default() }
    }

    fn propose(&mut self, op: u8, payload: Bytes) -> Option<u64> {
        self.last += 1;
        self.entries.push_back(Entry { index: self.last, term: 0, op, payload });
        Some(self.last)
    }

    fn work(&mut self) -> Option<Work> {
        let entries: Vec<Entry> = self.entries.iter().skip(self.handed_out).cloned().collect();
        self.handed_out = self.entries.len();
        // The last index serves as the work number.
        entries.last().map(|last| last.index).map(|number| Work { number, entries, ..Work::default() })
    }

    fn on_work_durable(&mut self, number: u64) {
        self.durable = number;
    }

    fn take_committed(&mut self) -> Vec<Entry> {
        let count = self.entries.iter().take_while(|entry| entry.index <= self.durable).count();
        self.handed_out -= count;
        self.entries.drain(..count).collect()
    }

    fn forget(&mut self, _: u64) {}

    fn confirm(&mut self, _: u64) {}

    fn confirmed(&self) -> u64 {
        u64::MAX
    }

    fn hand_over(&mut self, _: &[u64]) {}

    fn trust(&mut self, _: Trust) {}

    fn advance_term(&mut self, _: u64) {}

    fn campaign(&mut self) {}

    fn on_checkpoint_sent(&mut self, _: u64, _: TransferOutcome) {}

    fn persistent_state(&self) -> PersistentState {
        let SingleMaster { last: _, entries, handed_out, durable: _ } = self;
        let unapplied = entries.iter().take(*handed_out).cloned().collect();
        PersistentState { unapplied, ..PersistentState::default() }
    }

    fn has(&self, index: u64, _: u64) -> bool {
        index <= self.last
    }

    fn progress(&self) -> Vec<(u64, u64)> {
        Vec::new()
    }

    fn copied(&self) -> Box<dyn Consensus> {
        Box::new(self.clone())
    }

    fn fingerprint(&self, mut state: &mut dyn Hasher) {
        self.hash(&mut state);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_master_commits_records_once_they_are_durable() {
        let mut alone = SingleMaster::default();
        alone.begin(Start { applied: (7, 0), ..Start::default() });
        let indices = |entries: Vec<Entry>| entries.iter().map(|entry| entry.index).collect::<Vec<u64>>();
        assert_eq!([1, 2].map(|op| alone.propose(op, Bytes::new())), [Some(8), Some(9)]);
        let first = alone.work().unwrap();
        assert_eq!(indices(first.entries), [8, 9]);
        assert_eq!((alone.propose(3, Bytes::new()), alone.take_committed()), (Some(10), Vec::new()));
        let second = alone.work().unwrap();
        assert_eq!((indices(second.entries), alone.work()), (alloc::vec![10], None));
        alone.on_work_durable(first.number);
        assert_eq!(indices(alone.take_committed()), [8, 9]);
        alone.on_work_durable(second.number);
        assert_eq!(indices(alone.take_committed()), [10]);
    }
}
