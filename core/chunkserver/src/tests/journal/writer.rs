//! Writing the journal: group commit, end markers, rewrites, and the last sync at shutdown.

use super::*;
use crate::ChunkserverCall;
use crate::journal::Record;

/// The last replica of chunk 5, whose journal is rewritten beyond 2,000 bytes.
fn with_small_journal() -> Server {
    Server::with(|config| config.journal_bytes = 2_000).opened(2, Durability::Sync)
}

impl Server {
    fn append_byte(&mut self) {
        let end = self.machine.replica(CHUNK).unwrap().staged;
        self.append_range(end + 1, end..end + 1);
    }

    /// Appends until a rewrite starts, and checks that the journal has then just exceeded `limit`.
    #[track_caller]
    fn grow_journal(&mut self, limit: u64) {
        self.hold_only(&["remove journal.new"]);
        while self.metric("volume_journal_bytes") <= limit {
            assert!(!self.take_disk_ops().contains(&"remove journal.new".into()), "rewritten below {limit}");
            self.append_byte();
        }
        assert_eq!(self.take_disk_ops().last().unwrap(), "remove journal.new");
        self.clear();
    }

    fn journal_records(&self) -> Vec<Record> {
        let bytes = self.disk.contents(&self.disk.first("journal-"));
        trace::records_in(&bytes[cairn_core_types::log::HEADER_BYTES as usize..])
    }

    fn halts(&self) -> usize {
        self.count("exit")
    }

    fn warnings(&self) -> usize {
        self.count("Warn")
    }
}

#[test]
fn records_that_arrive_during_a_batch_share_the_next_one() {
    let mut s = Server::new();
    s.position = 2;
    s.hold_only(&["log", "sync journal"]);
    s.write(5, 1, Durability::Sync);
    s.write(6, 2, Durability::Sync);
    s.write(7, 3, Durability::Async);
    s.complete("log");
    s.clear();
    s.complete("sync journal");
    assert_eq!(s.sent(), ["c1 ready [1]"]);
    assert_eq!(s.take_disk_ops(), ["log Opened Ready Opened Ready"]);
    assert!(!s.machine.store.journals[0].only_awaits_sync());
    s.complete("log");
    assert_eq!(s.sent(), ["c1 ready [3]"], "an async writer does not wait for the sync");
    assert!(!s.machine.is_journaled());
    s.complete("sync journal");
    assert_eq!(s.sent(), ["c1 ready [2]"]);
    assert!(s.machine.is_journaled() && s.machine.store.journals[0].is_durable());
    assert_eq!(s.metric("volume_journal_syncs_total"), 2);
    assert_eq!(s.metric("volume_journal_bytes"), s.disk.edit("journal-").len() as u64);
}

#[test]
fn batch_is_closed_at_its_size_limit() {
    let size = cairn_core_types::limits::JOURNAL_BATCH_BYTES.get() as u64;
    let mut s = Server::with(|config| config.small_write_bytes = size);
    s.hold_only(&["sync journal"]);
    s.write(5, 1, Durability::Sync);
    s.write(6, size, Durability::Sync);
    s.clear();
    s.release();
    assert_eq!(s.take_disk_ops(), ["log Opened Bytes", "sync journal", "log Ready", "sync journal"]);
}

#[test]
fn one_end_marker_follows_durable_records_only() {
    for (durability, expected) in [(Durability::Sync, &["log end marker"][..]), (Durability::Async, &[])] {
        let mut s = Server::new();
        s.pass(1_000);
        assert_eq!(s.take_disk_ops(), NONE);
        s.write(5, 3, durability);
        s.clear();
        s.pass(999);
        assert_eq!(s.take_disk_ops(), NONE);
        s.pass(1);
        assert_eq!(s.take_disk_ops(), expected);
        s.pass(3_000);
        assert_eq!(s.take_disk_ops(), NONE);
        assert_eq!(s.machine.store.journals[0].is_durable(), durability == Durability::Sync);
    }
}

#[test]
fn batch_without_space_is_retried_once_at_the_next_housekeeping() {
    let mut s = Server::new().opened(2, Durability::Sync);
    s.hold_only(&["log"]);
    s.append_range(1, 0..3);
    s.fail_held("log", DiskError::NoSpace);
    assert_eq!(s.warnings(), 1);
    s.append_range(2, 3..6);
    s.clear();
    s.pass(3_000);
    assert_eq!(s.take_disk_ops(), ["log Opened Ready"]);
    s.release();
    assert_eq!(s.sent(), ["c1 ready [3]", "c1 ready [6]"]);
}

#[test]
fn journal_is_rewritten_beyond_its_limit_and_queued_records_follow_at_once() {
    let mut s = with_small_journal();
    s.grow_journal(2_000);
    s.append_byte();
    assert_eq!(s.sent(), NONE);
    assert!(!s.machine.is_journaled());
    s.clear();
    s.release();
    let mut started = s.take_disk_ops();
    started.dedup();
    let install = ["create journal.new", "sync journal.new", "rename journal.new journal", "sync root"];
    assert_eq!(started, [&install[..], &["remove journal", "log Ready", "sync journal"]].concat());
    assert_eq!(s.sent().len(), 1);
    assert_eq!(trace::record_kinds(&s.journal_records()), "Begun Opened Ready Ready");
    assert_eq!(s.disk.find("journal").len(), 1);
    s.grow_journal(2_000);
    s.release();
    s.clear();
    s.pass(1_000);
    assert_eq!(s.take_disk_ops(), NONE, "a rewritten journal has its end marker");
}

