//! Execution of the master's orders, such as fence, seal, copy and drop. Each order runs as a job, one at a
//! time per chunk.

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

/// The state of all running and queued orders.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Orders {
    pub(super) jobs: job::Jobs,
    pub(super) pulls: pull::Pulls,
    /// Files in quarantine, oldest first.
    pub(super) purges: VecDeque<quarantine::Purge>,
}
