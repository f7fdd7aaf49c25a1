//! The scrubber's schedule, and the verifications that the master orders.

use super::*;

/// Returns a server whose scrubber may read once a second.
fn scrubbing() -> Server {
    Server::with(|config| config.scrub_bytes_per_second = 512 * 1024)
}

/// Returns the time of the scrubber's first read, which is random.
fn start_of_scrubbing(s: &Server) -> u64 {
    let mut branch = s.clone();
    branch.run_until(5_000);
    let (start, _) = branch.take(&["read"]).remove(0);
    assert!(start >= 1_000);
    start
}

fn timed(start: u64, events: &[(u64, &str)]) -> String {
    events.iter().map(|(ms, event)| format!("{} {event}", start + ms)).collect::<Vec<_>>().join("; ")
}

#[test]
fn scrubber_reads_replicas_at_its_rate_and_pauses_between_passes() {
    let mut s = scrubbing();
    s.store(5, &pattern(BLOCK + 10));
    s.write_alone(6, Durability::Sync, b"open");
    s.store(7, b"");
    s.store(8, b"older");
    s.copy(sealed(8, b"newer"), &["a"]);
    let start = start_of_scrubbing(&s);
    s.run_until(start + 14_001);
    let expected = [
        (0, "read scrub-position"),
        (0, "read meta5"),
        (0, "read data5 0..65536"),
        (1_000, "read data5 65536..65546"),
        (2_000, "read data6 0..4"),
        (3_000, "read meta7"),
        (3_000, "read data7 0..0"),
        (14_001, "read meta5"),
        (14_001, "read data5 0..65536"),
    ];
    s.expect_timed(&["read", "replica", "Alarm"], &[&timed(start, &expected)]);
    assert_eq!(s.machine.scrubs.bytes(), 2 * BLOCK as u64 + 14);
    assert!(s.machine.scrubbed().eq([ChunkId(5)]));
}

#[test]
fn pass_ends_although_new_chunks_arrive_faster_than_it_reads() {
    let mut s = scrubbing();
    s.store(5, b"bytes");
    let start = start_of_scrubbing(&s);
    for second in 0..11 {
        s.run_until(start + second * 1_000);
        s.store(6 + 2 * second, b"bytes");
        s.store(7 + 2 * second, b"bytes");
    }
    s.run_until(start + 11_000);
    s.expect_timed(&["read meta"], &[&timed(start, &[(11_000, "read meta5")])]);
}

#[test]
fn heartbeats_show_a_scrubber_that_hangs_and_omit_one_that_is_disabled() {
    let steps_at = |s: &mut Server, ms| {
        s.run_until(ms);
        let last = s.to_master.iter().rev().find_map(|message| match message {
            FromServer::Heartbeat { scrubs, .. } => Some(scrubs.iter().map(|scrub| scrub.steps).collect()),
            _ => None,
        });
        last.unwrap_or_else(|| Vec::from([u64::MAX]))
    };
    let mut s = scrubbing();
    s.store(5, b"bytes");
    s.hold("read data5");
    assert_eq!(steps_at(&mut s, 20_000), [0]);
    s.release();
    assert_eq!(steps_at(&mut s, 25_000), [2], "one read, and the end of the pass");
    assert_eq!(steps_at(&mut Server::with(|config| config.scrub_bytes_per_second = 0), 5_000), [0; 0]);
}

#[test]
fn large_read_delays_the_next_one_in_proportion() {
    let mut s = Server::with_setup(|setup| {
        setup.config.scrub_bytes_per_second = 512 * 1024;
        setup.config.copy_read_bytes = 768 * 1024;
    });
    s.store(5, &pattern(768 * 1024 + 1));
    let start = start_of_scrubbing(&s);
    s.run_until(start + 2_000);
    s.expect_timed(
        &["read data"],
        &[&timed(start, &[(0, "read data5 0..786432"), (1_500, "read data5 786432..786433")])],
    );
}

#[test]
fn each_volume_scrubs_only_its_own_replicas_and_only_while_it_is_in_service() {
    let mut s =
        Server::with_setup(|setup| (setup.volumes, setup.config.scrub_bytes_per_second) = (2, 512 * 1024));
    s.store(5, b"bytes");
    s.copy_to(1, sealed(6, b"bytes"), false);
    s.serve(b"bytes");
    s.fail_volume(0);
    s.clear();
    s.run_until(11_000);
    s.expect_only(&["read"], &["read 1:scrub-position; read 1:meta6; read 1:data6 0..5"]);
}

