//! A file's bytes, stored as the buffers in which they were written. Large writes are not copied, and block
//! checksums are cached until the data changes.

use std::ops::Range;
use std::sync::OnceLock;

use bytes::Bytes;
use cairn_core::payload::{BLOCK_BYTES, Payload, combine, pieces};

/// Adjacent pieces are merged up to this size, so that many small writes do not fragment the file.
const MAX_MERGED_PIECE_BYTES: usize = 4096;

/// The content of holes.
static ZEROS: [u8; 64 * 1024] = [0; 64 * 1024];

/// A file's content. Clones share the bytes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pieces {
    /// The pieces with their start offsets, in order and without gaps.
    pieces: Vec<(u64, Bytes)>,
    length: u64,
    /// The CRC32 of each block of [`BLOCK_BYTES`], computed lazily.
    block_crcs: Vec<OnceLock<u32>>,
    /// The whole content in one buffer, built when a read covers at least half of it.
    joined: OnceLock<Bytes>,
}

impl From<&[u8]> for Pieces {
    fn from(bytes: &[u8]) -> Pieces {
        let mut content = Pieces::default();
        content.write(0, &[Bytes::copy_from_slice(bytes)]);
        content
    }
}

impl Pieces {
    pub(crate) fn len(&self) -> u64 {
        self.length
    }

    /// Writes the buffers consecutively at `offset`.
    pub(crate) fn write(&mut self, offset: u64, data: &[Bytes]) {
        self.extend_to(offset);
        let end = offset + data.iter().map(|piece| piece.len() as u64).sum::<u64>();
        if offset == self.length {
            data.iter().for_each(|piece| self.push(piece.clone()));
        } else {
            let first = self.split(offset);
            let last = self.split(end.min(self.length));
            let mut at = offset;
            let new = data.iter().filter(|piece| !piece.is_empty()).map(|piece| {
                let start = at;
                at += piece.len() as u64;
                (start, piece.clone())
            });
            self.pieces.splice(first..last, new);
            self.length = self.length.max(end);
        }
        self.invalidate_from(offset);
    }

    /// Truncates, or extends with zeros.
    pub(crate) fn resize(&mut self, length: u64) {
        if length < self.length {
            let first = self.split(length);
            self.pieces.truncate(first);
            self.length = length;
        }
        self.extend_to(length);
        self.invalidate_from(length);
    }

    fn extend_to(&mut self, length: u64) {
        let from = self.length;
        while self.length < length {
            let missing = (length - self.length).min(ZEROS.len() as u64) as usize;
            self.pieces.push((self.length, Bytes::from_static(&ZEROS[..missing])));
            self.length += missing as u64;
        }
        if from < length {
            self.invalidate_from(from);
        }
    }

    /// Appends a piece, merging it with preceding small ones. A byte is copied about once per doubling of its
    /// piece's size.
    fn push(&mut self, mut piece: Bytes) {
        if piece.is_empty() {
            return;
        }
        self.length += piece.len() as u64;
        while let Some((_, last)) = self.pieces.last()
            && last.len() <= 2 * piece.len()
            && last.len() + piece.len() <= MAX_MERGED_PIECE_BYTES
        {
            piece = Bytes::from([&last[..], &piece[..]].concat());
            self.pieces.pop();
        }
        self.pieces.push((self.length - piece.len() as u64, piece));
    }

    /// Returns the index of the piece that begins at `at`, splitting a piece if necessary.
    fn split(&mut self, at: u64) -> usize {
        let next = self.pieces.partition_point(|(start, _)| *start < at);
        let Some((start, piece)) = next.checked_sub(1).map(|before| &mut self.pieces[before]) else {
            return 0;
        };
        let prefix_length = (at - *start) as usize;
        if prefix_length < piece.len() {
            let rest = piece.split_off(prefix_length);
            self.pieces.insert(next, (at, rest));
        }
        next
    }

    /// Invalidates the cached data from offset `from` on.
    fn invalidate_from(&mut self, from: u64) {
        self.joined.take();
        self.block_crcs.truncate((from / BLOCK_BYTES) as usize);
        self.block_crcs.resize_with(self.length.div_ceil(BLOCK_BYTES) as usize, OnceLock::new);
    }

    /// Returns a range, which must lie within the file.
    pub(crate) fn read(&self, range: Range<u64>) -> Bytes {
        let length = range.end - range.start;
        let first = self.slices(range.clone()).next().unwrap_or_default();
        if first.len() as u64 == length {
            return first;
        }
        let join = |range: Range<u64>| {
            let mut joined = Vec::with_capacity((range.end - range.start) as usize);
            self.slices(range).for_each(|slice| joined.extend_from_slice(&slice));
            Bytes::from(joined)
        };
        if length < self.length / 2 && self.joined.get().is_none() {
            return join(range);
        }
        let whole = self.joined.get_or_init(|| join(0..self.length));
        whole.slice(range.start as usize..range.end as usize)
    }

