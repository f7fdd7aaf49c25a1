//! Which master may lead after a restart, when a new leader serves, and how a master explains the wait.

use super::super::startup_quorum::startup_report_quorum;
use super::*;
use crate::raft::RecordedLeader;

#[test]
fn half_of_the_chunkservers_suffice_from_four_on() {
    assert_eq!([1, 2, 3, 4, 5, 6, 7].map(startup_report_quorum), [1, 2, 2, 2, 3, 3, 4]);
}

fn pair_with(f: &mut Fixture, servers: &[u64]) {
    f.report(1, |_| {});
    f.servers_report(servers);
}

fn all_but(f: &mut Fixture, master: u64, change: fn(&mut PeerStatus)) {
    f.all_report();
    f.report(master, change);
}

#[test]
fn only_the_newest_log_of_a_quorum_may_lead() {
    // Whether it may campaign, which masters it may vote for, and whether it advances the term and campaigns
    // at once.
    let rows: &[(_, Setup, _, &[u64], &[&str])] = &[
        ("alone", |_| {}, false, &[], &[]),
        ("only chunkservers", |f| f.servers_report(&[0; 4]), false, &[], &[]),
        ("majority, one chunkserver", |f| pair_with(f, &[0]), false, &[], &[]),
        ("majority, half of the chunkservers", |f| pair_with(f, &[0, 0]), true, &[], &["go", "campaign"]),
        ("one of two chunkservers objects", |f| pair_with(f, &[0, 1]), false, &[], &["go"]),
        ("one of three objects", |f| pair_with(f, &[0, 0, 1]), true, &[], &["go", "campaign"]),
        ("two of four object", |f| pair_with(f, &[0, 0, 1, 1]), true, &[], &["go", "campaign"]),
        ("two of three object", |f| pair_with(f, &[0, 1, 1]), false, &[], &["go"]),
        ("the other has the chunkservers", |f| f.report(1, |s| s.server_reports = 2), false, &[1], &[]),
        ("all voters", Fixture::all_report, true, &[1, 3], &["go"]),
        ("3 is older", |f| all_but(f, 3, |s| s.end.1 -= 1), true, &[1], &["go", "campaign"]),
        ("3 lacks records", |f| all_but(f, 3, |s| s.lacks_committed = true), true, &[1], &["go", "campaign"]),
        ("1 is newer", |f| all_but(f, 1, |s| s.end = (TERM + 1, 1)), false, &[1], &["go"]),
        ("3 accepts a backup", |f| all_but(f, 3, |s| s.end.0 = 0), false, &[], &[]),
        ("3 has a leader", |f| all_but(f, 3, |s| s.has_leader = true), false, &[], &[]),
        (
            "a write is in flight",
            |f| {
                pair_with(f, &[0, 0]);
                f.start_write(APPLIED, Change::RecordTime {});
            },
            true,
            &[],
            &["go"],
        ),
        (
            "the disk is full",
            |f| {
                pair_with(f, &[0, 0]);
                f.fill_disk();
            },
            false,
            &[],
            &["go"],
        ),
        (
            "1 knows of a later commit",
            |f| {
                let position = f.position(1);
                f.all_report();
                f.report(1, |s| s.commit_position = Some(position));
            },
            false,
            &[1, 3],
            &["go"],
        ),
        (
            "both are of an earlier release",
            |f| [1, 3].into_iter().for_each(|master| f.contact(master, levels::CLIENTS)),
            true,
            &[1, 3],
            &["go"],
        ),
        ("only 1, of an earlier release", |f| f.contact(1, levels::CLIENTS), false, &[], &[]),
        (
            "both silent but current",
            |f| [1, 3].into_iter().for_each(|m| f.contact(m, levels::PEER_STATUS)),
            false,
            &[],
            &[],
        ),
    ];
    for (name, setup, may_campaign, allowed_candidates, expected) in rows {
        let mut f = Fixture::starting();
        setup(&mut f);
        f.tick();
        f.tick();
        let trust = f.raft.get().trust.take().unwrap();
        assert_eq!(
            (trust.may_campaign, &trust.allowed_candidates[..]),
            (*may_campaign, *allowed_candidates),
            "{name}"
        );
        let calls = f.raft.calls();
        assert_eq!(
            calls.iter().filter_map(|call| call.split(' ').next()).collect::<Vec<_>>(),
            *expected,
            "{name}"
        );
    }
}

