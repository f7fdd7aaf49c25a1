//! Tests of what recovery reads and rewrites, and of the installation of a received checkpoint.

use super::*;
use crate::log::recovery::IfBlank;

fn io_error() -> DiskError {
    DiskError::Io("bad sector".into())
}

#[test]
fn recovery_skips_the_segments_that_the_checkpoint_covers() {
    let mut fixture = Fixture::with_records(5, SMALL_SEGMENTS).restarted();
    fixture.store_checkpoint(2, files::name);
    fixture.store_checkpoint(3, files::name);
    let requests = fixture.run();
    assert_eq!(
        requests[..5],
        ["list", "read cairn-master", "read 3.tree", "read segment-4", "read segment-5"]
    );
    assert_eq!(requests[5..], ["read segment-5", "write segment-5", "sync segment-5", "sync directory"]);
    assert_eq!((fixture.replayed(), fixture.outcome().commit_index), (vec![4, 5], 3));
    assert_eq!(fixture.outcomes[1].found.checkpoints, [2, 3]);
    let read = [files::name(3), segment_name(4), segment_name(5)].map(|name| fixture.bytes_in(&name));
    assert_eq!(fixture.log.stats().bytes_read, read.iter().sum::<u64>());
    assert_eq!(fixture.log.remove_segments_through(3).len(), 2);
}

#[test]
fn only_records_after_the_checkpoint_are_replayed_and_count_as_growth() {
    let mut fixture = Fixture::with_records(5, ONE_SEGMENT).restarted();
    fixture.store_checkpoint(3, files::name);
    fixture.run();
    assert_eq!(
        (fixture.replayed(), fixture.log.bytes_since_checkpoint()),
        (vec![4, 5], 2 * RECORD_BYTES as u64)
    );
}

#[test]
fn an_unreadable_checkpoint_is_reported_and_the_previous_one_is_loaded() {
    let mut fixture = Fixture::with_records(5, ONE_SEGMENT).restarted();
    fixture.store_checkpoint(2, files::name);
    fixture.store_checkpoint(4, files::name);
    fixture.fault = Some(("read 4.tree", io_error()));
    fixture.run();
    let warnings: Vec<_> = fixture.outcomes.iter().flat_map(|outcome| &outcome.found.warnings).collect();
    assert!(matches!(warnings[..], [one] if one.contains(&files::name(4)) && one.contains("bad sector")));
    assert_eq!(fixture.replayed(), [3, 4, 5]);
}

#[test]
fn the_log_must_reach_its_checkpoint() {
    for (index, opens) in [(3, true), (4, false)] {
        let mut fixture = Fixture::with_records(3, ONE_SEGMENT).restarted();
        fixture.store_checkpoint(index, files::name);
        fixture.run();
        let Outcome { opened, unreadable, .. } = fixture.outcome();
        assert_eq!(
            (*opened, unreadable.as_ref().is_some_and(|reason| reason.contains("ends at record 3"))),
            (opens, !opens)
        );
    }
}

#[test]
fn a_torn_tail_is_not_counted_and_only_the_last_batch_is_rewritten() {
    let mut fixture = Fixture::with_records(3, ONE_SEGMENT);
    let last_batch = fixture.bytes_in(".log");
    fixture.write(4..5);
    let end = fixture.bytes_in(".log");
    fixture.disk.edit(".log").extend([9; 10]);
    let mut fixture = fixture.restarted();
    assert_eq!(
        fixture.run()[3..],
        ["truncate segment-1", "read segment-1", "write segment-1", "sync segment-1", "sync directory"]
    );
    assert!(
        matches!(fixture.outcomes[5].disk, Some((_, DiskRequest::Write { offset, .. })) if offset == last_batch)
    );
    assert_eq!((fixture.log.stats().bytes, fixture.bytes_in(".log")), (end, end));
}

