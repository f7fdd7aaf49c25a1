//! When journaled and cached data is made durable in its files.

use super::*;

const VOLUME_SYNC: &str = "sync volume";

/// A server with two volumes that journals writes of up to 100 bytes.
fn journaling() -> Server {
    let mut s = Server::with_volumes(2, |config| config.small_write_bytes = 100);
    s.position = 2;
    s
}

impl Server {
    /// Returns the milliseconds until the next disk operation whose summary starts with `start`.
    fn time_to(&mut self, start: &str) -> Option<u64> {
        self.clear();
        self.time_until(|s| s.has_started(start))
    }

    fn keeps_data(&self, chunk: u64) -> bool {
        self.machine.store.replicas[&ChunkId(chunk)].logged.is_some()
    }

    fn confirm(&mut self, sealed: SealedChunk) -> String {
        self.clear();
        self.order(ToServer::Confirm { group: ChunkId(1), sealed });
        self.sent().concat()
    }
}

#[test]
fn one_volume_sync_follows_the_first_small_write_and_releases_the_data() {
    let mut s = journaling();
    s.pass(130);
    s.write(5, 3, Durability::Sync);
    s.pass(2_000);
    s.write(6, 3, Durability::Sync);
    assert!(s.keeps_data(5) && s.keeps_data(6));
    assert_eq!(s.time_to(VOLUME_SYNC), Some(3_000));
    assert!(!s.keeps_data(5) && !s.keeps_data(6));
    assert_eq!(s.time_to(VOLUME_SYNC), None);
    s.append_range(2, 3..200);
    assert_eq!(
        s.take_disk_ops(),
        ["write data5 3..200", "sync data5", "log Ready", "sync journal"],
        "its name is durable"
    );
}

#[test]
fn volume_is_not_synced_for_data_that_no_longer_needs_it() {
    let rows: [(Step, _); 4] = [
        (|s| s.fence(5), Some(5_000)),
        (|s| s.append_range(2, 3..200), None),
        (|s| s.drop_replica(5, V1, DropReason::Reclaimed), None),
        (
            |s| {
                s.hold_only(&["sync journal"]);
                s.append_range(2, 3..6);
                s.fail_held("sync journal", io_error());
            },
            None,
        ),
    ];
    for (row, (event, expected)) in rows.into_iter().enumerate() {
        let mut s = journaling();
        s.write(5, 3, Durability::Sync);
        event(&mut s);
        assert_eq!(s.time_to(VOLUME_SYNC), expected, "row {row}");
    }
}

#[test]
fn small_records_are_journaled_only_if_they_are_small_together() {
    for (end, is_journaled) in [(100, true), (101, false)] {
        let mut s = journaling().opened(2, Durability::Sync);
        s.hold_only(&["write"]);
        s.append_range(1, 0..60);
        s.append_range(2, 60..end);
        s.append_range(3, end..500);
        s.complete("write data5 60");
        s.complete("write data5 0");
        assert_eq!(s.take_disk_ops().contains(&"sync data5".into()), !is_journaled);
        assert_eq!(s.sent(), [format!("c1 ready [{end}]")]);
    }
}

#[test]
fn volume_is_synced_at_a_quarter_of_the_journal_and_journaling_pauses_at_half() {
    let new = || {
        let s = Server::with(|config| (config.small_write_bytes, config.journal_bytes) = (5_000, 8_000));
        s.opened(2, Durability::Sync)
    };
    let mut s = new();
    s.append_range(1, 0..2_000);
    assert_eq!(s.time_to(VOLUME_SYNC), Some(5_000));

    let mut s = new();
    s.hold_only(&[VOLUME_SYNC]);
    s.append_range(1, 0..1_000);
    s.append_range(2, 1_000..2_001);
    assert_eq!(s.time_to(VOLUME_SYNC), Some(0));
    // Each record fits one journal batch, also with the simulator's limits.
    s.append_range(3, 2_001..3_000);
    s.clear();
    s.append_range(4, 3_000..4_000);
    assert_eq!(s.take_disk_ops(), ["write data5 3000..4000", "log Bytes Ready", "sync journal"]);
    s.append_range(5, 4_000..4_001);
    assert_eq!(
        s.take_disk_ops(),
        ["write data5 4000..4001", "sync chunks/05", "sync data5", "log Ready", "sync journal"]
    );
    s.release();
    s.append_range(6, 4_001..4_002);
    assert_eq!(s.take_disk_ops(), ["write data5 4001..4002", "log Bytes Ready", "sync journal"]);
}

#[test]
fn small_volume_is_synced_after_fewer_bytes() {
    // The journal of a volume of 32 MiB is limited to 1 MiB.
    let mut s = Server::with(|config| (config.small_write_bytes, config.reserve_bytes) = (MIB, 0));
    s.disk.free = 16 * MIB;
    s.pass(1_000);
    s.write(5, MIB / 4 + 1, Durability::Sync);
    assert_eq!(s.time_to(VOLUME_SYNC), Some(0));
}

