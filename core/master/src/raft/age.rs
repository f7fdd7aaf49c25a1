//! Bounds the staleness of this master's catalog, for stale reads.
//!
//! Masters request each other's status every second. The commit index in the leader's response covers
//! everything that was acknowledged before the request was sent. Once that index is applied, the catalog is
//! no older than the request, so no two clocks are compared.

use super::peers::PeerStatus;
use super::{QUORUM_CHECK_TICKS, RaftNode, TICK, View};
use cairn_core_types::message::LogPosition;
use cairn_core_types::time::{Span, Time};

/// How long a deposed leader can remain unaware of its successor.
const DEPOSED_LEADER_WINDOW: Span = Span(TICK.0 * QUORUM_CHECK_TICKS as u64);
/// A position that is not reached within this time may belong to another history.
const CATCH_UP_TIMEOUT: Span = Span::from_ms(10_000);

#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Age {
    /// The latest time for which this master is known to have all committed records.
    current_at: Option<Time>,
    /// The time of a status request, and the position in the leader's response. That time becomes
    /// `current_at` once the position is applied.
    catch_up_target: Option<(Time, LogPosition)>,
}

impl RaftNode {
    /// Takes the leader's commit position from a status message.
    pub(super) fn compare_with_leader(&mut self, now: Time, from: u64, status: &PeerStatus) {
        let raft_status = self.consensus.raft_status();
        let leads = status.serves && from == raft_status.leader && status.term == raft_status.term;
        // Keep the earlier target, or a lagging follower would never reach one.
        if leads
            && self.age.catch_up_target.is_none_or(|(requested_at, _)| now >= requested_at + CATCH_UP_TIMEOUT)
        {
            self.age.catch_up_target = status.responds_to.zip(status.commit_position);
        }
    }

    /// Updates the staleness bound on each tick.
    pub(super) fn update_age(&mut self, view: View<'_>) {
        let has_arrived =
            self.age.catch_up_target.take_if(|(_, position)| view.catalog.has_passed(*position));
        let current_at = if self.serves(view) {
            Some(view.now)
        } else {
            has_arrived.map(|(requested_at, _)| requested_at)
        };
        self.age.current_at = self.age.current_at.max(current_at);
    }

    /// Returns an upper bound on the catalog's age, or `None` if this master has not caught up with a leader
    /// since it read its log.
    pub(crate) fn age(&self, now: Time) -> Option<Span> {
        self.age.current_at.map(|current_at| now.since(current_at) + DEPOSED_LEADER_WINDOW)
    }

    /// Returns whether this master can serve stale reads: it is not the leader, and its catalog is a past
    /// state of the cluster.
    pub(crate) fn can_serve_stale_reads(&self, view: View<'_>) -> bool {
        let has_diverged = self.consensus.raft_status().diverged_from.is_some();
        self.membership.runs_raft && self.leader_term.is_none() && !has_diverged && !view.log.is_recovering()
    }
}
