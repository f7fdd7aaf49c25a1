//! Decides which permission checks the master may leave to the kernel.
//!
//! In a shared mount the kernel checks every call, with the capabilities, ID mappings and bind mounts that the master cannot see. If the
//! mount has root's identity, its requests therefore carry [`Privilege::Access`]. But the kernel decides from cached attributes, and
//! checks ownership without refreshing them at all. So the master still checks ownership, unless the kernel has evidently granted more
//! than the caller's ids would, and has done so on the basis of the file's current permissions.

use cairn_client::{Cluster, FileStatus};
use cairn_core_mount::SeenAttributes;
use cairn_core_types::access::Privilege;
use cairn_core_types::access::acl::{SET_GROUP_ID, STICKY};
use fuser::asynchronous::{RequestContext, Result, SetAttr};
use fuser::{Errno, INodeNo, TimeOrNow};

use super::FileSystem;
use super::names::EntryName;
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
        let (is_former_owner, is_unreported) = {
            let nodes = locked(&self.nodes);
            (nodes.former_owner(number.0) == Some(caller.uid), nodes.has_unreported_owner(number.0))
        };
        match (is_former_owner, is_unreported) {
            (false, false) => Ok(cluster.with_identity(Privilege::Ownership.grant(cluster.identity()))),
            (false, true) => self.decide_again(number).await,
            (true, true) => Ok(cluster),
            // The kernel may have authorized this call before it learned of the new owner, but no later one.
            (true, false) => {
                locked(&self.nodes).forget_former_owner(number.0);
                self.decide_again(number).await
            }
        }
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