#[test]
fn a_failed_read_condemns_the_log_but_a_failed_write_does_not() {
    for (step, activity, is_read, is_identified) in [
        ("list", "listing it", true, false),
        ("read cairn-master", "reading cairn-master", true, false),
        ("read segment", "reading master-", true, true),
        ("truncate", "truncating master-", false, false),
        ("write", "making the end of master-", false, false),
        ("sync segment", "making the end of master-", false, false),
    ] {
        let mut fixture = Fixture::with_records(2, ONE_SEGMENT).restarted();
        fixture.disk.edit(".log").push(9);
        fixture.fault = Some((step, io_error()));
        fixture.run();
        let Outcome { unreadable, failed, has_copy, .. } = fixture.outcome();
        assert_eq!((unreadable.is_some(), failed.is_some(), *has_copy), (is_read, !is_read, false), "{step}");
        assert!(
            unreadable.iter().chain(failed).all(|reason| reason.contains(activity)),
            "{unreadable:?} {failed:?}"
        );
        assert_eq!(fixture.log.owner(), is_identified.then_some(CLUSTER), "{step}");
    }
}

#[test]
fn an_exported_directory_opens_at_its_catalog() {
    let mut disk = MemoryDisk::new();
    let mut lengths = alloc::collections::BTreeMap::<String, u64>::new();
    let written = files::write_directory(&catalog_at(4), |name, piece| {
        let length = lengths.entry(name.into()).or_default();
        let offset = *length;
        let data = vec![Bytes::copy_from_slice(piece)];
        *length += piece.len() as u64;
        disk.perform(&DiskRequest::Write { path: path(name), offset, data, create: true }).map(drop)
    });
    assert_eq!(written, Ok(()));
    let mut fixture = Fixture::on(disk, ONE_SEGMENT);
    fixture.run();
    assert!(fixture.outcome().opened);
    assert_eq!((fixture.log.last(), fixture.log.next_wake()), (4, None));
}

/// Returns a stopped log of three records with a checkpoint of its own, and a received checkpoint of nine.
fn with_received_checkpoint() -> Fixture {
    let mut fixture = Fixture::with_records(3, SMALL_SEGMENTS).restarted();
    fixture.store_checkpoint(2, files::name);
    fixture.store_checkpoint(9, files::received_name);
    fixture
}

#[test]
fn a_received_checkpoint_is_offered_beside_the_log_even_if_it_is_unusable() {
    type Case = (fn(&mut Fixture), Option<u64>);
    let cases: [Case; 5] = [
        (|_| {}, Some(9)),
        (|fixture| fixture.disk.edit(".taken")[3] ^= 1, None),
        (|fixture| fixture.disk.edit(".taken")[60] ^= 1, None),
        (|fixture| fixture.disk.edit(".taken").truncate(40), None),
        (|fixture| fixture.fault = Some(("read 9.taken", io_error())), None),
    ];
    for (damage, applied) in cases {
        let mut fixture = with_received_checkpoint();
        damage(&mut fixture);
        fixture.run();
        let (index, catalog) = fixture.outcome().found.received_checkpoint.clone().unwrap();
        assert_eq!((index, catalog.map(|catalog| catalog.applied())), (9, applied));
        assert_eq!((fixture.outcome().opened, fixture.log.last()), (true, 3));
    }
}

#[test]
fn a_received_checkpoint_replaces_an_unreadable_log_and_is_renamed_last() {
    let mut fixture = with_received_checkpoint();
    fixture.disk.edit(&segment_name(3))[3] ^= 1;
    fixture.run();
    assert!(fixture.outcome().unreadable.is_some() && fixture.outcome().has_copy);
    fixture.log.reopen(true);
    assert!(fixture.log.is_recovering());
    let steps = [
        "list",
        "read 9.taken",
        "remove cairn-master",
        "sync directory",
        "remove 2.tree",
        "remove segment-1",
        "remove segment-3",
        "sync directory",
        "write segment-10",
        "sync segment-10",
        "write cairn-master",
        "sync cairn-master",
        "sync directory",
        "rename 9.taken 9.tree",
        "sync directory",
        "list",
    ];
    assert_eq!(fixture.run()[..steps.len()], steps);
    assert_eq!((fixture.outcome().opened, fixture.log.last()), (true, 9));
}

