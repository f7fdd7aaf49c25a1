//! The data structures below the store: journal replay and the tables that are kept by chunk.

use super::*;
use crate::journal::{End, Journal, Record, Replay, encode_journal_file};
use crate::replica::blocks::{first_bad_block, read_step};
use crate::replica::changes::Changes;
use crate::replica::tables::Tables;
use crate::replica::tombstones::{Tombstone, Tombstones};
use crate::stream::dedup::Marks;
use crate::stream::gate::{Follower, Gate};

fn opened(version: ChunkVersion) -> Record {
    let grant = Grant { version, ..Server::new().grant(5, Durability::Sync) };
    Record::Opened { grant, position: 1, writer: WriterId(7) }
}

fn ready(version: ChunkVersion, length: u64, first_block: u32, crcs: &[u32]) -> Record {
    Record::Ready { chunk: CHUNK, version, length, record: length, first_block, crcs: crcs.into() }
}

fn bytes(version: ChunkVersion, range: Range<u64>) -> Record {
    Record::Bytes { chunk: CHUNK, version, offset: range.start, bytes: payload(range).bytes }
}

fn replay(records: impl IntoIterator<Item = Record>) -> Replay {
    let mut replay = Replay::default();
    records.into_iter().for_each(|record| replay.apply(record));
    replay
}

#[test]
fn replayed_record_never_weakens_the_state() {
    let fenced = |fence| Record::Fenced { chunk: CHUNK, fence };
    let base = [opened(V1), ready(V1, 9, 0, &[1, 2]), fenced(V2)];
    let with_ready = |record| vec![base[0].clone(), record, fenced(V2)];
    for (record, expected) in [
        (opened(V1), base.to_vec()),
        (fenced(V1), base.to_vec()),
        (ready(V1, 8, 0, &[3]), base.to_vec()),
        (ready(V2, 10, 0, &[3]), base.to_vec()),
        (ready(V1, 10, 3, &[3]), base.to_vec()),
        (bytes(V2, 0..3), base.to_vec()),
        (Record::Sealed { sealed: sealed(5, &[0; 8]) }, base.to_vec()),
        (Record::Forget { chunk: ChunkId(6) }, base.to_vec()),
        (ready(V1, 9, 1, &[3]), with_ready(ready(V1, 9, 0, &[1, 3]))),
        (ready(V1, 10, 2, &[3]), with_ready(ready(V1, 10, 0, &[1, 2, 3]))),
        (opened(V2), vec![opened(V2), ready(V2, 0, 0, &[])]),
    ] {
        assert_eq!(replay(base.iter().cloned().chain([record.clone()])).records(), expected, "{record:?}");
    }
}

#[test]
fn replayed_state_yields_its_records_and_only_a_tombstone_outlives_forget() {
    let tombstone = Record::Tombstone { chunk: CHUNK, version: V1, session: SessionId(3) };
    let records = [
        opened(V1),
        Record::Marks { chunk: CHUNK, marks: vec![WriterMark { writer: WriterId(1), number: 2, end: 3 }] },
        bytes(V1, 0..3),
        ready(V1, 3, 0, &[1]),
        Record::Fenced { chunk: CHUNK, fence: V1 },
        Record::Sealed { sealed: sealed(5, &[0; 3]) },
        tombstone.clone(),
        Record::Damaged { chunk: CHUNK, version: V2 },
    ];
    let mut state = replay(records.clone());
    assert_eq!(state.records(), records);
    state.apply(Record::Forget { chunk: CHUNK });
    assert_eq!(state.records(), [tombstone]);
}

#[test]
fn journaled_data_joins_a_file_only_without_a_hole() {
    let state = replay([opened(V1), bytes(V1, 3..6), bytes(V1, 6..7), bytes(V1, 9..10)]);
    assert_eq!([2, 3, 8, 9].map(|length| state.replicas[&CHUNK].joins(length)), [false, false, false, true]);
    let state = replay([opened(V1), bytes(V1, 3..6), bytes(V1, 6..7)]);
    assert_eq!([2, 3].map(|length| state.replicas[&CHUNK].joins(length)), [false, true]);
}

