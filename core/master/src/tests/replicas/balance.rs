//! Rebalancing: which replicas move where, how fast, and when moves stop.

use super::*;

/// Chunks of 10 MiB with one replica each, on disks that have `used` MiB in use.
fn unbalanced(used: &[u64], chunks: &[&[u64]], config: MasterConfig) -> Fixture {
    let mut f = Fixture::new(&"aaaaa"[..used.len()], config);
    for (n, holders) in chunks.iter().enumerate() {
        f.file(&format!("/{n}"), 10 * MIB, holders);
    }
    (1..).zip(used).for_each(|(server, used)| f.fill(server, *used));
    f
}

const ON_FIRST: [&[u64]; 12] = [&[1]; 12];

#[test]
fn chunks_move_until_the_disks_differ_by_ten_percentage_points() {
    assert_table(&[((300, 200), 0), ((301, 200), 1), ((300, 100), 5), ((200, 300), 0)], |(first, second)| {
        let mut f = unbalanced(&[first, second], &ON_FIRST[..8], config());
        let moves = f.take_after(3_000, Kind::Copy).len();
        assert_eq!((f.take(Kind::Drop).len(), f.table_size("moves")), (moves, 0));
        assert_eq!(f.rig.master.leader.repair.moved_bytes(), moves as u64 * 10 * MIB);
        moves
    });
}

#[test]
fn moves_leave_a_tenth_of_the_target_disk_for_new_writes() {
    assert_table(&[(590, 1), (591, 0)], |used| {
        let config = MasterConfig { min_free_bytes: 300 * MIB, ..config() };
        unbalanced(&[900, used], &ON_FIRST[..4], config).take_after(3_000, Kind::Copy).len()
    });
}

#[test]
fn space_that_a_move_freed_is_counted_before_the_disk_reports_it() {
    let mut f = unbalanced(&[305, 200], &ON_FIRST[..3], config());
    f.held.push(Kind::Drop);
    f.run(STEP);
    f.fill(2, 200);
    assert_eq!((f.take(Kind::Copy).len(), f.take_next(Kind::Drop).len()), (1, 1));
    assert_eq!(
        f.time_to(Kind::Copy),
        Some(STEP + 2 * HEARTBEAT),
        "a disk that stays full is relieved further"
    );
}

#[test]
fn moves_obey_the_bandwidth_limit_of_their_source_and_their_target() {
    // Each server may begin one move at once, and then as many as its bandwidth has paid for.
    let rows =
        [(([900, 0, 0], 10), 3), (([900, 900, 0], 10), 3), (([900, 0, 0], 20), 5), (([900, 0, 0], 0), 0)];
    assert_table(&rows, |(used, rate)| {
        let config = MasterConfig { background_bytes_per_second: rate * MIB, ..config() };
        let chunks = [[&[1][..], &[2]]; 6].concat();
        unbalanced(&used, &chunks, config).take_after(2_000, Kind::Copy).len()
    });
}

#[test]
fn moves_in_flight_are_limited_by_streams_and_by_one_second_of_bandwidth() {
    let rows = [((24, 99, 40), 6), ((4, 99, 40), 4), ((4, 99, 41), 5), ((1, 99, 10), 1), ((24, 2, 999), 2)];
    assert_table(&rows, |(repair_streams, repair_streams_per_server, rate)| {
        let limits = MasterConfig { repair_streams, repair_streams_per_server, ..config() };
        let config = MasterConfig { background_bytes_per_second: rate * MIB, ..limits };
        let mut f = unbalanced(&[900, 0], &ON_FIRST[..8], config);
        f.held.push(Kind::Copy);
        let moves = f.take_after(2_000, Kind::Copy).len();
        let status = f.rig.status();
        assert_eq!((status.moves, status.repairs), (moves as u64, 0));
        moves
    });
}

