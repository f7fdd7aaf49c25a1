//! Which history wins after `--accept-backup`, and when a master may accept its log.

use super::*;

/// Master 9 at `m{at}` serves a history that was accepted `ago_ms` ago.
fn receive_accepted_status(f: &mut Fixture, at: u64, ago_ms: u64, change: impl FnOnce(&mut PeerStatus)) {
    let accepted = UnixMs(f.wall().0 - ago_ms);
    let commit_position = Some(LogPosition { run: APPLIED + 1, began: accepted, index: APPLIED + 3 });
    let mut status =
        PeerStatus { accepted_backup_at: Some(accepted), commit_position, serves: true, ..f.status() };
    change(&mut status);
    f.deliver(9, PeerMessage::PeerStatus(status), |envelope| envelope.address = address(at));
}

fn stops_after(f: &mut Fixture, ms: u64) -> bool {
    f.pass(ms);
    f.run(RaftNode::resolve_split_brain);
    f.halted.is_some()
}

/// A leader that has served for ten seconds.
fn serving() -> Fixture {
    let mut f = Fixture::leader();
    f.tick();
    f.pass(10_000);
    f.tick();
    f.actions();
    f
}

#[test]
fn group_that_served_since_the_acceptance_overrules_it_and_logs_that_once() {
    let mut f = serving();
    receive_accepted_status(&mut f, 9, 10_001, |_| {});
    f.expect(&[]);
    assert!(f.group.serves(f.view()), "a serving group is never superseded");
    receive_accepted_status(&mut f, 9, 10_000, |_| {});
    receive_accepted_status(&mut f, 9, 10_000, |_| {});
    f.expect(&["Overruled to 9 at m9", "Alarm", "Overruled to 9 at m9"]);
    assert_eq!(f.last_message(), PeerMessage::Overruled(f.position(0)));
    f.receive(1, PeerMessage::Fitness(Fitness { served_ms: 20_000, ..Fitness::default() }));
    receive_accepted_status(&mut f, 9, 20_000, |_| {});
    f.expect(&["Overruled to 9 at m9", "Alarm"]);
}

#[test]
fn time_of_an_acceptance_is_corrected_for_the_clock_of_its_master() {
    let mut f = serving();
    let clock = UnixMs(f.wall().0 - 60_000);
    let accepted = UnixMs(f.wall().0 - 65_000);
    let status =
        PeerStatus { accepted_backup_at: Some(accepted), commit_position: Some(f.position(1)), ..f.status() };
    f.receive(9, PeerMessage::PeerStatus(status.clone()));
    f.expect(&[]);
    f.receive(9, PeerMessage::AcceptedStatus { status, clock });
    f.expect(&["Overruled to 9 at m9", "Alarm"]);
}

#[test]
fn later_request_in_the_log_overrules_only_with_a_majority_present() {
    for (has_majority, ago_ms, overrules, is_superseded) in
        [(true, 1, true, false), (false, 1, false, false), (true, 0, false, true)]
    {
        let mut f = Fixture::starting();
        let (op, payload) = Command {
            origin: Some(REQUEST_KEY.into()),
            at: f.wall(),
            change: Change::RecordTime {},
            client_time: None,
        }
        .encode();
        f.group.startup.on_record(&Entry { index: APPLIED + 1, term: TERM, op, payload: payload.into() });
        f.start_write(APPLIED + 2, Change::RecordTime {});
        if has_majority {
            f.report(1, |_| {});
        }
        receive_accepted_status(&mut f, 9, ago_ms, |_| {});
        assert_eq!((!f.actions().is_empty(), f.group.lacks_committed(f.view())), (overrules, is_superseded));
    }
}

