//! Moves many files to the trash in one command, each on its own condition. A file that cannot be deleted
//! does not affect the others.

use alloc::vec::Vec;

use crate::Catalog;
use crate::changes::Discard;
use crate::names::path::Path;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::TrashId;
use cairn_core_types::levels;
use cairn_core_types::message::{Deletion, FileToDelete, Identity, MasterReply};
use cairn_core_types::reached;
use cairn_core_types::time::UnixMs;

/// Files to move to the trash. Each is validated when its turn comes.
pub(crate) struct DeleteFiles<'a> {
    pub(crate) identity: &'a Identity,
    pub(crate) files: &'a [FileToDelete],
    pub(crate) undelete_ms: u64,
}

impl Catalog {
    fn prepare_delete_file<'a>(
        &self,
        identity: &'a Identity,
        file: &FileToDelete,
        undelete_ms: u64,
    ) -> Result<Discard<'a>, MasterError> {
        let path = Path::parse(&file.path)?;
        if self.has_level(levels::SNAPSHOT_MANAGEMENT) {
            // Otherwise a path in a snapshot would be reported as missing, which callers treat as deleted.
            self.check_not_in_snapshot([&file.path, ""])?;
        }
        self.check_path_not_versioned(identity, &path)?;
        let (id, node) = self.removable(identity, &path)?;
        if node.directory().is_some() {
            return Err(MasterError::IsADirectory(file.path.clone()));
        }
        if file.only.is_some_and(|only| only != self.namespace.content_of(id)) {
            reached!("catalog.changed_file_not_deleted");
            return Err(MasterError::Changed(file.path.clone()));
        }
        Ok(Discard::new(id, &file.path, identity, undelete_ms))
    }

    pub(crate) fn commit_delete_files(&mut self, plan: &DeleteFiles<'_>, at: UnixMs) -> MasterReply {
        let DeleteFiles { identity, files, undelete_ms } = plan;
        let delete = |file| {
            let discard = self.prepare_delete_file(identity, file, *undelete_ms);
            Deletion::of(discard.map(|discard| self.commit_discard(&discard, at)))
        };
        MasterReply::Deleted { files: files.iter().map(delete).collect() }
    }

    /// Returns for each file why it would not be deleted, or `None` if it would be.
    pub fn precheck_deletes(&self, identity: &Identity, files: &[FileToDelete]) -> Vec<Option<Deletion>> {
        let rejection = |file| self.prepare_delete_file(identity, file, 0).err();
        files.iter().map(|file| rejection(file).map(|error| Deletion::of(Err(error)))).collect()
    }

    /// Reconstructs the response to a request that was executed as consecutive single deletes. The first file
    /// has the trash entry `first`. The others follow it in order, as far as their records reached the log.
    pub fn reply_for_single_deletes(
        &self,
        identity: &Identity,
        files: &[FileToDelete],
        first: TrashId,
    ) -> MasterReply {
        let deleted_at = self.trash.entry(first).map(|deleted| deleted.deleted);
        let mut next = first;
        let outcome = |file: &FileToDelete| {
            let is_next_entry = |deleted_at| {
                self.trash
                    .entry(next)
                    .is_some_and(|entry| *entry.path == *file.path && entry.deleted == deleted_at)
            };
            if deleted_at.is_some_and(is_next_entry) {
                let entry = next;
                next = TrashId(entry.0 + 1);
                return Deletion::Trashed(entry);
            }
            match self.prepare_delete_file(identity, file, 0) {
                Err(error) => Deletion::of(Err(error)),
                Ok(_) => Deletion::Refused(MasterError::Unavailable(
                    "the leader changed and this file still exists; check it and retry".into(),
                )),
            }
        };
        MasterReply::Deleted { files: files.iter().map(outcome).collect() }
    }
}
