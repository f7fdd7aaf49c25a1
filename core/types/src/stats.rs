//! The metrics that a state machine exports: a flat list, used by the metrics endpoints and by the
//! simulator's resource checks.

use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// The Prometheus type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MetricKind {
    /// Only grows while the process lives.
    Counter,
    /// Goes up and down.
    Gauge,
}

/// One sample of a metric.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Metric {
    /// Prometheus name, with its unit at the end (`cairn_master_log_bytes`).
    pub name: String,
    /// The label name and value, if the metric has several series (`("volume", "0")`).
    pub label: Option<(String, String)>,
    /// The type of the metric.
    pub kind: MetricKind,
    /// The description, as one sentence.
    pub help: String,
    pub value: f64,
}

/// The current values of all metrics of a state machine.
pub type Metrics = Vec<Metric>;

/// Adds a metric without a label.
pub fn put(metrics: &mut Metrics, kind: MetricKind, name: &str, help: &str, value: u64) {
    metrics.push(Metric { name: name.into(), label: None, kind, help: help.into(), value: value as f64 });
}
