//! The read barrier of a leader, and the age of a follower's catalog.

use super::*;
use crate::raft::recovery::RecoverFrom;

fn hold(f: &mut Fixture, n: u64) -> bool {
    f.group
        .hold(conn(n), Message::MasterReply { request: RequestId(n), result: Ok(MasterReply::Done) })
        .is_none()
}

/// Returns the calls to Raft and the actions that follow a confirmation.
fn confirm(f: &mut Fixture, round: u64) -> Vec<String> {
    f.raft.get().confirmed = round;
    let has_started = f.run(RaftNode::release_held);
    let calls = f.raft.calls();
    assert_eq!(has_started, !calls.is_empty());
    [calls, f.actions()].concat()
}

#[test]
fn response_waits_for_a_round_that_started_after_it_and_one_round_is_in_flight() {
    assert!(!hold(&mut Fixture::single(), 1) && !hold(&mut Fixture::follower(), 1));
    let mut f = Fixture::leader();
    assert!(confirm(&mut f, 0).is_empty());
    assert!(hold(&mut f, 1) && hold(&mut f, 2));
    assert_eq!(confirm(&mut f, 0), ["confirm 1"]);
    hold(&mut f, 3);
    assert!(confirm(&mut f, 0).is_empty());
    assert_eq!(confirm(&mut f, 1), ["confirm 2", "send to conn-1", "send to conn-2"]);
    assert_eq!(confirm(&mut f, 2), ["send to conn-3"]);
    hold(&mut f, 4);
    f.raft_status(|raft_status| raft_status.leads = false);
    assert!(confirm(&mut f, 2).is_empty());
}

#[test]
fn confirmation_from_an_earlier_leadership_releases_nothing() {
    let mut f = Fixture::leader();
    hold(&mut f, 1);
    confirm(&mut f, 0);
    f.raft_status(|raft_status| raft_status.leads = false);
    assert!(f.run(RaftNode::check_leadership));
    f.expect(&["Info", "step down, closing 1"]);
    f.elect();
    hold(&mut f, 2);
    assert_eq!(confirm(&mut f, 0), ["confirm 2"]);
    assert!(confirm(&mut f, 1).is_empty());
    assert_eq!(confirm(&mut f, 2), ["send to conn-2"]);
}

#[test]
fn leader_that_was_frozen_for_2_seconds_checks_its_quorum() {
    for (mut f, pause, ticks) in
        [(Fixture::leader(), 2_049, 0), (Fixture::leader(), 2_050, 21), (Fixture::follower(), 2_050, 0)]
    {
        f.pass(pause);
        f.group.wake_up(f.now);
        f.group.wake_up(f.now);
        assert_eq!(f.raft.get().ticks, ticks);
    }
}

/// Requests the status of the others. The response of `from` arrives after 100 ms. Returns the age after
/// that.
fn exchange(f: &mut Fixture, from: u64, records: u64, change: fn(&mut PeerStatus)) -> Option<u64> {
    f.tick();
    let mut status = PeerStatus {
        serves: true,
        responds_to: Some(f.now),
        commit_position: Some(f.position(records)),
        ..f.status()
    };
    change(&mut status);
    f.pass(100);
    f.receive(from, PeerMessage::PeerStatus(status));
    age(f)
}

/// The age without the 1,050 ms in which a deposed leader may not know of its successor.
fn age(f: &mut Fixture) -> Option<u64> {
    f.run(RaftNode::tick);
    f.group.age(f.now).map(|age| age.as_ms() - 1_050)
}

#[test]
fn catalog_is_as_old_as_the_request_that_a_serving_leader_answered() {
    assert_eq!(exchange(&mut Fixture::follower(), 1, 0, |_| {}), Some(100));
    assert_eq!(exchange(&mut Fixture::follower(), 3, 0, |_| {}), None);
    assert_eq!(exchange(&mut Fixture::follower(), 1, 0, |status| status.serves = false), None);
    assert_eq!(exchange(&mut Fixture::follower(), 1, 0, |status| status.term -= 1), None);
    assert_eq!(exchange(&mut Fixture::follower(), 1, 0, |status| status.responds_to = None), None);
    let mut f = Fixture::leader();
    assert_eq!(age(&mut f), Some(0));
    f.may_serve = false;
    f.pass(70);
    assert_eq!(age(&mut f), Some(70));
    f.run(|group, _, out| group.restart_recovery(RecoverFrom::OwnLog, out));
    assert_eq!(age(&mut f), None);
}

#[test]
fn lagging_follower_keeps_its_target_for_10_seconds() {
    for (wait, expected) in [(9_799, Some(9_999)), (9_800, None)] {
        let mut f = Fixture::follower();
        assert_eq!(exchange(&mut f, 1, 1, |_| {}), None);
        f.pass(wait);
        assert_eq!(exchange(&mut f, 1, 2, |_| {}), None);
        f.apply(Change::RecordTime {});
        assert_eq!(age(&mut f), expected);
        f.apply(Change::RecordTime {});
        assert_eq!(age(&mut f), expected.or(Some(100)));
    }
}

#[test]
fn stale_reads_need_a_follower_with_a_usable_log() {
    let rows: [(Setup, _); 5] = [
        (|_| {}, true),
        (Fixture::elect, false),
        (Fixture::await_copy, false),
        (|f| f.raft_status(|raft_status| raft_status.diverged_from = DIVERGED), false),
        (|f| f.log = unopened_log(), false),
    ];
    for (row, (setup, expected)) in rows.into_iter().enumerate() {
        let mut f = Fixture::follower();
        setup(&mut f);
        assert_eq!(f.group.can_serve_stale_reads(f.view()), expected, "row {row}");
    }
}
