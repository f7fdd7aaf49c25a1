//! Bounds the staleness of this master's catalog, for stale reads.
//!
//! Masters request each other's status every second. The commit index in the leader's response covers
//! everything that was acknowledged before the request was sent. Once that index is applied, the catalog is
//! no older than the request, so no two clocks are compared.

use super::peers::Stand;
use super::{Group, TICK, TICKS_OF_SILENCE, View};
use crate::message::LogPosition;
use crate::time::{Span, Time};

/// How long a deposed leader can remain unaware of its successor.
const UNNOTICED: Span = Span(TICK.0 * TICKS_OF_SILENCE as u64);
/// A position that is not reached within this time may belong to another history.
const COMES_WITHIN: Span = Span::from_ms(10_000);

#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Age {
    /// The latest time for which this master is known to have all committed records.
    even: Option<Time>,
    /// The time of a status request, and the position in the leader's response. That time becomes `even` once
    /// the position is applied.
    awaits: Option<(Time, LogPosition)>,
}

impl Group {
    /// Takes the leader's commit position from a status message.
    pub(super) fn compare_with_leader(&mut self, now: Time, from: u64, stand: &Stand) {
        let standing = self.consensus.standing();
        let leads = stand.serves && from == standing.leader && stand.term == standing.term;
        // Keep the earlier target, or a lagging follower would never reach one.
        if leads && self.age.awaits.is_none_or(|(asked, _)| now >= asked + COMES_WITHIN) {
            self.age.awaits = stand.answers.zip(stand.decided);
        }
    }

    /// Updates the staleness bound on each tick.
    pub(super) fn count_age(&mut self, view: View<'_>) {
        let has_come = self.age.awaits.take_if(|(_, position)| view.catalog.has_come_by(*position));
        let even = if self.serves(view) { Some(view.now) } else { has_come.map(|(asked, _)| asked) };
        self.age.even = self.age.even.max(even);
    }

    /// Returns an upper bound on the catalog's age, or `None` if this master has not caught up with a leader
    /// since it read its log.
    pub(in crate::master) fn age(&self, now: Time) -> Option<Span> {
        self.age.even.map(|even| now.since(even) + UNNOTICED)
    }

    /// Returns whether this master can serve stale reads: it is not the leader, and its catalog is a past
    /// state of the cluster.
    pub(in crate::master) fn has_a_past(&self, view: View<'_>) -> bool {
        let is_parted = self.consensus.standing().parted.is_some();
        self.membership.takes_part && self.leads_in.is_none() && !is_parted && !view.log.is_recovering()
    }
}
