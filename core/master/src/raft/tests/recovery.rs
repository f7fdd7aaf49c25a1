//! The replay of a replicated log, the vote file, and the state that a change of role discards.

use super::*;

fn replay(f: &mut Fixture, index: u64, change: Change) -> bool {
    let Entry { op, payload, .. } = record(index, change);
    f.group.restore(&f.catalog, index, op, payload.into()).unwrap()
}

#[test]
fn replayed_record_overwrites_later_ones_and_has_the_term_of_its_leader() {
    let mut f = Fixture::starting();
    let no_op = || Change::RecordTime {};
    for (index, change) in [
        (11, no_op()),
        (12, no_op()),
        (13, no_op()),
        (14, no_op()),
        (13, Change::Lead { term: 7 }),
        (14, no_op()),
    ] {
        assert!(!replay(&mut f, index, change));
    }
    assert!(replay(&mut f, 15, Change::Accept { drawn: 1 }) && replay(&mut f, 16, Change::Adopt {}));
    f.group.recovered_commit_index = 13;
    f.run(RaftNode::start_raft);
    let start = f.raft.get().start.clone();
    let records: Vec<_> = start.entries.iter().map(|entry| (entry.index, entry.term)).collect();
    assert_eq!((start.commit_index, records), (13, vec![(12, TERM), (13, 7), (14, 7), (15, 7), (16, 7)]));
}

#[test]
fn master_confirms_itself_only_if_its_whole_log_names_no_other() {
    for (replayed, expected) in [(seat(ME, 8, Role::Votes), true), (seat(4, 4, Role::Learns), false)] {
        let mut f = Fixture::single();
        f.apply(seat(ME, ME, Role::Votes));
        replay(&mut f, 9, replayed);
        f.run(RaftNode::start_raft);
        assert_eq!(f.raft.get().start.is_state_current, expected);
    }
}

#[test]
fn replayed_move_and_start_of_a_run_count_after_a_restart() {
    let mut f = Fixture::starting();
    replay(&mut f, 12, seat(3, 7, Role::Votes));
    replay(&mut f, 13, Change::Start {});
    f.run(RaftNode::start_raft);
    f.receive(3, raft_message());
    assert_eq!(f.raft.calls(), ["hear unverified"]);
    assert!(f.group.log_has_passed(f.view(), LogPosition { run: 13, began: UnixMs(13), index: 13 }));
}

#[test]
fn unreadable_log_is_replaced_by_a_copy_only_if_there_are_other_masters() {
    let rows: [(_, _, &[_]); 3] = [
        (true, false, &["await copy"]),
        (false, true, &["read master-vote", "await copy"]),
        (false, false, &["read master-vote", "halt"]),
    ];
    for (joins, has_vote, expected) in rows {
        let mut f = Fixture::unused();
        f.group.membership.joins = joins;
        f.run(|group, _, out| group.on_log_unreadable("damaged".into(), out));
        if has_vote {
            f.run(|group, view, out| group.on_vote_read(view, Ok(Vote::default()), out));
        } else if !joins {
            f.disk(Err(DiskError::NotFound));
            assert_eq!(f.halted, Some(("damaged".into(), true)));
        }
        f.expect(expected);
    }
}

#[test]
fn backup_is_accepted_with_or_without_a_vote_file_and_never_runs_raft() {
    for vote in [Ok(Vote { me: ME, ..Vote::default() }), Err("it is missing".to_string())] {
        let mut f = Fixture::unused();
        f.group.accepts_backup = true;
        f.run(|group, view, out| group.on_vote_read(view, vote, out));
        f.expect(&[]);
        assert_eq!((f.group.runs_raft(), f.group.next_raft_tick()), (false, Some(f.now)));
        f.run(|group, view, _| group.propose(view, Change::RecordTime {}));
        assert_eq!((f.raft.proposed(), f.group.backlog()), (Vec::new(), 0));
    }
}

#[test]
fn votes_are_written_one_after_another_and_an_error_stops_the_master() {
    let mut f = Fixture::follower();
    (0..2).for_each(|_| f.run(|group, _, out| group.votes.write(Vote::default(), out)));
    f.expect(&["write master-vote.new at 0"]);
    assert!(!f.group.own_status(f.view()).full);
    (0..4).for_each(|_| f.disk(Ok(DiskOk::Done)));
    f.expect(&[
        "sync master-vote.new",
        "rename to master-vote",
        "sync directory",
        "write master-vote.new at 0",
    ]);
    f.disk(Err(DiskError::NotFound));
    assert!(matches!(f.halted, Some((_, true))) && f.group.votes.written == 1);
}

#[test]
fn leader_that_steps_down_forgets_its_pending_membership_work() {
    let advance = |f: &mut Fixture| {
        f.run(|group, view, out| group.advance_membership(view, true, out));
        f.raft.proposed()
    };
    let mut f = Fixture::starting();
    f.elect();
    assert_eq!(advance(&mut f), [seat(ME, ME, Role::Votes)]);
    f.run(|group, view, _| group.add_master(view, &caller("root"), address(4), true));
    let from_successor =
        |envelope: &mut Envelope| (envelope.cluster, envelope.address) = (ClusterId(0), address(3));
    f.deliver(9, PeerMessage::Moved { old_id: 3 }, from_successor);
    f.raft_status(|raft_status| raft_status.leads = false);
    f.run(RaftNode::check_leadership);
    assert_eq!((f.group.backlog(), f.group.missing_confirmations(f.view())), (0, None));
    assert_eq!(advance(&mut f), []);
    f.deliver(9, PeerMessage::Moved { old_id: 3 }, from_successor);
    f.elect();
    assert_eq!(advance(&mut f), [seat(ME, ME, Role::Votes)]);
    f.expect(&["Info", "step down, closing 0"]);
}

#[test]
fn accepted_master_contacts_its_former_group_for_the_hold_period() {
    for (early, expected) in [(1, true), (0, false)] {
        let mut f = Fixture::single();
        f.apply(Change::Lead { term: TERM });
        f.apply(Change::Accept { drawn: 1 });
        f.apply(seat(ME, ME, Role::Votes));
        f.run(RaftNode::start_raft);
        f.elect();
        f.group.membership.configured_addresses = vec![address(1)];
        f.pass(f.config.accept_backup_hold_ms - early);
        f.tick();
        assert_eq!(f.actions(), Vec::from_iter(expected.then_some("PeerStatus to 0 at m1")));
    }
}
