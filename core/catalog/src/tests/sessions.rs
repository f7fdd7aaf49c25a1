//! Tests of the state that lives as long as a pack: locks, holds and temporary snapshots.

use super::*;
use cairn_core_types::message::{Hold, Lock, LockKind, LockPlace};

fn holds(user: &str, holder: FileId, hold: &[(FileId, bool)], release: &[FileId]) -> Change {
    let hold = hold.iter().map(|&(file, is_writable)| Hold { file, is_writable }).collect();
    Change::HoldFiles { identity: caller(user), holder, hold, release: release.to_vec() }
}

#[test]
fn unlocking_splits_a_range_and_the_last_unlock_frees_the_table() {
    let mut fixture = Fixture::at_latest_level();
    let file = fixture.empty_file("/f");
    let holder = fixture.pack("ann");
    let other = fixture.pack("ann");
    fixture.ok(set_lock(holder, file, range_lock(LockKind::Exclusive, 10, 29)));
    fixture.ok(set_lock(holder, file, range_lock(LockKind::Free, 11, 28)));
    fixture.ok(set_lock(other, file, range_lock(LockKind::Free, 0, u64::MAX)));
    let conflict = |requester, lock: &Lock| {
        fixture.catalog.lock_conflict(&caller("ann"), requester, file, lock).unwrap()
    };
    for at in [9, 10, 11, 28, 29, 30] {
        let expected = matches!(at, 10 | 29).then(|| range_lock(LockKind::Exclusive, at, at));
        let wanted = range_lock(LockKind::Shared, at, at);
        assert_eq!([conflict(other, &wanted), conflict(holder, &wanted)], [expected.clone(), None]);
        assert_eq!(conflict(holder, &Lock { owner: 2, ..wanted.clone() }), expected);
        assert_eq!(
            conflict(other, &Lock { place: LockPlace { whole: true, ..wanted.place }, ..wanted }),
            None
        );
    }
    assert_eq!([holder, other].map(|pack| fixture.catalog.may_block_others(pack)), [true, false]);
    fixture.discard("/f");
    fixture.refused_for("no such file", set_lock(holder, file, range_lock(LockKind::Shared, 0, 0)));
    fixture.ok(set_lock(holder, file, range_lock(LockKind::Free, 0, u64::MAX)));
    assert!(fixture.catalog.locks.is_empty() && !fixture.catalog.is_session(holder));
}

#[test]
fn ending_a_pack_releases_only_its_own_locks_and_holds() {
    let mut fixture = Fixture::at_latest_level();
    let files = ["/f", "/g"].map(|path| fixture.empty_file(path));
    let packs = [fixture.pack("ann"), fixture.pack("ann")];
    for pack in packs {
        fixture.ok(holds("ann", pack, &files.map(|file| (file, false)), &[]));
        assert!(fixture.catalog.is_session(pack) && !fixture.catalog.may_block_others(pack));
        fixture.ok(set_lock(pack, files[0], range_lock(LockKind::Shared, 0, 9)));
    }
    fixture.ok(end_pack(packs[0]));
    assert_eq!(packs.map(|pack| fixture.catalog.is_session(pack)), [false, true]);
    assert!(fixture.catalog.locks.is_locked(files[0]) && fixture.catalog.is_held(files[1]));
    fixture.ok(end_pack(packs[1]));
    assert!(fixture.catalog.locks.is_empty() && fixture.catalog.holds.is_empty());
}

#[test]
fn a_hold_grants_only_the_access_that_its_user_has() {
    use crate::names::permission::{READ, WRITE};
    // The mode, whether the hold is writable, and the permissions to read and write that it grants.
    for (mode, is_writable, granted) in [
        (0o600, false, [false, false]),
        (0o604, true, [false, false]),
        (0o606, false, [true, false]),
        (0o602, true, [false, true]),
        (0o606, true, [true, true]),
    ] {
        let mut fixture = Fixture::with_directories(&["/d"]);
        let file = fixture.status_of(create("ann", "/f", mode)).node;
        let directory = fixture.id_of("/d");
        let pack = fixture.pack("bob");
        let reply =
            fixture.ok(holds("bob", pack, &[(directory, false), (pack, false), (file, is_writable)], &[]));
        let refused = [directory, pack].into_iter().chain((granted == [false; 2]).then_some(file)).collect();
        assert_eq!(reply, MasterReply::Held { refused });
        assert_eq!(
            [READ, WRITE].map(|needs| fixture.catalog.holds_file(&caller("bob"), file, needs)),
            granted
        );
        assert!(!fixture.catalog.holds_file(&caller("eve"), file, 0));
    }
}

