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
    (0..cluster.volumes(node)).find_map(|volume| {
        let mut bytes: Vec<Option<u8>> = vec![None; (range.end - range.start) as usize];
        let in_file = cluster.world.durable_range(node, volume, path, range.clone()).unwrap_or_default();
        bytes.iter_mut().zip(in_file).for_each(|(place, byte)| *place = Some(byte));
        for (journal, _) in cluster.world.files(node, volume).iter().filter(|(name, _)| is_journal(name)) {
            let logged = cluster.world.with_durable(node, volume, journal, |file| logged_bytes(file, chunk));
            for (offset, piece) in logged.unwrap_or_default() {
                for (at, byte) in (offset..).zip(piece) {
                    if range.contains(&at) {
                        bytes[(at - range.start) as usize] = Some(byte);
                    }
                }
            }
        }
        bytes.into_iter().collect::<Option<Vec<u8>>>().map(Bytes::from)
    })
}

/// Returns the bytes of a chunk that a journal contains, with their offsets
/// (`docs/internals/on-disk-format.md#journals`, op 9).
fn logged_bytes(journal: &[u8], chunk: ChunkId) -> Vec<(u64, Vec<u8>)> {
    let mut found = Vec::new();
    let Some(mut scan) = scan(journal) else { return found };
    while let Some((_, op, payload)) = scan.next_record() {
        // Variant, chunk, version, offset, length.
        let number = |at: usize| payload[at..at + 8].try_into().map(u64::from_le_bytes).unwrap_or_default();
        if op == 9 && number(4) == chunk.0 {
            found.push((number(16), payload[32..].to_vec()));
        }
    }
    found
}