#[test]
fn ordered_verification_is_not_throttled_and_always_reports() {
    let mut s = scrubbing();
    s.store(5, &pattern(BLOCK + 10));
    s.verify(5, V2);
    s.expect(&["read meta5; read data5 0..65536; read data5 65536..65546; replica 5 Sealed v2"]);
    s.verify(5, V1);
    s.verify(9, V2);
    s.expect(&["replica 5 Sealed v2; replica 9 Gone v2"]);
    let grant = s.write_alone(6, Durability::Sync, b"bytes");
    s.verify(6, V1);
    s.expect(&["replica 6 Open v1"]);
    s.order(fence(&grant, 0, 0));
    s.clear();
    s.verify(6, V1);
    s.expect(&["read data6 0..5; replica 6 Fenced v1"]);
    s.fail_volume(0);
    s.clear();
    s.verify(5, V2);
    s.expect(&["replica 5 Damaged v2"]);
    assert_eq!(s.table_size("checks"), 0);
}

#[test]
fn verification_joins_a_running_scrub_and_the_scrubber_skips_a_running_verification() {
    let mut s = scrubbing();
    s.store(5, &pattern(2 * BLOCK));
    s.store(6, b"bytes");
    let start = start_of_scrubbing(&s);
    let mut other = s.clone();
    s.hold("read data5");
    s.run_until(start);
    s.clear();
    s.verify(5, V2);
    s.release();
    s.expect(&["read data5 65536..131072; replica 5 Sealed v2"]);

    other.hold("read data5");
    other.verify(5, V2);
    other.clear();
    other.run_until(start + 1);
    other.expect_timed(
        &["read meta", "read data"],
        &[&timed(start, &[(1, "read meta6"), (1, "read data6 0..5")])],
    );
}

#[test]
fn verification_of_replaced_files_is_inconclusive() {
    for step in ["read meta5", "read data5"] {
        let mut s = Server::new();
        s.store(5, b"older");
        s.hold(step);
        s.verify(5, V2);
        s.copy(sealed(5, b"newer bytes"), &["a"]);
        s.serve(b"newer bytes");
        s.clear();
        s.release();
        s.expect(&["replica 5 Sealed v2"]);
        assert_eq!((s.table_size("checks"), s.machine.damage_found()), (0, 0));
    }
}

#[test]
fn scrubber_leaves_a_replica_that_was_dropped_between_two_reads() {
    let mut s = scrubbing();
    s.store(5, &pattern(2 * BLOCK));
    let start = start_of_scrubbing(&s);
    s.run_until(start);
    s.drop_replica(5, V2, DropReason::Excess);
    s.clear();
    s.run_until(start + 1_000);
    s.expect_only(&["read", "replica"], &[]);
    assert_eq!((s.table_size("checks"), s.machine.scrubbed().count()), (0, 0));
}

#[test]
fn verdict_changes_nothing_while_a_job_holds_the_chunk() {
    let mut s = Server::new();
    s.store(5, b"older");
    s.store(6, b"older");
    s.fail_next("read data6", io_error());
    s.verify(6, V2);
    [5, 6].into_iter().for_each(|chunk| s.copy(sealed(chunk, b"newer"), &["a"]));
    s.clear();
    s.fail_next("read data5", io_error());
    s.verify(5, V2);
    s.verify(6, V2);
    s.expect_only(&["replica", "log"], &["replica 5 Sealed v2; replica 6 Damaged v2"]);
}

#[test]
fn reinstated_replica_is_reported_once() {
    for is_ordered in [false, true] {
        let mut s = scrubbing();
        s.store(5, b"bytes");
        s.fail_next("read meta5", io_error());
        s.verify(5, V2);
        s.clear();
        if is_ordered {
            s.verify(5, V2);
        }
        s.run_until(5_000);
        s.expect_only(&["replica", "log Forget"], &["log Forget; replica 5 Sealed v2"]);
    }
}

