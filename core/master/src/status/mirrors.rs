//! The metrics of standbys.

use alloc::string::ToString;

use cairn_core_types::message::StandbyStatus;
use cairn_core_types::stats::{Metric, MetricKind, Metrics};

/// Metrics name no files, so a directory is labelled with its id.
pub(super) fn put_mirror_metrics(metrics: &mut Metrics, standbys: &[StandbyStatus]) {
    metrics.extend(standbys.iter().map(|standby| Metric {
        name: "cairn_master_mirror_lag_seconds".into(),
        label: Some(("directory".into(), standby.directory.0.to_string())),
        kind: MetricKind::Gauge,
        help: "The time since the published data of a standby was current at its origin.".into(),
        value: (standby.lag_ms / 1_000) as f64,
    }));
}
