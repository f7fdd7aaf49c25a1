//! Tests of fencing, voting, completion and sealing.

use super::*;

#[test]
fn a_fence_stops_the_stream_and_survives_power_loss() {
    let (mut world, grant) = World::with_written(b"abc");
    let vote = prefix(b"abc");
    assert_eq!(world.fence(0, &grant), vote);
    world.append(5, 2, 3, b"late");
    assert_eq!(world.failure(), Some(ChunkError::Fenced { chunk: ChunkId(5), version: V1 }));
    world.restart(0, true);
    assert_eq!(world.fence(0, &grant), vote);
    assert_eq!(world.fence(0, &grant), vote, "a repeated fence gets the same vote");
}

#[test]
fn a_vote_syncs_what_was_staged_first() {
    let mut world = World::new();
    let grant = world.begin(5, Durability::Sync);
    world.nodes[2].stuck = Some(DATA_SYNC);
    world.append(5, 1, 0, b"staged");
    // The stream's own sync never completes, so there is no vote.
    world.obey(2, fence(&grant, 2, 0));
    assert_eq!(world.last_vote(2), None);
    world.restart(2, true);
    assert_eq!(world.state(2, 5), None, "nothing was acknowledged, so the file is quarantined");
    assert_eq!(world.fence(2, &grant), Vote::Absent);
}

#[test]
fn fencing_an_absent_chunk_rejects_later_opens_even_after_a_restart() {
    let mut world = World::new();
    let grant = world.grant(5, Durability::Sync);
    assert_eq!(world.fence(0, &grant), Vote::Absent);
    world.open(&grant);
    assert_eq!(world.failure(), Some(ChunkError::Fenced { chunk: ChunkId(5), version: V1 }));
    world.restart(0, true);
    assert_eq!(world.fence(0, &grant), Vote::Absent);
    world.to_client.clear();
    let mut again = grant.clone();
    again.members[0] = world.member(0);
    world.open(&again);
    assert_eq!(world.failure(), Some(ChunkError::Fenced { chunk: ChunkId(5), version: V1 }));
}

#[test]
fn duplicate_open_is_rejected_after_the_replica_was_dropped() {
    let (mut world, grant) = World::with_written(b"abc");
    world.seal(&[0], 5, b"abc");
    world.drop_replica(5, V2, DropReason::Reclaimed);
    world.to_client.clear();
    world.open(&grant);
    assert_eq!(world.state(0, 5), None);
    assert_eq!(world.failure(), Some(ChunkError::Fenced { chunk: ChunkId(5), version: V1 }));
}

#[test]
fn only_the_newest_upload_chunks_are_remembered() {
    let limit = crate::pipeline::REMEMBERED_UPLOAD_CHUNKS;
    let mut world = World::new();
    for chunk in 1..limit as u64 + 3 {
        world.begin(chunk, Durability::Sync);
        world.drop_replica(chunk, V1, DropReason::Reclaimed);
    }
    assert!(world.nodes[0].machine.table_sizes().contains(&("upload chunks", limit)));
}

#[test]
fn shorter_replica_is_completed_from_a_longer_one() {
    let bytes = pattern(200_000);
    let (mut world, grant) = World::with_written(&bytes[..10_000]);
    world.lose(1, World::dial(2));
    world.append(5, 2, 10_000, &bytes[10_000..]);
    assert_eq!(world.fence(1, &grant), prefix(&bytes));
    assert_eq!(world.fence(2, &grant), prefix(&bytes[..10_000]));
    world.complete(2, &grant, prefix(&bytes), "cs1");
    assert_eq!(world.last_vote(2), Some(prefix(&bytes)));
    world.restart(2, true);
    assert_eq!(world.fence(2, &grant), prefix(&bytes));
}

#[test]
fn replica_that_voted_absent_can_be_completed() {
    let mut world = World::new();
    let bytes = pattern(70_000);
    let mut grant = world.grant(5, Durability::Sync);
    let absent = grant.members.pop().unwrap();
    grant.addresses.pop();
    world.open(&grant);
    world.append(5, 1, 0, &bytes);
    grant.members.push(absent);
    assert_eq!(world.fence(2, &grant), Vote::Absent);
    world.fence(0, &grant);
    world.complete(2, &grant, prefix(&bytes), "cs0");
    assert_eq!(world.last_vote(2), Some(prefix(&bytes)));
    world.seal(&[2], 5, &bytes);
    world.restart(2, true);
    assert_eq!(world.state(2, 5), Some(ReplicaState::Sealed));
}

