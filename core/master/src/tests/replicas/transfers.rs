//! How repairs, moves and drops of one chunk take each other into account.

use super::*;
use crate::context::outbox::{ComponentEvent, Outbox};
use crate::repair::MoveOrder;

/// Without balancing, and with copies held.
fn without_balancing(racks: &'static str, holders: &[&[u64]]) -> (Fixture, Vec<ChunkId>) {
    let mut f = Fixture::new(racks, MasterConfig { background_bytes_per_second: 0, ..config() });
    let chunks = f.files(1_000, holders);
    f.held.push(Kind::Copy);
    (f, chunks)
}

/// Reports a replica that has all bytes but has missed the seal.
fn report_unsealed(f: &mut Fixture, server: u64, chunk: ChunkId) {
    f.rig.report_state(
        server,
        SealedChunk { version: ChunkVersion(1), ..f.sealed(chunk) },
        ReplicaState::Fenced,
    );
}

#[test]
fn copy_in_flight_counts_for_its_rack_and_stops_counting_when_its_target_is_drained() {
    let (mut f, chunks) = without_balancing("aaabbbbbc", &[&[1, 2, 3]]);
    f.make_unwritable(&[2, 3, 9]);
    f.lose_replica(3, chunks[0]);
    let first = f.take_next(Kind::Copy).remove(0);
    f.fill(9, 980);
    f.change_volume(9, |disk| disk.writable = true);
    f.lose_replica(2, chunks[0]);
    assert_eq!(servers_of(&f.take_after(3 * STEP, Kind::Copy)), [9]);
    f.drain(first.server);
    let replacement = servers_of(&f.take_after(3 * STEP, Kind::Copy));
    assert!(matches!(replacement[..], [4..=8]) && replacement != [first.server], "{replacement:?}");
}

#[test]
fn loss_of_one_target_fails_only_its_own_copies() {
    let (mut f, chunks) = without_balancing("aaa", &[&[1, 2, 3]]);
    (2..=3).for_each(|server| f.lose_replica(server, chunks[0]));
    let copies = f.take_next(Kind::Copy);
    f.stop(2);
    assert_eq!((f.rig.status().repairs, f.rig.master.leader.repair.errors()), (1, 1));
    // A failure that is reported twice, or for a copy that was never ordered, counts once or not at all.
    [3, 3, 1].into_iter().for_each(|server| f.fail(&Order { server, ..copies[1].clone() }));
    assert_eq!((f.rig.master.leader.repair.errors(), f.table_size("failed copies")), (2, 2));
    f.purge("/0");
    f.run(2 * STEP);
    assert_eq!(f.table_size("delayed repairs"), 0);
}

#[test]
fn unsealed_replica_with_all_bytes_is_not_overwritten_by_a_copy() {
    let (mut f, chunks) = without_balancing("aaa", &[&[1, 2, 3]]);
    f.held.push(Kind::Seal);
    report_unsealed(&mut f, 2, chunks[0]);
    f.lose_replica(3, chunks[0]);
    assert_eq!(servers_of(&f.take_after(3 * STEP, Kind::Copy)), [3]);
}

