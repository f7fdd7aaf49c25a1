//! What a file takes over from the file that it replaces, or that a snapshot restore recreates.

use super::Classes;
use crate::Catalog;
use crate::tree::number::key;
use cairn_core_types::id::FileId;
use cairn_core_types::levels;
use cairn_core_types::message::{ClassSetting, StorageOptions};

/// Who has moved a file onto another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mover {
    OwnerOrRoot,
    OtherUser,
}

impl Catalog {
    /// Returns the class that is set on the file at `path`, which a new file there may take over.
    pub(super) fn class_of_replaced(&self, path: &str) -> Option<ClassSetting> {
        if self.rules.level < levels::CLASS_INHERITANCE {
            return None;
        }
        self.classes.assigned.get(&self.file_at(path)?).copied()
    }

    /// Passes the class that was set on `from` to the file `to`, which has replaced it.
    pub(crate) fn inherit_class(&mut self, from: FileId, to: FileId) {
        self.inherit_class_from(from, to, Mover::OwnerOrRoot);
    }

    /// As [`Catalog::inherit_class`], for a file that `mover` has moved there.
    pub(crate) fn inherit_class_from(&mut self, from: FileId, to: FileId, mover: Mover) {
        // A class is set on a file. Only earlier levels passed it to a hard link.
        let file = |name| {
            if self.rules.level >= levels::CLASS_INHERITANCE {
                self.namespace.link_target(name)
            } else {
                name
            }
        };
        let source = |id: FileId| Some((id, *self.classes.assigned.get(&id)?));
        let to = file(to);
        if let Some((from, keeping)) = source(file(from)).or_else(|| source(from))
            && self.may_inherit(from, keeping, to, mover == Mover::OwnerOrRoot)
        {
            self.copy_class(from, to);
        }
    }

    /// Gives `to` the class that is set on `from`, unless it has its own.
    pub(crate) fn copy_class(&mut self, from: FileId, to: FileId) {
        let Classes { assigned, ages, .. } = &mut self.classes;
        if !assigned.contains_key(&to)
            && let Some(keeping) = assigned.get(&from).copied()
        {
            assigned.insert(to, keeping);
            let age = ages.assigned.get(&from).copied();
            ages.assigned.extend(age.map(|age| (to, age)));
        }
    }

    /// Copies the original storage options of `from` to its recreation `to`, which lacks them if its snapshot
    /// was taken at an earlier feature level.
    pub(crate) fn inherit_original_options(&mut self, from: FileId, to: FileId) {
        let original = |id| {
            let StorageOptions { replication, quorum, .. } =
                self.classes.original_options(id, self.namespace.node(id)?.file()?);
            Some([replication, quorum].to_vec())
        };
        let row = if self.rules.level >= levels::CLASS_INHERITANCE {
            original(from).filter(|live| original(to).as_ref() != Some(live))
        } else {
            self.classes.stored.get(&key(from.0)).map(<[u8]>::to_vec)
        };
        if let Some(row) = row {
            self.classes.stored.insert(&key(to.0), &row);
        }
    }
}
