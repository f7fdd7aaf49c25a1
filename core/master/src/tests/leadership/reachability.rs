//! Whether the leader reaches enough chunkservers for the writes that clients request.

use super::*;

/// The number of connected chunkservers, and the number that a leader needs if they are too few.
type Reach = (u32, Option<u32>);

/// Asserts what the master reports to its Raft group after `ms` without heartbeats.
#[track_caller]
fn assert_reach(f: &mut Fixture, ms: u64, reach: Reach, case: &str) {
    let (connected, needed) = reach;
    let master = &mut f.rig.master;
    master.cx.now = f.rig.now + Span::from_ms(ms);
    let mut expected = master.raft.callers.clone();
    expected.set_connected(connected);
    expected.set_needed(master.cx.now, needed);
    master.cluster.servers.report_reachable_servers(&master.cx, &mut master.raft);
    assert_eq!(format!("{:?}", master.raft.callers), format!("{expected:?}"), "{case}");
}

#[test]
fn shortage_counts_unusable_servers_on_top_of_the_smallest_quorum_that_is_not_met() {
    let rows: [(&str, u64, Event, Reach); 10] = [
        ("a quorum", 2, |_| {}, (2, None)),
        ("less than a quorum", 1, |_| {}, (1, Some(2))),
        ("at the reserve", 2, |f| f.fill(1, 990), (2, None)),
        ("below the reserve", 2, |f| f.fill(1, 991), (2, Some(3))),
        ("not writable", 2, |f| f.change_volume(1, |disk| disk.writable = false), (2, Some(3))),
        ("draining", 2, |f| f.drain(1), (2, Some(3))),
        ("all servers needed", 3, |f| (1..=2).for_each(|n| f.fill(n, 991)), (3, Some(4))),
        ("no leader can do better", 4, |f| (1..=3).for_each(|n| f.fill(n, 991)), (4, None)),
        ("larger quorum requested", 2, |f| drop(f.rig.open_chunk("/f", 3)), (2, Some(3))),
        ("both quorums not met", 1, |f| drop(f.rig.open_chunk("/f", 3)), (1, Some(2))),
    ];
    for (case, running, event, expected) in rows {
        let mut f = Fixture::new("aaaa", config());
        event(&mut f);
        (running + 1..=4).for_each(|server| f.stop(server));
        assert_reach(&mut f, 0, expected, case);
    }
}

#[test]
fn server_stops_counting_when_its_heartbeat_is_two_intervals_or_half_a_second_late() {
    for (heartbeat_ms, limit) in [(100, 300), (400, 900)] {
        let mut f = Fixture::new("aaa", MasterConfig { heartbeat_ms, ..config() });
        assert_reach(&mut f, limit - 1, (3, None), "in time");
        assert_reach(&mut f, limit, (0, Some(2)), "late");
    }
}

#[test]
fn requested_quorum_is_needed_for_a_minute() {
    let mut f = Fixture::new("aaa", config());
    f.rig.open_chunk("/f", 3);
    f.stop(3);
    f.skip(60_000 - STEP);
    assert_reach(&mut f, STEP - 1, (2, Some(3)), "recent");
    assert_reach(&mut f, STEP, (2, None), "expired");
}

#[test]
fn master_that_does_not_serve_reports_no_shortage() {
    let mut f = Fixture::new("aaa", config());
    Control::install(&mut f.rig).set(&mut f.rig, Mode::Following(0));
    assert_reach(&mut f, 0, (0, None), "follower");
}
