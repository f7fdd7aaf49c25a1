//! Records on their way to the disk: validation, the order of writes and syncs, and disk errors.

use super::*;
use crate::journal::Record;

/// The last replica of chunk 5, which only writes and reports READY.
fn last_replica(durability: Durability) -> Server {
    Server::new().opened(2, durability)
}

#[test]
fn ready_follows_the_last_step_that_the_durability_requires() {
    let rows = [
        (Durability::Sync, 0, &["write data5 0..3", "sync data5", "log Opened Ready", "sync journal"][..]),
        (Durability::Sync, 3, &["write data5 0..3", "log Opened Bytes Ready", "sync journal"]),
        (
            Durability::Sync,
            2,
            &["write data5 0..3", "sync chunks/05", "sync data5", "log Opened Ready", "sync journal"],
        ),
        (Durability::Async, 0, &["write data5 0..3", "log Opened Ready"]),
        (Durability::Async, 3, &["write data5 0..3", "log Opened Ready"]),
    ];
    for (durability, small_write_limit, steps) in rows {
        let mut s = Server::with(|config| config.small_write_bytes = small_write_limit).opened(2, durability);
        s.hold_only(&[""]);
        s.append_range(1, 0..3);
        for step in steps {
            assert_eq!(s.take_disk_ops(), [*step]);
            assert_eq!(s.sent(), NONE);
            s.complete(step);
        }
        assert_eq!(s.take_disk_ops(), NONE);
        assert_eq!(s.sent(), ["c1 ready [3]"]);
    }
}

#[test]
fn records_are_forwarded_at_once_and_written_when_the_file_exists() {
    for (small_write_limit, expected) in [
        (3, &["write data5 0..3", "write data5 3..5"][..]),
        // The directory sync that the large record needs overlaps with the writes.
        (2, &["sync chunks/05", "write data5 0..3", "write data5 3..5"]),
    ] {
        let mut s = Server::with(|config| config.small_write_bytes = small_write_limit);
        s.hold_only(&["create", "write", "sync chunks/05"]);
        let mut s = s.opened(1, Durability::Sync);
        s.append_range(1, 0..3);
        s.append_range(2, 3..5);
        assert_eq!(s.sent(), ["cs2 data 1 0..3 committed 0", "cs2 data 2 3..5 committed 0"]);
        assert_eq!(s.take_disk_ops(), NONE);
        s.complete("create");
        assert_eq!(s.take_disk_ops(), expected);
        s.complete("write data5 3..5");
        s.complete("write data5 0..3");
        assert_eq!(
            s.take_disk_ops(),
            ["sync chunks/05"][..usize::from(small_write_limit == 3)],
            "one directory sync"
        );
        s.release();
        assert_eq!(s.sent(), ["c1 ready [5, 0]"]);
    }
}

#[test]
fn one_sync_at_a_time_covers_the_written_prefix() {
    let mut s = last_replica(Durability::Sync);
    s.hold_only(&["write", "sync data5"]);
    (0..4).for_each(|n| s.append_range(n + 1, 3 * n..3 * n + 3));
    assert_eq!(
        s.take_disk_ops(),
        ["write data5 0..3", "write data5 3..6", "write data5 6..9", "write data5 9..12"]
    );
    s.complete("write data5 3..6");
    assert_eq!(s.take_disk_ops(), NONE);
    s.complete("write data5 0..3");
    assert_eq!(s.take_disk_ops(), ["sync data5"]);
    s.complete("write data5 6..9");
    s.complete("write data5 9..12");
    assert_eq!(s.take_disk_ops(), NONE);
    s.complete("sync data5");
    assert_eq!(s.take_disk_ops(), ["log Opened Ready", "sync data5", "sync journal"]);
    assert_eq!(s.sent(), ["c1 ready [6]"]);
    s.complete("sync data5");
    assert_eq!(s.take_disk_ops(), ["log Ready", "sync journal"]);
    assert_eq!(s.sent(), ["c1 ready [12]"]);
}

