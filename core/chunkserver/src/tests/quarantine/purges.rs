//! Tests of when quarantined files are purged.

use super::*;

/// Orders server 0 to drop chunk 5, with a purge delay of one second. During the drop, disk operations that
/// match one of `delayed_ops` complete late.
fn dropped(delayed_ops: &'static [&'static str]) -> World {
    let mut world = World::with(|config| config.quarantine_ms = 1_000);
    world.store(&[0], 5, b"bytes");
    world.nodes[0].delayed_ops = delayed_ops;
    world.drop_replica(5, V2, DropReason::Reclaimed);
    world.nodes[0].delayed_ops = &[];
    world
}

#[test]
fn purge_due_during_recovery_runs_once_the_volume_is_ready() {
    let mut world = dropped(&[]);
    assert_eq!(world.nodes[0].disk.find("quarantine/").len(), 2);
    world.restart_with_delays(0, false, &["journal"]);
    world.pass(5_000);
    assert!(world.has_delayed_results(0), "recovery is waiting for the journal");
    world.nodes[0].delayed_ops = &[];
    world.complete_all_delayed(0);
    world.pass(5_000);
    assert_eq!(world.nodes[0].disk.find("quarantine/"), []);
}

/// Server 0 loses power in the middle of a drop whose directory sync hangs.
#[test]
fn sidecar_of_a_stalled_drop_is_kept_until_the_journal_forgets_the_chunk() {
    let mut world = dropped(&[DIRECTORY_SYNC]);
    world.pass(5_000);
    assert!(world.has_delayed_results(0));
    world.nodes[0].delayed_ops = &["SyncDir(DiskPath { volume: 0, name: \"quarantine"];
    world.complete_delayed(0);
    world.restart(0, true);
    world.nodes[0].delayed_ops = &[];
    world.pass(5_000);
    assert_eq!(world.nodes[0].disk.find("quarantine/"), []);
    assert_eq!(world.nodes[0].alarms, [""; 0]);
}

#[test]
fn failed_purge_is_retried() {
    let mut world = dropped(&[]);
    assert_eq!(world.nodes[0].disk.find("quarantine/").len(), 2);
    world.nodes[0].disk.failing = Some(("Remove", io_error()));
    world.pass(5_000);
    assert_eq!(world.nodes[0].disk.find("quarantine/").len(), 2);
    world.nodes[0].disk.failing = None;
    world.pass(5_000);
    assert_eq!(world.nodes[0].disk.find("quarantine/"), []);
}

#[test]
fn retention_starts_when_a_stalled_move_completes() {
    let mut world = World::with(|config| config.quarantine_ms = 4_000);
    world.store(&[0], 5, b"bytes");
    world.nodes[0].delayed_ops = &["quarantine/chunk-"];
    world.drop_replica(5, V2, DropReason::Reclaimed);
    world.nodes[0].delayed_ops = &[];
    assert!(world.has_delayed_results(0), "it is being moved");
    world.pass(5_000);
    world.complete_delayed(0);
    assert_retained_for_four_seconds(world);
}

#[test]
fn retention_starts_when_a_repeated_move_succeeds() {
    let mut world = World::with(|config| config.quarantine_ms = 4_000);
    world.store(&[0], 5, b"bytes");
    world.while_failing(0, "quarantine", DiskError::NotFound, |world| {
        world.nodes[0].delayed_ops = &["DirectoryStamp(DiskPath { volume: 0, name: \"quarantine"];
        world.drop_replica(5, V2, DropReason::Reclaimed);
    });
    world.nodes[0].delayed_ops = &[];
    world.pass(5_000);
    assert_eq!(world.nodes[0].disk.find("quarantine/"), [], "the directory is being restored");
    world.complete_all_delayed(0);
    assert_retained_for_four_seconds(world);
}

fn assert_retained_for_four_seconds(mut world: World) {
    world.pass(3_500);
    assert_eq!(world.nodes[0].disk.find("quarantine/").len(), 2);
    world.pass(5_000);
    assert_eq!(world.nodes[0].disk.find("quarantine/"), []);
}

