//! The pages of a shared mapping that the runtime keeps outside of memory. The kernel writes the same pages
//! back again and again, so only the latest version of each byte stays.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;

/// Ranges that do not overlap, by offset.
#[derive(Debug, Default)]
pub(super) struct SpilledPages {
    ranges: BTreeMap<u64, Bytes>,
    bytes: usize,
}

impl SpilledPages {
    pub(super) fn len(&self) -> usize {
        self.bytes
    }

    pub(super) fn count(&self) -> usize {
        self.ranges.len()
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = (u64, &Bytes)> {
        self.ranges.iter().map(|(at, data)| (*at, data))
    }

    pub(super) fn end(&self) -> u64 {
        self.iter().next_back().map_or(0, |(at, data)| at + data.len() as u64)
    }

    /// Iterates over the ranges that have a byte from `offset` up to `end`.
    pub(super) fn within(&self, offset: u64, end: u64) -> impl Iterator<Item = (u64, &Bytes)> {
        let preceding = self.ranges.range(..end).rev().map(|(at, data)| (*at, data));
        preceding.take_while(move |(at, data)| at + data.len() as u64 > offset)
    }

    pub(super) fn insert(&mut self, offset: u64, data: Bytes) {
        self.remove(offset, offset + data.len() as u64);
        self.add(offset, data);
    }

    fn add(&mut self, offset: u64, data: Bytes) {
        if !data.is_empty() {
            self.bytes += data.len();
            self.ranges.insert(offset, data);
        }
    }

    pub(super) fn remove(&mut self, offset: u64, end: u64) {
        let covered: Vec<(u64, Bytes)> =
            self.within(offset, end).map(|(at, data)| (at, data.clone())).collect();
        for (at, data) in covered {
            self.ranges.remove(&at);
            self.bytes -= data.len();
            self.add(at, data.slice(..offset.saturating_sub(at) as usize));
            self.add(end, data.slice((end - at).min(data.len() as u64) as usize..));
        }
    }

    /// Removes the first `length` bytes of a range that was sent, unless a newer write has replaced its
    /// beginning.
    pub(super) fn on_stored(&mut self, offset: u64, sent: &Bytes, length: usize) {
        // `sent` keeps its memory in use, so no newer write can have the same address.
        if let Some(current) = self.ranges.get(&offset).filter(|current| current.as_ptr() == sent.as_ptr()) {
            self.remove(offset, offset + length.min(current.len()) as u64);
        }
    }
}
