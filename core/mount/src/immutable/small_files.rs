//! Small files that arrived with a neighbour, until the kernel reads them.
//!
//! A file leaves when it is read, because the kernel then has it. An unread file makes room for others only
//! after [`MIN_AGE`], which limits what random access to a large data set wastes.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Range;

use cairn_core_types::id::FileId;
use cairn_core_types::message::SmallFiles;
use cairn_core_types::time::{Span, Time};

use super::pages::PageId;
use crate::ContentVersion;

/// A batch is neither evicted nor fetched again for this long.
pub(super) const MIN_AGE: Span = Span::from_ms(30_000);
/// A mount that reads no small file for this long frees them all.
pub(super) const IDLE_TIMEOUT: Span = Span::from_ms(120_000);
/// An estimate of what a file or a batch costs besides its data.
const RECORD_BYTES: usize = 192;

/// The consecutive entries of a page whose small files one request locates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BatchId {
    pub(super) page: PageId,
    /// The position of the first entry.
    pub(super) start: usize,
}

#[derive(Debug)]
enum Progress {
    /// One file was read alone. A single read should not fetch a directory.
    Touched,
    /// This many bytes are reserved for the files.
    Fetching(usize),
    Fetched(Vec<FileId>),
}

#[derive(Debug)]
pub(super) struct SmallFileCache {
    limit: usize,
    bytes: usize,
    /// By content id.
    files: BTreeMap<FileId, Bytes>,
    batches: BTreeMap<BatchId, (Time, Progress)>,
    by_age: BTreeSet<(Time, BatchId)>,
    last_read: Time,
}

impl SmallFileCache {
    pub(super) fn new(limit: usize) -> SmallFileCache {
        let (files, batches, by_age) = Default::default();
        SmallFileCache { limit, bytes: 0, files, batches, by_age, last_read: Time::ZERO }
    }

    pub(super) fn clear(&mut self) {
        *self = SmallFileCache::new(self.limit);
    }

    pub(super) fn expire(&mut self, now: Time) {
        if now >= self.last_read + IDLE_TIMEOUT {
            self.clear();
        }
    }

    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns a range of a file, which must lie within it. Reading its end removes the file.
    pub(super) fn read(&mut self, now: Time, version: ContentVersion, range: Range<u64>) -> Option<Bytes> {
        let (content, length) = version;
        self.last_read = now;
        let data = self.files.get(&content).filter(|data| data.len() as u64 == length)?;
        let data = data.slice(range.start as usize..range.end as usize);
        if range.end == length {
            self.remove_file(content);
        }
        Some(data)
    }

    /// Evicts old batches until one of the largest size fits. Returns whether it does.
    pub(super) fn make_room(&mut self, now: Time) -> bool {
        let largest = SmallFiles::MAX_BYTES as usize + RECORD_BYTES * (SmallFiles::MAX_ENTRIES as usize + 1);
        while self.bytes + largest > self.limit {
            match self.by_age.first() {
                Some(&(since, batch)) if now >= since + MIN_AGE => self.remove_batch(batch),
                _ => return false,
            }
        }
        true
    }

    /// Records that a file of a batch is needed. Returns whether to fetch the batch, which has this many
    /// files and bytes.
    pub(super) fn on_miss(&mut self, now: Time, batch: BatchId, files: usize, bytes: u64) -> bool {
        if !self.make_room(now) {
            return false;
        }
        let is_due = match self.batches.get(&batch) {
            None => false,
            Some((_, Progress::Touched)) => true,
            // The kernel has evicted the file, or the batch could not bring it.
            Some((since, _)) if now >= *since + MIN_AGE => false,
            Some(_) => return false,
        };
        self.remove_batch(batch);
        let reserved = if is_due { bytes as usize + files * RECORD_BYTES } else { 0 };
        self.bytes += RECORD_BYTES + reserved;
        let progress = if is_due { Progress::Fetching(reserved) } else { Progress::Touched };
        self.batches.insert(batch, (now, progress));
        self.by_age.insert((now, batch));
        is_due
    }

    /// Adds the files that a batch has brought.
    pub(super) fn finish(&mut self, batch: BatchId, fetched: Vec<(FileId, Bytes)>) {
        let Some((_, progress)) = self.batches.get_mut(&batch) else { return };
        let Progress::Fetching(reserved) = *progress else { return };
        self.bytes -= reserved;
        let mut added = Vec::with_capacity(fetched.len());
        for (content, data) in fetched {
            // Another name of the file may have brought it.
            if !self.files.contains_key(&content) {
                self.bytes += data.len() + RECORD_BYTES;
                self.files.insert(content, data);
                added.push(content);
            }
        }
        self.bytes += size_of_val(&added[..]);
        *progress = Progress::Fetched(added);
    }

    fn remove_file(&mut self, content: FileId) {
        self.bytes -= self.files.remove(&content).map_or(0, |data| data.len() + RECORD_BYTES);
    }

    fn remove_batch(&mut self, batch: BatchId) {
        let Some((since, progress)) = self.batches.remove(&batch) else { return };
        self.by_age.remove(&(since, batch));
        self.bytes -= RECORD_BYTES;
        match progress {
            Progress::Touched => {}
            Progress::Fetching(reserved) => self.bytes -= reserved,
            Progress::Fetched(files) => {
                self.bytes -= size_of_val(&files[..]);
                files.into_iter().for_each(|content| self.remove_file(content));
            }
        }
    }
}