#[test]
fn places_for_a_copy_exclude_servers_that_have_it_or_cannot_take_it() {
    // The servers that have the chunk or are receiving it, and those that could take it.
    type Servers = &'static [u64];
    let rows: &[(&str, Event, (Servers, Servers))] = &[
        ("no change", |_| {}, (&[1, 2], &[3, 4])),
        ("draining", |f| [2, 3].into_iter().for_each(|server| f.drain(server)), (&[1], &[4])),
        ("disconnected", |f| f.stop(3), (&[1, 2], &[4])),
        ("full", |f| f.fill(3, 990), (&[1, 2], &[4])),
        (
            "corrupt",
            |f| f.rig.report_state(2, f.sealed(ChunkId(1)), ReplicaState::Damaged),
            (&[1], &[2, 3, 4]),
        ),
        ("in memory", |f| f.change_volume(2, |disk| disk.medium = Some(Medium::Ram)), (&[1], &[3, 4])),
        ("receiving", |f| _ = copy_to_fourth(f, 1), (&[1, 4], &[2, 3])),
        ("busy", |f| _ = copy_to_fourth(f, 2), (&[1, 2], &[3])),
        (
            "failed",
            |f| {
                let copy = copy_to_fourth(f, 1);
                f.fail(&copy);
            },
            (&[1], &[2, 3]),
        ),
    ];
    fn copy_to_fourth(f: &mut Fixture, chunk: u64) -> Order {
        f.rig.master.cx.config.repair_streams_per_server = 1;
        f.lose_replica(2, ChunkId(chunk));
        f.make_unwritable(&[2, 3]);
        let copy = f.take_next(Kind::Copy).remove(0);
        (2..=3).for_each(|server| f.change_volume(server, |disk| disk.writable = true));
        copy
    }
    for (name, event, expected) in rows {
        let (mut f, chunks) = without_balancing("aaaa", &[&[1, 2], &[1, 2]]);
        event(&mut f);
        let places = f.rig.master.copy_places(chunks[0]);
        let [taken, free] =
            [places.taken, places.free].map(|servers| Vec::from_iter(servers.iter().map(|at| at.0.0)));
        assert_eq!((&taken[..], &free[..]), *expected, "{name}");
    }
}

#[test]
fn move_reserves_its_space_and_reads_from_the_least_busy_connected_holder_other_than_its_target() {
    let mut f = Fixture::new("aaaaa", config());
    let chunks = f.files(1_000, &[&[1, 5], &[1, 2, 3, 4]]);
    f.held.push(Kind::Copy);
    f.make_unwritable(&[2, 3, 4]);
    f.lose_replica(5, chunks[0]);
    f.take_next(Kind::Copy);
    f.stop(4);
    f.add_volume(2, Medium::Hdd, 0);
    let sealed = f.sealed(chunks[1]);
    let master = &mut f.rig.master;
    let mut out = Outbox::default();
    let order = MoveOrder::new(sealed, ServerId(2), VolumeId(21));
    assert!(master.leader.repair.order_move(&master.cx, &mut master.cluster, order, &mut out));
    let sent = out.into_events().pop();
    let Some(ComponentEvent::Send(to, Message::ToServer(order))) = sent else { panic!("{sent:?}") };
    let ToServer::Copy { sources, moves: true, volume: VolumeId(21), .. } = order else {
        panic!("{order:?}")
    };
    assert_eq!((to, Vec::from_iter(sources.iter().map(server_at))), (conn(2), [3, 1, 2].into()));
    assert_eq!((f.reserved(2), f.rig.status().repairs, f.table_size("copies")), (1_000, 1, 2));
}

#[test]
fn move_is_cancelled_when_its_chunk_needs_a_repair() {
    let mut f = Fixture::new("aaaaa", config());
    let chunk = f.files(1_000, &[&[1, 2, 3]])[0];
    f.held.push(Kind::Copy);
    f.fill(1, 500);
    f.take_next(Kind::Copy);
    assert_eq!(f.rig.master.copy_places(chunk).leaves, Some(ServerId(1)));
    (2..=3).for_each(|server| f.lose_replica(server, chunk));
    assert_eq!((f.take_after(STEP, Kind::Copy).len(), f.table_size("moves")), (1, 0));
}

#[test]
fn move_ends_when_its_copy_replaces_a_lost_replica() {
    let mut f = Fixture::new("aaaaa", config());
    let chunk = f.files(1_000, &[&[1, 2, 3]])[0];
    f.held.push(Kind::Copy);
    f.fill(1, 500);
    let target = f.take_next(Kind::Copy)[0].server;
    f.lose_replica(2, chunk);
    f.run(STEP);
    assert_eq!(f.table_size("moves"), 1);
    f.add_replica(target, chunk);
    f.run(STEP);
    assert_eq!(f.table_size("moves"), 0);
}