#[test]
fn replica_that_failed_its_flush_is_queued_for_another_once_it_verifies() {
    let mut s = Server::new();
    s.write_alone(5, Durability::Async, b"bytes");
    s.seal(5, b"bytes");
    s.fail_next("sync data5", io_error());
    s.run_until(6_000);
    s.clear();
    s.verify(5, V2);
    s.run_until(20_000);
    let expected = "6000 replica 5 Damaged v2; 11000 write data5 0..5; 11000 replica 5 Sealed v2";
    s.expect_timed(&["replica", "write"], &[expected]);
}

#[test]
fn the_scrubber_finds_a_flipped_bit() {
    let bytes = pattern(200_000);
    let (mut world, _) = World::with_written(&bytes);
    world.write(6, &bytes);
    world.seal(&[0], 5, &bytes);
    world.seal(&[0], 6, &bytes);
    world.flip(0, "chunks/06/", 199_999);
    world.pass(20_000);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed));
    assert_eq!(world.state(0, 6), Some(ReplicaState::Damaged));
    assert_eq!(world.nodes[0].alarms.len(), 1);
}

#[test]
fn an_ordered_check_reports_the_outcome() {
    let mut world = World::with_sealed(b"sound");
    world.to_master.clear();
    world.deliver_order(0, ToServer::Verify { chunk: ChunkId(5), version: V2 });
    let is_reported = world.to_master.iter().any(|(_, m)| {
        matches!(m, FromServer::ReplicaChanged(r) if r.chunk == ChunkId(5) && r.state == ReplicaState::Sealed)
    });
    assert!(is_reported);
}

/// The master orders a verification of the chunk that is being scrubbed, and then another chunk is corrupted.
#[test]
fn scrubber_continues_after_a_verify_order_for_its_current_chunk() {
    let mut world = World::new();
    for chunk in [5, 6] {
        world.store(&[0], chunk, b"sound");
    }
    world.nodes[0].delayed_ops = &["Read { path: DiskPath { volume: 0, name: \"chunks/05/"];
    world.pass(30_000);
    assert!(world.has_delayed_results(0), "the scrubber reads");
    world.deliver_order(0, ToServer::Verify { chunk: ChunkId(5), version: V2 });
    world.nodes[0].delayed_ops = &[];
    world.complete_all_delayed(0);
    world.flip(0, "chunks/06/", 0);
    world.pass(30_000);
    assert_eq!(world.state(0, 6), Some(ReplicaState::Damaged));
}

#[test]
fn scrubber_reinstates_a_sealed_replica_after_a_transient_read_error() {
    let mut world = World::with_sealed(b"sound");
    world.nodes[0].disk.failing = Some((reads_of_5(0), io_error()));
    assert!(world.read(0, 5, V2, 0..5).is_err());
    assert_eq!(world.state(0, 5), Some(ReplicaState::Damaged));
    world.nodes[0].disk.failing = None;
    world.to_master.clear();
    world.pass(30_000);
    assert_eq!(world.read(0, 5, V2, 0..5).unwrap().bytes, &b"sound"[..]);
    let is_reported = world
        .master_messages(0)
        .any(|m| matches!(m, FromServer::ReplicaChanged(r) if r.state == ReplicaState::Sealed));
    assert!(is_reported, "the master learns that the replica is intact");
    world.restart(0, true);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed));
}

#[test]
fn scrubber_does_not_reinstate_a_replica_on_a_failed_volume() {
    let mut world = World::with_sealed(b"sound");
    world.nodes[0].delayed_ops = &["Read { path: DiskPath { volume: 0, name: \"chunks/05/"];
    // Less than the disk timeout, so that the volume still takes the write.
    world.pass(19_000);
    world.nodes[0].disk.failing = Some(("journal-", io_error()));
    world.write(6, b"fails");
    assert_eq!(world.state(0, 5), Some(ReplicaState::Damaged));
    world.nodes[0].disk.failing = None;
    world.nodes[0].delayed_ops = &[];
    world.complete_delayed(0);
    world.pass(30_000);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Damaged));
}

#[test]
fn scrubber_finds_a_corrupt_sidecar_although_its_checksums_are_cached() {
    let mut world = World::with_sealed(b"sound");
    world.flip(0, ".meta", 30);
    assert!(world.read(0, 5, V2, 0..5).is_ok());
    world.pass(20_000);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Damaged));
}
