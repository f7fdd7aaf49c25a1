//! Reads: the blocks that are read, the errors, and the accounting per connection.

use super::*;
use cairn_core_types::limits::SCAN_READ_BYTES;

const LENGTH: u64 = 150_000;

fn with_sealed() -> Server {
    let mut s = Server::with(|config| config.reads_per_connection = 2);
    s.store_replicated(5, LENGTH, Durability::Sync);
    s
}

fn in_flight(s: &Server) -> [usize; 2] {
    [s.table_size("reads"), s.table_size("readers")]
}

#[test]
fn only_the_blocks_that_overlap_the_range_are_read() {
    let mut s = with_sealed();
    for (range, blocks) in [
        (0..1, Some("read data5 0..65536")),
        (0..65_536, Some("read data5 0..65536")),
        (65_535..65_537, Some("read data5 0..131072")),
        (65_536..65_537, Some("read data5 65536..131072")),
        (149_999..LENGTH, Some("read data5 131072..150000")),
        (LENGTH..LENGTH, None),
    ] {
        let before = s.metric("chunkserver_read_bytes_total");
        s.read(2, V2, range.clone());
        assert_eq!(s.take_disk_ops(), blocks.as_slice());
        assert_eq!(s.metric("chunkserver_read_bytes_total") - before, range.end - range.start);
        let reply = ReadMessage::Reply { read: 1, result: Ok(payload(range)) };
        assert!(s.take_messages() == [(conn(2), reply.into())]);
        assert_eq!(in_flight(&s), [0, 0]);
    }
}

#[test]
fn read_of_several_parts_is_answered_when_all_have_arrived() {
    let mut s = Server::new().opened(2, Durability::Sync);
    let step = u64::from(SCAN_READ_BYTES.get());
    s.append_range(1, 0..step);
    s.append_range(2, step..step + 9);
    s.clear();
    s.hold_only(&["read"]);
    s.read(2, V1, 5..step + 5);
    let parts = [format!("read data5 0..{step}"), format!("read data5 {step}..{}", step + 9)];
    assert_eq!(s.take_disk_ops(), parts);
    s.complete(&parts[1]);
    assert_eq!(s.sent(), NONE);
    s.complete(&parts[0]);
    let reply = ReadMessage::Reply { read: 1, result: Ok(payload(5..step + 5)) };
    assert!(s.take_messages() == [(conn(2), reply.into())]);
    s.clear();
    s.read(2, V1, 0..0);
    assert_eq!(s.sent(), ["c2 reply 1 0..0"]);
}

#[test]
fn each_state_serves_its_versions_and_its_length() {
    let served = "c2 reply 1 0..3";
    let beyond = "c2 reply 1: BeyondEnd of 3";
    // The states, each with the versions that it serves, its own version, and the error beyond its end.
    let rows: [(Step, Range<u32>, u32, &str); 3] = [
        (|_| (), 1..2, 1, "c2 reply 1: Busy"),
        (|s| s.fence(5), 1..3, 1, beyond),
        (|s| s.seal(5, &pattern(3)), 1..3, 2, beyond),
    ];
    for (event, versions, own_version, error) in rows {
        let mut s = Server::new();
        s.read(2, V1, 0..3);
        assert_eq!(s.sent(), ["c2 reply 1: UnknownChunk"]);
        s.write(5, 3, Durability::Sync);
        event(&mut s);
        s.clear();
        for requested in 0..4 {
            s.read(2, ChunkVersion(requested), 0..3);
            let wrong = format!("c2 reply 1: asked {requested}, have {own_version}");
            assert_eq!(s.sent(), [if versions.contains(&requested) { served } else { &wrong }]);
        }
        s.read(2, V1, 1..4);
        s.read(2, V1, 4..4);
        assert_eq!(s.sent(), [error; 2]);
    }
}

#[test]
fn read_of_more_than_one_payload_is_rejected() {
    let mut s = Server::new().opened(2, Durability::Async);
    s.append_range(1, 0..MIB);
    s.append_range(2, MIB..MIB + 1);
    s.clear();
    s.read(2, V1, 0..MIB + 1);
    s.read(2, V1, 0..MIB);
    assert_eq!(s.sent(), ["c2 reply 1: BeyondEnd of 1048577", "c2 reply 1 0..1048576"]);
}

#[test]
fn limit_applies_per_connection_and_a_lost_one_gets_no_replies() {
    let mut s = with_sealed();
    s.hold_only(&["read"]);
    [2, 2, 2, 3].into_iter().for_each(|from| s.read(from, V2, 0..1));
    assert_eq!(s.sent(), ["c2 reply 1: Busy"]);
    assert_eq!(in_flight(&s), [3, 2]);
    s.complete("read");
    (0..2).for_each(|_| s.read(2, V2, 0..1));
    assert_eq!(s.sent(), ["c2 reply 1 0..1", "c2 reply 1: Busy"]);
    s.lose(conn(2));
    assert_eq!(in_flight(&s), [1, 1]);
    s.release();
    assert_eq!(s.sent(), ["c3 reply 1 0..1"]);
}

#[test]
fn read_of_a_growing_replica_verifies_the_bytes_that_it_started_with() {
    let mut s = Server::new().opened(2, Durability::Sync);
    s.append_range(1, 0..3);
    s.hold_only(&["read"]);
    s.read(2, V1, 0..3);
    s.append_range(2, 3..6);
    s.clear();
    s.release();
    assert_eq!(s.sent(), ["c2 reply 1 0..3"]);
}

