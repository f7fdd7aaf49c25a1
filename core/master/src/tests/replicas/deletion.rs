//! Dropping surplus, stale and deleted replicas, and freeing space in a full cluster.

use super::*;

/// A chunk that has just got a fourth replica, on server 4.
fn over_replicated(racks: &'static str) -> (Fixture, ChunkId) {
    let mut f = Fixture::new(racks, MasterConfig { background_bytes_per_second: 0, ..config() });
    let chunk = f.files(1_000, &[&[1, 2, 3]])[0];
    f.add_replica(4, chunk);
    (f, chunk)
}

#[test]
fn surplus_replicas_are_dropped_one_at_a_time_from_the_fullest_server_of_the_fullest_rack() {
    assert_table(&[("aaaaa", [2, 4]), ("abaaa", [4, 1]), ("abcdc", [3, 2])], |racks| {
        let (mut f, chunk) = over_replicated(racks);
        f.add_replica(5, chunk);
        (1..).zip([30, 50, 20, 40, 10]).for_each(|(server, used)| f.fill(server, used));
        f.run(STEP);
        [(); 2].map(|()| {
            assert_eq!(f.time_to(Kind::Drop), Some(DEAD_AFTER));
            let drops = f.take(Kind::Drop);
            assert!(matches!(
                drops[..],
                [Order { body: ToServer::Drop { reason: DropReason::Excess, .. }, .. }]
            ));
            drops[0].server
        })
    });
}

#[test]
fn flapping_replica_restarts_the_delay_before_a_surplus_is_dropped() {
    let (mut f, chunk) = over_replicated("aaaa");
    f.run(DEAD_AFTER / 2);
    f.lose_replica(4, chunk);
    f.run(STEP);
    assert_eq!(f.table_size("over-replicated chunks"), 0);
    f.add_replica(4, chunk);
    assert_eq!(f.time_to(Kind::Drop), Some(STEP + DEAD_AFTER));
}

#[test]
fn logged_drop_is_withdrawn_if_another_replica_becomes_doubtful_before_it_is_sent() {
    let rows: &[(&str, Event, _)] = &[
        ("no change", |_| {}, 1),
        ("lost", |f| f.lose_replica(1, ChunkId(1)), 0),
        ("disconnected", |f| f.stop(1), 0),
        ("not reported in the new session", |f| f.register(1), 0),
        ("reported in the new session", |f| f.start(1), 1),
        ("read-only", |f| f.change_volume(1, |disk| disk.condition = Some(VolumeCondition::ReadOnly)), 0),
    ];
    assert_events(rows, |event| {
        let (mut f, _) = over_replicated("aaaa");
        f.fill(4, 50);
        f.run(DEAD_AFTER);
        f.rig.disk_held = true;
        assert!(f.take_after(2 * STEP, Kind::Drop).is_empty() && !f.rig.held.is_empty());
        event(&mut f);
        f.rig.release_disk();
        let drops = f.take(Kind::Drop).len();
        assert_eq!(
            (f.rig.master.leader.deletion.dropped(), f.table_size("unacknowledged drops")),
            (drops as u64, 0)
        );
        drops
    });
}

#[test]
fn mismatching_replica_is_dropped_after_the_repair_unless_it_is_newer_or_can_be_sealed() {
    use ReplicaState::{Damaged, Fenced, Open, Sealed};
    let rows = [
        ((2, 999, Sealed), Some(Kind::Drop)),
        ((1, 1_000, Sealed), Some(Kind::Drop)),
        ((2, 1_000, Damaged), Some(Kind::Drop)),
        ((0, 1_000, Fenced), Some(Kind::Drop)),
        ((1, 1_000, Open), Some(Kind::Seal)),
        ((3, 1_000, Sealed), None),
    ];
    assert_table(&rows, |(version, length, state)| {
        let mut f = Fixture::new("aaab", MasterConfig { background_bytes_per_second: 0, ..config() });
        let chunk = f.files(1_000, &[&[1, 2, 3]])[0];
        f.held.extend([Kind::Copy, Kind::Seal]);
        f.rig.report_state(
            3,
            SealedChunk { version: ChunkVersion(version), length, ..f.sealed(chunk) },
            state,
        );
        let copy = f.take_next(Kind::Copy).remove(0);
        assert!(f.take_after(3 * STEP, Kind::Drop).is_empty());
        f.execute(&copy);
        f.orders.clear();
        f.run(STEP);
        f.orders.iter().find(|order| order.server == 3).map(|order| order.kind)
    });
}

