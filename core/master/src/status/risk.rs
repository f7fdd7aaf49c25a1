//! Why chunks are unreadable, when the next repair starts, and the metrics of data at risk.

use super::Report;
use crate::context::Phase;
use crate::stripes::shards;
use cairn_core_types::config::ms;
use cairn_core_types::id::ChunkId;
use cairn_core_types::message::ClusterStatus;
use cairn_core_types::stats::{MetricKind, Metrics, put};
use cairn_core_types::time::Time;

/// The most chunks that one status request examines for corruption.
const MAX_EXAMINED: usize = 2_000;

impl Report<'_> {
    /// Returns the number of corrupt chunks that can be neither read nor reconstructed.
    pub(super) fn corrupt_chunks(&self) -> u64 {
        let locations = &self.cluster.locations;
        let is_lost = |chunk: &ChunkId| {
            !locations.is_readable(*chunk, self.cx.expected(*chunk))
                && self.cluster.corrupt_replicas(self.cx, *chunk) > 0
                && !shards::is_recoverable(self.cx, self.cluster, *chunk)
        };
        locations.index().needing_cleanup_after(None).take(MAX_EXAMINED).filter(is_lost).count() as u64
    }

    /// When the master can start the next repair, of replicas or of a stripe.
    pub(super) fn next_repair(&self) -> Option<Time> {
        let Phase::Ready { since } = self.cx.phase else { return None };
        let lacks_replicas = |chunk: &ChunkId| {
            self.cx
                .expected(*chunk)
                .is_some_and(|(_, goal)| self.cluster.good_replicas(self.cx, *chunk) < goal.replicas)
        };
        let of_replicas =
            self.cluster.locations.index().endangered().next().filter(lacks_replicas).map(|_| self.cx.now);
        let start =
            of_replicas.or_else(|| self.stripes.next_stripe_repair(self.cx, self.cluster, self.repair))?;
        Some(start.max(since + ms(self.cx.config.startup_grace_ms)))
    }
}

/// The tolerance gauges are absent while there is no value, because 0 means that one failure loses data.
pub(super) fn put_risk_metrics(metrics: &mut Metrics, status: &ClusterStatus) {
    let cold = status.cold.as_deref();
    let tolerance = cold.and_then(|cold| cold.tolerance);
    let risk = cold.and_then(|cold| cold.risk.as_ref());
    let gauges = [
        (
            "cairn_master_corrupt_chunks",
            "Missing chunks that are corrupt on a live chunkserver.",
            Some(status.corrupt),
        ),
        (
            "cairn_master_at_risk_stripes",
            "Stripes below their guaranteed fault tolerance.",
            Some(risk.map_or(0, |risk| risk.stripes)),
        ),
        (
            "cairn_master_at_risk_bytes",
            "Bytes of data in stripes below their guaranteed fault tolerance.",
            Some(risk.map_or(0, |risk| risk.bytes)),
        ),
        (
            "cairn_master_stripe_server_tolerance",
            "Chunkserver failures that every stripe survives.",
            tolerance.map(|tolerance| tolerance.servers.into()),
        ),
        (
            "cairn_master_stripe_rack_tolerance",
            "Rack failures that every stripe survives.",
            tolerance.map(|tolerance| tolerance.racks.into()),
        ),
    ];
    for (name, help, value) in gauges {
        if let Some(value) = value {
            put(metrics, MetricKind::Gauge, name, help, value);
        }
    }
}
