//! A leaf page: entries in key order, prefix-compressed. Each entry omits the prefix that its key shares with
//! the previous key:
//!
//! ```text
//! shared prefix length | suffix length | value length | key suffix | value
//! ```
//!
//! Lookup is a linear scan. For most entries, the shared prefix length alone shows whether they sort before
//! or after the search key.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::ops::Range;

use super::number;

/// Capacity grows in steps of this many bytes. Doubling would leave a third of the memory unused.
const CAPACITY_STEP: usize = 64;

/// A leaf page in its encoded form.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Leaf {
    bytes: Vec<u8>,
}

/// The byte ranges of one entry's fields.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    shared: usize,
    rest: Range<usize>,
    value: Range<usize>,
}

/// The position of a key, or where it would be inserted.
pub(super) struct Position {
    pub(super) at: usize,
    /// The length of the prefix that the key shares with the previous entry.
    shared: usize,
    pub(super) found: Option<Entry>,
}

fn common_prefix_length(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

fn put_head(out: &mut Vec<u8>, shared: usize, rest: usize, value: usize) {
    number::put_each(out, [shared, rest, value].map(|length| length as u64));
}

impl Leaf {
    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Validates `bytes` as a leaf, and returns it with its number of entries.
    pub(super) fn parse(bytes: &[u8]) -> Option<(Leaf, u64)> {
        let leaf = Leaf { bytes: Vec::from(bytes) };
        let mut at = 0;
        let mut entries = 0;
        let mut key = Vec::new();
        while at < bytes.len() {
            let entry = leaf.entry(at)?;
            let rest = &leaf.bytes[entry.rest];
            // Each key must sort after the previous one and omit their entire common prefix.
            let is_next = entry.shared <= key.len() && key.get(entry.shared) < rest.first();
            if !is_next && entries > 0 || entries == 0 && entry.shared > 0 {
                return None;
            }
            key.truncate(entry.shared);
            key.extend_from_slice(rest);
            at = entry.value.end;
            entries += 1;
        }
        Some((leaf, entries))
    }

    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    #[inline]
    fn entry(&self, mut at: usize) -> Option<Entry> {
        let (shared, rest, value) = match *self.bytes.get(at..)?.first_chunk()? {
            // Fast path: all three lengths fit in one byte each.
            [shared, rest, value] if (shared | rest | value) < 0x80 => {
                at += 3;
                (shared.into(), rest.into(), value.into())
            }
            _ => {
                let mut length = || number::read(&self.bytes, &mut at).map(|length| length as usize);
                (length()?, length()?, length()?)
            }
        };
        let end = at.checked_add(rest)?;
        let rest = at..end;
        let value = end..end.checked_add(value)?;
        (value.end <= self.bytes.len()).then_some(Entry { shared, rest, value })
    }

    /// The value of an entry that was found.
    pub(super) fn value(&self, entry: &Entry) -> &[u8] {
        &self.bytes[entry.value.clone()]
    }

    /// Reads the entry at `at`, and updates `key` from the previous key to this one. Returns the value and
    /// the offset of the next entry.
    pub(super) fn step(&self, at: usize, key: &mut Vec<u8>) -> Option<(&[u8], usize)> {
        let entry = self.entry(at)?;
        key.truncate(entry.shared);
        key.extend_from_slice(&self.bytes[entry.rest]);
        Some((&self.bytes[entry.value.clone()], entry.value.end))
    }

    pub(super) fn seek(&self, key: &[u8]) -> Position {
        let mut at = 0;
        let mut shared = 0;
        while let Some(entry) = self.entry(at) {
            match entry.shared.cmp(&shared) {
                // The entry differs from the search key at the same byte as its predecessor, so it also sorts
                // before the key.
                Ordering::Greater => {}
                // The entry exceeds its predecessor at a byte where that one matches the search key, so it
                // sorts after the key.
                Ordering::Less => break,
                Ordering::Equal => {
                    let rest = &self.bytes[entry.rest.clone()];
                    let wanted = &key[shared..];
                    let common_length = common_prefix_length(rest, wanted);
                    match rest[common_length..].first().cmp(&wanted[common_length..].first()) {
                        Ordering::Less => shared += common_length,
                        Ordering::Equal => return Position { at, shared, found: Some(entry) },
                        Ordering::Greater => break,
                    }
                }
            }
            at = entry.value.end;
        }
        Position { at, shared, found: None }
    }

    /// Inserts or replaces the entry for `key` at `position`.
    pub(super) fn put(&mut self, position: &Position, key: &[u8], value: &[u8]) {
        let mut new = Vec::with_capacity(key.len() + value.len() + 64);
        let rest = &key[position.shared..];
        put_head(&mut new, position.shared, rest.len(), value.len());
        new.extend_from_slice(rest);
        new.extend_from_slice(value);
        let end = match (&position.found, self.entry(position.at)) {
            (Some(old), _) => old.value.end,
            // The next entry may share a longer prefix with the new key than with its old predecessor.
            (None, Some(next)) if next.shared == position.shared => {
                let old = &self.bytes[next.rest.clone()];
                let extra_shared = common_prefix_length(old, rest);
                put_head(&mut new, next.shared + extra_shared, old.len() - extra_shared, next.value.len());
                new.extend_from_slice(&old[extra_shared..]);
                next.rest.end
            }
            (None, _) => position.at,
        };
        self.splice(position.at..end, &new);
    }

    pub(super) fn remove(&mut self, at: usize, entry: &Entry) {
        let mut new = Vec::new();
        let mut end = entry.value.end;
        if let Some(next) = self.entry(end).filter(|next| next.shared > entry.shared) {
            // The next entry must now store the prefix bytes that it shared with the removed key.
            let unshared = next.shared - entry.shared;
            put_head(&mut new, entry.shared, unshared + next.rest.len(), next.value.len());
            new.extend_from_slice(&self.bytes[entry.rest.start..entry.rest.start + unshared]);
            new.extend_from_slice(&self.bytes[next.rest.clone()]);
            end = next.rest.end;
        }
        self.splice(at..end, &new);
    }

    fn splice(&mut self, range: Range<usize>, new: &[u8]) {
        let old = self.bytes.len();
        let end = range.start + new.len();
        let length = old - range.len() + new.len();
        if length > self.bytes.capacity() {
            self.bytes.reserve_exact(length.next_multiple_of(CAPACITY_STEP) - old);
        }
        if length > old {
            self.bytes.resize(length, 0);
        }
        self.bytes.copy_within(range.end..old, end);
        self.bytes[range.start..end].copy_from_slice(new);
        self.bytes.truncate(length);
        if length + 4 * CAPACITY_STEP < self.bytes.capacity() {
            self.bytes.shrink_to(length.next_multiple_of(CAPACITY_STEP));
        }
    }

    /// Splits the page in the middle, or before the last entry. Returns the separator key and the right half,
    /// or `None` if there is only one entry.
    pub(super) fn split(&mut self, before_last: bool) -> Option<(Box<[u8]>, Leaf)> {
        let wanted = if before_last { self.len() } else { self.len() / 2 };
        let mut at = 0;
        let mut key = Vec::new();
        loop {
            let entry = self.entry(at)?;
            key.truncate(entry.shared);
            key.extend_from_slice(&self.bytes[entry.rest.clone()]);
            let is_last = entry.value.end == self.len();
            if at > 0 && (at >= wanted || is_last) {
                let mut right = Vec::with_capacity(self.len() - at + key.len());
                put_head(&mut right, 0, key.len(), entry.value.len());
                right.extend_from_slice(&key);
                right.extend_from_slice(&self.bytes[entry.value.start..]);
                self.bytes.truncate(at);
                self.bytes.shrink_to_fit();
                // The shortest prefix that separates this key from the previous one.
                key.truncate(entry.shared + 1);
                return Some((key.into(), Leaf { bytes: right }));
            }
            if is_last {
                return None;
            }
            at = entry.value.end;
        }
    }

    /// Adds the entries of the page that follows.
    pub(super) fn append(&mut self, next: &Leaf) {
        let Some(first) = next.entry(0) else { return };
        let mut at = 0;
        let mut last = Vec::new();
        while let Some((_, end)) = self.step(at, &mut last) {
            at = end;
        }
        let key = &next.bytes[first.rest.clone()];
        let shared = common_prefix_length(&last, key);
        let mut new = Vec::with_capacity(next.len() + 8);
        put_head(&mut new, shared, key.len() - shared, first.value.len());
        new.extend_from_slice(&key[shared..]);
        new.extend_from_slice(&next.bytes[first.value.start..]);
        self.splice(at..at, &new);
    }
}
