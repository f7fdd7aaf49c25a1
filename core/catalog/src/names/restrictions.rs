//! Stores the permissions of the directories above a name when it is deleted or becomes a noncurrent version.
//!
//! Its file can still be read by id. The directories at its former path are not enough to protect it, because
//! their owner may remove, rename or open them in the belief that the file is gone.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::namespace::NodeRights;
use super::permission::EXECUTE;
use crate::Catalog;
use crate::shared_map::SharedMap;
use cairn_core_types::id::FileId;
use cairn_core_types::levels;
use cairn_core_types::message::Identity;

const SEARCHABLE_BY_ALL: u16 = 0o111;

/// For each deleted name, the directories above it that some users may not search. A version that this cluster
/// has moved into a history has an entry even if there are none. It is removed when the name is restored or
/// freed.
pub(crate) type Restrictions = SharedMap<FileId, Arc<[NodeRights]>>;

fn is_restricted(directory: &NodeRights) -> bool {
    directory.mode & SEARCHABLE_BY_ALL != SEARCHABLE_BY_ALL || directory.acl != 0
}

impl Catalog {
    fn restrictions_above(&self, name: FileId) -> Arc<[NodeRights]> {
        let directories = self.ancestry(name).skip(1).filter_map(|id| self.namespace.node(id));
        let mut found = Vec::from_iter(directories.map(|node| NodeRights::of(&node)).filter(is_restricted));
        found.sort_unstable();
        found.dedup();
        // The empty default does not allocate.
        if found.is_empty() { Arc::default() } else { found.into() }
    }

    /// Records the restrictions above a name that is about to be deleted.
    pub(crate) fn remember_restrictions(&mut self, name: FileId) {
        // A noncurrent version keeps those of its key. If they are unknown, it gets those of the history.
        if !self.has_level(levels::FORMER_DIRECTORIES)
            || self.knows_former_directories(name) && self.is_in_history(name)
        {
            return;
        }
        let found = self.restrictions_above(name);
        if found.is_empty() {
            self.restrictions.remove(&name);
        } else {
            self.restrictions.insert(name, found);
        }
    }

    /// Records the restrictions above a version that is about to move into the history.
    pub(crate) fn remember_key_restrictions(&mut self, version: FileId) {
        let found = self.restrictions_above(version);
        self.restrictions.insert(version, found);
    }

    /// Whether the directories of a noncurrent version's key were recorded. A mirror or the restore of a
    /// snapshot puts a version into the history without them.
    pub(crate) fn knows_former_directories(&self, version: FileId) -> bool {
        self.restrictions.contains_key(&version)
    }

    /// Whether `identity` could search all directories above a name when it left them.
    pub(super) fn could_search_above(&self, identity: &Identity, name: FileId) -> bool {
        let allows = |directory: &NodeRights| self.namespace.allows(identity, *directory, true, EXECUTE);
        self.restrictions.get(&name).is_none_or(|restrictions| restrictions.iter().all(allows))
    }
}