/// Returns the status of a former leader whose last write has been in flight for `ms`.
fn status_with_hung_write(ms: u64, others_restarted: bool) -> PeerStatus {
    let mut f = Fixture::starting();
    f.start_write(APPLIED + 1, Change::RecordTime {});
    f.pass(ms);
    [1, 3]
        .into_iter()
        .for_each(|master| f.report(master, |status| status.is_state_current = !others_restarted));
    f.raft_status(|raft_status| (raft_status.is_state_current, raft_status.end.1) = (true, APPLIED + 1));
    f.run(|group, view, _| group.own_status(view))
}

#[test]
fn restarted_masters_elect_a_leader_without_one_whose_disk_hangs() {
    let rows: [(_, _, &[u64], _, _); 4] = [
        ("the write hangs", 10_000, &[0, 0], 0, true),
        ("the write may be slow", 9_999, &[0, 0], 0, false),
        ("too few witnesses", 10_000, &[0], 0, false),
        ("only the hung master has a committed record", 10_000, &[0, 0], 1, false),
    ];
    for (name, ms, servers, committed, is_elected) in rows {
        let mut f = Fixture::starting();
        let hung =
            PeerStatus { commit_position: Some(f.position(committed)), ..status_with_hung_write(ms, true) };
        f.report(3, |status| *status = PeerStatus { responds_to: status.responds_to, ..hung });
        f.report(1, |status| {
            status.is_state_current = false;
            status.server_reports = servers.len() as u32;
            status.lacks_committed = committed > 0;
        });
        f.servers_report(servers);
        f.tick();
        let trust = f.raft.get().trust.take().unwrap();
        assert_eq!(
            (trust.may_campaign, trust.allowed_candidates.contains(&1)),
            (is_elected, is_elected),
            "{name}"
        );
    }
    assert_eq!(status_with_hung_write(10_000, false).end, (TERM, APPLIED + 1));
}

#[test]
fn only_masters_that_responded_recently_can_confirm_this_one() {
    let rows: [(_, &[u64]); 4] = [(1_999, &[1, 3]), (2_000, &[1]), (2_499, &[1]), (2_500, &[])];
    for (leader, has_leader) in [(1, true), (0, true), (0, false)] {
        for (wait, expected) in rows {
            let mut f = Fixture::starting();
            f.raft_status(|raft_status| raft_status.leader = leader);
            f.report(1, |status| status.has_leader = has_leader);
            f.contact(3, levels::CLIENTS);
            f.pass(wait);
            f.tick();
            assert_eq!(f.raft.get().trust.take().unwrap().trusted_leaders, expected, "{leader} {wait}");
        }
    }
}

#[test]
fn all_masters_advance_to_the_same_unused_term() {
    let own = Fixture::starting().run(|group, view, _| group.own_status(view).term_jump);
    assert!((1 << 24..=1 << 40).contains(&own));
    for (first, third, expected) in [
        ((TERM, 7, false), TERM, TERM + own),
        ((9, own + 1, false), TERM, 9 + own + 1),
        ((900, 7, true), TERM, 900),
        ((900, 7, true), 901, 901 + own),
    ] {
        let mut f = Fixture::starting();
        f.report(1, |status| (status.term, status.term_jump, status.has_jumped_term) = first);
        f.report(3, |status| status.term = third);
        f.tick();
        assert_eq!(f.raft.calls(), [format!("go to term {expected}")]);
        assert!(f.group.own_status(f.view()).has_jumped_term);
    }
}

#[test]
fn confirmed_master_advances_the_term_only_for_one_that_has_just_started() {
    for (is_state_current, calls) in [(true, 0), (false, 1)] {
        let mut f = Fixture::follower();
        f.raft_status(|raft_status| raft_status.leader = 0);
        f.report(3, |status| status.is_state_current = is_state_current);
        f.tick();
        assert_eq!(f.raft.calls().len(), calls);
        assert_eq!(f.raft.get().trust, Some(Trust { may_campaign: true, ..Trust::default() }));
    }
}

#[test]
fn check_starts_afresh_after_there_was_a_leader() {
    let mut f = Fixture::starting();
    for _ in 0..2 {
        pair_with(&mut f, &[0, 0]);
        f.tick();
        assert_eq!((f.raft.calls().len(), f.group.server_reports(f.view())), (2, (4, 2)));
        f.raft_status(|raft_status| raft_status.leader = 1);
        f.tick();
        assert_eq!(f.group.server_reports(f.view()), (4, 0));
        f.raft_status(|raft_status| raft_status.leader = 0);
    }
}

