//! One master's part in a group.

use std::hash::Hasher;

use bytes::Bytes;
use cairn_core::consensus::{Ballot, Consensus, Entry, Parted, RaftMessage, Standing, Start, Trust, Work};
use cairn_core::rng::Rng;
use raft::eraftpb::{HardState, Message, MessageType};
use raft::{Config, RawNode, SnapshotStatus, StateRole};
use slog::{Discard, Logger, o};

use crate::log_tail::LogTail;
use crate::{letter, record};

/// Ticks between two heartbeats of the leader.
const HEARTBEAT: usize = 2;
/// Who has heard nothing of a leader for so many ticks, or up to twice as many, wants to be one.
const ELECTION: usize = 10;
/// Bytes of records in one letter, one long record aside.
const MOST_BYTES: u64 = 1024 * 1024;
/// Letters with records that a follower may be behind with its answers.
const MOST_LETTERS: usize = 64;

pub(crate) struct Group {
    pub(crate) node: RawNode<LogTail>,
    seed: u64,
    decided: Vec<Entry>,
    /// Work that is not done yet.
    under_way: u64,
    confirmed: u64,
    pub(crate) forgot: bool,
    pub(crate) vouched: bool,
    pub(crate) trust: Trust,
    /// Ticks since a leader was heard, while they count for nothing else.
    pub(crate) silence: usize,
    /// Who leads, in which term, with another log than this master knows to count; and the last record that is the same in both.
    pub(crate) parted: Option<Parted>,
    /// Answers that the library would give otherwise.
    pub(crate) answers: Vec<Message>,
}

impl std::fmt::Debug for Group {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let raft = &self.node.raft;
        let last = raft.raft_log.last_index();
        write!(f, "master {:x} of term {}, {:?}, log to {last}", raft.id, raft.term, raft.state)
    }
}

impl Group {
    pub(crate) fn new(seed: u64, start: Start) -> Group {
        let Start { me, members, ballot, applied: checkpoint, entries, decided, vouched } = start;
        let mut kept = LogTail { before: checkpoint, applied: checkpoint, ..LogTail::default() };
        kept.append(&entries.iter().map(record::write).collect::<Vec<_>>());
        let who = |votes| members.iter().filter(move |member| member.1 == votes).map(|member| member.0);
        (kept.members.voters, kept.members.learners) = (who(true).collect(), who(false).collect());
        let is_lone = kept.members.voters == [me];
        let newest = entries.last().map_or(checkpoint.1, |entry| entry.term);
        // Whoever has records of a term was in it. What the checkpoint has was decided.
        let vote = if ballot.term >= newest { ballot.vote } else { 0 };
        // Nobody proposes a change of members before the last one counts. So all but the last are known to count, also where the log does not
        // say so; with that one missing, any two majorities still have a master in common.
        let mut changes =
            entries.iter().rev().filter(|entry| record::change(entry.op, &entry.payload).is_some());
        let commit = changes.nth(1).map_or(checkpoint.0, |entry| entry.index).max(decided);
        let commit = commit.min(entries.last().map_or(checkpoint.0, |entry| entry.index));
        kept.hard = HardState::default();
        (kept.hard.term, kept.hard.vote, kept.hard.commit) = (ballot.term.max(newest), vote, commit);
        let config = Config {
            id: me,
            election_tick: ELECTION,
            heartbeat_tick: HEARTBEAT,
            applied: checkpoint.0,
            max_size_per_msg: MOST_BYTES,
            max_inflight_msgs: MOST_LETTERS,
            max_committed_size_per_ready: MOST_BYTES,
            check_quorum: true,
            pre_vote: true,
            ..Config::default()
        };
        let logger = Logger::root(Discard, o!());
        let node = RawNode::new(&config, kept, &logger).expect("these settings are valid");
        let mut group = Group {
            node,
            seed,
            decided: Vec::new(),
            under_way: 0,
            confirmed: 0,
            forgot: false,
            vouched,
            trust: Trust { stands: vouched, ..Trust::default() },
            silence: 0,
            parted: None,
            answers: Vec::new(),
        };
        if is_lone && vouched {
            // Nobody else can lead.
            let _ = group.node.campaign();
        }
        group.set_patience();
        group
    }

    /// The library draws the time until an election from the system's randomness; runs must be repeatable.
    pub(crate) fn set_patience(&mut self) {
        let raft = &mut self.node.raft;
        let patience = Rng::stream(self.seed ^ raft.term, "election").below(ELECTION as u64) as usize;
        raft.set_randomized_election_timeout(ELECTION + patience);
    }

    fn leads(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    fn is_lone_voter(&self) -> bool {
        self.node.raft.prs().conf().voters().ids().len() == 1
    }

    /// Letters to others. Who needs a checkpoint gets no letter.
    fn post(&self, messages: Vec<Message>, lacking: &mut Vec<u64>) -> Vec<RaftMessage> {
        let mut letters = Vec::with_capacity(messages.len());
        for mut message in messages {
            match message.get_msg_type() {
                MessageType::MsgSnapshot => {
                    lacking.push(message.to);
                    continue;
                }
                // Who gets it can tell whether it has the same record there.
                MessageType::MsgHeartbeat => {
                    message.commit_term = self.node.raft.raft_log.term(message.commit).unwrap_or(0);
                }
                _ => {}
            }
            letters.push(RaftMessage { to: message.to, body: letter::write(&message).into() });
        }
        letters
    }
}

impl Consensus for Group {
    fn begin(&mut self, start: Start) {
        *self = Group::new(self.seed, start);
    }

