//! Notices settings that have been separated from their bucket. Settings are found by the number of the
//! bucket's directory, which a mirror or a copy does not keep, but both keep extended attributes:
//!
//! - A directory whose policy has a Deny is marked. Without that policy, the bucket is not served.
//! - A settings file is labeled with its cluster. In another one, its number is that of some other directory.
//!
//! Gateways of earlier releases write neither, so a sweep adds the marks, and the next change the label.

use cairn_client::{ClientError, FileId, FileStatus, MasterError, Reason};
use serde::{Deserialize, Serialize};

use super::Buckets;
use super::storage::{Documents, Stored, directory_of};
use crate::access::policy::Policy;
use crate::errors::{if_exists, is_transient};
use crate::ids;

const MARK_XATTR: &str = "trusted.cairn.s3-policy";
const LABEL_XATTR: &str = "trusted.cairn.s3-cluster";

/// Says that a directory has a policy with a Deny, and where that was set.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Mark {
    cluster: u64,
    directory: u64,
    policy_hash: String,
    set_ms: u64,
}

/// Where a settings file was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Label {
    Absent,
    ThisCluster,
    OtherCluster,
}

/// What is being done to a bucket's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The policy is set or deleted, which replaces one that is missing.
    Policy,
    /// They are only read. A file of an earlier release stays exactly as it is.
    Read,
    Other,
}

fn policy_hash(documents: &Documents) -> Option<String> {
    documents.policy.as_ref().map(|policy| ids::hash(policy.text.as_bytes()))
}

fn has_deny(documents: &Documents) -> bool {
    let policy = documents.policy.as_ref();
    policy.is_some_and(|policy| Policy::parse(&policy.text, &policy.bucket).is_ok_and(|it| it.has_deny()))
}

impl Mark {
    fn is_of(&self, cluster: u64, directory: FileId) -> bool {
        (self.cluster, self.directory) == (cluster, directory.0)
    }

    /// Whether these settings of the marked directory take the place of the policy that was marked.
    pub(super) fn is_met_by(
        &self,
        (cluster, directory): (u64, FileId),
        file: &FileStatus,
        documents: &Documents,
    ) -> bool {
        // The mark's own file is authoritative, because a gateway may have changed it and not the mark.
        self.is_of(cluster, directory)
            || policy_hash(documents)
                .is_some_and(|hash| hash == self.policy_hash || file.modified.0 >= self.set_ms)
    }
}

impl Buckets {
    pub(crate) async fn cluster_id(&self) -> cairn_client::Result<u64> {
        let fetch = async || Box::pin(self.cluster.status()).await.map(|status| status.cluster.0);
        self.cluster_id.get_or_try_init(fetch).await.copied()
    }

    async fn xattr(&self, file: FileId, name: &str) -> cairn_client::Result<Option<Vec<u8>>> {
        let xattrs = match self.cluster.xattrs(file).await {
            // The master is too old to have any.
            Err(ClientError::Master(MasterError::Protocol(_))) => Vec::new(),
            xattrs => xattrs?,
        };
        Ok(xattrs.into_iter().find(|xattr| xattr.name == name).map(|xattr| xattr.value))
    }

    /// Fails only if a retry can help. The settings themselves are stored and apply in any case.
    async fn set_xattr(&self, file: FileId, name: &str, value: Option<Vec<u8>>) -> cairn_client::Result<()> {
        match if_exists(self.cluster.set_xattr(file, name, value).await) {
            Err(error) if is_transient(&error) => return Err(error),
            // A standby has the attributes of its source.
            Err(error) if error.reason() != Some(Reason::ReadOnlySnapshot) => {
                tracing::warn!("S3: cannot set {name} on {file}, which guards bucket settings: {error}");
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) async fn mark_of(&self, directory: FileId) -> cairn_client::Result<Option<Mark>> {
        let value = if_exists(self.xattr(directory, MARK_XATTR).await)?.flatten();
        Ok(value.map(|value| serde_json::from_slice(&value).unwrap_or_default()))
    }

    pub(super) async fn label_of(&self, file: &FileStatus) -> cairn_client::Result<Label> {
        Ok(match self.xattr(file.node, LABEL_XATTR).await? {
            None => Label::Absent,
            Some(value) if value == self.cluster_id().await?.to_string().as_bytes() => Label::ThisCluster,
            Some(_) => Label::OtherCluster,
        })
    }

    /// Brings the label and the mark up to date with a bucket's settings.
    pub(super) async fn mark(
        &self,
        directory: FileId,
        stored: &Stored,
        purpose: Purpose,
    ) -> cairn_client::Result<()> {
        let Some((file, label)) = stored.own_file() else { return Ok(()) };
        let cluster = self.cluster_id().await?;
        if label == Label::Absent && purpose != Purpose::Read {
            self.set_xattr(file.node, LABEL_XATTR, Some(cluster.to_string().into_bytes())).await?;
        }
        let hash = policy_hash(&stored.documents).filter(|_| has_deny(&stored.documents));
        let is_outdated = match &stored.mark {
            // It stays while the policy is not changed here, so that its origin is served after a failback.
            Some(mark) if !mark.is_of(cluster, directory) => purpose == Purpose::Policy,
            mark => mark.as_ref().map(|mark| &mark.policy_hash) != hash.as_ref(),
        };
        if !is_outdated {
            return Ok(());
        }
        let set_ms = file.modified.0;
        let mark = hash.map(|policy_hash| Mark { cluster, directory: directory.0, policy_hash, set_ms });
        let value = mark.map(|mark| serde_json::to_vec(&mark).unwrap_or_default());
        self.set_xattr(directory, MARK_XATTR, value).await
    }

    /// Marks the settings that an earlier release, or a gateway that crashed, has left unmarked.
    pub(crate) async fn mark_all(&self) -> cairn_client::Result<()> {
        for file in self.files().await?.iter().filter(|file| !file.path.contains('.')) {
            let Some(directory) = directory_of(&file.path) else { continue };
            // One bucket's unreadable settings must not leave the others unmarked.
            if let Ok(stored) = self.read(directory).await {
                self.mark(directory, &stored, Purpose::Read).await?;
            }
        }
        Ok(())
    }
}
