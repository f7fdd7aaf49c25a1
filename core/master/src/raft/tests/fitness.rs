//! Transfers of leadership because of a full, slow or hung disk, or because more nodes reach another master.

use super::*;

/// The time of a transfer, and the masters that it excludes.
type Transfer = Option<(u64, &'static str)>;

fn fit(f: &mut Fixture, master: u64, has_fast_disk: bool, servers: u32, clients: u32) {
    f.receive(master, PeerMessage::Fitness(Fitness { has_fast_disk, servers, clients, served_ms: 0 }));
}

/// Ticks every 100 ms, each time after the other masters have reported and `refresh` has run. Returns the
/// time to the next transfer, and the masters that it excludes.
fn next_transfer(f: &mut Fixture, refresh: impl Fn(&mut Fixture)) -> Option<(u64, String)> {
    (0..=120).find_map(|tick| {
        f.pass(if tick == 0 { 0 } else { 100 });
        f.all_report();
        refresh(f);
        f.tick();
        if f.raft.proposed() == [Change::RecordTime {}] {
            // The followers store the record of the voter check at once.
            let mut raft = f.raft.get();
            let index = raft.raft_status.end.1;
            let progress = raft.progress.clone();
            raft.progress
                .values_mut()
                .filter(|stored| **stored >= APPLIED - 1)
                .for_each(|stored| *stored += index);
            drop(raft);
            f.tick();
            f.raft.get().progress = progress;
        }
        let call = f.raft.calls().pop()?;
        Some((tick * 100, call.strip_prefix("hand over, not to ").unwrap().into()))
    })
}

#[track_caller]
fn assert_transfers(start: Setup, rows: &[(&str, Setup, Transfer)]) {
    for (name, refresh, expected) in rows {
        let mut f = Fixture::leader();
        start(&mut f);
        assert_eq!(
            next_transfer(&mut f, refresh),
            expected.map(|(ms, unfit_masters)| (ms, unfit_masters.into())),
            "{name}"
        );
    }
}

/// This leader is reached by two chunkservers and one client, and master 3 as given.
fn compete(f: &mut Fixture, has_fast_disk: bool, servers: u32, clients: u32) {
    f.group.callers.set_connected(2);
    f.group.callers.on_client(f.now, ClientId(1));
    f.group.callers.on_client(f.now, ClientId(0));
    fit(f, 3, has_fast_disk, servers, clients);
}

fn short_of(f: &mut Fixture, needed: u32, servers: u32) {
    f.group.callers.set_needed(f.now, Some(needed));
    compete(f, true, servers, 0);
}

#[test]
fn leader_yields_to_a_master_that_far_more_nodes_reach() {
    let rows: &[(&str, Setup, _)] = &[
        ("twice as many", |f| compete(f, true, 4, 2), None),
        ("more chunkservers", |f| compete(f, true, 5, 0), Some((7_000, "[1, 2]"))),
        ("more clients", |f| compete(f, true, 0, 3), Some((7_000, "[1, 2]"))),
        ("slow disk", |f| compete(f, false, 5, 3), None),
        (
            "full disk",
            |f| {
                compete(f, true, 5, 3);
                f.report(3, |status| status.full = true);
            },
            None,
        ),
        (
            "only at times",
            |f| compete(f, true, if f.wall().0.is_multiple_of(2_000) { 0 } else { 5 }, 0),
            None,
        ),
        ("enough for a write", |f| short_of(f, 3, 3), Some((9_000, "[1, 2]"))),
        ("not enough either", |f| short_of(f, 4, 3), None),
        ("no more than the leader", |f| short_of(f, 2, 2), None),
    ];
    assert_transfers(|_| {}, rows);
}

#[test]
fn transfer_for_reachability_doubles_the_tenure_but_one_for_a_slow_disk_does_not() {
    for (is_slow, expected) in [(false, 12_000), (true, 7_000)] {
        let mut f = Fixture::leader();
        if is_slow {
            f.slow_down_disk();
        }
        next_transfer(&mut f, |f| compete(f, true, 5, 0)).unwrap();
        assert!(matches!(f.notes[..], [(Level::Warn, _)]));
        f.pass(30_000);
        f.all_report();
        f.elect();
        assert_eq!(next_transfer(&mut f, |f| compete(f, true, 5, 0)).unwrap().0, expected);
    }
}

#[test]
fn leader_with_a_slow_disk_yields_at_once_if_the_others_can_elect() {
    fn third_is_full(f: &mut Fixture) {
        fit(f, 1, true, 0, 0);
        f.report(3, |status| status.full = true);
    }
    let rows: &[(&str, Setup, _)] = &[
        ("no report", |_| {}, None),
        ("all slow", |f| fit(f, 1, false, 0, 0), None),
        ("one fast", |f| fit(f, 1, true, 0, 0), Some((0, "[2, 3]"))),
        ("no majority", third_is_full, None),
        (
            "electable",
            |f| {
                third_is_full(f);
                f.receive(1, PeerMessage::Electable);
            },
            Some((0, "[2, 3]")),
        ),
    ];
    assert_transfers(Fixture::slow_down_disk, rows);
    let mut f = Fixture::leader();
    f.slow_down_disk();
    let times = [(); 3].map(|()| next_transfer(&mut f, |f| fit(f, 1, true, 0, 0)).unwrap().0);
    assert_eq!(times, [0, 2_000, 2_000]);
}

#[test]
fn leader_with_a_hung_write_prefers_a_voter_that_completed_it_long_ago() {
    let rows: &[(&str, Setup, _)] = &[
        ("one fast", |f| fit(f, 1, true, 0, 0), Some((1_500, "[2, 3]"))),
        ("none ahead", |f| fit(f, 3, false, 0, 0), None),
        ("slow but ahead", |f| _ = f.raft.get().progress.insert(3, APPLIED + 1), Some((3_000, "[1, 2]"))),
    ];
    assert_transfers(|f| f.start_write(APPLIED + 1, Change::RecordTime {}), rows);
    for (fast_has, expected) in [(APPLIED, "[2, 3]"), (APPLIED - 1, "[1, 2]")] {
        let mut f = Fixture::leader();
        f.start_write(APPLIED + 1, Change::RecordTime {});
        f.raft.get().progress.extend([(1, fast_has), (3, APPLIED + 1)]);
        let [first, second] = [(); 2].map(|()| next_transfer(&mut f, |f| fit(f, 1, true, 0, 0)).unwrap().1);
        assert_eq!([first, second], ["[2, 3]", expected]);
    }
}

#[test]
fn leader_with_a_full_disk_yields_every_500_ms_if_the_others_can_elect() {
    let rows: &[(&str, Setup, _)] = &[
        ("all have space", |_| {}, Some((500, "[]"))),
        ("another is full", |f| f.report(3, |status| status.full = true), None),
        (
            "a better master cannot be elected",
            |f| {
                compete(f, true, 5, 0);
                f.report(1, |status| status.full = true);
            },
            None,
        ),
        ("one is slow", |f| fit(f, 3, false, 0, 0), Some((500, "[3]"))),
        ("both are slow", |f| [1, 3].into_iter().for_each(|m| fit(f, m, false, 0, 0)), Some((500, "[]"))),
        ("one stores nothing", |f| _ = f.raft.get().progress.insert(1, 1), None),
    ];
    assert_transfers(Fixture::fill_disk, rows);
    let mut f = Fixture::leader();
    f.fill_disk();
    assert_eq!([(); 2].map(|()| next_transfer(&mut f, |_| {}).unwrap().0), [500, 500]);
}

#[test]
fn leader_with_a_bad_disk_counts_only_voters_that_have_just_stored_a_record_and_responded() {
    fn store(f: &mut Fixture, master: u64) {
        let end = f.raft.raft_status().end.1;
        f.raft.get().progress.insert(master, end);
    }
    fn store_both(f: &mut Fixture) {
        [1, 3].into_iter().for_each(|master| store(f, master));
    }
    let rows: &[(&str, Setup, bool)] = &[
        ("both store it", store_both, true),
        ("one disk hangs", |f| store(f, 1), false),
        (
            "a follower does not know of the hung disk",
            |f| {
                store(f, 1);
                f.receive(1, PeerMessage::Electable);
            },
            false,
        ),
        (
            "one dies after storing it",
            |f| {
                store_both(f);
                f.pass(400);
                f.report(1, |_| {});
            },
            false,
        ),
        (
            "it is too old",
            |f| {
                f.pass(5_000);
                f.all_report();
                fit(f, 1, true, 0, 0);
                store_both(f);
            },
            false,
        ),
    ];
    for break_disk in [Fixture::fill_disk as Setup, Fixture::slow_down_disk] {
        for (name, event, expected) in rows {
            let mut f = Fixture::leader();
            break_disk(&mut f);
            for _ in 0..10 {
                f.pass(100);
                f.all_report();
                fit(&mut f, 1, true, 0, 0);
                f.tick();
            }
            assert_eq!((f.raft.proposed().len(), f.raft.calls().len()), (1, 0), "{name}");
            event(&mut f);
            f.tick();
            assert_eq!(!f.raft.calls().is_empty(), *expected, "{name}");
        }
    }
}

#[test]
fn healthy_leader_hands_over_to_no_master_that_was_slow_within_5_seconds() {
    for (is_slow, wait, expected) in [(false, 4_999, "[1, 3]"), (false, 5_000, "[]"), (true, 0, "[]")] {
        let mut f = Fixture::leader();
        [1, 3].into_iter().for_each(|master| fit(&mut f, master, false, 0, 0));
        if is_slow {
            f.slow_down_disk();
        }
        f.pass(wait);
        f.all_report();
        assert_eq!([(); 2].map(|()| f.run(|group, view, _| group.hand_over(view))), [true, false]);
        assert_eq!(f.raft.calls(), [format!("hand over, not to {expected}")]);
    }
}

#[test]
fn leader_whose_write_hangs_stays_unless_another_master_is_electable() {
    let mut f = Fixture::leader();
    f.pass(2_500);
    f.start_write(APPLIED + 1, Change::RecordTime {});
    let stays_after = |f: &mut Fixture, ms| {
        f.pass(ms);
        f.group.must_stay_leader(f.view())
    };
    assert_eq!([1_499, 1].map(|ms| stays_after(&mut f, ms)), [false, true]);
    f.receive(1, PeerMessage::Electable);
    assert_eq!([1_499, 1].map(|ms| stays_after(&mut f, ms)), [false, true]);
}

#[test]
fn follower_offers_to_lead_if_the_leader_is_unfit_and_it_has_a_majority_without_it() {
    let rows: &[(&str, Setup, bool)] = &[
        ("full leader", |_| {}, true),
        ("healthy leader", Fixture::all_report, false),
        (
            "slow leader",
            |f| {
                f.all_report();
                fit(f, 1, false, 0, 0);
            },
            true,
        ),
        ("the third is full", |f| f.report(3, |status| status.full = true), false),
        ("the third is slow", |f| fit(f, 3, false, 0, 0), false),
        (
            "the third has just died",
            |f| {
                f.pass(400);
                f.report(1, |status| status.full = true);
            },
            false,
        ),
        ("half of the voters", |f| f.apply(seat(4, 4, Role::Votes)), false),
        ("own disk full", Fixture::fill_disk, false),
        ("no vote", |f| f.apply(seat(ME, ME, Role::Learns)), false),
        ("earlier release", |f| f.contact(1, levels::ERASURE_CODING), false),
    ];
    for (name, setup, expected) in rows {
        let mut f = Fixture::follower();
        f.report(1, |status| status.full = true);
        setup(&mut f);
        f.tick();
        assert_eq!(f.actions().contains(&"Electable to 1 at m1".into()), *expected, "{name}");
    }
}

#[test]
fn master_with_a_bad_disk_campaigns_only_if_no_other_is_better() {
    let slow: Setup = Fixture::slow_down_disk;
    let full: Setup = Fixture::fill_disk;
    let rows: &[(Setup, Option<bool>, bool, u64, bool)] = &[
        (|_| {}, Some(true), false, APPLIED, true),
        (slow, Some(true), false, APPLIED, false),
        (slow, Some(true), false, APPLIED - 1, true),
        (slow, Some(true), true, APPLIED, true),
        (slow, Some(false), false, APPLIED, true),
        (slow, None, false, APPLIED, true),
        (full, None, false, APPLIED, false),
        (full, None, true, APPLIED, true),
    ];
    for (row, (setup, has_fast_disk, is_full, end, expected)) in rows.iter().enumerate() {
        let mut f = Fixture::follower();
        f.pass(2_500);
        setup(&mut f);
        f.report(3, |status| (status.full, status.end.1) = (*is_full, *end));
        has_fast_disk.iter().for_each(|has_fast_disk| fit(&mut f, 3, *has_fast_disk, 0, 0));
        f.tick();
        assert_eq!(f.raft.get().trust.take().unwrap().may_campaign, *expected, "row {row}");
    }
}

#[test]
fn report_counts_recent_callers_and_the_time_of_service() {
    let mut f = Fixture::leader();
    f.group.callers.set_connected(2);
    f.group.callers.on_server(f.now, ServerId(3));
    f.group.callers.on_client(f.now, ClientId(1));
    f.contact(3, levels::MOUNTS);
    for (wait, servers, clients, served_ms) in [(0, 3, 1, 0), (4_999, 3, 1, 4_999), (1, 2, 0, 5_000)] {
        f.pass(wait);
        f.run(RaftNode::send_fitness);
        f.expect(&["Fitness to 1 at m1"]);
        assert_eq!(
            f.last_message(),
            PeerMessage::Fitness(Fitness { has_fast_disk: true, servers, clients, served_ms })
        );
    }
}

#[test]
fn chunkservers_probe_other_voters_after_2_seconds_of_shortage() {
    for (mut f, wait, needed, expected) in [
        (Fixture::leader(), 1_999, Some(3), false),
        (Fixture::leader(), 2_000, Some(4), true),
        (Fixture::leader(), 2_000, None, false),
        (Fixture::single(), 2_000, Some(3), false),
        (Fixture::starting_at(levels::ERASURE_CODING), 2_000, Some(3), false),
    ] {
        f.group.callers.set_needed(f.now, Some(3));
        f.pass(wait);
        f.group.callers.set_needed(f.now, needed);
        assert_eq!(f.group.wants_probes(f.view()), expected, "{wait} {needed:?}");
    }
}