#[test]
fn chunk_with_a_surplus_or_stale_replica_is_not_moved() {
    let rows: &[(&str, Event, _)] = &[
        ("exact", |_| {}, 1),
        ("surplus", |f| f.add_replica(3, ChunkId(1)), 0),
        ("unsealed", |f| report_unsealed(f, 3, ChunkId(1)), 0),
    ];
    assert_events(rows, |event| {
        let mut f = Fixture::new("aaaa", config());
        f.files(1_000, &[&[1, 2]]);
        f.held.push(Kind::Seal);
        event(&mut f);
        f.fill(1, 500);
        f.take_after(3 * STEP, Kind::Copy).len()
    });
}

#[test]
fn balancing_passes_over_throttled_servers_and_also_levels_ssds_and_full_disks() {
    // The source and the target of the first move.
    let rows: &[(&str, Event, _)] = &[
        ("no change", |_| {}, (1, 4)),
        ("fullest throttled", |f| f.throttle(1, 1_000), (2, 4)),
        ("emptiest throttled", |f| f.throttle(4, 1_000), (1, 3)),
        (
            "SSDs",
            |f| (1..=4).for_each(|n| f.change_volume(n, |disk| disk.medium = Some(Medium::Ssd))),
            (1, 4),
        ),
        ("full", |f| f.change_volume(1, |disk| disk.condition = Some(VolumeCondition::Full)), (1, 4)),
        (
            "no inodes",
            |f| f.change_volume(1, |disk| disk.condition = Some(VolumeCondition::NoInodes)),
            (1, 4),
        ),
    ];
    assert_events(rows, |event| {
        let mut f = Fixture::new("aaaa", MasterConfig { background_bytes_per_second: 1_000, ..config() });
        f.rig.master.cx.config.repair_streams = 1;
        f.files(1_000, &[&[1], &[2]]);
        (1..).zip([600, 500, 50, 0]).for_each(|(server, used)| f.fill(server, used));
        event(&mut f);
        let copies = f.take_next(Kind::Copy);
        assert_eq!(copies.len(), 1);
        (copies[0].sources()[0], copies[0].server)
    });
}

#[test]
fn moves_of_one_step_count_towards_the_utilization_of_their_target() {
    let config = MasterConfig { background_bytes_per_second: 10_000 * MIB, ..config() };
    let mut f = Fixture::new("aa", MasterConfig { repair_streams_per_server: 99, ..config });
    f.files(10 * MIB, &[&[1][..]; 8]);
    f.fill(1, 160);
    assert_eq!(f.take_after(STEP, Kind::Copy).len(), 3);
}

#[test]
fn move_to_a_new_rack_avoids_throttled_servers_and_leaves_the_rack_with_the_most_replicas() {
    // The throttled holder and target. The results are the server that loses its replica, and the holders.
    assert_table(&[((1, 4), [2, 1, 3, 5]), ((2, 5), [1, 2, 3, 4])], |(holder, target)| {
        let mut f = Fixture::new("aab", config());
        let chunk = f.files(1_000, &[&[1, 2, 3]])[0];
        f.add_servers("cc");
        [(holder, 50), (3, 90)].into_iter().for_each(|(server, used)| f.fill(server, used));
        [holder, target].into_iter().for_each(|server| f.throttle(server, 1_000));
        let dropped = servers_of(&f.take_after(2 * STEP, Kind::Drop));
        <[u64; 4]>::try_from([dropped, f.holders(chunk)].concat()).unwrap()
    });
}

#[test]
fn chunk_lacks_a_rack_only_while_a_server_there_could_take_it() {
    let rows: &[(&str, Event, _)] = &[
        ("available", |_| {}, 1),
        ("draining", |f| f.drain(3), 0),
        ("full", |f| f.fill(3, 990), 0),
        ("disconnected", |f| f.stop(3), 0),
        ("under-replicated", |f| f.lose_replica(2, ChunkId(1)), 0),
        ("deleted", |f| f.purge("/0"), 0),
    ];
    assert_events(rows, |event| {
        let (mut f, _) = without_balancing("aab", &[&[1, 2]]);
        assert_eq!(f.rig.status().few_racks, 1);
        event(&mut f);
        f.run(2 * STEP);
        f.rig.status().few_racks
    });
}

