//! Tests of the record of which owners may hold locks.

use super::*;
use crate::locks::LockDecision;

const FILE: FileId = FileId(7);
const HOLDER: FileId = FileId(100);

fn lock(owner: u64, kind: LockKind, from: u64, to: u64) -> Lock {
    Lock { owner, process: 1, kind, place: LockPlace { whole: false, from, to } }
}

fn exclusive(owner: u64) -> Lock {
    lock(owner, LockKind::Exclusive, 0, 9)
}

fn at(ms: u64) -> Time {
    Time::ZERO + Span::from_ms(ms)
}

#[test]
fn owner_is_forgotten_only_when_it_certainly_holds_nothing() {
    let free = |from, to| lock(1, LockKind::Free, from, to);
    let end = i64::MAX as u64;
    for (had_locks, request, is_granted, expected) in [
        (false, exclusive(1), true, true),
        (false, exclusive(1), false, false),
        (true, exclusive(1), false, true),
        (true, lock(1, LockKind::Shared, 0, end), true, true),
        (true, free(0, end), true, false),
        (true, free(0, end - 1), true, true),
        (true, free(1, end), true, true),
        (false, free(0, 9), true, false),
    ] {
        let mut locks = Locks::default();
        let owner = Owner::of(FILE, &request);
        if had_locks {
            locks.on_request(FILE, 1, &exclusive(1));
        }
        assert_eq!(locks.on_request(FILE, 1, &request), had_locks);
        assert_eq!(locks.has(owner), had_locks || request.kind != LockKind::Free, "the response may be lost");
        let decision = if is_granted { LockDecision::Granted } else { LockDecision::Denied };
        locks.on_response(FILE, &request, had_locks, decision);
        assert_eq!(locks.has(owner), expected, "{had_locks} {request:?} {is_granted}");
    }
}

#[test]
fn release_covers_all_locks_of_one_owner_and_kind() {
    for whole in [false, true] {
        let owner = Owner { file: FILE, id: 3, whole };
        let place = LockPlace { whole, from: 0, to: u64::MAX };
        assert_eq!(owner.free(), Lock { owner: 3, process: 0, kind: LockKind::Free, place });
        assert_eq!(Owner::of(FILE, &owner.free()), owner);
    }
}

#[test]
fn only_locked_files_are_guarded_until_the_holder_ends() {
    for (owner, whole) in [(0, false), (u64::MAX, true)] {
        let mut locks = Locks::default();
        locks.on_holder_confirmed(HOLDER, at(0));
        locks.on_request(FILE, 1, &Lock { place: LockPlace { whole, from: 0, to: 9 }, ..exclusive(owner) });
        assert_eq!([6, 7, 8].map(|file| locks.guard(FileId(file))), [None, Some(HOLDER), None]);
        assert_eq!(locks.end(), [FILE]);
        assert_eq!((locks.holder(), locks.keep_alive_request(), locks.end()), (None, None, Vec::new()));
    }
}

#[test]
fn keep_alive_is_due_25_seconds_after_the_last_confirmed_request_also_for_a_successor() {
    let mut locks = Locks::default();
    let request = MasterRequest::TestLock { holder: HOLDER, file: HOLDER, lock: Lock::default() };
    for sent in [1_000, 2_000] {
        locks.on_holder_confirmed(HOLDER, at(sent));
        assert_eq!(locks.keep_alive_request(), Some((request.clone(), at(sent + 25_000))));
    }
    locks.on_request(FILE, 1, &exclusive(1));
    let successor = Locks::restore(locks.save(), at(7));
    assert_eq!(successor.keep_alive_request(), Some((request, at(25_007))));
    assert_eq!(successor.guard(FILE), Some(HOLDER));
}

#[test]
fn owner_is_orphaned_once_by_the_close_of_its_last_handle() {
    let mut locks = Locks::default();
    for (file, handle, owner) in [(FILE, 1, 1), (FILE, 1, 2), (FILE, 2, 2), (FileId(8), 1, 3)] {
        locks.on_request(file, handle, &exclusive(owner));
    }
    let rows: [(_, &[u64]); 4] = [(3, &[]), (1, &[1]), (1, &[]), (2, &[2])];
    for (handle, expected) in rows {
        let orphans: Vec<u64> = locks.on_handle_closed(FILE, handle).iter().map(|owner| owner.id).collect();
        assert_eq!(orphans, expected, "{handle}");
    }
}
