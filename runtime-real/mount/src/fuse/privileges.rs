//! Decides which permission checks the master may leave to the kernel.
//!
//! In a shared mount the kernel checks every call, with the capabilities, ID mappings and bind mounts that the master cannot see. If the
//! mount has root's identity, its requests therefore carry [`Privilege::Access`]. But the kernel decides from cached attributes, and
//! checks ownership without refreshing them at all. So the mount confirms its decisions, here and in [`rights`](super::rights).

use cairn_client::{Cluster, FileStatus};
use cairn_core_types::access::Privilege;
use cairn_core_types::access::acl::STICKY;
use fuser::asynchronous::{RequestContext, Result};
use fuser::{Errno, INodeNo};

use super::FileSystem;
use super::names::EntryName;
use crate::locked;

pub(super) fn is_privileged(cluster: &Cluster) -> bool {
    Privilege::of(&cluster.identity().groups).is_some()
}

/// Returns a handle for which the master makes all checks.
pub(super) fn unprivileged(cluster: &Cluster) -> Cluster {
    let mut identity = cluster.identity();
    identity.groups.truncate(Privilege::real_groups(&identity.groups).len());
    cluster.with_identity(identity)
}

impl FileSystem {
    /// Returns whether requests may carry a privilege.
    pub(super) fn trusts_kernel(&self) -> bool {
        self.is_shared() && self.acts_as_root() && self.masters.support_containers()
    }

    /// Accepts an access that the kernel has allowed although the caller's ids do not, provided that the kernel knew this status.
    pub(super) async fn confirm_access(&self, status: &FileStatus) -> Result<()> {
        self.record_status(status.node.0, status).await;
        if !locked(&self.nodes).has_unreported_permissions(status.node.0) {
            return Ok(());
        }
        self.decide_again(INodeNo(status.node.0)).await
    }

    /// Makes sure that the kernel has applied the sticky bit to the file that has this name now.
    pub(super) async fn confirm_removal(&self, context: &RequestContext, name: EntryName<'_>) -> Result<()> {
        let is_sticky = self.known(name.parent.0).is_some_and(|parent| parent.mode & STICKY != 0);
        if !is_sticky || context.uid() == Some(0) || !is_privileged(&self.cluster(context).await) {
            return Ok(());
        }
        let cached = locked(&self.nodes).at(name.parent.0, name.name);
        let status = match self.stat_entry(context, name).await {
            Err(Errno::ENOENT) => return Ok(()),
            found => found?,
        };
        if cached != Some(status.node.0) {
            return Err(Errno::ESTALE);
        }
        self.record_status(status.node.0, &status).await;
        if !locked(&self.nodes).has_unreported_owner(status.node.0) {
            return Ok(());
        }
        self.decide_again(INodeNo(status.node.0)).await
    }

    /// Rejects a call that the kernel may have authorized with outdated permissions. It repeats a call by path after `ESTALE`.
    async fn decide_again<T>(&self, number: INodeNo) -> Result<T> {
        self.notify(Box::new(move |notifier| notifier.inval_inode(number, -1, 0))).await;
        Err(Errno::ESTALE)
    }
}
