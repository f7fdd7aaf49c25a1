//! Decides which permission checks the master may leave to the kernel.
//!
//! In a shared mount the kernel checks every call, with the capabilities, ID mappings and bind mounts that
//! the master cannot see. If the mount has root's identity, its requests therefore carry
//! [`Privilege::Access`]. But the kernel decides from cached attributes, and checks ownership without
//! refreshing them at all. So the mount confirms its decisions, here and in [`rights`](super::rights).

use cairn_client::Cluster;
use cairn_core_types::access::Privilege;

use super::FileSystem;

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
        self.is_shared() && self.acts_as_root && self.masters.support_containers()
    }
}
