//! Decides the owner, group, mode and ACLs of a new node. Every operation that creates one comes here when
//! its record is applied, so the parent's set-group-ID bit and default ACL of that moment count.

use super::Catalog;
use super::names::acl_table::AclNumbers;
use super::names::namespace::Attributes;
use super::names::permission;
use cairn_core_types::access::acl::{Acl, NewNode, NodeKind, Parent, inherit};
use cairn_core_types::error::MasterError;
use cairn_core_types::id::FileId;
use cairn_core_types::levels;
use cairn_core_types::message::{CreationMode, Identity};

impl Catalog {
    /// Whether the log's feature level supports usage counters, quotas, ACLs and umasks.
    pub fn supports_quotas_and_acls(&self) -> bool {
        self.rules.level >= levels::QUOTAS
    }

    /// Validates the mode of a new node, which may be a [`CreationMode`].
    pub(super) fn check_creation_mode(&self, mode: u16) -> Result<(), MasterError> {
        permission::check_mode(if self.supports_quotas_and_acls() {
            CreationMode::masked(mode)
        } else {
            mode
        })
    }

    /// Returns the attributes of a file that `identity` creates in `parent` from data.
    pub(super) fn new_file_attributes(
        &mut self,
        identity: &Identity,
        parent: FileId,
        mode: u16,
    ) -> Attributes {
        if self.supports_quotas_and_acls() {
            self.new_attributes(identity, parent, mode, NodeKind::File)
        } else {
            // At earlier levels, such files ignored the set-group-ID bit.
            self.attributes(identity, mode)
        }
    }

    /// Returns the attributes of a node that `identity` creates in `parent`.
    pub(super) fn new_attributes(
        &mut self,
        identity: &Identity,
        parent: FileId,
        mode: u16,
        kind: NodeKind,
    ) -> Attributes {
        let Some(mode) = CreationMode::decode(mode).filter(|_| self.supports_quotas_and_acls()) else {
            let attributes = self.attributes(identity, mode);
            return self.with_inherited_group(parent, attributes, kind == NodeKind::Directory);
        };
        let creator_attributes = self.attributes(identity, mode.masked);
        let parent_node = self.namespace.existing_node(parent);
        // The extended entries are inherited unchanged, so they need not be read.
        let default = parent_node.acls.default.map(|(bits, _)| Acl::new(bits, None));
        let group = self.namespace.names.text(parent_node.group);
        let parent = Parent { mode: parent_node.mode, group, default: default.as_ref() };
        let new = inherit(parent, identity, NewNode { kind, mode: mode.unmasked, umask: mode.umask() });
        let inherited = parent_node.acls.default.filter(|_| kind != NodeKind::Symlink);
        let acls = AclNumbers {
            access: inherited.map(|(_, number)| number).unwrap_or_default(),
            default: inherited.filter(|_| new.default.is_some()),
        };
        Attributes {
            group: if new.group == group { parent_node.group } else { creator_attributes.group },
            mode: new.mode,
            acls,
            ..creator_attributes
        }
    }
}
