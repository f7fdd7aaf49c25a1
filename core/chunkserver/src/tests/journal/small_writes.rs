//! Tests of small writes, which become durable in the journal first and in their files later.

use super::*;

fn world() -> World {
    World::journaling(ChunkserverConfig::default())
}

/// Returns a world in which server 0 has sealed chunk 9 but has not synced its volume yet.
fn sealed_world() -> World {
    let mut world = world();
    let grant = world.write(9, b"bytes");
    world.fence(0, &grant);
    world.seal(&[0], 9, b"bytes");
    world
}

/// Returns the number of syncs on server 0's disk since the count was `since`.
fn syncs(world: &World, since: u64) -> u64 {
    world.nodes[0].disk.syncs - since
}

#[test]
fn small_file_takes_one_sync_each_for_ready_vote_and_seal() {
    let mut world = world();
    world.write(4, b"tiny");
    // The first write has already made the shared chunk directory durable.
    let before = world.nodes[0].disk.syncs;
    let grant = world.write(0x104, b"small");
    assert_eq!((world.committed(), syncs(&world, before)), (5, 1), "READY takes one sync");
    assert!(matches!(world.fence(0, &grant), Vote::Prefix { length: 5, .. }));
    assert_eq!(syncs(&world, before), 2, "the vote");
    world.seal(&[0], 0x104, b"small");
    assert_eq!(syncs(&world, before), 3, "the seal");
}

#[test]
fn small_files_survive_power_loss_at_every_stage() {
    for stage in 0..4 {
        let mut world = world();
        let grant = world.write(9, b"first");
        world.append(9, 2, 5, b" and second");
        if stage > 0 {
            world.fence(0, &grant);
        }
        if stage > 1 {
            world.seal(&[0], 9, b"first and second");
        }
        if stage > 2 {
            world.pass(ChunkserverConfig::default().lazy_sync_ms + 1_000);
        }
        for loses_power in [true, false, true] {
            world.restart(0, loses_power);
            let state = if stage > 1 { ReplicaState::Sealed } else { ReplicaState::Fenced };
            assert_eq!(world.state(0, 9), Some(state), "stage {stage}");
            assert_eq!(world.contents(0, "chunks/09/"), b"first and second", "stage {stage}");
        }
        assert!(world.nodes[0].alarms.is_empty(), "{:?}", world.nodes[0].alarms);
    }
}

#[test]
fn large_write_waits_for_a_sync_of_its_chunk_file() {
    let mut world = world();
    let bytes = pattern(200_000);
    world.nodes[0].hanging_op = Some(DATA_SYNC);
    world.nodes[1].hanging_op = world.nodes[0].hanging_op;
    world.write(5, &bytes);
    assert_eq!(world.committed(), 0, "the chunk file is synced first");
}

#[test]
fn failed_volume_sync_is_followed_by_a_sync_of_each_file() {
    let mut world = sealed_world();
    world.nodes[0].disk.failing = Some(("SyncAll", io_error()));
    world.pass(ChunkserverConfig::default().lazy_sync_ms + 200);
    assert!(!world.view(0, 9).unwrap().is_durable, "durability is unknown after the failed sync");
    world.nodes[0].disk.failing = None;
    world.pass(ChunkserverConfig::default().lazy_sync_ms + 200);
    assert!(world.view(0, 9).unwrap().is_durable);
    world.restart(0, true);
    assert_eq!(world.state(0, 9), Some(ReplicaState::Sealed));
}

#[test]
fn failed_volume_sync_discards_small_writes_that_are_not_journaled_yet() {
    let mut world = sealed_world();
    let grant = world.open_chunk(5, Durability::Sync);
    world.nodes[0].delayed_ops = &["Write { path: DiskPath { volume: 0, name: \"chunks/05/"];
    world.append(5, 1, 0, b"bytes");
    assert!(world.has_delayed_results(0), "the write is in flight");
    let due = ChunkserverConfig::default().lazy_sync_ms + 200;
    world.while_failing(0, "SyncAll", io_error(), |world| world.pass(due));
    world.nodes[0].delayed_ops = &[];
    world.complete_all_delayed(0);
    assert_eq!(world.fence(0, &grant), prefix(b""));
}

#[test]
fn sealed_replica_survives_a_damaged_journal() {
    let mut world = sealed_world();
    world.flip(0, "journal-", 30);
    world.restart(0, false);
    assert_eq!(world.state(0, 9), Some(ReplicaState::Sealed), "the page cache has it");
    assert!(!world.view(0, 9).unwrap().is_durable, "the replica is not durable yet");
}

