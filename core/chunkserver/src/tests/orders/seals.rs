//! The steps of seals and flushes, and their handling of disk errors.

use super::*;
use cairn_core_types::limits::SCAN_READ_BYTES;

const STAGE: &str = "remove staging/meta5; create staging/meta5";
const INSTALL: &str = "sync staging/meta5; rename staging/meta5 meta5; sync chunks/05";
const SEALED: &str = "replica 5 Sealed v2; log Forget";
/// The kinds of effects that a flush has.
const FLUSH: &[&str] = &["read", "write", "truncate", "sync", "remove", "create", "rename", "replica"];

fn damaged(version: ChunkVersion, reason: &str) -> String {
    format!("Alarm: chunk-5 {version} on volume 0 is damaged: {reason}; replica 5 Damaged {version}")
}

/// Returns a server that has sealed chunk 5 in the page cache at time 0.
fn with_unflushed_replica() -> Server {
    let mut s = Server::new();
    s.write_alone(5, Durability::Async, b"bytes");
    s.seal(5, b"bytes");
    s.clear();
    s
}

#[test]
fn seal_reads_and_syncs_only_what_it_must() {
    let bytes = pattern(BLOCK + 10);
    let create = "mkdir chunks/05; sync chunks; create data5; ";
    // The durability, the flush delay, the sealed length, the steps before the sidecar, and whether it is
    // synced.
    for (durability, lazy_sync_ms, length, first, is_synced) in [
        (Durability::Sync, 5_000, BLOCK + 10, "", true),
        (Durability::Sync, 5_000, BLOCK + 4, "read data5 65536..65540; ", true),
        (Durability::Sync, 5_000, BLOCK, "", true),
        (Durability::Sync, 5_000, 0, &format!("{create}sync chunks/05; "), true),
        (Durability::Async, 5_000, BLOCK + 10, "", false),
        (Durability::Async, 5_000, 0, create, false),
        (Durability::Async, 0, BLOCK + 10, "sync data5; ", true),
    ] {
        let mut s = Server::with(|config| config.lazy_sync_ms = lazy_sync_ms);
        s.write_alone(5, durability, &bytes);
        s.seal(5, &bytes[..length]);
        let rest = if is_synced {
            format!("{INSTALL}; truncate data5 {length}; sync data5")
        } else {
            format!("rename staging/meta5 meta5; truncate data5 {length}")
        };
        s.expect(&[&format!("{first}{STAGE}"), &rest, SEALED]);
        assert_eq!(s.machine.replica(ChunkId(5)).unwrap().is_durable, is_synced);
        assert_eq!((s.table_size("orders"), s.table_size("open replicas")), (0, 0));
    }
}

#[test]
fn seal_of_journaled_data_writes_only_the_sidecar_unless_it_truncates() {
    let journaled = |length| {
        let mut s = Server::with(|config| config.small_write_bytes = 100);
        let grant = s.write_alone(5, Durability::Sync, b"bytes");
        s.order(fence(&grant, 0, 0));
        s.clear();
        s.seal(5, &b"bytes"[..length]);
        s
    };
    let mut s = journaled(5);
    s.expect(&["create meta5; log Sealed; sync journal; replica 5 Sealed v2"]);
    s.run_until(20_000);
    s.expect_only(&["sync", "log Forget", "read"], &["sync volume 0; log Forget"]);
    let mut s = journaled(2);
    let write_back = "write data5 0..5; sync data5; sync chunks/05; read data5 0..2";
    s.expect(&[write_back, STAGE, INSTALL, "truncate data5 2; sync data5", SEALED]);
}

#[test]
fn seal_that_does_not_apply_reports_the_replica_as_it_is() {
    let mut s = Server::new();
    s.seal(5, b"bytes");
    s.expect(&["replica 5 Gone v2"]);
    s.write_alone(5, Durability::Sync, b"bytes");
    s.order(ToServer::Seal { base: V2, sealed: sealed(5, b"bytes") });
    s.expect(&["replica 5 Open v1"]);
    s.seal(5, b"bytes and more");
    s.expect(&["replica 5 Damaged v1; log Damaged; sync journal"]);
    s.seal(5, b"bytes");
    s.expect(&["replica 5 Damaged v1"]);
    s.store(6, b"bytes");
    s.order(ToServer::Seal { base: V2, sealed: sealed(6, b"by") });
    s.expect(&["replica 6 Sealed v2"]);
}

#[test]
fn seal_waits_for_a_pending_write_and_syncs_it() {
    let mut s = Server::new();
    s.write_alone(5, Durability::Sync, b"by");
    s.hold("write data5");
    s.append(5, 2, 2, b"tes");
    s.clear();
    s.seal(5, b"bytes");
    s.expect(&[]);
    s.release();
    s.expect_only(&["sync data", "log", "replica"], &["sync data5; log Ready; sync data5", SEALED]);
}

