//! Tests of duplicate replicas: the same chunk on two volumes of one server.

use super::*;

/// Gives server 0 a sealed replica on each of two volumes, and delays the completion of the first step of
/// quarantining one. Also returns the duplicate's volume.
fn two_replicas(bytes: &[u8]) -> (World, u16) {
    let mut world = World::with_two_volumes();
    world.store(&[0, 1, 2], 5, bytes);
    world.copy_files_from(0, 5, 1);
    world.restart_with_delays(0, false, &["quarantine/chunk-"]);
    assert!(world.has_delayed_results(0), "the duplicate is being quarantined");
    world.nodes[0].delayed_ops = &[];
    let duplicate = 1 - world.view(0, 5).unwrap().volume_index;
    (world, duplicate)
}

/// Deletes server 0's files of chunk 5 on one volume.
fn delete_replica(world: &mut World, volume: u16) {
    let disk = &mut world.nodes[0].disk;
    for path in disk.find("chunks/05/chunk-").iter().filter(|path| path.volume == volume) {
        disk.delete(path);
    }
}

#[test]
fn one_of_two_duplicate_replicas_is_quarantined() {
    let bytes = pattern(10_000);
    let (mut world, duplicate) = two_replicas(&bytes);
    world.complete_delayed(0);
    let files = world.nodes[0].disk.find("chunks/05/chunk-");
    assert!(files.len() == 2 && files.iter().all(|path| path.volume != duplicate), "{files:?}");
    assert_eq!(world.nodes[0].disk.find("quarantine/chunk-").len(), 2);
    assert_eq!(world.read(0, 5, V2, 0..10_000).unwrap().bytes, bytes);
}

#[test]
fn intact_duplicate_is_kept_whichever_of_the_two_is_corrupt_or_unreadable() {
    let bytes = pattern(10_000);
    for (bad, is_corrupt) in [(0, true), (1, true), (0, false), (1, false)] {
        let mut world = World::with_two_volumes();
        world.store(&[0, 1, 2], 5, &bytes);
        world.copy_files_from(0, 5, 1);
        let disk = &mut world.nodes[0].disk;
        let data = disk.find("chunks/05/chunk-").into_iter().find(|path| path.volume == bad).unwrap();
        if is_corrupt {
            disk.flip(&data, 9_000);
        } else {
            world.nodes[0].disk.failing = Some((data_reads_of_5(&world, bad), io_error()));
        }
        world.restart(0, true);
        let preferred = world.view(0, 5).map(|r| (r.state, r.volume_index));
        assert_eq!(preferred, Some((ReplicaState::Sealed, 1 - bad)), "corrupt: {is_corrupt}");
        assert_eq!(world.read(0, 5, V2, 0..10_000).unwrap().bytes, bytes);
        assert_eq!(world.nodes[0].disk.find("chunks/05/chunk-").len(), 2);
    }
}

#[test]
fn replica_in_memory_does_not_evict_an_unreadable_one_on_disk() {
    for on_disk in [0, 1] {
        let mut world = World::with_two_volumes();
        world.store(&[0, 1, 2], 5, b"bytes");
        world.copy_files_from(0, 5, 1);
        world.media = (0..2).map(|volume| (volume != on_disk).then_some(Medium::Ram)).collect();
        world.while_failing(0, reads_of_5(on_disk), io_error(), |world| world.restart(0, false));
        world.pass(60_000);
        assert_eq!(world.read(0, 5, V2, 0..5).unwrap().bytes, &b"bytes"[..]);
        delete_replica(&mut world, 1 - on_disk);
        world.restart(0, true);
        let preferred = world.view(0, 5).map(|r| (r.state, r.volume_index));
        assert_eq!(preferred, Some((ReplicaState::Sealed, on_disk)));
    }
}

#[test]
fn sealed_replica_in_memory_does_not_evict_an_unsealed_one_on_disk() {
    let mut world = World::with_two_volumes();
    world.store(&[1], 5, b"bytes");
    world.copy_files_from(1, 5, 1);
    world.media = vec![None, Some(Medium::Ram)];
    world.restart(0, false);
    world.pass(60_000);
    assert_eq!(world.view(0, 5).map(|r| (r.state, r.volume_index)), Some((ReplicaState::Sealed, 1)));
    delete_replica(&mut world, 1);
    world.restart(0, true);
    assert_eq!(world.view(0, 5).map(|r| (r.state, r.ready)), Some((ReplicaState::Fenced, 5)));
}

