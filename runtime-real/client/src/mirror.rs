//! Mirroring between two clusters, and the standbys that it maintains.

use cairn_core_client::mirror::{CycleReport, Endpoint, MirrorError, MirrorOptions, run_cycle};
use cairn_core_types::error::MasterError;
use cairn_core_types::levels;
use cairn_core_types::message::{MasterReply, MasterRequest, MirrorProgress, StandbyAction, StandbyStatus};

use super::{Cluster, Result};

impl Cluster {
    /// Lists the standbys of this cluster. Requires root.
    pub async fn standbys(&self) -> Result<Vec<StandbyStatus>> {
        self.standby_request(MasterRequest::ListStandbys).await
    }

    /// Makes a directory a read-only standby that publishes its present state. Requires root.
    pub async fn demote(&self, path: impl Into<String>) -> Result<()> {
        let request = MasterRequest::Standby { path: path.into(), action: StandbyAction::Demote };
        self.standby_request(request).await.map(drop)
    }

    /// Makes the published state of a standby writable, and discards an unfinished cycle. It does not contact the
    /// source. Requires root.
    ///
    /// # Errors
    /// Fails with [`MasterError::InvalidArgument`] if the standby's first copy is unfinished. See
    /// [`force_promote`](Self::force_promote).
    pub async fn promote(&self, path: impl Into<String>) -> Result<()> {
        let path: String = path.into();
        let standbys = self.standbys().await?;
        // A directory has several paths, since a path may start with an id.
        let directory = self.stat(path.as_str()).await?.node;
        if standbys.iter().any(|standby| standby.directory == directory && standby.is_in_first_copy()) {
            let text = format!(
                "the first copy into {path} is unfinished, so a promotion would leave it empty; finish the \
                 cycle, or use `cairn mirror promote --force`"
            );
            return Err(MasterError::InvalidArgument(text).into());
        }
        self.force_promote(path).await
    }

    /// Like [`promote`](Self::promote), but also discards an unfinished first copy, which leaves the
    /// directory empty.
    pub async fn force_promote(&self, path: impl Into<String>) -> Result<()> {
        let request = MasterRequest::Standby { path: path.into(), action: StandbyAction::Promote };
        self.standby_request(request).await.map(drop)
    }

    async fn standby_request(&self, request: MasterRequest) -> Result<Vec<StandbyStatus>> {
        self.require_level(levels::MIRRORING, "mirroring").await?;
        match self.master(request).await? {
            MasterReply::Standbys { standbys, .. } => Ok(standbys),
            other => unreachable!("unexpected response to a request about standbys: {other:?}"),
        }
    }
}

/// Keeps a standby equal to snapshots of a source directory. Both clients must be root.
#[derive(Clone, Debug)]
pub struct Mirror {
    source: (Cluster, String),
    target: (Cluster, String),
    options: MirrorOptions,
}

impl Mirror {
    /// Describes a mirror. Each side is a client and the absolute path of a directory.
    ///
    /// # Errors
    /// Fails if a client allows [stale reads](crate::ClusterBuilder::stale), with which a cycle could skip changes.
    pub fn new(source: (&Cluster, &str), target: (&Cluster, &str), options: MirrorOptions) -> Result<Mirror> {
        if source.0.tuning().stale_ms != 0 || target.0.tuning().stale_ms != 0 {
            let text = "a mirror needs clients that do not allow stale reads";
            return Err(MasterError::InvalidArgument(text.into()).into());
        }
        let owned = |(cluster, path): (&Cluster, &str)| (cluster.clone(), path.to_owned());
        Ok(Mirror { source: owned(source), target: owned(target), options })
    }

    /// Brings the standby up to date, and creates it if it is missing. If a cycle was interrupted, this finishes that
    /// one instead; see [`CycleReport::was_resumed`]. The future may be dropped at any point.
    ///
    /// # Errors
    /// After any error, readers see what they saw before, or else the whole new snapshot. See
    /// [`MirrorError::is_retryable`].
    pub async fn run_cycle(
        &self,
        on_progress: impl FnMut(&MirrorProgress),
    ) -> std::result::Result<CycleReport, MirrorError> {
        let source = Endpoint { caller: &self.source.0, path: &self.source.1 };
        let target = Endpoint { caller: &self.target.0, path: &self.target.1 };
        Box::pin(run_cycle(source, target, self.options, on_progress)).await
    }
}
