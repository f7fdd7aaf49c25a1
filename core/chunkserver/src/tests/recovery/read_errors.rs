//! Tests of transient read errors, mainly during recovery. They must not cause any irreversible change.

use super::*;

#[test]
fn a_sidecar_that_could_not_be_read_at_the_start_is_read_again_by_the_scrubber() {
    let bytes = pattern(100_000);
    let mut world = World::with_sealed(&bytes);
    world.nodes[0].disk.failing = Some((SIDECAR_READ, io_error()));
    world.restart(0, false);
    assert_eq!(world.view(0, 5).map(|r| (r.state, r.version.0)), Some((ReplicaState::Damaged, 0)));
    world.nodes[0].disk.failing = None;
    world.pass(30_000);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed));
    assert_eq!(world.read(0, 5, V2, 0..100_000).unwrap().bytes, bytes);
    world.restart(0, true);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed));
}

/// Server 0 seals the chunk beyond the length in its journal, and is killed. The sidecar is unreadable at the
/// next startup, and readable at the one after.
#[test]
fn unreadable_sidecar_does_not_truncate_sealed_bytes() {
    let (mut world, _) = World::with_written(b"promised");
    world.nodes[0].hanging_op = Some(JOURNAL_SYNC);
    world.append(5, 2, 8, b", under way");
    world.append(5, 3, 19, b", and waiting for the journal");
    world.seal(&[0], 5, b"promised, under way, and waiting for the journal");
    assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed));
    world.nodes[0].disk.failing = Some((SIDECAR_READ, io_error()));
    world.restart(0, false);
    assert_ne!(world.state(0, 5), Some(ReplicaState::Sealed));
    world.nodes[0].disk.failing = None;
    world.restart(0, true);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed));
}

#[test]
fn journal_rewrite_records_no_damage_for_an_unreadable_replica() {
    for state in [ReplicaState::Sealed, ReplicaState::Fenced] {
        let mut world = World::with(|config| config.journal_bytes = 300);
        world.write(5, b"promised");
        if state == ReplicaState::Sealed {
            world.seal(&[0], 5, b"promised");
        }
        world.nodes[0].disk.failing = Some((reads_of_5(0), io_error()));
        world.restart(0, false);
        assert_eq!(world.state(0, 5), Some(ReplicaState::Damaged));
        world.outgrow_journal(6..12, 1_000);
        world.nodes[0].disk.failing = None;
        world.restart(0, true);
        assert_eq!(world.state(0, 5), Some(state));
    }
}

#[test]
fn unsealed_replica_that_was_corrupt_at_one_startup_returns_if_the_next_verifies_it() {
    let (mut world, _) = World::with_written(b"promised");
    world.restart(0, true);
    for state in [ReplicaState::Damaged, ReplicaState::Fenced] {
        // The second flip restores the byte.
        world.flip(0, "chunks/05/", 2);
        world.restart(0, false);
        assert_eq!(world.view(0, 5).map(|r| (r.state, r.ready)), Some((state, 8)));
    }
}

#[test]
fn one_failed_read_does_not_void_the_journal() {
    for steps in 0.. {
        let (mut world, _) = World::with_written(b"promised");
        if !world.restart_by_steps(0, false, steps) || !world.has_delayed_results(0) {
            return assert!(steps > 10, "{steps} steps");
        }
        world.nodes[0].disk.failing =
            Some(("Read { path: DiskPath { volume: 0, name: \"journal-", io_error()));
        world.complete_delayed(0);
        world.nodes[0].disk.failing = None;
        world.complete_all_delayed(0);
        assert_eq!(world.state(0, 5), Some(ReplicaState::Fenced), "after {steps} steps");
    }
}

/// Makes server 0 detect corruption in its sealed replica of chunk 5. Also returns the replica's files.
fn known_to_be_damaged(mut world: World) -> (World, Vec<DiskPath>) {
    world.store(&[0], 5, b"rotten");
    let paths = world.nodes[0].disk.find("chunks/05/");
    world.flip(0, "chunks/05/", 2);
    assert!(world.read(0, 5, V2, 0..6).is_err());
    (world, paths)
}