/// `require_formatted` admits such a directory, because an installation removes the identity file first.
#[test]
fn a_directory_with_only_a_corrupt_received_checkpoint_is_never_formatted() {
    let mut intact = Fixture::on(MemoryDisk::new(), ONE_SEGMENT);
    intact.store_checkpoint(9, files::received_name);
    for offset in 0..intact.bytes_in(".taken") as usize {
        for (truncates, joins) in [(false, false), (false, true), (true, false), (true, true)] {
            let mut fixture = intact.restarted();
            if truncates {
                fixture.disk.edit(".taken").truncate(offset)
            } else {
                fixture.disk.edit(".taken")[offset] ^= 1
            }
            for _restart in 0..2 {
                let if_blank = if joins { IfBlank::Join } else { IfBlank::Format };
                fixture.log = Oplog::new(CLUSTER, (1, Vec::new()), ONE_SEGMENT, if_blank);
                assert!(!fixture.run().contains(&"write cairn-master.new".into()), "byte {offset}");
                let outcome = fixture.outcome();
                assert!(outcome.unreadable.is_some() || joins && outcome.blank, "byte {offset}");
            }
        }
    }
}

#[test]
fn an_interrupted_installation_is_resumed_at_startup() {
    for step in ["remove 2.tree", "remove segment-3", "write segment-10", "write cairn-master"] {
        let mut fixture = with_received_checkpoint();
        fixture.log.reopen(true);
        fixture.fault = Some((step, io_error()));
        fixture.run();
        assert!(
            fixture.outcome().failed.as_ref().is_some_and(|reason| reason.contains("installing")),
            "{step}"
        );
        let mut fixture = fixture.restarted();
        fixture.run();
        assert_eq!((fixture.outcome().opened, fixture.log.last()), (true, 9), "{step}");
    }
}

#[test]
fn reopening_keeps_the_counters_and_does_not_reuse_operation_ids() {
    let mut fixture = Fixture::with_records(3, ONE_SEGMENT);
    let last_op =
        fixture.outcomes.iter().filter_map(|outcome| Some(outcome.disk.as_ref()?.0.0)).max().unwrap();
    fixture.log.reopen(false);
    fixture.run();
    assert!(fixture.outcomes[0].disk.as_ref().unwrap().0.0 > last_op);
    assert_eq!((fixture.log.stats().records, fixture.replayed()), (2, vec![1, 2, 3]));

    fixture.disk = MemoryDisk::new();
    fixture.log.reopen(false);
    assert_eq!(fixture.run(), ["list"]);
    assert!(fixture.outcome().blank, "a reopened log never formats its directory");
}

#[test]
fn an_older_copy_of_the_last_segment_does_not_continue_a_newer_checkpoint() {
    let write = |fixture: &mut Fixture, index: u64, at: u64, change: Change| {
        let command = Command { origin: None, at: UnixMs(at), change, client_time: None };
        let (op, payload) = command.encode();
        fixture.log.append(Entry { index, term: 0, op, payload: payload.into() });
        fixture.run();
        command
    };
    for uncommitted in [Change::RecordTime {}, Change::Lead { term: 2 }] {
        let mut fixture = Fixture::with_records(1, ONE_SEGMENT);
        let mut catalog = catalog_at(1);
        let raise = Change::Raise { level: cairn_core_types::levels::LATEST, clients: 1 };
        catalog.apply(&write(&mut fixture, 2, 10, raise));
        write(&mut fixture, 3, 20, uncommitted);
        write(&mut fixture, 4, 20, Change::RecordTime {});
        write(&mut fixture, 5, 20, Change::RecordTime {});
        let older = fixture.disk.edit(".log").clone();
        for (index, change) in [(3, Change::Lead { term: 3 }), (4, Change::Start {})] {
            catalog.apply(&write(&mut fixture, index, 30, change));
            fixture.store_catalog(&catalog, files::name);
            let mut current = fixture.restarted();
            let mut overwritten = fixture.restarted();
            *overwritten.disk.edit(".log") = older.clone();
            current.run();
            overwritten.run();
            assert!(current.outcome().opened && overwritten.outcome().unreadable.is_some(), "{index}");
        }
    }
}