#[test]
fn report_of_a_known_and_still_connected_chunkserver_counts_for_5_seconds() {
    let mut f = Fixture::starting();
    f.tick();
    f.actions();
    f.servers_report(&[0, 0]);
    f.group.on_searcher_lost(&conn(2));
    f.group.on_leader_search(conn(3), ServerId(3), None);
    f.group.on_leader_search(conn(9), ServerId(9), Some(f.position(0)));
    f.tick();
    f.tick();
    f.expect(&["close conn-1", "close conn-3", "close conn-9"]);
    for (wait, count) in [(4_999, 1), (1, 0)] {
        f.pass(wait);
        assert_eq!(f.group.server_reports(f.view()), (4, count));
    }
}

#[test]
fn uncommitted_start_of_a_run_counts_until_it_is_overwritten() {
    let mut f = Fixture::starting();
    let position = LogPosition { run: APPLIED + 1, began: UnixMs(APPLIED + 1), index: APPLIED + 1 };
    f.raft_status(|raft_status| raft_status.end.1 += 1);
    for (change, expected) in [(Change::Start {}, true), (Change::RecordTime {}, false)] {
        f.start_write(APPLIED + 1, change);
        assert_eq!(f.group.log_has_passed(f.view(), position), expected);
    }
}

#[test]
fn status_is_sent_ten_times_as_often_until_a_leader_has_confirmed_this_master() {
    for (leader, is_state_current, interval) in [(1, true, 1_000), (1, false, 100), (0, true, 100)] {
        let mut f = Fixture::follower();
        f.raft_status(|raft_status| {
            (raft_status.leader, raft_status.is_state_current) = (leader, is_state_current)
        });
        let round =
            ["PeerStatus to 1 at m1", "PeerStatus to 3 at m3", "Fitness to 1 at m1", "Fitness to 3 at m3"];
        for (wait, expected) in [(0, &round[..]), (interval - 1, &[]), (1, &round)] {
            f.pass(wait);
            f.tick();
            f.expect(expected);
        }
    }
}

#[test]
fn leaderless_master_also_tries_configured_addresses_and_probes_unknown_releases() {
    let rows: [(_, _, &[_]); 4] = [
        (
            levels::PEER_STATUS,
            0,
            &["PeerStatus to 1 at m1", "PeerStatus to 3 at m3", "PeerStatus to 0 at m7"],
        ),
        (levels::PEER_STATUS, 1, &["PeerStatus to 1 at m1", "PeerStatus to 3 at m3"]),
        (levels::CLIENTS, 0, &["PeerStatus to 1 at m1", "Invite to 3 at m3", "Invite to 0 at m7"]),
        (levels::CLIENTS, 1, &["PeerStatus to 1 at m1"]),
    ];
    for (level, leader, expected) in rows {
        let mut f = Fixture::starting_at(level);
        f.group.membership.address = address(8);
        f.group.membership.configured_addresses = [1, 7, 8].map(address).into();
        f.raft_status(|raft_status| raft_status.leader = leader);
        f.contact(1, levels::PEER_STATUS);
        f.tick();
        f.expect(expected);
    }
}

#[test]
fn status_request_is_answered_with_the_current_state() {
    let mut f = Fixture::follower();
    let requested_at = Some(Time(7));
    let own = f.group.own_status(f.view());
    let expected = PeerStatus {
        commit_position: Some(f.position(0)),
        has_leader: true,
        term_jump: own.term_jump,
        ..f.status()
    };
    f.receive(3, PeerMessage::PeerStatus(f.status()));
    f.receive(3, PeerMessage::PeerStatus(PeerStatus { requested_at, ..f.status() }));
    f.expect(&["PeerStatus to 3 at m3"]);
    assert_eq!(
        f.last_message(),
        PeerMessage::PeerStatus(PeerStatus { responds_to: requested_at, ..expected.clone() })
    );
    f.receive(3, PeerMessage::PeerStatus(PeerStatus { requested_at, term: (1 << 62) + 1, ..f.status() }));
    f.expect(&["Warn"]);
    f.raft_status(|raft_status| (raft_status.leader, raft_status.diverged_from) = (0, DIVERGED));
    f.servers_report(&[1]);
    f.fill_disk();
    f.tick();
    let lacks_committed = true;
    let full = true;
    let diverged_from = Some((1, TERM));
    let expected =
        PeerStatus { lacks_committed, full, diverged_from, server_reports: 1, has_leader: false, ..expected };
    assert_eq!(f.group.own_status(f.view()), expected);
}

