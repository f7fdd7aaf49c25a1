//! Replicates the operation log among masters with the `raft` crate. Like the rest of Cairn, it is a state
//! machine: events go in and actions come out. It never blocks or reads a clock.
//!
//! A master uses its [`Member`] through the [`Consensus`] trait, which defines the calls and their order.

mod log_tail;
mod messages;
mod raft_node;
mod record;
mod unanimity;
mod validate;

use std::hash::Hasher;

use bytes::Bytes;
use cairn_core_types::consensus::{
    Consensus, Entry, PersistentState, RaftStatus, SingleMaster, Start, TransferOutcome, Trust, Work,
};
use raft::eraftpb::MessageType;

use self::raft_node::RaftNode;

/// State that must be durable before the Raft message that reports it is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DurabilityClaim {
    /// The sender votes for master `vote` in `term`.
    Vote { term: u64, vote: u64 },
    /// In `term`, the sender has all entries up to `index`.
    Records { term: u64, index: u64 },
}

/// Returns the state that a message claims to be durable, if any, so that a checker can verify it.
pub fn promise(peer_message: &[u8]) -> Option<DurabilityClaim> {
    let message = messages::decode(peer_message).filter(|message| !message.reject)?;
    match message.msg_type {
        MessageType::MsgRequestVoteResponse => {
            Some(DurabilityClaim::Vote { term: message.term, vote: message.to })
        }
        MessageType::MsgAppendResponse => {
            Some(DurabilityClaim::Records { term: message.term, index: message.index })
        }
        _ => None,
    }
}

/// Summarizes a message for traces. Returns `None` if it is malformed.
pub fn describe(peer_message: &[u8]) -> Option<String> {
    let message = messages::decode(peer_message)?;
    let term = message.term;
    let index = message.index;
    let log_term = message.log_term;
    let count = message.entries.len();
    let verdict = if message.reject { "no" } else { "yes" };
    Some(match message.msg_type {
        MessageType::MsgAppend => {
            format!("Append term={term} after={log_term}.{index} records={count} decided={}", message.commit)
        }
        MessageType::MsgAppendResponse => format!("Appended term={term} up-to={index} {verdict}"),
        MessageType::MsgRequestPreVote => format!("WouldVote? term={term} log={log_term}.{index}"),
        MessageType::MsgRequestPreVoteResponse => format!("WouldVote term={term} {verdict}"),
        MessageType::MsgRequestVote => format!("Vote? term={term} log={log_term}.{index}"),
        MessageType::MsgRequestVoteResponse => format!("Vote term={term} {verdict}"),
        MessageType::MsgHeartbeat => format!("Heartbeat term={term} decided={}", message.commit),
        MessageType::MsgHeartbeatResponse => format!("Heard term={term}"),
        other => format!("{other:?} term={term}"),
    })
}

/// The [`Consensus`] implementation of the master daemon. It bypasses Raft while the master is the only one,
/// so a single master pays no overhead.
#[derive(Debug)]
pub struct Member {
    /// Seeds the randomized election timeout.
    seed: u64,
    single_master: SingleMaster,
    raft: Option<RaftNode>,
}

impl Member {
    /// Creates a member. `seed` determines its randomized election timeouts.
    pub fn new(seed: u64) -> Member {
        Member { seed, single_master: SingleMaster::default(), raft: None }
    }

    fn inner(&self) -> &dyn Consensus {
        match &self.raft {
            Some(raft) => raft,
            None => &self.single_master,
        }
    }

    fn inner_mut(&mut self) -> &mut dyn Consensus {
        match &mut self.raft {
            Some(raft) => raft,
            None => &mut self.single_master,
        }
    }
}

impl Consensus for Member {
    fn begin(&mut self, start: Start) {
        self.raft = None;
        if start.members.is_empty() {
            self.single_master.begin(start);
        } else {
            self.raft = Some(RaftNode::new(self.seed, start));
        }
    }

    fn tick(&mut self) {
        self.inner_mut().tick();
    }

    fn on_message_received(&mut self, peer_message: &[u8]) {
        self.inner_mut().on_message_received(peer_message);
    }

    fn receive_if_unanimous(&mut self, peer_message: &[u8]) {
        self.inner_mut().receive_if_unanimous(peer_message);
    }

    fn receive_unverified(&mut self, peer_message: &[u8]) {
        self.inner_mut().receive_unverified(peer_message);
    }

    fn raft_status(&self) -> RaftStatus {
        self.inner().raft_status()
    }

    fn propose(&mut self, op: u8, payload: Bytes) -> Option<u64> {
        self.inner_mut().propose(op, payload)
    }

    fn work(&mut self) -> Option<Work> {
        self.inner_mut().work()
    }

    fn on_work_durable(&mut self, number: u64) {
        self.inner_mut().on_work_durable(number);
    }

    fn take_committed(&mut self) -> Vec<Entry> {
        self.inner_mut().take_committed()
    }

    fn forget(&mut self, index: u64) {
        self.inner_mut().forget(index);
    }

    fn confirm(&mut self, number: u64) {
        self.inner_mut().confirm(number);
    }

    fn confirmed(&self) -> u64 {
        self.inner().confirmed()
    }

    fn hand_over(&mut self, unable: &[u64]) {
        self.inner_mut().hand_over(unable);
    }

    fn trust(&mut self, trust: Trust) {
        self.inner_mut().trust(trust);
    }

    fn advance_term(&mut self, term: u64) {
        self.inner_mut().advance_term(term);
    }

    fn campaign(&mut self) {
        self.inner_mut().campaign();
    }

    fn on_checkpoint_sent(&mut self, master: u64, outcome: TransferOutcome) {
        self.inner_mut().on_checkpoint_sent(master, outcome);
    }

    fn persistent_state(&self) -> PersistentState {
        self.inner().persistent_state()
    }

    fn has(&self, index: u64, term: u64) -> bool {
        self.inner().has(index, term)
    }

    fn progress(&self) -> Vec<(u64, u64)> {
        self.inner().progress()
    }

    /// Returns a copy without the Raft state: the model checker does not explore Raft groups.
    fn copied(&self) -> Box<dyn Consensus> {
        Box::new(Member { seed: self.seed, single_master: self.single_master.clone(), raft: None })
    }

    fn fingerprint(&self, state: &mut dyn Hasher) {
        self.inner().fingerprint(state);
    }
}
