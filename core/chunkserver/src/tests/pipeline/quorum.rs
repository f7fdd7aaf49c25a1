//! Tests of opening chunks, appending and committing.

use super::*;

#[test]
fn a_record_is_committed_once_two_of_three_hold_it_durably() {
    let mut world = World::new();
    assert!(world.nodes.iter().all(|n| n.machine.is_ready()));
    let bytes = pattern(100_000);
    world.nodes[1].hanging_op = Some(DATA_SYNC);
    world.nodes[2].hanging_op = world.nodes[1].hanging_op;
    world.write(5, &bytes);
    assert_eq!(world.committed(), 0, "only one server has synced");
    assert_eq!(world.view(1, 5).unwrap().staged, 100_000);

    let mut world = World::new();
    world.nodes[2].hanging_op = Some(DATA_SYNC);
    world.write(5, &bytes);
    assert_eq!(world.committed(), 100_000);
    assert_eq!(world.failure(), None);
}

#[test]
fn only_writes_that_wait_for_a_sync_get_disk_hints() {
    let hints = |durability| {
        let mut world = World::new();
        world.open_chunk(5, durability);
        world.nodes[0].hinted.clear();
        world.append(5, 1, 0, &pattern(100_000));
        world.read(0, 5, V1, 0..10).unwrap();
        let hint_and_path =
            |(hint, request): &(DiskHint, DiskRequest)| (*hint, request.path().unwrap().name[..7].into());
        world.nodes[0].hinted.iter().map(hint_and_path).collect::<Vec<(DiskHint, String)>>()
    };
    let read = (DiskHint::CacheIfRepeated, "chunks/".into());
    let data = (DiskHint::Growing, "chunks/".into());
    let journal = (DiskHint::SyncFollows, "journal".into());
    assert_eq!(hints(Durability::Sync), [data, journal, read.clone()]);
    assert_eq!(hints(Durability::Async), [read]);
}

#[test]
fn ready_waits_for_the_journal() {
    let mut world = World::new();
    for node in &mut world.nodes[0..2] {
        node.hanging_op = Some(JOURNAL_SYNC);
    }
    world.write(5, b"not yet");
    assert_eq!(world.committed(), 0);
}

#[test]
fn committed_data_survives_power_loss_on_all_servers() {
    let mut world = World::new();
    let bytes = pattern(300_000);
    let grant = world.write(9, &bytes[..70_000]);
    world.append(9, 2, 70_000, &bytes[70_000..70_010]);
    world.append(9, 3, 70_010, &bytes[70_010..]);
    assert_eq!(world.committed(), 300_000);
    for node in 0..3 {
        world.restart(node, true);
        assert_eq!(world.state(node, 9), Some(ReplicaState::Fenced), "rule 4: a restart fences");
        assert_eq!(world.fence(node, &grant), prefix(&bytes));
    }
}

#[test]
fn unsynced_bytes_are_cut_by_recovery_and_not_taken_for_damage() {
    let mut world = World::new();
    let grant = world.write(9, b"promised");
    for node in &mut world.nodes[0..3] {
        node.hanging_op = Some("Sync(");
    }
    world.append(9, 2, 8, b" and not");
    for node in 0..3 {
        // The page cache survives the process, so the unacknowledged bytes are still in the file.
        world.restart(node, false);
        assert_eq!(world.fence(node, &grant), prefix(b"promised"));
        assert_eq!(world.contents(node, "chunks/09/"), b"promised");
    }
}

#[test]
fn records_must_come_in_order_and_from_the_one_writer() {
    let (mut world, _) = World::with_written(b"one");
    world.append(5, 1, 0, b"one");
    assert_eq!((world.committed(), world.failure()), (3, None), "a duplicate is acknowledged again");
    world.append(5, 3, 3, b"three");
    assert_eq!(world.failure(), Some(ChunkError::Gap { chunk: ChunkId(5), expected: 2 }));
    world.append(5, 2, 3, b"two");
    assert_eq!(world.committed(), 3, "a failed stream accepts nothing more");
}

