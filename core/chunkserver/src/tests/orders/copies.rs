//! Copies: their steps, the choice of a volume, failures, and the replacement of an old replica.

use super::*;
use cairn_core_types::disk::DiskOk;

const CLEANUP: &str = "remove staging/data5; remove staging/meta5";
/// The kinds of effects that show what happens to the old and the new files.
const MOVES: &[&str] = &["rename", "log", "replica", "copy"];
const INSTALL: &str =
    "rename staging/data5 data5; rename staging/meta5 meta5; replica 5 Sealed v2; copy done";

#[test]
fn copy_is_staged_read_back_and_renamed_without_waiting_for_a_timer() {
    let mut s = Server::new();
    let bytes = pattern(BLOCK + 10);
    s.copy(sealed(5, &bytes), &["a"]);
    s.expect(&["remove staging/data5; create staging/data5; fetch a 0..65536; fetch a 65536..65546"]);
    assert!(s.table_size("orders") == 1 && s.table_size("reads of other servers") == 2);
    s.serve_all(&bytes);
    s.expect(&[
        "write staging/data5 0..65536; write staging/data5 65536..65546; sync staging/data5",
        "read staging/data5 0..65536; read staging/data5 65536..65546",
        "remove staging/meta5; create staging/meta5; sync staging/meta5; log Forget; sync journal",
        "mkdir chunks/05; sync chunks; rename staging/data5 data5; sync chunks/05",
        "rename staging/meta5 meta5; sync chunks/05; replica 5 Sealed v2; copy done",
    ]);
    assert_eq!(
        ["orders", "reads of other servers", "block checksums"].map(|name| s.table_size(name)),
        [0, 0, 1]
    );
}

#[test]
fn copy_reserves_its_length_until_the_space_is_measured_again() {
    let mut s = Server::new();
    let bytes = pattern(100);
    let free = s.status(0).free_bytes;
    s.copy(sealed(5, &bytes), &["a"]);
    assert_eq!(s.status(0).free_bytes, free - 100);
    s.serve_all(&bytes);
    s.hold("space");
    assert_eq!(s.status(0).free_bytes, free - 100);
    s.release();
    assert_eq!(s.status(0).free_bytes, free);
}

#[test]
fn failed_copy_reports_its_cause_and_removes_its_staging_files() {
    let reason = "I/O error: for a while";
    for step in [
        "create staging/data5",
        "sync staging/data5",
        "read staging/data5",
        "sync staging/meta5",
        "rename staging/meta5",
    ] {
        let mut s = Server::new();
        s.fail_next(step, io_error());
        s.copy(sealed(5, b"bytes"), &["a", "b"]);
        s.serve_all(b"bytes");
        let events: Vec<String> = s.take(&[""]).into_iter().map(|(_, event)| event).collect();
        let after = events.iter().position(|event| event.starts_with(step)).unwrap() + 1;
        let expected =
            format!("Warn: chunk-5 could not be copied: {reason}; copy failed: {reason}; {CLEANUP}");
        assert_eq!(events[after..].join("; "), expected, "{step}");
        assert_eq!((s.table_size("orders"), s.state(5)), (0, None));
    }
}

#[test]
fn copy_fails_if_the_fetched_or_the_written_data_differs() {
    let mut s = Server::new();
    s.copy(sealed(5, b"bytes"), &["a"]);
    s.clear();
    s.fail_next("remove staging/data5", io_error());
    s.serve(b"other");
    let failed = "copy failed: the data from the sources does not match the sealed checksum";
    s.expect_only(&["sync", "copy", "remove"], &[failed, CLEANUP]);
    for read_back in [&b"other"[..], b"byte", b""] {
        let mut s = Server::new();
        s.hold("read staging");
        s.copy(sealed(5, b"bytes"), &["a"]);
        s.serve(b"bytes");
        s.complete_held(Ok(DiskOk::Data(Payload::new(0, read_back.into()))));
        s.expect_only(&["copy"], &["copy failed: the written data reads back differently"]);
    }
}

#[test]
fn copy_that_is_needless_or_impossible_is_answered_without_disk_operations() {
    let wanted = sealed(5, b"bytes");
    let newer = "copy failed: the replica on this server has a newer version";
    let mut s = Server::with_setup(|setup| setup.volumes = 2);
    s.copy(SealedChunk { length: cairn_core_types::config::MAX_CHUNK_BYTES + 1, ..wanted }, &["a"]);
    s.expect(&["copy failed: the chunk exceeds the maximum chunk size"]);
    s.write_alone(5, Durability::Async, b"bytes");
    s.copy(SealedChunk { version: V1, ..wanted }, &["a"]);
    s.expect(&[newer]);
    s.seal(5, b"bytes");
    s.clear();
    s.copy(SealedChunk { version: V1, ..wanted }, &["a"]);
    s.expect(&[newer]);
    for (volume, moves) in [(0, false), (0, true), (1, false)] {
        s.copy_to(volume, wanted, moves);
        s.expect(&["replica 5 Sealed v2; copy done"]);
    }
    s.copy_to(1, wanted, true);
    s.expect(&["copy failed: the replica here is still being synced"]);
    s.copy(SealedChunk { length: cairn_core_types::config::MAX_CHUNK_BYTES, ..sealed(6, b"") }, &["a"]);
    s.expect_only(&["create", "copy"], &["create staging/data6"]);
}