#[test]
fn only_a_serving_history_with_other_records_supersedes_this_one() {
    for (serves, is_contained, expected) in [(true, false, true), (false, false, false), (true, true, false)]
    {
        let mut f = Fixture::starting();
        let own = is_contained.then(|| f.position(0));
        receive_accepted_status(&mut f, 9, 0, |status| {
            (status.serves, status.commit_position) = (serves, own.or(status.commit_position))
        });
        let reason = f.group.why_no_leader(f.view());
        assert_eq!(
            reason.starts_with("the master at m9 was started with --accept-backup"),
            expected,
            "{reason}"
        );
        assert_eq!(f.group.may_lead(f.view()).err(), expected.then_some(MasterError::Unavailable(reason)));
        assert_eq!(
            f.group.startup.peer_statuses.recent(f.now).count(),
            0,
            "another history has no influence"
        );
    }
}

#[test]
fn superseded_master_stops_after_2_seconds_if_the_rest_of_its_group_cannot_have_served() {
    let rows: &[(&str, u64, Setup, bool)] = &[
        ("two voters unknown", 9, |_| {}, false),
        ("one voter is the successor", 3, |_| {}, true),
        ("one voter is superseded too", 9, |f| f.report(1, |status| status.lacks_committed = true), true),
        ("half of the voters are unknown", 3, |f| f.apply(seat(4, 4, Role::Votes)), true),
        ("learners do not count", 3, |f| f.apply(seat(4, 4, Role::Learns)), true),
        ("a voter can lead", 3, |f| f.report(1, |_| {}), false),
        (
            "a voter serves",
            3,
            |f| f.report(1, |status| (status.lacks_committed, status.serves) = (true, true)),
            false,
        ),
        ("a non-member can lead", 3, |f| f.report(8, |_| {}), true),
    ];
    for (name, at, setup, expected) in rows {
        let mut f = Fixture::starting();
        receive_accepted_status(&mut f, *at, 0, |_| {});
        setup(&mut f);
        f.pass(1_000);
        receive_accepted_status(&mut f, *at, 1_000, |_| {});
        assert_eq!([999, 1].map(|ms| stops_after(&mut f, ms)), [false, *expected], "{name}");
        if let Some((reason, failed)) = f.halted.clone() {
            assert!(!failed && reason.contains(&format!("(--accept-backup on m{at}, ")), "{reason}");
            f.expect(&["Alarm", "halt"]);
        }
    }
}

#[test]
fn later_acceptance_replaces_the_known_successor() {
    let mut f = Fixture::starting();
    receive_accepted_status(&mut f, 7, 50, |_| {});
    receive_accepted_status(&mut f, 8, 0, |_| {});
    assert_eq!(f.group.superseded_by(f.view()), Some((&address(8), f.wall())));
}

#[test]
fn follower_counts_as_served_while_its_leader_serves_and_is_heard() {
    for (from, serves, wait, expected) in
        [(1, true, 1_999, true), (1, true, 2_000, false), (1, false, 0, false), (3, true, 0, false)]
    {
        let mut f = Fixture::follower();
        f.report(from, |status| status.serves = serves);
        f.pass(wait);
        assert_eq!(f.group.own_status(f.view()).serves, expected, "{from} {serves} {wait}");
    }
}

/// A master that left its group with `--accept-backup` and serves alone.
fn accepted() -> Fixture {
    let mut f = Fixture::single();
    f.apply(Change::Lead { term: TERM });
    f.pass(1_000);
    f.apply(Change::Accept { drawn: 1 });
    f.apply(Change::Start {});
    f
}

#[test]
fn accepted_master_answers_its_former_group_in_a_form_that_the_release_knows() {
    let rows: [(_, _, &[_]); 4] = [
        (levels::BACKUP_RECOVERY, true, &["AcceptedStatus to 1 at m1"]),
        (levels::PEER_STATUS, true, &["PeerStatus to 1 at m1"]),
        (levels::CLIENTS, true, &["Removed to 1 at m1"]),
        (levels::CLIENTS, false, &[]),
    ];
    for (level, may_serve, expected) in rows {
        let mut f = accepted();
        f.may_serve = may_serve;
        f.deliver(1, raft_message(), |envelope| envelope.level = level);
        f.expect(expected);
    }
    let mut f = accepted();
    f.apply(seat(ME, ME, Role::Votes));
    f.run(RaftNode::start_raft);
    f.deliver(1, raft_message(), |envelope| envelope.to = 7);
    f.expect(&["AcceptedStatus to 1 at m1"]);
}

