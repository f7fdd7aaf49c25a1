//! Tests of the state that lives as long as a pack: locks, holds, temporary snapshots and delegations.

use super::*;
use cairn_core_types::message::{
    Changed, DelegatedChange, FileKind, Hold, Lock, LockKind, LockPlace, MAX_STEPS, Numbers, SKEW_MS, Step,
};
use cairn_core_types::path::numbered;

fn range(kind: LockKind, from: u64, to: u64) -> Lock {
    Lock { owner: 1, process: 1, kind, place: LockPlace { whole: false, from, to } }
}

fn set_lock(holder: FileId, file: FileId, lock: Lock) -> Change {
    Change::SetLock { identity: caller("ann"), holder, file, lock }
}

fn holds(user: &str, holder: FileId, hold: &[(FileId, bool)], release: &[FileId]) -> Change {
    let hold = hold.iter().map(|&(file, is_writable)| Hold { file, is_writable }).collect();
    Change::HoldFiles { identity: caller(user), holder, hold, release: release.to_vec() }
}

#[test]
fn unlocking_splits_a_range_and_the_last_unlock_frees_the_table() {
    let mut fixture = Fixture::raised();
    let (file, holder, other) = (empty_file(&mut fixture, "/f"), fixture.pack("ann"), fixture.pack("ann"));
    fixture.ok(set_lock(holder, file, range(LockKind::Exclusive, 10, 29)));
    fixture.ok(set_lock(holder, file, range(LockKind::Free, 11, 28)));
    fixture.ok(set_lock(other, file, range(LockKind::Free, 0, u64::MAX)));
    let conflict = |by, lock: &Lock| fixture.catalog.lock_conflict(&caller("ann"), by, file, lock).unwrap();
    for at in [9, 10, 11, 28, 29, 30] {
        let expected = matches!(at, 10 | 29).then(|| range(LockKind::Exclusive, at, at));
        let wanted = range(LockKind::Shared, at, at);
        assert_eq!([conflict(other, &wanted), conflict(holder, &wanted)], [expected.clone(), None]);
        assert_eq!(conflict(holder, &Lock { owner: 2, ..wanted.clone() }), expected);
        assert_eq!(
            conflict(other, &Lock { place: LockPlace { whole: true, ..wanted.place }, ..wanted }),
            None
        );
    }
    assert_eq!([holder, other].map(|pack| fixture.catalog.may_block_others(pack)), [true, false]);
    discard(&mut fixture, "/f");
    fixture.refused_for("no such file", set_lock(holder, file, range(LockKind::Shared, 0, 0)));
    fixture.ok(set_lock(holder, file, range(LockKind::Free, 0, u64::MAX)));
    assert!(fixture.catalog.locks.is_empty() && !fixture.catalog.is_session(holder));
}

