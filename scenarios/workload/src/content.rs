//! Generated file contents. Every byte is a function of the content's number and length and of its offset, so
//! checking a file needs no stored copy.

use std::cell::RefCell;
use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The contents of one file. The first eight bytes encode the number and the length, so a reader can verify
/// the rest from them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Content {
    /// Unique within a run.
    pub number: u32,
    /// The length in bytes.
    pub length: u32,
}

thread_local! {
    /// A cache of generated contents, because each is written, read and compared many times.
    static CACHE: RefCell<Cache> = const { RefCell::new(Cache { contents: BTreeMap::new(), bytes: 0 }) };
}

struct Cache {
    contents: BTreeMap<Content, (Bytes, u32)>,
    bytes: usize,
}

/// Larger contents are not cached.
const MAX_CACHED_LENGTH: u32 = 1 << 20;
/// Capacity of the cache in bytes.
const MAX_CACHE_BYTES: usize = 16 << 20;

impl Content {
    /// Returns up to `length` bytes at `offset`.
    pub fn bytes(self, offset: u64, length: u64) -> Bytes {
        let end = offset.saturating_add(length).min(u64::from(self.length));
        if offset >= end {
            return Bytes::new();
        }
        if self.length <= MAX_CACHED_LENGTH {
            return self.whole().0.slice(offset as usize..end as usize);
        }
        self.generate(offset, end)
    }

    /// Returns all bytes and their CRC32.
    fn whole(self) -> (Bytes, u32) {
        CACHE.with_borrow_mut(|cache| {
            if let Some(entry) = cache.contents.get(&self) {
                return entry.clone();
            }
            if cache.bytes > MAX_CACHE_BYTES {
                *cache = Cache { contents: BTreeMap::new(), bytes: 0 };
            }
            let bytes = self.generate(0, self.length.into());
            let entry = (bytes.clone(), crc32fast::hash(&bytes));
            cache.bytes += bytes.len();
            cache.contents.insert(self, entry.clone());
            entry
        })
    }

    fn generate(self, offset: u64, end: u64) -> Bytes {
        let first = offset / 8;
        let mut out = vec![0; (end.div_ceil(8) - first) as usize * 8];
        for (index, word_bytes) in (first..).zip(out.as_chunks_mut().0) {
            *word_bytes = self.word(index).to_le_bytes();
        }
        let skip = (offset - first * 8) as usize;
        Bytes::from(out).slice(skip..skip + (end - offset) as usize)
    }

    /// Returns the offset of the first wrong byte in `data`, which was read at `offset`.
    pub fn first_difference(self, offset: u64, data: &[u8]) -> Option<u64> {
        let expected = self.bytes(offset, data.len() as u64);
        if expected == data {
            return None;
        }
        let at = expected.iter().zip(data).take_while(|(a, b)| a == b).count();
        Some(offset + at as u64)
    }

    /// Parses the content that a file's first eight bytes identify.
    pub fn from_header(header: &[u8]) -> Option<Content> {
        let word = u64::from_le_bytes(header.get(..8)?.try_into().ok()?);
        Some(Content { number: (word >> 32) as u32, length: word as u32 })
    }

    /// Formats the content as `#number(length)`.
    pub fn brief(self) -> String {
        format!("#{}({})", self.number, self.length)
    }

    /// Returns the CRC32 of the whole content.
    pub fn crc(self) -> u32 {
        if self.length <= MAX_CACHED_LENGTH {
            return self.whole().1;
        }
        let mut hasher = crc32fast::Hasher::new();
        let mut at = 0;
        while at < u64::from(self.length) {
            let piece = self.bytes(at, 1 << 20);
            hasher.update(&piece);
            at += piece.len() as u64;
        }
        hasher.finalize()
    }

    /// Returns SplitMix64 of the content id and the word index (Steele, Lea and Flood, "Fast splittable
    /// pseudorandom number generators").
    fn word(self, index: u64) -> u64 {
        let id = u64::from(self.number) << 32 | u64::from(self.length);
        if index == 0 {
            return id;
        }
        let mut z = id.wrapping_add(index.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        z = (z ^ z >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ z >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ z >> 31
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn range_matches_slice_of_whole_content(length in 0_u32..5000, offset in 0_u64..6000, wanted in 0_u64..6000) {
            let content = Content { number: 7, length };
            let whole = content.bytes(0, 1 << 20);
            prop_assert_eq!(whole.len(), length as usize);
            let start = (offset as usize).min(whole.len());
            let end = (offset.saturating_add(wanted) as usize).min(whole.len());
            prop_assert_eq!(&content.bytes(offset, wanted)[..], &whole[start..end.max(start)]);
            prop_assert_eq!(content.crc(), crc32fast::hash(&whole));
            prop_assert_eq!(content.generate(0, length.into()), whole);
        }

        #[test]
        fn first_difference_locates_a_wrong_byte(length in 1_u32..9000, from in 0_u64..9000, at in 0_usize..9000) {
            let content = Content { number: 9, length };
            let from = from % u64::from(length);
            let mut bytes = content.bytes(from, 1 << 20).to_vec();
            prop_assert_eq!(content.first_difference(from, &bytes), None);
            let at = at % bytes.len();
            bytes[at] ^= 1;
            prop_assert_eq!(content.first_difference(from, &bytes), Some(from + at as u64));
        }
    }

    #[test]
    fn header_identifies_the_content() {
        let content = Content { number: 3, length: 100 };
        assert_eq!(Content::from_header(&content.bytes(0, 8)), Some(content));
        assert_eq!(Content::from_header(&[1, 2, 3]), None);
    }

    #[test]
    fn extra_bytes_differ_at_the_end_of_the_content() {
        let content = Content { number: 1, length: 4 };
        let mut bytes = content.bytes(0, 4).to_vec();
        bytes.push(0);
        assert_eq!(content.first_difference(0, &bytes), Some(4));
    }
}
