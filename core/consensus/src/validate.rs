//! Validates incoming Raft messages before the `raft` crate sees them.
//!
//! The crate assumes that a disk never loses a synced write. That is false when a disk is restored from a
//! copy or its snapshot is rolled back, so each message is first compared with the local log. Invariant: an
//! entry that this master knows to be committed is never overwritten, even by a leader that lacks it.

use cairn_core_types::consensus::DivergedLeader;
use cairn_core_types::reached;
use raft::eraftpb::{Message, MessageType};

use crate::raft_node::RaftNode;

impl RaftNode {
    pub(crate) fn validate_and_step(&mut self, message: Message) {
        // A message from an earlier term is passed on unchecked, so that the response tells its sender the
        // current term.
        let is_current_term = message.term >= self.node.raft.term;
        match message.get_msg_type() {
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
                if !self.is_confirmed && !self.trust.allowed_candidates.contains(&message.from) =>
            {
                reached!("raft.vote_withheld");
            }
            MessageType::MsgTimeoutNow if !self.trust.may_campaign => {
                reached!("raft.handover_ignored");
            }
            MessageType::MsgHeartbeat | MessageType::MsgAppend
                if is_current_term && self.has_diverged(&message) => {}
            MessageType::MsgHeartbeat if is_current_term => self.on_heartbeat(message),
            MessageType::MsgAppend if is_current_term => self.on_append(message),
            MessageType::MsgHeartbeatResponse => self.on_heartbeat_response(message),
            _ => self.step(message),
        }
    }

    fn step(&mut self, message: Message) {
        // The crate rejects messages from outside the Raft group and outdated ones.
        let _ = self.node.step(message);
        self.set_election_timeout();
    }

    fn has_diverged(&self, message: &Message) -> bool {
        self.diverged_leader.is_some_and(|diverged_leader| {
            (diverged_leader.leader, diverged_leader.term) == (message.from, message.term)
        })
    }

    /// Returns whether the local entry at `index` is known to have a different term.
    fn has_other_term_at(&self, index: u64, term: u64) -> bool {
        self.node
            .raft
            .raft_log
            .term(index)
            .is_ok_and(|local_term| local_term != 0 && term != 0 && local_term != term)
    }

    /// Records that the leader's log diverges after index `same`, at an entry that this master knows to be
    /// committed.
    fn mark_diverged(&mut self, message: &Message, same: u64) {
        reached!("raft.leader_diverged");
        self.diverged_leader = Some(DivergedLeader { leader: message.from, term: message.term, same });
    }

    /// Handles a heartbeat. Its commit index never exceeds what this master has acknowledged to the leader.
    fn on_heartbeat(&mut self, mut message: Message) {
        let log = &self.node.raft.raft_log;
        let commit = message.commit;
        let has_other_term = self.has_other_term_at(commit, message.commit_term);
        if has_other_term && commit <= log.committed {
            return self.mark_diverged(&message, commit - 1);
        }
        if has_other_term || commit > log.last_index() {
            reached!("raft.acknowledged_entry_lost");
            self.has_lost_entries = true;
            return;
        }
        // A leader of the previous release does not send the term of the committed entry. Only entries of the
        // leader's own term are then certain to match.
        if message.commit_term == 0 && !self.is_confirmed && !log.match_term(commit, message.term) {
            message.commit = commit.min(log.committed);
        }
        self.step_as_follower(message);
    }

    /// Handles an append message. If it starts before the local commit index, the `raft` crate would
    /// acknowledge everything up to that index without looking at the leader's entries. So the crate only
    /// gets the part that both logs can be compared on.
    fn on_append(&mut self, mut message: Message) {
        let committed = self.node.raft.raft_log.committed;
        let first = [(message.index, message.log_term)];
        let positions =
            first.into_iter().chain(message.entries.iter().map(|entry| (entry.index, entry.term)));
        let mut committed_positions = positions.take_while(|(index, _)| *index <= committed);
        if let Some((index, _)) =
            committed_positions.find(|(index, term)| self.has_other_term_at(*index, *term))
        {
            return self.mark_diverged(&message, index.saturating_sub(1));
        }
        let last_index = message.index + message.entries.len() as u64;
        if message.index >= committed {
            return self.step_as_follower(message);
        }
        if last_index >= committed {
            reached!("raft.append_overlaps_committed");
            let rest = message.entries.iter().skip((committed - message.index) as usize).cloned().collect();
            message.entries = rest;
            message.log_term = self.node.raft.raft_log.term(committed).unwrap_or(message.log_term);
            message.index = committed;
            return self.step_as_follower(message);
        }
        reached!("raft.append_before_committed");
        // Entries that were compacted into a checkpoint can no longer be compared. The leader gets past them
        // in `on_heartbeat_response`.
        let term = message.entries.last().map_or(message.log_term, |entry| entry.term);
        let is_known = self.node.raft.raft_log.match_term(last_index, term);
        // Acknowledge only what the leader sent.
        let mut response = Message::default();
        response.set_msg_type(MessageType::MsgAppendResponse);
        response.from = message.to;
        response.to = message.from;
        response.index = last_index;
        response.commit = committed;
        response.term = message.term;
        message.set_msg_type(MessageType::MsgHeartbeat);
        message.commit = message.commit.min(last_index);
        message.entries = Vec::new().into();
        let queued = self.node.raft.msgs.len();
        self.step_as_follower(message);
        // A heartbeat response would make the leader resend these entries at once, without end.
        self.node.raft.msgs.truncate(queued);
        if is_known {
            self.node.raft.msgs.push(response);
        }
    }

    /// Handles a heartbeat response, which names the last entry that the follower has compacted. A follower
    /// cannot acknowledge an append before that entry, so a leader that has the same entry continues after
    /// it. The entry is committed already, so this acknowledgement need not wait for
    /// [unanimity](crate::unanimity).
    fn on_heartbeat_response(&mut self, message: Message) {
        let raft = &self.node.raft;
        let is_behind =
            raft.prs().get(message.from).is_some_and(|progress| progress.next_idx <= message.index);
        if is_behind && message.log_term != 0 && raft.raft_log.match_term(message.index, message.log_term) {
            self.step(Message { msg_type: MessageType::MsgAppendResponse, ..message.clone() });
        }
        self.step(message);
    }

    /// Passes on a leader's message that is consistent with the local log.
    fn step_as_follower(&mut self, message: Message) {
        let from = message.from;
        let term = message.term;
        let commit = message.commit;
        self.step(message);
        let raft = &self.node.raft;
        if (raft.leader_id, raft.term) == (from, term) {
            self.diverged_leader = None;
            self.silent_ticks = 0;
            // An entry of the leader's term is committed and present here, so all earlier committed entries
            // are too.
            self.is_confirmed |=
                self.trust.trusted_leaders.contains(&from) && raft.raft_log.match_term(commit, term);
        }
    }
}
