//! Delegation of existing directories. A directory is delegated with its whole tree, and only if the holder
//! can handle every node in it without the master. The holder gets a full listing, so its view is as complete
//! as that of a directory that it created.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::Steps;
use crate::Catalog;
use crate::files::uploads::check_options;
use crate::names::namespace::Mark;
use crate::names::node::{Kind, Node};
use crate::names::permission::{EXECUTE, READ};
use cairn_core_types::error::MasterError;
use cairn_core_types::id::FileId;
use cairn_core_types::message::{FileStatus, Identity};
use cairn_core_types::path::numbered;

/// A tree is listed in one step and one response. These limits keep that to a few milliseconds, and the
/// listing within the message size.
const MAX_TREE_NAMES: u64 = 10_000;
const MAX_LISTING_BYTES: usize = 2 << 20;

/// An upper bound on the encoded size of the numeric fields of a [`FileStatus`].
const NUMERIC_FIELDS_BYTES: usize = 100;

/// Returns an upper bound on the encoded size of a node's ACLs.
fn acl_bytes(status: &FileStatus) -> usize {
    let acls =
        status.acl.as_deref().into_iter().chain(status.default_acl.iter().flat_map(|acl| &acl.extended));
    acls.flat_map(|acl| acl.named()).map(|(_, name, _)| name.len() + 8).sum()
}

/// Returns the error that declines a delegation. The mount then sends each change in that directory to the
/// master.
pub fn not_delegated() -> MasterError {
    MasterError::InvalidArgument("that directory is not delegated".into())
}

impl Catalog {
    /// Checks that a directory can be delegated. No other delegation is recalled for this.
    pub(super) fn check_tree(&self, plan: Steps<'_>, top: FileId) -> Result<(), MasterError> {
        check_options(plan.options)?;
        self.stat(plan.identity, &numbered(top))?;
        let node = self.namespace.node(top).ok_or_else(not_delegated)?;
        let is_small = node
            .directory()
            .is_some_and(|directory| directory.below.files + directory.below.directories <= MAX_TREE_NAMES);
        let may_delegate = is_small
            // This excludes the root and deleted directories.
            && self.path_of(node.parent).is_some()
            && self.namespace.owns(plan.identity, &node)
            && self.may_hold(plan)
            && self.holder_above(top).is_none()
            && !self.overlaps_revoked(top)
            && !self.has_snapshots_below(top)
            && !self.is_in_working_tree(top)
            && !self.is_versioned(top)
            && !self.namespace.has_mark_below(top, Mark::Bucket)
            && self.list_delegable_tree(plan.identity, top).is_some_and(|below| self.may_delegate_under_rules(plan, top, &below));
        if may_delegate { Ok(()) } else { Err(not_delegated()) }
    }

    /// Lists a tree in the form of [`Delegation::below`](cairn_core_types::message::Delegation::below).
    /// Returns `None` if it cannot be delegated.
    pub(super) fn list_delegable_tree(&self, identity: &Identity, top: FileId) -> Option<Vec<FileStatus>> {
        let mut below = Vec::new();
        let mut pending = VecDeque::from([top]);
        let mut bytes = 0;
        while let Some(directory) = pending.pop_front() {
            if !self.may_list_and_search(identity, directory) {
                return None;
            }
            for (name, id) in self.namespace.named_entries(directory, "") {
                let node = self.namespace.node(id).filter(|node| self.is_plain(identity, id, node))?;
                let status = self.status_for(identity, id, &node, &name);
                bytes += NUMERIC_FIELDS_BYTES
                    + name.len()
                    + status.owner.len()
                    + status.group.len()
                    + status.notes.len()
                    + acl_bytes(&status);
                if bytes > MAX_LISTING_BYTES {
                    return None;
                }
                if status.directory {
                    pending.push_back(id);
                }
                below.push(status);
            }
        }
        Some(below)
    }

    fn may_list_and_search(&self, identity: &Identity, directory: FileId) -> bool {
        let node = self.namespace.existing_node(directory);
        self.namespace.require(identity, &node, READ | EXECUTE, "").is_ok()
    }

    /// Whether the holder has the same permissions on a node as on one that it creates, and every change to
    /// the node goes through the conflict check.
    fn is_plain(&self, identity: &Identity, id: FileId, node: &Node) -> bool {
        // A hard link's other names may be anywhere.
        !matches!(node.kind, Kind::HardLink(_))
            && self.namespace.owns(identity, node)
            && !self.delegations.delegated.contains_key(&id)
            && !self.classes.has_own_class(id)
            && self.tails.chunk(id).is_none()
            // A locked file is in use, possibly on another host.
            && !self.locks.is_locked(id)
    }
}
