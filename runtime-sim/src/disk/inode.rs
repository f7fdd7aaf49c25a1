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
    what: What,
    /// A failed sync marked it clean, so no later sync writes it.
    forgotten: bool,
}

#[derive(Clone, Debug)]
enum What {
    Write { offset: u64, data: Vec<Bytes> },
    Cut { length: u64 },
}

/// A file's content.
#[derive(Clone, Debug, Default)]
pub(crate) struct Inode {
    pub(crate) cached: Pieces,
    pub(crate) durable: Pieces,
    unsynced: VecDeque<Change>,
    /// The cache holds a change that no sync will ever write.
    lost: bool,
    /// A failed sync of the whole volume lost data of this file. The file's next sync reports the error.
    pub(crate) has_pending_error: bool,
    /// The original value of each corrupted byte, by offset.
    pristine: BTreeMap<u64, u8>,
    bad_sectors: BTreeSet<u64>,
}

impl Inode {
    /// Writes into the cache.
    pub(crate) fn write(&mut self, order: u64, offset: u64, data: Vec<Bytes>) {
        let end = offset + data.iter().map(|piece| piece.len() as u64).sum::<u64>();
        self.cached.write(offset, &data);
        self.clear_damage(offset, end);
        self.unsynced.push_back(Change { order, what: What::Write { offset, data }, forgotten: false });
    }

    /// Truncates or extends the file in the cache.
    pub(crate) fn cut(&mut self, order: u64, length: u64) {
        self.cached.resize(length);
        self.clear_damage(length, u64::MAX);
        self.unsynced.push_back(Change { order, what: What::Cut { length }, forgotten: false });
    }

    /// Makes the changes that completed up to `mark` durable.
    pub(crate) fn sync(&mut self, mark: u64) {
        while self.unsynced.front().is_some_and(|change| change.order <= mark) {
            let change = self.unsynced.pop_front().expect("the queue is not empty");
            if change.forgotten {
                self.lost = true;
            } else {
                apply(&mut self.durable, &change.what);
            }
        }
    }

    /// Fails a sync up to `mark`, marking a random subset of its changes clean. Returns whether any was
    /// marked.
    pub(crate) fn fail_sync(&mut self, mark: u64, rng: &mut Rng) -> bool {
        let mut any = false;
        for change in self.unsynced.iter_mut().filter(|change| change.order <= mark) {
            if !change.forgotten && rng.chance(1, 2) {
                change.forgotten = true;
                any = true;
            }
        }
        any
    }

    /// Simulates a power cut: each unsynced change is kept, torn or lost.
    pub(crate) fn cut_power(&mut self, rng: &mut Rng, counts: &mut FaultCounts) {
        for change in std::mem::take(&mut self.unsynced) {
            if change.forgotten {
                counts.writes_lost += 1;
                continue;
            }
            match (rng.below(3), &change.what) {
                (0, what) => apply(&mut self.durable, what),
                (1, What::Write { offset, data }) => {
                    counts.writes_torn += 1;
                    tear(&mut self.durable, *offset, data, rng);
                }
                _ => counts.writes_lost += 1,
            }
        }
        self.cached = self.durable.clone();
        // The pending error existed only in memory.
        (self.lost, self.has_pending_error) = (false, false);
        let (length, durable) = (self.durable.len(), &self.durable);
        self.pristine.retain(|at, byte| *at < length && durable.byte(*at) != *byte);
        self.bad_sectors.retain(|sector| sector * SECTOR < length);
    }

    /// Makes the cached content durable, after an external edit.
    pub(crate) fn settle(&mut self) {
        self.unsynced.clear();
        self.lost = false;
        self.durable = self.cached.clone();
    }

    /// Returns whether a power cut may lose data.
    pub(crate) fn is_unsynced(&self) -> bool {
        self.lost || !self.unsynced.is_empty()
    }

    /// Returns the length of the durable prefix, which no unsynced change touches.
    pub(crate) fn synced_end(&self) -> u64 {
        let changed = self.unsynced.iter().map(|change| match change.what {
            What::Write { offset, .. } => offset,
            What::Cut { length } => length,
        });
        changed.min().unwrap_or(u64::MAX).min(self.durable.len())
    }

    /// Returns whether a read of this range fails.
    pub(crate) fn is_unreadable(&self, offset: u64, length: u64) -> bool {
        length > 0
            && self.bad_sectors.range(offset / SECTOR..=(offset + length - 1) / SECTOR).next().is_some()
    }

