//! Opening a chunk: the checks of the grant, and the creation of the file.

use super::*;
use crate::ChunkserverCall;
use cairn_core_types::config::{MAX_CHUNK_BYTES, MAX_REPLICATION};

const OPENED: &str = "cs1 open 1";

#[test]
fn open_is_forwarded_unless_this_server_is_the_last() {
    for (position, expected) in [(0, &["cs1 open 1"][..]), (1, &["cs2 open 2"]), (2, &[])] {
        let mut s = Server::new();
        s.position = position;
        s.open(s.grant(5, Durability::Sync));
        assert_eq!(s.sent(), expected);
        assert_eq!([s.table("open replicas"), s.table("upload chunks"), s.table("tails")], [1, 1, 0]);
        assert_eq!(s.table("changes"), 1);
    }
}

#[test]
fn directory_is_created_once_and_synced_only_if_the_file_will_be() {
    for (durability, small, syncs) in
        [(Durability::Sync, 0, 1), (Durability::Sync, 10, 0), (Durability::Async, 0, 0)]
    {
        let mut s = Server::with(|c| c.small_write_bytes = small);
        s.open(s.grant(5, durability));
        let all = ["makedir chunks/05", "syncdir chunks", "create 5", "syncdir chunks/05"];
        assert_eq!(s.started(), all[..3 + syncs]);
        s.open(s.grant(0x105, durability));
        assert_eq!(s.started(), ["create 261", "syncdir chunks/05"][..1 + syncs]);
    }
}

#[test]
fn grant_is_checked_up_to_each_limit() {
    fn widen(grant: &mut Grant, replicas: u8) {
        grant.members.resize(replicas.into(), grant.members[1]);
        grant.addresses.resize(replicas.into(), name(1));
    }
    fn reboot(grant: &mut Grant, durability: Durability) {
        (grant.durability, grant.members[0].boot) = (durability, BootId(9));
    }
    let (malformed, foreign) = ("c1 failed: OutOfBounds", "c1 failed: WrongIncarnation");
    type Change = fn(&mut Grant);
    let rows: &[(Change, &str)] = &[
        (|g| g.addresses.truncate(2), malformed),
        (|g| g.quorum = 0, malformed),
        (|g| g.quorum = 1, OPENED),
        (|g| g.quorum = 3, OPENED),
        (|g| g.quorum = 4, malformed),
        (|g| widen(g, MAX_REPLICATION), OPENED),
        (|g| widen(g, MAX_REPLICATION + 1), malformed),
        (|g| g.capacity = MAX_CHUNK_BYTES, OPENED),
        (|g| g.capacity = MAX_CHUNK_BYTES + 1, malformed),
        (|g| g.chunk = ChunkId((1 << 62) - 1), OPENED),
        (|g| g.chunk = ChunkId(1 << 62), malformed),
        (|g| g.version = ChunkVersion(u32::MAX - 1), OPENED),
        (|g| g.version = ChunkVersion(u32::MAX), malformed),
        (|g| g.cluster = ClusterId(1), foreign),
        (|g| g.members[0].server = ServerId(1), foreign),
        (|g| g.members[0].session = SessionId(9), foreign),
        (|g| g.members[0].volume = VolumeId(1), foreign),
        (|g| reboot(g, Durability::Async), foreign),
        (|g| reboot(g, Durability::Sync), OPENED),
    ];
    for (row, (change, expected)) in rows.iter().enumerate() {
        let mut s = Server::new();
        let mut grant = s.grant(5, Durability::Sync);
        change(&mut grant);
        s.open(grant);
        assert_eq!(s.sent(), [*expected], "row {row}");
        assert_eq!(s.started().is_empty(), *expected != OPENED, "row {row}");
    }
}

#[test]
fn open_is_rejected_with_the_reason_that_applies() {
    let rows: &[(Step, &str)] = &[
        (|s| s.lose(master()), "c1 failed: NotReady"),
        (|s| s.call(ChunkserverCall::Shutdown), "c1 failed: NotReady"),
        (|s| s.position = 3, "c1 failed: OutOfBounds"),
        (|s| s.fence(5), "c1 failed: Fenced"),
        (|s| s.fence(6), OPENED),
        (|s| s.write(5, 3, Durability::Sync), "c1 failed: asked 1, have 1"),
        (|s| s.store(5, 3, Durability::Sync), "c1 failed: asked 1, have 2"),
        (|s| s.start_copy(5, 3), "c1 failed: Busy"),
    ];
    for (row, (prepare, expected)) in rows.iter().enumerate() {
        let mut s = Server::new();
        prepare(&mut s);
        s.clear();
        s.open(s.grant(5, Durability::Sync));
        assert_eq!(s.sent(), [*expected], "row {row}");
    }
}

#[test]
fn tombstone_does_not_reject_a_later_version() {
    let mut s = Server::new();
    s.fence(5);
    s.open(Grant { version: V2, ..s.grant(5, Durability::Sync) });
    assert_eq!(s.sent(), ["master vote Absent", OPENED]);
}

#[test]
fn chunk_is_opened_only_if_its_whole_capacity_fits() {
    let free = MemoryDisk::new().free;
    for (room, expected) in [(4 * MIB, OPENED), (4 * MIB - 1, "c1 failed: NoSpace")] {
        let mut s = Server::with(|c| c.reserve_bytes = free - room);
        s.open(s.grant(5, Durability::Sync));
        assert_eq!(s.sent(), [expected]);
    }
}

#[test]
fn opened_chunks_use_up_inodes_before_the_next_measurement() {
    let mut s = Server::new();
    s.disk.more_files = 36;
    s.pass(1_000);
    (5..8).for_each(|chunk| s.open(s.grant(chunk, Durability::Sync)));
    assert_eq!(s.sent(), [OPENED, OPENED, "c1 failed: NoSpace"]);
}

#[test]
fn dropped_tail_is_not_opened_again_and_is_forgotten_with_its_session() {
    let mut s = Server::new();
    let join = AppendMessage::Join { grant: s.grant(5, Durability::Sync), writer: WriterId(1) };
    s.receive(conn(1), join.clone());
    s.write(6, 3, Durability::Sync);
    s.seal(5, 0);
    s.clear();
    s.receive(conn(1), join.clone());
    assert_eq!(s.sent(), ["c1 failed: asked 1, have 2"]);
    s.drop_replica(5, V2);
    s.clear();
    s.receive(conn(1), join);
    assert_eq!(s.sent(), ["c1 failed: Fenced"]);
    assert_eq!([s.table("tails"), s.table("upload chunks")], [1, 1]);
    s.lose(master());
    s.time_until(|s| s.machine.is_ready()).unwrap();
    assert_eq!([s.table("tails"), s.table("upload chunks")], [0, 0]);
}

#[test]
fn failure_to_create_the_file_stops_the_stream() {
    let rows = [
        ("makedir", io(), &["c1 failed: Disk"][..]),
        ("create", io(), &["c1 failed: Disk"]),
        ("create", DiskError::NoSpace, &["c1 failed: NoSpace"]),
        ("syncdir chunks", io(), &["c1 failed: Disk", "master Damaged 5"]),
        ("syncdir chunks/05", io(), &["c1 failed: Disk", "master Damaged 5"]),
    ];
    for (step, error, expected) in rows {
        let mut s = Server::new();
        s.held = vec![step].leak();
        let mut s = s.opened(0, Durability::Sync);
        s.fail(step, error);
        assert_eq!(s.sent(), expected, "{step}");
        assert!(s.started().iter().all(|op| op == "log Damaged" || op == "sync journal"), "{step}");
    }
}
