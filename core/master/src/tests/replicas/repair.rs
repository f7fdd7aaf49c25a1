//! Re-replication: when it starts, its order and limits, its sources and targets, and its retries.

use super::*;

/// A chunk on servers 1 and 2 that has just lost its third replica. Server 3 is full, and copies are held.
fn under_replicated(racks: &'static str) -> (Fixture, ChunkId) {
    let mut f = Fixture::new(racks, MasterConfig { background_bytes_per_second: 0, ..config() });
    let chunk = f.files(1_000, &[&[1, 2, 3]])[0];
    f.held.push(Kind::Copy);
    f.lose_replica(3, chunk);
    f.fill(3, 999);
    (f, chunk)
}

#[test]
fn repair_starts_as_soon_as_a_replica_counts_as_lost() {
    let rows: &[(&str, Event, _)] = &[
        ("disconnected", |f| f.stop(3), Some(DEAD_AFTER)),
        ("silent", |f| f.node(3).is_running = false, Some(DEAD_AFTER)),
        ("draining", |f| f.drain(3), Some(STEP)),
        ("omitted from two reports", |f| (2..=3).for_each(|n| f.rig.block_report(3, n, &[])), Some(STEP)),
        (
            "restarted without its disk",
            |f| {
                f.node(3).volumes[0].volume = VolumeId(99);
                f.register(3);
            },
            Some(STEP),
        ),
        (
            "rebooted in time",
            |f| {
                f.stop(3);
                f.run(DEAD_AFTER - STEP);
                f.start(3);
            },
            None,
        ),
        (
            "lost while the master was down",
            |f| {
                f.stop(3);
                f.restart_master();
            },
            Some(STARTUP_GRACE),
        ),
        ("master restarted", Fixture::restart_master, None),
    ];
    assert_events(rows, |event| {
        let mut f = Fixture::new("aaaa", config());
        f.files(1_000, &[&[1, 2, 3]]);
        f.held.push(Kind::Copy);
        event(&mut f);
        f.time_to(Kind::Copy)
    });
}

#[test]
fn newly_sealed_chunk_is_repaired_once_after_the_repair_delay() {
    let mut f = Fixture::new("aaaa", config());
    let chunk = f.file("/f", 1_000, &[1, 2, 3]);
    f.lose_replica(3, chunk);
    assert_eq!(f.time_to(Kind::Copy), Some(REPAIR_DELAY));
    assert_eq!(f.take_after(REPAIR_TIMEOUT + RETRY_DELAY, Kind::Copy).len(), 1);
    assert_eq!(
        (f.holders(chunk).len(), f.rig.master.leader.repair.done(), f.rig.master.leader.repair.errors()),
        (3, 1, 0)
    );
}

#[test]
fn chunks_with_the_fewest_replicas_are_repaired_first_and_without_a_pause() {
    let mut f = Fixture::new("aaaaaa", MasterConfig { repair_streams: 1, ..config() });
    let chunks = f.files(1_000, &[&[1, 2, 6], &[1, 2, 3], &[1, 2, 3]]);
    f.drain(6);
    [(3, 1), (3, 2), (2, 2)].into_iter().for_each(|(server, n)| f.lose_replica(server, chunks[n]));
    let copied: Vec<ChunkId> = f.take_after(STEP, Kind::Copy).iter().map(|copy| copy.chunk).collect();
    assert_eq!(copied, [2, 1, 2, 0].map(|n| chunks[n]));
}

#[test]
fn copies_in_flight_reach_but_do_not_exceed_the_limits() {
    // The limits for the cluster and for one server, the number of sources, and the number of targets.
    let rows = [
        ((3, 8, 2_usize, 3_usize), 3),
        ((16, 2, 1, 3), 2),
        ((16, 2, 3, 1), 2),
        ((16, 2, 2, 3), 4),
        ((16, 8, 2, 3), 6),
    ];
    assert_table(&rows, |(repair_streams, repair_streams_per_server, sources, targets)| {
        let racks = &"aaaaa"[..sources + targets];
        let mut f =
            Fixture::new(racks, MasterConfig { repair_streams, repair_streams_per_server, ..config() });
        let holders = &[1, 2, 3, 4][..=sources];
        f.held.push(Kind::Copy);
        for chunk in f.files(1_000, &[holders; 6]) {
            f.lose_replica(holders[sources], chunk);
        }
        let copies = f.take_after(3 * STEP, Kind::Copy).len();
        assert_eq!(f.rig.status().repairs, copies as u64);
        copies
    });
}

#[test]
fn chunk_that_lacks_several_replicas_gets_as_many_copies_as_the_limits_allow() {
    assert_table(
        &[((16, 4), 3), ((2, 4), 2), ((16, 2), 2)],
        |(repair_streams, repair_streams_per_server)| {
            let mut f =
                Fixture::new("aaaa", MasterConfig { repair_streams, repair_streams_per_server, ..config() });
            let chunk = f.files(1_000, &[&[1, 2, 3, 4]])[0];
            f.held.push(Kind::Copy);
            (2..=4).for_each(|server| f.lose_replica(server, chunk));
            f.take_after(STEP, Kind::Copy).len()
        },
    );
}