/// Server 0 has marked chunk 5 as damaged, cannot read its sidecar at the next startup, and then rewrites its
/// journal.
#[test]
fn damage_record_is_kept_while_the_sidecar_is_unreadable() {
    let (mut world, _) = known_to_be_damaged(World::with(|config| config.journal_bytes = 300));
    world.nodes[0].disk.failing = Some((SIDECAR_READ, io_error()));
    world.restart(0, false);
    world.outgrow_journal(6..12, 1_000);
    world.nodes[0].disk.failing = None;
    world.restart(0, true);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Damaged));
}

/// Server 0 is killed after moving the damaged chunk 5 to the quarantine in the page cache only. The next
/// process loses power after each of its disk operations in turn.
#[test]
fn damage_record_is_kept_until_the_replica_is_durably_removed() {
    for steps in 0.. {
        let (mut world, paths) = known_to_be_damaged(World::new());
        for from in paths {
            let name = from.name.replace("chunks/05/", "quarantine/");
            let to = DiskPath::new(0, &format!("{name}.1"));
            world.nodes[0].disk.perform(&DiskRequest::Rename { from, to }).unwrap();
        }
        let is_in_flight = world.restart_by_steps(0, false, steps);
        world.restart(0, true);
        assert_ne!(world.state(0, 5), Some(ReplicaState::Sealed), "after {steps} steps");
        if !is_in_flight {
            break;
        }
    }
}

#[test]
fn replica_with_an_unreadable_sidecar_is_preferred_to_an_unsealed_one() {
    let bytes = pattern(10_000);
    let mut world = World::with_two_volumes();
    world.store(&[1], 6, &bytes);
    let open = world.view(0, 6).unwrap().volume_index;
    let copied = 1 - world.view(0, 6).unwrap().volume_index;
    world.copy_files_from(1, 6, copied);
    world.while_failing(0, SIDECAR_READ, io_error(), |world| world.restart(0, false));
    assert_eq!(world.view(0, 6).map(|r| (r.state, r.volume_index)), Some((ReplicaState::Damaged, copied)));
    let files = world.nodes[0].disk.find("chunks/06/chunk-");
    assert!(files.iter().any(|path| path.volume == open), "the unsealed replica stays: {files:?}");
    world.restart(0, true);
    assert_eq!(world.read(0, 6, V2, 0..10_000).unwrap().bytes, bytes);
}

/// Server 0 starts with a corrupt sidecar of chunk 5 on one volume and an unreadable one on the other, and
/// restarts once the latter is readable.
#[test]
fn replica_with_an_unreadable_sidecar_is_preferred_to_a_corrupt_one() {
    let bytes = pattern(10_000);
    for broken in [0, 1] {
        let mut world = World::with_two_volumes();
        world.store(&[0, 1], 5, &bytes);
        world.copy_files_from(1, 5, 1 - world.view(0, 5).unwrap().volume_index);
        let sidecars = world.nodes[0].disk.find(".meta");
        let sidecar = sidecars.iter().find(|path| path.volume == broken).unwrap();
        world.nodes[0].disk.flip(sidecar, 20);
        world.nodes[0].disk.failing = Some((reads_of_5(1 - broken), io_error()));
        world.restart(0, false);
        assert_eq!(world.view(0, 5).map(|r| r.volume_index), Some(1 - broken));
        world.nodes[0].disk.failing = None;
        world.restart(0, false);
        assert_eq!(
            world.view(0, 5).map(|r| (r.state, r.volume_index)),
            Some((ReplicaState::Sealed, 1 - broken))
        );
    }
}

#[test]
fn server_with_an_unreadable_and_a_blank_volume_does_not_get_a_new_id() {
    let mut world = World::new();
    let server = world.nodes[0].server;
    world.volumes = 2;
    world.nodes[0].disk.failing =
        Some(("Read { path: DiskPath { volume: 0, name: \"cairn-volume", io_error()));
    world.restart(0, false);
    let reason = world.nodes[0].halted.take().expect("the server halts");
    assert!(reason.contains("which server this is"), "{reason}");
    world.nodes[0].disk.failing = None;
    world.restart(0, false);
    assert_eq!((world.nodes[0].halted.take(), world.nodes[0].server), (None, server));
}

#[test]
fn a_volume_whose_space_cannot_be_measured_at_the_start_is_out_of_use() {
    let mut world = World::new();
    world.volumes = 2;
    world.nodes[0].disk.failing = Some(("Space { volume: 1", io_error()));
    world.restart(0, false);
    assert_eq!(world.nodes[0].machine.failed_volumes().map(|(volume, _)| volume).collect::<Vec<_>>(), [1]);
}
