//! The open files' part of a [handover](crate::handover).

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use cairn_core_mount::{SavedFile, SavedHandle};

use super::{Files, OpenMode};

impl Files {
    /// Describes all open files and unreported losses, after the write path has stopped.
    pub(crate) fn save(&self) -> Vec<SavedFile> {
        let mut files = HashMap::new();
        for handle in self.handles() {
            let (id, is_lost) = (handle.id, self.is_stale(&handle));
            let (file, OpenMode { reads, writes, is_direct }) = (&handle.file, handle.how);
            let saved = files.entry((Arc::as_ptr(file), is_lost)).or_insert_with(|| SavedFile {
                number: file.number,
                identity: file.cluster.identity(),
                is_lost,
                handles: Vec::new(),
            });
            saved.handles.push(SavedHandle { id, opener: handle.opener.clone(), reads, writes, is_direct });
        }
        files.into_values().chain(self.writes.state().loss_marks()).collect()
    }

    /// Makes all new handle numbers greater than `last`.
    pub(crate) fn start_handles_after(&self, last: u64) {
        self.last.fetch_max(last, Ordering::Relaxed);
    }

    /// Returns whether any handle is left that the kernel has released.
    pub(crate) fn has_released_handles(&self) -> bool {
        self.handles().iter().any(|handle| handle.is_released.load(Ordering::Relaxed))
    }
}
