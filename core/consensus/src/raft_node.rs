//! One master's Raft node: implements [`Consensus`] on top of the `raft` crate.

use std::hash::Hasher;

use bytes::Bytes;
use cairn_core_types::consensus::{
    Ballot, Consensus, DivergedLeader, Entry, PersistentState, RaftMessage, RaftStatus, Start,
    TransferOutcome, Trust, Work,
};
use cairn_core_types::limits::Limit;
use cairn_core_types::reached;
use cairn_core_types::rng::Rng;
use raft::eraftpb::{HardState, Message, MessageType};
use raft::{Config, RawNode, SnapshotStatus, StateRole};
use slog::{Discard, Logger, o};

use crate::log_tail::LogTail;
use crate::unanimity::{Approval, Withheld};
use crate::{messages, record};

/// Ticks between two heartbeats of the leader.
const HEARTBEAT_TICKS: usize = 2;
/// Election timeout in ticks. The randomized timeout is between this and twice this.
const ELECTION_TICKS: usize = 10;
/// Maximum bytes of log entries in one Raft message. A single larger entry is still sent.
const MAX_MESSAGE_BYTES: Limit<u64> = Limit::new("raft.message_bytes", 1024 * 1024, 256);
/// Maximum number of unacknowledged append messages per follower.
const MAX_INFLIGHT_MESSAGES: Limit<usize> = Limit::new("raft.messages_in_flight", 64, 2);

pub(crate) struct RaftNode {
    pub(crate) node: RawNode<LogTail>,
    seed: u64,
    committed: Vec<Entry>,
    /// Number of [`Work`] items that were handed out and are not durable yet.
    pending_writes: u64,
    confirmed: u64,
    pub(crate) has_lost_entries: bool,
    pub(crate) is_confirmed: bool,
    pub(crate) trust: Trust,
    /// Ticks since the last message from a leader. Counted only while this master may not campaign, so that
    /// the `raft` crate is not ticked.
    pub(crate) silent_ticks: usize,
    /// A leader whose log conflicts with entries that this master knows to be committed, with its term and
    /// the last common index.
    pub(crate) diverged_leader: Option<DivergedLeader>,
    pub(crate) withheld: Withheld,
}

impl std::fmt::Debug for RaftNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let raft = &self.node.raft;
        let last = raft.raft_log.last_index();
        write!(f, "master {:x} of term {}, {:?}, log to {last}", raft.id, raft.term, raft.state)
    }
}

impl RaftNode {
    pub(crate) fn new(seed: u64, start: Start) -> RaftNode {
        let Start { me, members, ballot, applied: checkpoint, entries, commit_index, is_state_current } =
            start;
        let mut log_tail = LogTail { compacted: checkpoint, applied: checkpoint, ..LogTail::default() };
        log_tail.append(&entries.iter().map(record::to_raft_entry).collect::<Vec<_>>());
        log_tail.members.voters =
            members.iter().filter(|(_, is_voter)| *is_voter).map(|(id, _)| *id).collect();
        log_tail.members.learners =
            members.iter().filter(|(_, is_voter)| !is_voter).map(|(id, _)| *id).collect();
        let is_sole_voter = log_tail.members.voters == [me];
        let last_term = entries.last().map_or(checkpoint.1, |entry| entry.term);
        // A log entry proves that this master has reached the entry's term. Everything in the checkpoint is
        // committed.
        let vote = if ballot.term >= last_term { ballot.vote } else { 0 };
        // A membership change is proposed only after the previous one is committed. So all but the last are
        // committed, even if the log does not record that. Without the last one, any two majorities still
        // overlap.
        let mut changes =
            entries.iter().rev().filter(|entry| record::conf_change(entry.op, &entry.payload).is_some());
        let commit = changes.nth(1).map_or(checkpoint.0, |entry| entry.index).max(commit_index);
        let commit = commit.min(entries.last().map_or(checkpoint.0, |entry| entry.index));
        log_tail.hard_state = HardState::default();
        log_tail.hard_state.term = ballot.term.max(last_term);
        log_tail.hard_state.vote = vote;
        log_tail.hard_state.commit = commit;
        let config = Config {
            id: me,
            election_tick: ELECTION_TICKS,
            heartbeat_tick: HEARTBEAT_TICKS,
            applied: checkpoint.0,
            max_size_per_msg: MAX_MESSAGE_BYTES.get(),
            max_inflight_msgs: MAX_INFLIGHT_MESSAGES.get(),
            max_committed_size_per_ready: MAX_MESSAGE_BYTES.get(),
            check_quorum: true,
            pre_vote: true,
            ..Config::default()
        };
        let logger = Logger::root(Discard, o!());
        let node = RawNode::new(&config, log_tail, &logger).expect("the Raft configuration is valid");
        let mut raft_node = RaftNode {
            node,
            seed,
            committed: Vec::new(),
            pending_writes: 0,
            confirmed: 0,
            has_lost_entries: false,
            is_confirmed: is_state_current,
            trust: Trust { may_campaign: is_state_current, ..Trust::default() },
            silent_ticks: 0,
            diverged_leader: None,
            withheld: Withheld::default(),
        };
        if is_sole_voter && is_state_current {
            // No other master can be the leader.
            let _ = raft_node.node.campaign();
        }
        raft_node.set_election_timeout();
        raft_node
    }