#[test]
fn failed_sync_during_completion_voids_only_a_vote_that_has_data() {
    let bytes = pattern(70_000);
    let mut world = World::new();
    let mut grant = world.grant(5, Durability::Sync);
    let absent = grant.members.pop().unwrap();
    grant.addresses.pop();
    world.open(&grant);
    world.append(5, 1, 0, &bytes[..10_000]);
    world.lose(0, World::dial(1));
    world.append(5, 2, 10_000, &bytes[10_000..]);
    grant.members.push(absent);
    assert_eq!(world.fence(0, &grant), prefix(&bytes));
    assert_eq!(world.fence(1, &grant), prefix(&bytes[..10_000]));
    assert_eq!(world.fence(2, &grant), Vote::Absent);
    for (node, vote) in [(1, Vote::Damaged), (2, prefix(&[]))] {
        world.while_failing(node, DATA_SYNC, io(), |world| {
            world.complete(node, &grant, prefix(&bytes), "cs0")
        });
        assert_eq!(world.last_vote(node), Some(vote));
    }
    world.complete(2, &grant, prefix(&bytes), "cs0");
    world.restart(2, true);
    assert_eq!(world.fence(2, &grant), prefix(&bytes));
    assert_eq!(world.contents(2, "chunks/05/"), bytes);
}

