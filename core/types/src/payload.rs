//! Bytes with their checksums: CRC32 of each 64 KiB block, computed once where the bytes arrive.

use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The number of bytes that one checksum covers. This is a format constant: changing it changes every
/// sidecar.
pub const BLOCK_BYTES: u64 = 64 * 1024;

/// The largest payload of one frame, one disk read and one disk write, in bytes.
pub const MAX_PAYLOAD: u32 = 1024 * 1024;

/// The longest record that can be appended to a file, and the longest batch of records, in bytes.
pub const MAX_BATCH: u64 = 16 * 1024 * 1024;

/// Bytes at an offset in a chunk (or file), with the CRC32 of each piece.
///
/// The bytes are split at the chunk's 64 KiB block boundaries. Inner pieces are therefore whole blocks, and
/// the CRCs of adjacent payloads can be joined with [`combine`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Payload {
    /// The offset of the first byte in the chunk.
    pub offset: u64,
    pub bytes: Bytes,
    /// CRC32 (IEEE) of each piece, in order; one for each of [`pieces`].
    pub crcs: Vec<u32>,
}

impl Payload {
    /// Creates a payload and computes its checksums. Both runtimes and the client checksum data only here.
    pub fn new(offset: u64, bytes: Bytes) -> Payload {
        let crcs = pieces(offset, bytes.len() as u64)
            .map(|(start, length)| crc32fast::hash(&bytes[start as usize..(start + length) as usize]))
            .collect();
        Payload { offset, bytes, crcs }
    }

    /// Length in bytes.
    pub fn len(&self) -> u64 {
        self.bytes.len() as u64
    }

    /// Whether it has no bytes.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Returns the chunk offset just past the last byte.
    pub fn end(&self) -> u64 {
        self.offset + self.len()
    }

    /// Returns whether the checksums match the bytes.
    pub fn is_intact(&self) -> bool {
        *self == Payload::new(self.offset, self.bytes.clone())
    }

    /// Returns the chunk range `offset..offset + length`, which must lie within the payload. Only the
    /// checksums of cut pieces are recomputed.
    pub fn slice(&self, offset: u64, length: u64) -> Payload {
        assert!(offset >= self.offset && offset + length <= self.end(), "slice outside of the payload");
        let start = (offset - self.offset) as usize;
        let bytes = self.bytes.slice(start..start + length as usize);
        if offset == self.offset && length == self.len() {
            return self.clone();
        }
        let first_piece = offset / BLOCK_BYTES - self.offset / BLOCK_BYTES;
        let crcs = pieces(offset, length)
            .enumerate()
            .map(|(i, (at, piece))| {
                let is_start_cut = at == 0 && !offset.is_multiple_of(BLOCK_BYTES) && offset != self.offset;
                let end = offset + at + piece;
                let is_end_cut = !end.is_multiple_of(BLOCK_BYTES) && end != self.end();
                if is_start_cut || is_end_cut {
                    crc32fast::hash(&bytes[at as usize..(at + piece) as usize])
                } else {
                    self.crcs[first_piece as usize + i]
                }
            })
            .collect();
        Payload { offset, bytes, crcs }
    }

    /// CRC32 of all its bytes, joined from the pieces'.
    pub fn crc(&self) -> u32 {
        pieces(self.offset, self.len())
            .zip(&self.crcs)
            .fold(0, |crc, ((_, length), piece)| combine(crc, *piece, length))
    }
}

/// The pieces of `length` bytes at `offset`: `(start within the bytes, length)`, cut at multiples of
/// [`BLOCK_BYTES`] of the chunk.
pub fn pieces(offset: u64, length: u64) -> impl Iterator<Item = (u64, u64)> {
    let mut at = 0;
    core::iter::from_fn(move || {
        let start = at;
        let room = BLOCK_BYTES - (offset + start) % BLOCK_BYTES;
        let piece = room.min(length - start);
        at += piece;
        (piece > 0).then_some((start, piece))
    })
}

/// CRC32 of two byte strings joined, from their CRCs and the second one's length.
pub fn combine(first: u32, second: u32, second_length: u64) -> u32 {
    // Most files have one block, so `first` is usually 0. The general algorithm takes hundreds of steps.
    if first == 0 {
        return second;
    }
    let mut hasher = crc32fast::Hasher::new_with_initial_len(first, 0);
    hasher.combine(&crc32fast::Hasher::new_with_initial_len(second, second_length));
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn a_slice_has_the_checksums_of_its_bytes(
            offset in 0_u64..300_000, length in 1_u64..200_000, start_fraction in 0.0..1.0_f64, length_fraction in 0.0..1.0_f64,
        ) {
            let bytes: Vec<u8> = (0..length).map(|i| (i * 31 % 251) as u8).collect();
            let whole = Payload::new(offset, Bytes::from(bytes));
            let start = (length as f64 * start_fraction) as u64;
            let slice_length = ((length - start) as f64 * length_fraction) as u64;
            let part = whole.slice(offset + start, slice_length);
            prop_assert!(part.is_intact());
            prop_assert_eq!(whole.crc(), crc32fast::hash(&whole.bytes));
        }
    }
}