    /// Yields a range piece by piece.
    fn slices(&self, range: Range<u64>) -> impl Iterator<Item = Bytes> {
        let Range { start, end } = range;
        assert!(start <= end && end <= self.length, "{start}..{end} of {} bytes", self.length);
        let first = self.pieces.partition_point(|(at, _)| *at <= start).saturating_sub(1);
        let overlapping = self.pieces[first..].iter().take_while(move |(at, _)| *at < end);
        overlapping.map(move |(at, piece)| {
            let from = start.saturating_sub(*at);
            let to = (end - at).min(piece.len() as u64);
            piece.slice(from as usize..to as usize)
        })
    }

    /// Returns the whole content.
    pub(crate) fn whole(&self) -> Bytes {
        self.read(0..self.length)
    }

    pub(crate) fn byte(&self, at: u64) -> u8 {
        let piece = self.pieces.partition_point(|(start, _)| *start <= at) - 1;
        let (start, bytes) = &self.pieces[piece];
        bytes[(at - start) as usize]
    }

    /// Returns a range with its checksums, as a disk read does.
    pub(crate) fn payload(&self, range: Range<u64>) -> Payload {
        let offset = range.start;
        let bytes = self.read(range);
        let checksum = |(start, length): (u64, u64)| {
            let bytes = &bytes[start as usize..(start + length) as usize];
            let at = offset + start;
            let is_block =
                at.is_multiple_of(BLOCK_BYTES) && (length == BLOCK_BYTES || at + length == self.length);
            match self.block_crcs.get((at / BLOCK_BYTES) as usize) {
                Some(cached) if is_block => *cached.get_or_init(|| crc32fast::hash(bytes)),
                _ => crc32fast::hash(bytes),
            }
        };
        let crcs = pieces(offset, bytes.len() as u64).map(checksum).collect();
        Payload { offset, bytes, crcs }
    }

    /// Returns the CRC32 of the first `length` bytes, which must exist.
    pub(crate) fn crc(&self, length: u64) -> u32 {
        pieces(0, length).fold(0, |crc, (start, size)| {
            let checksum = || {
                let mut hasher = crc32fast::Hasher::new();
                self.slices(start..start + size).for_each(|slice| hasher.update(&slice));
                hasher.finalize()
            };
            let is_block = size == BLOCK_BYTES || start + size == self.length;
            let piece_crc = match self.block_crcs.get((start / BLOCK_BYTES) as usize) {
                Some(cached) if is_block => *cached.get_or_init(checksum),
                _ => checksum(),
            };
            combine(crc, piece_crc, size)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[derive(Clone, Debug)]
    enum Change {
        Write(u64, Vec<Vec<u8>>),
        Resize(u64),
    }

    fn changes() -> impl Strategy<Value = Vec<Change>> {
        // Small and large writes, appended or at any offset, within and across block boundaries.
        let length = || prop_oneof![0_usize..40, 3000_usize..5000, Just(65_536_usize)];
        let data = (length(), any::<u8>()).prop_map(|(length, first)| {
            (0..length).map(|i| first.wrapping_add((i % 251) as u8)).collect::<Vec<u8>>()
        });
        let at = || prop_oneof![Just(u64::MAX), 0_u64..200_000];
        let write =
            (at(), proptest::collection::vec(data, 0..3)).prop_map(|(at, data)| Change::Write(at, data));
        proptest::collection::vec(prop_oneof![6 => write, 1 => at().prop_map(Change::Resize)], 0..30)
    }

    proptest! {
            #![proptest_config(ProptestConfig::with_cases(200))]
            #[test]
            fn pieces_match_a_contiguous_buffer(changes in changes(), reads in proptest::collection::vec(any::<(u64, u64)>(), 4)) {
                let mut content = Pieces::default();
    let mut expected = Vec::<u8>::new();
                for change in changes {
                    match change {
                        Change::Write(at, data) => {
                            let at = if at == u64::MAX { expected.len() } else { at as usize };
                            let written = data.concat();
                            expected.resize(expected.len().max(at + written.len()).max(at), 0);
                            expected[at..at + written.len()].copy_from_slice(&written);
                            content.write(at as u64, &data.into_iter().map(Bytes::from).collect::<Vec<_>>());
                        }
                        Change::Resize(length) => {
                            let length = if length == u64::MAX { expected.len() as u64 / 2 } else { length };
                            expected.resize(length as usize, 0);
                            content.resize(length);
                        }
                    }
                    prop_assert_eq!(content.len(), expected.len() as u64);
                    for (from, to) in &reads {
                        let to = (to % (content.len() + 1)) as usize;
                        let from = (*from % (to as u64 + 1)) as usize;
                        let wanted = Payload::new(from as u64, Bytes::copy_from_slice(&expected[from..to]));
                        prop_assert_eq!(content.payload(from as u64..to as u64), wanted);
                        prop_assert_eq!(content.crc(to as u64), crc32fast::hash(&expected[..to]));
                    }
                    prop_assert_eq!(content.whole(), &expected);
                    if let Some(last) = expected.last() {
                        prop_assert_eq!(content.byte(content.len() - 1), *last);
                    }
                }
            }
        }

    #[test]
    fn many_small_writes_leave_few_pieces() {
        let mut content = Pieces::default();
        for at in 0..10_000 {
            content.write(at * 10, &[Bytes::from_static(b"0123456789")]);
        }
        assert_eq!(content.len(), 100_000);
        assert!(content.pieces.len() < 100, "{} pieces", content.pieces.len());
    }
}
