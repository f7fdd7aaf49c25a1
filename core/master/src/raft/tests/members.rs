//! The dispatch of peer messages, and changes of the membership.

use super::PeerMessage::*;
use super::*;

fn advance(f: &mut Fixture) -> Vec<Change> {
    f.run(|group, view, out| group.advance_membership(view, true, out));
    f.raft.proposed()
}

fn add(f: &mut Fixture, at: u64, votes: bool) -> Option<Result<MasterReply, MasterError>> {
    f.run(|group, view, _| group.add_master(view, &caller("root"), address(at), votes))
}

fn without_log() -> Fixture {
    let mut f = Fixture::starting();
    f.await_copy();
    f
}

fn status_request(f: &Fixture) -> PeerMessage {
    PeerStatus(super::PeerStatus { requested_at: Some(Time(7)), ..f.status() })
}

#[test]
fn message_gets_the_response_that_fits_its_sender_and_receiver() {
    type Role = fn() -> Fixture;
    let leader: Role = Fixture::leader;
    let follower: Role = Fixture::follower;
    let single: Role = Fixture::single;
    let own = CLUSTER;
    let other = ClusterId(8);
    let none = ClusterId(0);
    let request = status_request(&leader());
    let offer = Offer { index: 50, term: TERM };
    let serving = PeerStatus(super::PeerStatus { serves: true, ..leader().status() });
    let receiving: &[_] = &["Info", "remove checkpoint.copy"];
    let rows: &[(Role, _, u64, u64, _, &[&str])] = &[
        (follower, own, 1, ME, raft_message(), &["hear"]),
        (follower, own, 9, ME, raft_message(), &["hear"]),
        (follower, other, 1, ME, raft_message(), &[]),
        (follower, own, 1, 7, raft_message(), &["Moved to 1 at m1"]),
        (follower, own, 1, 0, Invite, &["CanJoin to 1 at m1"]),
        (follower, own, 9, 0, Invite, &["HasOwnLog to 9 at m9"]),
        (follower, other, 1, 0, Invite, &["HasOwnLog to 1 at m1"]),
        (follower, other, 1, ME, request.clone(), &[]),
        (follower, own, 9, ME, request.clone(), &["PeerStatus to 9 at m9"]),
        (follower, own, 1, ME, Removed, &["Info", "halt"]),
        (follower, own, 1, 7, Removed, &[]),
        (follower, own, 9, ME, Removed, &[]),
        (follower, own, 1, ME, Replaced, &["step down, closing 0", "await copy"]),
        (follower, own, 9, ME, Replaced, &[]),
        (follower, none, 3, ME, NeedsCheckpoint, &[]),
        (follower, own, 1, ME, offer.clone(), receiving),
        (leader, own, 1, ME, Removed, &[]),
        (leader, own, 1, ME, Replaced, &[]),
        (leader, own, 1, ME, offer.clone(), &[]),
        (leader, other, 3, ME, NeedsCheckpoint, &["Offer to 3 at m3"]),
        (leader, own, 9, ME, raft_message(), &["confirm 1", "Removed to 9 at m9"]),
        (leader, own, 9, ME, request, &["confirm 1", "PeerStatus to 9 at m9", "Removed to 9 at m9"]),
        (leader, own, 9, ME, serving, &[]),
        (single, own, 9, 0, Invite, &["HasOwnLog to 9 at m9"]),
        (single, other, 9, 0, Invite, &["HasOwnLog to 9 at m9"]),
        (single, own, 9, ME, raft_message(), &[]),
        (without_log, other, 1, 0, Invite, &["CanJoin to 1 at m1"]),
        (without_log, own, 1, ME, raft_message(), &["NeedsCheckpoint to 1 at m1"]),
        (without_log, own, 1, 7, raft_message(), &["Moved to 1 at m1"]),
        (without_log, own, 1, ME, offer.clone(), receiving),
        (without_log, own, 1, 7, offer.clone(), &[]),
        (without_log, own, 1, ME, Removed, &[]),
        (Fixture::unused, other, 1, 0, Invite, &["CanJoin to 1 at m1"]),
        (Fixture::unused, own, 1, 0, Invite, &["HasOwnLog to 1 at m1"]),
        (Fixture::unused, other, 1, ME, raft_message(), &["NeedsCheckpoint to 1 at m1"]),
        (Fixture::unused, other, 1, 7, offer.clone(), &[]),
        (Fixture::unused, other, 1, ME, offer, &["step down, closing 0", "Info", "remove checkpoint.copy"]),
    ];
    for (row, (role, cluster, from, to, message, expected)) in rows.iter().enumerate() {
        let mut f = role();
        f.deliver(*from, message.clone(), |envelope| (envelope.cluster, envelope.to) = (*cluster, *to));
        f.run(RaftNode::release_held);
        f.raft.get().confirmed = 1;
        f.run(RaftNode::release_held);
        assert_eq!([f.raft.calls(), f.actions()].concat(), *expected, "row {row}");
        let claimed = if f.group.membership.awaited_checkpoint_reason().is_some() { none } else { own };
        assert!(f.envelopes.iter().all(|envelope| envelope.cluster == claimed), "row {row}");
    }
}

