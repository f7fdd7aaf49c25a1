//! The open files' part of a [handover](crate::handover).

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use cairn_core::mount::{SavedFile, SavedHandle};

use super::{Files, OpenMode};
use crate::locked;

impl Files {
    /// Describes all open files, after they were flushed.
    pub(crate) fn save(&self) -> Vec<SavedFile> {
        let mut files = HashMap::new();
        for (&id, handle) in locked(&self.handles).iter() {
            let (file, OpenMode { reads, writes, is_direct }) = (&handle.file, handle.how);
            let saved = files.entry(Arc::as_ptr(file)).or_insert_with(|| SavedFile {
                number: file.number,
                identity: file.cluster.identity(),
                is_lost: file.check().is_err() || file.has_unsent(),
                handles: Vec::new(),
            });
            // The successor could not report an earlier loss in any other way.
            saved.is_lost |= writes && handle.told.load(Ordering::Relaxed) < file.losses().0;
            saved.handles.push(SavedHandle { id, opener: handle.opener.clone(), reads, writes, is_direct });
        }
        files.into_values().collect()
    }

    /// Makes all new handle numbers greater than `last`.
    pub(crate) fn start_handles_after(&self, last: u64) {
        self.last.fetch_max(last, Ordering::Relaxed);
    }

    /// Gives a handle the number by which the kernel already knows it.
    pub(crate) fn renumber(&self, from: u64, to: u64) {
        let mut handles = locked(&self.handles);
        if let Some(handle) = handles.remove(&from) {
            handles.insert(to, handle);
        }
    }

    /// Returns whether the rest of a split append may be about to arrive.
    pub(crate) fn awaits_remainder(&self) -> bool {
        let is_split =
            |handle: &Arc<super::Handle>| locked(&handle.file.begun).is_some_and(|begun| begun.is_append);
        self.handles().iter().any(is_split)
    }
}
