//! Degraded reads of erasure-coded files, by ordinary users of a secure cluster and by root.

use cairn_core::message::ExtentPlan;
use scenarios::cluster::user::AsUser;
use scenarios::workload::perform::Caller;

use super::*;

/// The default, so that waiting for it cannot be mistaken for a hedged read.
const READ_TIMEOUT_MS: u64 = 5_000;
/// No read in these tests may take longer.
const MAX_READ_TIME: Span = Span::from_ms(1_000);

/// A secure cluster in one rack. A read sends many requests at once, and the master does not notice a hung
/// chunkserver.
fn secure_shape(servers: usize, private: bool) -> Shape {
    let mut shape = Shape { members: Some(MembersShape { private, requires_encryption: false }), ..shape() };
    shape.servers = vec![ServerShape::new(0, 1); servers];
    shape.master.cold_least_bytes = 4_096;
    shape.master.dead_after_ms = 600_000;
    shape.master.repair_delay_ms = 600_000;
    shape.chunkserver.scrub_bytes_per_second = 0;
    shape.chunkserver.copy_timeout_ms = 10_000;
    // Only synced chunk files can be corrupted.
    shape.chunkserver.small_write_bytes = 0;
    shape.client.read_bytes = 2_048;
    shape.client.parallel_reads = 32;
    shape.client.read_timeout_ms = READ_TIMEOUT_MS;
    shape
}

/// Stores `/f` as one stripe whose last data shard is short. Returns its content and the holders of the
/// shards, in the order of the code.
async fn store_stripe(fixture: &Fixture, data_shards: u64) -> (Content, Vec<String>) {
    let file = content(1, data_shards * CHUNK - 5_000);
    fixture.put("/f", file).await;
    fixture
        .request(MasterRequest::SetClass { path: "/f".into(), class: Some(StorageClass::Cold), replicas: 3 })
        .await;
    for _ in 0..300 {
        fixture.sleep_ms(100).await;
        let Some(stripe) = first_extent(fixture).await.group else { continue };
        if stripe.members.iter().all(|shard| shard.replicas.len() == 1) {
            assert_eq!(u64::from(stripe.code.data), data_shards);
            return (
                file,
                stripe.members.iter().map(|shard| shard.replicas[0].address.0.to_string()).collect(),
            );
        }
    }
    panic!("/f is not encoded: {:?}", fixture.status().await.cold);
}

async fn first_extent(fixture: &Fixture) -> ExtentPlan {
    match fixture.request(MasterRequest::Locate { path: "/f".into(), offset: 0, length: 1 }).await {
        MasterReply::Located(mut plan) => plan.extents.remove(0),
        other => panic!("{other:?}"),
    }
}

/// Reads `/f`, and returns the outcome and how long that took.
async fn timed_get(fixture: &Fixture, reader: &impl Caller) -> (Outcome, Span) {
    let started = fixture.world.now();
    let outcome = perform(reader, &Operation::Get { path: "/f".into() }).await;
    (outcome, fixture.world.now().since(started))
}

async fn expect_fast_read(fixture: &Fixture, reader: &impl Caller, file: Content, description: &str) {
    let (outcome, elapsed) = timed_get(fixture, reader).await;
    assert!(matches!(outcome, Outcome::Read { crc, .. } if crc == file.crc()), "{description}: {outcome:?}");
    assert!(elapsed < MAX_READ_TIME, "{description}: {} ms", elapsed.as_ms());
}

fn is_decode(message: &Message) -> bool {
    matches!(message, Message::Read(ReadMessage::Decode { .. }))
}

#[derive(Clone, Copy, Debug)]
enum Failure {
    Dead,
    Hung,
    /// For clients and other chunkservers, but not for the master.
    Unreachable,
    Corrupt,
}