#[test]
fn unsealed_surplus_replica_gets_the_seal_each_step_and_is_dropped_if_that_keeps_failing() {
    let (mut f, chunks) = without_balancing("aaa", &[&[1, 2]]);
    f.held.push(Kind::Seal);
    report_unsealed(&mut f, 3, chunks[0]);
    f.take(Kind::Seal);
    assert_eq!(f.time_to(Kind::Drop), Some(STEP + DEAD_AFTER));
    assert_eq!(servers_of(&f.take(Kind::Seal)), [3; (DEAD_AFTER / STEP) as usize]);
    let version = ChunkVersion(1);
    let volume = VolumeId(30);
    let reason = DropReason::Stale;
    assert_eq!(f.take(Kind::Drop)[0].body, ToServer::Drop { chunk: chunks[0], version, volume, reason });
    f.run(STEP);
    assert_eq!(f.table_size("chunks with unsealed surplus replicas"), 0);
}

#[test]
fn no_replica_is_dropped_while_a_copy_could_change_which_one_is_surplus() {
    let rows: &[(&str, Event, _)] = &[
        ("another replica", |_| {}, 0),
        ("corrupt on the target", |f| f.rig.report_state(3, f.sealed(ChunkId(1)), ReplicaState::Damaged), 0),
    ];
    assert_events(rows, |event| {
        let (mut f, chunks) = without_balancing("aaaa", &[&[1, 2]]);
        f.make_unwritable(&[2, 4]);
        f.lose_replica(2, chunks[0]);
        f.take_next(Kind::Copy);
        [2, 4].into_iter().for_each(|server| f.add_replica(server, chunks[0]));
        event(&mut f);
        f.take_after(REPAIR_TIMEOUT - STEP, Kind::Drop).len()
    });
}

#[test]
fn logged_drop_is_withdrawn_if_its_replica_has_become_the_only_one_of_its_rack() {
    let (mut f, chunks) = without_balancing("aaa", &[&[1, 2]]);
    f.add_replica(3, chunks[0]);
    f.fill(3, 50);
    f.run(DEAD_AFTER);
    f.rig.disk_held = true;
    f.run(STEP);
    assert!(f.rig.master.leader.deletion.is_freeing());
    f.node(3).rack = "b";
    f.start(3);
    f.rig.release_disk();
    assert_eq!((f.take(Kind::Drop).len(), f.rig.master.leader.deletion.is_freeing()), (0, false));
    assert!(matches!(servers_of(&f.take_next(Kind::Drop))[..], [1 | 2]));
}

#[test]
fn deleted_chunk_is_dropped_from_a_disconnected_server_after_its_next_report() {
    let (mut f, chunks) = without_balancing("aa", &[&[1, 2]]);
    let version = f.sealed(chunks[0]).version;
    f.stop(2);
    f.rig.master.cx.config.undelete_ms = 0;
    f.rig.delete("/0", false);
    assert_eq!(
        (servers_of(&f.take_after(3 * STEP, Kind::Drop)), f.rig.master.leader.deletion.dropped()),
        ([1].into(), 1)
    );
    f.start(2);
    assert!(f.rig.master.leader.deletion.is_freeing());
    let volume = VolumeId(20);
    let reason = DropReason::Reclaimed;
    let drops = f.take_after(STEP, Kind::Drop);
    assert_eq!(drops[0].body, ToServer::Drop { chunk: chunks[0], version, volume, reason });
    assert_eq!((drops.len(), f.rig.master.leader.deletion.dropped()), (1, 2));
}