#[test]
fn ending_a_pack_releases_only_its_own_locks_and_holds() {
    let mut fixture = Fixture::raised();
    let files = ["/f", "/g"].map(|path| empty_file(&mut fixture, path));
    let packs = [fixture.pack("ann"), fixture.pack("ann")];
    for pack in packs {
        fixture.ok(holds("ann", pack, &files.map(|file| (file, false)), &[]));
        assert!(fixture.catalog.is_session(pack) && !fixture.catalog.may_block_others(pack));
        fixture.ok(set_lock(pack, files[0], range(LockKind::Shared, 0, 9)));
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
        let (file, directory) = (fixture.status_of(create("ann", "/f", mode)).node, id_of(&fixture, "/d"));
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
    let mut fixture = Fixture::raised();
    let chunk = one_chunk(&mut fixture, "/f", 100);
    let (file, packs) = (id_of(&fixture, "/f"), [fixture.pack("ann"), fixture.pack("ann")]);
    fixture.ok(holds("ann", packs[0], &[(file, false)], &[]));
    fixture.ok(holds("ann", packs[1], &[(file, false)], &[]));
    let entry = discard(&mut fixture, "/f");
    fixture.ok(holds("ann", packs[0], &[], &[file]));
    assert!(!fixture.catalog.is_orphan(file));
    assert_eq!(events(&mut fixture, reclaim(entry)), []);
    assert!(fixture.catalog.is_orphan(file));
    fixture.ok(holds("ann", packs[0], &[(file, false)], &[]));
    fixture.ok(holds("ann", packs[1], &[], &[file]));
    assert_eq!((fixture.catalog.counts().trash, fixture.catalog.space().trash), (1, 300));
    assert_eq!((fixture.catalog.next_trash_expiry(), fixture.catalog.last_trash_expiry(DAY)), (None, None));
    fixture.ok(holds("ann", packs[0], &[], &[file]));
    assert_eq!(expired_now(&fixture), [TrashId(2)]);
    assert_eq!(
        events(&mut fixture, reclaim(TrashId(2))),
        [Event::ChunksRemoved { chunks: vec![chunk], at_once: true }]
    );
}

#[test]
fn releasing_a_hold_leaves_a_deleted_file_restorable() {
    let mut fixture = Fixture::raised();
    let (file, pack) = (empty_file(&mut fixture, "/f"), fixture.pack("ann"));
    fixture.ok(holds("ann", pack, &[(file, true)], &[]));
    discard(&mut fixture, "/f");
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
    fixture.ok(snapshot("/d"));
    for (pack, left) in packs.into_iter().zip([2, 1]) {
        fixture.ok(end_pack(pack));
        assert_eq!(fixture.catalog.snapshot_count(), left);
    }
}

fn step(number: u64, change: DelegatedChange) -> Step {
    Step { number: FileId(number), at: UnixMs(0), change, precise: None }
}

fn steps(client: u64, holder: FileId, first: u64, steps: Vec<Step>) -> Change {
    let (identity, client) = (caller("ann"), ClientId(client));
    Change::Changes {
        identity,
        client,
        holder,
        pack: FileId(0),
        first,
        steps,
        options: OPTIONS,
        undelete_ms: DAY,
    }
}

fn send(fixture: &mut Fixture, change: Change) -> Changed {
    let MasterReply::Changed(changed) = fixture.ok(change) else { panic!() };
    *changed
}

fn request_tree(directory: FileId, holder: FileId) -> Change {
    steps(1, holder, 0, vec![step(0, DelegatedChange::BorrowTree { directory, host: "host".into() })])
}

/// Delegates `path` to a new holder. Returns the holder, the directory and the first reserved id.
fn delegate(fixture: &mut Fixture, path: &str) -> (FileId, FileId, u64) {
    let directory = id_of(fixture, path);
    let changed = send(fixture, request_tree(directory, FileId(0)));
    (changed.loan.unwrap().holder, directory, changed.numbers[0].from)
}

fn make(directory: FileId, number: u64) -> Step {
    let path = format!("{}/{number}", numbered(directory));
    step(number, DelegatedChange::Make { path, mode: 0o644, kind: FileKind::Regular, target: String::new() })
}

#[test]
fn a_holder_is_a_pack_and_its_delegations_end_with_it() {
    let mut fixture = Fixture::with_directories(&["/a", "/b", "/c"]);
    let [a, b] = ["/a", "/b"].map(|path| id_of(&fixture, path));
    let begun = events(&mut fixture, request_tree(a, FileId(0)));
    let holder = fixture.catalog.packs().next().unwrap();
    assert_eq!(begun, [Event::PackBegun(holder)]);
    assert_eq!(events(&mut fixture, request_tree(b, holder)), []);
    let (other, c, _) = delegate(&mut fixture, "/c");
    assert_eq!(fixture.catalog.holder_names(holder), Some(("host", "ann")));
    assert!(fixture.catalog.may_block_others(holder));
    fixture.refused_for("gone", steps(2, holder, 0, vec![]));
    assert_eq!(fixture.catalog.active_holders(), 2);
    fixture.ok(end_pack(holder));
    assert_eq!(
        [a, b, c].map(|id| fixture.catalog.check(&request_tree(id, FileId(0))).is_ok()),
        [true, true, false]
    );
    fixture.ok(Change::RevokeDelegations { holder: other });
    assert_eq!(fixture.catalog.active_holders(), 0);
    assert!(fixture.catalog.holders().map(|status| (status.holder, status.is_revoked)).eq([(other, true)]));
    fixture.ok(end_pack(other));
    assert!(fixture.catalog.delegations.is_empty() && fixture.catalog.revoked.is_empty());
}

#[test]
fn steps_are_applied_once_and_in_order_with_reserved_ids() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    let (holder, directory, from) = delegate(&mut fixture, "/d");
    let batch = |first: u64, end: u64| {
        steps(1, holder, first, (first..end).map(|n| make(directory, from + n)).collect())
    };
    fixture.refused_for("out of order", batch(1, 2));
    fixture.refused_for("at most", batch(0, MAX_STEPS as u64 + 1));
    send(&mut fixture, batch(0, 2));
    let changed = send(&mut fixture, batch(1, 3));
    assert_eq!((changed.done, changed.refusal, changed.recall), (3, None, false));
    assert_eq!(changed.numbers, [Numbers { from: from + 3, to: from + 256 }]);
    for number in [from + 2, from + 256] {
        let changed =
            send(&mut fixture, steps(1, holder, 3, vec![make(directory, number), make(directory, from + 3)]));
        assert!(changed.refusal.unwrap().to_string().contains("not reserved"));
        assert_eq!((changed.done, fixture.catalog.counts().files), (3, 3));
    }
}

