//! The metrics of standbys.

use alloc::string::ToString;

use cairn_core_catalog::UNKNOWN_LAG_MS;
use cairn_core_types::message::StandbyStatus;
use cairn_core_types::stats::{Metric, MetricKind, Metrics};

/// Metrics name no files, so a directory is labelled with its id. Lags are unknown while a step of the clock is
/// being logged.
pub(super) fn put_mirror_metrics(metrics: &mut Metrics, standbys: &[StandbyStatus], is_clock_settled: bool) {
    metrics.extend(standbys.iter().map(|standby| Metric {
        name: "cairn_master_mirror_lag_seconds".into(),
        label: Some(("directory".into(), standby.directory.0.to_string())),
        kind: MetricKind::Gauge,
        help: "The time since the published data of a standby was current at its origin.".into(),
        value: (if is_clock_settled { standby.lag_ms } else { UNKNOWN_LAG_MS } / 1_000) as f64,
    }));
}
