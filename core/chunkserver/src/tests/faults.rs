//! Tests of transient disk faults and invalid requests: acknowledged data must be neither lost nor needlessly
//! discarded.

use super::*;
use crate::{Chunkserver, ChunkserverSetup};

#[test]
fn seal_that_hits_a_disk_error_succeeds_on_retry() {
    let bytes = pattern(100_000);
    for failing in ["staging/", "Rename", "chunks/05\"", "Truncate", "Read {"] {
        for error in [io(), DiskError::NoSpace] {
            let (mut world, _) = World::with_written(&bytes);
            world.nodes[0].disk.failing = Some((failing, error));
            world.seal(&[0], 5, &bytes[..90_000]);
            assert_eq!(world.state(0, 5), Some(ReplicaState::Fenced), "{failing}");
            world.nodes[0].disk.failing = None;
            world.pass(6_000);
            world.seal(&[0], 5, &bytes[..90_000]);
            assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed), "{failing}");
            assert_eq!(world.read(0, 5, V2, 0, 90_000).unwrap().bytes, bytes[..90_000], "{failing}");
            world.restart(0, true);
            assert_eq!(world.read(0, 5, V2, 0, 90_000).unwrap().bytes, bytes[..90_000], "{failing}");
            assert!(world.nodes[0].alarms.is_empty(), "{failing}: {:?}", world.nodes[0].alarms);
        }
    }
}

#[test]
fn recovery_repeats_a_lost_truncation_of_unjournaled_bytes() {
    let mut world = World::new();
    world.begin(5, Durability::Sync);
    world.nodes[0].disk.failing = Some((DATA_SYNC, DiskError::NoSpace));
    world.append(5, 1, 0, &pattern(17_000));
    // The data reaches the disk anyway, but the truncation does not.
    world.nodes[0].disk.keep(|_| true);
    world.seal(&[0], 5, &[]);
    world.nodes[0].disk.failing = None;
    world.restart(0, true);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed));
    assert_eq!(world.contents(0, "chunks/05/").len(), 0, "the surplus bytes are truncated");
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
    world.while_failing(0, DATA_SYNC, io(), |world| world.seal(&[0], 5, b"promised"));
    world.seal(&[0], 5, b"promised");
    assert_eq!(world.read(0, 5, V2, 0, 8).unwrap().bytes, &b"promised"[..]);
}

#[test]
fn vote_excludes_bytes_whose_sync_ran_out_of_space() {
    let (mut world, grant) = World::with_written(b"kept");
    world.while_failing(0, DATA_SYNC, DiskError::NoSpace, |world| world.append(5, 2, 4, b" and lost"));
    assert_eq!(world.fence(0, &grant), prefix(b"kept"));
}

#[test]
fn startup_on_a_full_disk_serves_reads_and_keeps_acknowledged_data() {
    let mut world = World::new();
    world.store(&[0], 4, b"sealed");
    let grant = world.write(5, b"promised");
    world.nodes[0].disk.full = true;
    for power in [false, true] {
        world.restart(0, power);
        assert_eq!(world.read(0, 4, V2, 0, 6).unwrap().bytes, &b"sealed"[..]);
        assert_eq!(world.state(0, 5), Some(ReplicaState::Fenced));
        assert!(world.nodes[0].alarms.is_empty(), "{:?}", world.nodes[0].alarms);
        assert_eq!(world.nodes[0].disk.find("journal").len(), 1);
    }
    let vote = prefix(b"promised");
    world.nodes[0].disk.full = false;
    assert_eq!(world.fence(0, &grant), vote);
    world.restart(0, true);
    assert_eq!(world.fence(0, &grant), vote);
}

#[test]
fn a_new_volume_on_a_full_disk_takes_chunks_when_there_is_space() {
    /// `CLUSTER` in an identity file, as it appears in the debug output of a disk request.
    const ITS_CLUSTER: &str = r"\xab\x89gE#\x01\0\0";
    let mut world = World::new();
    world.nodes[0].disk = MemoryDisk::new();
    world.nodes[0].disk.failing = Some((ITS_CLUSTER, DiskError::NoSpace));
    world.restart(0, false);
    world.pass(3_000);
    assert!(!world.reported_volumes()[0].writable);
    assert!(world.nodes[0].alarms.is_empty(), "{:?}", world.nodes[0].alarms);
    world.nodes[0].disk.failing = None;
    world.pass(3_000);
    assert!(world.reported_volumes()[0].writable);
}