fn inject(fixture: &Fixture, failure: Failure, server: &str) {
    match failure {
        Failure::Dead => fixture.world.kill(server),
        Failure::Hung => fixture.world.pause(server),
        Failure::Unreachable => {
            fixture.world.partition(&[server], &fixture.all_but(|node| node == server || node == MASTER));
        }
        Failure::Corrupt => {
            for (volume, path, ..) in fixture.cluster.chunk_files(server) {
                assert!(fixture.world.flip_bit(server, volume, &path, 8));
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn users_and_root_read_at_once_while_m_shards_are_unavailable() {
    let failures = [Failure::Dead, Failure::Hung, Failure::Unreachable, Failure::Corrupt];
    for (seed, (servers, data_shards)) in (0..24).zip([(5, 2), (7, 4), (10, 6)].into_iter().cycle()) {
        run_scenario_on(seed, secure_shape(servers, seed % 5 < 2), false, async move |fixture| {
            let (file, mut holders) = store_stripe(&fixture, data_shards).await;
            // One data shard and any others, which fail in the same way in half of the runs.
            holders.swap(0, seed as usize % data_shards as usize);
            fixture.world.rng("victims").shuffle(&mut holders[1..]);
            for (number, server) in (0..).zip(&holders[..holders.len() - data_shards as usize]) {
                inject(&fixture, failures[(seed + number * (seed / 12)) as usize % 4], server);
            }
            let decodes = fixture.count(is_decode);
            let clients = &fixture.cluster.clients;
            let root = fixture.clone();
            let root = fixture.world.spawn(async move {
                expect_fast_read(&root, &root.cluster.clients[0], file, &format!("root, seed {seed}")).await;
            });
            expect_fast_read(&fixture, &AsUser(&clients[1]), file, &format!("user, seed {seed}")).await;
            root.await.unwrap();
            assert!(decodes() > 0, "seed {seed}");
        });
    }
}

#[test]
fn holder_that_hangs_in_the_middle_of_a_read_delays_it_briefly() {
    for seed in 0..4 {
        run_scenario_on(seed, secure_shape(5, false), false, async move |fixture| {
            let (file, holders) = store_stripe(&fixture, 2).await;
            // Its replies trickle in, so that it has answered after most requests were sent.
            fixture.world.set_slowness(&holders[0], Span(200_000));
            let replies =
                fixture.count(|message| matches!(message, Message::Read(ReadMessage::Reply { .. })));
            let world = fixture.world.clone();
            fixture.world.spawn(async move {
                while replies() < 2 {
                    world.sleep_exactly(Span(100_000)).await;
                }
                world.pause(&holders[0]);
            });
            let decodes = fixture.count(is_decode);
            expect_fast_read(&fixture, &AsUser(&fixture.cluster.clients[1]), file, "user").await;
            assert!(decodes() > 8, "seed {seed}: {}", decodes());
        });
    }
}

#[test]
fn user_reads_at_once_from_a_restarted_master_that_still_waits_for_a_dead_chunkserver() {
    run_scenario_on(1, secure_shape(7, true), false, async move |fixture| {
        let (file, holders) = store_stripe(&fixture, 4).await;
        fixture.world.kill(&holders[0]);
        fixture.world.kill_and_restart(MASTER);
        expect_fast_read(&fixture, &AsUser(&fixture.cluster.clients[1]), file, "user").await;
    });
}

#[test]
fn read_that_cannot_succeed_fails_after_the_operation_timeout() {
    for (seed, failure) in (0..).zip([Failure::Dead, Failure::Hung, Failure::Corrupt]) {
        let mut shape = secure_shape(7, false);
        shape.client.operation_deadline_ms = 3_000;
        run_scenario_on(seed, shape, false, async move |fixture| {
            let (_, holders) = store_stripe(&fixture, 4).await;
            holders[..3].iter().for_each(|server| inject(&fixture, failure, server));
            let clients = &fixture.cluster.clients;
            let reads =
                [timed_get(&fixture, &AsUser(&clients[1])).await, timed_get(&fixture, &clients[0]).await];
            for (outcome, elapsed) in reads {
                assert!(matches!(outcome, Outcome::Failed(_)), "{failure:?}: {outcome:?}");
                assert!((3_000..4_000).contains(&elapsed.as_ms()), "{failure:?}: {} ms", elapsed.as_ms());
            }
        });
    }
}

#[test]
fn replicated_read_survives_two_hung_replicas_and_times_out_with_three() {
    let mut shape = secure_shape(3, false);
    shape.client.operation_deadline_ms = 3_000;
    run_scenario_on(1, shape, false, async move |fixture| {
        let file = content(1, CHUNK);
        fixture.put_and_converge("/f", file).await;
        ["cs0", "cs1"].iter().for_each(|server| fixture.world.pause(server));
        expect_fast_read(&fixture, &fixture.cluster.clients[0], file, "two hung").await;
        fixture.world.pause("cs2");
        let (outcome, elapsed) = timed_get(&fixture, &fixture.cluster.clients[1]).await;
        assert!(
            matches!(outcome, Outcome::Failed(_)) && elapsed.as_ms() < 4_000,
            "{outcome:?} after {elapsed:?}"
        );
    });
}

#[test]
fn stale_reader_decodes_while_there_is_no_leader() {
    for (seed, failure) in (0..).zip([Failure::Dead, Failure::Hung]) {
        // Simulated clients have no certificates, and followers sign only where those are required.
        // `cli::commands::degraded` covers that.
        let shape = Shape { masters: 3, members: None, ..secure_shape(7, false) };
        run_scenario_on(seed, shape, false, async move |fixture| {
            let (file, holders) = store_stripe(&fixture, 4).await;
            fixture.sleep_ms(2_500).await;
            let masters = fixture.cluster.masters();
            masters[..2].iter().for_each(|name| fixture.world.kill(name));
            holders[..2].iter().for_each(|server| inject(&fixture, failure, server));
            fixture.sleep_ms(20_000).await;
            let config = ClientConfig { stale_ms: 3_000, ..fixture.cluster.shape.client.clone() };
            let reader = fixture.world.start_client("stale", config, root(), &masters);
            // The first request spends some time looking for a leader.
            master(&reader, MasterRequest::Stat { path: "/f".into() }).await.expect("a stale response");
            expect_fast_read(&fixture, &reader, file, &format!("{failure:?}")).await;
        });
    }
}

#[test]
fn forged_decode_requests_are_rejected() {
    // The intruder remembers only the latest requests, so the read must consist of few.
    let mut shape = secure_shape(7, false);
    shape.client.read_bytes = 32_768;
    run_scenario_on(1, shape, false, async move |fixture| {
        let (file, holders) = store_stripe(&fixture, 4).await;
        inject(&fixture, Failure::Unreachable, &holders[3]);
        expect_fast_read(&fixture, &AsUser(&fixture.cluster.clients[1]), file, "user").await;
        let forged = Arc::new(AtomicU32::new(0));
        let forged_handle = forged.clone();
        fixture.world.observe_arrivals(move |_, _, _, message| {
            forged_handle.fetch_add(is_decode(message).into(), Ordering::Relaxed);
        });
        for server in &holders {
            fixture.world.intrude(server);
        }
        // The token checker reports any request that is served.
        fixture.sleep_ms(2_000).await;
        assert!(forged.load(Ordering::Relaxed) >= 5, "{forged:?}");
    });
}