#[test]
fn copy_goes_to_the_requested_volume_or_else_to_the_disk_with_most_room() {
    let no_space = "copy failed: no volume has enough free space";
    // The room that is left on each volume for a copy of 100 bytes to volume 0. Volume 3 is in memory.
    for (free_bytes, moves, expected) in [
        ([101, 500, 500, 500], false, "create staging/data5"),
        ([100, 300, 200, 500], false, "create 1:staging/data5"),
        ([100, 200, 300, 500], false, "create 2:staging/data5"),
        ([100, 100, 100, 500], false, "create 3:staging/data5"),
        ([100, 100, 100, 100], false, no_space),
        ([101, 500, 500, 500], true, "create staging/data5"),
        ([100, 500, 500, 500], true, no_space),
    ] {
        let mut s = Server::with_setup(|setup| {
            setup.volumes = 4;
            setup.config.reserve_bytes = 0;
            setup.media = vec![None, None, None, Some(Medium::Ram)];
        });
        s.hold("space");
        s.status(0);
        for free in free_bytes {
            s.complete_held(Ok(DiskOk::Space { total: 1 << 40, free, files: u64::MAX }));
        }
        s.copy_to(0, sealed(5, &pattern(100)), moves);
        s.expect_only(&["create", "copy"], &[expected]);
    }
}

#[test]
fn old_replica_leaves_in_the_order_that_its_state_requires() {
    let quarantine = "rename meta5 quarantine/meta5.1; rename data5 quarantine/data5.1";
    let mut s = Server::new();
    s.store(5, b"older");
    s.copy(sealed(5, b"bytes"), &["a"]);
    s.serve(b"bytes");
    s.expect_only(MOVES, &[quarantine, "log Forget", INSTALL]);

    let mut s = Server::new();
    s.write_alone(5, Durability::Sync, b"by");
    s.hold("write data5");
    s.append(5, 2, 2, b"t");
    s.copy(sealed(5, b"bytes"), &["a"]);
    s.serve(b"bytes");
    s.expect_only(MOVES, &[]);
    assert!(s.machine.replica(ChunkId(5)).unwrap().is_moving);
    s.release();
    s.expect_only(MOVES, &["log Forget", quarantine, "log Forget", INSTALL]);
    assert_eq!(s.table_size("open replicas"), 0);
}

#[test]
fn sidecar_of_a_failed_seal_is_quarantined_before_the_journal_forgets_the_replica() {
    let mut s = Server::new();
    s.write_alone(5, Durability::Sync, b"bytes");
    s.fail_next("truncate data5", io_error());
    s.seal(5, b"bytes");
    s.clear();
    s.copy(sealed(5, b"bytes"), &["a"]);
    s.serve(b"bytes");
    let quarantine = "rename meta5 quarantine/meta5.2; rename data5 quarantine/data5.2";
    s.expect_only(MOVES, &["rename meta5 quarantine/meta5.1; log Forget", quarantine, "log Forget", INSTALL]);
}

#[test]
fn old_replica_is_reported_as_damaged_only_if_the_copy_fails_after_touching_it() {
    for (step, expected) in [
        ("sync staging/meta5", &[][..]),
        ("rename meta5", &["replica 5 Damaged v2"]),
        ("rename staging/data5", &["replica 5 Damaged v2"]),
    ] {
        let mut s = Server::new();
        s.store(5, b"older");
        s.fail_next(step, io_error());
        s.copy(sealed(5, b"bytes"), &["a"]);
        s.serve(b"bytes");
        s.expect_only(&["replica"], expected);
    }
}

#[test]
fn replica_on_another_volume_is_removed_after_a_move_and_before_a_replacement() {
    let install = "rename 1:staging/data5 1:data5; rename 1:staging/meta5 1:meta5";
    let quarantine = "rename meta5 quarantine/meta5.1; rename data5 quarantine/data5.1";
    let moved =
        [install, "replica 5 Gone v2; replica 5 Sealed v2; rename meta5 quarantine/meta5.1; copy done"];
    let moved = moved.join("; ") + "; rename data5 quarantine/data5.1; log Forget";
    let replaced = [quarantine, "log 1:Forget", install, "log Forget; replica 5 Sealed v2; copy done"];
    for (old, expected) in [(b"bytes", moved), (b"older", replaced.join("; "))] {
        let mut s = Server::with_setup(|setup| setup.volumes = 2);
        s.store(5, old);
        s.copy_to(1, sealed(5, b"bytes"), true);
        s.serve(b"bytes");
        s.expect_only(MOVES, &[&expected]);
        assert_eq!(
            (s.machine.replica(ChunkId(5)).unwrap().volume_index, s.table_size("lesser replicas")),
            (1, 0)
        );
    }
}

#[test]
fn copy_restarts_on_another_volume_when_its_own_fails() {
    let mut s = Server::with_setup(|setup| setup.volumes = 2);
    s.hold("write staging/data5");
    s.copy(sealed(5, b"bytes"), &["a"]);
    s.serve(b"bytes");
    s.copy_to(1, sealed(6, b"bytes"), false);
    s.clear();
    s.fail_volume(0);
    s.expect_only(&["create", "fetch", "copy"], &["create 1:staging/data5; fetch a 0..5"]);
    // The result of the first job's write does not concern its successor.
    s.complete_held(Err(io_error()));
    s.expect(&[]);
    s.serve_all(b"bytes");
    s.expect_only(&["copy"], &["copy done; copy done"]);
}

#[test]
fn copy_does_not_touch_the_failed_volume_of_the_old_replica() {
    let mut s = Server::with_setup(|setup| setup.volumes = 2);
    s.write_alone(5, Durability::Sync, b"by");
    s.fail_volume(0);
    s.clear();
    s.copy_to(1, sealed(5, b"bytes"), false);
    s.serve(b"bytes");
    let install = "rename 1:staging/data5 1:data5; rename 1:staging/meta5 1:meta5";
    s.expect_only(MOVES, &["log 1:Forget", install, "replica 5 Sealed v2; copy done"]);
}