#[test]
fn an_append_that_does_not_fit_is_refused() {
    for (offset, length) in [(u64::MAX, 1), (4, 1), (0, (1 << 20) + 1)] {
        let mut world = World::new();
        world.open_chunk(5, Durability::Sync);
        world.append(5, 1, offset % (1 << 40), &pattern(length));
        assert_eq!(world.failure(), Some(ChunkError::OutOfBounds(ChunkId(5))), "{offset} {length}");
    }
}

#[test]
fn a_duplicate_is_not_acknowledged_before_it_is_committed() {
    let mut world = World::new();
    for node in &mut world.nodes[1..3] {
        node.hanging_op = Some(DATA_SYNC);
    }
    world.write(5, b"one");
    world.append(5, 1, 0, b"one");
    assert_eq!(world.committed(), 0);
}

#[test]
fn without_a_lease_nothing_is_committed() {
    let mut world = World::new();
    world.open_chunk(5, Durability::Sync);
    world.grants_leases = false;
    world.pass(4_600);
    world.append(5, 1, 0, b"late");
    assert_eq!(world.committed(), 0);
    assert_eq!(world.failure(), Some(ChunkError::LeaseExpired(ChunkId(5))));
}

#[test]
fn lost_replica_is_reported_and_the_quorum_continues() {
    let mut world = World::new();
    world.open_chunk(5, Durability::Sync);
    world.lose(1, World::dial(2));
    let server = world.nodes[2].server;
    assert_eq!(world.failure(), Some(ChunkError::ReplicaLost { chunk: ChunkId(5), server }));
    world.append(5, 1, 0, b"still two");
    assert_eq!(world.committed(), 9);
}

#[test]
fn a_failed_sync_damages_the_replica_and_is_never_tried_again() {
    let mut world = World::new();
    let grant = world.open_chunk(5, Durability::Sync);
    world.nodes[2].disk.failing = Some((DATA_SYNC, DiskError::Io("EIO".into())));
    world.append(5, 1, 0, b"x");
    assert_eq!(world.committed(), 1, "two others hold it");
    assert!(matches!(world.failure(), Some(ChunkError::Disk { .. })));
    world.nodes[2].disk.failing = None;
    assert_eq!(world.state(2, 5), Some(ReplicaState::Damaged));
    assert_eq!(world.fence(2, &grant), Vote::Damaged);
}

#[test]
fn a_failed_journal_takes_the_volume_out_of_use() {
    let (mut world, grant) = World::with_written(b"x");
    world.nodes[1].disk.failing = Some(("journal-", DiskError::Io("EIO".into())));
    world.append(5, 2, 1, b"y");
    assert_eq!(world.committed(), 2);
    assert_eq!(world.state(1, 5), Some(ReplicaState::Damaged));
    assert_eq!(world.nodes[1].alarms.len(), 1);
    assert_eq!(world.fence(1, &grant), Vote::OtherIncarnation);
    assert!(!world.nodes[1].machine.is_ready());
}

#[test]
fn opens_of_other_sessions_and_incarnations_are_refused() {
    let mut world = World::new();
    let mut grant = world.grant(5, Durability::Sync);
    grant.members[0].session = SessionId(99);
    world.open(&grant);
    assert_eq!(world.failure(), Some(ChunkError::WrongIncarnation(ChunkId(5))));
    let mut grant = world.grant(6, Durability::Async);
    grant.members[0].boot = BootId(77);
    world.open(&grant);
    assert_eq!(world.failure(), Some(ChunkError::WrongIncarnation(ChunkId(6))));
    let mut grant = world.grant(7, Durability::Sync);
    grant.members[0].volume = VolumeId(1);
    world.open(&grant);
    assert_eq!(world.failure(), Some(ChunkError::WrongIncarnation(ChunkId(7))));
    assert_eq!(world.nodes[0].machine.replicas().count(), 0);
}

