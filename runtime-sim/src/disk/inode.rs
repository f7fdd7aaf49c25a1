//! The contents of one simulated file: cached bytes, durable bytes, and the unsynced changes between them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use cairn_core::rng::Rng;

use super::pieces::Pieces;
use crate::outcome::FaultCounts;

/// The unit of atomic writes, in bytes.
pub(crate) const SECTOR: u64 = 512;

/// A change that is in the cache and not yet durable.
#[derive(Clone, Debug)]
struct Change {
    /// Its position in the volume's completion order.
    order: u64,
    op: ContentOp,
    /// A failed sync marked it clean, so no later sync writes it.
    is_dropped: bool,
}

#[derive(Clone, Debug)]
enum ContentOp {
    Write { offset: u64, data: Vec<Bytes> },
    Resize { length: u64 },
}

/// A file's content.
#[derive(Clone, Debug, Default)]
pub(crate) struct Inode {
    pub(crate) cached: Pieces,
    pub(crate) durable: Pieces,
    unsynced: VecDeque<Change>,
    /// The cache holds a change that no sync will ever write.
    has_dropped_changes: bool,
    /// A failed sync of the whole volume lost data of this file. The file's next sync reports the error.
    pub(crate) has_pending_error: bool,
    /// The original value of each corrupted byte, by offset.
    original_bytes: BTreeMap<u64, u8>,
    bad_sectors: BTreeSet<u64>,
}

impl Inode {
    /// Writes into the cache.
    pub(crate) fn write(&mut self, order: u64, offset: u64, data: Vec<Bytes>) {
        let end = offset + data.iter().map(|piece| piece.len() as u64).sum::<u64>();
        self.cached.write(offset, &data);
        self.clear_damage(offset, end);
        self.unsynced.push_back(Change { order, op: ContentOp::Write { offset, data }, is_dropped: false });
    }

    /// Truncates or extends the file in the cache.
    pub(crate) fn resize(&mut self, order: u64, length: u64) {
        self.cached.resize(length);
        self.clear_damage(length, u64::MAX);
        self.unsynced.push_back(Change { order, op: ContentOp::Resize { length }, is_dropped: false });
    }

    /// Makes the changes that completed up to `sync_horizon` durable.
    pub(crate) fn sync(&mut self, sync_horizon: u64) {
        while self.unsynced.front().is_some_and(|change| change.order <= sync_horizon) {
            let change = self.unsynced.pop_front().expect("the queue is not empty");
            if change.is_dropped {
                self.has_dropped_changes = true;
            } else {
                apply(&mut self.durable, &change.op);
            }
        }
    }

    /// Fails a sync up to `sync_horizon`, marking a random subset of its changes clean. Returns whether any
    /// was marked.
    pub(crate) fn fail_sync(&mut self, sync_horizon: u64, rng: &mut Rng) -> bool {
        let mut dropped_any = false;
        for change in self.unsynced.iter_mut().filter(|change| change.order <= sync_horizon) {
            if !change.is_dropped && rng.chance(1, 2) {
                change.is_dropped = true;
                dropped_any = true;
            }
        }
        dropped_any
    }

    /// Simulates a power cut: each unsynced change is kept, torn or lost.
    pub(crate) fn cut_power(&mut self, rng: &mut Rng, counts: &mut FaultCounts) {
        for change in std::mem::take(&mut self.unsynced) {
            if change.is_dropped {
                counts.writes_lost += 1;
                continue;
            }
            match (rng.below(3), &change.op) {
                (0, op) => apply(&mut self.durable, op),
                (1, ContentOp::Write { offset, data }) => {
                    counts.writes_torn += 1;
                    write_torn(&mut self.durable, *offset, data, rng);
                }
                _ => counts.writes_lost += 1,
            }
        }
        self.cached = self.durable.clone();
        // The pending error existed only in memory.
        self.has_pending_error = false;
        self.has_dropped_changes = false;
        let length = self.durable.len();
        self.original_bytes
            .retain(|position, byte| *position < length && self.durable.byte(*position) != *byte);
        self.bad_sectors.retain(|sector| sector * SECTOR < length);
    }

    /// Makes the cached content durable, after an external edit.
    pub(crate) fn make_durable(&mut self) {
        self.unsynced.clear();
        self.has_dropped_changes = false;
        self.durable = self.cached.clone();
    }

    /// Returns whether a power cut may lose data.
    pub(crate) fn is_unsynced(&self) -> bool {
        self.has_dropped_changes || !self.unsynced.is_empty()
    }

    /// Returns the length of the durable prefix, which no unsynced change touches.
    pub(crate) fn synced_end(&self) -> u64 {
        let changed = self.unsynced.iter().map(|change| match change.op {
            ContentOp::Write { offset, .. } => offset,
            ContentOp::Resize { length } => length,
        });
        changed.min().unwrap_or(u64::MAX).min(self.durable.len())
    }

