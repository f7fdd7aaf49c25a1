//! Every master writes its own checkpoints, but only the leader reports to operators. So a follower tells the
//! leader how far it has got, for as long as a checkpoint is due.

use alloc::collections::BTreeMap;

use super::actions::Actions;
use super::messages::PeerMessage;
use super::{RaftNode, View};
use cairn_core_types::levels;
use cairn_core_types::time::{Span, Time};

const REPORT_INTERVAL: Span = Span::from_ms(1_000);
/// A follower that has sent no report for this long has finished its checkpoint, or is out of contact.
const REPORT_TTL: Span = Span::from_ms(5_000);

#[derive(Clone, Debug, Default, Hash)]
pub(super) struct CheckpointReports {
    next_report: Time,
    /// The time and the content of each follower's latest report.
    received: BTreeMap<u64, (Time, u64)>,
}

impl CheckpointReports {
    pub(super) fn record(&mut self, now: Time, master: u64, progress: u64) {
        self.received.retain(|_, (at, _)| now < *at + REPORT_TTL);
        self.received.insert(master, (now, progress));
    }
}

impl RaftNode {
    /// Tells the leader that this follower has a checkpoint to write.
    pub(crate) fn report_checkpoint(&mut self, view: View<'_>, progress: u64, out: &mut Actions) {
        let leader = self.consensus.raft_status().leader;
        if view.now >= self.checkpoint_reports.next_report
            && leader != self.membership.me
            && self.level_of(leader) >= Some(levels::WATCHED_DUTIES)
        {
            self.checkpoint_reports.next_report = view.now + REPORT_INTERVAL;
            self.send_to(view, leader, PeerMessage::CheckpointProgress(progress), out);
        }
    }

    /// Returns the progress of a follower that has a checkpoint to write.
    pub(crate) fn checkpoint_progress(&self, now: Time, master: u64) -> Option<u64> {
        let (at, progress) = self.checkpoint_reports.received.get(&master)?;
        (now < *at + REPORT_TTL).then_some(*progress)
    }
}