#[test]
fn copy_prefers_sealed_and_idle_sources_and_omits_unusable_ones() {
    let mut f = Fixture::new("aaaaaa", config());
    let chunks = f.files(1_000, &[&[1, 6], &[1, 2, 3, 4, 5]]);
    f.held.extend([Kind::Copy, Kind::Seal]);
    (2..=5).for_each(|server| f.change_volume(server, |volume| volume.writable = false));
    f.lose_replica(6, chunks[0]);
    assert_eq!(f.take_next(Kind::Copy)[0].sources(), [1]);
    let sealed = f.sealed(chunks[1]);
    f.rig.report_state(2, SealedChunk { version: ChunkVersion(1), ..sealed }, ReplicaState::Fenced);
    f.rig.report_state(3, sealed, ReplicaState::Damaged);
    f.stop(4);
    let copies = f.take_next(Kind::Copy);
    assert_eq!((servers_of(&copies), copies[0].sources()), ([6].into(), [5, 1, 2].into()));
}

#[test]
fn copy_goes_to_another_rack_unless_its_server_cannot_take_it() {
    let rows: &[(&str, Event, _)] = &[
        ("available", |_| {}, 5),
        ("draining", |f| f.drain(5), 4),
        ("disconnected", |f| f.stop(5), 4),
        ("not writable", |f| f.change_volume(5, |disk| disk.writable = false), 4),
        ("just enough room", |f| f.change_volume(5, |disk| disk.free_bytes = 10 * MIB + 1_000), 5),
        ("one byte short", |f| f.change_volume(5, |disk| disk.free_bytes = 10 * MIB + 999), 4),
    ];
    assert_events(rows, |event| {
        let (mut f, _) = under_replicated("aaaab");
        event(&mut f);
        let copies = f.take_after(3 * STEP, Kind::Copy);
        assert!(
            matches!(copies[..], [Order { body: ToServer::Copy { moves: false, .. }, .. }]),
            "{copies:?}"
        );
        copies[0].server
    });
}

#[test]
fn failed_copy_is_retried_on_another_server_after_a_delay() {
    let rows: &[(&str, Event, _)] = &[
        (
            "error",
            |f| {
                let copy = f.take(Kind::Copy).remove(0);
                f.fail(&copy);
            },
            Some(RETRY_DELAY),
        ),
        ("no response", |_| {}, Some(REPAIR_TIMEOUT + RETRY_DELAY)),
        ("target disconnected", |f| f.stop(5), Some(RETRY_DELAY)),
        ("target restarted", |f| f.start(5), Some(RETRY_DELAY)),
        ("target died", |f| f.node(5).is_running = false, Some(DEAD_AFTER + RETRY_DELAY)),
    ];
    assert_events(rows, |event| {
        let (mut f, _) = under_replicated("aaaab");
        f.time_to(Kind::Copy);
        event(&mut f);
        let time =
            f.time_until(|f| f.orders.iter().any(|order| (order.kind, order.server) == (Kind::Copy, 4)));
        assert_eq!((f.rig.master.leader.repair.errors(), f.table_size("copies")), (1, 1));
        time
    });
}

#[test]
fn only_target_is_retried_after_a_failure_which_is_forgotten_after_30_seconds() {
    let (mut f, chunk) = under_replicated("aaaa");
    let copy = f.take_next(Kind::Copy).remove(0);
    f.held.clear();
    f.fail(&copy);
    f.run(30_000 - STEP);
    assert_eq!((f.holders(chunk), f.table_size("failed copies")), ([1, 2, 4].into(), 1));
    f.run(STEP);
    assert_eq!(["copies", "delayed repairs", "failed copies"].map(|name| f.table_size(name)), [0; 3]);
}

#[test]
fn copy_of_a_deleted_chunk_frees_its_stream_and_its_late_replica_is_dropped() {
    let (mut f, chunk) = under_replicated("aaaa");
    let copy = f.take_next(Kind::Copy).remove(0);
    f.purge("/0");
    f.run(3 * STEP);
    assert_eq!(f.rig.status().repairs, 0);
    f.execute(&copy);
    f.run(STEP);
    assert_eq!((f.holders(chunk), f.rig.master.leader.repair.done()), (Vec::new(), 0));
}

#[test]
fn chunks_without_a_target_do_not_starve_the_others() {
    let mut f = Fixture::new("aaaa", MasterConfig { step_budget: 2, repair_streams: 2, ..config() });
    let mut chunks = f.files(MIB, &[&[1, 2, 4][..]; 7]);
    chunks.push(f.file("/small", 1_000, &[1, 2, 4]));
    f.fill(3, 989);
    f.change_volume(3, |disk| disk.free_bytes -= 1);
    f.stop(4);
    f.run(DEAD_AFTER + 5 * STEP);
    assert_eq!((f.holders(chunks[7]), f.rig.status().under_replicated), ([1, 2, 3].into(), 7));
}