    fn tick(&mut self) {
        // While something is being written a lone voter must not elect itself.
        let may_lead = self.trust.stands && (self.under_way == 0 || !self.is_lone_voter());
        if self.leads() || may_lead {
            self.node.tick();
        } else {
            // The library forgets a silent leader when it wants to lead itself.
            self.silence += 1;
            let raft = &self.node.raft;
            if self.silence >= ELECTION && raft.leader_id != 0 {
                let term = raft.term;
                self.node.raft.become_follower(term, 0);
            }
        }
        self.set_patience();
    }

    fn hear(&mut self, letter: &[u8]) {
        let id = self.node.raft.id;
        if let Some(message) = letter::read(letter).filter(|message| message.to == id && message.from != id) {
            self.take(message);
        }
    }

    fn hear_stranger(&mut self, letter: &[u8]) {
        let speaks_for_itself = |message: &Message| {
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
        if letter::read(letter).as_ref().is_some_and(speaks_for_itself) {
            self.hear(letter);
        }
    }

    fn standing(&self) -> Standing {
        let raft = &self.node.raft;
        let log = &raft.raft_log;
        Standing {
            term: raft.term,
            leader: raft.leader_id,
            leads: self.leads(),
            forgot: self.forgot,
            parted: self.parted,
            vouched: self.vouched,
            end: (log.last_term(), log.last_index()),
        }
    }

    fn propose(&mut self, op: u8, payload: Bytes) -> Option<u64> {
        if !self.leads() {
            return None;
        }
        let taken = match record::change(op, &payload) {
            Some(_) if self.node.raft.has_pending_conf() => return None,
            Some(change) => self.node.propose_conf_change(Vec::new(), change),
            None => self.node.propose(Vec::new(), record::data(op, &payload)),
        };
        taken.ok().map(|()| self.node.raft.raft_log.last_index())
    }

    fn work(&mut self) -> Option<Work> {
        if !self.node.has_ready() {
            return None;
        }
        let mut ready = self.node.ready();
        let ballot = ready.hs().filter(|_| ready.must_sync());
        let ballot = ballot.map(|state| Ballot { term: state.term, vote: state.vote });
        let mut lacking = Vec::new();
        let letters = self.post(ready.take_messages(), &mut lacking);
        let mut promises = ready.take_persisted_messages();
        promises.append(&mut self.answers);
        let promises = self.post(promises, &mut lacking);
        for confirmed in ready.take_read_states() {
            let number = confirmed.request_ctx.first_chunk().map_or(0, |number| u64::from_le_bytes(*number));
            self.confirmed = self.confirmed.max(number);
        }
        self.decided.extend(ready.take_committed_entries().iter().map(record::read));
        let entries = ready.take_entries();
        let number = ready.number();
        self.node.mut_store().append(&entries);
        self.node.advance_append_async(ready);
        self.under_way += 1;
        let entries = entries.iter().map(record::read).collect();
        Some(Work { number, ballot, entries, letters, promises, lacking })
    }

    fn done(&mut self, number: u64) {
        self.under_way = self.under_way.saturating_sub(1);
        self.node.on_persist_ready(number);
    }

    fn decided(&mut self) -> Vec<Entry> {
        let decided = std::mem::take(&mut self.decided);
        for entry in &decided {
            if let Some(change) = record::change(entry.op, &entry.payload)
                && let Ok(members) = self.node.apply_conf_change(&change)
            {
                self.node.mut_store().members = members;
                self.set_patience();
            }
        }
        if let Some(last) = decided.last() {
            // They are applied at once.
            self.node.advance_apply_to(last.index);
            self.node.mut_store().on_applied(last.index);
            // Whoever leads in a term in which something counts has all that counts.
            self.vouched |= self.leads() && last.term == self.node.raft.term;
        }
        let raft = &self.node.raft;
        if self.leads() && raft.prs().get(raft.id).is_none() {
            // The library would leave a master in the lead that was taken out, and count on its progress.
            let term = raft.term;
            self.hand_over(&[]);
            self.node.raft.become_follower(term, 0);
        }
        decided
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

    fn go_ahead(&mut self, term: u64) {
        if !self.leads() && term > self.node.raft.term {
            self.node.raft.become_follower(term, 0);
            self.set_patience();
        }
    }

    fn stand(&mut self) {
        if !self.leads() && self.trust.stands && self.node.raft.promotable() {
            let _ = self.node.campaign();
            self.set_patience();
        }
    }

    fn hand_over(&mut self, unable: &[u64]) {
        let raft = &self.node.raft;
        let may_lead =
            |id: &u64| *id != raft.id && !unable.contains(id) && raft.prs().conf().voters().contains(*id);
        let voters = raft.prs().iter().filter(|(id, _)| may_lead(id));
        let ablest = voters.max_by_key(|(id, progress)| (progress.recent_active, progress.matched, **id));
        if let Some(id) = ablest.map(|(id, _)| *id).filter(|_| self.leads()) {
            self.node.transfer_leader(id);
        }
    }

    fn supplied(&mut self, master: u64, done: bool) {
        let status = if done { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.node.report_snapshot(master, status);
    }

    fn has(&self, index: u64, term: u64) -> bool {
        self.node.raft.raft_log.match_term(index, term)
    }

    fn progress(&self) -> Vec<(u64, u64)> {
        let mut all: Vec<(u64, u64)> =
            self.node.raft.prs().iter().map(|(id, progress)| (*id, progress.matched)).collect();
        all.sort_unstable();
        all
    }

    fn copied(&self) -> Box<dyn Consensus> {
        unreachable!("a member is copied without its group")
    }

    fn fingerprint(&self, state: &mut dyn Hasher) {
        let standing = self.standing();
        state.write_u64(standing.term);
        state.write_u64(standing.leader);
    }
}
