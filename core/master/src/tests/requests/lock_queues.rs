//! The order in which waiters get a lock.

use super::*;
use cairn_core_types::message::LockKind::{Exclusive, Free, Shared};
use cairn_core_types::message::{Lock, LockKind, LockPlace};

/// A file, and a holder whose owners lock it. Each owner's calls have its number.
struct Contest {
    rig: Rig,
    holder: FileId,
    file: FileId,
}

fn lock(owner: u64, kind: LockKind) -> Lock {
    Lock { owner, process: 1, kind, place: LockPlace { whole: false, from: 0, to: 9 } }
}

impl Contest {
    fn new() -> Contest {
        let mut rig = without_servers(config());
        let file = rig.create("/f", StorageOptions::default());
        let holder = new_pack(&mut rig);
        Contest { rig, holder, file }
    }

    fn request(&mut self, lock: Lock, waiter: u64, waited_ms: u64) -> bool {
        let Contest { holder, file, .. } = *self;
        match self.rig.call(MasterRequest::AcquireLock { holder, file, lock, waiter, waited_ms }) {
            Ok(_) => true,
            Err(MasterError::Taken { .. }) => false,
            Err(error) => panic!("{error}"),
        }
    }

    fn acquire(&mut self, owner: u64, kind: LockKind) -> bool {
        self.request(lock(owner, kind), owner, 0)
    }

    fn release(&mut self, owner: u64) {
        let Contest { holder, file, .. } = *self;
        self.rig.call(MasterRequest::SetLock { holder, file, lock: lock(owner, Free) }).unwrap();
    }

    fn poll(&mut self, owner: u64, kind: LockKind) -> u64 {
        let Contest { holder, file, .. } = *self;
        let lock = lock(owner, kind);
        self.rig.send_request(MasterRequest::AwaitLock { holder, file, lock, waiter: owner, waited_ms: 0 })
    }

    /// Returns whether a poll has got its turn, or `None` if it has no response.
    fn turn(&mut self, poll: u64) -> Option<bool> {
        self.rig
            .take_result(poll)
            .map(|reply| matches!(reply, Ok(MasterReply::Lock(lock)) if lock.kind == Free))
    }

    /// Lets time pass while a writer keeps waiting.
    fn keep_waiting(&mut self, owner: u64, ms: u64) {
        for _ in 0..ms / 500 {
            let poll = self.poll(owner, Exclusive);
            skip(&mut self.rig, 500);
            assert_eq!(self.turn(poll), Some(false));
        }
    }
}

#[test]
fn unlock_hands_the_lock_to_the_oldest_waiter() {
    let mut contest = Contest::new();
    assert!(contest.acquire(1, Exclusive));
    let polls = [(2, Exclusive), (3, Shared), (4, Shared), (5, Exclusive)]
        .map(|(owner, kind)| contest.poll(owner, kind));
    contest.release(1);
    assert_eq!(polls.map(|poll| contest.turn(poll)), [Some(true), None, None, None]);
    assert!(!contest.request(lock(1, Shared), 0, 0) && !contest.acquire(1, Shared));
    assert!(contest.acquire(2, Exclusive));
    contest.release(2);
    assert_eq!(polls.map(|poll| contest.turn(poll)), [None, Some(true), Some(true), None]);
}

#[test]
fn only_blocking_readers_stay_behind_a_writer() {
    let mut contest = Contest::new();
    assert!(contest.acquire(1, Shared) && !contest.acquire(2, Exclusive));
    assert!(!contest.acquire(3, Shared));
    assert!(contest.request(lock(4, Shared), 0, 0));
}

#[test]
fn holder_upgrades_and_extends_its_lock_ahead_of_those_who_wait_for_it() {
    let mut contest = Contest::new();
    let wide = |owner, kind| Lock { place: LockPlace { whole: false, from: 0, to: 99 }, ..lock(owner, kind) };
    assert!(contest.acquire(1, Shared));
    assert!(!contest.request(wide(2, Exclusive), 2, 0) && !contest.request(wide(3, Shared), 3, 0));
    assert!(contest.acquire(1, Exclusive) && contest.request(wide(1, Exclusive), 1, 0));
}

#[test]
fn readers_pass_a_writer_only_while_a_stalled_holder_blocks_it() {
    let mut contest = Contest::new();
    assert!(contest.acquire(1, Shared) && !contest.acquire(2, Exclusive) && !contest.acquire(3, Shared));
    contest.keep_waiting(2, 2_000);
    assert!(contest.acquire(3, Shared) && contest.acquire(4, Shared));
    contest.release(1);
    assert!(!contest.acquire(1, Shared));
    contest.keep_waiting(2, 3_500);
    assert!(!contest.acquire(1, Shared), "the gate stays closed twice as long");
    contest.release(3);
    contest.release(4);
    assert!(!contest.acquire(1, Shared) && contest.acquire(2, Exclusive));
}

#[test]
fn waiter_that_leaves_frees_its_turn_at_once() {
    let mut contest = Contest::new();
    assert!(contest.acquire(1, Exclusive) && !contest.acquire(2, Exclusive));
    let poll = contest.poll(3, Exclusive);
    contest.release(1);
    assert_eq!(contest.turn(poll), None);
    contest.poll(2, Free);
    assert_eq!(contest.turn(poll), Some(true));
}

#[test]
fn silent_waiter_is_passed_but_keeps_its_place_for_a_while() {
    let mut contest = Contest::new();
    assert!(contest.acquire(1, Exclusive));
    assert_eq!([2, 3, 4].map(|owner| contest.acquire(owner, Exclusive)), [false; 3]);
    contest.release(1);
    skip(&mut contest.rig, 1_500);
    assert!(
        contest.acquire(3, Exclusive) && !contest.acquire(4, Exclusive) && !contest.acquire(2, Exclusive)
    );
    contest.release(3);
    assert!(!contest.acquire(4, Exclusive) && contest.acquire(2, Exclusive));
    assert_eq!(table_size(&contest.rig, "lock waiters"), 1);
    skip(&mut contest.rig, 30_000);
    assert_eq!(table_size(&contest.rig, "lock waiters"), 0);
}

#[test]
fn new_leader_orders_waiters_by_how_long_they_have_waited() {
    let mut contest = Contest::new();
    assert!(contest.acquire(1, Exclusive));
    assert!(
        !contest.request(lock(2, Exclusive), 2, 3_600_000)
            && !contest.request(lock(3, Exclusive), 3, 7_200_000)
    );
    contest.release(1);
    assert!(!contest.acquire(2, Exclusive) && contest.acquire(3, Exclusive));
}

#[test]
fn queue_of_a_file_is_bounded() {
    let mut contest = Contest::new();
    assert!(contest.acquire(1, Exclusive));
    let polls: Vec<u64> = (2..515).map(|owner| contest.poll(owner, Exclusive)).collect();
    assert_eq!([contest.turn(polls[511]), contest.turn(polls[512])], [None, Some(false)]);
    assert_eq!(table_size(&contest.rig, "lock waiters"), 512);
}