#[test]
fn damage_found_beside_a_corrupt_journal_is_remembered_once_the_journal_is_idle() {
    for steps in 0.. {
        let mut world = sealed_world();
        // The corruption hits the records of these chunks, so the journal keeps the data of the first.
        (10..20).for_each(|chunk| drop(world.write(chunk, b"unsealed")));
        world.nodes[0].disk.keep(|name| name.starts_with("chunks/"));
        world.flip(0, "chunks/09/chunk-", 2);
        world.flip(0, "journal-", world.contents(0, "journal-").len() / 2);
        let is_interrupted = world.restart_by_steps(0, true, steps);
        let is_recorded =
            world.state(0, 9) == Some(ReplicaState::Damaged) && world.nodes[0].machine.is_journaled();
        world.restart(0, false);
        assert!(!is_recorded || world.state(0, 9) == Some(ReplicaState::Damaged), "after {steps} steps");
        if !is_interrupted {
            return assert!(is_recorded);
        }
    }
}

#[test]
fn sidecar_that_was_unreadable_while_the_journal_was_corrupt_is_not_trusted_later() {
    for is_lost in [false, true] {
        let mut world = sealed_world();
        world.nodes[0].disk.keep(|name| name.starts_with("chunks/"));
        if is_lost {
            let data = world.nodes[0].disk.first("chunks/09/chunk-");
            world.nodes[0].disk.zero(&data, 0..5);
        }
        world.flip(0, "journal-", 30);
        world.config.journal_bytes = 4_096;
        world.while_failing(0, READS_OF_9, io_error(), |world| {
            world.restart(0, true);
            world.outgrow_journal(0x20..0x30, 500);
        });
        world.restart(0, false);
        assert_eq!(world.state(0, 9), Some(ReplicaState::Damaged), "data lost: {is_lost}");
        world.pass(60_000);
        assert_eq!(world.state(0, 9) == Some(ReplicaState::Damaged), is_lost);
    }
}

#[test]
fn a_file_that_was_removed_does_not_come_back_with_a_hole() {
    for is_sealed in [false, true] {
        let mut world = world();
        let mut bytes = pattern(200_000);
        let grant = world.write(9, &bytes);
        bytes.extend_from_slice(b"a small end");
        world.append(9, 2, 200_000, b"a small end");
        if is_sealed {
            world.fence(0, &grant);
            world.seal(&[0], 9, &bytes);
        }
        world.delete(0, "chunks/09/");
        world.restart(0, false);
        assert_eq!(world.state(0, 9), Some(ReplicaState::Damaged), "sealed: {is_sealed}");
    }
}

/// The voted bytes must survive if a sync of their file fails and a later volume sync succeeds.
#[test]
fn journal_keeps_data_after_a_failed_file_sync_despite_a_volume_sync() {
    let mut world = World::journaling(ChunkserverConfig { journal_bytes: 4_096, ..<_>::default() });
    let grant = world.write(9, b"bytes");
    world.fence(0, &grant);
    // The replica is ordered to complete itself from a longer one, but cannot sync its own data.
    world.while_failing(0, "Sync(DiskPath { volume: 0, name: \"chunks/09/", io_error(), |world| {
        world.complete(0, &grant, Vote::Prefix { length: 16, crc: 1 }, "cs1")
    });
    world.pass(ChunkserverConfig::default().lazy_sync_ms + 1_000);
    // Force a journal rewrite, which discards data that counts as written back.
    (0x20..0x40).for_each(|chunk| drop(world.write(chunk, &pattern(500))));
    world.restart(0, true);
    let disk = &mut world.nodes[0].disk;
    let found = disk.find("chunks/09/");
    assert!(found.first().is_some_and(|path| disk.contents(path) == b"bytes"));
}

#[test]
fn small_writes_stay_in_the_journal_when_the_sync_of_a_large_one_finds_no_space() {
    let config = ChunkserverConfig { journal_bytes: 4_096, small_write_bytes: 600, ..<_>::default() };
    let mut world = World::journaling(config);
    world.write(9, b"bytes");
    world.while_failing(0, "Sync(DiskPath { volume: 0, name: \"chunks/09/", DiskError::NoSpace, |world| {
        world.append(9, 2, 5, &pattern(1_000))
    });
    world.pass(ChunkserverConfig::default().lazy_sync_ms + 1_000);
    world.outgrow_journal(0x20..0x40, 500);
    world.restart(0, true);
    assert_eq!(world.view(0, 9).map(|view| (view.state, view.ready)), Some((ReplicaState::Fenced, 5)));
}

const READS_OF_9: &str = "Read { path: DiskPath { volume: 0, name: \"chunks/09/";