#[test]
fn accepted_master_stops_serving_when_the_old_group_serves() {
    for serves in [false, true] {
        let mut f = accepted();
        let commit_position = Some(f.position(5));
        f.receive(
            1,
            PeerMessage::PeerStatus(PeerStatus {
                accepted_backup_at: None,
                serves,
                commit_position,
                ..f.status()
            }),
        );
        assert_eq!(matches!(f.group.may_lead(f.view()), Err(MasterError::Outdated(_))), serves);
        assert_eq!(f.group.own_status(f.view()).lacks_committed, serves);
        assert!(!stops_after(&mut f, 10_000), "it stops only when it is overruled");
    }
}

#[test]
fn overruled_master_stops_at_once_if_alone_and_otherwise_warns_its_group_for_2_seconds() {
    let mut f = Fixture::follower();
    f.receive(9, PeerMessage::Overruled(f.position(5)));
    f.expect(&[]);
    let mut f = accepted();
    let verdict = PeerMessage::Overruled(f.position(5));
    f.deliver(9, verdict.clone(), |envelope| envelope.to = 7);
    f.receive(9, verdict.clone());
    f.expect(&["Alarm", "halt"]);
    let (reason, failed) = f.halted.unwrap();
    assert!(
        !failed && reason.contains("has 1 changes since then that they lack, and they have 6"),
        "{reason}"
    );

    let mut f = accepted();
    [ME, 4].into_iter().for_each(|master| f.apply(seat(master, master, Role::Votes)));
    f.run(RaftNode::start_raft);
    f.receive(9, verdict.clone());
    assert!(!stops_after(&mut f, 1_999) && !f.group.serves(f.view()));
    f.receive(9, verdict.clone());
    assert!(stops_after(&mut f, 1));
    f.expect(&["Alarm", "Overruled to 4 at m4", "Overruled to 4 at m4", "halt"]);
    assert_eq!(f.last_message(), verdict);
}

#[test]
fn backup_is_accepted_only_if_the_other_masters_cannot_continue() {
    let rows: &[(&str, Setup, u64, &str)] = &[
        ("no other master", |_| {}, 2_000, "start alone"),
        ("a minority", |f| f.report(1, |_| {}), 2_000, "start alone"),
        ("one serves", |f| f.report(1, |status| status.serves = true), 0, "halt"),
        ("a majority", Fixture::all_report, 10_000, "halt"),
        (
            "both lack records",
            |f| [1, 3].into_iter().for_each(|m| f.report(m, |s| s.lacks_committed = true)),
            2_000,
            "start alone",
        ),
        (
            "both diverged",
            |f| [1, 3].into_iter().for_each(|m| f.report(m, |s| s.diverged_from = Some((1, 1)))),
            2_000,
            "start alone",
        ),
        ("an earlier release", |f| f.contact(1, levels::CLIENTS), 0, "halt"),
        (
            "two of four voters",
            |f| {
                f.group.restored = vec![record(12, seat(4, 4, Role::Votes))];
                f.group.recovered_commit_index = 12;
                f.all_report();
            },
            2_000,
            "start alone",
        ),
        (
            "the fourth voter may not be committed",
            |f| {
                f.group.restored = vec![record(12, seat(4, 4, Role::Votes))];
                f.all_report();
            },
            10_000,
            "halt",
        ),
    ];
    for (name, refresh, time, action) in rows {
        let mut f = Fixture::starting();
        f.group.membership.runs_raft = false;
        f.group.accepts_backup = true;
        f.group.begin_accept_backup(f.now);
        let outcome = (0..=100).find_map(|tick| {
            refresh(&mut f);
            f.run(RaftNode::accept_backup_if_alone);
            f.pass(100);
            Some((tick * 100, f.actions().pop()?))
        });
        assert_eq!(outcome, Some((*time, action.to_string())), "{name}");
        assert_eq!(f.group.next_raft_tick().is_some(), matches!(f.halted, Some((_, true))), "{name}");
    }
}