#[test]
fn a_seal_cuts_inside_a_block_and_survives_power_loss() {
    let bytes = pattern(200_000);
    let (mut world, _) = World::with_written(&bytes);
    let kept = &bytes[..150_000];
    world.seal(&[0, 1, 2], 5, kept);
    for node in 0..3 {
        assert_eq!(world.state(node, 5), Some(ReplicaState::Sealed));
        assert_eq!(world.read(node, 5, V2, 0, 150_000).unwrap().bytes, kept);
        world.restart(node, true);
        assert_eq!(world.state(node, 5), Some(ReplicaState::Sealed));
        let part = world.read(node, 5, V2, 65_000, 70_000).unwrap();
        assert_eq!(part.bytes, kept[65_000..135_000]);
        assert!(part.is_intact());
        assert!(matches!(world.read(node, 5, V2, 150_000, 1), Err(ChunkError::BeyondEnd { .. })));
        // A reader that follows a file knows its tail by the version before the seal.
        assert_eq!(world.read(node, 5, V1, 0, 1).unwrap().bytes, kept[..1]);
        assert!(matches!(world.read(node, 5, ChunkVersion(9), 0, 1), Err(ChunkError::WrongVersion { .. })));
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
    for stuck in steps {
        for power in [false, true] {
            let (mut world, grant) = World::with_written(&bytes);
            world.nodes[1].stuck = Some(stuck);
            world.seal(&[1], 5, &bytes[..90_000]);
            world.restart(1, power);
            match world.state(1, 5).unwrap() {
                ReplicaState::Fenced => {
                    assert_eq!(world.fence(1, &grant), prefix(&bytes), "{stuck}");
                }
                state => assert_eq!(state, ReplicaState::Sealed, "{stuck}"),
            }
            world.seal(&[1], 5, &bytes[..90_000]);
            assert_eq!(world.read(1, 5, V2, 0, 90_000).unwrap().bytes, bytes[..90_000], "{stuck}");
            assert!(world.nodes[1].alarms.is_empty(), "{stuck}: {:?}", world.nodes[1].alarms);
        }
    }
}

/// Kills server 1 after it has renamed a sidecar into place but before it has synced the directory. Recovery
/// then loses power after `steps` disk operations. Returns the replica's state after the next startup, or
/// `None` if recovery takes fewer steps.
fn named_and_killed(steps: usize) -> Option<ReplicaState> {
    let bytes = pattern(100_000);
    let (mut world, _) = World::with_written(&bytes);
    world.nodes[1].stuck = Some(DIRECTORY_SYNC);
    world.seal(&[1], 5, &bytes[..90_000]);
    if !world.restart_by_steps(1, false, steps) {
        return None;
    }
    world.restart(1, true);
    world.state(1, 5)
}

#[test]
fn recovery_truncates_a_sealed_file_only_once_its_sidecar_is_durable() {
    let ends: Vec<_> = (0..).map_while(named_and_killed).collect();
    assert!(ends.len() > 20, "{} steps", ends.len());
    assert!(ends.contains(&ReplicaState::Fenced) && ends.contains(&ReplicaState::Sealed), "{ends:?}");
    assert!(!ends.contains(&ReplicaState::Damaged), "{ends:?}");
}

#[test]
fn lost_truncation_is_repeated_after_the_journal_forgot_the_replica() {
    let bytes = pattern(100_000);
    let (mut world, _) = World::with_written(&bytes);
    world.nodes[1].late = &["Truncate"];
    world.seal(&[1], 5, &bytes[..90_000]);
    world.restart(1, false);
    world.restart(1, true);
    assert_eq!(world.state(1, 5), Some(ReplicaState::Sealed));
    assert_eq!(world.read(1, 5, V2, 0, 90_000).unwrap().bytes, bytes[..90_000]);
    assert!(world.nodes[1].alarms.is_empty(), "{:?}", world.nodes[1].alarms);
    let files = world.nodes[1].disk.find("chunks/05/");
    let lengths: Vec<usize> = files.iter().map(|path| world.nodes[1].disk.contents(path).len()).collect();
    assert!(lengths.contains(&90_000), "{lengths:?}");
}

#[test]
fn damaged_journal_never_marks_a_sealed_replica_damaged() {
    let bytes = pattern(100_000);
    for late in ["Truncate", "journal-"] {
        let (mut world, _) = World::with_written(&bytes);
        world.write(6, b"unsealed");
        // The corruption hits the journal records of these chunks.
        (7..10).for_each(|chunk| drop(world.write(chunk, b"unsealed")));
        world.nodes[1].late = if late == "Truncate" { &["Truncate"] } else { &["journal-"] };
        world.seal(&[1], 5, &bytes[..90_000]);
        world.flip(1, "journal-", world.contents(1, "journal-").len() / 2);
        // The `Forget` records of the first startup may not be durable when the power fails.
        world.nodes[1].disk.failing = Some((JOURNAL_WRITE, DiskError::NoSpace));
        world.restart(1, false);
        assert_eq!(world.state(1, 5), Some(ReplicaState::Sealed), "{late}");
        assert_eq!(world.state(1, 6), Some(ReplicaState::Damaged), "{late}");
        world.nodes[1].disk.failing = None;
        for _ in 0..2 {
            world.restart(1, true);
            assert_eq!(world.state(1, 5), Some(ReplicaState::Sealed), "{late}");
            assert_eq!(world.state(1, 6), Some(ReplicaState::Damaged), "{late}");
            assert_eq!(world.read(1, 5, V2, 0, 90_000).unwrap().bytes, bytes[..90_000], "{late}");
        }
    }
}

#[test]
fn lagging_replica_receives_in_flight_data_before_it_is_sealed() {
    let bytes = pattern(300_000);
    for durability in [Durability::Sync, Durability::Async] {
        let mut world = World::new();
        let grant = world.begin(5, durability);
        // The last replica has not created its file or written the data yet.
        world.nodes[2].late = &["create: false", "create: true"];
        world.append(5, 1, 0, &bytes);
        for node in 0..3 {
            world.order(node, fence(&grant, node, bytes.len() as u64));
        }
        world.run();
        assert_eq!((world.last_vote(0).is_some(), world.last_vote(2)), (true, None));
        world.seal(&[0, 1, 2], 5, &bytes);
        assert_eq!(world.state(2, 5), Some(ReplicaState::Open));
        world.nodes[2].late = &[];
        world.answer_all(2);
        assert_eq!(world.state(2, 5), Some(ReplicaState::Sealed), "{durability}");
        assert_eq!(world.read(2, 5, V2, 0, 300_000).unwrap().bytes, bytes);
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
    world.begin(5, Durability::Sync);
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
    world.nodes[0].stuck = Some(DIRECTORY_SYNC);
    world.seal(&[0, 1], 5, b"");
    world.nodes[0].stuck = None;
    world.nodes[0].disk.keep(|name| name.ends_with(".meta"));
    world.restart(0, true);
    assert_ne!(world.state(0, 5), Some(ReplicaState::Damaged));
    assert_eq!(world.nodes[0].alarms, [""; 0]);
}

#[test]
fn an_older_fence_is_superseded_by_the_seal() {
    let (mut world, grant) = World::with_written(b"x");
    world.seal(&[0], 5, b"x");
    assert_eq!(world.fence(0, &grant), Vote::Superseded { version: V2 });
}

#[test]
fn damage_below_the_acknowledged_length_causes_a_damaged_vote() {
    let bytes = pattern(100_000);
    let (mut world, grant) = World::with_written(&bytes);
    world.flip(0, "chunks/05/", 70_000);
    world.restart(0, true);
    assert_eq!(world.fence(0, &grant), Vote::Damaged);
    world.delete(1, "chunks/05/");
    world.restart(1, true);
    assert_eq!(world.fence(1, &grant), Vote::Damaged);
}

#[test]
fn damaged_journal_gives_the_volume_a_new_id() {
    let (mut world, grant) = World::with_written(b"unsealed");
    world.store(&[0], 6, b"sealed");
    world.flip(0, "journal-", 60);
    let before = world.nodes[0].volumes.clone();
    world.restart(0, true);
    assert_ne!(world.nodes[0].volumes, before);
    assert_eq!(world.fence(0, &grant), Vote::OtherIncarnation);
    assert_eq!(world.state(0, 6), Some(ReplicaState::Sealed));
    world.restart(0, true);
    assert_eq!(world.state(0, 6), Some(ReplicaState::Sealed));
    let fresh = world.write(7, b"goes on");
    assert!(matches!(world.fence(0, &fresh), Vote::Prefix { length: 7, .. }));
}