#[test]
fn large_snapshot_is_rewritten_again_only_when_the_journal_has_doubled() {
    let mut s = Server::with(|config| config.journal_bytes = 100).opened(2, Durability::Sync);
    s.hold_only(&["remove journal.new"]);
    (0..2).for_each(|_| s.append_byte());
    s.hold_only(&["log"]);
    s.complete("remove");
    let length = s.metric("volume_journal_bytes");
    s.release();
    s.clear();
    s.grow_journal(2 * length);
}

#[test]
fn rewrite_that_fails_before_the_rename_is_retried_after_further_growth() {
    for step in ["create journal.new", "sync journal.new"] {
        let mut s = with_small_journal();
        s.grow_journal(2_000);
        let length = s.metric("volume_journal_bytes");
        s.hold_only(&[step]);
        s.complete("remove");
        s.append_byte();
        s.clear();
        s.fail_held(step, DiskError::NoSpace);
        assert_eq!(s.take_disk_ops(), ["remove journal.new", "log Ready", "sync journal"]);
        assert_eq!((s.sent().len(), s.warnings()), (1, 1));
        s.grow_journal(length + 2_000);
    }
}

#[test]
fn rewrite_that_fails_at_or_after_the_rename_fails_the_volume() {
    for step in ["rename", "sync root"] {
        let mut s = with_small_journal();
        s.grow_journal(2_000);
        s.hold_only(&[step]);
        s.complete("remove");
        s.clear();
        s.fail_held(step, io_error());
        assert_eq!(s.sent(), ["c1 failed: Disk", "replica 5 Damaged v1"]);
        assert_eq!((s.take_disk_ops().len(), s.machine.failed_volumes().count()), (0, 1));
    }
}

#[test]
fn rewritten_journal_has_the_state_of_its_own_volume_only() {
    let mut s =
        Server::with_volumes(2, |config| (config.journal_bytes, config.small_write_bytes) = (4_000, 10));
    for volume in 0..2 {
        s.volume = volume;
        let chunk = 10 * u64::from(volume + 1);
        s.write(chunk, 3, Durability::Sync);
        s.fence(chunk);
        s.store_replicated(chunk + 1, 3, Durability::Sync);
        s.store_replicated(chunk + 2, 30, Durability::Sync);
        s.open(s.grant(chunk + 3, Durability::Sync));
        s.fence(chunk + 4);
    }
    s.volume = 0;
    let mut s = s.opened(2, Durability::Async);
    s.grow_journal(4_000);
    s.release();
    let expected = "Begun Opened Ready Opened Bytes Ready Fenced Opened Bytes Ready Fenced Sealed Tombstone";
    assert_eq!(trace::record_kinds(&s.journal_records()), expected);
}

#[test]
fn shutdown_halts_once_every_journal_is_synced() {
    for error in [None, Some(io_error())] {
        let mut s = Server::with_volumes(2, |_| ());
        s.hold_only(&["sync journal", "sync 1:journal"]);
        (0..2).for_each(|_| s.call(ChunkserverCall::Shutdown));
        s.complete("sync 1:journal");
        s.call(ChunkserverCall::Shutdown);
        assert_eq!(s.take_disk_ops(), ["sync journal", "sync 1:journal"]);
        assert_eq!(s.halts(), 0);
        match error.clone() {
            Some(error) => s.fail_held("sync journal", error),
            None => s.complete("sync journal"),
        }
        assert_eq!((s.halts(), s.warnings()), (1, usize::from(error.is_some())));
    }
}

#[test]
fn last_sync_waits_for_the_batch_in_flight_and_no_further_batch_starts() {
    let mut s = Server::new().opened(2, Durability::Sync);
    s.hold_only(&["log", "sync journal"]);
    s.append_range(1, 0..3);
    s.append_range(2, 3..6);
    s.clear();
    s.call(ChunkserverCall::Shutdown);
    assert_eq!(s.take_disk_ops(), NONE);
    for step in ["log", "sync journal"] {
        s.complete(step);
        assert_eq!(s.take_disk_ops(), ["sync journal"]);
        assert_eq!(s.halts(), 0);
    }
    s.complete("sync journal");
    assert_eq!(s.sent(), ["c1 ready [3]"]);
    assert_eq!((s.halts(), s.take_disk_ops().len()), (1, 0));
}

#[test]
fn shutdown_does_not_wait_for_a_full_or_failed_volume() {
    for (error, fails_before_shutdown, syncs) in
        [(DiskError::NoSpace, true, 1), (io_error(), true, 0), (io_error(), false, 0)]
    {
        let mut s = Server::new().opened(2, Durability::Sync);
        s.hold_only(&["log"]);
        s.append_range(1, 0..3);
        s.clear();
        if fails_before_shutdown {
            s.fail_held("log", error);
            assert_eq!(s.halts(), 0);
            s.call(ChunkserverCall::Shutdown);
        } else {
            s.call(ChunkserverCall::Shutdown);
            s.fail_held("log", error);
        }
        assert_eq!((s.halts(), s.take_disk_ops().len()), (1, syncs));
    }
}