    /// Returns whether a read of this range fails.
    pub(crate) fn is_unreadable(&self, offset: u64, length: u64) -> bool {
        length > 0
            && self.bad_sectors.range(offset / SECTOR..=(offset + length - 1) / SECTOR).next().is_some()
    }

    /// Returns whether the byte is durable and no unsynced change covers it.
    fn is_at_rest(&self, position: u64) -> bool {
        position < self.durable.len()
            && position < self.cached.len()
            && !self.unsynced.iter().any(|change| match &change.op {
                ContentOp::Write { offset, data } => {
                    let length = data.iter().map(|piece| piece.len() as u64).sum::<u64>();
                    (*offset..offset + length).contains(&position)
                }
                ContentOp::Resize { length } => position >= *length,
            })
    }

    /// Flips a bit. Returns false if its byte is not at rest.
    pub(crate) fn flip(&mut self, bit: u64) -> bool {
        let position = bit / 8;
        if !self.is_at_rest(position) {
            return false;
        }
        let current = self.cached.byte(position);
        let original = *self.original_bytes.entry(position).or_insert(current);
        for bytes in [&mut self.cached, &mut self.durable] {
            let corrupted = bytes.byte(position) ^ 1 << (bit % 8);
            bytes.write(position, &[Bytes::copy_from_slice(&[corrupted])]);
        }
        if original == self.cached.byte(position) {
            self.original_bytes.remove(&position);
        }
        true
    }

    /// Returns the bytes of a sector, if all of them are at rest.
    pub(crate) fn sector_at_rest(&self, offset: u64) -> Option<Bytes> {
        let is_at_rest = (offset..offset + SECTOR).all(|position| self.is_at_rest(position));
        is_at_rest.then(|| self.cached.read(offset..offset + SECTOR))
    }

    /// Overwrites a sector at rest with wrong bytes.
    pub(crate) fn corrupt_sector(&mut self, offset: u64, bytes: &[u8]) {
        for (position, byte) in (offset..).zip(bytes) {
            let current = self.cached.byte(position);
            if *self.original_bytes.entry(position).or_insert(current) == *byte {
                self.original_bytes.remove(&position);
            }
        }
        self.write_durable(offset, Bytes::copy_from_slice(bytes));
    }

    /// Restores all corrupted bytes.
    pub(crate) fn repair(&mut self) {
        for (position, original) in std::mem::take(&mut self.original_bytes) {
            self.write_durable(position, Bytes::copy_from_slice(&[original]));
        }
    }

    fn write_durable(&mut self, offset: u64, bytes: Bytes) {
        let bytes = [bytes];
        self.cached.write(offset, &bytes);
        self.durable.write(offset, &bytes);
    }

    /// Makes a sector unreadable. Returns false if `offset` is beyond the end.
    pub(crate) fn make_unreadable(&mut self, offset: u64) -> bool {
        if offset >= self.cached.len() {
            return false;
        }
        self.bad_sectors.insert(offset / SECTOR);
        true
    }

    /// Returns whether the file has a corrupted byte or an unreadable sector.
    pub(crate) fn is_damaged(&self) -> bool {
        !(self.original_bytes.is_empty() && self.bad_sectors.is_empty())
    }

    /// Returns the start offset of each run of bytes that are still corrupted.
    pub(crate) fn corrupted(&self) -> impl Iterator<Item = u64> + '_ {
        self.original_bytes
            .keys()
            .copied()
            .filter(|position| *position == 0 || !self.original_bytes.contains_key(&(position - 1)))
    }

    /// Returns the offsets of unreadable sectors.
    pub(crate) fn unreadable(&self) -> impl Iterator<Item = u64> + '_ {
        self.bad_sectors.iter().map(|sector| sector * SECTOR)
    }

    /// Forgets the damage in a range that has been overwritten.
    fn clear_damage(&mut self, from: u64, to: u64) {
        if !self.original_bytes.is_empty() {
            self.original_bytes.retain(|position, _| !(from..to).contains(position));
        }
        if !self.bad_sectors.is_empty() {
            let sectors = from / SECTOR..to.div_ceil(SECTOR);
            self.bad_sectors.retain(|sector| !sectors.contains(sector));
        }
    }
}

fn apply(bytes: &mut Pieces, op: &ContentOp) {
    match op {
        ContentOp::Write { offset, data } => bytes.write(*offset, data),
        ContentOp::Resize { length } => bytes.resize(*length),
    }
}

/// Performs a torn write: each sector is written or skipped at random.
fn write_torn(bytes: &mut Pieces, offset: u64, data: &[Bytes], rng: &mut Rng) {
    let whole = Bytes::from(data.concat());
    let mut position = 0;
    while position < whole.len() {
        let sector_rest = SECTOR - (offset + position as u64) % SECTOR;
        let end = whole.len().min(position + sector_rest as usize);
        if rng.chance(1, 2) {
            bytes.write(offset + position as u64, &[whole.slice(position..end)]);
        }
        position = end;
    }
}
