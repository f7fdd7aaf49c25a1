//! Detects a slow, hung or full log disk, and decides whether other masters can take over from its leader.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Ordering;

use super::actions::Actions;
use super::messages::PeerMessage;
use super::peers::PeerStatus;
use super::{RaftNode, View};
use cairn_core_types::levels;
use cairn_core_types::time::{Span, Time};

/// A disk that takes this long for one write is too slow for a leader.
const SLOW_WRITE_THRESHOLD: Span = Span::from_ms(1_500);
/// Restarted masters wait this long for a write of the master with the newest log.
const HUNG_WRITE_TIMEOUT: Span = Span::from_ms(10_000);
/// A disk stops counting as slow after this long without a slow write.
const SLOW_DISK_TTL: Span = Span::from_ms(30_000);
/// How long a [`PeerMessage::Electable`] stays valid. Its sender repeats it at least every second.
const ELECTABLE_TTL: Span = Span::from_ms(1_500);

/// The speed of this master's disk, and whether the group can do without it.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) struct DiskHealth {
    /// Until when this master's disk counts as slow.
    slow_until: Option<Time>,
    /// Until when another master is known to be electable without this one.
    electable_until: Time,
}

impl DiskHealth {
    /// Records how long a write took, or has taken so far.
    pub(super) fn on_write(&mut self, now: Time, duration: Span) {
        if duration >= SLOW_WRITE_THRESHOLD {
            self.slow_until = Some(now + SLOW_DISK_TTL);
        }
    }

    pub(super) fn is_slow(&self, now: Time) -> bool {
        self.slow_until.is_some_and(|until| now < until)
    }

    /// Records that another master can be elected without this one.
    pub(super) fn on_electable(&mut self, now: Time) {
        self.electable_until = now + ELECTABLE_TTL;
    }

    pub(super) fn is_other_electable(&self, now: Time) -> bool {
        now < self.electable_until
    }
}

impl RaftNode {
    /// Tells a leader with a full or slow disk if this master could be elected without it. In a partial
    /// partition, the leader does not see all voters that this master reaches.
    pub(super) fn offer_to_lead(&mut self, view: View<'_>, out: &mut Actions) {
        let leader = self.consensus.raft_status().leader;
        let is_able =
            |master: &u64| *master != leader && self.callers.has_fast_disk(view.now, *master) != Some(false);
        let voters = 1 + self.responsive_voters_with_space(view).filter(is_able).count();
        if self.follows_unfit_leader(view)
            && voters * 2 > view.catalog.voters()
            && view.catalog.has_vote(self.membership.me)
            && !view.log.is_full()
            && self.level_of(leader) >= Some(levels::FAILOVER)
        {
            self.send_to(view, leader, PeerMessage::Electable, out);
        }
    }

    /// Returns whether the leader is another master, and its disk is full or slow.
    pub(super) fn follows_unfit_leader(&self, view: View<'_>) -> bool {
        let leader = self.consensus.raft_status().leader;
        let is_slow = self.callers.has_fast_disk(view.now, leader) == Some(false);
        self.live_voters(view).any(|(master, status)| master == leader && (status.full || is_slow))
    }

    /// Returns the other voters that have space, and have responded within the last moment.
    pub(super) fn responsive_voters_with_space(&self, view: View<'_>) -> impl Iterator<Item = u64> {
        let voters = self.voters_with_space(view).map(|(master, _)| master);
        voters.filter(move |master| self.startup.peer_statuses.has_just_responded(view.now, *master))
    }

    /// Measures the oldest write in flight, because a hung write never completes.
    pub(super) fn measure_disk(&mut self, view: View<'_>) {
        if let Some(oldest) = self.pending_writes.front() {
            self.callers.disk.on_write(view.now, view.now.since(oldest.since));
        }
        if self.consensus.raft_status().leads && self.callers.disk.is_slow(view.now) {
            self.compare_oldest_write(view);
        }
    }

    /// Returns the voters that may succeed a leader with a slow disk. `fast` are those that report a fast
    /// disk.
    pub(super) fn successors_for_slow_disk(&self, view: View<'_>, fast: Vec<u64>) -> Vec<u64> {
        let past = self.voters_past_hung_write(view);
        // Raft transfers leadership only to a follower that has caught up.
        let progress = self.relative_progress();
        let is_current = |master: &u64| progress(*master).is_ge();
        if past.is_empty() || fast.iter().any(is_current) { fast } else { past }
    }