#[test]
fn master_is_silent_until_it_has_read_its_id() {
    let rows: [Setup; 3] = [
        |f| f.log = unopened_log(),
        |f| f.group.membership.runs_raft = false,
        |f| f.run(|group, _, out| group.on_log_unreadable("damaged".into(), out)),
    ];
    for setup in rows {
        let mut f = Fixture::follower();
        setup(&mut f);
        f.actions();
        f.receive(1, Invite);
        f.expect(&[]);
    }
}

#[test]
fn unused_cluster_is_not_given_up_while_a_client_waits_and_garbage_is_logged() {
    let mut f = Fixture::unused();
    let invite = Envelope {
        cluster: ClusterId(8),
        from: 1,
        address: address(1),
        level: 1,
        to: 0,
        peer_message: Invite,
    };
    f.run(|group, view, out| group.on_peer_message(view, &invite.write(), true, out));
    f.run(|group, view, out| group.on_peer_message(view, b"\xff", false, out));
    f.expect(&["HasOwnLog to 1 at m1", "Warn"]);
}

#[test]
fn unknown_master_of_the_same_history_is_trusted() {
    let mut f = Fixture::follower();
    f.receive(9, PeerStatus(f.status()));
    f.receive(9, Invite);
    f.receive(9, Removed);
    f.expect(&["CanJoin to 9 at m9", "Info", "halt"]);
    assert!(matches!(f.halted, Some((_, false))));
}

#[test]
fn replaced_master_is_told_to_rejoin_if_its_release_can() {
    for (level, expected) in
        [(levels::CLUSTER_HEALTH, "Replaced to 9 at m3"), (levels::MOUNTS, "Removed to 9 at m3")]
    {
        let mut f = Fixture::leader();
        f.deliver(9, raft_message(), |envelope| (envelope.address, envelope.level) = (address(3), level));
        f.raft.get().confirmed = 1;
        f.run(RaftNode::release_held);
        f.expect(&[expected]);
    }
}

#[test]
fn invitation_is_repeated_every_500_ms_and_fails_after_10_seconds() {
    let mut f = Fixture::single();
    assert_eq!((f.group.next_raft_tick(), add(&mut f, 4, true)), (None, None));
    assert_eq!(f.group.next_raft_tick(), Some(f.now));
    let invite: &[_] = &["Invite to 0 at m4"];
    for (wait, expected) in
        [(0, invite), (499, &[]), (1, invite), (9_499, invite), (1, &["respond"]), (500, &[])]
    {
        f.pass(wait);
        advance(&mut f);
        f.expect(expected);
    }
    assert!(f.answers[0].clone().unwrap_err().to_string().contains("no master answers at m4"));
    assert_eq!(f.group.next_raft_tick(), None);
}

