//! The session with the master: heartbeats, the lease, reconnection and failover.

use super::*;

const CONNECTIONS: &[&str] = &["register", "probe", "close"];

/// Returns a server that is registered with `m1`, the first of three masters. All are silent from now on.
fn three_masters() -> Server {
    let mut s = Server::with_setup(|setup| setup.masters = addresses(&["m1", "m2", "m3"]));
    s.leader = None;
    s
}

fn declined(reason: &str) -> ToServer {
    ToServer::Declined { reason: reason.into() }
}

fn last_pace(s: &Server) -> Pace {
    let pace = s.to_master.iter().rev().find_map(|message| match message {
        FromServer::Heartbeat { pace, .. } => *pace,
        _ => None,
    });
    pace.expect("a heartbeat")
}

#[test]
fn heartbeat_intervals_vary_and_reports_keep_their_own_schedule() {
    let mut s = Server::new();
    s.block_report_ms = 1_500;
    s.restart();
    s.run_until(3_600);
    s.expect_timed(
        &["register", "heartbeat", "report"],
        &[
            "0 register m1; 0 heartbeat 1 acked 0; 0 report 1 []; 0 heartbeat 2 acked 1",
            "860 heartbeat 3 acked 2; 1500 report 2 []; 1650 heartbeat 4 acked 3; 2620 heartbeat 5 acked 4",
            "3000 report 3 []; 3520 heartbeat 6 acked 5",
        ],
    );
}

#[test]
fn lease_runs_from_the_sending_of_the_acknowledged_heartbeat() {
    let mut s = Server::new();
    let first = s.machine.lease_until().unwrap();
    assert_eq!(first, Time::ZERO + Span::from_ms(1_004_500), "nine tenths of five seconds");
    s.leader = None;
    s.clear();
    s.run_until(2_700);
    s.order(heartbeat_ack(4, None));
    s.order(heartbeat_ack(3, None));
    assert_eq!(s.machine.lease_until(), Some(first + Span::from_ms(1_650)));
    s.run_until(3_550);
    let expected = "heartbeat 3 acked 2; heartbeat 4 acked 2; heartbeat 5 acked 2; heartbeat 6 acked 4";
    s.expect_only(&["heartbeat"], &[expected]);
    s.lose(peer("m1"));
    assert_eq!(s.machine.lease_until(), Some(first + Span::from_ms(1_650)));
}

#[test]
fn only_master_is_left_after_five_silent_intervals_and_a_registration_after_five_seconds() {
    let mut s = Server::new();
    s.leader = None;
    s.run_until(5_109);
    s.expect_only(CONNECTIONS, &[]);
    s.run_until(12_000);
    let events = s.take(CONNECTIONS);
    let registered_at = events[1].0;
    assert!((6_110..=6_610).contains(&registered_at), "{events:?}");
    let expected = [(5_110, "close m1"), (registered_at, "register m1"), (registered_at + 5_000, "close m1")];
    assert_eq!(events, expected.map(|(ms, event)| (ms, String::from(event))));
    assert_eq!(s.machine.readiness(), Err("not registered with a master".into()));
}

#[test]
fn new_session_restarts_the_numbering_of_heartbeats_and_reports() {
    let mut s = Server::new();
    s.order(ToServer::RequestReport);
    s.run_until(1_000);
    s.lose(peer("m2"));
    assert!(s.machine.is_ready());
    s.lose(peer("m1"));
    s.clear();
    s.drop_replica(5, V2, DropReason::Excess);
    s.order(ToServer::RequestReport);
    s.expect(&[]);
    s.run_until(2_500);
    let expected = "register m1; heartbeat 1 acked 0; report 1 []; heartbeat 2 acked 1";
    s.expect_only(&["register", "heartbeat", "report"], &[expected]);
}

#[test]
fn reconnection_rotates_through_the_masters_and_slows_down_after_ten_seconds() {
    let mut s = three_masters();
    let mut lost_at = 0;
    for master in ["m1", "m2", "m3"].into_iter().cycle().skip(1).take(25) {
        ["m1", "m2", "m3"].into_iter().for_each(|address| s.lose(peer(address)));
        s.run_until(lost_at + 500);
        let events = s.take(CONNECTIONS);
        let delays = if lost_at < 10_000 { 166..=250 } else { 333..=500 };
        assert!(events.len() == 1 && delays.contains(&(events[0].0 - lost_at)), "{lost_at}: {events:?}");
        assert_eq!(events[0].1, format!("register {master}"));
        lost_at += 500;
    }
}