#[test]
fn replica_in_memory_is_dropped_only_once_the_chunk_has_all_its_replicas_on_disks() {
    let mut f = Fixture::new("aaa", config());
    let chunk = f.files(1_000, &[&[1, 2]])[0];
    f.held.push(Kind::Copy);
    f.change_volume(1, |disk| disk.medium = Some(Medium::Ram));
    let copy = f.take_next(Kind::Copy).remove(0);
    assert!(f.take_after(3 * STEP, Kind::Drop).is_empty());
    f.execute(&copy);
    assert_eq!((f.time_to(Kind::Drop), f.holders(chunk)), (Some(STEP), [2, 3].into()));
}

#[test]
fn scans_in_small_steps_get_past_replicas_that_cannot_be_dropped() {
    let mut f = Fixture::new("aaaa", MasterConfig { step_budget: 2, ..config() });
    let chunks = f.files(1_000, &[&[1, 2][..]; 5]);
    for (n, chunk) in chunks.iter().enumerate() {
        let version = ChunkVersion(if n < 4 { 3 } else { 1 });
        f.rig.report_sealed(3, SealedChunk { version, ..f.sealed(*chunk) });
        f.add_replica(4, *chunk);
    }
    assert_eq!(servers_of(&f.take_after(3 * STEP, Kind::Drop)), [3]);
    assert_eq!(f.take_after(DEAD_AFTER + 3 * STEP, Kind::Drop).len(), 5);
}

#[test]
fn stale_replica_that_must_stay_takes_no_turn_from_other_drops() {
    let mut f = Fixture::new("aaab", MasterConfig { background_bytes_per_second: 0, ..config() });
    let chunk = f.files(1_000, &[&[1, 2, 3]])[0];
    f.held.push(Kind::Copy);
    f.rig.report_state(3, f.sealed(chunk), ReplicaState::Damaged);
    let copy = f.take_next(Kind::Copy).remove(0);
    f.run(3 * STEP);
    assert_eq!(f.rig.master.leader.deletion.examined(), 0);
    f.execute(&copy);
    assert_eq!(servers_of(&f.take_after(STEP, Kind::Drop)), [3]);
}

#[test]
fn deleted_file_is_dropped_when_its_trash_entry_expires_or_after_the_next_startup_grace() {
    for restarts in [false, true] {
        let mut f = Fixture::new("aaa", MasterConfig { undelete_ms: 1_000, ..config() });
        let chunk = f.file("/f", 1_000, &[1, 2, 3]);
        f.rig.delete("/f", false);
        f.held.push(Kind::Drop);
        assert_eq!(f.time_until(|f| f.rig.status().trash == 0), Some(1_000));
        assert_eq!(servers_of(&f.take_after(STEP, Kind::Drop)), [1, 2, 3]);
        if restarts {
            f.held.clear();
            f.restart_master();
            assert_eq!((f.time_to(Kind::Drop), f.holders(chunk)), (Some(STARTUP_GRACE), Vec::new()));
        }
        assert_eq!((f.table_size("locations"), f.table_size("queued drops")), (0, 0));
    }
}

#[test]
fn many_drops_are_logged_in_batches_that_follow_each_other_without_a_pause() {
    let mut f = Fixture::new("aaaaaaaa", config());
    f.rig.mkdir("/d").unwrap();
    (0..33).for_each(|n| _ = f.file(&format!("/d/{n}"), 1_000, &[1, 2, 3, 4, 5, 6, 7, 8]));
    f.purge("/d");
    f.time_until(|f| f.table_size("queued drops") > 0);
    f.rig.disk_held = true;
    f.run(3 * STEP);
    assert_eq!(f.table_size("queued drops"), 33 * 8 - 256);
    f.rig.release_disk();
    assert_eq!(f.take(Kind::Drop).len(), 33 * 8);
}
