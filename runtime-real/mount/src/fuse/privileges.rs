//! Decides which permission checks the master may leave to the kernel.
//!
//! In a shared mount the kernel checks every call, with the capabilities, ID mappings and bind mounts that the master cannot see. If the
//! mount has root's identity, its requests therefore carry [`Privilege::Access`]. But the kernel decides from cached attributes, and
//! checks ownership without refreshing them at all. So the master still checks ownership, unless the kernel has evidently granted more
//! than the caller's ids would, and has done so on the basis of the file's current permissions.

use cairn_client::{Cluster, FileStatus};
use cairn_core_mount::SeenAttributes;
use cairn_core_types::access::Privilege;
use cairn_core_types::access::acl::SET_GROUP_ID;
use fuser::asynchronous::{RequestContext, Result, SetAttr};
use fuser::{Errno, INodeNo, TimeOrNow};

use super::FileSystem;
use super::requests::caller_of;
use crate::locked;
use crate::process::Credentials;

pub(super) fn is_privileged(cluster: &Cluster) -> bool {
    Privilege::of(&cluster.identity().groups).is_some()
}

/// Returns a handle for which the master makes all checks.
pub(super) fn unprivileged(cluster: &Cluster) -> Cluster {
    let mut identity = cluster.identity();
    identity.groups.truncate(Privilege::real_groups(&identity.groups).len());
    cluster.with_identity(identity)
}

/// Returns whether the kernel has checked that the caller may act as the file's owner. Truncating and touching need only write permission.
fn needs_ownership(changes: &SetAttr) -> bool {
    let is_touch = [changes.atime, changes.mtime] == [Some(TimeOrNow::Now); 2];
    let sets_times = changes.atime.or(changes.mtime).is_some() && changes.size.is_none() && !is_touch;
    sets_times || changes.mode.is_some() || changes.uid.or(changes.gid).is_some()
}

/// Returns whether the master would make these changes as they are for the caller's own identity.
fn is_within_own_rights(caller: &Credentials, known: &SeenAttributes, changes: &SetAttr) -> bool {
    let (owner, group) = known.owner;
    let sets_group_id = changes.mode.is_some_and(|mode| mode.bits() & SET_GROUP_ID != 0);
    caller.uid == owner
        && changes.uid.is_none_or(|uid| uid == owner)
        && changes.gid.is_none_or(|gid| gid == group || caller.is_in_group(gid))
        && (!sets_group_id || caller.is_in_group(changes.gid.unwrap_or(group)))
}

impl FileSystem {
    /// Returns whether requests may carry a privilege.
    pub(super) fn trusts_kernel(&self) -> bool {
        self.is_shared() && self.acts_as_root() && self.masters.support_containers()
    }

    /// Returns the handle with which to make a change of attributes that the kernel has allowed.
    pub(super) async fn cluster_for_changes(
        &self,
        context: &RequestContext,
        number: INodeNo,
        changes: &SetAttr,
    ) -> Result<Cluster> {
        match needs_ownership(changes) {
            true => self.cluster_as_owner(context, number, changes).await,
            false => Ok(self.cluster(context).await),
        }
    }

    /// Returns the handle for a caller that the kernel has allowed to act as a file's owner, and to make `changes`.
    pub(super) async fn cluster_as_owner(
        &self,
        context: &RequestContext,
        number: INodeNo,
        changes: &SetAttr,
    ) -> Result<Cluster> {
        let cluster = self.cluster(context).await;
        let Some(caller) = is_privileged(&cluster).then(|| caller_of(context)).flatten() else {
            return Ok(cluster);
        };
        if self.known(number.0).is_none_or(|known| is_within_own_rights(&caller, &known, changes)) {
            return Ok(cluster);
        }
        self.settle_attributes(context, number).await?;
        self.fetch_attributes(context, number, None).await?;
        if locked(&self.nodes).former_owner(number.0) == Some(caller.uid) {
            return Ok(cluster);
        }
        self.require_reported_permissions(number).await?;
        Ok(cluster.with_identity(Privilege::Ownership.grant(cluster.identity())))
    }

    /// Accepts an access that the kernel has allowed although the caller's ids do not, provided that the kernel knew this status.
    pub(super) async fn confirm_access(&self, status: &FileStatus) -> Result<()> {
        self.record_status(status.node.0, status).await;
        self.require_reported_permissions(INodeNo(status.node.0)).await
    }

    /// Makes the kernel decide again if it has used outdated permissions. It repeats a call by path after `ESTALE`.
    async fn require_reported_permissions(&self, number: INodeNo) -> Result<()> {
        if !locked(&self.nodes).has_unreported_permissions(number.0) {
            return Ok(());
        }
        self.notify(Box::new(move |notifier| notifier.inval_inode(number, -1, 0))).await;
        Err(Errno::ESTALE)
    }
}
