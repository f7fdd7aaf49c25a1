//! The tables that are kept by chunk, and the verification of blocks.

use super::*;
use crate::replica::blocks::{first_bad_block, read_step};
use crate::replica::changes::Changes;
use crate::replica::checksum_cache::ChecksumCache;
use crate::replica::tombstones::{Tombstone, Tombstones};

#[test]
fn tombstones_expire_by_volume_and_session_and_become_durable_by_version() {
    let mut tombstones = Tombstones::default();
    for (chunk, volume, session) in [(1, 0, 1), (2, 0, 2), (3, 1, 1)] {
        let tombstone = Tombstone { version: V2, session: SessionId(session), volume, is_durable: false };
        tombstones.insert(ChunkId(chunk), tombstone);
    }
    tombstones.expire(0, None);
    assert_eq!(tombstones.len(), 3);
    tombstones.expire(0, Some(SessionId(2)));
    assert!(tombstones.mark_durable(ChunkId(2), V2) && !tombstones.mark_durable(ChunkId(3), V1));
    let remaining: Vec<_> =
        tombstones.iter().map(|(chunk, tombstone)| (chunk.0, tombstone.is_durable)).collect();
    assert_eq!(remaining, [(2, true), (3, false)]);
}

#[test]
fn only_changes_after_a_report_are_kept() {
    let mut changes = Changes::default();
    [1, 2, 3, 1].into_iter().for_each(|chunk| changes.touch(ChunkId(chunk)));
    changes.forget_until(2);
    assert_eq!(changes.iter().collect::<Vec<_>>(), [(ChunkId(1), 4), (ChunkId(3), 3)]);
    assert_eq!((changes.count(), changes.last_of(ChunkId(2))), (4, None));
}

#[test]
fn checksum_cache_fills_exactly_and_a_replaced_table_counts_once() {
    let mut checksum_cache = ChecksumCache::default();
    let half = 2 * 1024 * 1024;
    for chunk in [1, 2, 2, 1] {
        checksum_cache.put(ChunkId(chunk), vec![0; half - 1]);
    }
    assert_eq!(checksum_cache.len(), 2);
    checksum_cache.put(ChunkId(3), Vec::new());
    assert_eq!([1, 2, 3].map(|chunk| checksum_cache.lookup(ChunkId(chunk)).is_some()), [true, false, true]);
    checksum_cache.put(ChunkId(4), vec![0; half - 2]);
    assert_eq!(checksum_cache.len(), 3);
}

#[test]
fn reads_are_whole_blocks_and_each_block_needs_its_checksum() {
    assert_eq!(
        [0, 131_071, 131_072, u32::MAX].map(read_step),
        [BLOCK_BYTES, BLOCK_BYTES, 2 * BLOCK_BYTES, MIB]
    );
    let end = 2 * BLOCK_BYTES + 9;
    let second = BLOCK_BYTES;
    let checksums = payload(0..end).crcs;
    let read = payload(second..end);
    assert_eq!(first_bad_block(&read, end - second, &checksums), None);
    assert_eq!(first_bad_block(&read, end - second, &checksums[..2]), Some(2 * BLOCK_BYTES));
    assert_eq!(first_bad_block(&read, end - second + 1, &checksums), Some(2 * BLOCK_BYTES));
    assert_eq!(first_bad_block(&read, end - second, &[checksums[0], 0, 0]), Some(second));
}