#[test]
fn an_orphan_keeps_its_space_until_its_last_hold_is_released() {
    let mut fixture = Fixture::at_latest_level();
    let chunk = fixture.one_chunk("/f", 100);
    let file = fixture.id_of("/f");
    let packs = [fixture.pack("ann"), fixture.pack("ann")];
    fixture.ok(holds("ann", packs[0], &[(file, false)], &[]));
    fixture.ok(holds("ann", packs[1], &[(file, false)], &[]));
    let entry = fixture.discard("/f");
    fixture.ok(holds("ann", packs[0], &[], &[file]));
    assert!(!fixture.catalog.is_orphan(file));
    assert_eq!(fixture.events(reclaim(entry)), []);
    assert!(fixture.catalog.is_orphan(file));
    fixture.ok(holds("ann", packs[0], &[(file, false)], &[]));
    fixture.ok(holds("ann", packs[1], &[], &[file]));
    assert_eq!((fixture.catalog.counts().trash, fixture.catalog.space().trash), (1, 300));
    assert_eq!((fixture.catalog.next_trash_expiry(), fixture.catalog.last_trash_expiry(DAY)), (None, None));
    fixture.ok(holds("ann", packs[0], &[], &[file]));
    assert_eq!(fixture.expired_now(), [TrashId(2)]);
    assert_eq!(
        fixture.events(reclaim(TrashId(2))),
        [Event::ChunksRemoved { chunks: vec![chunk], at_once: true }]
    );
}

#[test]
fn releasing_a_hold_leaves_a_deleted_file_restorable() {
    let mut fixture = Fixture::at_latest_level();
    let file = fixture.empty_file("/f");
    let pack = fixture.pack("ann");
    fixture.ok(holds("ann", pack, &[(file, true)], &[]));
    fixture.discard("/f");
    fixture.ok(holds("ann", pack, &[], &[file]));
    assert_eq!(fixture.trash_of("ann"), ["trash-1 /f by ann"]);
}

fn temporary_snapshot(pack: FileId, name: &str) -> Change {
    Change::BorrowSnapshot {
        identity: caller("ann"),
        path: "/d".into(),
        name: name.into(),
        pack,
        copy: "/copy".into(),
    }
}

#[test]
fn ending_a_pack_deletes_its_temporary_snapshot_and_only_a_copy_that_is_newer() {
    for is_older in [false, true] {
        let mut fixture = Fixture::with_directories(if is_older { &["/d", "/copy"] } else { &["/d"] });
        let pack = fixture.pack("ann");
        fixture.ok(temporary_snapshot(pack, "t"));
        fixture.refused_for("already had a temporary snapshot", temporary_snapshot(pack, "u"));
        if !is_older {
            fixture.directories(&["/copy", "/copy/inner"]);
        }
        fixture.ok(end_pack(pack));
        assert_eq!(
            (fixture.catalog.snapshot_count(), fixture.catalog.file_at("/copy").is_some()),
            (0, is_older)
        );
        assert!(fixture.trash_of("ann").is_empty(), "the copy cannot be restored");
        fixture.refused_for("gone", temporary_snapshot(pack, "u"));
    }
}

#[test]
fn a_pack_whose_temporary_snapshot_was_deleted_leaves_other_snapshots_alone() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    let packs = [fixture.pack("ann"), fixture.pack("ann")];
    fixture.ok(temporary_snapshot(packs[0], "t"));
    fixture.ok(temporary_snapshot(packs[1], "u"));
    fixture.ok(Change::DropSnapshot { identity: caller("ann"), path: "/d".into(), name: "t".into() });
    fixture.ok(snapshot("ann", "/d", "s"));
    for (pack, left) in packs.into_iter().zip([2, 1]) {
        fixture.ok(end_pack(pack));
        assert_eq!(fixture.catalog.snapshot_count(), left);
    }
}