#[test]
fn expired_trash_is_freed_in_batches_of_64_that_follow_each_other_without_a_pause() {
    let mut f = Fixture::new("a", MasterConfig { undelete_ms: STEP, ..config() });
    for _ in 0..150 {
        f.rig.mkdir("/d").unwrap();
        f.rig.delete("/d", false);
    }
    f.rig.disk_held = true;
    f.run(3 * STEP);
    assert_eq!(
        (f.table_size("changes waiting for the log"), f.rig.master.leader.deletion.is_freeing()),
        (64, true)
    );
    f.rig.release_disk();
    assert_eq!((f.rig.status().trash, f.rig.master.leader.deletion.is_freeing()), (0, false));
}

#[test]
fn background_work_proposes_nothing_to_a_full_log_and_resumes_afterwards() {
    let mut f = Fixture::new("aaa", MasterConfig { undelete_ms: STEP, ..config() });
    let chunks = f.files(1_000, &[&[1, 2][..]; 3]);
    f.add_replica(3, chunks[0]);
    f.rig.delete("/1", false);
    f.rig.set_class("/2", Some(StorageClass::Standard), 1);
    f.rig.master.leader.class_scan.schedule_next_step(f.rig.now);
    f.fill_log();
    f.run(DEAD_AFTER + 2 * STEP);
    assert_eq!((f.table_size("changes waiting for the log"), f.table_size("queued drops")), (1, 0));
    f.rig.release_disk();
    f.run(DEAD_AFTER + 5 * STEP);
    assert_eq!(Vec::from_iter(chunks.iter().map(|chunk| f.holders(*chunk).len())), [2, 0, 1]);
}

#[test]
fn at_most_256_small_chunks_move_at_once() {
    let mut f = Fixture::new("aa", MasterConfig { repair_streams_per_server: 999, ..config() });
    (0..260).for_each(|n| _ = f.file(&format!("/{n}"), 9, &[1]));
    f.fill(1, 500);
    f.rig.advance(STEP, &[]);
    assert_eq!((f.rig.status().moves, f.reserved(2)), (256, 256 * 9));
}

#[test]
fn hung_move_to_an_ssd_holds_up_the_scan_only_for_a_limited_time() {
    let mut f =
        Fixture::new("aaaa", MasterConfig { step_budget: 2, repair_streams_per_server: 1, ..config() });
    let chunks = f.files(1_000, &[&[1], &[1], &[1], &[2]]);
    f.held.push(Kind::Copy);
    f.rig.set_class("/", Some(StorageClass::Hot), 1);
    f.time_until(|f| !f.rig.status().classes_pending).expect("the scans become idle");
    // Begin the next pass at the first chunk.
    f.rig.master.leader.balancer = Default::default();
    f.add_volume(3, Medium::Ssd, 0);
    assert_eq!(f.take_next(Kind::Copy)[0].chunk, chunks[0]);
    // Two chunks wait for their busy source. The last, on the next page, needs neither busy server.
    f.drain(3);
    f.add_volume(4, Medium::Ssd, 0);
    assert_eq!(f.time_to(Kind::Copy), Some(DEAD_AFTER + STEP));
    assert_eq!((f.take(Kind::Copy)[0].chunk, f.rig.status().classes_pending), (chunks[3], true));
}

#[test]
fn absent_draining_server_is_not_removed_while_the_log_is_busy_or_another_server_has_not_reported() {
    let rows: &[(&str, Event, _)] = &[
        ("no obstacle", |_| {}, false),
        ("no report", |f| f.register(1), true),
        ("disconnected", |f| f.stop(1), true),
        (
            "slow log",
            |f| {
                f.rig.disk_held = true;
                f.rig.send_request(mkdir("/d"));
            },
            true,
        ),
    ];
    assert_events(rows, |event| {
        let mut f = Fixture::new("aa", config());
        f.stop(2);
        f.drain(2);
        f.restart_master();
        event(&mut f);
        f.run(STARTUP_GRACE + STEP);
        assert!(f.table_size("changes waiting for the log") <= 1);
        f.rig.master.catalog().is_draining(ServerId(2))
    });
}
