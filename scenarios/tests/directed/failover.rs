//! Directed tests in which nodes fail while files are written and read.

use super::*;

/// Returns the number of chunk files on all other servers.
fn files_on_other_servers(fixture: &Fixture, server: &str) -> usize {
    let others = fixture.cluster.server_names().into_iter().filter(|other| other != server);
    others.map(|other| fixture.cluster.chunk_files(&other).len()).sum()
}

/// Fails a replica's server after `written` bytes of a file, and writes the rest without it.
fn write_through_replica_failure(
    seed: u64,
    member: Target,
    fail: fn(&World, &str),
    written: u64,
    length: u64,
) {
    run_scenario(seed, async move |fixture| {
        let file = content(1, length);
        let handle = fixture.create("/f").await;
        fixture.write(handle, file, 0, written).await;
        let member = fixture.cluster.resolve(&member);
        fail(&fixture.world, &member);
        fixture.write(handle, file, written, length).await;
        fixture.close(handle).await;
        fixture.expect("/f", file).await;
        fixture.world.restart(&member);
    });
}

#[test]
fn the_primary_dies_in_the_middle_of_a_stream_and_no_byte_is_lost_or_doubled() {
    write_through_replica_failure(11, Target::Primary, World::kill, 2 * CHUNK + 5000, 5 * CHUNK + 1234);
}

#[test]
fn write_survives_power_loss_of_the_last_replica() {
    write_through_replica_failure(12, Target::Member(2), World::power_cut, CHUNK + 100, 4 * CHUNK);
}

#[test]
fn a_cut_off_primary_never_acknowledges_what_the_others_do_not_have() {
    run_scenario(13, async move |fixture| {
        let file = content(1, 3 * CHUNK);
        let handle = fixture.create("/f").await;
        fixture.write(handle, file, 0, 20_000).await;
        let primary = fixture.cluster.resolve(&Target::Primary);
        let others = fixture.all_but(|node| node == primary || node.starts_with("client"));
        fixture.world.partition(&[primary.as_str()], &others);
        fixture.write(handle, file, 20_000, 3 * CHUNK).await;
        fixture.close(handle).await;
        fixture.world.heal_all();
        fixture.expect("/f", file).await;
    });
}

#[test]
fn a_dead_server_is_replaced_by_copies_elsewhere() {
    run_scenario(14, async move |fixture| {
        for i in 0..6 {
            fixture.put(&format!("/f{i}"), content(i, 2 * CHUNK)).await;
        }
        fixture.until_converged().await;
        let (lost, ..) = fixture.some_replica();
        fixture.world.kill_and_wipe(&lost, 0);
        let is_at_target = |master: &Master| {
            master.catalog().chunks_after(None).all(|(id, chunk)| master.good_replicas(id) >= chunk.goal)
        };
        let is_replaced = || {
            fixture.cluster.master(is_at_target) == Some(true)
                && !fixture.world.is_up(&lost)
                && files_on_other_servers(&fixture, &lost) >= 36
        };
        fixture.until("all chunks have three replicas on the other servers", is_replaced).await;
        for i in 0..6 {
            fixture.expect(&format!("/f{i}"), content(i, 2 * CHUNK)).await;
        }
        fixture.world.restart(&lost);
    });
}

#[test]
fn replicas_that_come_back_late_are_dropped_again() {
    run_scenario(15, async move |fixture| {
        fixture.put_and_converge("/f", content(1, 3 * CHUNK)).await;
        let (late, ..) = fixture.some_replica();
        fixture.world.kill(&late);
        fixture
            .until("its chunks are copied elsewhere", || files_on_other_servers(&fixture, &late) >= 9)
            .await;
        fixture.world.restart(&late);
        // The convergence check at the end requires exactly the replication target for every chunk.
        fixture.sleep_ms(3_000).await;
        fixture.expect("/f", content(1, 3 * CHUNK)).await;
    });
}

#[test]
fn reader_switches_replica_when_its_server_freezes() {
    run_scenario(16, async move |fixture| {
        fixture.put("/f", content(1, 4 * CHUNK)).await;
        let (frozen, ..) = fixture.some_replica();
        fixture.world.pause(&frozen);
        fixture.expect("/f", content(1, 4 * CHUNK)).await;
        fixture.world.resume(&frozen);
    });
}

#[test]
fn writer_that_times_out_with_two_chunks_in_flight_fails_on_close() {
    let mut impatient = shape();
    impatient.client.append_timeout_ms = 2_000;
    impatient.client.operation_deadline_ms = 2_000;
    run_scenario_on(17, impatient, true, async move |fixture| {
        let file = content(1, 2 * CHUNK);
        let handle = fixture.create("/f").await;
        fixture.write(handle, file, 0, CHUNK - 9_000).await;
        let others = fixture.all_but(|node| node.starts_with("client"));
        fixture.sleep_ms(100).await;
        for server in &others {
            let slow = Link { latency_us: 3_000_000, ..Default::default() };
            fixture.world.set_link(server, "client0", slow);
        }
        fixture.write(handle, file, CHUNK - 9_000, CHUNK + 9_000).await;
        fixture.sleep_ms(20_000).await;
        fixture.world.heal_all();
        let closed = fixture.cluster.clients[0].call(ClientRequest::Close { handle }).await;
        assert!(closed.is_err(), "{closed:?}");
        let missing = fixture.get("/f").await;
        assert!(matches!(missing, Outcome::Refused(_)), "{missing:?}");
    });
}
