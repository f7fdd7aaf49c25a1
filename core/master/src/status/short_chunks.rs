//! Finds the chunks of packs that were sealed without bytes that a file refers to. Their replicas are
//! healthy, so only a scan of the files shows the loss.
//!
//! A leader scans once after its election, again after a seal that may be short, and until no such file is
//! left.

use alloc::collections::BTreeSet;

use super::fsck::MAX_FSCK_PAGE;
use crate::context::Context;
use crate::seal::Seals;
use cairn_core_types::id::{ChunkId, FileId};

#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct ShortChunks {
    /// The results of the last complete scan, and of the running one.
    known: BTreeSet<ChunkId>,
    found: BTreeSet<ChunkId>,
    cursor: Option<FileId>,
    /// The value of [`Seals::short_seals`] when the last scan began.
    scanned_seals: Option<u64>,
}

impl ShortChunks {
    pub(super) fn iter(&self) -> impl Iterator<Item = ChunkId> {
        self.known.union(&self.found).copied()
    }

    /// Scans one page of files, if a scan is running or due.
    pub(crate) fn step(&mut self, cx: &Context, seals: &Seals) {
        if self.cursor.is_none() {
            let has_new_seals = self.scanned_seals.replace(seals.short_seals()) != Some(seals.short_seals());
            if !has_new_seals && self.known.is_empty() {
                return;
            }
        }
        let first = self.cursor.unwrap_or_default();
        let (files, next) =
            cx.catalog.files_with_missing_data(first, MAX_FSCK_PAGE.get() as usize, |_, _| true);
        self.found.extend(files.into_iter().map(|(_, chunk)| chunk));
        self.cursor = next;
        if next.is_none() {
            self.known = core::mem::take(&mut self.found);
        }
    }
}
