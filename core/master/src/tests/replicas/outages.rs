//! Repair while the leader has reason to expect the missing replicas back.

use super::scale::{cluster, spread_files};
use super::*;

/// Sends a part of server 3's first block report.
fn report(f: &mut Fixture, chunks: &[ChunkId], last: bool) {
    let replicas = chunks.iter().map(|chunk| replica(3, f.sealed(*chunk), ReplicaState::Sealed)).collect();
    f.rig.message(conn(3), FromServer::BlockReport { report: 1, replicas, last });
}

/// A new leader, with which server 3 has registered but which has none of its report.
fn with_outstanding_report(files: usize) -> (Fixture, Vec<ChunkId>) {
    let mut f = Fixture::new("aaaa", config());
    let chunks = f.files(1_000, &[&[1, 2, 3][..]].repeat(files));
    f.held.push(Kind::Copy);
    f.stop(3);
    f.restart_master();
    f.register(3);
    (f, chunks)
}

#[test]
fn new_leader_repairs_nothing_while_a_report_is_arriving() {
    let (mut f, chunks) = with_outstanding_report(6);
    for chunk in &chunks[..5] {
        report(&mut f, &[*chunk], false);
        assert!(f.take_after(STARTUP_GRACE - STEP, Kind::Copy).is_empty());
    }
    report(&mut f, &[], true);
    let copied: Vec<ChunkId> = f.take_after(STEP, Kind::Copy).iter().map(|copy| copy.chunk).collect();
    assert_eq!(copied, chunks[5..]);
}

#[test]
fn report_that_stalls_or_never_ends_delays_repair_only_for_a_limited_time() {
    let (mut f, chunks) = with_outstanding_report(2);
    f.run(STARTUP_GRACE - STEP);
    report(&mut f, &chunks[..1], false);
    assert_eq!(f.time_to(Kind::Copy), Some(STEP + STARTUP_GRACE));

    let (mut f, chunks) = with_outstanding_report(50);
    let parts = chunks.iter().position(|chunk| {
        report(&mut f, &[*chunk], false);
        !f.take_after(STARTUP_GRACE - STEP, Kind::Copy).is_empty()
    });
    assert_eq!(parts, Some((30 * STARTUP_GRACE / (STARTUP_GRACE - STEP) - 1) as usize));
}

#[test]
fn repair_is_slow_while_three_servers_are_absent_together() {
    // The servers that stop, and `repair_streams`.
    assert_table(&[((2, 0), 38), ((3, 0), 16), ((3, 30), 30)], |(stopped, repair_streams)| {
        let mut f = cluster(40, 1, MasterConfig { repair_streams, ..config() });
        spread_files(&mut f, 60, 1, 4);
        (1..=stopped).for_each(|server| f.stop(server));
        f.take_next(Kind::Copy).len()
    });
}

#[test]
fn outage_does_not_slow_chunks_with_one_replica_and_ends_after_twenty_times_dead_after() {
    let mut f = cluster(40, 1, MasterConfig { repair_timeout_ms: 100 * DEAD_AFTER, ..config() });
    let chunks = spread_files(&mut f, 60, 1, 4);
    (1..=3).for_each(|server| f.stop(server));
    assert_eq!(f.take_next(Kind::Copy).len(), 16);
    f.lose_replica(f.holders(chunks[59])[0], chunks[59]);
    let copied: Vec<ChunkId> = f.take_after(STEP, Kind::Copy).iter().map(|copy| copy.chunk).collect();
    assert_eq!(copied, [chunks[59]; 2]);
    assert!(f.take_after(19 * DEAD_AFTER - 2 * STEP, Kind::Copy).is_empty());
    assert_eq!(f.take_after(STEP, Kind::Copy).len(), 37 - 18);
}

#[test]
fn even_chunks_with_one_known_replica_are_repaired_slowly_while_three_servers_report() {
    // The servers that have registered without a report.
    assert_table(&[(2, true), (3, false)], |reporting| {
        let mut f = cluster(40, 1, config());
        let chunks = spread_files(&mut f, 60, 1, 4);
        (1..=reporting).for_each(|server| f.stop(server));
        f.restart_master();
        (1..=reporting).for_each(|server| f.register(server));
        f.run(STARTUP_GRACE + 2 * STEP);
        for chunk in chunks {
            f.holders(chunk).into_iter().skip(1).for_each(|server| f.lose_replica(server, chunk));
        }
        f.take_after(STEP, Kind::Copy).len() > 16
    });
}

#[test]
fn writes_to_a_server_whose_report_is_stuck_do_not_delay_repair() {
    let (mut f, _) = with_outstanding_report(2);
    f.run(STARTUP_GRACE - STEP);
    f.file("/written", 1_000, &[1, 2, 3]);
    assert!(!f.take_after(2 * STEP, Kind::Copy).is_empty());
}