    /// Sets the randomized election timeout from the seed. The `raft` crate would use system randomness, and
    /// runs must be reproducible.
    pub(crate) fn set_election_timeout(&mut self) {
        let raft = &mut self.node.raft;
        let timeout = Rng::stream(self.seed ^ raft.term, "election").below(ELECTION_TICKS as u64) as usize;
        raft.set_randomized_election_timeout(ELECTION_TICKS + timeout);
    }

    fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    fn is_sole_voter(&self) -> bool {
        self.node.raft.prs().conf().voters().ids().len() == 1
    }

    /// Decodes a message that another master sent to this one.
    fn decode_message(&self, peer_message: &[u8]) -> Option<Message> {
        let id = self.node.raft.id;
        messages::decode(peer_message).filter(|message| message.to == id && message.from != id)
    }

    /// Encodes outgoing messages. Followers that need a checkpoint are added to `lacking` instead.
    fn encode_messages(&self, messages: Vec<Message>, lacking: &mut Vec<u64>) -> Vec<RaftMessage> {
        let mut peer_messages = Vec::with_capacity(messages.len());
        for mut message in messages {
            match message.get_msg_type() {
                MessageType::MsgSnapshot => {
                    reached!("raft.follower_needs_checkpoint");
                    lacking.push(message.to);
                    continue;
                }
                // Lets the follower check that it has the same entry at the commit index.
                MessageType::MsgHeartbeat => {
                    message.commit_term = self.node.raft.raft_log.term(message.commit).unwrap_or(0);
                }
                MessageType::MsgHeartbeatResponse => {
                    (message.index, message.log_term) = self.node.store().compacted
                }
                _ => {}
            }
            peer_messages.push(RaftMessage { to: message.to, body: messages::encode(&message).into() });
        }
        peer_messages
    }
}

impl Consensus for RaftNode {
    fn begin(&mut self, start: Start) {
        *self = RaftNode::new(self.seed, start);
    }

    fn tick(&mut self) {
        // A sole voter must not elect itself while a write is in flight.
        let may_lead = self.trust.may_campaign && (self.pending_writes == 0 || !self.is_sole_voter());
        if self.is_leader() || may_lead {
            self.node.tick();
        } else {
            // The `raft` crate forgets a silent leader only when it campaigns, so do that here.
            self.silent_ticks += 1;
            let raft = &self.node.raft;
            if self.silent_ticks >= ELECTION_TICKS && raft.leader_id != 0 {
                reached!("raft.silent_leader_forgotten");
                let term = raft.term;
                self.node.raft.become_follower(term, 0);
            }
        }
        self.set_election_timeout();
    }

