//! Tests of disks that are read-only, out of inodes or missing, and of freeing and moving data.

use super::*;

fn read_only() -> DiskError {
    DiskError::ReadOnly("read-only file system".into())
}

/// Returns the condition that server 0 last reported for its first volume.
fn condition(world: &World) -> Option<VolumeCondition> {
    world.reported_volumes()[0].condition
}

#[test]
fn disk_that_turns_read_only_still_serves_sealed_replicas() {
    let mut world = World::with_sealed(b"kept");
    world.write(6, b"open");
    world.nodes[0].disk.failing = Some(("journal-", read_only()));
    world.write(7, b"too late");
    world.pass(3_100);
    assert_eq!(condition(&world), Some(VolumeCondition::ReadOnly));
    assert_eq!(world.read(0, 5, V2, 0..4).unwrap().bytes, &b"kept"[..]);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed));
    assert_eq!(
        world.state(0, 6),
        Some(ReplicaState::Damaged),
        "an open replica on a read-only volume is damaged"
    );
    let reason = world.nodes[0].machine.readiness().unwrap_err();
    assert!(reason.contains("read-only file system") && reason.contains("still served"), "{reason}");
}

#[test]
fn disk_that_is_read_only_at_startup_serves_sealed_replicas() {
    let mut world = World::with_sealed(b"kept");
    world.write(6, b"open");
    world.nodes[0].disk.failing = Some(("journal.new", read_only()));
    world.restart(0, true);
    world.pass(3_100);
    assert_eq!(condition(&world), Some(VolumeCondition::ReadOnly));
    assert_eq!(world.read(0, 5, V2, 0..4).unwrap().bytes, &b"kept"[..]);
    assert_eq!(world.state(0, 6), None, "an unsealed replica is not reported");
    world.nodes[0].disk.failing = None;
    world.restart(0, false);
    world.pass(3_100);
    assert_eq!(condition(&world), Some(VolumeCondition::Good));
    assert_eq!(world.state(0, 6), Some(ReplicaState::Fenced), "the unsealed replica was preserved");
}

#[test]
fn disk_without_inodes_rejects_new_chunks_and_reports_its_condition() {
    let mut world = World::with_sealed(b"kept");
    world.nodes[0].disk.free_inodes = 20;
    world.pass(3_100);
    assert_eq!(condition(&world), Some(VolumeCondition::NoInodes));
    world.write(6, b"refused");
    assert_eq!(world.state(0, 6), None);
    assert_eq!(world.read(0, 5, V2, 0..4).unwrap().bytes, &b"kept"[..]);
    world.nodes[0].disk.free_inodes = 1_000;
    world.pass(3_100);
    assert_eq!(condition(&world), Some(VolumeCondition::Good));
}

#[test]
fn missing_disk_does_not_affect_the_other_volumes() {
    let mut world = World::with_two_volumes();
    let replica_count = world.nodes[0].machine.replicas().count();
    world.nodes[0].disk.failing = Some(("volume: 1", DiskError::Gone("its disk is not mounted".into())));
    world.restart(0, false);
    world.pass(3_100);
    assert_eq!(world.nodes[0].machine.replicas().count(), replica_count);
    world.store(&[0], 5, b"goes on");
    assert_eq!(world.read(0, 5, V2, 0..7).unwrap().bytes, &b"goes on"[..]);
    let conditions: Vec<_> = world.reported_volumes().iter().map(|volume| volume.condition).collect();
    assert_eq!(conditions, [Some(VolumeCondition::Good), Some(VolumeCondition::Missing)]);
}

#[test]
fn quarantine_is_purged_at_once_when_space_is_needed() {
    let mut world = World::new();
    for (chunk, reason) in [(5, DropReason::Reclaimed), (6, DropReason::SpaceNeeded)] {
        world.store(&[0], chunk, b"bytes");
        world.drop_replica(chunk, V2, reason);
    }
    world.pass(3_000);
    assert_eq!(
        world.nodes[0].disk.find("quarantine/").len(),
        2,
        "only the replica dropped for space is purged at once"
    );
    world.order(0, ToServer::EmptyQuarantine);
    world.pass(3_000);
    assert_eq!(world.nodes[0].disk.find("quarantine/").len(), 0);
}

#[test]
fn replica_stays_readable_while_it_moves_to_another_disk() {
    let bytes = pattern(100_000);
    for hanging_op in [
        "staging/",
        "Rename",
        "quarantine",
        "SyncDir(DiskPath { volume: 1, name: \"chunks/05\"",
        ".meta",
        "Sync(",
        "journal",
        "",
    ] {
        for loses_power in [false, true] {
            let mut world = World::with_two_volumes();
            let sealed = world.store(&[0, 1], 5, &bytes);
            // Before that, its data may be durable only in the journal.
            world.pass(12_000);
            world.nodes[0].hanging_op = Some(hanging_op).filter(|hanging_op| !hanging_op.is_empty());
            world.copy_to(1, sealed, true);
            assert_eq!(world.read(0, 5, V2, 0..100_000).unwrap().bytes, bytes, "{hanging_op}");
            world.nodes[0].hanging_op = None;
            world.restart(0, loses_power);
            assert_eq!(world.read(0, 5, V2, 0..100_000).unwrap().bytes, bytes, "{hanging_op}");
            world.copy_to(1, sealed, true);
            assert_eq!(world.view(0, 5).map(|replica| replica.volume_index), Some(1), "{hanging_op}");
            world.restart(0, true);
            assert_eq!(world.read(0, 5, V2, 0..100_000).unwrap().bytes, bytes, "{hanging_op}");
            assert_eq!(world.nodes[0].disk.find("chunks/05/chunk-").len(), 2, "{hanging_op}");
        }
    }
}

#[test]
fn a_new_volume_on_a_full_disk_takes_chunks_when_there_is_space() {
    /// `CLUSTER` in an identity file, as it appears in the debug output of a disk request.
    const ENCODED_CLUSTER_ID: &str = r"\xab\x89gE#\x01\0\0";
    let mut world = World::new();
    world.nodes[0].disk = MemoryDisk::new();
    world.nodes[0].disk.failing = Some((ENCODED_CLUSTER_ID, DiskError::NoSpace));
    world.restart(0, false);
    world.pass(3_000);
    assert!(!world.reported_volumes()[0].writable);
    assert!(world.nodes[0].alarms.is_empty(), "{:?}", world.nodes[0].alarms);
    world.nodes[0].disk.failing = None;
    world.pass(3_000);
    assert!(world.reported_volumes()[0].writable);
}

#[test]
fn a_volume_whose_space_cannot_be_measured_is_out_of_use_until_a_restart() {
    let mut world = World::with_sealed(b"kept");
    world.nodes[0].disk.failing = Some(("Space", io_error()));
    world.pass(3_100);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Damaged));
    assert!(world.nodes[0].alarms.iter().any(|alarm| alarm.contains("can't be measured")));
    assert!(world.nodes[0].machine.readiness().is_err());
    world.nodes[0].disk.failing = None;
    world.restart(0, false);
    assert_eq!(world.read(0, 5, V2, 0..4).unwrap().bytes, &b"kept"[..]);
}
