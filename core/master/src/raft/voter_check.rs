//! Verifies, just before a leader with an unusable disk steps down, that the other voters can elect a
//! successor.
//!
//! Their status reports do not prove that: a report stays valid for seconds after its sender has died, and a
//! master without a write in flight does not know that its disk hangs. So the leader appends a record without
//! effect, and counts only the voters that have stored it and have just responded.

use super::startup_quorum::STATUS_LEVEL;
use super::{RaftNode, View};
use cairn_core_catalog::command::{Change, Command};
use cairn_core_types::reached;
use cairn_core_types::time::{Span, Time};

/// A record that took longer to reach a majority is repeated, because the first disks may have failed since.
const CHECK_TTL: Span = Span::from_ms(5_000);

/// The record that the voters must store.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct VoterCheck {
    index: u64,
    since: Time,
}

impl RaftNode {
    /// Starts or continues a check, and returns whether it has passed. The next call then starts a new one.
    pub(super) fn check_voters(&mut self, view: View<'_>) -> bool {
        let Some(check) = self.voter_check else {
            let command =
                Command { origin: None, at: view.at, client_time: None, change: Change::RecordTime {} };
            if self.try_propose(command, None).is_none() {
                reached!("group.checks_voters");
                self.voter_check =
                    Some(VoterCheck { index: self.consensus.raft_status().end.1, since: view.now });
                self.startup.request_status_now();
            }
            return false;
        };
        let able = self.able_voters(view, check.index);
        // A follower's word counts only for voters that this leader cannot examine.
        let is_vouched_for =
            able > 0 && self.callers.disk.is_other_electable(view.now) && !self.sees_majority(view);
        if able * 2 <= view.catalog.voters() && !is_vouched_for {
            return false;
        }
        self.voter_check = None;
        view.now < check.since + CHECK_TTL
    }

    /// Counts the other voters that have stored the record at `index`, have space, and are running.
    fn able_voters(&self, view: View<'_>, index: u64) -> usize {
        let is_running = |master: u64| match self.level_of(master) {
            Some(level) if level < STATUS_LEVEL => self.is_recently_heard(view.now, master),
            _ => self.responsive_voters_with_space(view).any(|other| other == master),
        };
        // A follower that needs a checkpoint cannot get it from a hung disk, but it can vote.
        let needs_checkpoint = |master: u64| {
            self.transfer.is_sending_to(master) && self.callers.has_fast_disk(view.now, master) == Some(true)
        };
        let is_able = |&(master, stored): &(u64, u64)| {
            master != self.membership.me
                && view.catalog.has_vote(master)
                && (stored >= index || needs_checkpoint(master))
                && is_running(master)
        };
        self.consensus.progress().into_iter().filter(is_able).count()
    }
}
