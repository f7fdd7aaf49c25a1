//! Tells the leader when the next pass is due, and when a pass advances. The leader then reports passes that
//! are overdue, even if no gateway runs any more.

use cairn_client::{Cluster, MasterRequest};

use crate::buckets::storage::DIRECTORY;
use crate::names::Root;

/// The shortest time between two searches for due passes, and the shortest lease, if the day is shortened.
const MIN_TICK_MS: u64 = 100;
const MIN_LEASE_MS: u64 = 3_000;

/// The time between two searches for due passes.
pub(super) fn tick_ms(day_ms: u64) -> u64 {
    (day_ms / 24 / 60).max(MIN_TICK_MS)
}

/// The time after which another gateway takes over a pass that does not advance.
pub(super) fn lease_ms(day_ms: u64) -> u64 {
    (day_ms / 24 / 12).max(MIN_LEASE_MS)
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Passes {
    NoRules,
    DueIn { ms: u64 },
    Advanced,
}

/// A failure only delays the report until the next search. Masters of earlier releases do not know the
/// request.
pub(crate) async fn report_passes(cluster: &Cluster, root: &Root, day_ms: u64, passes: Passes) {
    let request = MasterRequest::ReportLifecycle {
        path: root.internal(DIRECTORY),
        due_in_ms: match passes {
            Passes::NoRules => None,
            Passes::DueIn { ms } => Some(ms),
            Passes::Advanced => Some(0),
        },
        pause_ms: lease_ms(day_ms) + tick_ms(day_ms),
        has_progressed: matches!(passes, Passes::Advanced),
    };
    if let Err(error) = cluster.master(request).await {
        tracing::debug!("S3: cannot report on lifecycle passes: {error}");
    }
}