#[test]
fn stale_replica_does_not_evict_an_unreadable_newer_one() {
    for is_sidecar_readable in [true, false] {
        let mut world = World::with_two_volumes();
        let grant = world.write(5, b"bytes");
        world.fence(0, &grant);
        world.fence(1, &grant);
        world.seal(&[0], 5, b"bytes");
        let newer = SealedChunk { version: ChunkVersion(V2.0 + 1), ..sealed(5, b"bytes") };
        world.deliver_order(1, ToServer::Seal { base: V1, sealed: newer });
        world.copy_files_from(1, 5, 1);
        let failing = if is_sidecar_readable { data_reads_of_5(&world, 1) } else { reads_of_5(1) };
        world.while_failing(0, failing, io_error(), |world| world.restart(0, false));
        world.pass(60_000);
        world.restart(0, true);
        let preferred = world.view(0, 5).map(|r| (r.state, r.version));
        assert_eq!(preferred, Some((ReplicaState::Sealed, newer.version)));
        assert_eq!(world.nodes[0].disk.find("chunks/05/chunk-").len(), 2);
    }
}

#[test]
fn intact_replica_that_is_marked_as_damaged_is_preferred_to_a_corrupt_duplicate() {
    for is_journal_corrupt in [false, true] {
        let mut world = World::with_two_volumes();
        world.store(&[0, 1, 2], 5, b"bytes");
        world.copy_files_from(0, 5, 1);
        let disk = &mut world.nodes[0].disk;
        let data = disk.find("chunks/05/chunk-").into_iter().find(|path| path.volume == 1).unwrap();
        disk.flip(&data, 2);
        world.while_failing(0, reads_of_5(0), io_error(), |world| {
            if is_journal_corrupt {
                world.flip(0, "journal-", 30);
                world.restart(0, true);
                assert_eq!(world.view(0, 5).map(|r| r.volume_index), Some(0));
            } else {
                assert!(world.read(0, 5, V2, 0..5).is_err());
            }
        });
        world.restart(0, true);
        world.pass(60_000);
        assert_eq!(world.view(0, 5).map(|r| (r.state, r.volume_index)), Some((ReplicaState::Sealed, 0)));
    }
}

#[test]
fn copy_is_rejected_until_the_duplicate_is_quarantined() {
    let bytes = pattern(10_000);
    let (mut world, duplicate) = two_replicas(&bytes);
    let chunk = ChunkId(5);
    let volume = world.nodes[0].volumes[usize::from(1 - duplicate)];
    world.deliver_order(0, ToServer::Drop { chunk, version: V2, volume, reason: DropReason::Excess });
    let copy = |world: &mut World| {
        world.copy_to(duplicate, sealed(5, &bytes), false);
        world.copy_outcome(0).expect("a response")
    };
    assert!(copy(&mut world).is_some_and(|reason| reason.contains("being quarantined")));
    world.complete_all_delayed(0);
    assert_eq!(copy(&mut world), None);
    world.pass(200);
    let copied = world.view(0, 5).unwrap();
    assert_eq!((copied.state, copied.volume_index), (ReplicaState::Sealed, duplicate));
    assert_eq!(world.read(0, 5, V2, 0..10_000).unwrap().bytes, bytes);
}

/// Restarts server 0 with an unsealed replica on one volume and a sealed copy on the other, cuts the power
/// after `steps` disk operations, and restarts it again. Returns the alarms, or `None` if recovery takes
/// fewer steps.
fn alarms_after(steps: usize) -> Option<Vec<String>> {
    let mut world = World::with_two_volumes();
    world.store(&[1, 2], 5, b"promised");
    let other = 1 - world.view(0, 5).unwrap().volume_index;
    world.copy_files_from(1, 5, other);
    if !world.restart_by_steps(0, false, steps) {
        return None;
    }
    world.restart(0, true);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed));
    assert_eq!(world.nodes[0].disk.find("chunks/05/chunk-").len(), 2, "the duplicate's files are gone");
    Some(world.nodes[0].alarms.clone())
}

#[test]
fn journal_forgets_an_unsealed_duplicate_before_its_file_is_moved() {
    let alarms: Vec<_> = (0..).map_while(alarms_after).collect();
    assert!(alarms.len() > 20, "{} steps", alarms.len());
    assert!(alarms.iter().all(Vec::is_empty), "{alarms:?}");
}

#[test]
fn damaged_duplicate_that_cannot_be_moved_stays_damaged_through_a_journal_rewrite() {
    let config = ChunkserverConfig { journal_bytes: 4_096, ..<_>::default() };
    let mut world = World::journaling(config.clone());
    world.volumes = 2;
    world.restart(0, false);
    world.store(&[0, 1], 5, b"bytes");
    world.pass(config.lazy_sync_ms + 200);
    world.flip(0, "chunks/05/chunk-", 2);
    assert!(world.read(0, 5, V2, 0..5).is_err());
    world.copy_files_from(1, 5, 1);
    world.while_failing(0, "quarantine/chunk-", io_error(), |world| world.restart(0, false));
    let journal = world.nodes[0].disk.first("journal-");
    (0x20..0x30).for_each(|chunk| drop(world.write(chunk, &pattern(500))));
    assert_ne!(world.nodes[0].disk.first("journal-"), journal, "the journal was rewritten");
    delete_replica(&mut world, 1);
    world.restart(0, true);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Damaged));
}