#[test]
fn disk_error_postpones_a_seal_unless_it_shows_that_data_is_lost() {
    let postponed = |reason: &str| format!("Warn: chunk-5 can't be sealed yet: {reason}");
    let error = "I/O error: for a while";
    // The failing step, its error, the outcome, and the length of the replica afterwards.
    for (step, error, expected, length) in [
        ("sync data5", io_error(), damaged(V1, &format!("its bytes can't be synced: {error}")), 5),
        ("read data5", io_error(), postponed(error), 5),
        ("read data5", DiskError::NotFound, damaged(V1, "its file is gone"), 5),
        ("create staging/meta5", DiskError::NotFound, postponed("no such file"), 2),
        ("truncate data5", io_error(), postponed(error), 2),
        ("truncate data5", DiskError::NotFound, damaged(V1, "its file is gone"), 5),
    ] {
        let mut s = Server::with(|config| config.lazy_sync_ms = 0);
        s.write_alone(5, Durability::Async, b"bytes");
        s.fail_next(step, error);
        s.seal(5, b"by");
        s.expect_only(&["Warn", "Alarm", "replica"], &[&expected]);
        assert_eq!(
            (s.machine.replica(ChunkId(5)).unwrap().ready, s.table_size("orders")),
            (length, 0),
            "{step}"
        );
        s.seal(5, b"by");
        assert_eq!(s.state(5) == Some(ReplicaState::Sealed), expected.starts_with("Warn"), "{step}");
    }
    let mut s = Server::new();
    s.write_alone(5, Durability::Sync, b"bytes");
    s.truncate("data5", 1);
    s.seal(5, b"by");
    s.expect_only(&["Alarm", "replica"], &[&damaged(V1, "its file is shorter than the acknowledged length")]);
}

#[test]
fn flush_starts_after_its_delay_and_does_not_read_the_data() {
    let mut s = with_unflushed_replica();
    s.run_until(4_999);
    s.expect_only(FLUSH, &[]);
    s.run_until(5_000);
    s.expect(&["read meta5; sync data5", STAGE, INSTALL]);
    s.run_until(20_000);
    s.expect_only(FLUSH, &[]);
    assert_eq!((s.machine.flushed(), s.table_size("orders")), (1, 0));
}

#[test]
fn flush_of_an_earlier_process_rewrites_every_piece_and_that_of_an_earlier_boot_none() {
    let piece = SCAN_READ_BYTES.get() as usize;
    let end = piece + 10;
    let bytes = pattern(end);
    let rewrite = format!(
        "read data5 0..{piece}; write data5 0..{piece}; read data5 {piece}..{end}; write data5 {piece}..{end}; \
        truncate data5 {end}; sync data5"
    );
    for (boot, expected) in [(1, &*rewrite), (2, "sync data5")] {
        let mut s = Server::new();
        s.write_alone(5, Durability::Async, &bytes[..piece]);
        s.append(5, 2, piece as u64, &bytes[piece..]);
        s.seal(5, &bytes);
        s.setup.boot = BootId(boot);
        s.restart();
        s.clear();
        s.run_until(5_000);
        s.expect_only(FLUSH, &["read meta5", expected, STAGE, INSTALL]);
    }
}

#[test]
fn flush_is_retried_a_second_after_a_disk_error() {
    for step in ["read meta5", "read data5", "write data5", "truncate data5", "rename staging/meta5"] {
        let mut s = with_unflushed_replica();
        s.restart();
        s.clear();
        s.fail_next(step, io_error());
        s.run_until(20_000);
        let warning = "5000 Warn: chunk-5 can't be made durable yet: I/O error: for a while";
        s.expect_timed(&["read meta5", "Warn"], &["5000 read meta5", warning, "6000 read meta5"]);
        assert_eq!(s.machine.flushed(), 1);
    }
}

#[test]
fn flush_of_a_damaged_replica_is_retried_after_ten_seconds_and_reinstates_it() {
    let mut s = with_unflushed_replica();
    s.fail_next("read data5", io_error());
    s.verify(5, V2);
    s.clear();
    s.fail_next("read meta5", io_error());
    s.run_until(30_000);
    let expected = "5000 read meta5; 15000 read meta5; 15000 replica 5 Sealed v2";
    s.expect_timed(&["read meta5", "replica"], &[expected]);
}

#[test]
fn flush_that_finds_damage_is_not_retried() {
    type Fault = fn(&mut Server);
    let rows: [(Fault, &str); 3] = [
        (|s| s.corrupt("meta5", 20), "its sidecar is damaged"),
        (|s| s.corrupt("data5", 0), "a block after offset 0 fails its checksum"),
        (|s| s.fail_next("sync data5", io_error()), "its bytes can't be synced: I/O error: for a while"),
    ];
    for (fault, reason) in rows {
        let mut s = with_unflushed_replica();
        s.restart();
        s.clear();
        fault(&mut s);
        s.run_until(30_000);
        s.expect_only(&["read meta5", "Alarm", "replica"], &["read meta5", &damaged(V2, reason)]);
        assert_eq!((s.machine.flushed(), s.table_size("orders")), (0, 0));
    }
}

#[test]
fn flush_yields_to_a_running_job_and_skips_a_replica_that_it_replaced() {
    for (served, expected) in [(b"wrong", &["6000 read meta5"][..]), (b"newer", &[])] {
        let mut s = with_unflushed_replica();
        s.copy(sealed(5, b"newer"), &["a"]);
        s.run_until(5_500);
        s.serve(served);
        s.run_until(10_000);
        s.expect_timed(&["read meta5"], expected);
    }
}
