//! Tests of listing and restoring trash entries, and of selecting them for reclaiming.

use super::*;
use cairn_core_types::page::EntryPage;

fn unlink_retained(path: &str, keep_ms: u64) -> Change {
    let identity = caller("ann");
    let keep_ms = Some(keep_ms);
    Change::Unlink { identity, path: path.into(), directory: false, keep_ms, undelete_ms: DAY }
}

/// Returns a catalog with three trash entries of 300 bytes each, and the time of the first deletion.
fn three_entries() -> (Fixture, u64) {
    let mut fixture = Fixture::at_latest_level();
    let paths = ["/a", "/b", "/c"];
    for path in paths {
        fixture.one_chunk(path, 100);
    }
    let first = fixture.now + 1;
    for path in paths {
        fixture.discard(path);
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
        let EntryPage { entries: listed, .. } = fixture.catalog.list_trash(&caller("ann"), None, 0, setting);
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
    assert_eq!((fixture.expired_now(), fixture.catalog.restorable_trash().len()), (vec![entry], 2));
    assert_eq!(
        fixture.events(reclaim(entry)),
        [Event::ChunksRemoved { chunks: vec![ChunkId(2)], at_once: true }]
    );
    assert_eq!(ids(fixture.catalog.expired_trash(UnixMs(first + 2 * DAY), DAY, 9)), [1, 3]);
    assert_eq!(fixture.catalog.space().trash, 600);
}

#[test]
fn only_files_retained_for_remote_programs_are_offered_for_early_reclaiming() {
    let mut fixture = Fixture::at_latest_level();
    for path in ["/a", "/b", "/c", "/d"] {
        fixture.empty_file(path);
    }
    fixture.ok(Change::Delete {
        identity: caller("ann"),
        path: "/a".into(),
        recursive: false,
        undelete_ms: 100,
    });
    fixture.ok(unlink_retained("/b", 60_001));
    fixture.ok(unlink_retained("/c", 60_000));
    let at = fixture.now;
    fixture.ok(unlink_retained("/d", 100));
    let offered = |until, limit| ids(fixture.catalog.unlinked_open_remotely(UnixMs(until), limit));
    assert_eq!([offered(at - 1, 9), offered(at, 9), offered(at + 1, 9)], [vec![], vec![3], vec![4, 3]]);
    assert_eq!(offered(at + 1, 1), [4]);
    let expired = fixture.catalog.expired_trash(UnixMs(fixture.now), 0, 9);
    assert_eq!(ids(expired), [1], "a shorter retention time does not affect unlinked files");
}

#[test]
fn the_latest_of_several_deletions_is_restored_by_path() {
    let mut fixture = Fixture::new();
    for length in [1, 2, 3] {
        fixture.put("ann", "/f", length, false);
        fixture.ok(delete("ann", "/f", false));
    }
    let EntryPage { entries: page, more } = fixture.catalog.list_trash(&caller("ann"), None, 2, u64::MAX);
    assert_eq!((page.len(), page[0].id, more), (2, TrashId(1), true));
    let EntryPage { entries: page, more } =
        fixture.catalog.list_trash(&caller("root"), Some(TrashId(2)), 2, u64::MAX);
    assert_eq!((page.len(), page[0].id, more), (1, TrashId(3), false));
    fixture.ok(restore("ann", None, "/f", None));
    assert_eq!(fixture.catalog.stat(&caller("ann"), "/f").unwrap().length, 3);
    assert!(fixture.refused(restore("ann", Some(1), "", Some("/no/dir"))).contains("/no: no such file"));
}

#[test]
fn a_trash_entry_is_listed_for_its_owner_and_for_the_user_who_deleted_it() {
    let mut fixture = Fixture::with_directories(&["/d", "/d/sub"]);
    fixture.ok(chmod("ann", "/d", 0o777));
    fixture.ok(mkdir("eve", "/e"));
    fixture.ok(delete("bob", "/d/sub", false));
    let list = |user, after| fixture.catalog.list_trash(&caller(user), after, 9, DAY).entries;
    assert_eq!(["ann", "bob", "root", "eve", "unknown"].map(|user| list(user, None).len()), [1, 1, 1, 0, 0]);
    assert!(list("ann", None)[0].directory && list("ann", Some(TrashId(1))).is_empty());
}
