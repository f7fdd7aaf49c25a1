//! Seals on connected servers, with crashes and disk errors.

use super::*;

#[test]
fn seal_that_hits_a_disk_error_succeeds_on_retry() {
    let bytes = pattern(100_000);
    for failing in ["staging/", "Rename", "chunks/05\"", "Truncate", "Read {"] {
        for error in [io_error(), DiskError::NoSpace] {
            let (mut world, _) = World::with_written(&bytes);
            world.nodes[0].disk.failing = Some((failing, error));
            world.seal(&[0], 5, &bytes[..90_000]);
            assert_eq!(world.state(0, 5), Some(ReplicaState::Fenced), "{failing}");
            world.nodes[0].disk.failing = None;
            world.pass(6_000);
            world.seal(&[0], 5, &bytes[..90_000]);
            assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed), "{failing}");
            assert_eq!(world.read(0, 5, V2, 0..90_000).unwrap().bytes, bytes[..90_000], "{failing}");
            world.restart(0, true);
            assert_eq!(world.read(0, 5, V2, 0..90_000).unwrap().bytes, bytes[..90_000], "{failing}");
            assert!(world.nodes[0].alarms.is_empty(), "{failing}: {:?}", world.nodes[0].alarms);
        }
    }
}

#[test]
fn sealing_a_removed_file_marks_the_replica_damaged() {
    let bytes = pattern(100_000);
    for sealed in [&bytes[..], &bytes[..90_000]] {
        let (mut world, _) = World::with_written(&bytes);
        let file = world.nodes[0].disk.find("chunks/05/").pop().unwrap();
        world.nodes[0].disk.delete(&file);
        world.seal(&[0], 5, sealed);
        assert_eq!(world.state(0, 5), Some(ReplicaState::Damaged), "sealed at {}", sealed.len());
    }
}

#[test]
fn a_seal_after_a_fence_needs_no_sync_of_the_bytes() {
    let (mut world, grant) = World::with_written(b"promised");
    world.fence(0, &grant);
    world.while_failing(0, DATA_SYNC, io_error(), |world| world.seal(&[0], 5, b"promised"));
    world.seal(&[0], 5, b"promised");
    assert_eq!(world.read(0, 5, V2, 0..8).unwrap().bytes, &b"promised"[..]);
}

#[test]
fn damage_found_in_a_half_sealed_replica_is_remembered_over_every_restart() {
    let bytes = pattern(150_000);
    let (mut world, _) = World::with_written(&bytes);
    // The sidecar is in place, and the journal has not forgotten the unsealed replica.
    world.while_failing(0, "Truncate", io_error(), |world| world.seal(&[0], 5, &bytes[..100_000]));
    world.flip(0, "chunks/05/", 10);
    assert!(world.read(0, 5, V1, 0..100_000).is_err());
    for _ in 0..3 {
        assert_eq!(world.state(0, 5), Some(ReplicaState::Damaged));
        world.restart(0, false);
    }
}

#[test]
fn a_seal_cuts_inside_a_block_and_survives_power_loss() {
    let bytes = pattern(200_000);
    let (mut world, _) = World::with_written(&bytes);
    let sealed_bytes = &bytes[..150_000];
    world.seal(&[0, 1, 2], 5, sealed_bytes);
    for node in 0..3 {
        assert_eq!(world.state(node, 5), Some(ReplicaState::Sealed));
        assert_eq!(world.read(node, 5, V2, 0..150_000).unwrap().bytes, sealed_bytes);
        world.restart(node, true);
        assert_eq!(world.state(node, 5), Some(ReplicaState::Sealed));
        let part = world.read(node, 5, V2, 65_000..135_000).unwrap();
        assert_eq!(part.bytes, sealed_bytes[65_000..135_000]);
        assert!(part.is_intact());
        assert!(matches!(world.read(node, 5, V2, 150_000..150_001), Err(ChunkError::BeyondEnd { .. })));
        // A reader that follows a file knows its tail by the version before the seal.
        assert_eq!(world.read(node, 5, V1, 0..1).unwrap().bytes, sealed_bytes[..1]);
        assert!(matches!(world.read(node, 5, ChunkVersion(9), 0..1), Err(ChunkError::WrongVersion { .. })));
    }
    assert!(world.nodes.iter().all(|n| n.alarms.is_empty()));
}

