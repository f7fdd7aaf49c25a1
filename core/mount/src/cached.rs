//! Tracks the content id and length for which the kernel's page cache of a file is valid.
//!
//! The kernel pads the last page of a file with zeros. When it learns of a greater length, it updates the
//! length first and invalidates its pages afterwards, so a read in between returns those zeros. The mount
//! therefore invalidates stale pages before it reports the new length.

use serde::{Deserialize, Serialize};

use cairn_core_types::id::FileId;
use cairn_core_types::reached;

/// A content id and a length. Of two versions of one file, the greater is the later one.
pub type ContentVersion = (FileId, u64);

/// The state of one file in the kernel's page cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cached {
    content: FileId,
    length: u64,
    /// The content id that resulted from this host's last change, which went through the page cache.
    own_content: FileId,
    /// The kernel's length if that is above `length`, after a shrink or a write beyond a gap, or 0. No
    /// notification can lower it.
    #[serde(skip)]
    former_length: u64,
}

impl Cached {
    /// Creates the state for a file with no cached pages.
    pub fn new(version: ContentVersion) -> Cached {
        let (content, length) = version;
        Cached { content, length, own_content: content, former_length: 0 }
    }

    /// Returns the offset from which pages must be invalidated before the kernel learns of this content id
    /// and length, if any. `is_strict` is set on open and lock, which must also see changes that other
    /// clients made just before this host's own.
    pub fn outdated(&mut self, version: ContentVersion, is_strict: bool) -> Option<u64> {
        let (content, length) = version;
        let former_length = if is_strict { 0 } else { core::mem::take(&mut self.former_length) };
        if length < self.length.max(former_length) && !is_strict {
            // The kernel invalidates everything itself when a file shrinks. Report the length at once: after
            // an explicit invalidation it ignores replies in flight.
            self.length = length;
            return None;
        }
        let is_same = content == self.content || content == self.own_content && !is_strict;
        if !is_same {
            reached!("mount.pages_of_replaced_content_dropped");
        }
        if is_same && length >= self.length { (length > self.length).then_some(self.length) } else { Some(0) }
    }

    /// Records that the pages from `from` onwards were invalidated.
    pub fn dropped(&mut self, from: u64, version: ContentVersion) {
        let (content, length) = version;
        if length < self.length {
            self.former_length = self.former_length.max(self.length);
        }
        self.length = length;
        if from == 0 {
            self.content = content;
        }
    }

    /// Like `dropped`, for a length that may include buffered writes. Another client can append into a gap
    /// before those writes without changing the content id or that length, so the next open or lock
    /// invalidates all pages.
    pub fn on_invalidated(&mut self, from: u64, version: ContentVersion, stored_length: u64) {
        self.dropped(from, version);
        if version.1 > stored_length {
            self.content = FileId::NONE;
            self.own_content = version.0;
        }
    }

    /// Returns the length up to which the kernel may have cached the file.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// Records a write through the kernel. A write beyond a gap does not extend the cached length, because
    /// other clients may have written in the gap.
    pub fn written(&mut self, bytes: core::ops::Range<u64>) {
        if bytes.start <= self.length {
            self.length = self.length.max(bytes.end);
        } else {
            self.former_length = self.former_length.max(bytes.end);
        }
    }

    /// Records that the kernel itself set the file's length.
    pub fn resized(&mut self, length: u64) {
        self.length = length;
        self.former_length = 0;
    }

    /// Records a read that has reached the end of the file, from which the kernel takes the length.
    pub fn on_short_read(&mut self) {
        self.former_length = 0;
    }

    /// Records the content id that resulted from the kernel's writes.
    pub fn on_own_write_stored(&mut self, content: FileId) {
        self.own_content = content;
    }

    /// Marks the cached pages as invalid because the kernel's writes were rejected.
    pub fn mark_pages_invalid(&mut self) {
        self.content = FileId::NONE;
        self.own_content = FileId::NONE;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_invalidates_the_tail_and_a_foreign_overwrite_invalidates_everything() {
        let [first, second, third] = [5, 6, 7].map(FileId);
        let mut cached = Cached::new((first, 10));
        assert_eq!(cached.outdated((first, 10), true), None);
        assert_eq!(cached.outdated((first, 15), false), Some(10));
        assert_eq!(
            cached.outdated((first, 15), false),
            Some(10),
            "still outdated until the pages are dropped"
        );
        cached.dropped(10, (first, 15));
        cached.written(15..20);
        cached.written(30..40);
        cached.on_own_write_stored(second);
        assert_eq!(cached.outdated((second, 20), false), None);
        assert_eq!(cached.outdated((second, 20), true), Some(0));
        assert_eq!(cached.outdated((third, 20), false), Some(0));
        assert_eq!(cached.outdated((third, 3), false), None);
        assert_eq!(cached.outdated((third, 3), false), Some(0));
        cached.dropped(0, (third, 3));
        assert_eq!(cached.outdated((third, 3), true), None);
        cached.mark_pages_invalid();
        assert_eq!(cached.outdated((third, 3), false), Some(0));
    }

    #[test]
    fn length_below_the_kernels_is_reported_at_once_although_the_file_has_grown_since_a_lock() {
        let mut cached = Cached::new((FileId(5), 20_000));
        cached.on_invalidated(0, (FileId(6), 0), 0);
        cached.written(4_000..9_000);
        let mut after_read = cached;
        assert_eq!(cached.outdated((FileId(6), 9_000), false), None);
        assert_eq!(cached.outdated((FileId(6), 9_500), false), Some(9_000));
        after_read.on_short_read();
        assert_eq!(after_read.outdated((FileId(6), 9_000), false), Some(0));
    }

    #[test]
    fn length_below_a_write_beyond_a_gap_is_reported_at_once() {
        let mut cached = Cached::new((FileId(5), 0));
        cached.written(4_096..20_480);
        cached.on_invalidated(0, (FileId(6), 0), 0);
        assert_eq!(cached.outdated((FileId(6), 9_000), false), None);
    }

    #[test]
    fn open_invalidates_the_gap_before_a_buffered_write() {
        let version = (FileId(5), 172);
        let mut cached = Cached::new((version.0, 0));
        cached.written(131..172);
        cached.on_invalidated(0, version, 0);
        assert_eq!([false, true].map(|is_strict| cached.outdated(version, is_strict)), [None, Some(0)]);
        cached.on_invalidated(0, version, 172);
        assert_eq!(cached.outdated(version, true), None);
    }
}
