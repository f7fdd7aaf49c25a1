//! Why chunks are unreadable, when the next repair starts, and the metrics of data at risk.

use super::Master;
use super::machine::Phase;
use crate::config::ms;
use crate::id::ChunkId;
use crate::message::{ClusterStatus, ReplicaState};
use crate::stats::{MetricKind, Metrics, put};
use crate::time::Time;

/// The most chunks that one status request examines for corruption.
const MAX_EXAMINED: usize = 2_000;

impl Master {
    /// How many replicas of a sealed chunk live chunkservers have reported as corrupt. A replica that only missed the seal is not.
    pub(super) fn corrupt_replicas(&self, chunk: ChunkId) -> u8 {
        let expected = self.expected(chunk);
        let Some((sealed, _)) = expected else { return 0 };
        let replicas = self.chunks.locations.replicas(chunk, expected);
        let reports = replicas.iter().map(|(_, replica)| replica.report);
        reports
            .filter(|report| report.state == ReplicaState::Damaged && report.version >= sealed.version)
            .count() as u8
    }

    /// How many chunks are corrupt and can be neither read nor reconstructed.
    pub(super) fn corrupt_chunks(&self) -> u64 {
        let locations = &self.chunks.locations;
        let is_lost = |chunk: &ChunkId| {
            !locations.is_readable(*chunk, self.expected(*chunk))
                && self.corrupt_replicas(*chunk) > 0
                && !self.is_spared(*chunk)
        };
        locations.index().untidy_after(ChunkId(0)).take(MAX_EXAMINED).filter(is_lost).count() as u64
    }

    /// When the master can start the next repair, of replicas or of a stripe.
    pub(super) fn next_repair(&self, now: Time) -> Option<Time> {
        let Phase::Ready { since } = self.phase else { return None };
        let lacks_replicas = |chunk: &ChunkId| {
            self.expected(*chunk).is_some_and(|(_, goal)| self.good_replicas(*chunk) < goal.replicas)
        };
        let of_replicas =
            self.chunks.locations.index().endangered().next().filter(lacks_replicas).map(|_| now);
        let start = of_replicas.or_else(|| self.next_stripe_repair(now))?;
        Some(start.max(since + ms(self.config.startup_grace_ms)))
    }
}

/// The tolerance gauges are absent while there is no value, because 0 means that one failure loses data.
pub(super) fn put_risk_metrics(metrics: &mut Metrics, status: &ClusterStatus) {
    let cold = status.cold.as_deref();
    let (tolerance, risk) = (cold.and_then(|cold| cold.tolerance), cold.and_then(|cold| cold.risk.as_ref()));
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