#[test]
fn purge_waits_for_the_old_files_of_a_replica_that_moved_to_another_volume() {
    let mut world = World::with_two_volumes();
    let sealed = world.store(&[0, 1], 5, b"bytes");
    world.pass(12_000);
    world.nodes[0].delayed_ops = &["quarantine/chunk-"];
    world.copy_to(1, sealed, true);
    assert!(world.has_delayed_results(0), "the old sidecar is being moved");
    world.nodes[0].delayed_ops = &[];
    world.while_failing(0, "Remove", DiskError::NotFound, |world| {
        world.deliver_order(0, ToServer::EmptyQuarantine)
    });
    world.complete_all_delayed(0);
    world.deliver_order(0, ToServer::EmptyQuarantine);
    world.pass(5_000);
    assert_eq!(world.nodes[0].disk.find("quarantine/"), []);
}

#[test]
fn sidecar_of_a_stalled_drop_is_kept_while_an_idle_journal_has_the_replica() {
    let config = ChunkserverConfig { quarantine_ms: 1_000, lazy_sync_ms: 60_000, ..Default::default() };
    let mut world = World::journaling(config);
    let chunk = ChunkId(5);
    let volume = world.nodes[0].volumes[0];
    let grant = world.write(5, b"bytes");
    // Only a fenced replica is sealed through the journal.
    world.fence(0, &grant);
    world.seal(&[0], 5, b"bytes");
    world.nodes[0].delayed_ops = &["SyncDir(DiskPath { volume: 0, name: \"chunks/05\""];
    world.order(0, ToServer::Drop { chunk, version: V2, volume, reason: DropReason::Reclaimed });
    world.pass(5_000);
    assert!(world.has_delayed_results(0));
    assert_eq!(
        world.nodes[0].disk.find("quarantine/").len(),
        1,
        "the sidecar is the only evidence of the drop"
    );
    world.nodes[0].delayed_ops = &[];
    world.complete_all_delayed(0);
    world.pass(5_000);
    assert_eq!(world.nodes[0].disk.find("quarantine/"), []);
}

#[test]
fn quarantine_is_purged_although_the_last_journal_records_are_unsynced() {
    let mut world = World::with(|config| config.quarantine_ms = 1_000);
    for chunk in [5, 6] {
        world.write(chunk, b"bytes");
    }
    world.seal(&[0], 5, b"bytes");
    world.drop_replica(5, V2, DropReason::Reclaimed);
    world.seal(&[0], 6, b"bytes");
    assert_eq!(world.nodes[0].disk.find("quarantine/").len(), 2);
    world.pass(6_000);
    assert_eq!(world.nodes[0].disk.find("quarantine/").len(), 0);
}

#[test]
fn purging_an_old_replica_keeps_the_damage_record_of_the_current_one() {
    let mut world = World::with(|config| config.quarantine_ms = 1_000);
    for chunk in [5, 6] {
        world.write(chunk, b"bytes");
    }
    let sealed = world.seal(&[0, 1], 5, b"bytes");
    world.drop_replica(5, V2, DropReason::Excess);
    world.copy(0, sealed, &["cs1"]);
    world.flip(0, "chunks/05/", 3);
    assert!(world.read(0, 5, V2, 0..5).is_err());
    world.seal(&[0], 6, b"bytes");
    world.pass(4_000);
    assert_eq!(world.nodes[0].disk.find("quarantine/").len(), 0);
    world.restart(0, true);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Damaged));
}

#[test]
fn the_quarantine_is_purged_as_fast_as_it_is_filled() {
    let mut world = World::with(|config| config.quarantine_ms = 2_000);
    let volume = world.nodes[0].volumes[0];
    for chunk in 1..=60 {
        world.store(&[0], chunk, b"bytes");
        let chunk = ChunkId(chunk);
        let reason = DropReason::Reclaimed;
        world.order(0, ToServer::Drop { chunk, version: V2, volume, reason });
    }
    world.run();
    assert_eq!(world.nodes[0].disk.find("quarantine/").len(), 120);
    world.pass(4_000);
    assert_eq!(world.nodes[0].disk.find("quarantine/").len(), 0);
}

#[test]
fn file_removed_from_outside_is_forgotten_wherever_it_is_in_the_queue() {
    for removed in [0, 15, 29] {
        let mut world = World::with(|_| {});
        for chunk in 1..=15 {
            world.store(&[0], chunk, b"bytes");
            world.drop_replica(chunk, V2, DropReason::Reclaimed);
        }
        let path = world.nodes[0].disk.find("quarantine/")[removed].clone();
        world.nodes[0].disk.delete(&path);
        world.pass(100_000);
        assert_eq!(world.nodes[0].machine.quarantine.len(), 29, "{path:?}");
    }
}
