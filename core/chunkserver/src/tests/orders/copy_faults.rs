//! Copies between connected servers, with crashes, corrupt replicas and busy sources.

use super::*;

#[test]
fn a_corrupt_block_is_never_served_and_is_repaired_by_copy() {
    let mut world = World::new();
    let bytes = pattern(400_000);
    let sealed = world.store(&[0, 1, 2], 5, &bytes);
    world.flip(0, "chunks/05/", 300_000);
    assert_eq!(world.read(0, 5, V2, 0..100_000).unwrap().bytes, bytes[..100_000], "other blocks are good");
    let offset = 300_000 / 65_536 * 65_536;
    let chunk = ChunkId(5);
    assert_eq!(world.read(0, 5, V2, 290_000..310_000), Err(ChunkError::DataCorrupt { chunk, offset }));
    assert_eq!(world.state(0, 5), Some(ReplicaState::Damaged));
    world.copy(0, sealed, &["cs1", "cs2"]);
    assert_eq!(world.copy_outcome(0), Some(None));
    assert_eq!(world.read(0, 5, V2, 0..400_000).unwrap().bytes, bytes);
    assert_eq!(world.nodes[0].disk.find("quarantine/").len(), 2);
    world.restart(0, true);
    assert_eq!(world.read(0, 5, V2, 0..400_000).unwrap().bytes, bytes);
}

#[test]
fn copy_fails_over_to_another_source() {
    let mut world = World::new();
    let bytes = pattern(300_000);
    let sealed = world.store(&[1, 2], 5, &bytes);
    world.flip(1, "chunks/05/", 1);
    world.copy(0, sealed, &["cs1", "cs2"]);
    assert_eq!(world.copy_outcome(0), Some(None));
    assert_eq!(world.read(0, 5, V2, 0..300_000).unwrap().bytes, bytes);
}

#[test]
fn copy_of_an_existing_replica_reports_its_volume() {
    let mut world = World::new();
    let bytes = pattern(10_000);
    let sealed = world.store(&[0, 1], 5, &bytes);
    let before = world.to_master.len();
    world.copy(0, sealed, &["cs1"]);
    let messages: Vec<_> =
        world.to_master[before..].iter().filter(|(from, _)| *from == 0).map(|(_, message)| message).collect();
    let volume = world.nodes[0].volumes[0];
    let [FromServer::ReplicaChanged(report), FromServer::CopyDone { error: None, .. }] = messages[..] else {
        panic!("{messages:?}")
    };
    assert_eq!((report.volume, report.state, report.crc), (volume, ReplicaState::Sealed, sealed.crc));
}

#[test]
fn a_copy_without_a_good_source_fails_and_leaves_nothing() {
    let (mut world, _) = World::with_written(b"bytes");
    let other = sealed(5, b"other");
    world.seal(&[1], 5, b"bytes");
    let order = copy(&world, 0, SealedChunk { version: V2, ..other }, &["cs1"]);
    world.fence(0, &world.grant(5, Durability::Sync).clone());
    world.deliver_order(0, order);
    assert!(world.copy_outcome(0).unwrap().is_some());
    assert_eq!(world.nodes[0].disk.find("staging/").len(), 0);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Fenced), "the old replica is untouched");
}

#[test]
fn a_crash_at_every_step_of_a_copy_leaves_the_old_or_the_new_or_none() {
    let bytes = pattern(100_000);
    for hanging_op in ["staging/", "Rename", "quarantine", DIRECTORY_SYNC, ".meta", "Sync("] {
        for loses_power in [false, true] {
            let mut world = World::new();
            let sealed = world.store(&[0, 1, 2], 5, &bytes);
            world.flip(0, "chunks/05/", 7);
            let order = copy(&world, 0, sealed, &["cs1"]);
            assert!(world.read(0, 5, V2, 0..10).is_err());
            world.nodes[0].hanging_op = Some(hanging_op);
            world.deliver_order(0, order);
            world.restart(0, loses_power);
            if world.state(0, 5) == Some(ReplicaState::Sealed) {
                assert_eq!(world.read(0, 5, V2, 0..100_000).unwrap().bytes, bytes, "{hanging_op}");
            }
            world.copy(0, sealed, &["cs1"]);
            assert_eq!(world.copy_outcome(0), Some(None), "{hanging_op}");
            assert_eq!(world.read(0, 5, V2, 0..100_000).unwrap().bytes, bytes, "{hanging_op}");
        }
    }
}

#[test]
fn crash_before_the_journal_forgets_the_damage_does_not_affect_the_copy() {
    let bytes = pattern(100_000);
    for fell_behind in [true, false] {
        for (hanging_op, loses_power) in
            [(JOURNAL_WRITE, false), (JOURNAL_WRITE, true), (JOURNAL_SYNC, false), (JOURNAL_SYNC, true)]
        {
            let (mut world, _) = World::with_written(&bytes[..10_000]);
            if fell_behind {
                world.lose(1, World::dial(2));
            }
            world.append(5, 2, 10_000, &bytes[10_000..]);
            let sealed = world.seal(&[0, 1, 2], 5, &bytes);
            if !fell_behind {
                world.flip(2, "chunks/05/", 7);
                assert!(world.read(2, 5, V2, 0..10).is_err());
            }
            assert_eq!(world.state(2, 5), Some(ReplicaState::Damaged));
            let alarms = world.nodes[2].alarms.clone();
            world.nodes[2].hanging_op = Some(hanging_op);
            let order = copy(&world, 2, sealed, &["cs1"]);
            world.deliver_order(2, order.clone());
            world.restart(2, loses_power);
            assert_eq!(world.nodes[2].alarms, alarms, "{fell_behind} {hanging_op} {loses_power}");
            world.deliver_order(2, order);
            world.restart(2, true);
            assert_eq!(world.read(2, 5, V2, 0..100_000).unwrap().bytes, bytes);
            assert_eq!(world.nodes[2].alarms, alarms, "{fell_behind} {hanging_op} {loses_power}");
        }
    }
}

