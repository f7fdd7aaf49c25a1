//! The scrubber's schedule, and the verifications that the master orders.

use super::*;

/// Returns a server whose scrubber may read once a second.
fn scrubbing() -> Server {
    Server::with(|setup| setup.config.scrub_bytes_per_second = 512 * 1024)
}

/// Returns the time of the scrubber's first read, which is random.
fn start_of_scrubbing(s: &Server) -> u64 {
    let mut copy = s.clone();
    copy.run_until(5_000);
    let (start, _) = copy.take(&["read"]).remove(0);
    assert!(start >= 1_000);
    start
}

fn timed(start: u64, events: &[(u64, &str)]) -> String {
    events.iter().map(|(ms, event)| format!("{} {event}", start + ms)).collect::<Vec<_>>().join("; ")
}

#[test]
fn scrubber_reads_sealed_replicas_at_its_rate_and_pauses_between_passes() {
    let mut s = scrubbing();
    s.store(5, &pattern(BLOCK + 10));
    s.open(6, Durability::Sync, b"open");
    s.store(7, b"");
    s.store(8, b"older");
    s.copy(sealed(8, b"newer"), &["a"]);
    let start = start_of_scrubbing(&s);
    s.run_until(start + 13_002);
    let expected = [
        (0, "read meta5"),
        (0, "read data5 0+64K"),
        (1_000, "read data5 64K+10"),
        (2_001, "read meta7"),
        (2_001, "read data7 0+0"),
        (13_002, "read meta5"),
        (13_002, "read data5 0+64K"),
    ];
    s.expect_timed(&["read", "replica", "Alarm"], &[&timed(start, &expected)]);
    assert_eq!(s.machine.scrubs.bytes(), 2 * BLOCK as u64 + 10);
    assert!(s.machine.scrubbed().eq([ChunkId(5)]));
}

#[test]
fn large_read_delays_the_next_one_in_proportion() {
    let mut s = Server::with(|setup| {
        (setup.config.scrub_bytes_per_second, setup.config.copy_read_bytes) = (512 * 1024, 768 * 1024);
    });
    s.store(5, &pattern(768 * 1024 + 1));
    let start = start_of_scrubbing(&s);
    s.run_until(start + 2_000);
    s.expect_timed(
        &["read data"],
        &[&timed(start, &[(0, "read data5 0+768K"), (1_500, "read data5 768K+1")])],
    );
}

#[test]
fn each_volume_scrubs_only_its_own_replicas_and_only_while_it_is_in_service() {
    let mut s = Server::with(|setup| (setup.volumes, setup.config.scrub_bytes_per_second) = (2, 512 * 1024));
    s.store(5, b"bytes");
    s.copy_to(1, sealed(6, b"bytes"), false);
    s.serve(b"bytes");
    s.fail_volume(0);
    s.clear();
    s.run_until(11_000);
    s.expect_only(&["read"], &["read 1:meta6; read 1:data6 0+5"]);
}

#[test]
fn ordered_verification_is_not_throttled_and_always_reports() {
    let mut s = scrubbing();
    s.store(5, &pattern(BLOCK + 10));
    s.verify(5, V2);
    s.expect(&["read meta5; read data5 0+64K; read data5 64K+10; replica 5 Sealed v2"]);
    s.verify(5, V1);
    s.verify(9, V2);
    s.expect(&["replica 5 Sealed v2; replica 9 Gone v2"]);
    let grant = s.open(6, Durability::Sync, b"bytes");
    s.verify(6, V1);
    s.expect(&["replica 6 Open v1"]);
    s.order(fence(&grant, 0, 0));
    s.clear();
    s.verify(6, V1);
    s.expect(&["read data6 0+5; replica 6 Fenced v1"]);
    s.fail_volume(0);
    s.clear();
    s.verify(5, V2);
    s.expect(&["replica 5 Damaged v2"]);
    assert_eq!(s.table("checks"), 0);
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
    s.expect(&["read data5 64K+64K; replica 5 Sealed v2"]);

    other.hold("read data5");
    other.verify(5, V2);
    other.clear();
    other.run_until(start + 1);
    other.expect_timed(&["read"], &[&timed(start, &[(1, "read meta6"), (1, "read data6 0+5")])]);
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
        assert_eq!((s.table("checks"), s.machine.damage_found()), (0, 0));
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
    assert_eq!((s.table("checks"), s.machine.scrubbed().count()), (0, 0));
}

#[test]
fn verdict_changes_nothing_while_a_job_holds_the_chunk() {
    let mut s = Server::new();
    s.store(5, b"older");
    s.store(6, b"older");
    s.fail("read data6", io());
    s.verify(6, V2);
    [5, 6].into_iter().for_each(|chunk| s.copy(sealed(chunk, b"newer"), &["a"]));
    s.clear();
    s.fail("read data5", io());
    s.verify(5, V2);
    s.verify(6, V2);
    s.expect_only(&["replica", "log"], &["replica 5 Sealed v2; replica 6 Damaged v2"]);
}

#[test]
fn reinstated_replica_is_reported_once() {
    for is_ordered in [false, true] {
        let mut s = scrubbing();
        s.store(5, b"bytes");
        s.fail("read meta5", io());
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
    s.open(5, Durability::Async, b"bytes");
    s.seal(5, b"bytes");
    s.fail("sync data5", io());
    s.run_until(6_000);
    s.clear();
    s.verify(5, V2);
    s.run_until(20_000);
    let expected = "6000 replica 5 Damaged v2; 11000 write data5 0+5; 11000 replica 5 Sealed v2";
    s.expect_timed(&["replica", "write"], &[expected]);
}