#[test]
fn other_masters_are_tried_in_turn_while_the_leader_is_silent() {
    let mut s = three_masters();
    s.run_until(5_400);
    s.expect_timed(
        CONNECTIONS,
        &[
            "1560 register m2; 2560 close m2; 2560 register m3; 3560 close m3; 3560 register m2",
            "4560 close m2; 4560 register m3; 5110 close m1; 5260 register m1",
        ],
    );
}

#[test]
fn rejection_by_a_candidate_shortens_the_wait_for_the_next() {
    let foreign = ToServer::Registered {
        cluster: ClusterId(9),
        session: SessionId(9),
        heartbeat_ms: 1,
        block_report_ms: 1,
        paged_reports: false,
    };
    for response in
        [None, Some(declined("no")), Some(ToServer::Refused { reason: "no".into() }), Some(foreign)]
    {
        let mut s = three_masters();
        s.run_until(1_700);
        s.clear();
        let expected = ["1700 close m2", "1900 register m3"];
        let expected = &expected[usize::from(response.is_none())..];
        match response {
            Some(response) => s.receive(peer("m2"), response),
            None => s.lose(peer("m2")),
        }
        s.run_until(1_800);
        s.lose(peer("m2"));
        s.run_until(2_000);
        s.expect_timed(&["register", "close", "Alarm", "fatal"], expected);
        assert!(s.machine.is_ready());
    }
}

#[test]
fn any_message_from_the_leader_closes_the_candidate_and_restarts_the_wait() {
    let mut s = three_masters();
    s.run_until(1_700);
    s.order(ToServer::EmptyQuarantine);
    s.run_until(2_500);
    s.expect_timed(CONNECTIONS, &["1560 register m2; 1700 close m2; 2400 register m2"]);
}

#[test]
fn candidate_that_accepts_replaces_the_leader_at_once() {
    for is_leader_lost in [false, true] {
        let mut s = three_masters();
        s.run_until(1_700);
        s.clear();
        if is_leader_lost {
            s.lose(peer("m1"));
        }
        s.leader = Some("m2");
        let registered = s.registered();
        s.receive(peer("m2"), registered);
        let expected = ["close m1", "heartbeat 1 acked 0; report 1 []; heartbeat 2 acked 1"];
        s.expect_only(
            &["register", "close", "heartbeat", "report"],
            &expected[usize::from(is_leader_lost)..],
        );
        s.order(ToServer::RequestReport);
        s.expect(&["Warn: ignored an order from m1, which is not the current master"]);
    }
}

#[test]
fn declined_registration_raises_one_alarm_for_each_reason() {
    let mut s = Server::new();
    s.order(declined("too late"));
    s.expect(&[]);
    s.leader = None;
    s.restart();
    s.clear();
    let alarm = |reason| format!("Alarm: not taking orders from the master at m1: {reason}; close m1");
    for (round, (reason, expected)) in
        (1..).zip([("a", alarm("a")), ("a", "close m1".into()), ("b", alarm("b"))])
    {
        s.order(declined(reason));
        s.expect(&[&expected]);
        assert_eq!(s.machine.readiness(), Err(format!("not taking orders from the master: {reason}")));
        s.run_until(round * 1_500);
        s.expect_only(CONNECTIONS, &["register m1"]);
    }
    let registered = s.registered();
    s.order(registered);
    assert_eq!(s.machine.readiness(), Ok(()));
    s.lose(peer("m1"));
    assert_eq!(s.machine.readiness(), Err("not registered with a master".into()));
}

#[test]
fn tenth_rejection_in_a_row_is_fatal_and_so_is_one_during_a_session() {
    let refused = || ToServer::Refused { reason: "no".into() };
    let mut s = three_masters();
    s.order(refused());
    s.expect(&["fatal: the master at m1 refused this chunkserver: no"]);
    s.restart();
    for (round, master) in (1..=20).zip(["m1", "m2", "m3"].into_iter().cycle()) {
        if round == 10 {
            let registered = s.registered();
            s.receive(peer(master), registered);
            s.lose(peer(master));
        } else {
            s.receive(peer(master), refused());
        }
        assert_eq!(s.take(&["fatal"]).len(), usize::from(round == 20), "{round}");
        s.run_until(round * 500);
    }
}

