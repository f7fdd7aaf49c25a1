//! The ACLs of the inodes that the kernel knows. The kernel and `ls -l` ask for them constantly.

use alloc::sync::Arc;

use cairn_core_types::access::acl::Acl;
use cairn_core_types::message::{FileStatus, NodeAcls};

use super::Nodes;

fn acls_in(status: &FileStatus) -> Option<NodeAcls> {
    (status.acl.is_some() || status.default_acl.is_some()).then(|| status.acls())
}

impl Nodes {
    /// Records the ACLs of a current status. Returns whether the kernel may have cached others.
    pub fn record_acls(&mut self, number: u64, status: &FileStatus) -> bool {
        let Some(node) = self.nodes.get(&number) else { return self.is_incomplete };
        let acls = acls_in(status);
        if node.acls.as_deref() != acls.as_ref() {
            self.store_acls(number, acls);
            self.on_acl_changed(number);
        }
        self.permission_change(number).is_acl_unreported
    }

    /// Records the ACLs of an inode that the kernel has just got for the first time.
    pub fn record_first_acls(&mut self, number: u64, status: &FileStatus) {
        if let Some(acls) = acls_in(status)
            && self.nodes.get(&number).is_some_and(|node| node.acls.is_none())
        {
            self.store_acls(number, Some(acls));
        }
    }

    /// Files that were found together mostly have inherited the same ACLs, and then share one copy.
    fn store_acls(&mut self, number: u64, acls: Option<NodeAcls>) {
        if let Some(acls) = &acls
            && self.last_acls.as_deref() != Some(acls)
        {
            self.last_acls = Some(Arc::new(acls.clone()));
        }
        if let Some(node) = self.nodes.get_mut(&number) {
            node.acls = acls.and(self.last_acls.clone());
        }
    }

    /// Returns an inode's ACLs for the kernel to cache, if they are recorded. `mode` may include a deferred
    /// `chmod`, which changes the mask.
    pub fn acls_for_kernel(&mut self, number: u64, mode: u16) -> Option<NodeAcls> {
        // A request for attributes that is in flight may find other ACLs, and the kernel would keep these.
        self.on_invalidation(number);
        let acls = self.nodes.get(&number)?.acls.as_deref()?.clone();
        Some(NodeAcls { access: Acl::new(mode, acls.access.extended), ..acls })
    }
}
