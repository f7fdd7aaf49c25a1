//! Removes what deleted volumes and interrupted calls leave behind.

use std::convert::Infallible;
use std::time::Duration;

use cairn_client::{ClientError, MasterError, Reason};

use super::Controller;
use super::layout::VolumeId;
use super::volumes::VolumeState;
use crate::grpc::{RpcResult, if_exists, to_status};

const SWEEP_INTERVAL: Duration = Duration::from_secs(600);

impl Controller {
    /// Permanently deletes a directory that holds no user's data. Does nothing if it has snapshots, or
    /// without `recursive` if it has entries: the master checks both in the same step.
    pub(super) async fn purge(&self, path: &str, recursive: bool) -> RpcResult<()> {
        match self.cluster.delete(path, recursive).await {
            Ok(entry) => self.cluster.purge_trash(&[entry]).await.map_err(to_status),
            Err(ClientError::Master(MasterError::NotFound(_) | MasterError::NotEmpty(_))) => Ok(()),
            Err(ClientError::Master(error)) if error.reason() == Some(Reason::HasSnapshots) => Ok(()),
            Err(error) => Err(to_status(error)),
        }
    }

    /// Removes the directory of a deleted volume, once it has no snapshots.
    pub(super) async fn remove_if_unused(&self, id: &VolumeId) -> RpcResult<()> {
        match self.find(id).await? {
            VolumeState::Deleted => self.purge(&self.layout.directory(id), false).await,
            _ => Ok(()),
        }
    }

    /// Removes the abandoned attempts to build one volume, which the caller has locked, or all volumes.
    pub(super) async fn remove_unfinished(&self, only: Option<&VolumeId>) -> RpcResult<()> {
        let unfinished = &self.layout.unfinished;
        for entry in if_exists(self.cluster.list(unfinished).all().await)?.unwrap_or_default() {
            let Some(id) = entry.path.split_once('@').and_then(|(id, _)| VolumeId::parse(id)) else {
                continue;
            };
            // An attempt that was listed and is not running now has ended for good.
            if only.map_or_else(|| self.pending.shared(id.key()).is_ok(), |only| *only == id) {
                self.purge(&format!("{unfinished}/{}", entry.path), true).await?;
            }
        }
        Ok(())
    }

    /// Covers the calls that nobody repeats, and snapshots that end without a call.
    pub(super) async fn sweep_periodically(&self) -> Infallible {
        loop {
            if let Err(status) = self.sweep().await {
                tracing::warn!(error = ?status.message(), "cannot remove leftovers; trying again later");
            }
            tokio::time::sleep(SWEEP_INTERVAL).await;
        }
    }

    async fn sweep(&self) -> RpcResult<()> {
        self.remove_unfinished(None).await?;
        let entries = if_exists(self.cluster.list(&self.layout.root).all().await)?.unwrap_or_default();
        let empty = entries.iter().filter(|entry| entry.directory && entry.length == 0);
        for id in empty.filter_map(|entry| VolumeId::parse(&entry.path)).collect::<Vec<_>>() {
            self.remove_if_unused(&id).await?;
        }
        Ok(())
    }
}