/// Returns a world in which server 0 has fenced chunk 9 and written its sidecar to the page cache, but has
/// not journaled the seal.
fn half_sealed_world(config: ChunkserverConfig) -> World {
    let mut world = World::journaling(config);
    let grant = world.write(9, b"bytes");
    world.fence(0, &grant);
    world.nodes[0].hanging_op = Some(JOURNAL_WRITE);
    world.seal(&[0], 9, b"bytes");
    assert_eq!(world.state(0, 9), Some(ReplicaState::Fenced));
    world
}

#[test]
fn a_sidecar_whose_sync_failed_is_written_again_even_if_the_journal_does_not_know_the_seal() {
    let mut world = half_sealed_world(ChunkserverConfig::default());
    world.nodes[0].disk.fail_sync_unreported(".meta");
    for loses_power in [false, true] {
        world.restart(0, loses_power);
        assert_eq!(world.state(0, 9), Some(ReplicaState::Sealed), "power lost: {loses_power}");
    }
}

#[test]
fn failed_sync_of_an_earlier_process_does_not_fail_the_volume() {
    let mut world = world();
    world.write(9, b"promised");
    world.nodes[0].hanging_op = Some(JOURNAL_WRITE);
    world.append(9, 2, 8, b", and this not yet");
    world.nodes[0].disk.fail_sync_unreported("chunks/09/");
    world.restart(0, false);
    assert_eq!(world.nodes[0].halted, None);
    assert_eq!(world.state(0, 9), Some(ReplicaState::Fenced));
}

#[test]
fn journal_rewrite_keeps_the_records_of_a_replica_with_an_unreadable_sidecar() {
    let mut world = half_sealed_world(ChunkserverConfig { journal_bytes: 4_096, ..<_>::default() });
    world.nodes[0].disk.failing = Some((READS_OF_9, io_error()));
    world.restart(0, false);
    assert_eq!(world.state(0, 9), Some(ReplicaState::Damaged));
    world.outgrow_journal(0x20..0x30, 500);
    world.nodes[0].disk.failing = None;
    world.restart(0, true);
    assert_eq!(world.state(0, 9), Some(ReplicaState::Fenced));
    assert_eq!(world.contents(0, "chunks/09/chunk-"), b"bytes");
}

#[test]
fn journal_keeps_the_data_when_an_unsynced_sidecar_becomes_readable_again() {
    for loses_power in [false, true] {
        let mut world = half_sealed_world(ChunkserverConfig::default());
        // The sidecar happens to survive a power loss, but none of the data does.
        world.nodes[0].disk.keep(|name| name.ends_with(".meta"));
        world.while_failing(0, READS_OF_9, io_error(), |world| world.restart(0, loses_power));
        world.pass(60_000);
        let expected = Some(if loses_power { ReplicaState::Damaged } else { ReplicaState::Sealed });
        assert_eq!(world.state(0, 9), expected, "power lost: {loses_power}");
        world.restart(0, true);
        assert_eq!(world.state(0, 9), Some(ReplicaState::Sealed), "power lost: {loses_power}");
        assert_eq!(world.contents(0, "chunks/09/chunk-"), b"bytes", "power lost: {loses_power}");
    }
}

/// Returns a world in which server 0 has read a flipped bit in chunk 9, whose seal is durable only in the
/// journal.
fn damaged_world() -> World {
    let mut world = sealed_world();
    world.flip(0, "chunks/09/chunk-", 2);
    assert!(world.read(0, 9, V2, 0..5).is_err());
    world
}

#[test]
fn damage_record_survives_write_back() {
    let mut world = damaged_world();
    world.pass(ChunkserverConfig::default().lazy_sync_ms + 200);
    world.restart(0, false);
    assert_eq!(world.state(0, 9), Some(ReplicaState::Damaged));
}

#[test]
fn damage_record_survives_a_torn_journal_write_after_write_back() {
    for surviving in (0..200).step_by(4) {
        let mut world = damaged_world();
        let journal = world.nodes[0].disk.first("journal-");
        let length = (world.contents(0, "journal-").len() + surviving) as u64;
        world.pass(ChunkserverConfig::default().lazy_sync_ms + 200);
        // Tear whatever was appended since. A rewritten journal is a new file, which cannot be torn.
        let disk = &mut world.nodes[0].disk;
        if disk.first("journal-") == journal && disk.contents(&journal).len() as u64 > length {
            disk.perform(&DiskRequest::Truncate { path: journal.clone(), length }).unwrap();
            disk.perform(&DiskRequest::Sync(journal)).unwrap();
        }
        world.restart(0, true);
        assert_eq!(world.state(0, 9), Some(ReplicaState::Damaged), "{surviving} bytes kept");
    }
}

