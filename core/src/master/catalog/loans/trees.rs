//! Directories that are there already. One is lent with all that is below it, and only if none of that needs the master: then its holder knows as much
//! as of one that it has made.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::Steps;
use crate::error::MasterError;
use crate::id::FileId;
use crate::master::catalog::Catalog;
use crate::master::catalog::files::uploads::check_options;
use crate::master::catalog::names::node::{Kind, Node};
use crate::master::catalog::names::permission::{EXECUTE, READ};
use crate::message::{FileStatus, Identity};
use crate::mount::numbered;

/// A tree is listed in one step and one answer: so many names take the master some milliseconds, and so many bytes fit.
const MOST_NAMES: u64 = 10_000;
const MOST_BYTES: usize = 2 << 20;

/// No fewer bytes than the numbers of a [`FileStatus`] take in an answer.
const NUMBERS_BYTES: usize = 100;

/// Its holder asks for each change there, as without loans.
pub fn not_lent() -> MasterError {
    MasterError::InvalidArgument("that directory is not lent".into())
}

impl Catalog {
    /// Whether a directory can be lent. Nobody's loans are called back for that.
    pub(super) fn check_tree(&self, plan: Steps<'_>, top: FileId) -> Result<(), MasterError> {
        check_options(plan.options)?;
        self.stat(plan.identity, &numbered(top))?;
        let node = self.namespace.node(top).ok_or_else(not_lent)?;
        let is_small = node.directory().is_some_and(|it| it.below.files + it.below.directories <= MOST_NAMES);
        let may_be_lent = is_small
            // Not the root, and nothing that was deleted.
            && self.path_of(node.parent).is_some()
            && self.namespace.owns(plan.identity, &node)
            && self.may_hold(plan)
            && self.holder_above(top).is_none()
            && !self.overlaps_revoked(top)
            && !self.has_snapshots_below(top)
            && self.tree(plan.identity, top).is_some();
        may_be_lent.then_some(()).ok_or_else(not_lent)
    }

    /// All that is below a directory, as [`Loan::below`](crate::message::Loan::below) has it, if it can be lent.
    pub(super) fn tree(&self, identity: &Identity, top: FileId) -> Option<Vec<FileStatus>> {
        let (mut below, mut due, mut bytes) = (Vec::new(), VecDeque::from([top]), 0);
        while let Some(directory) = due.pop_front() {
            self.is_open_to(identity, directory).then_some(())?;
            for (name, id) in self.namespace.named_entries(directory, "") {
                let node = self.namespace.node(id).filter(|node| self.is_plain(identity, id, node))?;
                let status = self.status_for(identity, id, &node, &name);
                bytes +=
                    NUMBERS_BYTES + name.len() + status.owner.len() + status.group.len() + status.notes.len();
                (bytes <= MOST_BYTES).then_some(())?;
                due.extend(status.directory.then_some(id));
                below.push(status);
            }
        }
        Some(below)
    }

    /// Whether somebody could list a directory, and look at what is in it.
    fn is_open_to(&self, identity: &Identity, directory: FileId) -> bool {
        let node = self.namespace.known(directory);
        self.namespace.require(identity, &node, READ | EXECUTE, "").is_ok()
    }

    /// Whether the holder may do to a node what it may do to its own new ones, and nothing changes it without coming to the door.
    fn is_plain(&self, identity: &Identity, id: FileId, node: &Node) -> bool {
        // Its other names may be anywhere.
        !matches!(node.kind, Kind::Name(_))
            && self.namespace.owns(identity, node)
            && !self.loans.lent.contains_key(&id)
            && !self.classes.is_said_of(id)
            && self.tails.chunk(id).is_none()
            // Somebody is at work there, perhaps on another machine.
            && !self.locks.is_locked(id)
    }
}
