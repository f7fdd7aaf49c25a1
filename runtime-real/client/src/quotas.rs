//! Directory usage, quotas and available space.

use cairn_core_types::id::FileId;
use cairn_core_types::message::{
    FileSystemStatus, MasterReply, MasterRequest, QuotaLimits, QuotaStatus, Usage,
};

use super::{Cluster, Result};

impl Cluster {
    /// Returns the totals of a directory tree or a file in one request. Requires read and search permission
    /// on the directory only.
    ///
    /// # Errors
    /// Fails with [`Reason::UsageUnknown`](crate::Reason::UsageUnknown) if the master has not counted the
    /// tree, and with [`MasterError::Protocol`](crate::MasterError::Protocol) if it is of an earlier release.
    /// List the tree in these cases.
    pub async fn usage(&self, path: impl Into<String>) -> Result<Usage> {
        match self.master(MasterRequest::Usage { path: path.into() }).await? {
            MasterReply::Usage(usage) => Ok(usage),
            other => unreachable!("unexpected response to Usage: {other:?}"),
        }
    }

    /// Sets the limits of a directory, which may be below its usage. A limit that is `None` keeps its value
    /// with `merge`, and is otherwise removed. Requires root.
    ///
    /// A change that would exceed a limit fails at once with
    /// [`Reason::QuotaExceeded`](crate::Reason::QuotaExceeded).
    pub async fn set_quota(&self, path: impl Into<String>, limits: QuotaLimits, merge: bool) -> Result<()> {
        self.execute(MasterRequest::SetQuota { path: path.into(), limits, merge }).await
    }

    /// Removes all limits of a directory. Requires root.
    pub async fn clear_quota(&self, path: impl Into<String>) -> Result<()> {
        self.set_quota(path, QuotaLimits::default(), false).await
    }

    /// Lists the quotas of all directories that this user may read.
    pub async fn quotas(&self) -> Result<Vec<QuotaStatus>> {
        self.list_quotas(None).await
    }

    /// Lists the quotas that apply at a path, innermost first. The path need not exist.
    pub async fn quotas_at(&self, path: impl Into<String>) -> Result<Vec<QuotaStatus>> {
        self.list_quotas(Some(path.into())).await
    }

    async fn list_quotas(&self, path: Option<String>) -> Result<Vec<QuotaStatus>> {
        let mut all = Vec::new();
        let mut after = None;
        loop {
            match self.master(MasterRequest::ListQuotas { path: path.clone(), after }).await? {
                MasterReply::Quotas { quotas, next } => {
                    all.extend(quotas);
                    after = next;
                }
                other => unreachable!("unexpected response to ListQuotas: {other:?}"),
            }
            if after.is_none() {
                return Ok(all);
            }
        }
    }

    /// Returns the tightest limits and the available space at a path.
    pub async fn file_system(&self, path: impl Into<String>) -> Result<FileSystemStatus> {
        self.stat_file_system(self.stat(path).await?.node).await
    }

    /// Like [`Cluster::file_system`], for a [`FileStatus::node`](crate::FileStatus::node).
    pub async fn stat_file_system(&self, file: FileId) -> Result<FileSystemStatus> {
        match self.master(MasterRequest::StatFileSystem { file }).await? {
            MasterReply::FileSystem(status) => Ok(status),
            other => unreachable!("unexpected response to StatFileSystem: {other:?}"),
        }
    }
}
