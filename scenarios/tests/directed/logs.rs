//! Directed tests for append logs: slow disks, offset mismatches, copies, and readers that follow a file.

use super::*;

/// Returns a cluster that seals a file's tail soon after the last record.
fn log_shape() -> Shape {
    let mut shape = shape();
    shape.chunkserver.tail_idle_ms = 300;
    shape
}

async fn append(
    fixture: &Fixture,
    handle: HandleId,
    number: u32,
    expected: Option<u64>,
) -> RequestResult<u64> {
    let record = content(number, 256).bytes(0, 256);
    match fixture.cluster.clients[0].call(ClientRequest::Append { handle, record, expected }).await? {
        ClientResponse::Appended { offset } => Ok(offset),
        other => panic!("{other:?}"),
    }
}

/// Returns the 95th percentile latency of sequential appends. It ignores the outliers, because with only two
/// fast disks left a latency spike of either is visible, which a third would hide.
async fn p95_append_latency(fixture: &Fixture, handle: HandleId) -> Span {
    let mut latencies = Vec::new();
    for number in 0..300 {
        let started = fixture.world.now();
        append(fixture, handle, number, None).await.expect("a record");
        latencies.push(fixture.world.now().since(started));
    }
    latencies.sort_unstable();
    latencies[latencies.len() * 95 / 100]
}

#[test]
fn one_very_slow_disk_of_three_does_not_delay_appends() {
    let mut shape = log_shape();
    shape.servers.truncate(3);
    run_scenario_on(51, shape, true, async move |fixture| {
        let handle = fixture.open_log().await;
        let healthy = p95_append_latency(&fixture, handle).await;
        for server in fixture.cluster.server_names() {
            fixture.world.set_disk_faults(&server, 0, DiskFaults { slow_factor: 100, ..Default::default() });
            let lagging = p95_append_latency(&fixture, handle).await;
            assert!(lagging.0 <= 2 * healthy.0, "{server}: {lagging:?}, all healthy: {healthy:?}");
            fixture.world.clear_disk_faults();
            fixture.sleep_ms(2_000).await;
        }
        fixture.close(handle).await;
    });
}

#[test]
fn append_at_a_wrong_offset_is_rejected_with_the_length() {
    run_scenario_on(52, log_shape(), true, async move |fixture| {
        let handle = fixture.open_log().await;
        assert_eq!(append(&fixture, handle, 1, Some(0)).await, Ok(0));
        let refused = append(&fixture, handle, 2, Some(100)).await;
        assert!(matches!(refused, Err(ClientError::LengthDiffers { length: 256, .. })), "{refused:?}");
        assert_eq!(append(&fixture, handle, 2, Some(256)).await, Ok(256));
        fixture.close(handle).await;
    });
}

#[test]
fn copy_of_a_log_has_all_acknowledged_records() {
    run_scenario_on(53, log_shape(), true, async move |fixture| {
        let handle = fixture.open_log().await;
        for number in 0..3 {
            append(&fixture, handle, number, None).await.expect("a record");
        }
        let sources = vec!["/log".into()];
        let to = "/copy".into();
        let copy = MasterRequest::Concat { sources, to, replace: false, mode: 0o644 };
        let copied = fixture.request(copy).await;
        let MasterReply::Status(status) = copied else { panic!("{copied:?}") };
        assert_eq!(status.length, 3 * 256);
        assert_eq!(append(&fixture, handle, 3, None).await, Ok(3 * 256), "the log accepts more appends");
        fixture.close(handle).await;
    });
}

#[test]
fn follower_promptly_reads_appends_after_a_seal() {
    run_scenario_on(54, log_shape(), true, async move |fixture| {
        let handle = fixture.open_log().await;
        append(&fixture, handle, 0, None).await.expect("a record");
        let client = &fixture.cluster.clients[1];
        let opened = client.call(ClientRequest::Open { path: "/log".into() }).await;
        let Ok(ClientResponse::Opened { handle: reader, .. }) = opened else { panic!("{opened:?}") };
        for number in 1..4 {
            // With no writes in the meantime, the tail is sealed.
            let offset = 256 * u64::from(number);
            let follow = ClientRequest::Follow { handle: reader, offset, length: 4_096 };
            let mut next = pin!(client.call(follow));
            poll_fn(|cx| Poll::Ready(next.as_mut().poll(cx).is_pending())).await;
            fixture.sleep_ms(3_000).await;
            append(&fixture, handle, number, None).await.expect("a record");
            let started = fixture.world.now();
            next.await.expect("what was appended");
            assert!(fixture.world.now().since(started) < Span::from_ms(1_500), "record {number}");
        }
        client.call(ClientRequest::Release { handle: reader }).await.expect("it is open");
        fixture.close(handle).await;
    });
}