#[test]
fn a_drop_on_a_full_disk_is_not_taken_for_damage_by_the_next_process() {
    let mut world = World::with(|config| config.quarantine_ms = 1_000);
    world.write(5, b"gone");
    world.nodes[0].disk.failing = Some((JOURNAL_WRITE, DiskError::NoSpace));
    world.seal(&[0], 5, b"gone");
    world.drop_replica(5, V2, DropReason::Reclaimed);
    assert_eq!(world.state(0, 5), None, "the drop frees space although the journal cannot be written");
    for _ in 0..2 {
        world.pass(3_000);
        assert_eq!(
            world.nodes[0].disk.find("quarantine/").len(),
            1,
            "the sidecar stays as evidence of the seal"
        );
        world.nodes[0].disk.failing = None;
        world.nodes[0].disk.full = true;
        world.restart(0, false);
        assert_eq!(world.state(0, 5), None);
    }
    world.nodes[0].disk.full = false;
    world.pass(5_000);
    assert_eq!(world.nodes[0].disk.find("quarantine/").len(), 0);
    world.restart(0, true);
    assert!(world.state(0, 5).is_none() && world.nodes[0].alarms.is_empty(), "{:?}", world.nodes[0].alarms);
}

/// The chunk is sealed below its acknowledged length and dropped. The process dies between the moves of the
/// sidecar and the data file, before the journal has forgotten the unsealed replica.
#[test]
fn recovery_finishes_an_interrupted_drop() {
    let (mut world, _) = World::with_written(&pattern(10_000));
    world.nodes[0].stuck = Some(JOURNAL_WRITE);
    world.seal(&[0], 5, &pattern(100));
    world.nodes[0].late = &["quarantine/chunk-"];
    world.drop_replica(5, V2, DropReason::Reclaimed);
    assert_eq!(world.nodes[0].disk.find("quarantine/").len(), 1, "the sidecar");
    world.restart(0, false);
    assert_eq!(world.nodes[0].disk.find("chunks/05/").len(), usize::from(world.state(0, 5).is_some()));
    assert_eq!(world.state(0, 5), None);
}

#[test]
fn a_volume_whose_space_cannot_be_measured_is_out_of_use_until_a_restart() {
    let mut world = World::with_sealed(b"kept");
    world.nodes[0].disk.failing = Some(("Space", io()));
    world.pass(3_100);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Damaged));
    assert!(world.nodes[0].alarms.iter().any(|alarm| alarm.contains("can't be measured")));
    assert!(world.nodes[0].machine.readiness().is_err());
    world.nodes[0].disk.failing = None;
    world.restart(0, false);
    assert_eq!(world.read(0, 5, V2, 0, 4).unwrap().bytes, &b"kept"[..]);
}

#[test]
fn scrubber_reinstates_a_sealed_replica_after_a_transient_read_error() {
    let mut world = World::with_sealed(b"sound");
    world.nodes[0].disk.failing = Some((reads_of_5(0), io()));
    assert!(world.read(0, 5, V2, 0, 5).is_err());
    assert_eq!(world.state(0, 5), Some(ReplicaState::Damaged));
    world.nodes[0].disk.failing = None;
    world.to_master.clear();
    world.pass(30_000);
    assert_eq!(world.read(0, 5, V2, 0, 5).unwrap().bytes, &b"sound"[..]);
    let told =
        world.told(0).any(|m| matches!(m, FromServer::ReplicaChanged(r) if r.state == ReplicaState::Sealed));
    assert!(told, "the master learns that the replica is intact");
    world.restart(0, true);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed));
}

#[test]
fn scrubber_does_not_reinstate_a_replica_on_a_failed_volume() {
    let mut world = World::with_sealed(b"sound");
    world.nodes[0].late = &["Read { path: DiskPath { volume: 0, name: \"chunks/05/"];
    world.pass(30_000);
    world.nodes[0].disk.failing = Some(("journal-", io()));
    world.write(6, b"fails");
    assert_eq!(world.state(0, 5), Some(ReplicaState::Damaged));
    world.nodes[0].disk.failing = None;
    world.nodes[0].late = &[];
    world.answer_late(0);
    world.pass(30_000);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Damaged));
}

