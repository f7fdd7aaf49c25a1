//! Rules that Linux applies before a request reaches a mount. From [`levels::DURABILITY`] on, the master
//! applies them too, so that they hold for the interfaces that have no kernel in front of them.

use super::Catalog;
use super::changes::NewAttributes;
use super::names::node::{Kind, Node};
use super::names::permission::{self, STICKY, WRITE};
use cairn_core_types::access::Privilege;
use cairn_core_types::access::acl::without_set_id;
use cairn_core_types::error::{Denial, MasterError};
use cairn_core_types::id::FileId;
use cairn_core_types::levels;
use cairn_core_types::message::{FileKind, Identity};
use cairn_core_types::time::UnixMs;

/// The character device with which overlay file systems mark a deleted name. It gives access to nothing.
pub(super) const WHITEOUT: &str = "0:0";

impl Catalog {
    pub(super) fn has_posix_rules(&self) -> bool {
        self.rules.level >= levels::DURABILITY
    }

    /// Rejects a privilege while some master would not know its meaning.
    pub fn check_privilege(&self, identity: &Identity) -> Result<(), MasterError> {
        if Privilege::of(&identity.groups).is_some() && !self.has_posix_rules() {
            let message = "a request cannot carry a privilege until all masters are upgraded";
            return Err(MasterError::InvalidArgument(message.into()));
        }
        Ok(())
    }

    /// Returns the new mode, if `identity` clears a set-ID bit by setting the owner or group of `node`.
    pub(super) fn mode_after_chown(&self, identity: &Identity, node: &Node) -> Option<u16> {
        if !self.has_posix_rules() || node.directory().is_some() {
            return None;
        }
        let is_in_group = || {
            let group = self.namespace.names.text(node.group);
            permission::overrides_ownership(identity) || identity.groups.iter().any(|own| own == group)
        };
        without_set_id(node.mode, is_in_group)
    }

    /// Returns the new mode, if `identity` clears a set-ID bit by changing the data of `node`.
    pub(super) fn mode_after_write(&self, identity: &Identity, node: &Node) -> Option<u16> {
        if permission::is_root(identity) { None } else { self.mode_after_chown(identity, node) }
    }

    /// Like `mode_after_write`, for a file that `identity` is about to append to.
    pub fn mode_after_append(&self, identity: &Identity, file: FileId) -> Option<u16> {
        self.mode_after_write(identity, &self.namespace.node(file)?)
    }

    /// The master does not see appended records, so the grant of a tail counts as the write.
    pub(super) fn clear_set_id_for_append(&mut self, identity: &Identity, file: FileId, at: UnixMs) {
        if let mode @ Some(_) = self.mode_after_append(identity, file) {
            self.commit_attributes(&NewAttributes { mode, ..NewAttributes::of(file) }, at);
        }
    }

    /// Sets attributes for a client. A new owner or group ends the file's capabilities.
    pub(super) fn commit_requested_attributes(&mut self, plan: &NewAttributes<'_>, at: UnixMs) {
        self.commit_attributes(plan, at);
        if plan.owner.is_some() || plan.group.is_some() {
            self.clear_capability(plan.node);
        }
    }

    /// A device node would give its creator that device on every machine that mounts with `-o dev`.
    pub(super) fn check_device_creation(
        &self,
        identity: &Identity,
        kind: FileKind,
        target: &str,
        path: &str,
    ) -> Result<(), MasterError> {
        let is_device = kind == FileKind::BlockDevice || kind == FileKind::CharDevice && target != WHITEOUT;
        if is_device && self.has_posix_rules() && !permission::overrides_access(identity) {
            return Err(MasterError::denied(path, Denial::CreateDevice));
        }
        Ok(())
    }

    /// Moving a directory to another parent needs write permission on the directory itself.
    pub(super) fn check_new_parent(
        &self,
        identity: &Identity,
        node: &Node,
        parent: FileId,
        path: &str,
    ) -> Result<(), MasterError> {
        if self.has_posix_rules() && node.directory().is_some() && node.parent != parent {
            self.namespace.require(identity, node, WRITE, path)?;
        }
        Ok(())
    }

    /// The write bits of a link, a special file or a sticky directory do not permit changing its extended
    /// attributes. See xattr(7).
    pub(super) fn check_xattr_owner(
        &self,
        identity: &Identity,
        id: FileId,
        node: &Node,
    ) -> Result<(), MasterError> {
        let is_sticky = node.directory().is_some() && node.mode & STICKY != 0;
        if permission::overrides_access(identity) {
            return Ok(());
        }
        if self.has_posix_rules() && (is_sticky || matches!(node.kind, Kind::Special(..))) {
            self.require_owner(identity, node, &self.visible_name_of(identity, id))?;
        }
        Ok(())
    }
}
