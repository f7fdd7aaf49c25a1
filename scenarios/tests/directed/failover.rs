//! Directed tests in which nodes fail while files are written and read.

use super::*;

/// Returns the number of chunk files on all other servers.
fn files_on_other_servers(stage: &Stage, server: &str) -> usize {
    let others = stage.cluster.server_names().into_iter().filter(|other| other != server);
    others.map(|other| stage.cluster.chunk_files(&other).len()).sum()
}

/// Fails a replica's server after `written` bytes of a file, and writes the rest without it.
fn write_through_replica_failure(
    seed: u64,
    member: Target,
    goes: fn(&World, &str),
    written: u64,
    length: u64,
) {
    run_scenario(seed, async move |stage| {
        let file = content(1, length);
        let handle = stage.create("/f").await;
        stage.write(handle, file, 0, written).await;
        let member = stage.cluster.resolve(&member);
        goes(&stage.world, &member);
        stage.write(handle, file, written, length).await;
        stage.close(handle).await;
        stage.expect("/f", file).await;
        stage.world.restart(&member);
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
    run_scenario(13, async move |stage| {
        let file = content(1, 3 * CHUNK);
        let handle = stage.create("/f").await;
        stage.write(handle, file, 0, 20_000).await;
        let primary = stage.cluster.resolve(&Target::Primary);
        let others = stage.all_but(|node| node == primary || node.starts_with("client"));
        stage.world.partition(&[primary.as_str()], &others);
        stage.write(handle, file, 20_000, 3 * CHUNK).await;
        stage.close(handle).await;
        stage.world.heal_all();
        stage.expect("/f", file).await;
    });
}

#[test]
fn a_dead_server_is_replaced_by_copies_elsewhere() {
    run_scenario(14, async move |stage| {
        for i in 0..6 {
            stage.put(&format!("/f{i}"), content(i, 2 * CHUNK)).await;
        }
        stage.until_converged().await;
        let (gone, ..) = stage.some_replica();
        stage.world.kill_and_wipe(&gone, 0);
        let at_goal =
            |m: &Master| m.catalog().chunks_after(None).all(|(id, c)| m.good_replicas(id) >= c.goal);
        let is_replaced = || {
            stage.cluster.master(at_goal) == Some(true)
                && !stage.world.is_up(&gone)
                && files_on_other_servers(&stage, &gone) >= 36
        };
        stage.until("all chunks have three replicas on the other servers", is_replaced).await;
        for i in 0..6 {
            stage.expect(&format!("/f{i}"), content(i, 2 * CHUNK)).await;
        }
        stage.world.restart(&gone);
    });
}

#[test]
fn replicas_that_come_back_late_are_dropped_again() {
    run_scenario(15, async move |stage| {
        stage.put_and_converge("/f", content(1, 3 * CHUNK)).await;
        let (late, ..) = stage.some_replica();
        stage.world.kill(&late);
        stage.until("its chunks are copied elsewhere", || files_on_other_servers(&stage, &late) >= 9).await;
        stage.world.restart(&late);
        // The convergence check at the end requires exactly the replication target for every chunk.
        stage.pass(3_000).await;
        stage.expect("/f", content(1, 3 * CHUNK)).await;
    });
}

#[test]
fn reader_switches_replica_when_its_server_freezes() {
    run_scenario(16, async move |stage| {
        stage.put("/f", content(1, 4 * CHUNK)).await;
        let (frozen, ..) = stage.some_replica();
        stage.world.pause(&frozen);
        stage.expect("/f", content(1, 4 * CHUNK)).await;
        stage.world.resume(&frozen);
    });
}

#[test]
fn writer_that_times_out_with_two_chunks_in_flight_fails_on_close() {
    let mut patient = shape();
    patient.client.append_timeout_ms = 2_000;
    patient.client.operation_deadline_ms = 2_000;
    run_scenario_on(17, patient, true, async move |stage| {
        let file = content(1, 2 * CHUNK);
        let handle = stage.create("/f").await;
        stage.write(handle, file, 0, CHUNK - 9_000).await;
        let others = stage.all_but(|node| node.starts_with("client"));
        stage.pass(100).await;
        for server in &others {
            let slow = Link { latency_us: 3_000_000, ..Default::default() };
            stage.world.set_link(server, "client0", slow);
        }
        stage.write(handle, file, CHUNK - 9_000, CHUNK + 9_000).await;
        stage.pass(20_000).await;
        stage.world.heal_all();
        let closed = stage.cluster.clients[0].call(ClientRequest::Close { handle }).await;
        assert!(closed.is_err(), "{closed:?}");
        let missing = stage.get("/f").await;
        assert!(matches!(missing, Outcome::Refused(_)), "{missing:?}");
    });
}