#[test]
fn changes_during_a_volume_sync_wait_for_the_next_one() {
    let rows: [Step; 2] = [|s| s.append_range(2, 3..6), |s| s.store_replicated(5, 3, Durability::Sync)];
    for change in rows {
        let mut s = journaling();
        s.hold_only(&[VOLUME_SYNC]);
        s.write(5, 3, Durability::Sync);
        s.time_to(VOLUME_SYNC).unwrap();
        change(&mut s);
        assert_eq!(s.time_to(VOLUME_SYNC), None, "one sync at a time");
        s.release();
        assert!(s.keeps_data(5));
        assert_eq!(s.time_to(VOLUME_SYNC), Some(0));
        assert!(!s.keeps_data(5));
    }
}

#[test]
fn journal_forgets_a_sealed_replica_after_the_volume_sync_without_a_sync_of_its_own() {
    let mut s = journaling();
    s.volume = 1;
    s.store_replicated(5, 3, Durability::Sync);
    s.pass(4_999);
    assert_eq!((s.machine.flushed(), s.metric("volume_unsynced_bytes")), (0, 0));
    s.clear();
    s.pass(1);
    assert_eq!(s.take_disk_ops(), ["sync volume 1", "log 1:Forget"]);
    assert_eq!((s.metric("chunkserver_flushed_total"), s.keeps_data(5)), (1, false));
    assert_eq!(s.time_to(""), None);
}

#[test]
fn failed_volume_sync_affects_only_the_small_writes_of_that_volume() {
    fn in_flight(s: &mut Server, length: u64, durability: Durability) {
        s.hold_only(&["write"]);
        s.write(5, length, durability);
    }
    let rows: [(Step, bool); 8] = [
        (|s| s.write(5, 3, Durability::Sync), true),
        (|s| s.write(5, 200, Durability::Sync), false),
        (|s| in_flight(s, 3, Durability::Sync), true),
        (|s| in_flight(s, 200, Durability::Sync), false),
        (|s| in_flight(s, 3, Durability::Async), false),
        (
            |s| {
                s.volume = 1;
                in_flight(s, 3, Durability::Sync);
            },
            false,
        ),
        (
            |s| {
                s.hold_only(&["create"]);
                s.write(5, 3, Durability::Sync);
            },
            false,
        ),
        (
            |s| {
                s.write(5, 3, Durability::Sync);
                s.append_range(2, 3..200);
            },
            false,
        ),
    ];
    for (row, (write, fails)) in rows.into_iter().enumerate() {
        let mut s = journaling();
        s.store_replicated(6, 3, Durability::Sync);
        s.hold_only(&[VOLUME_SYNC]);
        s.time_to(VOLUME_SYNC).unwrap();
        write(&mut s);
        s.clear();
        s.fail_held(VOLUME_SYNC, io_error());
        assert_eq!(s.sent(), ["c1 failed: Disk"][..usize::from(fails)], "row {row}");
        assert_eq!(s.count("Warn"), 1);
        s.release_if_any();
        assert_eq!(s.time_to("read meta6"), Some(5_000), "the sealed replica is flushed individually");
    }
}

#[test]
fn replica_is_flushed_after_the_delay_and_one_at_a_time_on_each_volume() {
    let mut s = journaling();
    for (volume, chunk) in [(1, 5), (0, 6), (0, 7)] {
        s.pass(70);
        s.volume = volume;
        s.store_replicated(chunk, 3, Durability::Async);
    }
    s.hold_only(&["sync data6"]);
    assert_eq!(s.time_to("sync 1:data5"), Some(4_860));
    assert_eq!(s.time_to("sync data6"), Some(70));
    assert_eq!((s.time_to("sync data7"), s.metric("volume_unsynced_bytes")), (None, 2 * MIB));
    s.release();
    s.pass(0);
    assert_eq!((s.machine.flushed(), s.metric("volume_unsynced_bytes")), (3, 0));
}

#[test]
fn seal_is_synced_at_once_beyond_the_limit_or_without_a_delay() {
    for (limit, delay, length, unsynced) in [
        (2 * MIB, 1, 3, 2 * MIB),
        (2 * MIB - 1, 1, 3, MIB),
        (2 * MIB + 1, 1, MIB + 1, 2 * MIB + 1),
        (2 * MIB, 1, MIB + 1, MIB),
        (2 * MIB, 0, 3, 0),
    ] {
        let mut s = Server::with(|config| (config.lazy_sync_bytes, config.lazy_sync_ms) = (limit, delay));
        s.store_replicated(6, 3, Durability::Async);
        s.write(5, 2, Durability::Async);
        s.append_range(2, 2..length);
        s.seal(5, &pattern(length as usize));
        assert_eq!(s.metric("volume_unsynced_bytes"), unsynced);
        assert_eq!(s.take_disk_ops().contains(&"sync data5".into()), unsynced < 2 * MIB);
    }
}

#[test]
fn only_the_exact_durable_replica_is_confirmed() {
    let mut s = journaling();
    let good = sealed(5, &pattern(3));
    let absent = "check failed: there is no such replica";
    assert_eq!(s.confirm(good), absent);
    s.store_replicated(5, 3, Durability::Async);
    assert_eq!(s.confirm(good), "check failed: the replica is still being synced");
    s.pass(5_000);
    assert_eq!(s.confirm(good), "check done");
    for other in [
        SealedChunk { version: V1, ..good },
        SealedChunk { length: 4, ..good },
        SealedChunk { crc: 1, ..good },
    ] {
        assert_eq!(s.confirm(other), absent);
    }
    s.disk.edit("chunks/05/")[0] ^= 1;
    s.read(2, V2, 0..1);
    assert_eq!(s.confirm(good), absent);
}
