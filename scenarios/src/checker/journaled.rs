//! Reconstructs chunk bytes that are durable only in a journal.

use std::ops::Range;

use bytes::Bytes;
use cairn_core::id::ChunkId;

use crate::cluster::{Cluster, is_journal, scan};

/// Returns a range of a chunk as recovery would find it after losing all unsynced data: the durable part of
/// the file, plus what the volume's journal would replay into it. Returns `None` if any byte is missing.
pub(crate) fn durable_bytes(
    cluster: &Cluster,
    node: &str,
    chunk: ChunkId,
    path: &str,
    range: Range<u64>,
) -> Option<Bytes> {
    (0..cluster.volumes(node))
        .find_map(|volume| durable_bytes_on(cluster, (node, volume), chunk, path, &range))
}

/// Like [`durable_bytes`], for one volume.
pub(crate) fn durable_bytes_on(
    cluster: &Cluster,
    (node, volume): (&str, u16),
    chunk: ChunkId,
    path: &str,
    range: &Range<u64>,
) -> Option<Bytes> {
    let in_file = cluster.world.durable_range(node, volume, path, range.clone()).unwrap_or_default();
    let journals = cluster.world.files_in(node, volume, "").into_iter().filter(|(name, _)| is_journal(name));
    let logged = journals.filter_map(|(journal, _)| {
        cluster.world.with_durable(node, volume, &journal, |file| logged_bytes(file, chunk))
    });
    overlay(range.clone(), &in_file, logged.flatten())
}

/// Returns the bytes of `range` after writing `pieces`, in order, over `base`, which begins at the start of
/// the range. Returns `None` if they leave a gap.
fn overlay(range: Range<u64>, base: &[u8], pieces: impl Iterator<Item = (u64, Vec<u8>)>) -> Option<Bytes> {
    let mut bytes = base.to_vec();
    bytes.resize((range.end - range.start) as usize, 0);
    let mut covered = Vec::new();
    for (offset, piece) in pieces {
        let from = offset.max(range.start);
        let to = (offset + piece.len() as u64).min(range.end);
        if from < to {
            let part = &piece[(from - offset) as usize..(to - offset) as usize];
            bytes[(from - range.start) as usize..][..part.len()].copy_from_slice(part);
            covered.push((from, to));
        }
    }
    covered.sort_unstable();
    let start = range.start + base.len() as u64;
    let end = covered.into_iter().fold(start, |end, (from, to)| if from <= end { end.max(to) } else { end });
    (end == range.end).then(|| Bytes::from(bytes))
}

/// Returns the bytes of a chunk that a journal contains, with their offsets
/// (`docs/internals/on-disk-format.md#journals`, op 9).
fn logged_bytes(journal: &[u8], chunk: ChunkId) -> Vec<(u64, Vec<u8>)> {
    let mut pieces = Vec::new();
    let Some(mut scan) = scan(journal) else { return pieces };
    while let Some((_, op, payload)) = scan.next_record() {
        // Variant, chunk, version, offset, length.
        let read_u64 = |at: usize| payload[at..at + 8].try_into().map(u64::from_le_bytes).unwrap_or_default();
        if op == 9 && read_u64(4) == chunk.0 {
            pieces.push((read_u64(16), payload[32..].to_vec()));
        }
    }
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;

    fn overlaid(base: &str, pieces: &[(u64, &str)]) -> Option<Bytes> {
        overlay(10..16, base.as_bytes(), pieces.iter().map(|(at, piece)| (*at, piece.as_bytes().to_vec())))
    }

    #[test]
    fn later_pieces_win_and_are_clipped_to_the_range() {
        let bytes = overlaid("ab", &[(14, "efg"), (8, "xxA"), (12, "cdE"), (20, "x")]);
        assert_eq!(bytes.as_deref(), Some(&b"AbcdEf"[..]));
    }

    #[test]
    fn missing_byte_yields_nothing() {
        assert_eq!(overlaid("ab", &[(13, "def")]), None);
        assert_eq!(overlaid("ab", &[(12, "cde")]), None);
    }
}
