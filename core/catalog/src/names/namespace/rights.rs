//! Applies the owner, group, mode and ACL of a node to a caller.

use serde::{Deserialize, Serialize};

use super::Namespace;
use crate::names::acl_table::AclNumber;
use crate::names::intern::NameId;
use crate::names::node::Node;
use crate::names::permission;
use cairn_core_types::access::acl::Permissions;
use cairn_core_types::message::Identity;

/// The attributes of a node that decide access to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct NodeRights {
    owner: NameId,
    group: NameId,
    pub(crate) mode: u16,
    /// The number of the access ACL, or 0.
    pub(crate) acl: u32,
}

impl NodeRights {
    pub(crate) fn of(node: &Node) -> NodeRights {
        NodeRights { owner: node.owner, group: node.group, mode: node.mode, acl: node.acls.access.0 }
    }
}

impl Namespace {
    /// Whether `rights` give `identity` the permission bits `needs`.
    pub(crate) fn allows(
        &self,
        identity: &Identity,
        rights: NodeRights,
        directory: bool,
        needs: u16,
    ) -> bool {
        let owner = self.names.text(rights.owner);
        let group = self.names.text(rights.group);
        // The ACL cannot affect these callers, so it need not be read for them.
        let is_owner = permission::overrides_ownership(identity) || owner == identity.user;
        let acl = if is_owner { None } else { self.acls.entries(AclNumber(rights.acl)) };
        let permissions = Permissions { owner, group, mode: rights.mode, directory, acl: acl.as_ref() };
        permissions.allows(&identity.user, &identity.groups, needs)
    }
}
