//! Checksum blocks: the size of a read, and the verification of what it returned.

use cairn_core_types::payload::{BLOCK_BYTES, MAX_PAYLOAD, Payload};

/// Rounds a read size down to whole blocks, between one block and the maximum payload.
pub(crate) fn read_step(bytes: u32) -> u64 {
    (u64::from(bytes.min(MAX_PAYLOAD)) / BLOCK_BYTES).max(1) * BLOCK_BYTES
}

/// Returns the offset of the first block that is missing or fails its checksum.
pub(crate) fn first_bad_block(payload: &Payload, expected: u64, checksums: &[u32]) -> Option<u64> {
    let first = (payload.offset / BLOCK_BYTES) as usize;
    let blocks = expected.div_ceil(BLOCK_BYTES) as usize;
    (0..blocks)
        .find(|i| {
            let is_truncated = payload.len() < expected && (*i as u64 + 1) * BLOCK_BYTES > payload.len();
            is_truncated || payload.crcs.get(*i).is_none() || payload.crcs.get(*i) != checksums.get(first + i)
        })
        .map(|i| payload.offset + i as u64 * BLOCK_BYTES)
}
