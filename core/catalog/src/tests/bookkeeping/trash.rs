//! Tests of the queries that select trash entries for reclaiming.

use super::*;

fn unlink(path: &str, keep_ms: u64) -> Change {
    let (identity, keep_ms) = (caller("ann"), Some(keep_ms));
    Change::Unlink { identity, path: path.into(), directory: false, keep_ms, undelete_ms: DAY }
}

/// Returns a catalog with three trash entries of 300 bytes each, and the time of the first deletion.
fn three_entries() -> (Fixture, u64) {
    let mut fixture = Fixture::raised();
    let paths = ["/a", "/b", "/c"];
    for path in paths {
        one_chunk(&mut fixture, path, 100);
    }
    let first = fixture.now + 1;
    for path in paths {
        discard(&mut fixture, path);
    }
    (fixture, first)
}

fn ids(entries: Vec<TrashId>) -> Vec<u64> {
    entries.into_iter().map(|entry| entry.0).collect()
}

#[test]
fn entries_expire_at_the_shorter_of_their_own_and_the_current_retention_time() {
    let (fixture, first) = three_entries();
    for (setting, retention) in [(2 * DAY, DAY), (500, 500)] {
        let expired = |at, limit| ids(fixture.catalog.expired_trash(UnixMs(at + retention), setting, limit));
        assert_eq!(
            [expired(first - 1, 9), expired(first, 9), expired(first + 2, 2)],
            [vec![], vec![1], vec![1, 2]]
        );
        assert_eq!(fixture.catalog.last_trash_expiry(setting), Some(UnixMs(first + 2 + retention)));
        let (listed, _) = fixture.catalog.list_trash(&caller("ann"), None, 0, setting);
        assert_eq!((listed.len(), listed[0].expires, listed[0].bytes), (1, UnixMs(first + retention), 300));
    }
}

#[test]
fn a_step_of_the_clock_moves_expiry_times_with_it() {
    for forward in [true, false] {
        let (mut fixture, first) = three_entries();
        fixture.ok(Change::StepClock { forward, by_ms: 700 });
        let at = if forward { first + DAY + 700 } else { first + DAY - 700 };
        assert_eq!(fixture.catalog.next_trash_expiry(), Some(UnixMs(at)));
        assert_eq!(fixture.catalog.last_trash_expiry(DAY), Some(UnixMs(at + 2)));
        assert_eq!([at - 1, at].map(|at| fixture.catalog.expired_trash(UnixMs(at), DAY, 9).len()), [0, 1]);
        let pack = fixture.pack("ann");
        fixture.ok(end_pack(pack));
        assert_eq!(fixture.catalog.next_trash_expiry(), Some(UnixMs(fixture.now)));
    }
}

#[test]
fn a_purged_entry_expires_at_once_and_skips_the_quarantine() {
    let (mut fixture, first) = three_entries();
    let entry = TrashId(2);
    assert!(!fixture.catalog.is_being_freed(entry));
    fixture.ok(purge(entry));
    assert!(fixture.catalog.is_being_freed(entry));
    assert_eq!((expired_now(&fixture), fixture.catalog.restorable_trash().len()), (vec![entry], 2));
    assert_eq!(
        events(&mut fixture, reclaim(entry)),
        [Event::ChunksRemoved { chunks: vec![ChunkId(2)], at_once: true }]
    );
    assert_eq!(ids(fixture.catalog.expired_trash(UnixMs(first + 2 * DAY), DAY, 9)), [1, 3]);
    assert_eq!(fixture.catalog.space().trash, 600);
}

#[test]
fn only_files_retained_for_remote_programs_are_offered_for_early_reclaiming() {
    let mut fixture = Fixture::raised();
    for path in ["/a", "/b", "/c", "/d"] {
        empty_file(&mut fixture, path);
    }
    fixture.ok(Change::Delete {
        identity: caller("ann"),
        path: "/a".into(),
        recursive: false,
        undelete_ms: 100,
    });
    fixture.ok(unlink("/b", 60_001));
    fixture.ok(unlink("/c", 60_000));
    let at = fixture.now;
    fixture.ok(unlink("/d", 100));
    let offered = |until, limit| ids(fixture.catalog.unlinked_open_remotely(UnixMs(until), limit));
    assert_eq!([offered(at - 1, 9), offered(at, 9), offered(at + 1, 9)], [vec![], vec![3], vec![4, 3]]);
    assert_eq!(offered(at + 1, 1), [4]);
    let expired = fixture.catalog.expired_trash(UnixMs(fixture.now), 0, 9);
    assert_eq!(ids(expired), [1], "a shorter retention time does not affect unlinked files");
}