    /// Returns whether the byte is durable and no unsynced change covers it.
    fn is_at_rest(&self, at: u64) -> bool {
        at < self.durable.len()
            && at < self.cached.len()
            && !self.unsynced.iter().any(|change| match &change.what {
                What::Write { offset, data } => {
                    let length = data.iter().map(|piece| piece.len() as u64).sum::<u64>();
                    (*offset..offset + length).contains(&at)
                }
                What::Cut { length } => at >= *length,
            })
    }

    /// Flips a bit. Returns false if its byte is not at rest.
    pub(crate) fn flip(&mut self, bit: u64) -> bool {
        let at = bit / 8;
        if !self.is_at_rest(at) {
            return false;
        }
        let was = self.cached.byte(at);
        let right = *self.pristine.entry(at).or_insert(was);
        for bytes in [&mut self.cached, &mut self.durable] {
            let flipped = bytes.byte(at) ^ 1 << (bit % 8);
            bytes.write(at, &[Bytes::copy_from_slice(&[flipped])]);
        }
        if right == self.cached.byte(at) {
            self.pristine.remove(&at);
        }
        true
    }

    /// Returns the bytes of a sector, if all of them are at rest.
    pub(crate) fn sector_at_rest(&self, offset: u64) -> Option<Bytes> {
        let whole = (offset..offset + SECTOR).all(|at| self.is_at_rest(at));
        whole.then(|| self.cached.read(offset..offset + SECTOR))
    }

    /// Overwrites a sector at rest with wrong bytes.
    pub(crate) fn corrupt_sector(&mut self, offset: u64, bytes: &[u8]) {
        for (at, byte) in (offset..).zip(bytes) {
            let was = self.cached.byte(at);
            if *self.pristine.entry(at).or_insert(was) == *byte {
                self.pristine.remove(&at);
            }
        }
        self.write_durable(offset, Bytes::copy_from_slice(bytes));
    }

    /// Restores all corrupted bytes.
    pub(crate) fn repair(&mut self) {
        for (at, right) in std::mem::take(&mut self.pristine) {
            self.write_durable(at, Bytes::copy_from_slice(&[right]));
        }
    }

    fn write_durable(&mut self, offset: u64, bytes: Bytes) {
        let bytes = [bytes];
        self.cached.write(offset, &bytes);
        self.durable.write(offset, &bytes);
    }

    /// Makes a sector unreadable. Returns false if `offset` is beyond the end.
    pub(crate) fn make_unreadable(&mut self, offset: u64) -> bool {
        offset < self.cached.len() && {
            self.bad_sectors.insert(offset / SECTOR);
            true
        }
    }

    /// Returns whether the file has a corrupted byte or an unreadable sector.
    pub(crate) fn is_damaged(&self) -> bool {
        !(self.pristine.is_empty() && self.bad_sectors.is_empty())
    }

    /// Returns the start offset of each run of bytes that are still corrupted.
    pub(crate) fn flipped(&self) -> impl Iterator<Item = u64> + '_ {
        self.pristine.keys().copied().filter(|at| *at == 0 || !self.pristine.contains_key(&(at - 1)))
    }

    /// Returns the offsets of unreadable sectors.
    pub(crate) fn unreadable(&self) -> impl Iterator<Item = u64> + '_ {
        self.bad_sectors.iter().map(|sector| sector * SECTOR)
    }

    /// Forgets the damage in a range that has been overwritten.
    fn clear_damage(&mut self, from: u64, to: u64) {
        if !self.pristine.is_empty() {
            self.pristine.retain(|at, _| !(from..to).contains(at));
        }
        if !self.bad_sectors.is_empty() {
            let sectors = from / SECTOR..to.div_ceil(SECTOR);
            self.bad_sectors.retain(|sector| !sectors.contains(sector));
        }
    }
}

fn apply(bytes: &mut Pieces, what: &What) {
    match what {
        What::Write { offset, data } => bytes.write(*offset, data),
        What::Cut { length } => bytes.resize(*length),
    }
}

/// Performs a torn write: each sector is written or skipped at random.
fn tear(bytes: &mut Pieces, offset: u64, data: &[Bytes], rng: &mut Rng) {
    let whole = Bytes::from(data.concat());
    let mut at = 0;
    while at < whole.len() {
        let room = SECTOR - (offset + at as u64) % SECTOR;
        let end = whole.len().min(at + room as usize);
        if rng.chance(1, 2) {
            bytes.write(offset + at as u64, &[whole.slice(at..end)]);
        }
        at = end;
    }
}
