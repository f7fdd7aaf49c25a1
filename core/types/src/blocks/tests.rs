use alloc::boxed::Box;
use alloc::format;
use proptest::prelude::*;

use super::*;
use crate::erasure::Code;
use crate::id::{Address, ChunkId, ChunkVersion, FileId};
use crate::message::{GroupPlan, SealedChunk};

const CHUNK_BYTES: u64 = 100;

fn extent(file_offset: u64, length: u64, servers: &[u64]) -> ExtentPlan {
    let place = |server: &u64| ReplicaPlace {
        server: ServerId(*server),
        address: Address::new(&format!("cs{server}:7410")),
        rack: "a".into(),
        token: None,
        slow: false,
        medium: None,
    };
    ExtentPlan {
        index: 0,
        file_offset,
        chunk_offset: 0,
        length,
        chunk: SealedChunk { chunk: ChunkId(1), version: ChunkVersion(1), length, crc: 0 },
        replicas: servers.iter().map(place).collect(),
        group: None,
        decode: None,
        corrupt: 0,
        is_hole: false,
    }
}

fn plan(extents: &[ExtentPlan]) -> FilePlan {
    FilePlan { file: FileId(1), length: 0, extents: extents.to_vec(), tail: None }
}

fn block(offset: u64, length: u64, servers: &[u64]) -> Block {
    Block { offset, length, servers: servers.iter().copied().map(ServerId).collect(), is_corrupt: false }
}

fn merged(file_length: u64, plans: &[FilePlan]) -> Vec<Block> {
    let mut merger = BlockMerger::new(CHUNK_BYTES, file_length);
    plans.iter().for_each(|plan| merger.add_plan(plan, &mut BlockServers::new()));
    merger.finish()
}

#[test]
fn small_extents_are_placed_where_most_of_their_bytes_are() {
    let extents = [extent(0, 10, &[1, 2]), extent(10, 30, &[3, 2]), extent(40, 90, &[4, 1])];
    assert_eq!(merged(130, &[plan(&extents)]), [block(0, 40, &[2, 3]), block(40, 90, &[4, 1])]);
}

#[test]
fn hole_is_one_block_without_replicas() {
    let extents = [ExtentPlan { is_hole: true, ..extent(0, 1 << 40, &[1]) }, extent(1 << 40, 5, &[2])];
    assert_eq!(merged(u64::MAX, &[plan(&extents)]), [block(0, 1 << 40, &[]), block(1 << 40, 5, &[2])]);
}

#[test]
fn tail_is_covered_once_and_ends_with_the_file() {
    let tail = extent(100, 70, &[2]);
    let plan = FilePlan { tail: Some(tail.clone()), ..plan(&[extent(0, 100, &[1]), tail]) };
    for length in [60, 70, 80] {
        let blocks = merged(100 + length, core::slice::from_ref(&plan));
        assert_eq!(blocks, [block(0, 100, &[1]), block(100, length, &[2])]);
    }
}

#[test]
fn extent_that_overlaps_the_previous_plan_is_cut() {
    let plans = [plan(&[extent(0, 60, &[1])]), plan(&[extent(0, 120, &[2])])];
    assert_eq!(merged(120, &plans), [block(0, 60, &[1]), block(60, 60, &[2])]);
}

#[test]
fn corrupt_shard_counts_only_if_it_cannot_be_decoded() {
    for (there, is_corrupt) in [(1, true), (2, false)] {
        let stripe = GroupPlan { code: Code { data: 2, parity: 1 }, place: 0, there, members: Vec::new() };
        let shard = ExtentPlan { corrupt: 1, group: Some(Box::new(stripe)), ..extent(0, 9, &[]) };
        assert_eq!(merged(9, &[plan(&[shard])]), [Block { is_corrupt, ..block(0, 9, &[]) }]);
    }
}

proptest! {
    #[test]
    fn blocks_are_contiguous_few_and_independent_of_the_range(
        lengths in proptest::collection::vec(prop_oneof![4 => 1_u64..8, 1 => 1_u64..250], 1..200),
        position in any::<u64>(),
    ) {
        let mut length = 0;
        let mut extents = Vec::new();
        for bytes in lengths {
            extents.push(extent(length, bytes, &[bytes % 5]));
            length += bytes;
        }
        let whole = merged(length, &[plan(&extents)]);
        let end = whole.iter().try_fold(0, |end, block| (block.offset == end).then_some(end + block.length));
        prop_assert_eq!(end, Some(length));
        prop_assert!(whole.len() as u64 <= 5 * length.div_ceil(CHUNK_BYTES));

        let byte = position % length;
        let mut merger = BlockMerger::new(CHUNK_BYTES, length);
        let first = merger.first_needed(byte);
        for extent in extents.chunks(1).filter(|next| next[0].file_offset + next[0].length > first) {
            if !merger.is_complete_before(byte + 1) {
                merger.add_plan(&plan(extent), &mut BlockServers::new());
            }
        }
        let has_byte = |block: &Block| (block.offset..block.offset + block.length).contains(&byte);
        prop_assert_eq!(merger.finish().into_iter().find(has_byte), whole.into_iter().find(has_byte));
    }
}
