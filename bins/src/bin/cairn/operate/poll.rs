//! Waits for a condition on the cluster status.

use std::time::{Duration, Instant};

use anyhow::Result;
use cairn_core::message::ClusterStatus;
use runtime_real::client::Cluster;

/// Interval between status polls while waiting.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Polls the cluster status until `is_done` accepts it or `timeout` expires. Returns the last status, and
/// whether it was accepted.
pub(crate) async fn wait_until(
    cluster: &Cluster,
    timeout: Option<Duration>,
    mut is_done: impl FnMut(&ClusterStatus) -> Result<bool>,
) -> Result<(ClusterStatus, bool)> {
    let started = Instant::now();
    loop {
        let status = cluster.status().await?;
        let remaining = timeout.map_or(POLL_INTERVAL, |timeout| timeout.saturating_sub(started.elapsed()));
        match is_done(&status)? {
            is_done if is_done || remaining.is_zero() => return Ok((status, is_done)),
            _ => tokio::time::sleep(POLL_INTERVAL.min(remaining)).await,
        }
    }
}
