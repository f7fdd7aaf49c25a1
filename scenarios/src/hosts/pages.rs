//! A worst-case model of the kernel's page cache for one file. When it learns of a greater length, it adopts
//! the length first and drops its pages only after the next read.

/// Small, so that a file of a few hundred bytes has several pages.
const PAGE: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Pages {
    /// The file length that the kernel was given.
    pub(super) size: u64,
    /// Whole pages from the start of the file. The last one is padded with zeros.
    bytes: Vec<u8>,
    is_invalidation_due: bool,
}

impl Pages {
    pub(super) fn set_size(&mut self, size: u64) {
        if size < self.size {
            self.drop_from(0);
        }
        self.is_invalidation_due |= size != self.size;
        self.size = size;
    }

    /// Completes a deferred invalidation.
    pub(super) fn catch_up(&mut self) {
        if std::mem::take(&mut self.is_invalidation_due) {
            self.drop_from(0);
        }
    }

    pub(super) fn drop_from(&mut self, offset: u64) {
        self.bytes.truncate(offset as usize / PAGE * PAGE);
    }

    pub(super) fn written(&mut self, offset: u64, bytes: &[u8]) {
        self.bytes.iter_mut().skip(offset as usize).zip(bytes).for_each(|(cached, new)| *cached = *new);
        self.size = self.size.max(offset + bytes.len() as u64);
    }

    /// Returns the offset and length that must be read to have all pages.
    pub(super) fn missing(&self) -> (u64, usize) {
        let end = (self.size as usize).next_multiple_of(PAGE);
        (self.bytes.len() as u64, end.saturating_sub(self.bytes.len()))
    }

    /// Caches the bytes that were read, and returns what a program sees.
    pub(super) fn fill(&mut self, bytes: &[u8]) -> Vec<u8> {
        let end = self.bytes.len() + self.missing().1;
        self.bytes.extend_from_slice(bytes);
        self.bytes.resize(end, 0);
        self.bytes[..self.size as usize].to_vec()
    }
}
