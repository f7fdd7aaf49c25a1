//! Replay of journal records, and the encoding of a whole journal.

use super::*;
use crate::journal::{AppendPosition, Journal, Record, Replay, encode_journal_file};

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
    assert_eq!(
        [2, 3, 8, 9].map(|length| state.replicas[&CHUNK].leaves_no_hole(length)),
        [false, false, false, true]
    );
    let state = replay([opened(V1), bytes(V1, 3..6), bytes(V1, 6..7)]);
    assert_eq!([2, 3].map(|length| state.replicas[&CHUNK].leaves_no_hole(length)), [false, true]);
}

#[test]
fn journal_file_is_split_into_bounded_writes() {
    let half = cairn_core_types::limits::JOURNAL_BATCH_BYTES.get() as u64 / 2;
    let (pieces, end) = encode_journal_file(VolumeId(1), BootId(1), 7, &vec![bytes(V1, 0..half); 3]);
    let batches: Vec<_> = pieces[1..].iter().map(|piece| trace::records_in(piece).len()).collect();
    assert_eq!(batches, [3, 1, 0]);
    assert_eq!(
        end,
        AppendPosition { offset: pieces.concat().len() as u64, next_index: 11, has_end_marker: true }
    );
}

#[test]
fn rewrite_is_due_beyond_the_limit_or_the_cap_while_the_journal_is_idle() {
    for (limit, cap, is_due) in
        [(100, None, false), (99, None, true), (500, Some(100), false), (500, Some(99), true)]
    {
        let mut journal = Journal::starting();
        journal.resume(1, AppendPosition { offset: 100, next_index: 1, has_end_marker: true }, limit);
        assert_eq!(journal.wants_rewrite(cap), is_due);
        journal.request_rewrite();
        assert!(journal.wants_rewrite(cap));
        journal.set_waking(true);
        assert!(!journal.wants_rewrite(cap));
    }
}