#[test]
fn corrupt_or_missing_block_is_reported_with_its_offset_and_only_once_to_the_master() {
    let rows: [Step; 3] = [
        |s| s.disk.edit("chunks/05/")[70_000] ^= 1,
        |s| s.disk.edit("chunks/05/").truncate(70_000),
        |s| s.disk.edit("chunks/05/").truncate(65_536),
    ];
    for damage in rows {
        let mut s = with_sealed();
        damage(&mut s);
        s.read(2, V2, 0..65_536);
        assert_eq!(s.sent(), ["c2 reply 1 0..65536"]);
        s.hold_only(&["read"]);
        (0..2).for_each(|_| s.read(2, V2, 10..100_000));
        s.clear();
        s.release();
        let corrupt = "c2 reply 1: DataCorrupt at 65536";
        assert_eq!(s.sent(), [corrupt, "replica 5 Damaged v2", corrupt]);
        s.read(2, V2, 7..9);
        assert_eq!(s.sent(), ["c2 reply 1: DataCorrupt at 7"]);
        assert_eq!(s.take_disk_ops(), ["log Damaged", "sync journal"]);
        assert_eq!((s.machine.damage_found(), s.table_size("block checksums")), (1, 0));
        assert_eq!(s.metric("chunkserver_read_bytes_total"), 65_536);
    }
}

#[test]
fn read_error_damages_only_a_sealed_replica_that_no_job_is_changing() {
    fn start_seal(s: &mut Server) {
        s.hold_only(&["read", "rename"]);
        s.seal(5, &pattern(3));
    }
    let rows: [(Step, Step, &[&str]); 6] = [
        (|_| (), |s| s.fail_held("read", io_error()), &["c2 reply 1: Disk"]),
        (
            |_| (),
            |s| s.disk.edit("chunks/05/").clear(),
            &["c2 reply 1: DataCorrupt at 0", "replica 5 Damaged v1"],
        ),
        (start_seal, |s| s.fail_held("read", io_error()), &["c2 reply 1: Busy"]),
        (start_seal, |s| s.disk.edit("chunks/05/").clear(), &["c2 reply 1: Busy"]),
        (start_seal, |_| (), &["c2 reply 1 0..3"]),
        (
            |s| s.seal(5, &pattern(3)),
            |s| s.fail_held("read", io_error()),
            &["c2 reply 1: Disk", "replica 5 Damaged v2"],
        ),
    ];
    for (row, (before, during, expected)) in rows.into_iter().enumerate() {
        let mut s = Server::new();
        s.write(5, 3, Durability::Sync);
        s.hold_only(&["read"]);
        before(&mut s);
        s.clear();
        s.read(2, V1, 0..3);
        during(&mut s);
        if s.table_size("reads") > 0 {
            s.complete("read");
        }
        assert_eq!(s.sent(), expected, "row {row}");
    }
}

#[test]
fn read_is_retried_by_the_client_if_the_replica_was_sealed_or_dropped_meanwhile() {
    let mut s = Server::new();
    s.write(5, 3, Durability::Sync);
    s.hold_only(&["read"]);
    let rows: [Step; 2] = [|s| s.seal(5, &pattern(3)), |s| s.drop_replica(5, V2, DropReason::Reclaimed)];
    for change in rows {
        s.read(2, V1, 0..3);
        change(&mut s);
        s.clear();
        s.complete("read");
        assert_eq!(s.sent(), ["c2 reply 1: Busy"]);
    }
}

#[test]
fn evicted_checksums_are_read_from_the_sidecar_once() {
    let mut s = with_sealed();
    s.machine.store.checksum_cache.forget(CHUNK);
    (0..2).for_each(|_| s.read(2, V2, 0..1));
    assert_eq!(s.take_disk_ops(), ["read meta5", "read data5 0..65536", "read data5 0..65536"]);
    assert_eq!(s.sent(), ["c2 reply 1 0..1"; 2]);
}

#[test]
fn unusable_sidecar_fails_the_read() {
    fn rewrite(s: &mut Server, change: fn(&mut SealedChunk)) {
        let file = s.disk.edit(".meta");
        let mut sidecar = crate::sidecar::Sidecar::decode(file).unwrap();
        change(&mut sidecar.sealed);
        *file = sidecar.encode();
    }
    let damaged = &["c2 reply 1: Disk", "replica 5 Damaged v2"][..];
    let rows: [(Step, &[&str]); 5] = [
        (|s| s.disk.edit(".meta")[20] ^= 1, damaged),
        (|s| s.disk.delete(&s.disk.first(".meta")), damaged),
        (|s| rewrite(s, |sealed| sealed.chunk = ChunkId(6)), damaged),
        (|s| rewrite(s, |sealed| sealed.version = V1), damaged),
        (|s| s.drop_replica(5, V2, DropReason::Reclaimed), &["c2 reply 1: Busy"]),
    ];
    for (row, (change, expected)) in rows.into_iter().enumerate() {
        let mut s = with_sealed();
        s.machine.store.checksum_cache.forget(CHUNK);
        s.hold_only(&["read"]);
        s.read(2, V2, 0..1);
        change(&mut s);
        s.clear();
        s.release();
        assert_eq!(s.sent(), expected, "row {row}");
        assert_eq!(s.table_size("block checksums"), 0);
    }
}

#[test]
fn too_many_reads_of_one_connection_are_refused() {
    let mut world = World::with(|config| config.reads_per_connection = 2);
    world.store(&[0], 5, b"bytes");
    world.nodes[0].hanging_op = Some("Read {");
    for read in 1..=3 {
        let chunk = ChunkId(5);
        let version = V2;
        world.queue_from_client(
            0,
            ReadMessage::Request { read, chunk, version, offset: 0, length: 5, token: None },
        );
    }
    world.run();
    let busy = world.to_client.iter().any(|m| {
        matches!(m, Message::Read(ReadMessage::Reply { read: 3, result: Err(ChunkError::Busy(_)) }))
    });
    assert!(busy);
}