/// Returns a world in which server 0 has two replicas of chunk 5. Only the journal has the data of the one on
/// volume 0, whose write-back has failed, and the sidecar of the one on volume 1 was unreadable at startup.
fn unwritten_fallback() -> World {
    let mut world = World::journaling(ChunkserverConfig::default());
    world.volumes = 2;
    world.restart(0, false);
    let grant = world.write(5, b"bytes");
    world.fence(0, &grant);
    world.seal(&[0, 1], 5, b"bytes");
    world.config.journal_bytes = 4_096;
    assert_eq!(world.view(0, 5).unwrap().volume_index, 0);
    world.copy_files_from(1, 5, 1);
    let first_journal = &["Read { path: DiskPath { volume: 0, name: \"journal-"];
    world.while_failing(0, reads_of_5(1), io_error(), |world| {
        world.restart_with_delays(0, false, first_journal)
    });
    world.nodes[0].delayed_ops = &[];
    world.while_failing(0, "SyncAll", io_error(), |world| world.complete_all_delayed(0));
    world.nodes[0].disk.keep(|name| name.ends_with(".meta"));
    world.nodes[0].disk.fail_sync_unreported("chunks/05/");
    assert_eq!(world.view(0, 5).map(|r| (r.state, r.volume_index)), Some((ReplicaState::Damaged, 1)));
    world
}

#[test]
fn unwritten_duplicate_of_an_unreadable_replica_keeps_its_journaled_data() {
    let mut world = unwritten_fallback();
    let journal = world.nodes[0].disk.first("journal-");
    (0x20..0x40).for_each(|chunk| drop(world.write(chunk, &pattern(500))));
    let disk = &mut world.nodes[0].disk;
    assert_ne!(disk.first("journal-"), journal, "the journal was rewritten");
    for unreadable in disk.find("chunks/05/chunk-").iter().filter(|path| path.volume == 1) {
        disk.delete(unreadable);
    }
    world.restart(0, true);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed));
    assert_eq!(world.read(0, 5, V2, 0..5).unwrap().bytes, &b"bytes"[..]);
}

/// Returns a world in which server 0 has a fenced replica of chunk 5 on volume 0, and a sealed one on volume
/// 1 that it knows to be corrupt.
fn fenced_fallback() -> World {
    let mut world = World::with_two_volumes();
    world.store(&[1], 5, b"bytes");
    assert_eq!(world.view(0, 5).unwrap().volume_index, 0);
    world.copy_files_from(1, 5, 1);
    let disk = &mut world.nodes[0].disk;
    let data = disk.find("chunks/05/chunk-").into_iter().find(|path| path.volume == 1).unwrap();
    disk.perform(&DiskRequest::Truncate { path: data.clone(), length: 2 }).unwrap();
    disk.perform(&DiskRequest::Sync(data)).unwrap();
    world.restart(0, false);
    assert_eq!(world.view(0, 5).map(|r| (r.state, r.volume_index)), Some((ReplicaState::Damaged, 1)));
    world
}

#[test]
fn corrupt_sealed_replica_does_not_evict_an_intact_unsealed_one() {
    let mut world = fenced_fallback();
    delete_replica(&mut world, 1);
    world.restart(0, true);
    assert_eq!(world.view(0, 5).map(|r| (r.state, r.ready)), Some((ReplicaState::Fenced, 5)));
}

#[test]
fn copy_or_drop_removes_a_duplicate_that_stayed_in_place() {
    for (kind, start) in [unwritten_fallback, fenced_fallback].into_iter().enumerate() {
        for target in [Some(0), Some(1), None] {
            let mut world = start();
            let chunk = ChunkId(5);
            let volume = world.nodes[0].volumes[1];
            match target {
                Some(target) => world.copy_to(target, sealed(5, b"bytes"), false),
                None => world.deliver_order(
                    0,
                    ToServer::Drop { chunk, version: V2, volume, reason: DropReason::Stale },
                ),
            }
            let files = world.nodes[0].disk.find("chunks/05/chunk-");
            let volumes: Vec<u16> = files.iter().map(|path| path.volume).collect();
            assert_eq!(
                volumes,
                target.map_or(Vec::new(), |volume| vec![volume, volume]),
                "{kind} {target:?}"
            );
            world.restart(0, true);
            assert_eq!(world.state(0, 5), target.map(|_| ReplicaState::Sealed), "{kind} {target:?}");
        }
    }
}

#[test]
fn duplicate_is_quarantined_once_the_unreadable_replica_is_verified() {
    let mut world = unwritten_fallback();
    world.pass(60_000);
    assert_eq!(world.view(0, 5).map(|r| (r.state, r.volume_index)), Some((ReplicaState::Sealed, 1)));
    let files = world.nodes[0].disk.find("chunks/05/chunk-");
    assert!(files.len() == 2 && files.iter().all(|path| path.volume == 1), "{files:?}");
}
