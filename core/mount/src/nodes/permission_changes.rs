//! Tracks where the kernel may have authorized a call with permissions that another host has changed since.

use cairn_core_types::access::acl::SET_ID;

use super::{Nodes, SeenAttributes};

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PermissionChange {
    /// The mount has seen another mode, owner, group or ACL than it last reported to the kernel.
    is_unreported: bool,
    /// The kernel may have another owner or group than the mount has seen.
    is_owner_unreported: bool,
    /// The kernel may have cached other ACLs than the mount has seen.
    pub(super) is_acl_unreported: bool,
    /// A call that the kernel authorized for this uid may still be in flight when the new owner is reported.
    former_owner: Option<u32>,
}

impl PermissionChange {
    /// For an inode that an earlier process has given to the kernel.
    pub(super) const UNKNOWN: PermissionChange = PermissionChange {
        is_unreported: true,
        is_owner_unreported: true,
        is_acl_unreported: true,
        former_owner: None,
    };

    pub(super) fn observe(&mut self, before: &SeenAttributes, after: &SeenAttributes) {
        // Writes clear a file's set-ID bits, also in the middle of an overlay's copy-up. That ends no right
        // to the file.
        let cleared = if after.directory { 0 } else { SET_ID & !after.mode };
        let permissions = |known: &SeenAttributes| (known.mode & !cleared, known.owner, known.has_acl);
        self.is_unreported |= permissions(before) != permissions(after);
        self.is_owner_unreported |= before.owner != after.owner;
        if before.owner.0 != after.owner.0 {
            self.former_owner = Some(before.owner.0);
        }
    }

    fn mark_reported(&mut self) {
        *self = PermissionChange { former_owner: self.former_owner, ..PermissionChange::default() };
    }
}

impl Nodes {
    pub(super) fn permission_change(&self, number: u64) -> PermissionChange {
        self.nodes.get(&number).map(|node| node.permission_change).unwrap_or_default()
    }

    fn update_permission_change(&mut self, number: u64, update: impl FnOnce(&mut PermissionChange)) {
        self.nodes.entry(number).and_modify(|node| update(&mut node.permission_change));
    }

    /// Returns whether the kernel has yet to learn of a change of a file's permissions.
    pub fn has_unreported_permissions(&self, number: u64) -> bool {
        self.permission_change(number).is_unreported
    }

    /// Returns whether the kernel has yet to learn of a change of a file's owner or group.
    pub fn has_unreported_owner(&self, number: u64) -> bool {
        self.permission_change(number).is_owner_unreported
    }

    /// Returns the uid from which another host has taken the file.
    pub fn former_owner(&self, number: u64) -> Option<u32> {
        self.permission_change(number).former_owner
    }

    /// Records a change of the entries of a file's ACL, which its attributes do not show.
    pub(super) fn on_acl_changed(&mut self, number: u64) {
        self.update_permission_change(number, |change| {
            change.is_unreported = true;
            change.is_acl_unreported = true;
        });
    }

    /// Records that the kernel is taking over a file's attributes, and has dropped its ACLs.
    pub fn on_attributes_reported(&mut self, number: u64) {
        self.update_permission_change(number, PermissionChange::mark_reported);
    }

    /// Records the mode and owner of a deferred change, which must not revert when the write path has sent
    /// it.
    pub fn on_permissions_deferred(&mut self, number: u64, shown: &SeenAttributes) {
        if let Some(node) = self.nodes.get_mut(&number) {
            node.known.mode = shown.mode;
            node.known.owner = shown.owner;
        }
    }

    /// Called during a change of attributes. The kernel locks the inode meanwhile, so no other change is in
    /// flight.
    pub fn forget_former_owner(&mut self, number: u64) {
        self.update_permission_change(number, |change| change.former_owner = None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ROOT;
    use cairn_core_types::message::FileStatus;

    #[test]
    fn former_owner_outlasts_the_report_of_the_new_one() {
        let owned_by = |uid| SeenAttributes::of(&FileStatus::default(), (uid, 0));
        let mut nodes = Nodes::new("/", owned_by(0));
        let state = |nodes: &Nodes| (nodes.has_unreported_permissions(7), nodes.former_owner(7));
        nodes.found(7, ROOT, "file", owned_by(1));
        nodes.seen(7, owned_by(1));
        assert_eq!(state(&nodes), (false, None));
        nodes.seen(7, owned_by(2));
        assert_eq!(state(&nodes), (true, Some(1)));
        nodes.on_attributes_reported(7);
        assert_eq!(state(&nodes), (false, Some(1)));
        nodes.found(7, ROOT, "file", owned_by(3));
        nodes.on_attributes_reported(7);
        assert_eq!(state(&nodes), (false, Some(2)));
        nodes.forget_former_owner(7);
        assert_eq!(state(&nodes), (false, None));
        nodes.on_acl_changed(7);
        assert_eq!((nodes.has_unreported_permissions(7), nodes.has_unreported_owner(7)), (true, false));
    }

    #[test]
    fn cleared_set_id_bit_of_a_file_needs_no_report() {
        let is_unreported = |directory, modes: [u16; 2]| {
            let [before, after] = modes.map(|mode| {
                SeenAttributes::of(&FileStatus { directory, mode, ..FileStatus::default() }, (0, 0))
            });
            let mut change = PermissionChange::default();
            change.observe(&before, &after);
            change.is_unreported
        };
        assert!(!is_unreported(false, [0o6755, 0o755]));
        assert!(is_unreported(false, [0o755, 0o4755]));
        assert!(is_unreported(false, [0o6755, 0o750]));
        assert!(is_unreported(true, [0o2755, 0o755]));
    }

    #[test]
    fn owner_of_an_inherited_inode_counts_as_unreported() {
        let seen = SeenAttributes::of(&FileStatus::default(), (1, 0));
        let [mut first, mut second] = [(); 2].map(|()| Nodes::new("/", seen));
        first.found(7, ROOT, "file", seen);
        second.restore(first.save());
        second.mark_incomplete();
        second.seen(8, seen);
        assert_eq!([7, 8].map(|number| second.has_unreported_owner(number)), [true; 2]);
    }
}
