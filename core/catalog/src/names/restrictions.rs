//! Stores the permissions of the directories above a name when it is deleted or becomes a noncurrent version.
//!
//! Its file can still be read by id. The directories at its former path are not enough to protect it, because
//! their owner may remove, rename or open them in the belief that the file is gone.

use alloc::sync::Arc;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use super::acl_table::AclNumber;
use super::intern::NameId;
use super::node::Node;
use crate::Catalog;
use crate::shared_map::SharedMap;
use cairn_core_types::access::acl::{EXECUTE, Permissions};
use cairn_core_types::id::FileId;
use cairn_core_types::levels;
use cairn_core_types::message::Identity;

const SEARCHABLE_BY_ALL: u16 = 0o111;

/// The permissions of a directory that some users may not search.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Restriction {
    owner: NameId,
    group: NameId,
    mode: u16,
    acl: u32,
}

impl Restriction {
    fn of(directory: Node) -> Option<Restriction> {
        let Node { owner, group, mode, acls, .. } = directory;
        let is_restricted = mode & SEARCHABLE_BY_ALL != SEARCHABLE_BY_ALL || acls.access != AclNumber(0);
        is_restricted.then_some(Restriction { owner, group, mode, acl: acls.access.0 })
    }
}

/// The restrictions of each name that has any. They are removed when it is restored or freed.
pub(crate) type Restrictions = SharedMap<FileId, Arc<[Restriction]>>;

impl Catalog {
    /// Records the restrictions above a name that is about to leave its directory.
    pub(crate) fn remember_restrictions(&mut self, name: FileId) {
        // A noncurrent version keeps those of its key.
        if !self.has_level(levels::FORMER_DIRECTORIES) || self.is_in_history(name) {
            return;
        }
        let directories = self.ancestry(name).skip(1).filter_map(|id| self.namespace.node(id));
        let mut found: Vec<Restriction> = directories.filter_map(Restriction::of).collect();
        found.sort_unstable();
        found.dedup();
        if found.is_empty() {
            self.restrictions.remove(&name);
        } else {
            self.restrictions.insert(name, found.into());
        }
    }

    /// Whether `identity` could search all directories above a name when it left them.
    pub(super) fn could_search_above(&self, identity: &Identity, name: FileId) -> bool {
        let allows = |restriction: &Restriction| {
            let acl = self.namespace.acls.entries(AclNumber(restriction.acl));
            let permissions = Permissions {
                owner: self.namespace.names.text(restriction.owner),
                group: self.namespace.names.text(restriction.group),
                mode: restriction.mode,
                directory: true,
                acl: acl.as_ref(),
            };
            permissions.allows(&identity.user, &identity.groups, EXECUTE)
        };
        self.restrictions.get(&name).is_none_or(|restrictions| restrictions.iter().all(allows))
    }
}
