//! Volumes: joining a cluster, free space and inodes, failures, and duplicates on two volumes.

use super::*;
use cairn_core_types::disk::DiskOk;

const MOVES: &[&str] = &["rename meta", "rename data", "rename 1:meta", "rename 1:data"];
const QUARANTINE_ON_1: &str = "rename 1:meta5 1:quarantine/meta5.1; rename 1:data5 1:quarantine/data5.1";

/// Returns a blank server whose first registration is about to be accepted.
fn formatted() -> (Server, ToServer) {
    let mut s = Server::blank(|_| ());
    s.leader = None;
    s.restart();
    s.leader = Some("m1");
    s.clear();
    let registered = s.registered();
    (s, registered)
}

#[test]
fn new_volume_is_announced_as_soon_as_it_has_the_cluster_id() {
    let (mut s, registered) = formatted();
    s.hold("rename");
    s.order(registered);
    s.run_until(2_000);
    s.expect_only(&["create", "rename"], &["create cairn-volume.new; rename cairn-volume.new cairn-volume"]);
    s.copy(sealed(5, b"bytes"), &["a"]);
    s.expect(&["copy failed: no volume has enough free space"]);
    s.release();
    s.expect(&["sync root; space 0; heartbeat 5 acked 4"]);
    assert!(s.status(0).writable);
}

#[test]
fn failed_write_of_the_cluster_id_is_retried_only_if_the_disk_was_full() {
    for (error, is_retried) in [(DiskError::NoSpace, true), (io_error(), false)] {
        let (mut s, registered) = formatted();
        s.fail_next("create cairn-volume", error);
        s.order(registered);
        s.run_until(2_000);
        assert_eq!((s.status(0).writable, s.machine.is_ready()), (is_retried, is_retried));
    }
}

#[test]
fn writes_during_a_measurement_still_count_after_it() {
    let mut s = Server::with(|config| config.reserve_bytes = 0);
    s.store(5, b"by");
    s.hold("space");
    s.run_until(900);
    s.store(6, b"bytes");
    s.complete_held(Ok(DiskOk::Space { total: 1 << 40, free: 1_000, files: 36 }));
    assert_eq!((s.status(0).free_bytes, s.status(0).condition), (995, Some(VolumeCondition::Good)));
    for (free, files, condition) in [
        (1_000, 31, VolumeCondition::NoInodes),
        (1_000, 32, VolumeCondition::Good),
        (0, 32, VolumeCondition::Full),
    ] {
        s.complete_held(Ok(DiskOk::Space { total: 1 << 40, free, files }));
        assert_eq!(s.status(0).condition, Some(condition));
    }
}

#[test]
fn each_new_chunk_is_charged_four_inodes_until_the_next_measurement() {
    for (files, condition) in [(35, VolumeCondition::NoInodes), (36, VolumeCondition::Good)] {
        let mut s = Server::new();
        s.disk.free_inodes = files;
        s.status(0);
        s.store(5, b"bytes");
        s.hold("space");
        assert_eq!(s.status(0).condition, Some(condition));
        s.release();
        assert_eq!(s.status(0).condition, Some(VolumeCondition::Good));
    }
}

#[test]
fn read_only_volume_is_still_measured_and_raises_one_alarm_until_it_fails() {
    let mut s = Server::new();
    s.store(5, b"bytes");
    let read_only = || DiskError::ReadOnly("errors".into());
    for error in [read_only(), read_only(), DiskError::Gone("unmounted".into())] {
        s.fail_next("space 0", error);
    }
    s.run_until(5_000);
    let events = s.take(&["space", "Alarm", "replica"]);
    let events: Vec<_> =
        events.iter().map(|(ms, text)| (*ms, text.split([' ', ':']).next().unwrap())).collect();
    let failure = [(2_620, "space"), (2_620, "Alarm"), (2_620, "replica")];
    assert_eq!(events, [[(860, "space"), (860, "Alarm"), (1_650, "space")], failure].concat());
    assert_eq!(s.status(0).condition, Some(VolumeCondition::Missing));
}

/// Returns a server that has not yet seen that volume 1 has a sealed duplicate of its chunk 5.
fn duplicated(durability: Durability) -> Server {
    let mut s = Server::with_setup(|setup| setup.volumes = 2);
    s.write_alone(5, durability, b"bytes");
    s.seal(5, b"bytes");
    for name in ["data5", "meta5"] {
        let path = s.path(name);
        s.disk.write(&DiskPath { volume: 1, ..path.clone() }, 0, &s.disk.contents(&path));
    }
    s
}

#[test]
fn both_duplicates_are_verified_and_one_is_quarantined_during_startup() {
    let mut s = duplicated(Durability::Sync);
    s.store(6, b"single");
    // Between equals, the replica whose volume recovers first stays.
    s.hold("space 1");
    s.restart();
    s.expect_only(&["read data", "read 1:data"], &["read data5 0..5; read 1:data5 0..5"]);
    s.release();
    s.expect_only(&[MOVES, &["log"]].concat(), &[QUARANTINE_ON_1, "log 1:Forget"]);
    assert_eq!(["lesser replicas", "quarantine"].map(|name| s.table_size(name)), [0, 2]);
    assert_eq!(s.machine.duplicate_replicas(), 1);
}

#[test]
fn duplicate_waits_for_the_flush_of_the_replica_that_stays_or_for_its_drop() {
    for (is_dropped, time) in [(false, 6_000), (true, 1_500)] {
        let mut s = duplicated(Durability::Async);
        s.hold("space 1");
        s.restart();
        s.release();
        s.run_until(1_500);
        if is_dropped {
            s.drop_replica(5, V2, DropReason::Reclaimed);
        }
        s.run_until(10_000);
        s.expect_timed(&["rename 1:meta"], &[&format!("{time} rename 1:meta5 1:quarantine/meta5.1")]);
    }
}

#[test]
fn failed_volume_releases_its_queued_duplicate() {
    let mut s = duplicated(Durability::Async);
    s.hold("space 1");
    s.restart();
    s.release();
    assert!(s.machine.has_pending_duplicate(ChunkId(5)) && !s.machine.has_pending_duplicate(ChunkId(6)));
    s.fail_volume(1);
    assert_eq!(s.table_size("lesser replicas"), 0);
    s.run_until(10_000);
    s.expect_only(MOVES, &[]);
}

#[test]
fn duplicate_is_forgotten_after_a_failed_move_only_if_no_rename_was_left() {
    for (step, expected) in
        [("rename 1:meta5", &[][..]), ("sync 1:chunks/05", &[]), ("sync 1:quar", &["log 1:Forget"])]
    {
        let mut s = duplicated(Durability::Sync);
        s.hold("space 1");
        s.restart();
        s.fail_next(step, io_error());
        s.release();
        s.expect_only(&["log"], expected);
        assert_eq!(s.table_size("lesser replicas"), 0);
    }
}

#[test]
fn files_of_a_duplicate_are_not_purged_while_they_are_being_moved() {
    let mut s = duplicated(Durability::Sync);
    s.hold("rename 1:data5");
    s.hold("space 1");
    s.restart();
    s.complete_held(Ok(DiskOk::Space { total: 1 << 40, free: 1 << 39, files: u64::MAX }));
    s.order(ToServer::EmptyQuarantine);
    s.run_until(1_500);
    s.release();
    s.run_until(3_000);
    // The first order came before the data file was in the quarantine.
    s.order(ToServer::EmptyQuarantine);
    let expected = "2000 remove 1:quarantine/meta5.1; 3000 remove 1:quarantine/data5.1";
    s.expect_timed(&["remove 1:quarantine"], &[expected]);
}