#[test]
fn replica_moves_to_the_emptiest_suitable_disk() {
    // The chunk is on volumes 10 and 20, of which 10 is too full. The results are the volumes after the move.
    let rows: &[(&str, Event, _)] = &[
        ("both suitable", |_| {}, [20, 40]),
        ("draining", |f| f.drain(4), [20, 30]),
        ("disconnected", |f| f.stop(4), [20, 30]),
        ("not writable", |f| f.change_volume(4, |disk| disk.writable = false), [20, 30]),
        ("failed", |f| f.change_volume(4, |disk| disk.condition = Some(VolumeCondition::Failed)), [20, 30]),
        ("another medium", |f| f.change_volume(4, |disk| disk.medium = Some(Medium::Ssd)), [20, 30]),
        ("memory", |f| f.change_volume(4, |disk| disk.medium = Some(Medium::Ram)), [20, 30]),
        (
            "too small",
            |f| f.change_volume(4, |disk| (disk.total_bytes, disk.free_bytes) = (19 * MIB, 19 * MIB)),
            [20, 30],
        ),
        ("a holder is emptiest", |f| f.fill(2, 10), [20, 40]),
        ("its own server has an empty disk", |f| f.add_volume(1, Medium::Hdd, 0), [11, 20]),
        (
            "full of quarantined data",
            |f| f.change_volume(1, |disk| disk.quarantine_bytes = 350 * MIB),
            [10, 20],
        ),
        (
            "in the rack of the other replica",
            |f| {
                for server in [2, 4] {
                    f.node(server).rack = "b";
                    f.start(server);
                }
            },
            [20, 30],
        ),
    ];
    assert_events(rows, |event| {
        let mut f = unbalanced(&[500, 100, 90, 80], &[&[1, 2]], config());
        event(&mut f);
        f.run(5 * STEP);
        <[u64; 2]>::try_from(f.volumes_of(ChunkId(1))).unwrap()
    });
}

#[test]
fn fullest_disk_is_relieved_first() {
    let config = MasterConfig { background_bytes_per_second: MIB, ..config() };
    let mut f = unbalanced(&[400, 600, 500, 0], &[&[1], &[2], &[3]], config);
    let sources: Vec<Vec<u64>> = f.take_next(Kind::Copy).iter().map(Order::sources).collect();
    assert_eq!(sources, [[2]]);
}

#[test]
fn replicas_move_to_a_new_rack_from_the_fullest_disks() {
    // The results are the numbers of replicas that left each server.
    assert_table(&[([200, 100], [4, 0]), ([100, 200], [0, 4]), ([200, 195], [2, 2])], |used| {
        let config = MasterConfig { background_bytes_per_second: 1_000 * MIB, ..config() };
        let mut f = unbalanced(&used, &[&[1, 2][..]; 4], config);
        f.add_servers("b");
        f.fill(3, 150);
        let drops = servers_of(&f.take_after(3_000, Kind::Drop));
        [1, 2].map(|server| drops.iter().filter(|from| **from == server).count())
    });
}

#[test]
fn hot_replica_stays_on_its_ssd_when_another_can_move_to_a_new_rack() {
    let mut f = unbalanced(&[500, 100], &[&[1, 2]], config());
    f.change_volume(1, |disk| disk.medium = Some(Medium::Ssd));
    f.rig.set_class("/0", Some(StorageClass::Hot), 2);
    f.run(2_000);
    f.add_servers("b");
    assert_eq!(servers_of(&f.take_after(3_000, Kind::Drop)), [2]);
}

#[test]
fn source_of_a_move_is_dropped_only_after_its_copy_and_a_failed_move_is_retried() {
    let mut f = unbalanced(&[500, 0], &[&[1]], config());
    f.held.push(Kind::Copy);
    f.take_next(Kind::Copy);
    assert_eq!(f.time_to(Kind::Copy), Some(REPAIR_TIMEOUT + DEAD_AFTER));
    assert!(f.take(Kind::Drop).is_empty());
    let copy = f.take(Kind::Copy).remove(0);
    f.execute(&copy);
    assert_eq!(servers_of(&f.take_after(STEP, Kind::Drop)), [1]);
}

