//! A leader that was elected without all voters serves only once enough chunkservers have durably recorded
//! it.

use alloc::collections::BTreeSet;

use super::{ASSUME_RECORDED_AFTER, startup_report_quorum};
use crate::raft::{RaftNode, View};
use cairn_core_catalog::Catalog;
use cairn_core_types::config::ms;
use cairn_core_types::id::ServerId;
use cairn_core_types::reached;
use cairn_core_types::time::Time;

/// What a heartbeat says about the leader that its chunkserver has durably recorded.
pub(crate) struct RecordedLeader {
    pub(crate) server: ServerId,
    pub(crate) reports_persisted_leader: bool,
    pub(crate) acked: u64,
    pub(crate) written: Option<u64>,
}

impl RaftNode {
    /// Decides whether this new leader must wait for chunkservers to record it before it serves.
    pub(crate) fn on_elected(&mut self, view: View<'_>) {
        let has_absent_voter = self.live_voter_count(view) < view.catalog.voters();
        let current = self.live_voters(view).filter(|(_, status)| status.is_state_current).count();
        let outdated = self.live_voters(view).count() - current;
        // A voter that is not heard from may have voted from a rolled-back disk, so require a confirmed
        // majority. Masters of an earlier release send no status, and count as confirmed.
        let silent = self.live_voter_count(view).saturating_sub(1 + current + outdated);
        let confirmed_voters = usize::from(self.startup.was_confirmed) + current + silent;
        let has_unconfirmed_votes = outdated > 0 || confirmed_voters * 2 <= view.catalog.voters();
        // No other master confirms one that continues alone after `--accept-backup`.
        let continues_without_group = !view.catalog.was_ever_replicated() && view.catalog.term() > 0;
        let needs_servers = continues_without_group
            || view.catalog.was_ever_replicated() && has_absent_voter && has_unconfirmed_votes;
        self.startup.recorded_by = needs_servers.then(BTreeSet::new);
        self.startup.leader_since = view.now;
        self.startup.server_reports.clear();
        self.startup.position_sent.clear();
    }

    /// Clears the state of a leader that has stepped down.
    pub(in crate::raft) fn end_run(&mut self) {
        self.startup.recorded_by = None;
        self.startup.server_reports.clear();
    }

    /// Records that a heartbeat response has sent this leader's position to a chunkserver.
    pub(crate) fn on_position_sent(&mut self, now: Time, server: ServerId, sequence: u64) {
        if self.startup.recorded_by.is_some() {
            self.startup.position_sent.entry(server).or_insert((now, sequence));
        }
    }

    /// Handles a chunkserver's report of the leader run that it has durably recorded. A chunkserver of an
    /// earlier release sends none (`reports_persisted_leader` is false), and is assumed to have recorded the
    /// run shortly after the response that named it.
    pub(crate) fn on_leader_recorded(&mut self, now: Time, catalog: &Catalog, report: RecordedLeader) {
        let RecordedLeader { server, reports_persisted_leader, acked, written } = report;
        if self.startup.recorded_by.is_none() {
            return;
        }
        let own = catalog.position().map(|position| position.run);
        let position_sent = self.startup.position_sent.get(&server);
        let has_had_time = position_sent
            .is_some_and(|(at, sequence)| acked >= *sequence && now >= *at + ASSUME_RECORDED_AFTER);
        if written.is_some() && written == own || !reports_persisted_leader && has_had_time {
            let known = catalog.places().count();
            let recorded_by = self.startup.recorded_by.get_or_insert_default();
            recorded_by.insert(server);
            let count = catalog.places().filter(|(server, _)| recorded_by.contains(server)).count();
            if count >= startup_report_quorum(known) {
                reached!("group.run_written");
                self.startup.recorded_by = None;
            }
        }
    }

    /// Returns how many more chunkservers must record this leader before it serves, and their total number.
    /// Chunkservers may have been lost with the other masters, so a master that continues alone waits only
    /// until the missing ones would count as dead.
    pub(in crate::raft) fn missing_confirmations(&self, view: View<'_>) -> Option<(usize, usize)> {
        let recorded_by = self.startup.recorded_by.as_ref()?;
        let known = view.catalog.places().count();
        let is_late = view.now >= self.startup.leader_since + ms(view.config.dead_after_ms);
        if !view.catalog.was_ever_replicated() && is_late && !recorded_by.is_empty() {
            return None;
        }
        let count = view.catalog.places().filter(|(server, _)| recorded_by.contains(server)).count();
        Some((startup_report_quorum(known).saturating_sub(count).max(1), known))
    }
}