#[test]
fn journal_gets_only_the_checksums_of_the_blocks_that_changed() {
    let mut s = last_replica(Durability::Sync);
    let end = 2 * BLOCK_BYTES + 9;
    s.append_range(1, 0..BLOCK_BYTES + 5);
    s.hold_only(&["write"]);
    s.append_range(2, BLOCK_BYTES + 5..2 * BLOCK_BYTES);
    s.append_range(3, 2 * BLOCK_BYTES..end);
    s.complete("write data5 131072");
    s.release();
    let crcs = payload(BLOCK_BYTES..end).crcs;
    let expected = Record::Ready { chunk: CHUNK, version: V1, length: end, record: 3, first_block: 1, crcs };
    let journal = s.disk.contents(&s.disk.first("journal-"));
    assert_eq!(
        trace::records_in(&journal[cairn_core_types::log::HEADER_BYTES as usize..]).last(),
        Some(&expected)
    );
}

#[test]
fn misdirected_record_is_rejected_without_stopping_the_stream() {
    for (from, chunk, version, writer, expected) in [
        (1, ChunkId(6), V1, 7, "c1 failed: UnknownChunk"),
        (1, CHUNK, V2, 7, "c1 failed: asked 2, have 1"),
        (1, CHUNK, V1, 8, "c1 failed: Fenced"),
        (2, CHUNK, V1, 7, "c2 failed: Fenced"),
    ] {
        let mut s = last_replica(Durability::Sync);
        let writer = WriterId(writer);
        let payload = payload(0..9);
        s.receive(
            conn(from),
            AppendMessage::Data { chunk, version, writer, record: 1, committed: 0, payload },
        );
        s.append_range(1, 0..3);
        assert_eq!(s.sent(), [expected, "c1 ready [3]"]);
        assert_eq!(s.metric("chunkserver_written_bytes_total"), 3);
    }
}

#[test]
fn record_must_be_well_formed_and_fit_the_chunk_and_the_window() {
    let max = u64::from(MAX_PAYLOAD);
    let malformed = Some("c1 failed: OutOfBounds");
    let full = Some("c1 failed: Busy");
    // The capacity, the window, and the record that follows three acknowledged bytes.
    for (capacity, window, payload, error) in [
        (10, 100, payload(3..10), None),
        (10, 100, payload(3..11), malformed),
        (10, 100, payload(3..3), malformed),
        (10, 100, payload(2..5), malformed),
        (10, 100, Payload { crcs: Vec::new(), ..payload(3..5) }, malformed),
        (100, 7, payload(3..10), None),
        (100, 7, payload(3..11), full),
        (2 * max, 2 * max, payload(3..max + 3), None),
        (2 * max, 2 * max, payload(3..max + 4), malformed),
    ] {
        let mut s = Server::with(|config| config.append_window_bytes = window);
        s.position = 2;
        s.open(Grant { capacity, ..s.grant(5, Durability::Sync) });
        s.append_range(1, 0..3);
        s.clear();
        let writer = WriterId(7);
        let ready = format!("c1 ready [{}]", payload.end());
        let data =
            AppendMessage::Data { chunk: CHUNK, version: V1, writer, record: 2, committed: 0, payload };
        s.receive(conn(1), data);
        assert_eq!(s.sent(), [error.unwrap_or(&ready)]);
        assert_eq!(s.take_disk_ops().is_empty(), error.is_some());
        s.append_range(1, 0..3);
        assert_eq!(s.sent(), [error.map_or(&*ready, |_| "c1 failed: Fenced")]);
    }
}