#[test]
fn an_unsealed_replica_is_forgotten_before_a_copy_takes_its_place() {
    for hanging_op in ["SyncDir(DiskPath { volume: 0, name: \"quarantine\" })", JOURNAL_SYNC] {
        let mut world = World::new();
        let sealed = world.store(&[1, 2], 5, b"bytes");
        world.nodes[0].hanging_op = Some(hanging_op);
        world.copy(0, sealed, &["cs1"]);
        world.nodes[0].hanging_op = None;
        world.restart(0, false);
        assert_eq!(world.nodes[0].alarms, [""; 0], "{hanging_op}");
        world.copy(0, sealed, &["cs1"]);
        assert_eq!(world.read(0, 5, V2, 0..5).unwrap().bytes, &b"bytes"[..]);
        world.restart(0, true);
        assert_eq!(world.read(0, 5, V2, 0..5).unwrap().bytes, &b"bytes"[..]);
        assert_eq!(world.nodes[0].alarms, [""; 0], "{hanging_op}");
    }
}

#[test]
fn only_the_newest_queued_copy_order_is_executed() {
    let mut world = World::new();
    let sealed = world.store(&[1, 2], 5, b"bytes");
    world.nodes[0].delayed_ops = &["staging"];
    for sources in [&["cs1"][..], &["cs2"], &["cs1", "cs2"], &["cs2", "cs1"]] {
        world.copy(0, sealed, sources);
    }
    world.nodes[0].delayed_ops = &[];
    world.complete_all_delayed(0);
    world.pass(1_000);
    assert_eq!(
        world.master_messages(0).filter(|message| matches!(message, FromServer::CopyDone { .. })).count(),
        2
    );
}

/// A copy requests all of its 16 pieces at once from two servers that each accept one read at a time.
#[test]
fn copy_reduces_its_concurrency_to_what_the_sources_accept() {
    let mut world = World::with(|config| {
        config.reads_per_connection = 1;
        config.copy_reads = 16;
        config.copy_read_bytes = 65_536;
    });
    let bytes = pattern(1_048_576);
    let sealed = world.store(&[1, 2], 5, &bytes);
    world.copy(0, sealed, &["cs1", "cs2"]);
    assert_eq!(world.copy_outcome(0).expect("the copy ended"), None);
}

#[test]
fn copy_waits_while_its_source_is_busy() {
    let mut world = World::with(|config| config.reads_per_connection = 1);
    for (chunk, bytes) in [(5, b"first"), (6, b"later")] {
        world.store(&[1], chunk, bytes);
    }
    world.nodes[1].hanging_op = Some("Read {");
    world.copy(0, sealed(5, b"first"), &["cs1"]);
    world.copy(0, sealed(6, b"later"), &["cs1"]);
    assert_eq!(world.copy_outcome(0), None, "neither copy has failed");
    world.nodes[1].hanging_op = None;
    world.lose(1, world.conn(0, 1));
    world.pass(1_500);
    assert_eq!(world.copy_outcome(0), Some(None));
    assert_eq!(world.read(0, 6, V2, 0..5).unwrap().bytes, &b"later"[..]);
}

#[test]
fn newer_order_replaces_a_copy_that_its_source_refuses() {
    let mut world = World::with(|config| config.reads_per_connection = 1);
    let first = world.store(&[1], 5, b"first");
    let later = world.store(&[1, 2], 6, b"later");
    world.nodes[1].hanging_op = Some("Read {");
    world.copy(0, first, &["cs1"]);
    world.copy(0, later, &["cs1"]);
    world.copy(0, later, &["cs2"]);
    assert_eq!(world.read(0, 6, V2, 0..5).unwrap().bytes, &b"later"[..], "no retry was awaited");
}

#[test]
fn copy_fails_if_its_source_stays_busy() {
    let mut world = World::with(|config| config.reads_per_connection = 0);
    let sealed = world.store(&[1], 5, b"bytes");
    world.order(0, copy(&world, 0, sealed, &["cs1"]));
    world.pass(10_000);
    assert!(matches!(world.copy_outcome(0), Some(Some(_))));
}

#[test]
fn copy_completes_when_the_old_replicas_volume_fails() {
    let mut world = World::with_two_volumes();
    let sealed = world.store(&[1, 2], 5, b"sealed without it");
    assert_eq!(world.view(0, 5).map(|replica| replica.volume_index), Some(0));
    // That volume's journal must forget the unsealed replica before the copy replaces it on the other volume.
    world.nodes[0].disk.failing = Some((JOURNAL_WRITE, io_error()));
    world.copy_to(1, sealed, false);
    assert_eq!(world.copy_outcome(0), Some(None));
    assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed));
}
