//! What a file takes over from the file that it replaces, or that a snapshot restore recreates.

use super::Classes;
use crate::id::FileId;
use crate::master::catalog::Catalog;
use crate::master::levels;
use crate::message::{Keeping, StorageOptions};
use crate::tree::number::key;

impl Catalog {
    /// Returns the class that is set on the file at `path`, which a new file there may take over.
    pub(super) fn class_of_replaced(&self, path: &str) -> Option<Keeping> {
        let file = self.file_at(path).filter(|_| self.rules.level >= levels::SAFETY)?;
        self.classes.assigned.get(&file).copied()
    }

    /// Passes the class that was set on `from` to the file `to`, which has replaced it.
    pub(in crate::master::catalog) fn inherit_class(&mut self, from: FileId, to: FileId) {
        self.inherit_class_from(from, to, true);
    }

    /// As [`Catalog::inherit_class`]. `is_by_owner` is false if a user other than its owner or root has moved the file there.
    pub(in crate::master::catalog) fn inherit_class_from(
        &mut self,
        from: FileId,
        to: FileId,
        is_by_owner: bool,
    ) {
        // A class is set on a file. Only earlier levels passed it to a hard link.
        let file =
            |name| if self.rules.level >= levels::SAFETY { self.namespace.file_at(name) } else { name };
        let source = |id: FileId| Some((id, *self.classes.assigned.get(&id)?));
        let to = file(to);
        if let Some(source) = source(file(from)).or_else(|| source(from))
            && self.may_inherit(source, to, is_by_owner)
        {
            self.copy_class(source.0, to);
        }
    }

    /// Gives `to` the class that is set on `from`, unless it has its own.
    pub(in crate::master::catalog) fn copy_class(&mut self, from: FileId, to: FileId) {
        let Classes { assigned, ages, .. } = &mut self.classes;
        if let Some(keeping) = assigned.get(&from).copied().filter(|_| !assigned.contains_key(&to)) {
            assigned.insert(to, keeping);
            let age = ages.assigned.get(&from).copied();
            ages.assigned.extend(age.map(|age| (to, age)));
        }
    }

    /// Copies the original storage options of `from` to its recreation `to`.
    pub(in crate::master::catalog) fn inherit_stored(&mut self, from: FileId, to: FileId) {
        let options = |id| {
            let StorageOptions { replication, quorum, .. } = self.namespace.node(id)?.file()?.options;
            Some([replication, quorum].to_vec())
        };
        // If the class has been removed since the snapshot, only the live file has the original options.
        let live = || {
            options(from)
                .filter(|live| self.rules.level >= levels::SAFETY && options(to).as_ref() != Some(live))
        };
        if let Some(row) = self.classes.stored.get(&key(from.0)).map(<[u8]>::to_vec).or_else(live) {
            self.classes.stored.insert(&key(to.0), &row);
        }
    }
}