#[test]
fn only_a_response_to_a_request_of_this_process_shows_that_a_voter_is_alive() {
    let mut f = Fixture::starting();
    f.apply(seat(4, 4, Role::Learns));
    f.tick();
    for (from, responds_to, live) in
        [(1, None, 1), (1, Some(Time(7)), 1), (4, Some(f.now), 1), (1, Some(f.now), 2)]
    {
        f.receive(from, PeerMessage::PeerStatus(PeerStatus { responds_to, ..f.status() }));
        assert_eq!(
            (f.group.live_voter_count(f.view()), f.group.live_voters(f.view()).count()),
            (live, live - 1)
        );
    }
}

#[test]
fn new_leader_waits_for_chunkservers_unless_all_voters_or_a_confirmed_majority_are_present() {
    let rows: &[(&str, bool, Setup, bool)] = &[
        ("all present", false, |f| all_but(f, 1, |s| s.is_state_current = false), false),
        ("confirmed majority", true, |f| f.report(1, |_| {}), false),
        ("with an earlier release", true, |f| f.contact(1, levels::CLIENTS), false),
        ("the other has just started", true, |f| f.report(1, |s| s.is_state_current = false), true),
        ("this one has just started", false, |f| f.report(1, |_| {}), true),
        ("no other", true, |_| {}, true),
    ];
    for (name, is_state_current, setup, waits) in rows {
        let mut f = Fixture::starting();
        f.raft_status(|raft_status| raft_status.is_state_current = *is_state_current);
        setup(&mut f);
        f.tick();
        f.elect();
        assert_eq!(f.group.missing_confirmations(f.view()), waits.then_some((2, 4)), "{name}");
        assert_eq!(f.group.serves(f.view()), !waits, "{name}");
    }
}

fn recorded(
    f: &mut Fixture,
    server: u64,
    reports_persisted_leader: bool,
    acked: u64,
    run: Option<u64>,
) -> Option<usize> {
    f.group.on_leader_recorded(
        f.now,
        &f.catalog,
        RecordedLeader { server: ServerId(server), reports_persisted_leader, acked, written: run },
    );
    f.group.missing_confirmations(f.view()).map(|(more, _)| more)
}

#[test]
fn leader_serves_once_half_of_the_chunkservers_have_recorded_its_run() {
    let mut f = Fixture::starting();
    f.elect();
    let run = f.position(0).run;
    for (server, run, missing) in
        [(1, None, 2), (1, Some(run + 1), 2), (9, Some(run), 2), (1, Some(run), 1), (1, Some(run), 1)]
    {
        assert_eq!(recorded(&mut f, server, true, 0, run), Some(missing), "{server} {run:?}");
    }
    f.pass(f.config.dead_after_ms);
    let waiting = "the masters have just started: waiting for 1 more of 4 chunkservers";
    assert_eq!(f.group.may_lead(f.view()), Err(MasterError::Unavailable(waiting.into())));
    assert_eq!([2, 3].map(|server| recorded(&mut f, server, true, 0, Some(run))), [None, None]);
}

#[test]
fn chunkserver_of_an_earlier_release_counts_a_second_after_it_was_told() {
    for (wait, reports_persisted_leader, acked, missing) in
        [(999, false, 7, 2), (1_000, false, 6, 2), (1_000, true, 7, 2), (1_000, false, 7, 1)]
    {
        let mut f = Fixture::starting();
        f.elect();
        f.group.on_position_sent(f.now, ServerId(1), 7);
        f.pass(wait);
        f.group.on_position_sent(f.now, ServerId(1), 8);
        assert_eq!(
            recorded(&mut f, 1, reports_persisted_leader, acked, None),
            Some(missing),
            "{wait} {reports_persisted_leader} {acked}"
        );
        f.elect();
        assert_eq!(recorded(&mut f, 1, false, 9, None), Some(2), "the next run has another position");
    }
}

#[test]
fn master_that_continues_alone_waits_only_until_missing_chunkservers_count_as_dead() {
    for (servers, early, missing) in [(1, 1, Some((1, 4))), (1, 0, None), (0, 0, Some((2, 4)))] {
        let mut f = Fixture::single();
        f.apply(Change::Lead { term: TERM });
        f.elect();
        let run = Some(f.position(0).run);
        (1..=servers).for_each(|server| _ = recorded(&mut f, server, true, 0, run));
        f.pass(f.config.dead_after_ms - early);
        assert_eq!(f.group.missing_confirmations(f.view()), missing);
    }
}