    fn on_message_received(&mut self, peer_message: &[u8]) {
        if let Some(message) = self.decode_message(peer_message) {
            self.receive(message, Approval::Majority);
        }
    }

    fn receive_if_unanimous(&mut self, peer_message: &[u8]) {
        if let Some(message) = self.decode_message(peer_message) {
            self.receive(message, Approval::Unanimous);
        }
    }

    fn receive_unverified(&mut self, peer_message: &[u8]) {
        let is_no_vote_or_acknowledgement = |message: &Message| {
            !matches!(
                message.get_msg_type(),
                MessageType::MsgRequestVote
                    | MessageType::MsgRequestPreVote
                    | MessageType::MsgRequestVoteResponse
                    | MessageType::MsgRequestPreVoteResponse
                    | MessageType::MsgAppendResponse
                    | MessageType::MsgHeartbeatResponse
            )
        };
        if let Some(message) = self.decode_message(peer_message).filter(is_no_vote_or_acknowledgement) {
            self.receive(message, Approval::Majority);
        }
    }

    fn raft_status(&self) -> RaftStatus {
        let raft = &self.node.raft;
        let log = &raft.raft_log;
        RaftStatus {
            term: raft.term,
            leader: raft.leader_id,
            leads: self.is_leader(),
            has_lost_acked_entry: self.has_lost_entries,
            diverged_from: self.diverged_leader,
            is_state_current: self.is_confirmed,
            end: (log.last_term(), log.last_index()),
        }
    }

    fn propose(&mut self, op: u8, payload: Bytes) -> Option<u64> {
        if !self.is_leader() {
            return None;
        }
        let result = match record::conf_change(op, &payload) {
            Some(_) if self.node.raft.has_pending_conf() => return None,
            Some(change) => self.node.propose_conf_change(Vec::new(), change),
            None => self.node.propose(Vec::new(), record::entry_data(op, &payload)),
        };
        result.ok().map(|()| self.node.raft.raft_log.last_index())
    }

    fn work(&mut self) -> Option<Work> {
        if !self.node.has_ready() {
            return None;
        }
        let mut ready = self.node.ready();
        let hard_state = if ready.must_sync() { ready.hs() } else { None };
        let ballot = hard_state.map(|state| Ballot { term: state.term, vote: state.vote });
        let mut lacking = Vec::new();
        let peer_messages = self.encode_messages(ready.take_messages(), &mut lacking);
        let messages_after_sync = self.encode_messages(ready.take_persisted_messages(), &mut lacking);
        for confirmed in ready.take_read_states() {
            let number = confirmed.request_ctx.first_chunk().map_or(0, |number| u64::from_le_bytes(*number));
            self.confirmed = self.confirmed.max(number);
        }
        self.committed.extend(ready.take_committed_entries().iter().map(record::from_raft_entry));
        let entries = ready.take_entries();
        let number = ready.number();
        self.node.mut_store().append(&entries);
        self.node.advance_append_async(ready);
        self.pending_writes += 1;
        let entries = entries.iter().map(record::from_raft_entry).collect();
        Some(Work { number, ballot, entries, peer_messages, messages_after_sync, lacking })
    }

    fn on_work_durable(&mut self, number: u64) {
        self.pending_writes = self.pending_writes.saturating_sub(1);
        self.node.on_persist_ready(number);
        self.release_unanimous();
    }

