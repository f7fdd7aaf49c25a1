//! The standbys that mirrors maintain.

use std::collections::BTreeSet;

use cairn_core_types::error::MasterError;
use cairn_core_types::levels;
use cairn_core_types::message::{MasterReply, MasterRequest, StandbyAction, StandbyStatus};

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

    /// Makes the published state of a standby writable, and discards an unfinished cycle. It does not contact
    /// the source. Requires root.
    ///
    /// # Errors
    /// Fails with [`MasterError::InvalidArgument`] if the standby's first copy is unfinished, or it has lost
    /// data. See [`force_promote`](Self::force_promote).
    pub async fn promote(&self, path: impl Into<String>) -> Result<()> {
        let path: String = path.into();
        if self.feature_level().await? >= levels::STANDBY_REPAIR {
            let request = MasterRequest::Standby { path, action: StandbyAction::PromoteIfComplete };
            return self.standby_request(request).await.map(drop);
        }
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

    /// Like [`promote`](Self::promote), but also for a standby that has [lost files](Self::lost_files), or
    /// whose first copy is unfinished, which leaves the directory empty.
    pub async fn force_promote(&self, path: impl Into<String>) -> Result<()> {
        let request = MasterRequest::Standby { path: path.into(), action: StandbyAction::Promote };
        self.standby_request(request).await.map(drop)
    }

    /// Returns up to `limit` names at or below `path` whose files have data without a readable replica. Each
    /// is relative to `path`: empty, or beginning with `/`. Requires root.
    pub async fn lost_files(&self, path: impl Into<String>, limit: usize) -> Result<Vec<String>> {
        self.require_level(levels::STANDBY_REPAIR, "listing lost files").await?;
        let path = path.into();
        let mut all = Vec::new();
        let mut remaining = Some(None);
        while let Some(after) = remaining.filter(|_| all.len() < limit) {
            match self.master(MasterRequest::ListLostFiles { path: path.clone(), after }).await? {
                MasterReply::LostFiles { paths, next } => {
                    all.extend(paths);
                    remaining = next.map(Some);
                }
                other => unreachable!("unexpected response to a listing of lost files: {other:?}"),
            }
        }
        all.truncate(limit);
        Ok(all)
    }

    /// Returns the paths strictly below `directory` that have a setting of their own, each with the name of
    /// the setting. Requires root.
    #[doc(hidden)]
    pub async fn settings_below(&self, directory: &str) -> Result<BTreeSet<(String, &'static str)>> {
        let paths: [Vec<String>; 4] = if self.feature_level().await? >= levels::STANDBY_REPAIR {
            match self.master(MasterRequest::ListSettings { path: directory.into() }).await? {
                MasterReply::SettingPaths { quotas, classes, schedules, feeds } => {
                    [quotas, classes, schedules, feeds]
                }
                other => unreachable!("unexpected response to a listing of settings: {other:?}"),
            }
        } else {
            [
                self.quotas().await?.into_iter().map(|quota| quota.path).collect(),
                self.classes().await?.into_iter().map(|class| class.from).collect(),
                self.snapshots(None).await?.1.into_iter().map(|schedule| schedule.path).collect(),
                self.feeds().await?.into_iter().map(|feed| feed.path).collect(),
            ]
        };
        let named = paths.into_iter().zip(["quota", "storage class", "snapshot schedule", "change feed"]);
        let all = named.flat_map(|(paths, kind)| paths.into_iter().map(move |path| (path, kind)));
        let prefix = format!("{directory}/");
        Ok(all.filter(|(path, _)| path.starts_with(&prefix)).collect())
    }

    async fn standby_request(&self, request: MasterRequest) -> Result<Vec<StandbyStatus>> {
        self.require_level(levels::MIRRORING, "mirroring").await?;
        match self.master(request).await? {
            MasterReply::Standbys { standbys, .. } => Ok(standbys),
            other => unreachable!("unexpected response to a request about standbys: {other:?}"),
        }
    }
}
