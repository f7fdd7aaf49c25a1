//! How old this master's catalog is at the most: up to which moment it has all that the cluster had acknowledged.
//!
//! Masters ask each other every second where they stand. What the leader had decided when it answered includes everything that was acknowledged when
//! the question left, so no two clocks are compared.

use super::peers::Stand;
use super::{Group, TICK, TICKS_OF_SILENCE, View};
use crate::message::LogPosition;
use crate::time::{Span, Time};

/// A leader may have been replaced for so long before it notices.
const UNNOTICED: Span = Span(TICK.0 * TICKS_OF_SILENCE as u64);
/// A position that has not come within this time may be of another history.
const COMES_WITHIN: Span = Span::from_ms(10_000);

/// What is known of it.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Age {
    /// When this master last had what a leader had.
    even: Option<Time>,
    /// It will have had, at that time, once it has come by this position.
    awaits: Option<(Time, LogPosition)>,
}

impl Group {
    /// Another master says where it stands.
    pub(super) fn compare_with_leader(&mut self, now: Time, from: u64, stand: &Stand) {
        let standing = self.consensus.standing();
        let leads = stand.serves && from == standing.leader && stand.term == standing.term;
        // Who is behind must not aim at an end that moves.
        if leads && self.age.awaits.is_none_or(|(asked, _)| now >= asked + COMES_WITHIN) {
            self.age.awaits = stand.answers.zip(stand.decided);
        }
    }

    /// A moment has passed.
    pub(super) fn count_age(&mut self, view: View<'_>) {
        let has_come = self.age.awaits.take_if(|(_, position)| view.catalog.has_come_by(*position));
        let even = if self.serves(view) { Some(view.now) } else { has_come.map(|(asked, _)| asked) };
        self.age.even = self.age.even.max(even);
    }

    /// `None`: nobody has led since this master read its log.
    pub(in crate::master) fn age(&self, now: Time) -> Option<Span> {
        self.age.even.map(|even| now.since(even) + UNNOTICED)
    }

    /// Whether this master follows, or would, and its catalog is one that the cluster had.
    pub(in crate::master) fn has_a_past(&self, view: View<'_>) -> bool {
        let is_parted = self.consensus.standing().parted.is_some();
        self.membership.takes_part && self.leads_in.is_none() && !is_parted && !view.log.is_recovering()
    }
}
