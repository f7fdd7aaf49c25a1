//! An appender's permissions are checked when it opens a tail, and chunkservers accept its records until that
//! tail is sealed. These functions find the tails that the leader must seal because permissions have changed.

use crate::Catalog;
use crate::apply::Plan;
use crate::xattrs::SetXattr;
use cairn_core_types::id::FileId;
use cairn_core_types::message::Xattr;
use cairn_core_types::time::UnixNs;

/// The search bits of a directory's mode.
const SEARCH_BITS: u16 = 0o111;

impl Catalog {
    /// The file or directory on which `plan` may take a permission away from a running appender.
    pub(crate) fn restricted_by(&self, plan: &Plan<'_>) -> Option<FileId> {
        if let Plan::SetAcl(requested) = plan {
            let is_directory = self.namespace.node(requested.file)?.directory().is_some();
            let may_govern_tail = self.tails.chunk(requested.file).is_some()
                || is_directory && self.open_tails().next().is_some();
            return (requested.access.is_some() && may_govern_tail).then_some(requested.file);
        }
        // Only a new grant removes the capabilities of a file that is appended to.
        if let Plan::SetXattr(SetXattr { file, name: Xattr::CAPABILITY, value: Some(_) }) = plan {
            return self.tails.chunk(*file).map(|_| *file);
        }
        let (Plan::Attributes(requested) | Plan::SetAttributes(_, requested)) = plan else { return None };
        if requested.mode.is_none() && requested.owner.is_none() && requested.group.is_none() {
            return None;
        }
        let node = self.namespace.node(requested.node)?;
        if node.directory().is_none() {
            return self.tails.chunk(requested.node).map(|_| requested.node);
        }
        let names = &self.namespace.names;
        let may_restrict = requested.mode.is_some_and(|mode| node.mode & !mode & SEARCH_BITS != 0)
            || requested.owner.is_some_and(|owner| owner != names.text(node.owner))
            || requested.group.is_some_and(|group| group != names.text(node.group));
        (may_restrict && self.open_tails().next().is_some()).then_some(requested.node)
    }

    /// Whether the attributes of a file, or of a directory above it, may have changed since its tail was
    /// opened. The catalog does not record when that was, but it was after the last write that a seal has
    /// recorded.
    pub fn may_be_restricted(&self, file: FileId) -> bool {
        let Some(node) = self.namespace.node(file) else { return false };
        // A modification time in the future was set by a user, and says nothing about writes.
        let written = if node.modified > self.latest.into() { UnixNs::EPOCH } else { node.modified };
        let is_changed_above = |name: FileId| {
            let ancestors =
                core::iter::successors(self.namespace.node(name), |node| self.namespace.node(node.parent));
            ancestors.skip(1).any(|directory| directory.changed.is_some_and(|changed| changed >= written))
        };
        node.changed.is_some() || self.namespace.links_of(file).chain([file]).any(is_changed_above)
    }
}