#[test]
fn missing_leader_is_explained_by_what_would_help() {
    let rows: &[(Setup, &str)] = &[
        (|_| {}, "no master leads: no response from m1 and m3; if their addresses have changed"),
        (|f| f.apply(seat(4, 4, Role::Votes)), "no response from m1, m3 and m4;"),
        (
            |f| [1, 3].into_iter().for_each(|m| f.contact(m, levels::LATEST)),
            "the masters are electing a leader",
        ),
        (Fixture::all_report, "the masters are electing a leader"),
        (|f| pair_with(f, &[0, 0]), "the masters are electing a leader"),
        (|f| pair_with(f, &[0]), "just started: waiting for m3, or for 1 more of 4 chunkservers"),
        (
            |f| {
                pair_with(f, &[]);
                f.raft_status(|raft_status| raft_status.is_state_current = true);
            },
            "the masters are electing a leader",
        ),
        (|f| pair_with(f, &[2, 5]), "(this one up to record 11; the cluster was at 16): start m3."),
        (|f| pair_with(f, &[0, 0, 5]), "the masters are electing a leader"),
        (
            |f| {
                f.all_report();
                f.servers_report(&[1]);
            },
            "the cluster was at 12): start the master that has the rest.",
        ),
        (
            |f| {
                f.report(1, |s| s.end.1 += 1);
                f.servers_report(&[1, 1]);
            },
            "the masters are electing a leader",
        ),
        (
            |f| {
                f.report(1, |s| (s.end.1, s.lacks_committed) = (APPLIED + 1, true));
                f.servers_report(&[2, 2]);
            },
            "the cluster was at 13): start m3.",
        ),
        (
            |f| f.raft_status(|raft_status| raft_status.diverged_from = DIVERGED),
            "after record 4 this master's log differs",
        ),
        (
            |f| {
                pair_with(f, &[]);
                f.group.membership.address = address(8);
            },
            "no response from m3, and the move of the master at m2 to m8 is not recorded yet",
        ),
        (|f| f.group.membership.address = address(8), "no response from m1 and m3; if"),
        (|f| f.raft_status(|raft_status| raft_status.leader = 3), "the master at m3 leads"),
    ];
    for (setup, expected) in rows {
        let mut f = Fixture::starting();
        setup(&mut f);
        f.tick();
        let text = f.group.leader_name(f.view());
        assert!(text.contains(expected), "expected {expected:?} in {text:?}");
    }
}

#[test]
fn missing_leader_is_logged_after_5_seconds_and_when_the_reason_changes() {
    let mut f = Fixture::starting();
    let notes_after = |f: &mut Fixture, ms| {
        f.pass(ms);
        f.tick();
        f.notes.len()
    };
    assert_eq!([0, 4_900, 100, 100].map(|ms| notes_after(&mut f, ms)), [0, 0, 1, 1]);
    f.report(1, |_| {});
    assert_eq!(notes_after(&mut f, 100), 2);
    assert_eq!(f.notes[1], (Level::Warn, f.group.why_no_leader(f.view())));
    f.raft_status(|raft_status| raft_status.leader = 1);
    notes_after(&mut f, 100);
    f.raft_status(|raft_status| raft_status.leader = 0);
    assert_eq!([100, 4_900, 100].map(|ms| notes_after(&mut f, ms)), [2, 2, 3]);
}

#[test]
fn leader_does_not_serve_while_a_member_knows_of_records_that_it_lacks() {
    for (from, records, lacks_committed, diverged_from, expected) in [
        (1, 0, true, None, None),
        (9, 1, false, None, None),
        (1, 0, false, Some((ME, TERM - 1)), None),
        (1, 1, false, None, Some("the master at m1 knows that the cluster was at record 12")),
        (1, 1, true, None, Some("the master at m1 was at record 12 of another history")),
        (1, 0, false, Some((ME, TERM)), Some("the master at m1 was at record 11 of another history")),
    ] {
        let mut f = Fixture::leader();
        let commit_position = Some(f.position(records));
        f.report(from, |status| {
            (status.commit_position, status.lacks_committed, status.diverged_from) =
                (commit_position, lacks_committed, diverged_from)
        });
        match (f.group.may_lead(f.view()), expected) {
            (Ok(()), None) => {}
            (Err(MasterError::Outdated(reason)), Some(expected)) => {
                assert!(reason.starts_with(expected), "{reason}")
            }
            other => panic!("{other:?}"),
        }
    }
}