#[test]
fn unsealed_replica_keeps_its_vote_after_a_transient_read_error() {
    let (mut world, grant) = World::with_written(b"sound");
    let vote = world.fence(0, &grant);
    assert!(world.while_failing(0, reads_of_5(0), io(), |world| world.read(0, 5, V1, 0, 5)).is_err());
    assert_eq!(world.fence(0, &grant), vote);
}

#[test]
fn damage_found_in_a_half_sealed_replica_is_remembered_over_every_restart() {
    let bytes = pattern(150_000);
    let (mut world, _) = World::with_written(&bytes);
    // The sidecar is in place, and the journal has not forgotten the unsealed replica.
    world.while_failing(0, "Truncate", io(), |world| world.seal(&[0], 5, &bytes[..100_000]));
    world.flip(0, "chunks/05/", 10);
    assert!(world.read(0, 5, V1, 0, 100_000).is_err());
    for _ in 0..3 {
        assert_eq!(world.state(0, 5), Some(ReplicaState::Damaged));
        world.restart(0, false);
    }
}

#[test]
fn damage_record_does_not_apply_to_a_later_replica() {
    let mut world = World::new();
    world.nodes[2].disk.failing = Some((DATA_SYNC, io()));
    let grant = world.write(5, b"promised");
    assert_eq!(world.state(2, 5), Some(ReplicaState::Damaged));
    world.nodes[2].disk.failing = None;
    world.restart(2, true);
    assert_eq!(world.fence(2, &grant), Vote::Absent, "it was never READY");
    world.fence(0, &grant);
    world.complete(2, &grant, prefix(b"promised"), "cs0");
    world.seal(&[2], 5, b"promised");
    world.restart(2, true);
    assert_eq!(world.state(2, 5), Some(ReplicaState::Sealed));
}

#[test]
fn a_file_removed_while_it_is_written_is_damage_and_never_gets_a_hole() {
    let bytes = pattern(20_000);
    let (mut world, grant) = World::with_written(&bytes[..10_000]);
    world.delete(2, "chunks/05/");
    world.append(5, 2, 10_000, &bytes[10_000..]);
    assert_eq!(world.state(2, 5), Some(ReplicaState::Damaged));
    assert_eq!(world.fence(2, &grant), Vote::Damaged);

    // Here the file is removed after the stream has ended. Completion must not write the missing bytes after
    // a hole.
    let grant = world.write(6, &bytes[..10_000]);
    world.lose(1, World::dial(2));
    world.append(6, 2, 10_000, &bytes[10_000..]);
    world.fence(1, &grant);
    world.fence(2, &grant);
    world.delete(2, "chunks/06/");
    world.complete(2, &grant, prefix(&bytes), "cs1");
    assert_eq!(world.state(2, 6), Some(ReplicaState::Damaged));
    assert!(world.nodes[2].disk.find("chunks/06/").is_empty());
}

#[test]
fn failed_write_leaves_acknowledged_data_intact() {
    for durability in [Durability::Sync, Durability::Async] {
        let mut world = World::new();
        let grant = world.begin(5, durability);
        world.append(5, 1, 0, b"promised");
        world.while_failing(0, "Write { path: DiskPath { volume: 0, name: \"chunks/05/", io(), |world| {
            world.append(5, 2, 8, b" and not")
        });
        assert!(matches!(world.failure(), Some(ChunkError::Disk { .. })));
        let vote = prefix(b"promised");
        assert_eq!(world.fence(0, &grant), vote);
        world.restart(0, durability == Durability::Sync);
        assert_eq!(world.fence(0, &grant), vote);
        world.seal(&[0], 5, b"promised");
        assert_eq!(world.read(0, 5, V2, 0, 8).unwrap().bytes, &b"promised"[..]);
        assert!(world.nodes[0].alarms.is_empty());
    }
}

#[test]
fn scrubber_finds_a_corrupt_sidecar_although_its_checksums_are_cached() {
    let mut world = World::with_sealed(b"sound");
    world.flip(0, ".meta", 30);
    assert!(world.read(0, 5, V2, 0, 5).is_ok());
    world.pass(20_000);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Damaged));
}

