//! What the master orders for a chunk, one order at a time. `job` has what they have in common, and a file for each kind has the rest.

pub(super) mod complete;
pub(super) mod copy;
pub(super) mod derive;
pub(super) mod fence;
pub(super) mod flush;
pub(super) mod job;
pub(super) mod pull;
pub(super) mod quarantine;
pub(super) mod seal;

use alloc::collections::VecDeque;

/// Orders under way, and what they need.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Orders {
    pub(super) jobs: job::Jobs,
    pub(super) pulls: pull::Pulls,
    /// Files in quarantine, oldest first.
    pub(super) purges: VecDeque<quarantine::Purge>,
}