#[test]
fn disk_error_is_reported_once_and_damages_the_replica_only_if_acknowledged_data_is_in_doubt() {
    let damaged = &["c1 failed: Disk", "replica 5 Damaged v1"][..];
    for (step, error, expected, vote) in [
        ("write", io_error(), &["c1 failed: Disk"][..], "vote 3"),
        ("write", DiskError::NoSpace, &["c1 failed: NoSpace"], "vote 3"),
        ("write", DiskError::NotFound, damaged, "vote Damaged"),
        ("sync data5", io_error(), damaged, "vote Damaged"),
        ("sync data5", DiskError::NoSpace, &["c1 failed: NoSpace"], "vote 3"),
    ] {
        let mut s = last_replica(Durability::Sync);
        s.append_range(1, 0..3);
        s.clear();
        s.hold_only(&[step]);
        s.append_range(2, 3..6);
        s.append_range(3, 6..9);
        s.fail_held(step, error.clone());
        if step == "write" {
            s.fail_held(step, error);
        }
        assert_eq!(s.sent(), expected, "{step}");
        assert_eq!(s.machine.damage_found(), u64::from(expected == damaged));
        s.fence(5);
        assert_eq!(s.sent(), [vote], "{step}");
    }
}

#[test]
fn write_without_space_leaves_earlier_written_records_in_the_vote() {
    let mut s = Server::with(|config| config.small_write_bytes = 10).opened(2, Durability::Sync);
    s.append_range(1, 0..3);
    s.hold_only(&["write"]);
    s.append_range(2, 3..6);
    s.append_range(3, 6..9);
    s.clear();
    s.fail_held("write data5 6..9", DiskError::NoSpace);
    s.release();
    assert_eq!(s.take_disk_ops(), NONE, "a stopped stream acknowledges nothing");
    s.fence(5);
    assert_eq!(s.take_disk_ops(), ["log Bytes Ready Fenced", "sync journal"]);
    assert_eq!(s.sent(), ["c1 failed: NoSpace", "vote 6"]);
}

#[test]
fn vote_follows_the_last_disk_operation_of_the_stream_at_once() {
    for (step, error, vote) in [
        ("create", None, "vote 0"),
        ("sync chunks/05", None, "vote 3"),
        ("write", None, "vote 3"),
        ("write", Some(io_error()), "vote 0"),
        ("sync data5", None, "vote 3"),
    ] {
        let mut s = Server::new();
        s.hold_only(&[step]);
        let mut s = s.opened(2, Durability::Sync);
        s.append_range(1, 0..3);
        s.fence(5);
        assert_eq!((s.sent().len(), s.state(5)), (0, Some(ReplicaState::Fenced)), "{step}");
        s.hold_only(&[]);
        match error {
            Some(error) => s.fail_held(step, error),
            None => s.complete(step),
        }
        assert_eq!(s.sent(), [vote], "{step}");
        assert_eq!([s.table_size("open replicas"), s.table_size("orders")], [0, 0]);
    }
}

#[test]
fn fence_that_awaits_data_votes_as_soon_as_it_arrives_or_cannot_arrive() {
    let rows: [(Step, &[&str]); 3] = [
        (|s| s.append_range(2, 3..6), &["c1 ready [6]", "vote 6"]),
        (|s| s.lose(conn(1)), &["vote 3"]),
        (|s| s.lose(conn(2)), &[]),
    ];
    for (event, expected) in rows {
        let mut s = last_replica(Durability::Sync);
        s.order(fence(&s.grant(5, Durability::Sync), 2, 6));
        s.append_range(1, 0..3);
        assert_eq!(s.sent(), ["c1 ready [3]"]);
        event(&mut s);
        assert_eq!(s.sent(), expected);
        if expected.is_empty() {
            assert_eq!(s.time_to_message(), Some(3_000));
        }
    }
}

#[test]
fn acknowledged_data_excludes_the_replica_from_a_running_scan() {
    for (durability, small_write_limit) in
        [(Durability::Sync, 0), (Durability::Sync, 10), (Durability::Async, 0)]
    {
        let mut s = Server::with(|config| config.small_write_bytes = small_write_limit).opened(2, durability);
        s.order(ToServer::RequestReport);
        assert_eq!(s.table_size("changes"), 0);
        s.append_range(1, 0..3);
        assert_eq!(s.table_size("changes"), 1);
        s.hold_only(&["write"]);
        s.append_range(2, 3..6);
        s.lose(conn(1));
        s.release();
        s.order(ToServer::RequestReport);
        assert_eq!(s.table_size("changes"), 0);
        s.fence(5);
        assert_eq!(s.table_size("changes"), 1);
    }
}