    fn take_committed(&mut self) -> Vec<Entry> {
        let committed = std::mem::take(&mut self.committed);
        for entry in &committed {
            if let Some(change) = record::conf_change(entry.op, &entry.payload)
                && let Ok(members) = self.node.apply_conf_change(&change)
            {
                self.node.mut_store().members = members;
                self.set_election_timeout();
            }
        }
        if let Some(last) = committed.last() {
            // The caller applies these entries immediately.
            self.node.advance_apply_to(last.index);
            self.node.mut_store().on_applied(last.index);
            // A leader that has committed an entry of its own term has all committed entries.
            self.is_confirmed |= self.is_leader() && last.term == self.node.raft.term;
        }
        let raft = &self.node.raft;
        if self.is_leader() && raft.prs().get(raft.id).is_none() {
            reached!("raft.removed_leader_steps_down");
            // The `raft` crate would keep a removed master as the leader, and rely on its missing progress
            // entry.
            let term = raft.term;
            self.hand_over(&[]);
            self.node.raft.become_follower(term, 0);
        }
        committed
    }

    fn forget(&mut self, index: u64) {
        self.node.mut_store().forget(index);
    }

    fn confirm(&mut self, number: u64) {
        self.node.read_index(number.to_le_bytes().to_vec());
    }

    fn confirmed(&self) -> u64 {
        self.confirmed
    }

    fn trust(&mut self, trust: Trust) {
        self.trust = trust;
    }

    fn advance_term(&mut self, term: u64) {
        if !self.is_leader() && term > self.node.raft.term {
            self.node.raft.become_follower(term, 0);
            self.set_election_timeout();
        }
    }

    fn campaign(&mut self) {
        if !self.is_leader() && self.trust.may_campaign && self.node.raft.promotable() {
            let _ = self.node.campaign();
            self.set_election_timeout();
        }
    }

    fn hand_over(&mut self, unable: &[u64]) {
        let raft = &self.node.raft;
        let may_lead =
            |id: &u64| *id != raft.id && !unable.contains(id) && raft.prs().conf().voters().contains(*id);
        let voters = raft.prs().iter().filter(|(id, _)| may_lead(id));
        let best_candidate =
            voters.max_by_key(|(id, progress)| (progress.recent_active, progress.matched, **id));
        if self.is_leader()
            && let Some((&id, _)) = best_candidate
        {
            self.node.transfer_leader(id);
        }
    }

    fn on_checkpoint_sent(&mut self, master: u64, outcome: TransferOutcome) {
        let status = match outcome {
            TransferOutcome::Done => SnapshotStatus::Finish,
            TransferOutcome::Failed => SnapshotStatus::Failure,
        };
        self.node.report_snapshot(master, status);
    }

    fn persistent_state(&self) -> PersistentState {
        let RaftNode {
            node,
            // Volatile: a restarted master learns all of this again from the other masters.
            seed: _,
            committed: _,
            pending_writes: _,
            confirmed: _,
            has_lost_entries: _,
            is_confirmed: _,
            trust: _,
            silent_ticks: _,
            diverged_leader: _,
            withheld: _,
        } = self;
        // The catalog holds the members and everything up to `applied`. `hard_state` is only the state at
        // startup.
        let LogTail { entries, applied, compacted: _, hard_state: _, members: _ } = node.store();
        let unapplied = entries.iter().filter(|entry| entry.index > applied.0);
        PersistentState {
            me: node.raft.id,
            ballot: Ballot { term: node.raft.term, vote: node.raft.vote },
            unapplied: unapplied.map(record::from_raft_entry).collect(),
        }
    }

    fn has(&self, index: u64, term: u64) -> bool {
        self.node.raft.raft_log.match_term(index, term)
    }

    fn progress(&self) -> Vec<(u64, u64)> {
        let mut matched: Vec<(u64, u64)> =
            self.node.raft.prs().iter().map(|(id, progress)| (*id, progress.matched)).collect();
        matched.sort_unstable();
        matched
    }

    fn copied(&self) -> Box<dyn Consensus> {
        unreachable!("`Member` is copied without its Raft group")
    }

    fn fingerprint(&self, state: &mut dyn Hasher) {
        let raft_status = self.raft_status();
        state.write_u64(raft_status.term);
        state.write_u64(raft_status.leader);
    }
}