#[test]
fn replica_that_verifies_before_write_back_keeps_its_journaled_data() {
    for wait_ms in [0, ChunkserverConfig::default().lazy_sync_ms + 200] {
        let mut world = damaged_world();
        world.flip(0, "chunks/09/chunk-", 2);
        world.deliver_order(0, ToServer::Verify { chunk: ChunkId(9), version: V2 });
        world.pass(wait_ms);
        world.restart(0, true);
        world.pass(60_000);
        assert_eq!(world.read(0, 9, V2, 0..5).unwrap().bytes, &b"bytes"[..], "after {wait_ms} ms");
    }
}

#[test]
fn damaged_replica_without_a_sidecar_is_repaired_from_the_journal() {
    let mut world = damaged_world();
    world.delete(0, ".meta");
    world.restart(0, false);
    assert_eq!(world.state(0, 9), Some(ReplicaState::Damaged));
    world.pass(60_000);
    assert_eq!(world.state(0, 9), Some(ReplicaState::Sealed), "the scrubber has verified the replica");
}

#[test]
fn journal_of_a_small_volume_stays_far_below_the_configured_size() {
    let mut world = World::journaling(ChunkserverConfig { reserve_bytes: 0, ..<_>::default() });
    world.nodes[0].disk.free = 16 << 20;
    world.restart(0, false);
    let bytes = pattern(50_000);
    let mut largest = 0;
    for chunk in 1..=80 {
        world.store(&[0, 1, 2], chunk, &bytes);
        let disk = &mut world.nodes[0].disk;
        let journal = disk.find("journal-").remove(0);
        largest = largest.max(disk.contents(&journal).len());
    }
    assert!((bytes.len()..3 << 19).contains(&largest), "{largest}");
    world.restart(0, true);
    assert!((1..=80).all(|chunk| world.state(0, chunk) == Some(ReplicaState::Sealed)));
}

/// Gives server 0 an unsealed replica with a sidecar, whose data is durable only in the journal. Then starts
/// `discard`, and cuts the power after `steps` disk operations. Returns `None` if there are fewer.
fn interrupted_discard(discard: fn(&mut World), steps: usize) -> Option<World> {
    let mut world = sealed_world();
    world.seal(&[1], 9, b"bytes");
    world.while_failing(0, "SyncAll", io_error(), |world| world.restart(0, false));
    assert_eq!(world.state(0, 9), Some(ReplicaState::Fenced));
    let disk = &mut world.nodes[0].disk;
    disk.keep(|name| name.ends_with(".meta"));
    disk.fail_sync();
    disk.keep(|name| name.starts_with("chunks/"));
    world.nodes[0].delayed_ops = &[""];
    discard(&mut world);
    for _ in 0..steps {
        world.has_delayed_results(0).then(|| world.complete_delayed(0))?;
    }
    world.restart(0, true);
    Some(world)
}

#[test]
fn interrupted_drop_or_copy_does_not_turn_unwritten_data_into_a_sealed_replica() {
    let discards: [fn(&mut World); 2] = [
        |world| world.drop_replica(9, V2, DropReason::Stale),
        |world| world.copy(0, sealed(9, b"bytes"), &["cs1"]),
    ];
    for (kind, discard) in discards.into_iter().enumerate() {
        let mut states = Vec::new();
        while let Some(mut world) = interrupted_discard(discard, states.len()) {
            let state = world.state(0, 9);
            if state.is_some() {
                let read = world.read(0, 9, V2, 0..5).map(|payload| payload.bytes);
                assert_eq!(read, Ok(b"bytes"[..].into()), "kind {kind}, step {}", states.len());
            }
            assert_eq!(world.nodes[0].alarms, [""; 0], "kind {kind}, step {}", states.len());
            states.push(state);
        }
        assert!(states.len() > 5 && states.contains(&None), "kind {kind}: {states:?}");
    }
}

#[test]
fn journal_rewrite_during_a_copy_does_not_mark_the_old_replica_as_damaged() {
    let mut world = World::journaling(ChunkserverConfig { journal_bytes: 4_096, ..<_>::default() });
    let grant = world.write(9, b"bytes");
    world.fence(0, &grant);
    world.while_failing(0, ".meta", DiskError::NoSpace, |world| world.seal(&[0, 1], 9, b"bytes"));
    world.nodes[0].delayed_ops = &["quarantine/chunk-"];
    world.copy(0, sealed(9, b"bytes"), &["cs1"]);
    assert!(world.has_delayed_results(0), "the copy is moving the sidecar that the seal may have left");
    world.outgrow_journal(0x20..0x30, 500);
    world.restart(0, true);
    assert_eq!(world.view(0, 9).map(|view| (view.state, view.ready)), Some((ReplicaState::Fenced, 5)));
}