#[test]
fn invited_master_is_added_at_the_address_that_it_advertises() {
    for (votes, role) in [(true, Role::Joins), (false, Role::Learns)] {
        let mut f = Fixture::leader();
        advance(&mut f);
        add(&mut f, 7, votes);
        f.deliver(9, CanJoin, |envelope| envelope.to = 8);
        f.receive(4, CanJoin);
        f.run(|group, view, out| group.advance_membership(view, false, out));
        assert_eq!(advance(&mut f), [seat(4, 4, role)]);
        f.expect(&[]);
        f.apply(seat(4, 4, role));
        advance(&mut f);
        advance(&mut f);
        assert_eq!(f.answers, [Ok(MasterReply::Done)]);
    }
}

#[test]
fn master_with_its_own_log_is_rejected_at_once() {
    let mut f = Fixture::leader();
    add(&mut f, 4, true);
    f.deliver(4, HasOwnLog, |envelope| envelope.cluster = ClusterId(8));
    advance(&mut f);
    f.expect(&["respond"]);
    assert!(f.answers[0].clone().unwrap_err().to_string().contains("the master at m4 has a log of its own"));
}

#[test]
fn single_master_persists_its_id_once_before_it_forms_a_group() {
    let mut f = Fixture::single();
    add(&mut f, 4, true);
    f.receive(4, CanJoin);
    f.receive(4, CanJoin);
    assert_eq!(advance(&mut f), []);
    f.complete_disk();
    f.expect(&[
        "write master-vote.new at 0",
        "sync master-vote.new",
        "rename to master-vote",
        "sync directory",
    ]);
    assert_eq!(f.raft.proposed(), [seat(ME, ME, Role::Votes)]);
    assert_eq!(f.group.ballot, Ballot { term: 1, vote: 0 });
}

#[test]
fn adding_a_member_again_changes_only_a_learner_that_is_to_vote() {
    let mut f = Fixture::leader();
    f.apply(seat(4, 4, Role::Learns));
    for (at, votes) in [(3, true), (3, false), (4, false)] {
        assert_eq!(add(&mut f, at, votes), Some(Ok(MasterReply::Done)));
    }
    assert_eq!((add(&mut f, 4, true), advance(&mut f)), (None, vec![seat(4, 4, Role::Joins)]));
    f.expect(&[]);
}

#[test]
fn master_is_added_only_by_root_and_if_it_can_reach_the_leader() {
    for (name, own, other, expected) in [
        ("ann", "a:1", "b:1", Some("permission denied")),
        ("root", "0.0.0.0:1", "b:1", Some("listens on")),
        ("root", "[::]:1", "b:1", Some("listens on")),
        ("root", "a:1", "a:1", Some("name another master")),
        ("root", "127.0.0.1:1", "b:1", Some("advertises")),
        ("root", "localhost:1", "b:1", Some("advertises")),
        ("root", "127.0.0.1:1", "[::1]:2", None),
        ("root", "a:1", "localhost:2", None),
    ] {
        let mut f = Fixture::single();
        f.group.membership.address = Address::new(own);
        match (
            f.run(|group, view, _| group.add_master(view, &caller(name), Address::new(other), true)),
            expected,
        ) {
            (None, None) => {}
            (Some(Err(error)), Some(expected)) => assert!(error.to_string().contains(expected), "{error}"),
            result => panic!("{own} {other}: {result:?}"),
        }
    }
}

#[test]
fn learner_becomes_a_voter_once_it_is_reachable_and_has_caught_up() {
    for (role, records, has, silence, is_promoted) in [
        (Role::Joins, 12, 1, 1_999, true),
        (Role::Joins, 12, 1, 2_000, false),
        (Role::Joins, 12, 0, 0, false),
        (Role::Learns, 12, 12, 0, false),
        (Role::Joins, 1_005, 5, 0, true),
        (Role::Joins, 1_005, 4, 0, false),
    ] {
        let mut f = Fixture::leader();
        f.apply(seat(4, 4, role));
        (12..records).for_each(|_| f.apply(Change::RecordTime {}));
        f.raft.get().progress.insert(4, has);
        f.contact(4, levels::LATEST);
        f.pass(silence);
        let master = if is_promoted { 4 } else { ME };
        assert_eq!(advance(&mut f), [seat(master, master, Role::Votes)], "{role:?} {has} {silence}");
    }
}

