//! Counts the votes and acknowledgements of masters that are not at their logged address.
//!
//! Such a master may be a clone whose original votes elsewhere, so two majorities need not share a process.
//! Its responses are therefore withheld from the `raft` crate until every voter has given the same one. A
//! quorum is then either a majority at the logged addresses or all voters, and any two of those share a
//! master that has not moved.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core_types::reached;
use raft::eraftpb::{Message, MessageType};

use crate::raft_node::RaftNode;

/// Who must send a vote or an acknowledgement before it counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Approval {
    Unanimous,
    Majority,
}

/// The responses of one term that wait for those of the other voters.
#[derive(Debug, Default)]
pub(crate) struct Withheld {
    term: u64,
    /// The masters that have voted for this one, wherever they are.
    granted: BTreeSet<u64>,
    votes: Vec<Message>,
    /// Each master's highest acknowledgement.
    acknowledgements: BTreeMap<u64, Message>,
    /// The masters that have responded to a heartbeat since all last had. A leader that counted fewer as
    /// active could outlast the election of its successor.
    responded: BTreeSet<u64>,
    heartbeats: BTreeMap<u64, Message>,
}

impl RaftNode {
    /// Processes a message. With `Approval::Unanimous`, a vote or acknowledgement counts only once every
    /// voter has sent it.
    pub(crate) fn receive(&mut self, mut message: Message, approval: Approval) {
        let raft = &self.node.raft;
        if self.withheld.term != raft.term {
            self.withheld = Withheld { term: raft.term, ..Withheld::default() };
        }
        let is_voter_approval =
            !message.reject && message.term == raft.term && raft.prs().conf().voters().contains(message.from);
        match message.get_msg_type() {
            MessageType::MsgRequestVoteResponse if is_voter_approval => {
                let is_new = self.withheld.granted.insert(message.from);
                if approval == Approval::Majority {
                    self.validate_and_step(message);
                } else if is_new {
                    reached!("raft.vote_needs_unanimity");
                    self.withheld.votes.push(message);
                }
            }
            MessageType::MsgAppendResponse if is_voter_approval && approval == Approval::Unanimous => {
                reached!("raft.commit_needs_unanimity");
                let previous = self.withheld.acknowledgements.get(&message.from);
                if previous.is_none_or(|previous| previous.index < message.index) {
                    self.withheld.acknowledgements.insert(message.from, message);
                }
            }
            MessageType::MsgHeartbeatResponse if is_voter_approval && approval == Approval::Unanimous => {
                // Without its context, the response cannot confirm a read.
                message.context.clear();
                self.withheld.responded.insert(message.from);
                self.withheld.heartbeats.insert(message.from, message);
            }
            MessageType::MsgHeartbeatResponse
                if is_voter_approval && !self.withheld.heartbeats.is_empty() =>
            {
                self.withheld.responded.insert(message.from);
                self.validate_and_step(message);
            }
            _ => self.validate_and_step(message),
        }
        self.release_unanimous();
    }

    /// Passes on the withheld responses that all voters now agree with.
    pub(crate) fn release_unanimous(&mut self) {
        let raft = &self.node.raft;
        let withheld = &mut self.withheld;
        let is_empty = withheld.votes.is_empty()
            && withheld.acknowledgements.is_empty()
            && withheld.heartbeats.is_empty();
        if withheld.term != raft.term || is_empty {
            return;
        }
        let voters = raft.prs().conf().voters().ids();
        let mut released = Vec::new();
        let has_all_voters =
            |masters: &BTreeSet<u64>| voters.iter().all(|voter| voter == raft.id || masters.contains(&voter));
        if has_all_voters(&withheld.granted) {
            released.append(&mut withheld.votes);
        }
        if has_all_voters(&withheld.responded) {
            withheld.responded.clear();
            released.extend(std::mem::take(&mut withheld.heartbeats).into_values());
        }
        let matched = |master: u64| raft.prs().get(master).map_or(0, |progress| progress.matched);
        let acknowledged = |master: u64| {
            withheld.acknowledgements.get(&master).map_or(0, |ack| ack.index).max(matched(master))
        };
        let unanimous_index = voters.iter().map(acknowledged).min().unwrap_or(0);
        withheld.acknowledgements.retain(|master, ack| {
            if unanimous_index > matched(*master) {
                released.push(Message { index: unanimous_index, ..ack.clone() });
            }
            ack.index > unanimous_index.max(matched(*master))
        });
        released.into_iter().for_each(|message| self.validate_and_step(message));
    }
}
