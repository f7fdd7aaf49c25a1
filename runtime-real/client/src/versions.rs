//! The versions of an S3 bucket's keys, and their locks.

use cairn_core_types::message::{VersionChange, VersionId, VersionOutcome, VersioningAction};

use crate::{ClientError, Cluster, FileStatus, MasterError, MasterReply, MasterRequest, Result, Usage};

impl Cluster {
    /// Changes the versioning of the bucket whose directory is `path`, and returns that directory's status.
    /// Requires root.
    pub async fn set_versioning(
        &self,
        path: impl Into<String>,
        action: VersioningAction,
    ) -> Result<FileStatus> {
        self.file_status(MasterRequest::SetVersioning { path: path.into(), action }).await
    }

    /// Applies up to 1,000 changes to the keys of a versioned bucket, in order. Each succeeds or fails
    /// separately.
    pub async fn change_versions(
        &self,
        bucket: impl Into<String>,
        changes: Vec<VersionChange>,
    ) -> Result<Vec<VersionOutcome>> {
        match self.master(MasterRequest::ChangeVersions { path: bucket.into(), changes }).await? {
            MasterReply::VersionsChanged { outcomes } => Ok(outcomes),
            other => unreachable!("unexpected response to ChangeVersions: {other:?}"),
        }
    }

    /// Returns the status of a version or delete marker, or with `None` that of the key's newest. Requires
    /// root.
    pub async fn stat_version(
        &self,
        bucket: impl Into<String>,
        key: impl Into<String>,
        version: Option<VersionId>,
    ) -> Result<FileStatus> {
        self.file_status(MasterRequest::StatVersion { path: bucket.into(), key: key.into(), version }).await
    }

    /// Returns the totals of the noncurrent versions and delete markers in the buckets at or below `path`.
    /// They are part of [`Cluster::usage`].
    pub async fn history_usage(&self, path: impl Into<String>) -> Result<Usage> {
        match self.master(MasterRequest::HistoryUsage { path: path.into() }).await {
            Ok(MasterReply::Usage(usage)) => Ok(usage),
            Ok(other) => unreachable!("unexpected response to HistoryUsage: {other:?}"),
            // A master that does not know the request has no versions.
            Err(ClientError::Master(MasterError::Protocol(_))) => Ok(Usage::default()),
            Err(error) => Err(error),
        }
    }
}
