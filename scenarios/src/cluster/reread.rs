//! An independent parser for journals and operation logs, following `docs/internals/on-disk-format.md`.
//! Checkers use it so that a production scan that overlooks corruption cannot excuse itself.

use cairn_core::log::{FileHeader, HEADER_BYTES, MAX_RECORD, OP_BATCH, RECORD_OVERHEAD};

/// The op and payload length of a batch header. Version 2 operation logs also store the commit index.
const BATCH_HEADERS: [[u8; 5]; 2] = [[OP_BATCH, 16, 0, 0, 0], [OP_BATCH, 24, 0, 0, 0]];

fn begins_batch(rest: &[u8]) -> bool {
    BATCH_HEADERS.iter().any(|batch| rest.starts_with(batch))
}

/// How an uncorrupted file ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ending {
    /// The last valid record is a batch header, or the file has no records.
    pub(crate) is_marked: bool,
    /// The invalid tail is more than the truncated start of a write.
    pub(crate) is_holed: bool,
}

/// Returns how the file ends, or `None` if it is still being created or is corrupt.
pub(crate) fn ending(file: &[u8]) -> Option<Ending> {
    FileHeader::decode(file).ok()?;
    let records = records(file);
    let valid_end = records.last().map_or(HEADER_BYTES as usize, |(_, end)| *end);
    let is_marked = records.last().map_or(valid_end == file.len(), |(at, _)| file[*at] == OP_BATCH);
    let rest = file.get(valid_end..)?;
    let mut later_durable_ends = durable_ends(file, valid_end + 1).peekable();
    let is_holed = later_durable_ends.peek().is_some()
        || record_length(rest).is_some_and(|record_length| record_length <= rest.len())
        || is_valid_but_for_one_length_bit(file, valid_end);
    let was_durable = later_durable_ends.any(|durable_end| durable_end > valid_end as u64);
    (!was_durable).then_some(Ending { is_marked, is_holed })
}

fn is_valid_but_for_one_length_bit(file: &[u8], at: usize) -> bool {
    (8..40).any(|bit| {
        file.get(at + bit / 8).is_some() && {
            let mut repaired = file.to_vec();
            repaired[at + bit / 8] ^= 1 << (bit % 8);
            record_end(&repaired, at).is_some()
        }
    })
}

/// Returns the offset up to which the file's batch headers declare it durable. Corruption before it is
/// distinguishable from a torn write.
pub(crate) fn declared_durable_end(file: &[u8]) -> u64 {
    durable_ends(file, HEADER_BYTES as usize).max().unwrap_or(0)
}

/// Returns the start and end of each valid record, up to the first invalid one.
pub(crate) fn records(file: &[u8]) -> Vec<(usize, usize)> {
    let mut next = HEADER_BYTES as usize;
    std::iter::from_fn(|| {
        let at = next;
        next = record_end(file, at)?;
        Some((at, next))
    })
    .collect()
}

/// Returns the durable ends declared by valid batch headers at any offset from `from` on.
fn durable_ends(file: &[u8], from: usize) -> impl Iterator<Item = u64> {
    (from..file.len()).filter(|at| begins_batch(&file[*at..]) && record_end(file, *at).is_some()).map(|at| {
        let bytes = file[at + BATCH_HEADERS[0].len()..].first_chunk().copied();
        u64::from_le_bytes(bytes.unwrap_or_default())
    })
}

/// Where the record at `at` ends, if there is a valid one.
fn record_end(file: &[u8], at: usize) -> Option<usize> {
    let rest = file.get(at..)?;
    let (body, crc) = rest.get(..record_length(rest)?)?.split_last_chunk::<4>()?;
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&(at as u64).to_le_bytes());
    hasher.update(body);
    (hasher.finalize().to_le_bytes() == *crc).then(|| at + body.len() + crc.len())
}

/// Returns the length that the record at the start of `rest` declares: 0 if its header is invalid, and `None`
/// if the header is incomplete.
fn record_length(rest: &[u8]) -> Option<usize> {
    let payload = u32::from_le_bytes(*rest.get(1..)?.first_chunk()?) as usize;
    let is_valid = payload <= MAX_RECORD && (rest[0] != OP_BATCH || begins_batch(rest));
    Some(if is_valid { payload + RECORD_OVERHEAD } else { 0 })
}

#[cfg(test)]
mod tests {
    use cairn_core::log::{BatchWriter, LogKind, Scan};

    use super::*;

    /// Builds three batches, each written after the previous one was durable, and the end marker of an idle
    /// log.
    fn log() -> Vec<u8> {
        let mut file = FileHeader { kind: LogKind::Journal, owner: 7, first_index: 1 }.encode().to_vec();
        for (first_index, records) in [(1, 2), (3, 1), (4, 3), (7, 0)] {
            let end = file.len() as u64;
            let mut batch = match first_index {
                4 => BatchWriter::with_commit_index(end, end, first_index, 3),
                _ => BatchWriter::new(end, end, first_index),
            };
            for record in 0..records {
                batch.push(1 + record, &[record; 9]);
            }
            file.extend(batch.finish());
        }
        file
    }

    fn scanned(file: &[u8]) -> Option<Ending> {
        let mut scan = Scan::new(FileHeader::decode(file).ok()?.first_index);
        scan.feed(&file[HEADER_BYTES as usize..]);
        let end = scan.finish().ok()?;
        let is_marked = end.ends_with_end_marker || file.len() as u64 == HEADER_BYTES;
        Some(Ending { is_marked, is_holed: end.holed })
    }

    #[test]
    fn production_scan_agrees_on_every_truncation_and_bit_flip() {
        let whole = log();
        assert_eq!(ending(&whole), Some(Ending { is_marked: true, is_holed: false }));
        for end in 0..=whole.len() {
            assert_eq!(ending(&whole[..end]), scanned(&whole[..end]), "cut at {end}");
        }
        for bit in 0..whole.len() * 8 {
            let mut corrupted = whole.clone();
            corrupted[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(ending(&corrupted), scanned(&corrupted), "bit {bit}");
            assert_eq!(
                ending(&corrupted).is_none(),
                (bit as u64) < declared_durable_end(&whole) * 8,
                "bit {bit}"
            );
        }
    }
}