#[test]
fn only_a_later_session_of_the_same_cluster_replaces_the_open_one() {
    let mut s = Server::new();
    let registered = |cluster, session| ToServer::Registered {
        cluster,
        session: SessionId(session),
        heartbeat_ms: 5_000,
        block_report_ms: 60_000,
        paged_reports: false,
    };
    for (cluster, session) in [(CLUSTER, 1), (CLUSTER, 2), (ClusterId(9), 3)] {
        s.order(registered(cluster, session));
    }
    s.expect(&[]);
    s.order(registered(CLUSTER, 3));
    s.run_until(1_000);
    // A heartbeat is sent at least once a second, whatever interval the master names.
    s.expect_timed(
        &["heartbeat"],
        &["0 heartbeat 3 acked 2; 0 heartbeat 4 acked 3; 970 heartbeat 5 acked 4"],
    );
}

#[test]
fn other_masters_are_probed_on_request_at_most_once_a_second() {
    let mut s = Server::new();
    for (ms, probe) in [(0, false), (100, true), (1_099, true), (1_100, true)] {
        s.run_until(ms);
        s.order(ack_with_masters(&["m1", "m2"], probe));
    }
    s.expect_timed(CONNECTIONS, &["100 close m2; 100 probe m2; 1100 close m2; 1100 probe m2"]);
}

#[test]
fn unanswered_heartbeats_count_as_slow_responses() {
    let mut s = Server::new();
    s.leader = None;
    s.run_until(4_500);
    // The samples are 0 and 0 from the registration, and the ages of the oldest heartbeat: 790, 1760, 2660,
    // 3490.
    assert_eq!(last_pace(&s), Pace { answer_us: 1_760_000, sync_us: 0 });
}

#[test]
fn idle_volume_is_probed_until_a_sync_is_fast_again() {
    for (sync_ms, expected) in [(13, &[][..]), (14, &["2620 log Forget; 2620 sync journal"])] {
        let mut s = Server::new();
        s.store(5, b"bytes");
        s.run_until(900);
        s.hold("sync journal");
        s.drop_replica(5, V2, DropReason::Excess);
        s.run_until(900 + sync_ms);
        s.release();
        s.clear();
        s.run_until(5_000);
        s.expect_timed(&["log Forget", "sync"], expected);
    }
}

#[test]
fn another_clusters_master_is_refused() {
    let mut world = World::new();
    let session = SessionId(50);
    let heartbeat_ms = 1_000;
    let block_report_ms = 5_000;
    world.restart(1, false);
    world.lose(1, Peer::Dial(Address::new("master")));
    // The response to the next registration comes from another cluster's master.
    world.deliver_order(1, ToServer::Refused { reason: "another cluster".into() });
    assert!(world.nodes[1].halted.as_ref().unwrap().contains("another cluster"));
    let cluster = ClusterId(1);
    world.deliver_order(
        0,
        ToServer::Registered { cluster, session, heartbeat_ms, block_report_ms, paged_reports: false },
    );
    assert!(world.nodes[0].halted.is_none(), "an unsolicited response changes nothing");
}

#[test]
fn later_session_wins_when_two_registrations_are_accepted() {
    let mut world = World::new();
    let session_of = |world: &World| world.nodes[0].machine.cx.session_id().unwrap();
    let first = session_of(&world);
    let heartbeat_ms = 1_000;
    let block_report_ms = 5_000;
    // The registration was repeated because the first one seemed lost or its response was late.
    let cluster = world.nodes[0].machine.cluster();
    let later = SessionId(first.0 + 1);
    world.deliver_order(
        0,
        ToServer::Registered { cluster, session: later, heartbeat_ms, block_report_ms, paged_reports: false },
    );
    assert_eq!(session_of(&world), later);
    world.deliver_order(
        0,
        ToServer::Registered { cluster, session: first, heartbeat_ms, block_report_ms, paged_reports: false },
    );
    assert_eq!(session_of(&world), later);
}
