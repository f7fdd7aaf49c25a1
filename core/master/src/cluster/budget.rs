//! Bounds a background step by the work that it does. `step_budget` counts chunks, but one chunk can cost a
//! search through many servers.

use super::Cluster;

/// The work that one part of a background step may do. A unit is about one visit of a server or one lookup of
/// a chunk, so this takes a few milliseconds.
pub(crate) const MAX_STEP_WORK: u64 = 16_000;

/// The value of the cluster's work counter at which a step has to stop.
#[derive(Clone, Copy)]
pub(crate) struct Budget(u64);

impl Cluster {
    /// Returns a budget that begins now.
    pub(crate) fn budget(&self) -> Budget {
        Budget(self.work + MAX_STEP_WORK)
    }

    pub(crate) fn is_spent(&self, budget: Budget) -> bool {
        self.work >= budget.0
    }

    pub(crate) fn spend(&mut self, work: u64) {
        self.work += work;
    }

    #[cfg(test)]
    pub(crate) fn work(&self) -> u64 {
        self.work
    }
}