#[test]
fn master_that_lost_its_data_is_replaced_step_by_step() {
    let no_op = seat(ME, ME, Role::Votes);
    let gone = Change::RemoveMaster { master: 3 };
    for (role, steps) in [
        (Role::Votes, vec![seat(9, 3, Role::Joins), gone.clone(), seat(9, 3, Role::Votes), no_op.clone()]),
        (Role::Learns, vec![seat(9, 3, Role::Learns), gone, no_op]),
    ] {
        let mut f = Fixture::leader();
        f.apply(seat(3, 3, role));
        let from_successor =
            |envelope: &mut Envelope| (envelope.cluster, envelope.address) = (ClusterId(0), address(3));
        f.deliver(9, Moved { old_id: 3 }, from_successor);
        f.raft.get().progress.insert(9, APPLIED);
        for step in steps {
            assert_eq!(advance(&mut f), core::slice::from_ref(&step));
            f.apply(step);
            f.deliver(9, Fitness(<_>::default()), from_successor);
        }
        assert_eq!(advance(&mut f), []);
        assert!(f.group.membership.successors.is_empty());
    }
}

#[test]
fn successor_needs_the_same_address_and_no_log_of_this_cluster() {
    for (cluster, at) in [(CLUSTER, 3), (ClusterId(0), 9)] {
        let mut f = Fixture::leader();
        advance(&mut f);
        f.deliver(9, Moved { old_id: 3 }, |envelope| {
            (envelope.cluster, envelope.address) = (cluster, address(at))
        });
        assert_eq!(advance(&mut f), []);
    }
}

#[test]
fn next_leader_removes_the_predecessor_before_it_promotes_a_successor() {
    let mut f = Fixture::leader();
    f.apply(seat(9, 3, Role::Joins));
    f.raft.get().progress.insert(9, APPLIED);
    f.deliver(9, CanJoin, |envelope| envelope.address = address(3));
    assert_eq!(advance(&mut f), [Change::RemoveMaster { master: 3 }]);
}

#[test]
fn feature_level_is_raised_once_when_all_masters_support_it() {
    for (third, max_level, expected) in [
        (None, levels::LATEST, None),
        (Some(levels::LATEST - 1), levels::LATEST, None),
        (Some(levels::LATEST), levels::LATEST, Some(levels::LATEST)),
        (Some(levels::LATEST), levels::ERASURE_CODING, Some(levels::ERASURE_CODING)),
        (Some(levels::LATEST), levels::FIRST, None),
    ] {
        let mut f = Fixture::starting_at(levels::MOUNTS);
        f.config.max_level = max_level;
        f.contact(1, levels::LATEST);
        third.into_iter().for_each(|level| f.contact(3, level));
        f.elect();
        let clients = f.config.remembered_clients;
        let mut expected: Vec<_> =
            expected.map(|level| Change::Raise { level, clients }).into_iter().collect();
        expected.push(seat(ME, ME, Role::Votes));
        assert_eq!([advance(&mut f), advance(&mut f)].concat(), expected);
    }
}

#[test]
fn leader_removes_other_masters_and_hands_over_instead_of_removing_itself() {
    let remove = |f: &mut Fixture, name: &str, at| {
        let result = f.run(|group, view, _| group.remove_master(view, &caller(name), &address(at)));
        result.map(|result| result.map_or_else(|error| error.to_string(), |_| "done".into()))
    };
    let mut f = Fixture::leader();
    assert!(remove(&mut f, "ann", 3).unwrap().contains("permission denied"));
    assert_eq!(remove(&mut f, "root", 9).unwrap(), "done");
    assert_eq!(remove(&mut f, "root", 3), None);
    assert_eq!(f.group.proposals[0].2.request_key, Some(REQUEST_KEY));
    f.report(3, |status| status.full = true);
    assert!(remove(&mut f, "root", ME).unwrap().contains("leadership is being transferred"));
    f.fill_disk();
    assert!(remove(&mut f, "root", ME).unwrap().contains("too few other masters are up"));
    [1, 3].into_iter().for_each(|master| f.apply(Change::RemoveMaster { master }));
    assert!(remove(&mut f, "root", ME).unwrap().contains("no other master is a voter"));
    assert_eq!(f.raft.calls(), ["hand over, not to [3]"]);
    assert_eq!(f.raft.proposed(), [Change::RemoveMaster { master: 3 }]);
}

