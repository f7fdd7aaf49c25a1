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
            let id = handle.id;
            let is_lost = self.is_stale(&handle);
            let file = &handle.file;
            let OpenMode { reads, writes, is_direct } = handle.open_mode;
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

    /// Makes all new handle numbers greater than `last_handle`.
    pub(crate) fn start_handles_after(&self, last_handle: u64) {
        self.last_handle.fetch_max(last_handle, Ordering::Relaxed);
    }

    /// Returns whether any handle is left that the kernel has released.
    pub(crate) fn has_released_handles(&self) -> bool {
        self.handles().iter().any(|handle| handle.is_released.load(Ordering::Relaxed))
    }
}