#[test]
fn moves_wait_for_repairs_unless_no_server_can_take_the_copy() {
    for has_target in [true, false] {
        let mut f = unbalanced(&[0, 0, 0], &[&[1], &[1, 2, 3]], config());
        f.held.push(Kind::Copy);
        f.lose_replica(3, ChunkId(2));
        f.change_volume(3, |disk| disk.writable = has_target);
        f.fill(1, 500);
        let copies = f.take_after(1_000, Kind::Copy);
        assert_eq!(Vec::from_iter(copies.iter().map(|copy| copy.chunk.0)), [if has_target { 2 } else { 1 }]);
        f.execute(&copies[0]);
        assert_eq!(f.take_after(STEP, Kind::Copy).len(), usize::from(has_target));
    }
}

#[test]
fn status_reports_the_bytes_to_move_until_nothing_has_been_movable_for_50_steps() {
    // A disk may be five percentage points above the average.
    assert_table(&[([500, 100], 150), ([200, 100], 0), ([202, 100], 1)], |used| {
        let mut f = unbalanced(&used, &[&[1, 2]], config());
        f.run(45 * STEP);
        let bytes = f.rig.status().bytes_to_move;
        f.run(5 * STEP);
        assert_eq!(f.rig.status().bytes_to_move, 0);
        bytes / MIB
    });
}

#[test]
fn scans_in_small_steps_reach_the_last_chunk() {
    let rows: &[(&str, Event, _)] = &[
        ("full disk", |f| f.fill(1, 500), [20, 30]),
        (
            "new rack",
            |f| {
                f.node(3).rack = "b";
                f.start(3);
                f.fill(1, 50);
            },
            [10, 30],
        ),
        (
            "new class",
            |f| {
                f.add_volume(1, Medium::Ssd, 0);
                f.add_volume(2, Medium::Ssd, 0);
                f.rig.set_class("/5", Some(StorageClass::Hot), 2);
            },
            [11, 21],
        ),
    ];
    assert_events(rows, |event| {
        let chunks = [&[&[1, 2, 3][..]; 5][..], &[&[1, 2][..]][..]].concat();
        let mut f = unbalanced(&[60; 3], &chunks, MasterConfig { step_budget: 2, ..config() });
        f.run(STEP);
        event(&mut f);
        f.run(2_500);
        let status = f.rig.status();
        assert_eq!((status.few_racks, status.classes_pending, status.moves), (0, false, 0));
        <[u64; 2]>::try_from(f.volumes_of(ChunkId(6))).unwrap()
    });
}

#[test]
fn hot_replicas_move_to_ssds_only_if_that_keeps_them_in_as_many_racks() {
    assert_table(&[("aba", [20, 31]), ("abb", [10, 31]), ("aab", [10, 31])], |racks| {
        let mut f = Fixture::new(&racks[..2], config());
        let chunk = f.file("/f", 1_000, &[1, 2]);
        f.add_servers(&racks[2..]);
        f.add_volume(3, Medium::Ssd, 0);
        f.rig.set_class("/f", Some(StorageClass::Hot), 2);
        f.run(2_000);
        assert!(!f.rig.status().classes_pending);
        <[u64; 2]>::try_from(f.volumes_of(chunk)).unwrap()
    });
}

#[test]
fn neighboring_hot_chunks_move_to_a_busy_server_in_one_pass() {
    let mut f = Fixture::new("aa", MasterConfig { step_budget: 4, repair_streams_per_server: 1, ..config() });
    let chunks = f.files(1_000, &[&[1_u64][..]; 40]);
    (0..8).for_each(|n| f.rig.set_class(&format!("/{n}"), Some(StorageClass::Hot), 1));
    f.run(2_000);
    f.add_volume(2, Medium::Ssd, 0);
    let elapsed = f.time_until(|f| chunks[..8].iter().all(|chunk| f.volumes_of(*chunk).contains(&21)));
    // A pass takes 11 steps, and each move takes one.
    assert!(elapsed.is_some_and(|ms| ms <= 22 * STEP), "{elapsed:?}");
}
