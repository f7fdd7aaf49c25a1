//! Drives the count of file lengths in a namespace from an earlier feature level.

use crate::master::Master;
use crate::master::command::Change;
use crate::time::Time;

/// A record covers this many nodes for each unit of the step budget.
const NODES_PER_UNIT: u32 = 5;

impl Master {
    /// Proposes the next batch, unless one is in flight. Requests are served between the batches.
    pub(super) fn step_recount(&mut self, now: Time) {
        let is_due = self.cx.catalog.supports_quotas_and_acls() && self.cx.catalog.recount_cursor().is_some();
        if is_due
            && self.is_ready()
            && self.is_trusted()
            && !self.cx.log.is_full()
            && !self.group.proposes(|change| matches!(change, Change::Recount { .. }))
        {
            self.propose(
                now,
                Change::Recount { nodes: self.cx.config.step_budget.saturating_mul(NODES_PER_UNIT) },
            );
        }
    }
}
