//! Protects the bytes of a stream or an exclusive appender from a buffer that the master has refused in its
//! favor.
//!
//! Both only extend a file, so a write at the old end of the file would replace their acknowledged bytes.
//! Once the writer has left, the mount therefore fetches the file's length. It resends the buffer unless the
//! two overlap, and otherwise gives it up for rescue.

use super::WritePath;
use super::inode::Inode;
use crate::ContentVersion;
use cairn_core_types::message::FileStatus;

impl Inode {
    /// Records the version after an edit of this mount. It may include the bytes of an exclusive writer.
    pub(super) fn rebase(&mut self, (content, length): ContentVersion) {
        self.base = (content, if self.exclusion.is_some() { length.min(self.base.1) } else { length });
    }
}

impl WritePath {
    /// Decides what becomes of a refused buffer. `status` was fetched after the exclusive writer had left.
    pub(super) fn end_exclusion(&mut self, inode: &mut Inode, status: &FileStatus) {
        let Some(refusal) = inode.exclusion.take() else { return };
        let (content, length) = inode.base;
        // With another content id, the file may have been truncated before it was extended.
        let added = if status.id == content { length } else { 0 }..status.length;
        let overlaps =
            |offset: u64, size: usize| offset.max(added.start) < added.end.min(offset + size as u64);
        if inode
            .buffer
            .writes()
            .iter()
            .any(|(offset, data)| offset.is_some_and(|at| overlaps(at, data.len())))
        {
            self.lose_changes(inode, refusal.into());
        }
    }
}
