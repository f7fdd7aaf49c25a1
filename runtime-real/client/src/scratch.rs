//! Waits for data that has left the storage class `scratch`.

use std::time::Duration;

use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::message::{FileStatus, MasterReply, MasterRequest};
use tokio::time::{Instant, sleep};

use super::{Boxed, Cluster, Result};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A new leader needs a moment to locate replicas. Waiting longer for lost data would stall a mount's other
/// renames, because the kernel serializes them.
const MISSING_TIMEOUT: Duration = Duration::from_secs(5);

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
            } else if page.missing > 0 && last_progress.elapsed() >= MISSING_TIMEOUT.min(timeout) {
                return Err(ClientError::Timeout(format!(
                    "{path} exists, but {} of its chunks are on no live chunkserver; see `cairn fsck`",
                    page.missing
                )));
            } else if last_progress.elapsed() < timeout {
                sleep(POLL_INTERVAL).await;
            } else {
                return Err(ClientError::Timeout(format!(
                    "{path} exists, but its data is not on disk; run `cairn status` to see why"
                )));
            }
        }
    }

    /// Waits for the disks if `source`, which has been moved or copied to `to`, has thereby left `scratch`.
    #[doc(hidden)]
    pub async fn wait_if_left_scratch(&self, source: &FileStatus, to: &str) -> Result<()> {
        if source.pack_key.is_scratch() { self.wait_unless_scratch(to).await } else { Ok(()) }
    }

    async fn wait_unless_scratch(&self, path: &str) -> Result<()> {
        let waited = match self.stat(path).await {
            Ok(status) if status.pack_key.is_scratch() => Ok(()),
            Ok(_) => self.wait_until_on_disk(path).await,
            Err(error) => Err(error),
        };
        match waited {
            // Another client has moved or deleted it since, or the master is too old to report progress.
            Err(ClientError::Master(MasterError::NotFound(_) | MasterError::Protocol(_))) => Ok(()),
            waited => waited,
        }
    }

    /// Sends a request that renames files, and waits until what it takes out of `scratch` is on disk.
    #[doc(hidden)]
    pub fn change_names(&self, request: MasterRequest) -> Boxed<'_, MasterReply> {
        let moves = match &request {
            MasterRequest::Rename { from, to, .. } | MasterRequest::Move { from, to, .. } => {
                vec![(from.clone(), to.clone())]
            }
            MasterRequest::Exchange { first, second } => {
                vec![(first.clone(), second.clone()), (second.clone(), first.clone())]
            }
            _ => Vec::new(),
        };
        // A class that is set on the source itself moves with it, so only its directory's class matters. The
        // change does not affect that, so it need not wait for the answer.
        let targets_to_await = async move {
            let mut targets = Vec::new();
            for (from, to) in moves.into_iter().filter(|(from, to)| parent(from) != parent(to)) {
                if self.stat(parent(&from)).await.ok().is_none_or(|status| status.pack_key.is_scratch()) {
                    targets.push(to);
                }
            }
            targets
        };
        Box::pin(async move {
            let (reply, targets) = tokio::join!(self.master(request), targets_to_await);
            let reply = reply?;
            for target in targets {
                self.wait_unless_scratch(&target).await?;
            }
            Ok(reply)
        })
    }
}

fn parent(path: &str) -> &str {
    path.rsplit_once('/').map(|(parent, _)| parent).filter(|parent| !parent.is_empty()).unwrap_or("/")
}
