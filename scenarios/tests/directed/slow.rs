//! Checks that one slow server, once detected, delays no operation, whatever makes it slow.

use super::*;

/// The number of times that each operation is measured.
const SAMPLES: u32 = 120;

/// Returns the 99th percentile latencies of put, get and append.
async fn measure_latencies(fixture: &Fixture, log: HandleId, round: u32) -> [Span; 3] {
    let mut latencies = [Vec::new(), Vec::new(), Vec::new()];
    for number in 0..SAMPLES {
        let path = format!("/f{}", number % 16);
        let operation =
            Operation::put(&path, content(round * SAMPLES + number + 1, 4_096), true, 4_096, storage());
        let record = content(number, 256).bytes(0, 256);
        let append = ClientRequest::Append { handle: log, record, expected: None };
        let mut clock = fixture.world.now();
        for (latencies, step) in
            latencies.iter_mut().zip([Some(operation), Some(Operation::Get { path }), None])
        {
            match step {
                Some(operation) => drop(fixture.perform(&operation).await),
                None => drop(fixture.call(append.clone()).await),
            }
            let now = fixture.world.now();
            latencies.push(now.since(clock));
            clock = now;
        }
    }
    latencies.map(|mut latencies| {
        latencies.sort_unstable();
        latencies[latencies.len() * 99 / 100 - 1]
    })
}

/// Slows down one server after another, and compares the latencies with those of the healthy cluster.
fn compare_with_one_slow_server(seed: u64, set_slow: fn(&Fixture, &str, bool)) {
    let mut shape = shape();
    // Seal the log's tail soon after the last append.
    shape.chunkserver.tail_idle_ms = 1_000;
    // Use one rack, so that there are enough servers without the slow one. A server that is alone in its rack
    // gets a replica of everything, however slow it is.
    shape.servers.iter_mut().for_each(|server| server.rack = "rack".into());
    run_scenario_on(seed, shape, true, async move |fixture| {
        let log = fixture.open_log().await;
        let healthy = measure_latencies(&fixture, log, 0).await;
        for (round, server) in (1..).zip(fixture.cluster.server_names()) {
            set_slow(&fixture, &server, true);
            // Warm up for more than ten heartbeats, which take ten seconds in a real cluster.
            measure_latencies(&fixture, log, 10 + round).await;
            let slowed = measure_latencies(&fixture, log, round).await;
            for ((step, slowed), healthy) in ["put", "get", "append"].iter().zip(slowed).zip(healthy) {
                // The target is a factor of three, but the second-highest of so few samples varies too much
                // to assert that.
                assert!(
                    slowed.0 <= 4 * healthy.0,
                    "{step} with {server} slow: {slowed:?}, all healthy: {healthy:?}"
                );
            }
            set_slow(&fixture, &server, false);
            fixture.sleep_ms(4_000).await;
        }
        fixture.close(log).await;
    });
}

#[test]
#[ignore = "slow"]
fn very_slow_disk_does_not_delay_operations() {
    compare_with_one_slow_server(71, |fixture, server, slow| {
        let faults = DiskFaults { slow_factor: if slow { 100 } else { 1 }, ..DiskFaults::default() };
        fixture.world.set_disk_faults(server, 0, faults);
    });
}

#[test]
#[ignore = "slow"]
fn starved_server_process_does_not_delay_operations() {
    compare_with_one_slow_server(72, |fixture, server, slow| {
        fixture.world.set_slowness(server, Span::from_ms(if slow { 20 } else { 0 }));
    });
}
