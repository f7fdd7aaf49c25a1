//! When the leader considers a chunkserver slow, for how long, and what it logs about that.

use super::*;

const FAST: Pace = Pace { answer_us: 100, sync_us: 100 };

/// Server 1 reports this pace and the others are fast. Runs one background step.
fn report(f: &mut Fixture, pace: Pace) {
    (1..=3).for_each(|server| f.node(server).pace = Some(if server == 1 { pace } else { FAST }));
    f.run(0);
    f.run(STEP);
}

fn is_slow(f: &Fixture) -> bool {
    f.rig.master.cluster.servers.is_slow(ServerId(1))
}

#[test]
fn latency_below_a_fraction_of_the_heartbeat_interval_is_never_slow() {
    let answer = 7 * HEARTBEAT;
    let sync = MIN_SLOW_SYNC_PERMILLE * HEARTBEAT;
    let rows = [((answer - 1, sync - 1), false), ((answer, 100), true), ((100, sync), true)];
    assert_table(&rows, |(answer_us, sync_us)| {
        let mut f = Fixture::new("aaa", config());
        report(&mut f, Pace { answer_us, sync_us });
        is_slow(&f)
    });
}

#[test]
fn slowness_and_recovery_are_logged_once_with_the_latency_that_stands_out() {
    for (pace, text) in [
        (Pace { answer_us: 9_950, ..FAST }, "9.9 ms to respond"),
        (Pace { sync_us: 10_000, ..FAST }, "10 ms for a sync"),
    ] {
        let mut f = Fixture::new("aaa", config());
        (0..3).for_each(|_| report(&mut f, pace));
        let warning = format!("server-1 at cs1 is slow: it takes {text}, others 0.1 ms.");
        assert_eq!(logged(&f.rig, &warning), [Level::Warn]);
        report(&mut f, FAST);
        assert_eq!(f.time_until(|f| !is_slow(f)), Some(10 * HEARTBEAT - STEP));
        f.run(HEARTBEAT);
        assert_eq!(logged(&f.rig, "server-1 at cs1 is no longer slow"), [Level::Info]);
    }
}

#[test]
fn slow_period_doubles_only_after_a_relapse_within_two_periods() {
    const PERIOD: u64 = 10 * HEARTBEAT;
    assert_table(&[(2 * PERIOD - STEP, true), (2 * PERIOD, false)], |pause| {
        let mut f = Fixture::new("aaa", config());
        for wait in [PERIOD + pause - 2 * STEP, PERIOD] {
            report(&mut f, Pace { answer_us: 100_000, ..FAST });
            report(&mut f, FAST);
            f.run(wait);
        }
        is_slow(&f)
    });
}

#[test]
fn silence_counts_as_latency_after_three_heartbeats_unless_the_server_is_disconnected() {
    assert_table(&[(true, Some(3 * HEARTBEAT + STEP)), (false, None)], |is_connected| {
        let mut f = Fixture::new("aaa", config());
        report(&mut f, FAST);
        f.node(1).is_running = false;
        if !is_connected {
            f.stop(1);
        }
        f.time_until(|fixture| is_slow(fixture))
    });
}