#[test]
fn a_full_volume_takes_no_chunk() {
    let mut world = World::new();
    world.nodes[0].disk.free = (1 << 30) + (1 << 19);
    world.pass(2_100);
    world.open_chunk(5, Durability::Sync);
    assert_eq!(world.failure(), Some(ChunkError::NoSpace));
}

#[test]
fn bytes_written_since_the_last_measurement_reduce_free_space() {
    let mut world = World::new();
    world.nodes[0].disk.free = (1 << 30) + (1 << 20) + 500_000;
    world.pass(3_100);
    let bytes = pattern(600_000);
    let first = world.write(5, &bytes);
    for node in 0..3 {
        world.fence(node, &first);
    }
    world.seal(&[0, 1, 2], 5, &bytes);
    world.open_chunk(6, Durability::Sync);
    assert_eq!(world.failure(), Some(ChunkError::NoSpace));
    // The next measurement reports the actual free space, which in this test is unchanged.
    world.pass(3_100);
    world.write(7, &bytes);
    assert_eq!(world.committed(), 600_000);
}

#[test]
fn async_appends_sync_nothing() {
    let mut world = World::new();
    let first = world.open_chunk(5, Durability::Async);
    let syncs = world.nodes[0].disk.syncs;
    world.append(5, 1, 0, &pattern(80_000));
    assert_eq!(world.committed(), 80_000);
    assert_eq!(world.nodes[0].disk.syncs, syncs);
    // The page cache survives the process, not the boot.
    world.restart(0, false);
    assert_eq!(world.fence(0, &first), prefix(&pattern(80_000)));
    world.restart(1, true);
    assert_eq!(world.fence(1, &first), Vote::OtherIncarnation);
}

#[test]
fn failed_write_leaves_acknowledged_data_intact() {
    for durability in [Durability::Sync, Durability::Async] {
        let mut world = World::new();
        let grant = world.open_chunk(5, durability);
        world.append(5, 1, 0, b"promised");
        world.while_failing(
            0,
            "Write { path: DiskPath { volume: 0, name: \"chunks/05/",
            io_error(),
            |world| world.append(5, 2, 8, b" and not"),
        );
        assert!(matches!(world.failure(), Some(ChunkError::Disk { .. })));
        let vote = prefix(b"promised");
        assert_eq!(world.fence(0, &grant), vote);
        world.restart(0, durability == Durability::Sync);
        assert_eq!(world.fence(0, &grant), vote);
        world.seal(&[0], 5, b"promised");
        assert_eq!(world.read(0, 5, V2, 0..8).unwrap().bytes, &b"promised"[..]);
        assert!(world.nodes[0].alarms.is_empty());
    }
}

#[test]
#[ignore = "slow"]
fn false_commit_claim_is_ignored_and_tiny_records_are_limited() {
    let mut world = World::new();
    let mut grant = world.grant(5, Durability::Sync);
    grant.members.truncate(1);
    grant.addresses.truncate(1);
    grant.quorum = 1;
    world.open(&grant);
    world.nodes[0].hanging_op = Some(DATA_SYNC);
    let AppendMessage::Data { chunk, version, writer, payload, .. } = data(5, 1, 0, b"x") else { panic!() };
    let claim = AppendMessage::Data { chunk, version, writer, record: 1, committed: u64::MAX, payload };
    world.send_as_client(0, claim);
    assert_eq!(world.view(0, 5).unwrap().committed, 0, "nothing is durable");
    let mut record = 1;
    while world.failure().is_none() && record < 100_000 {
        record += 1;
        world.append(5, record, record - 1, b"x");
    }
    assert!(matches!(world.failure(), Some(ChunkError::Busy(_))));
    assert!(record < 20_000, "refused after {record} records");
}
