//! Makes reads linearizable. Another master may have become the leader, so a response is held until a
//! majority has confirmed this master's leadership after the request arrived. Responses that went through the
//! log need no confirmation.

use alloc::collections::VecDeque;

use super::actions::Actions;
use super::{RaftNode, View};
use cairn_core_types::id::Peer;
use cairn_core_types::message::Message;

/// Responses that wait for a majority to confirm this master's leadership.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct ReadBarrier {
    /// Each response with the number of the confirmation round that releases it.
    held_responses: VecDeque<(u64, Peer, Message)>,
    /// The number of the latest round, and whether it is still in flight.
    latest_round: u64,
    is_request_in_flight: bool,
}

impl ReadBarrier {
    /// Returns the peers that wait for a response.
    pub(super) fn waiting_peers(&self) -> impl Iterator<Item = Peer> {
        self.held_responses.iter().map(|(_, peer, _)| peer.clone())
    }

    /// Drops the held responses. Round numbers keep increasing, so that an old confirmation cannot release a
    /// later response.
    pub(super) fn forget(&mut self) {
        self.held_responses.clear();
        self.is_request_in_flight = false;
    }
}

impl RaftNode {
    /// Holds a response that depends on this master's state. Returns it if it can be sent at once.
    pub(crate) fn hold(&mut self, to: Peer, message: Message) -> Option<(Peer, Message)> {
        if self.leader_term.is_none_or(|term| term == 0) {
            return Some((to, message));
        }
        self.barrier.held_responses.push_back((self.barrier.latest_round + 1, to, message));
        None
    }

    /// Sends the confirmed responses, and starts one round for all others. Returns whether it started a
    /// round, whose messages must be sent at once.
    pub(crate) fn release_held(&mut self, _: View<'_>, out: &mut Actions) -> bool {
        let confirmed = self.consensus.confirmed();
        while let Some((_, to, message)) =
            self.barrier.held_responses.pop_front_if(|(number, ..)| *number <= confirmed)
        {
            out.send(to, message);
        }
        self.barrier.is_request_in_flight &= confirmed < self.barrier.latest_round;
        let starts_round = !self.barrier.is_request_in_flight
            && !self.barrier.held_responses.is_empty()
            && self.consensus.raft_status().leads;
        if starts_round {
            self.barrier.is_request_in_flight = true;
            self.barrier.latest_round += 1;
            self.consensus.confirm(self.barrier.latest_round);
        }
        starts_round
    }
}