    /// Returns a function that compares the durable end of another master's log with this leader's.
    pub(super) fn relative_progress(&self) -> impl Fn(u64) -> Ordering {
        let progress: BTreeMap<u64, u64> = self.consensus.progress().into_iter().collect();
        move |master| progress.get(&master).cmp(&progress.get(&self.membership.me))
    }

    /// Returns whether the other voters seem able to elect a leader without a write to this master's disk.
    /// Otherwise a transfer would stop reads too. [`RaftNode::check_voters`] verifies it.
    pub(super) fn others_can_elect(&self, view: View<'_>) -> bool {
        self.sees_majority(view) || self.callers.disk.is_other_electable(view.now)
    }

    /// Returns whether this master reaches a majority of other voters that have space.
    pub(super) fn sees_majority(&self, view: View<'_>) -> bool {
        let full = self.live_voters(view).filter(|(_, status)| status.full).count();
        self.live_voter_count(view).saturating_sub(1 + full) * 2 > view.catalog.voters()
    }

    /// Returns whether a transfer would leave the cluster without a leader: the election needs this master's
    /// vote, and its disk is too full or hung to record one.
    pub(super) fn must_stay_leader(&self, view: View<'_>) -> bool {
        let has_hung_write =
            self.pending_writes.front().is_some_and(|oldest| view.now >= oldest.since + SLOW_WRITE_THRESHOLD);
        (has_hung_write || view.log.is_full()) && !self.others_can_elect(view)
    }

    /// Returns whether this master keeps restarted masters from electing a leader: they vote only for the
    /// newest log, but its disk cannot record a candidacy.
    pub(super) fn blocks_election(&self, view: View<'_>) -> bool {
        let raft_status = self.consensus.raft_status();
        self.pending_writes.front().is_some_and(|oldest| view.now >= oldest.since + HUNG_WRITE_TIMEOUT)
            && !raft_status.leads
            && !self.follows(view.now)
            && self
                .live_voters(view)
                .any(|(_, status)| !status.is_state_current && status.end < raft_status.end)
    }

    /// Records which followers have completed this leader's oldest write in flight.
    fn compare_oldest_write(&mut self, view: View<'_>) {
        let voters = self.live_voters(view).map(|(master, _)| master);
        let progress = self.relative_progress();
        let ahead: Vec<u64> = voters.filter(move |master| progress(*master).is_gt()).collect();
        let Some(oldest) = self.pending_writes.front_mut() else { return };
        for master in ahead {
            oldest.overtaken_by.entry(master).or_insert(view.now);
        }
    }

    /// Returns the voters that completed a write long ago on which this leader still waits. Their disks are
    /// the better ones now, even if they were slow recently.
    fn voters_past_hung_write(&self, view: View<'_>) -> Vec<u64> {
        let Some(oldest) = self.pending_writes.front() else { return Vec::new() };
        let is_past = |master: &u64| {
            oldest.overtaken_by.get(master).is_some_and(|at| view.now >= *at + SLOW_WRITE_THRESHOLD)
        };
        self.voters_with_space(view).map(|(master, _)| master).filter(is_past).collect()
    }

    /// Returns whether this master should not campaign: its disk is slow, and another voter has a fast disk
    /// with free space and a log that is at least as recent.
    pub(super) fn should_not_campaign(&self, view: View<'_>) -> bool {
        let end = self.consensus.raft_status().end;
        let is_better = |(master, status): (u64, &PeerStatus)| {
            status.end >= end && self.callers.has_fast_disk(view.now, master) == Some(true)
        };
        self.callers.disk.is_slow(view.now) && self.voters_with_space(view).any(is_better)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_slow_for_a_while_after_one_slow_write() {
        let at = |ms| Time::ZERO + Span::from_ms(ms);
        let mut disk = DiskHealth::default();
        disk.on_write(at(0), Span::from_ms(1_000));
        assert!(!disk.is_slow(at(0)));
        disk.on_write(at(0), Span::from_ms(2_000));
        assert!(disk.is_slow(at(29_000)) && !disk.is_slow(at(30_000)));
    }
}