#[test]
fn reserved_ids_are_topped_up_to_cover_four_requests_like_the_last() {
    // The number of steps, the ids skipped before them, and the sizes of the reserved ranges afterwards.
    let cases: [(u64, u64, &[u64]); 5] =
        [(1, 127, &[128]), (1, 128, &[127, 256]), (1, 255, &[256]), (51, 0, &[205]), (52, 0, &[204, 416])];
    for (count, skipped, sizes) in cases {
        let mut fixture = Fixture::with_directories(&["/d"]);
        let (holder, directory, from) = delegate(&mut fixture, "/d");
        let batch = (0..count).map(|n| make(directory, from + skipped + n)).collect();
        let changed = send(&mut fixture, steps(1, holder, 0, batch));
        assert_eq!(changed.numbers.iter().map(|own| own.to - own.from).collect::<Vec<_>>(), sizes);
    }
}

#[test]
fn the_time_of_a_step_is_used_only_within_the_allowed_clock_skew() {
    for (skew, is_used) in [(SKEW_MS, true), (SKEW_MS + 1, false)] {
        let mut fixture = Fixture::with_directories(&["/d"]);
        let (holder, directory, from) = delegate(&mut fixture, "/d");
        let at = UnixMs(fixture.now + 1 + skew);
        send(&mut fixture, steps(1, holder, 0, vec![Step { at, ..make(directory, from) }]));
        let status = fixture.catalog.stat_file(&caller("ann"), FileId(from)).unwrap();
        assert_eq!(status.modified, if is_used { at } else { UnixMs(fixture.now) });
    }
}

#[test]
fn steps_outside_the_holders_directories_are_rejected() {
    let mut fixture = Fixture::with_directories(&["/d", "/d/sub", "/other"]);
    let [inside, outside] = ["/d/f", "/other/f"].map(|path| empty_file(&mut fixture, path));
    let (_, other, _) = delegate(&mut fixture, "/other");
    let (holder, directory, from) = delegate(&mut fixture, "/d");
    let path = |directory, name: &str| format!("{}/{name}", numbered(directory));
    let rename = |from, to| DelegatedChange::Move { from, to, keep_ms: None };
    let cut = |file| Edit::Cut { file, length: 0 };
    for change in [
        make(other, from).change,
        DelegatedChange::Unlink { path: path(other, "f"), directory: false, keep_ms: None },
        rename(path(other, "f"), path(directory, "g")),
        rename(path(directory, "f"), path(other, "g")),
        rename(path(directory, "sub"), path(directory, "g")),
        DelegatedChange::Attributes {
            file: outside,
            mode: Some(0),
            owner: None,
            group: None,
            modified: None,
        },
        DelegatedChange::Edits { edits: vec![cut(inside), cut(outside)] },
        DelegatedChange::Edits { edits: vec![Edit::Guard { file: inside, holder }] },
    ] {
        let changed = send(&mut fixture, steps(1, holder, 0, vec![step(from, change.clone())]));
        assert!(
            changed.refusal.is_some_and(|why| why.to_string().contains("outside the holder's")),
            "{change:?}"
        );
    }
}

#[test]
fn a_tree_is_delegated_only_if_the_holder_can_handle_every_node_alone() {
    let obstacles: [fn(&mut Fixture, FileId) -> Change; 9] = [
        |_, _| chown("root", "/d", Some("bob"), None),
        |_, _| chown("root", "/d/sub/f", Some("bob"), None),
        |_, _| chmod("ann", "/d/sub", 0o300),
        |_, _| set_class("/d/sub/f", Some(standard(2))),
        |_, _| snapshot("/d/sub"),
        |_, file| grant_tail("ann", file),
        |_, file| Change::Link { identity: caller("ann"), file, to: "/link".into() },
        |fixture, file| set_lock(fixture.pack("ann"), file, range(LockKind::Shared, 0, 0)),
        |fixture, _| request_tree(id_of(fixture, "/d/sub"), FileId(0)),
    ];
    for obstacle in obstacles {
        let mut fixture = Fixture::with_directories(&["/d", "/d/sub"]);
        let (file, top) = (empty_file(&mut fixture, "/d/sub/f"), id_of(&fixture, "/d"));
        assert_eq!(fixture.catalog.check(&request_tree(top, FileId(0))), Ok(()));
        let change = obstacle(&mut fixture, file);
        fixture.ok(change.clone());
        assert_eq!(fixture.catalog.check(&request_tree(top, FileId(0))), Err(not_delegated()), "{change:?}");
    }
}