#[test]
fn journal_file_is_split_into_bounded_writes() {
    let half = cairn_core_types::limits::JOURNAL_BATCH_BYTES as u64 / 2;
    let (pieces, end) = encode_journal_file(VolumeId(1), BootId(1), 7, &vec![bytes(V1, 0..half); 3]);
    let batches: Vec<_> = pieces[1..].iter().map(|piece| summary::records_in(piece).len()).collect();
    assert_eq!(batches, [3, 1, 0]);
    assert_eq!(end, End { offset: pieces.concat().len() as u64, next_index: 11, marked: true });
}

#[test]
fn rewrite_is_due_beyond_the_limit_or_the_cap_while_the_journal_is_idle() {
    for (limit, cap, is_due) in
        [(100, None, false), (99, None, true), (500, Some(100), false), (500, Some(99), true)]
    {
        let mut journal = Journal::starting();
        journal.resume(1, End { offset: 100, next_index: 1, marked: true }, limit);
        assert_eq!(journal.wants_rewrite(cap), is_due);
        journal.request_rewrite();
        assert!(journal.wants_rewrite(cap));
        journal.set_waking(true);
        assert!(!journal.wants_rewrite(cap));
    }
}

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
    let left: Vec<_> = tombstones.iter().map(|(chunk, tombstone)| (chunk.0, tombstone.is_durable)).collect();
    assert_eq!(left, [(2, true), (3, false)]);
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
    let (mut tables, half) = (Tables::default(), 2 * 1024 * 1024);
    for chunk in [1, 2, 2, 1] {
        tables.put(ChunkId(chunk), vec![0; half - 1]);
    }
    assert_eq!(tables.len(), 2);
    tables.put(ChunkId(3), Vec::new());
    assert_eq!([1, 2, 3].map(|chunk| tables.lookup(ChunkId(chunk)).is_some()), [true, false, true]);
    tables.put(ChunkId(4), vec![0; half - 2]);
    assert_eq!(tables.len(), 3);
}

#[test]
fn vote_includes_a_batch_that_ends_exactly_at_its_length() {
    let all =
        [(1, 3), (2, 9), (3, 6)].map(|(writer, end)| WriterMark { writer: WriterId(writer), number: 1, end });
    let mut marks = Marks::default();
    marks.take(&all);
    assert_eq!(marks.within(6), [all[2], all[0]]);
    assert_eq!(marks.within(5), [all[0]]);
}

#[test]
fn reads_are_whole_blocks_and_each_block_needs_its_checksum() {
    assert_eq!(
        [0, 131_071, 131_072, u32::MAX].map(read_step),
        [BLOCK_BYTES, BLOCK_BYTES, 2 * BLOCK_BYTES, MIB]
    );
    let (end, second) = (2 * BLOCK_BYTES + 9, BLOCK_BYTES);
    let (table, read) = (payload(0..end).crcs, payload(second..end));
    assert_eq!(first_bad_block(&read, end - second, &table), None);
    assert_eq!(first_bad_block(&read, end - second, &table[..2]), Some(2 * BLOCK_BYTES));
    assert_eq!(first_bad_block(&read, end - second + 1, &table), Some(2 * BLOCK_BYTES));
    assert_eq!(first_bad_block(&read, end - second, &[table[0], 0, 0]), Some(second));
}

#[test]
fn gate_has_room_for_ten_thousand_waiting_readers() {
    let mut gate = Gate::new(Time::ZERO);
    for read in 0..10_000 {
        assert!(gate.has_room_for_follower());
        gate.add_follower(Follower { peer: conn(1), read, offset: 0, length: 1 });
    }
    assert!(!gate.has_room_for_follower());
}