#[test]
fn tombstones_end_with_their_session() {
    let mut world = World::with(|config| config.journal_bytes = 2_000);
    let first = world.grant(1, Durability::Sync);
    for chunk in 1..=40 {
        let grant = world.grant(chunk, Durability::Sync);
        assert_eq!(world.fence(0, &grant), Vote::Absent);
    }
    assert_eq!(
        world.nodes[0].machine.store.tombstones.len(),
        40,
        "tombstones are kept while the session lasts"
    );
    world.lose(0, Peer::Dial(Address::new("master")));
    world.pass(3_000);
    for chunk in 41..=120 {
        let grant = world.grant(chunk, Durability::Sync);
        assert_eq!(world.fence(0, &grant), Vote::Absent);
    }
    assert_eq!(world.nodes[0].machine.store.tombstones.len(), 80);
    // A grant whose tombstone is gone is rejected because of its old session.
    world.open(&first);
    assert_eq!(world.failure(), Some(ChunkError::WrongIncarnation(ChunkId(1))));
}

#[test]
fn a_chunk_id_that_would_share_a_file_with_another_chunk_is_refused() {
    let mut world = World::new();
    let bytes = pattern(1_000);
    world.store(&[0, 1, 2], 5, &bytes);
    let mut grant = world.grant(5 | 1 << 62, Durability::Sync);
    world.open(&grant);
    world.say(0, data(5 | 1 << 62, 1, 0, b"overwritten"));
    assert!(matches!(world.failure(), Some(ChunkError::OutOfBounds(_) | ChunkError::UnknownChunk(_))));
    for node in 0..3 {
        assert_eq!(world.read(node, 5, V2, 0, 1_000).unwrap().bytes, bytes);
    }
    // The highest version must not cause an overflow either.
    grant = world.grant(6, Durability::Sync);
    grant.version = ChunkVersion(u32::MAX);
    world.open(&grant);
    world.fence(0, &grant);
    let asked = ChunkVersion(1);
    assert!(world.read(0, 6, asked, 0, 0).is_err());
}

#[test]
fn two_copies_of_one_volume_are_refused() {
    let mut world = World::new();
    let node = &mut world.nodes[0];
    let identity = node.disk.first("cairn-volume");
    let bytes = node.disk.contents(&identity);
    node.disk.write(&DiskPath { volume: 1, ..identity }, 0, &bytes);
    let mut machine =
        Chunkserver::new(ChunkserverSetup { volumes: 2, ..setup(0, 1, 2, &ChunkserverConfig::default()) });
    let mut inputs = Vec::from([Input::Wake]);
    let mut halted = None;
    while let Some(input) = inputs.pop() {
        for effect in effects_of(&mut machine, Time(1), input) {
            match effect {
                Effect::Disk { op, request } if halted.is_none() => {
                    inputs.push(Input::DiskDone { op, result: node.disk.perform(&request) });
                }
                Effect::Halt { reason, .. } => halted = Some(reason),
                _ => {}
            }
        }
    }
    assert!(halted.expect("refused").contains("copies of"));
}

#[test]
fn false_commit_claim_is_ignored_and_tiny_records_are_limited() {
    let mut world = World::new();
    let mut grant = world.grant(5, Durability::Sync);
    grant.members.truncate(1);
    grant.addresses.truncate(1);
    grant.quorum = 1;
    world.open(&grant);
    world.nodes[0].stuck = Some(DATA_SYNC);
    let AppendMessage::Data { chunk, version, writer, payload, .. } = data(5, 1, 0, b"x") else { panic!() };
    let claim = AppendMessage::Data { chunk, version, writer, record: 1, committed: u64::MAX, payload };
    world.say(0, claim);
    assert_eq!(world.view(0, 5).unwrap().committed, 0, "nothing is durable");
    let mut record = 1;
    while world.failure().is_none() && record < 100_000 {
        record += 1;
        world.append(5, record, record - 1, b"x");
    }
    assert!(matches!(world.failure(), Some(ChunkError::Busy(_))));
    assert!(record < 20_000, "refused after {record} records");
}