#[test]
fn a_crash_at_every_step_of_a_seal_leaves_the_old_or_the_new() {
    let bytes = pattern(100_000);
    // Each of these operations hangs in turn, and then the process or the machine crashes.
    let steps = [
        "chunks/05/",
        "staging/",
        "Write { path: DiskPath { volume: 0, name: \"staging",
        "Rename",
        DIRECTORY_SYNC,
        "Truncate",
        "journal-",
    ];
    for hanging_op in steps {
        for loses_power in [false, true] {
            let (mut world, grant) = World::with_written(&bytes);
            world.nodes[1].hanging_op = Some(hanging_op);
            world.seal(&[1], 5, &bytes[..90_000]);
            world.restart(1, loses_power);
            match world.state(1, 5).unwrap() {
                ReplicaState::Fenced => {
                    assert_eq!(world.fence(1, &grant), prefix(&bytes), "{hanging_op}");
                }
                state => assert_eq!(state, ReplicaState::Sealed, "{hanging_op}"),
            }
            world.seal(&[1], 5, &bytes[..90_000]);
            assert_eq!(world.read(1, 5, V2, 0..90_000).unwrap().bytes, bytes[..90_000], "{hanging_op}");
            assert!(world.nodes[1].alarms.is_empty(), "{hanging_op}: {:?}", world.nodes[1].alarms);
        }
    }
}

#[test]
fn lagging_replica_receives_in_flight_data_before_it_is_sealed() {
    let bytes = pattern(300_000);
    for durability in [Durability::Sync, Durability::Async] {
        let mut world = World::new();
        let grant = world.open_chunk(5, durability);
        // The last replica has not created its file or written the data yet.
        world.nodes[2].delayed_ops = &["create: false", "create: true"];
        world.append(5, 1, 0, &bytes);
        for node in 0..3 {
            world.order(node, fence(&grant, node, bytes.len() as u64));
        }
        world.run();
        assert_eq!((world.last_vote(0).is_some(), world.last_vote(2)), (true, None));
        world.seal(&[0, 1, 2], 5, &bytes);
        assert_eq!(world.state(2, 5), Some(ReplicaState::Open));
        world.nodes[2].delayed_ops = &[];
        world.complete_all_delayed(2);
        assert_eq!(world.state(2, 5), Some(ReplicaState::Sealed), "{durability}");
        assert_eq!(world.read(2, 5, V2, 0..300_000).unwrap().bytes, bytes);
    }
}

#[test]
fn a_short_or_different_replica_is_not_sealed() {
    let (mut world, _) = World::with_written(b"short");
    world.seal(&[0], 5, b"short of it");
    assert_eq!(world.state(0, 5), Some(ReplicaState::Damaged));
    world.seal(&[1], 5, b"shirt");
    assert_eq!(world.state(1, 5), Some(ReplicaState::Damaged));
    world.restart(1, true);
    assert_eq!(world.state(1, 5), Some(ReplicaState::Damaged), "damage is remembered");
}

#[test]
fn an_empty_chunk_can_be_sealed() {
    let mut world = World::new();
    world.open_chunk(5, Durability::Sync);
    world.seal(&[0, 1], 5, b"");
    world.restart(0, true);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed));
    world.pass(20_000);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed));
    assert!(world.nodes[0].alarms.is_empty());
}

/// Server 0 loses power while it seals an empty chunk. Of the unsynced directory entries, only the sidecar's
/// survives.
#[test]
fn file_of_an_empty_chunk_is_durable_before_its_sidecar() {
    let mut world = World::new();
    let grant = world.grant(5, Durability::Sync);
    world.nodes[0].disk.failing = Some(("chunks/05", DiskError::NoSpace));
    world.open(&grant);
    world.append(5, 1, 0, b"no room for this");
    world.nodes[0].disk.failing = None;
    world.nodes[0].hanging_op = Some(DIRECTORY_SYNC);
    world.seal(&[0, 1], 5, b"");
    world.nodes[0].hanging_op = None;
    world.nodes[0].disk.keep(|name| name.ends_with(".meta"));
    world.restart(0, true);
    assert_ne!(world.state(0, 5), Some(ReplicaState::Damaged));
    assert_eq!(world.nodes[0].alarms, [""; 0]);
}
