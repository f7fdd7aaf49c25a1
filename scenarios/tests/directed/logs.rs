//! Directed tests for append logs: slow disks, offset mismatches, copies, and readers that follow a file.

use super::*;

/// Returns a cluster that seals a file's tail soon after the last record.
fn growing() -> Shape {
    let mut shape = shape();
    shape.chunkserver.tail_idle_ms = 300;
    shape
}

async fn append(stage: &Stage, handle: HandleId, number: u32, expected: Option<u64>) -> Answer<u64> {
    let record = content(number, 256).bytes(0, 256);
    match stage.cluster.clients[0].call(ClientRequest::Append { handle, record, expected }).await? {
        ClientResponse::Appended { offset } => Ok(offset),
        other => panic!("{other:?}"),
    }
}

/// Returns the 95th percentile latency of sequential appends. It ignores the outliers, because with only two
/// fast disks left a latency spike of either is visible, which a third would hide.
async fn p95_append_latency(stage: &Stage, handle: HandleId) -> Span {
    let mut times = Vec::new();
    for number in 0..300 {
        let begun = stage.world.now();
        append(stage, handle, number, None).await.expect("a record");
        times.push(stage.world.now().since(begun));
    }
    times.sort_unstable();
    times[times.len() * 95 / 100]
}

#[test]
fn one_very_slow_disk_of_three_does_not_delay_appends() {
    let mut three = growing();
    three.servers.truncate(3);
    run_scenario_on(51, three, true, async move |stage| {
        let handle = stage.open_log().await;
        let healthy = p95_append_latency(&stage, handle).await;
        for server in stage.cluster.server_names() {
            stage.world.set_disk_faults(&server, 0, DiskFaults { slow_factor: 100, ..Default::default() });
            let lagging = p95_append_latency(&stage, handle).await;
            assert!(lagging.0 <= 2 * healthy.0, "{server}: {lagging:?}, all healthy: {healthy:?}");
            stage.world.clear_disk_faults();
            stage.pass(2_000).await;
        }
        stage.close(handle).await;
    });
}

#[test]
fn a_record_for_another_place_is_refused_with_the_length() {
    run_scenario_on(52, growing(), true, async move |stage| {
        let handle = stage.open_log().await;
        assert_eq!(append(&stage, handle, 1, Some(0)).await, Ok(0));
        let refused = append(&stage, handle, 2, Some(100)).await;
        assert!(matches!(refused, Err(ClientError::LengthDiffers { length: 256, .. })), "{refused:?}");
        assert_eq!(append(&stage, handle, 2, Some(256)).await, Ok(256));
        stage.close(handle).await;
    });
}

#[test]
fn a_copy_has_all_that_was_acknowledged_before() {
    run_scenario_on(53, growing(), true, async move |stage| {
        let handle = stage.open_log().await;
        for number in 0..3 {
            append(&stage, handle, number, None).await.expect("a record");
        }
        let (sources, to) = (vec!["/log".into()], "/copy".into());
        let copy = MasterRequest::Concat { sources, to, replace: false, mode: 0o644 };
        let copied = stage.ask(copy).await;
        let MasterReply::Status(status) = copied else { panic!("{copied:?}") };
        assert_eq!(status.length, 3 * 256);
        assert_eq!(append(&stage, handle, 3, None).await, Ok(3 * 256), "the log accepts more appends");
        stage.close(handle).await;
    });
}

#[test]
fn follower_promptly_reads_appends_after_a_seal() {
    run_scenario_on(54, growing(), true, async move |stage| {
        let handle = stage.open_log().await;
        append(&stage, handle, 0, None).await.expect("a record");
        let client = &stage.cluster.clients[1];
        let opened = client.call(ClientRequest::Open { path: "/log".into() }).await;
        let Ok(ClientResponse::Opened { handle: reader, .. }) = opened else { panic!("{opened:?}") };
        for number in 1..4 {
            // With no writes in the meantime, the tail is sealed.
            let offset = 256 * u64::from(number);
            let follow = ClientRequest::Follow { handle: reader, offset, length: 4_096 };
            let mut next = pin!(client.call(follow));
            poll_fn(|cx| Poll::Ready(next.as_mut().poll(cx).is_pending())).await;
            stage.pass(3_000).await;
            append(&stage, handle, number, None).await.expect("a record");
            let begun = stage.world.now();
            next.await.expect("what was appended");
            assert!(stage.world.now().since(begun) < Span::from_ms(1_500), "record {number}");
        }
        client.call(ClientRequest::Release { handle: reader }).await.expect("it is open");
        stage.close(handle).await;
    });
}

