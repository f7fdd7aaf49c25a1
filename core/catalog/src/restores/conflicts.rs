//! Finds the requests that must wait for a large restore: those that enter its tree, and those that copy, move,
//! restrict, delete or measure a directory above it.

use super::{Stage, restore_pending};
use crate::Catalog;
use crate::command::{Change, Touch};
use cairn_core_types::error::MasterError;
use cairn_core_types::id::FileId;
use cairn_core_types::message::{Edit, MasterRequest};
use cairn_core_types::reached;
use cairn_core_types::requests::Subject;

#[derive(Clone, Copy)]
struct LockedTree<'a> {
    catalog: &'a Catalog,
    top: FileId,
}

impl LockedTree<'_> {
    /// A file is in the tree if any of its names is.
    fn contains(self, id: FileId) -> bool {
        let namespace = &self.catalog.namespace;
        namespace.is_below(namespace.link_target(id), self.top)
    }

    fn contains_path(self, path: &str) -> bool {
        self.contains(self.catalog.deepest_at(path).node)
    }

    fn overlaps(self, id: FileId) -> bool {
        self.contains(id) || self.catalog.namespace.is_below(self.top, id)
    }

    fn overlaps_path(self, path: &str) -> bool {
        self.contains_path(path) || self.catalog.node_at(path).is_some_and(|id| self.overlaps(id))
    }

    fn is_touched_by(self, touch: Touch<'_>) -> bool {
        match touch {
            Touch::Path(path) => self.contains_path(path),
            Touch::TreeAt(path) => self.overlaps_path(path),
            Touch::File(file) | Touch::Attributes { file, permissions: false } => self.contains(file),
            Touch::Tree(file) | Touch::Attributes { file, permissions: true } => self.overlaps(file),
            Touch::Upload(upload) => {
                self.catalog.upload(upload).is_some_and(|upload| self.contains_path(&upload.path))
            }
            Touch::RestoreTarget { .. } => true,
            // Compaction moves do not change any file's content.
            Touch::Edits(edits) => {
                edits.iter().filter(|edit| !matches!(edit, Edit::Move { .. })).any(|edit| {
                    edit.file().is_some_and(|file| self.contains(file))
                        || edit.created_path().is_some_and(|path| self.contains_path(path))
                })
            }
        }
    }

    fn is_read_by(self, request: &MasterRequest) -> bool {
        let catalog = self.catalog;
        let is_subject = match request.rules().read_subject {
            Subject::Nothing => false,
            Subject::Path(path) => self.contains_path(path),
            Subject::Target(path) => catalog.link_chain(path).iter().any(|path| self.contains_path(path)),
            Subject::Tree(path) => self.overlaps_path(path),
            Subject::File(file) => self.contains(catalog.file_of(file)),
        };
        match request {
            // A listing shows the entry count and the times of each subdirectory.
            MasterRequest::List { path, .. }
            | MasterRequest::ListLocated { path, .. }
            | MasterRequest::OpenDirectory { path, .. } => {
                is_subject || catalog.node_at(path) == catalog.ancestry(self.top).nth(1)
            }
            MasterRequest::ListTrash { .. } => matches!(catalog.restore.stage, Stage::Executing),
            _ => is_subject,
        }
    }
}

fn wait_if(has_conflict: bool) -> Result<(), MasterError> {
    if has_conflict {
        reached!("restores.request_waits");
        return Err(restore_pending());
    }
    Ok(())
}

impl Catalog {
    fn locked_tree(&self) -> Option<LockedTree<'_>> {
        let top = match self.restore.stage {
            Stage::Idle | Stage::Freeing => return None,
            Stage::Planning | Stage::Executing => self.restore.snapshot.top(),
            Stage::Touching(top, _) => top,
        };
        Some(LockedTree { catalog: self, top })
    }

    /// Fails with `Busy` if a read request must wait for a large restore.
    pub fn check_read_against_restore(&self, request: &MasterRequest) -> Result<(), MasterError> {
        wait_if(self.locked_tree().is_some_and(|tree| tree.is_read_by(request)))
    }

    /// Fails with `Busy` if a change must wait for a large restore.
    pub fn check_change_against_restore(&self, change: &Change) -> Result<(), MasterError> {
        wait_if(
            self.is_restoring() && matches!(change, Change::Restore { .. } | Change::RestoreSnapshot { .. }),
        )?;
        let Some(mut tree) = self.locked_tree() else { return Ok(()) };
        let is_executing = matches!(self.restore.stage, Stage::Executing);
        let mut has_conflict = match change {
            Change::DropSnapshot { path, .. } | Change::RenameSnapshot { path, .. } => {
                tree.contains_path(path)
            }
            Change::PurgeTrash { .. } => is_executing,
            _ => false,
        };
        // The restore has passed its quota check, so nothing else may use the room that it needs.
        if is_executing && let Some((highest, _)) = self.quotas_above(tree.top).last() {
            tree.top = highest;
        }
        change.for_each_touch(&mut |touch| has_conflict |= tree.is_touched_by(touch));
        wait_if(has_conflict)
    }
}
