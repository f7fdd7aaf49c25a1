//! Many files go to the trash in one command, each on a condition of its own. One that stays hinders no other.

use alloc::vec::Vec;

use crate::error::MasterError;
use crate::id::TrashId;
use crate::master::catalog::Catalog;
use crate::master::catalog::changes::Discard;
use crate::master::catalog::names::path::Path;
use crate::message::{Deletion, FileToDelete, Identity, MasterReply};
use crate::time::UnixMs;

/// Files to put into the trash, as far as they are there when their turn comes.
pub(in crate::master::catalog) struct DeleteFiles<'a> {
    pub(in crate::master::catalog) identity: &'a Identity,
    pub(in crate::master::catalog) files: &'a [FileToDelete],
    pub(in crate::master::catalog) undelete_ms: u64,
}

impl Catalog {
    fn prepare_delete_file<'a>(
        &self,
        identity: &'a Identity,
        file: &FileToDelete,
        undelete_ms: u64,
    ) -> Result<Discard<'a>, MasterError> {
        let path = Path::parse(&file.path)?;
        if self.joins_parts() {
            // Else it would be said not to be there, which passes for deleted.
            self.check_present([&file.path, ""])?;
        }
        let (id, node) = self.removable(identity, &path)?;
        if node.directory().is_some() {
            return Err(MasterError::IsADirectory(file.path.clone()));
        }
        if file.only.is_some_and(|only| only != self.namespace.content_of(id)) {
            return Err(MasterError::Changed(file.path.clone()));
        }
        Ok(Discard::new(id, &file.path, identity, undelete_ms))
    }

    pub(in crate::master::catalog) fn commit_delete_files(
        &mut self,
        plan: &DeleteFiles<'_>,
        at: UnixMs,
    ) -> MasterReply {
        let DeleteFiles { identity, files, undelete_ms } = plan;
        let delete = |file| {
            let found = self.prepare_delete_file(identity, file, *undelete_ms);
            Deletion::of(found.map(|found| self.commit_discard(&found, at)))
        };
        MasterReply::Deleted { files: files.iter().map(delete).collect() }
    }

    /// Why each of these files would stay; `None` of those that would go.
    pub(in crate::master) fn judge_deletes(
        &self,
        identity: &Identity,
        files: &[FileToDelete],
    ) -> Vec<Option<Deletion>> {
        let judge = |file| self.prepare_delete_file(identity, file, 0).err();
        files.iter().map(|file| judge(file).map(|why| Deletion::of(Err(why)))).collect()
    }

    /// What became of files that got a record each, without another one between them: the first is `first` in the trash, and the rest follow it
    /// there in their order, as far as the records came into the log.
    pub(in crate::master) fn deleted_one_by_one(
        &self,
        identity: &Identity,
        files: &[FileToDelete],
        first: TrashId,
    ) -> MasterReply {
        let at = self.trash.entry(first).map(|deleted| deleted.deleted);
        let mut next = first;
        let answer = |file: &FileToDelete| {
            let is_it = |at| self.trash.entry(next).is_some_and(|d| *d.path == *file.path && d.deleted == at);
            if at.is_some_and(is_it) {
                let entry = next;
                next = TrashId(entry.0 + 1);
                return Deletion::Trashed(entry);
            }
            match self.prepare_delete_file(identity, file, 0) {
                Err(why) => Deletion::of(Err(why)),
                Ok(_) => Deletion::Refused(MasterError::Unavailable(
                    "another master leads now, and this file is there: look at it again".into(),
                )),
            }
        };
        MasterReply::Deleted { files: files.iter().map(answer).collect() }
    }
}
