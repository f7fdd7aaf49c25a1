//! A worst-case model of the kernel's page cache for one file. When it learns of a greater length, it adopts
//! the length first and drops its pages only after the next read. It writes a dirty page back only when it
//! must.

use std::collections::BTreeMap;

use cairn_core::time::UnixNs;

use crate::workloads::hosts::model::Write;

/// Small, so that a file of a few hundred bytes has several pages.
const PAGE: usize = 64;

#[derive(Debug, Default)]
pub(in crate::workloads::hosts) struct Pages {
    /// The file length that the kernel was given.
    size: u64,
    /// Whole pages from the start of the file. The last one is padded with zeros.
    bytes: Vec<u8>,
    /// The pages that a shared mapping has changed, by offset, as the writes that store them.
    dirty: BTreeMap<usize, Write>,
    is_invalidation_due: bool,
    /// Where a short read has found the end of the file, below `size`. A mapping gets `SIGBUS` beyond it.
    short_read_end: Option<u64>,
}

impl Pages {
    pub(in crate::workloads::hosts) fn set_size(&mut self, size: u64) {
        if size < self.size {
            self.drop_from(0);
        }
        self.is_invalidation_due |= size != self.size;
        self.size = size;
        self.short_read_end = None;
    }

    /// Raises the length, as storing data in the cache does.
    pub(in crate::workloads::hosts) fn extend(&mut self, size: u64) {
        self.size = self.size.max(size);
    }

    /// Completes a deferred invalidation.
    pub(super) fn catch_up(&mut self) {
        if std::mem::take(&mut self.is_invalidation_due) {
            self.drop_from(0);
        }
    }

    /// Drops the clean pages from an offset onwards.
    pub(in crate::workloads::hosts) fn drop_from(&mut self, offset: u64) {
        self.bytes.truncate(offset as usize / PAGE * PAGE);
    }

    pub(in crate::workloads::hosts) fn written(&mut self, offset: u64, bytes: &[u8]) {
        self.bytes.iter_mut().skip(offset as usize).zip(bytes).for_each(|(cached, new)| *cached = *new);
        self.extend(offset + bytes.len() as u64);
    }

    /// Changes a byte through a shared mapping, if its page is cached. Returns the write that will store the
    /// page.
    pub(in crate::workloads::hosts) fn store_mapped(
        &mut self,
        offset: u64,
        byte: u8,
        at: UnixNs,
    ) -> Option<Write> {
        let offset =
            usize::try_from(offset).ok().filter(|_| offset < self.short_read_end.unwrap_or(self.size))?;
        *self.bytes.get_mut(offset)? = byte;
        let start = offset / PAGE * PAGE;
        let end = (start + PAGE).min(self.size as usize);
        let write = (Some(start as u64), self.bytes[start..end].to_vec(), at);
        self.dirty.insert(start, write.clone());
        Some(write)
    }

    /// Starts to write back the dirty pages.
    pub(in crate::workloads::hosts) fn take_dirty(&mut self) -> Vec<Write> {
        std::mem::take(&mut self.dirty).into_values().collect()
    }

    /// Returns the offset and length that must be read to have all pages.
    pub(in crate::workloads::hosts) fn missing(&self) -> (u64, usize) {
        let end = (self.size as usize).next_multiple_of(PAGE);
        (self.bytes.len() as u64, end.saturating_sub(self.bytes.len()))
    }

    /// Caches the bytes that were read, and returns what a program sees.
    pub(in crate::workloads::hosts) fn fill(&mut self, bytes: &[u8]) -> Vec<u8> {
        let end = self.bytes.len() + self.missing().1;
        self.bytes.extend_from_slice(bytes);
        if (self.bytes.len() as u64) < self.size {
            self.short_read_end = Some(self.bytes.len() as u64);
        }
        self.bytes.resize(end, 0);
        self.bytes[..self.size as usize].to_vec()
    }
}
