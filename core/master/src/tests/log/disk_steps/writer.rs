//! Tests of batches, end markers, rotation and the counters of the log.

use super::*;
use cairn_core_types::limits::LOG_BATCH_BYTES;
use cairn_core_types::log::RECORD_OVERHEAD;

const BATCH: [&str; 2] = ["write segment-1", "sync segment-1"];

#[test]
fn the_end_marker_is_written_once_a_second_after_the_last_batch() {
    let mut fixture = Fixture::with_records(2, ONE_SEGMENT);
    fixture.now = at(500);
    assert_eq!(fixture.write(3..5), BATCH);
    assert!(fixture.outcome().written);
    assert_eq!(fixture.log.next_wake(), Some(at(1_500)));
    assert_eq!(fixture.run_at(1_499), NO_REQUESTS);
    assert_eq!(fixture.run_at(1_500), BATCH);
    assert!(!fixture.outcome().written, "the marker has no records");
    assert_eq!((fixture.log.next_wake(), fixture.log.last()), (None, 4));
    assert_eq!(fixture.run_at(9_000), NO_REQUESTS);
}

#[test]
fn startup_and_closing_write_an_end_marker_only_if_it_is_missing() {
    for is_marked in [false, true] {
        let mut fixture = Fixture::with_records(2, ONE_SEGMENT);
        fixture.run_at(if is_marked { 1_000 } else { 0 });
        let mut fixture = fixture.restarted();
        fixture.run_at(5_000);
        assert_eq!(fixture.log.next_wake(), (!is_marked).then(|| at(6_000)));
        fixture.log.close();
        assert_eq!(fixture.run(), BATCH[..if is_marked { 0 } else { 2 }]);
        assert!(fixture.outcome().closed);
        assert_eq!(fixture.write(3..4), NO_REQUESTS);
    }
}

#[test]
fn a_segment_is_rotated_when_it_is_full_and_the_counters_follow() {
    let full = Fixture::with_records(2, ONE_SEGMENT).bytes_in(".log");
    assert_eq!(Fixture::with_records(2, full + 1).write(3..5), BATCH);

    let mut fixture = Fixture::with_records(2, full);
    let before = fixture.log.stats();
    let bytes_since_checkpoint = fixture.log.bytes_since_checkpoint();
    assert_eq!(
        fixture.write(3..5),
        ["write segment-3", "sync segment-3", "sync directory", "write segment-3", "sync segment-3"]
    );
    let after = fixture.log.stats();
    let added = fixture.bytes_in(&segment_name(3));
    assert_eq!(
        [after.groups - before.groups, after.records - before.records, after.syncs - before.syncs],
        [1, 2, 2]
    );
    assert_eq!((after.bytes_written - before.bytes_written, after.bytes), (added, full + added));
    assert_eq!(fixture.log.bytes_since_checkpoint() - bytes_since_checkpoint, added - HEADER_BYTES);
}

#[test]
fn a_batch_ends_at_its_size_limit_or_at_a_replaced_record() {
    let room =
        LOG_BATCH_BYTES.get() - BatchWriter::new(HEADER_BYTES, HEADER_BYTES, 1).len() - 2 * RECORD_OVERHEAD;
    for (second, bytes, batches) in [(4, room - 10, 1), (4, room - 9, 2), (3, 10, 2)] {
        let mut fixture = Fixture::with_records(2, ONE_SEGMENT);
        fixture.append(3..4, 10);
        fixture.append(second..second + 1, bytes);
        assert_eq!(fixture.run(), BATCH.repeat(batches));
        assert_eq!((fixture.log.last(), fixture.log.written()), (second, 3));
    }
}

#[test]
fn only_one_operation_is_in_flight_and_other_completions_are_ignored() {
    let mut fixture = Fixture::with_records(2, ONE_SEGMENT);
    fixture.append(3..4, 10);
    let (op, _) = fixture.log.advance(at(0)).disk.unwrap();
    assert!(fixture.log.advance(at(0)).disk.is_none());
    let stale = fixture.log.on_disk(at(0), OpId(op.0 - 1), Ok(cairn_core_types::disk::DiskOk::Done));
    assert!(stale.disk.is_none() && !fixture.log.is_quiet());
    assert_eq!(fixture.log.next_wake(), None);
}

#[test]
fn a_full_disk_is_reported_once_and_the_write_is_retried_every_second() {
    let mut fixture = Fixture::with_records(2, ONE_SEGMENT);
    fixture.fault = Some(("write", DiskError::NoSpace));
    assert_eq!(fixture.write(3..4), BATCH[..1]);
    assert!(fixture.outcome().blocked && fixture.log.is_full());
    assert_eq!((fixture.log.next_wake(), fixture.run_at(999)), (Some(at(1_000)), vec![]));
    assert_eq!(fixture.run_at(1_000), BATCH[..1]);
    assert!(!fixture.outcome().blocked && fixture.log.is_full());
    fixture.fault = None;
    assert_eq!(fixture.run_at(2_000), BATCH);
    assert!(fixture.outcome().written && !fixture.log.is_full());

    // After a failed sync, the state of the written pages is unknown.
    fixture.fault = Some(("sync", DiskError::NoSpace));
    assert_eq!(fixture.write(4..5), BATCH);
    assert!(fixture.outcome().failed.is_some());
    assert_eq!((fixture.log.written(), fixture.run_at(9_000)), (2, vec![]));
}

#[test]
fn a_higher_commit_index_gets_a_new_end_marker_once_the_segment_can_carry_it() {
    let mut fixture = Fixture::with_records(2, ONE_SEGMENT);
    fixture.run_at(1_000);
    fixture.log.set_commit_index(2, true);
    assert_eq!(fixture.log.next_wake(), None);
    assert_eq!(fixture.write(3..5)[0], "write segment-3");
    fixture.run_at(2_000);
    fixture.log.set_commit_index(2, true);
    assert_eq!(fixture.log.next_wake(), None);
    fixture.log.set_commit_index(3, true);
    assert_eq!(fixture.run_at(3_000), ["write segment-3", "sync segment-3"]);

    let mut fixture = fixture.restarted();
    fixture.run();
    assert_eq!(fixture.outcome().commit_index, 3);
    fixture.log.set_commit_index(3, true);
    assert_eq!(fixture.log.next_wake(), None);
    assert_eq!(fixture.write(5..6), ["write segment-3", "sync segment-3"]);
}

#[test]
fn a_segment_is_released_only_if_all_its_records_are_covered() {
    for is_restarted in [false, true] {
        let mut fixture = Fixture::with_records(5, SMALL_SEGMENTS);
        if is_restarted {
            fixture = fixture.restarted();
            fixture.run();
        }
        let cases: [(u64, &[u64]); 4] = [(1, &[]), (2, &[1]), (2, &[]), (9, &[3, 4])];
        for (index, firsts) in cases {
            let released = fixture.log.remove_segments_through(index);
            assert_eq!(released, firsts.iter().map(|first| path(&segment_name(*first))).collect::<Vec<_>>());
            released.iter().for_each(|path| fixture.disk.delete(path));
            assert_eq!(fixture.log.stats().bytes, fixture.bytes_in(".log"));
        }
    }
}
