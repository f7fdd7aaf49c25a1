//! Waits for data that has left the storage class `scratch`.

use std::time::Duration;

use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::message::{FileStatus, MasterReply, MasterRequest};
use tokio::time::{Instant, sleep};

use super::{Boxed, Cluster, Result};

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

    /// Sends a request that gives files new names, and waits until what it takes out of `scratch` is on disk.
    #[doc(hidden)]
    pub fn change_names(&self, request: MasterRequest) -> Boxed<'_, MasterReply> {
        let stat = |path: &String| MasterRequest::Stat { path: path.clone() };
        let moves = match &request {
            MasterRequest::Rename { from, to, .. } | MasterRequest::Move { from, to, .. } => {
                vec![(stat(from), to.clone())]
            }
            MasterRequest::Link { file, to } => vec![(MasterRequest::StatFile { file: *file }, to.clone())],
            MasterRequest::Exchange { first, second } => {
                vec![(stat(first), second.clone()), (stat(second), first.clone())]
            }
            _ => Vec::new(),
        };
        Box::pin(async move {
            // The sources' classes are requested just ahead of the change, which does not wait for them.
            let source = |index: usize| {
                let stat = moves.get(index).map(|(stat, _)| stat.clone());
                async move { self.file_status(stat?).await.ok() }
            };
            let (first, second, reply) = tokio::join!(biased; source(0), source(1), self.master(request));
            let reply = reply?;
            for (source, (_, to)) in [first, second].into_iter().zip(&moves) {
                match source {
                    Some(source) => self.wait_if_left_scratch(&source, to).await?,
                    // The change has overtaken the other request.
                    None => self.wait_unless_scratch(to).await?,
                }
            }
            Ok(reply)
        })
    }
}
