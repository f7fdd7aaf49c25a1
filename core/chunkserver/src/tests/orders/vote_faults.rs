//! Fences, votes and completion on connected servers, with crashes and disk errors.

use super::*;

#[test]
fn vote_excludes_bytes_whose_sync_ran_out_of_space() {
    let (mut world, grant) = World::with_written(b"kept");
    world.while_failing(0, DATA_SYNC, DiskError::NoSpace, |world| world.append(5, 2, 4, b" and lost"));
    assert_eq!(world.fence(0, &grant), prefix(b"kept"));
}

#[test]
fn unsealed_replica_keeps_its_vote_after_a_transient_read_error() {
    let (mut world, grant) = World::with_written(b"sound");
    let vote = world.fence(0, &grant);
    assert!(world.while_failing(0, reads_of_5(0), io_error(), |world| world.read(0, 5, V1, 0..5)).is_err());
    assert_eq!(world.fence(0, &grant), vote);
}

#[test]
fn damage_record_does_not_apply_to_a_later_replica() {
    let mut world = World::new();
    world.nodes[2].disk.failing = Some((DATA_SYNC, io_error()));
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
    let grant = world.open_chunk(5, Durability::Sync);
    world.nodes[2].hanging_op = Some(DATA_SYNC);
    world.append(5, 1, 0, b"staged");
    // The stream's own sync never completes, so there is no vote.
    world.deliver_order(2, fence(&grant, 2, 0));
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
    let mut new_grant = grant.clone();
    new_grant.members[0] = world.member(0);
    world.open(&new_grant);
    assert_eq!(world.failure(), Some(ChunkError::Fenced { chunk: ChunkId(5), version: V1 }));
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
        world.while_failing(node, DATA_SYNC, io_error(), |world| {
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