#[test]
fn log_continues_after_losing_the_replica_with_unacknowledged_data() {
    run_scenario_on(55, growing(), true, async move |stage| {
        let handle = stage.open_log().await;
        append(&stage, handle, 0, None).await.expect("a record");
        let (world, cluster) = (&stage.world, &stage.cluster);
        let grant = cluster.last_grant().expect("the log has a chunk");
        let members: Vec<String> = grant.addresses.iter().map(|address| address.0.to_string()).collect();
        let [first, others @ ..] = &members[..] else { panic!("{members:?}") };
        others.iter().for_each(|other| world.kill(other));
        let mut unanswered = pin!(append(&stage, handle, 1, None));
        poll_fn(|cx| Poll::Ready(unanswered.as_mut().poll(cx).is_pending())).await;
        // The first replica votes for all that it has, and is then lost. The others return with less.
        stage.pass(1_500).await;
        world.kill_and_wipe(first, 0);
        stage.pass(1_500).await;
        others.iter().for_each(|other| world.restart(other));
        world.restart(first);
        let outcome = unanswered.await;
        assert!(matches!(outcome, Ok(256) | Err(ClientError::Timeout(_))), "{outcome:?}");
        let next = stage.open_log().await;
        append(&stage, next, 2, None).await.expect("the log accepts more appends");
        stage.close(next).await;
        let closed = cluster.clients[0].call(ClientRequest::Close { handle }).await;
        assert_eq!(closed.err(), outcome.err());
    });
}

#[test]
fn append_succeeds_in_a_secure_cluster_after_a_replica_is_replaced() {
    let mut closed = Shape { members: Some(MembersShape { private: false }), ..shape() };
    // Keep the file's tail from being sealed.
    closed.chunkserver.tail_idle_ms = 60_000;
    for seed in 80..83 {
        run_scenario_on(seed, closed.clone(), true, async move |stage| {
            let (world, cluster) = (&stage.world, &stage.cluster);
            let append = async |client: usize| {
                let path = "/log".into();
                let first = client as u32;
                let lengths = vec![256];
                let storage = storage();
                let append =
                    Operation::Append { path, first, lengths, storage, at_once: false, alone: false };
                let outcome = perform(&cluster.clients[client], &append).await;
                assert!(
                    matches!(&outcome, Outcome::Appended(all) if all[0].is_some()),
                    "seed {seed}: {outcome:?}"
                );
            };
            append(0).await;
            let grant = cluster.last_grant().expect("it has a chunk");
            let gone = grant.addresses.last().expect("it has replicas").0.to_string();
            world.kill_and_wipe(&gone, 0);
            // A new chunkserver now has that address, while the grant still names the old one.
            world.restart(&gone);
            stage.pass(3_000).await;
            append(1).await;
        });
    }
}

#[test]
fn log_that_was_opened_while_a_server_was_down_is_reported_and_regains_its_replicas() {
    let mut shape = three_servers();
    shape.chunkserver.tail_idle_ms = 24 * 3_600_000;
    run_scenario_on(56, shape, true, async move |stage| {
        let away = stage.status().await.servers[0].address.0.to_string();
        stage.world.kill(&away);
        stage.pass(2 * stage.cluster.shape.master.dead_after_ms).await;
        let handle = stage.open_log().await;
        append(&stage, handle, 0, None).await.expect("two replicas are a quorum");
        stage.close(handle).await;
        let status = stage.status().await;
        assert_eq!((status.open_chunks, status.under_replicated), (1, 1));
        stage.world.restart(&away);
        stage.until_converged().await;
    });
}

#[test]
fn log_that_lost_a_replica_while_the_master_was_down_is_sealed() {
    let mut shape = three_servers();
    shape.chunkserver.tail_idle_ms = 24 * 3_600_000;
    run_scenario_on(57, shape, true, async move |stage| {
        let handle = stage.open_log().await;
        append(&stage, handle, 0, None).await.expect("a record");
        stage.close(handle).await;
        let grant = stage.cluster.last_grant().expect("the log has a chunk");
        stage.world.kill(MASTER);
        stage.world.reset_connections(&grant.addresses[1].0, &grant.addresses[2].0);
        stage.pass(100).await;
        stage.world.restart(MASTER);
        stage.until_converged().await;
    });
}