#[test]
fn log_continues_after_losing_the_replica_with_unacknowledged_data() {
    run_scenario_on(55, log_shape(), true, async move |fixture| {
        let handle = fixture.open_log().await;
        append(&fixture, handle, 0, None).await.expect("a record");
        let world = &fixture.world;
        let cluster = &fixture.cluster;
        let grant = cluster.last_grant().expect("the log has a chunk");
        let members: Vec<String> = grant.addresses.iter().map(|address| address.0.to_string()).collect();
        let [primary, others @ ..] = &members[..] else { panic!("{members:?}") };
        others.iter().for_each(|other| world.kill(other));
        let mut unanswered = pin!(append(&fixture, handle, 1, None));
        poll_fn(|cx| Poll::Ready(unanswered.as_mut().poll(cx).is_pending())).await;
        // The first replica votes for all that it has, and is then lost. The others return with less.
        fixture.sleep_ms(1_500).await;
        world.kill_and_wipe(primary, 0);
        fixture.sleep_ms(1_500).await;
        others.iter().for_each(|other| world.restart(other));
        world.restart(primary);
        let outcome = unanswered.await;
        assert!(matches!(outcome, Ok(256) | Err(ClientError::Timeout(_))), "{outcome:?}");
        let next = fixture.open_log().await;
        append(&fixture, next, 2, None).await.expect("the log accepts more appends");
        fixture.close(next).await;
        let closed = cluster.clients[0].call(ClientRequest::Close { handle }).await;
        assert_eq!(closed.err(), outcome.err());
    });
}

#[test]
fn append_succeeds_in_a_secure_cluster_after_a_replica_is_replaced() {
    let mut secure =
        Shape { members: Some(MembersShape { private: false, requires_encryption: false }), ..shape() };
    // Keep the file's tail from being sealed.
    secure.chunkserver.tail_idle_ms = 60_000;
    for seed in 80..83 {
        run_scenario_on(seed, secure.clone(), true, async move |fixture| {
            let world = &fixture.world;
            let cluster = &fixture.cluster;
            let append = async |client: usize| {
                let path = "/log".into();
                let first = client as u32;
                let lengths = vec![256];
                let storage = storage();
                let append =
                    Operation::Append { path, first, lengths, storage, at_once: false, alone: false };
                let outcome = perform(&cluster.clients[client], &append).await;
                assert!(
                    matches!(&outcome, Outcome::Appended(offsets) if offsets[0].is_some()),
                    "seed {seed}: {outcome:?}"
                );
            };
            append(0).await;
            let grant = cluster.last_grant().expect("it has a chunk");
            let replaced = grant.addresses.last().expect("it has replicas").0.to_string();
            world.kill_and_wipe(&replaced, 0);
            // A new chunkserver now has that address, while the grant still names the old one.
            world.restart(&replaced);
            fixture.sleep_ms(3_000).await;
            append(1).await;
        });
    }
}

#[test]
fn log_that_was_opened_while_a_server_was_down_is_reported_and_regains_its_replicas() {
    let mut shape = three_servers();
    shape.chunkserver.tail_idle_ms = 24 * 3_600_000;
    run_scenario_on(56, shape, true, async move |fixture| {
        let stopped_server = fixture.status().await.servers[0].address.0.to_string();
        fixture.world.kill(&stopped_server);
        fixture.sleep_ms(2 * fixture.cluster.shape.master.dead_after_ms).await;
        let handle = fixture.open_log().await;
        append(&fixture, handle, 0, None).await.expect("two replicas are a quorum");
        fixture.close(handle).await;
        let status = fixture.status().await;
        assert_eq!((status.open_chunks, status.under_replicated), (1, 1));
        fixture.world.restart(&stopped_server);
        fixture.until_converged().await;
    });
}

#[test]
fn log_that_lost_a_replica_while_the_master_was_down_is_sealed() {
    let mut shape = three_servers();
    shape.chunkserver.tail_idle_ms = 24 * 3_600_000;
    run_scenario_on(57, shape, true, async move |fixture| {
        let handle = fixture.open_log().await;
        append(&fixture, handle, 0, None).await.expect("a record");
        fixture.close(handle).await;
        let grant = fixture.cluster.last_grant().expect("the log has a chunk");
        fixture.world.kill(MASTER);
        fixture.world.reset_connections(&grant.addresses[1].0, &grant.addresses[2].0);
        fixture.sleep_ms(100).await;
        fixture.world.restart(MASTER);
        fixture.until_converged().await;
    });
}