#[test]
fn status_shows_each_master_as_the_leader_sees_it() {
    let rows = |f: &Fixture| -> Vec<_> {
        let masters = f.group.masters_status(f.view()).into_iter();
        masters.map(|m| (m.address, m.leads, m.votes, m.live, m.log_index, m.full)).collect()
    };
    let mut f = Fixture::leader();
    f.apply(seat(4, 4, Role::Joins));
    f.raft.get().progress.insert(3, 7);
    f.pass(2_000);
    f.report(1, |status| status.full = true);
    let expected = [
        (address(1), false, true, true, APPLIED, true),
        (address(2), true, true, true, APPLIED, false),
        (address(3), false, true, false, 7, false),
        (address(4), false, false, false, 0, false),
    ];
    assert_eq!(rows(&f), expected);
    f.fill_disk();
    assert!(rows(&f)[1].5);
    assert_eq!(rows(&Fixture::single()), [(address(ME), true, true, true, 7, false)]);
}

#[test]
fn own_changes_that_raft_rejects_are_proposed_again_in_order_within_the_term() {
    let step = |n| Change::StepClock { forward: true, by_ms: n };
    for is_same_term in [true, false] {
        let mut f = Fixture::leader();
        f.raft.get().rejects_proposals = true;
        for change in [step(1), seat(4, 4, Role::Joins), step(2)] {
            f.run(|group, view, _| group.propose(view, change));
        }
        f.group.propose_for(f.wall(), step(3), Some(REQUEST_KEY), None);
        f.run(RaftNode::tick);
        assert_eq!((f.group.backlog(), &f.group.rejected_requests[..]), (2, &[REQUEST_KEY][..]));
        assert!(f.group.proposes(|change| *change == step(2)));
        f.raft.get().rejects_proposals = false;
        f.raft_status(|raft_status| raft_status.term += u64::from(!is_same_term));
        f.run(RaftNode::tick);
        assert_eq!(f.raft.proposed(), if is_same_term { vec![step(1), step(2)] } else { Vec::new() });
        f.run(RaftNode::check_leadership);
        assert_eq!(f.group.backlog(), if is_same_term { 2 } else { 0 });
    }
}

#[test]
fn acknowledgements_wait_for_the_vote_and_a_full_disk_is_retried_on_the_next_tick() {
    let mut f = Fixture::follower();
    let to = |to| vec![RaftMessage { to, body: Bytes::new() }];
    let ballot = Some(Ballot { term: TERM + 1, vote: 3 });
    let work = Work { ballot, peer_messages: to(1), messages_after_sync: to(3), ..Work::default() };
    f.run(|group, view, out| group.take_work(view, work, out));
    f.disk(Err(DiskError::NoSpace));
    assert!(!f.run(RaftNode::finish_work) && f.group.own_status(f.view()).full);
    f.expect(&["Raft to 1 at m1", "write master-vote.new at 0"]);
    f.pass(1_500);
    f.run(RaftNode::tick);
    f.complete_disk();
    assert_eq!(f.actions().len(), 4);
    assert!(f.run(RaftNode::finish_work) && f.group.callers.disk.is_slow(f.now));
    f.expect(&["Raft to 3 at m3"]);
}

#[test]
fn error_for_a_low_feature_level_names_the_master_that_holds_it_back() {
    let mut f = Fixture::starting_at(levels::MOUNTS);
    f.contact(1, levels::LATEST);
    let third = f.catalog.masters()[&3].address.clone();
    let reason = "this change is unavailable until all masters run this release";
    assert_eq!(
        f.group.level_too_low(&f.catalog),
        MasterError::Busy(alloc::format!("{reason}; no response from {third}"))
    );
    f.contact(3, levels::ERASURE_CODING);
    assert_eq!(
        f.group.level_too_low(&f.catalog),
        MasterError::Protocol(alloc::format!("{reason}; upgrade {third}"))
    );
    f.contact(3, levels::LATEST);
    assert_eq!(f.group.level_too_low(&f.catalog), MasterError::Busy(reason.into()));
}
