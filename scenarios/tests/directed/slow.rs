//! One tired server makes nobody wait: once it is noticed, whatever it is that takes it so long.

use super::*;

/// How often each thing is done.
const TIMES: u32 = 120;

/// What a put, a get and an append take, but for one in a hundred.
async fn feel(stage: &Stage, log: HandleId, round: u32) -> [Span; 3] {
    let mut times = [Vec::new(), Vec::new(), Vec::new()];
    for number in 0..TIMES {
        let path = format!("/f{}", number % 16);
        let operation =
            Operation::put(&path, content(round * TIMES + number + 1, 4_096), true, 4_096, storage());
        let record = content(number, 256).bytes(0, 256);
        let append = ClientRequest::Append { handle: log, record, expected: None };
        let mut clock = stage.world.now();
        for (times, what) in times.iter_mut().zip([Some(operation), Some(Operation::Get { path }), None]) {
            match what {
                Some(operation) => drop(stage.perform(&operation).await),
                None => drop(stage.call(append.clone()).await),
            }
            let now = stage.world.now();
            times.push(now.since(clock));
            clock = now;
        }
    }
    times.map(|mut times| {
        times.sort_unstable();
        times[times.len() * 99 / 100 - 1]
    })
}

/// Makes one server after the other slow, and compares.
fn compare(seed: u64, slow: fn(&Stage, &str, bool)) {
    let mut shape = shape();
    // At the end nobody appends any more.
    shape.chunkserver.tail_idle_ms = 1_000;
    // Without the slow one there are enough. One that is alone in its rack has a copy of everything, however slow it is.
    shape.servers.iter_mut().for_each(|server| server.rack = "rack".into());
    tell_on(seed, shape, true, async move |stage| {
        let log = stage.open_log().await;
        let healthy = feel(&stage, log, 0).await;
        for (round, server) in (1..).zip(stage.cluster.server_names()) {
            slow(&stage, &server, true);
            // More than ten heartbeats, which take ten seconds in a real cluster.
            feel(&stage, log, 10 + round).await;
            let tired = feel(&stage, log, round).await;
            for ((what, tired), healthy) in ["put", "get", "append"].iter().zip(tired).zip(healthy) {
                // Three times is the goal. The second-longest of so few varies by more than what is left to it.
                assert!(
                    tired.0 <= 4 * healthy.0,
                    "{what} with {server} slow: {tired:?}, all healthy: {healthy:?}"
                );
            }
            slow(&stage, &server, false);
            stage.pass(4_000).await;
        }
        stage.close(log).await;
    });
}

#[test]
fn a_disk_that_is_a_hundred_times_slower_is_felt_by_nobody() {
    compare(71, |stage, server, slow| {
        let faults = DiskFaults { slow_factor: if slow { 100 } else { 1 }, ..DiskFaults::default() };
        stage.world.set_disk_faults(server, 0, faults);
    });
}

#[test]
fn a_process_that_hardly_runs_is_felt_by_nobody() {
    compare(72, |stage, server, slow| {
        stage.world.set_slowness(server, Span::from_ms(if slow { 20 } else { 0 }));
    });
}
