//! Waits for data that has left the storage class `scratch`.

use std::time::Duration;

use cairn_core_types::error::ClientError;
use tokio::time::{Instant, sleep};

use super::{Cluster, Result};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Cluster {
    /// Waits until the data at and below `path` that was moved or copied out of `scratch` would survive a
    /// power loss. Fails with [`ClientError::Timeout`] if no chunk leaves memory within the client's timeout,
    /// or if one stays without a live replica.
    pub async fn wait_until_on_disk(&self, path: &str) -> Result<()> {
        let timeout = Duration::from_millis(self.tuning().operation_deadline_ms);
        let mut after = None;
        let mut last_count = 0;
        let mut last_progress = Instant::now();
        loop {
            let page = self.class_progress(path, after).await?;
            let unsafe_chunks = page.in_memory + page.missing;
            if std::mem::replace(&mut last_count, unsafe_chunks) != unsafe_chunks {
                last_progress = Instant::now();
            }
            if unsafe_chunks == 0 {
                let Some(next) = page.next else { return Ok(()) };
                after = Some(next);
            } else if last_progress.elapsed() < timeout {
                sleep(POLL_INTERVAL).await;
            } else {
                return Err(ClientError::Timeout(format!(
                    "{path} exists, but its data is not on disk; run `cairn status` to see why"
                )));
            }
        }
    }
}
