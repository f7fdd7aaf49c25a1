//! Recovery: its disk operations, its limits, and its handling of files that it cannot use.

use super::*;
use crate::chunk_path;
use crate::volume::identity::Identity;
use cairn_core_types::limits::SCAN_READ_BYTES;

const PROBLEMS: &[&str] = &["Warn", "Alarm", "fatal"];

/// Asserts that there is exactly one warning, alarm or halt, and that it contains `text`.
#[track_caller]
fn expect_problem(s: &mut Server, text: &str) {
    let problems = s.take(PROBLEMS);
    assert!(matches!(&problems[..], [(_, problem)] if problem.contains(text)), "{text}: {problems:?}");
}

#[test]
fn startup_reads_the_data_of_unsealed_replicas_only_and_registers_last() {
    let mut s = Server::new();
    s.store(5, b"bytes");
    s.write_alone(6, Durability::Sync, b"bytes");
    s.disk.write(&DiskPath::new(0, "staging/left"), 0, b"");
    s.disk.write(&DiskPath::new(0, "chunks/0a"), 0, b"");
    s.leader = None;
    s.restart();
    // The number of writes to the new journal is left out.
    s.expect_only(
        &["read", "list", "remove", "rename", "truncate", "sync", "mkdir", "space", "register"],
        &[
            "read cairn-volume; list root; list staging; list quarantine; list chunks",
            "list chunks/06; list chunks/05; remove staging/left; read meta5; read journal; read data6 0..5",
            "remove journal.new; sync journal.new; rename journal.new journal; sync root",
            "remove journal; sync chunks/05; sync chunks/06; mkdir staging; mkdir quarantine",
            "sync chunks; sync quarantine; sync root; space 0; register m1",
        ],
    );
    assert_eq!(s.disk.find("journal").len(), 1);
}

#[test]
fn chunk_directory_is_created_only_once() {
    let mut s = Server::new();
    s.store(5, b"bytes");
    s.restart();
    s.copy(sealed(6, b"bytes"), &["a"]);
    s.serve(b"bytes");
    s.fail_next("mkdir", io_error());
    s.store(0x105, b"bytes");
    s.store(0x106, b"bytes");
    assert_eq!(s.table_size("replicas"), 4);
}

#[test]
fn sixteen_listings_or_sidecar_reads_are_in_flight_at_a_time() {
    for step in ["list chunks/", "read meta"] {
        let mut s = Server::new();
        (1..=18).for_each(|chunk| s.store(chunk, b"bytes"));
        s.leader = None;
        s.hold(step);
        s.restart();
        assert_eq!(s.take(&[step]).len(), 16);
        s.complete_held(Err(DiskError::NotFound));
        assert_eq!(s.take(&[step]).len(), 1);
        s.release();
        assert!(s.machine.has_recovered());
    }
}

#[test]
fn long_unsealed_replica_is_verified_in_pieces_up_to_its_first_bad_block() {
    let piece = SCAN_READ_BYTES.get() as usize;
    let reads = [format!("read data5 0..{piece}"), format!("read data5 {piece}..{}", piece + 10)];
    for (corrupt, count) in [(None, 2), (Some(piece), 2), (Some(0), 1)] {
        let mut s = Server::new();
        s.write_alone(5, Durability::Sync, &pattern(piece));
        s.append(5, 2, piece as u64, &pattern(10));
        corrupt.into_iter().for_each(|at| s.corrupt("data5", at));
        s.restart();
        let lost = "Alarm: volume 0: chunk-5 has lost acknowledged data";
        let alarm = corrupt.map(|at| format!("{lost}: block at offset {at} fails its checksum"));
        let expected: Vec<&str> = reads[..count].iter().chain(&alarm).map(String::as_str).collect();
        s.expect_only(&["read data", "Alarm"], &expected);
        assert_eq!(s.machine.damage_found(), u64::from(corrupt.is_some()));
    }
}

#[test]
fn surplus_bytes_are_truncated_unless_the_replica_is_damaged() {
    for (is_damaged, expected) in [(false, "; truncate data6 5; sync data6"), (true, "")] {
        let mut s = Server::new();
        s.store(5, b"bytes");
        s.write_alone(6, Durability::Sync, b"bytes");
        s.truncate("data5", 6);
        s.truncate("data6", 6);
        if is_damaged {
            s.corrupt("data6", 0);
        }
        s.fail_next("sync data5", io_error());
        s.restart();
        s.expect_only(&["truncate", "sync data"], &[&format!("truncate data5 5; sync data5{expected}")]);
        assert!(s.machine.is_ready());
    }
}

#[test]
fn damage_is_counted_and_raises_an_alarm_unless_it_is_known_or_an_accepted_risk() {
    let mut s = Server::new();
    s.store(5, b"bytes");
    s.truncate("data5", 4);
    s.restart();
    expect_problem(&mut s, "Alarm: volume 0: chunk-5 v2 is damaged");
    assert_eq!(s.machine.damage_found(), 1);

    let mut s = Server::new();
    s.write_alone(5, Durability::Sync, b"bytes");
    s.truncate("data5", 4);
    s.restart();
    expect_problem(&mut s, "lost acknowledged data: its file has 4 bytes, but 5 were acknowledged");

    let mut s = Server::new();
    s.write_alone(5, Durability::Sync, b"bytes");
    s.truncate("data5", 4);
    s.order(ToServer::RequestReport);
    s.restart();
    s.expect_only(PROBLEMS, &[]);
    assert_eq!((s.machine.damage_found(), s.state(5)), (0, Some(ReplicaState::Damaged)));

    let mut s = Server::new();
    s.write_alone(5, Durability::Async, b"bytes");
    s.seal(5, b"bytes");
    s.corrupt("data5", 0);
    s.setup.boot.0 += 1;
    s.restart();
    expect_problem(&mut s, "Warn: volume 0: chunk-5 was not synced when the power failed: block at offset 0");
    assert_eq!((s.machine.damage_found(), s.state(5)), (0, Some(ReplicaState::Damaged)));
}

#[test]
fn journal_is_given_up_after_nine_failed_reads() {
    for (failures, damaged) in [(8, 0), (9, 1)] {
        let mut s = Server::new();
        let volume = s.volume_id(0);
        (0..failures).for_each(|_| s.fail_next("read journal", io_error()));
        s.restart();
        assert_eq!(s.take(&["read journal"]).len(), 9);
        assert_eq!((s.machine.damaged_journals(), s.volume_id(0) != volume), (damaged, damaged == 1));
        assert!(s.machine.is_ready());
    }
}

#[test]
fn unusable_journal_is_replaced_and_the_alarm_names_the_cause() {
    let rows: [(Step, &str); 3] = [
        (|s| s.delete("journal"), "(it is missing)"),
        (|s| s.corrupt("journal", 0), "("),
        (
            |s| s.disk.write(&s.path("journal"), 0, &s.disk.contents(&s.path("1:journal"))),
            "(it belongs to another",
        ),
    ];
    for (fault, reason) in rows {
        let mut s = Server::with_setup(|setup| setup.volumes = 2);
        fault(&mut s);
        s.restart();
        expect_problem(&mut s, &format!("Alarm: volume 0: its journal is damaged {reason}"));
        s.power_cycle();
        s.expect_only(PROBLEMS, &[]);
    }
}

#[test]
fn journal_of_several_pieces_is_replayed_in_full_and_kept_on_a_full_disk() {
    let mut s = Server::with(|config| config.small_write_bytes = 1 << 20);
    let bytes = pattern(530_000);
    (1..=2).for_each(|chunk| _ = s.write_alone(chunk, Durability::Sync, &bytes));
    let length = s.disk.contents(&s.path("journal")).len();
    let pieces = length.div_ceil(cairn_core_types::limits::LOG_PIECE.get() as usize);
    assert!(pieces > 1);
    s.fail_next("create journal.new", DiskError::NoSpace);
    s.power_cycle();
    assert_eq!(s.take(&["read journal"]).len(), 2 * pieces);
    assert_eq!(
        s.machine
            .replicas()
            .filter(|view| view.state == ReplicaState::Fenced && view.ready == 530_000)
            .count(),
        2
    );
    assert_eq!((s.disk.contents(&s.path("journal")).len(), s.machine.damaged_journals()), (length, 0));
}

#[test]
fn redo_rewrites_journaled_replicas_with_one_sync_of_the_volume() {
    let mut s = Server::with(|config| config.small_write_bytes = 100);
    let grant = s.write_alone(5, Durability::Sync, b"bytes");
    s.order(fence(&grant, 0, 0));
    s.seal(5, b"bytes");
    s.write_alone(6, Durability::Sync, b"bytes");
    let steps = ["create data", "rename staging", "sync volume", "log", "Warn", "Alarm"];
    let mut failing = s.clone();
    s.power_cycle();
    let redo = "create data5; rename staging/meta5 meta5; sync volume 0";
    s.expect_only(&steps, &["create data6", redo, "log Forget"]);
    s.restart();
    s.expect_only(&steps[..3], &[]);

    failing.fail_next("create data6", DiskError::NoSpace);
    failing.power_cycle();
    let warning = "Warn: volume 0: chunk-6 could not be written from the journal: no space left on device";
    let unusable = "Warn: volume 0: chunk-6 is unusable for now, but the journal has its data: its file has 0 \
                    bytes, but 5 were acknowledged";
    failing.expect_only(&steps, &["create data6", warning, redo, unusable, "log Forget"]);
    assert_eq!((failing.machine.damage_found(), failing.state(5)), (0, Some(ReplicaState::Sealed)));
    failing.restart();
    assert_eq!(failing.state(6), Some(ReplicaState::Fenced));
}

#[test]
fn volume_that_cannot_be_written_serves_only_intact_durable_replicas() {
    let faults: [Step; 2] = [
        |s| s.fail_next("create journal.new", DiskError::ReadOnly("errors".into())),
        |s| {
            ["create journal.new", "write journal"]
                .into_iter()
                .for_each(|step| s.fail_next(step, DiskError::NoSpace))
        },
    ];
    for fault in faults {
        let mut s = Server::new();
        (5..=7).for_each(|chunk| s.store(chunk, b"bytes"));
        s.fail_next("read data6", io_error());
        s.verify(6, V2);
        s.truncate("data7", 4);
        s.write_alone(8, Durability::Sync, b"bytes");
        s.write_alone(9, Durability::Async, b"bytes");
        s.seal(9, b"bytes");
        s.setup.boot.0 += 1;
        fault(&mut s);
        s.restart();
        s.expect_only(&["space", "report"], &["space 0; space 0; report 1 [5]; space 0"]);
        assert_eq!(s.status(0).condition, Some(VolumeCondition::ReadOnly));
    }
}

#[test]
fn server_continues_without_a_volume_that_fails_but_not_without_all() {
    for step in ["read cairn-volume", "list root", "list staging", "list chunks", "sync chunks"] {
        for (volumes, expected) in
            [(1, "fatal: none of the volumes can be used; see the messages above"), (2, "register m1")]
        {
            let mut s = Server::with_setup(|setup| setup.volumes = volumes);
            s.fail_next(step, io_error());
            s.restart();
            s.expect_only(&["fatal", "register"], &[expected]);
            assert_eq!(s.machine.failed_volumes().count(), 1, "{step}");
        }
    }
}

#[test]
fn volume_of_unknown_or_foreign_ownership_stops_the_server() {
    fn change_identity(s: &mut Server, change: fn(&mut Identity)) {
        let path = s.path("1:cairn-volume");
        let mut identity = Identity::decode(&s.disk.contents(&path)).unwrap();
        change(&mut identity);
        s.disk.write(&path, 0, &identity.encode());
    }
    let rows: [(Step, &str); 6] = [
        (|s| s.delete("cairn-volume"), "volume 0 has chunks but no cairn-volume file"),
        (
            |s| s.corrupt("cairn-volume", 0),
            "volume 0: its file cairn-volume is not a Cairn volume's identity",
        ),
        (|s| s.corrupt("cairn-volume", 20), "volume 0: its file cairn-volume is damaged"),
        (|s| s.truncate("cairn-volume", 39), "volume 0: its file cairn-volume is damaged"),
        (|s| change_identity(s, |identity| identity.server = ServerId(2)), "volume 1 belongs to server-2 of"),
        (
            |s| change_identity(s, |identity| identity.cluster = ClusterId(2)),
            "of cluster-2, another one here",
        ),
    ];
    let mut formatted = Server::with_setup(|setup| setup.volumes = 2);
    formatted.store(5, b"bytes");
    for (fault, text) in rows {
        let mut s = formatted.clone();
        fault(&mut s);
        s.restart();
        let halts = s.take(&["fatal"]);
        assert!(halts.len() == 1 && halts[0].1.contains(text), "{text}: {halts:?}");
    }
    change_identity(&mut formatted, |identity| identity.cluster = ClusterId(0));
    formatted.restart();
    formatted.expect_only(&["fatal", "rename 1:cairn"], &["rename 1:cairn-volume.new 1:cairn-volume"]);
    assert_eq!(formatted.state(5), Some(ReplicaState::Sealed));
}

#[test]
fn file_of_another_cluster_is_left_alone_and_an_orphan_is_purged() {
    let mut s = Server::with(|config| config.quarantine_ms = 2_000);
    s.disk.write(&DiskPath::new(0, &chunk_path(ClusterId(9), ChunkId(5))), 0, b"bytes");
    s.disk.write(&DiskPath::new(0, &chunk_path(CLUSTER, ChunkId(6))), 0, b"bytes");
    s.restart();
    s.run_until(3_000);
    expect_problem(&mut s.clone(), "belongs to cluster-9; ignoring it");
    let expected = "0 rename data6 quarantine/data6.1; 0 report 1 []; 2000 remove quarantine/data6.1";
    s.expect_timed(&["rename data", "report", "remove quarantine"], &[expected]);
}

#[test]
fn sidecar_of_another_chunk_does_not_describe_the_replica() {
    let mut s = Server::new();
    s.store(5, b"bytes");
    s.store(6, b"bytes");
    s.disk.write(&s.path("meta5"), 0, &s.disk.contents(&s.path("meta6")));
    s.restart();
    s.verify(5, ChunkVersion(0));
    s.expect_only(&["Alarm", "replica"], &["Alarm: volume 0: chunk-5 v0 is damaged; replica 5 Damaged v0"]);
}

#[test]
fn retained_files_return_only_as_a_complete_replica_and_are_never_purged() {
    let meta = "rename quarantine/meta5.1.keep meta5";
    let data = "rename quarantine/data5.1.keep data5";
    // The files that are in the quarantine, those that are in place, and the moves.
    let rows: [(&[&str], &[&str], &[&str]); 5] = [
        (&["data5", "meta5"], &[], &[meta, data]),
        (&["data5", "meta5"], &["meta5"], &[data]),
        (&["data5"], &["meta5"], &[data]),
        (&["data5"], &[], &[]),
        (&["data5", "meta5"], &["data5", "meta5"], &[]),
    ];
    for (retained, in_place, moves) in rows {
        let mut s = Server::new();
        s.store(5, b"bytes");
        for name in ["data5", "meta5"] {
            let path = s.path(name);
            if retained.contains(&name) {
                let name = path.name.replace("chunks/05", "quarantine") + ".1.keep";
                s.disk.write(&DiskPath::new(0, &name), 0, &s.disk.contents(&path));
            }
            if !in_place.contains(&name) {
                s.disk.delete(&path);
            }
        }
        s.restart();
        s.expect_only(&["rename quarantine", "rename data", "Alarm"], moves);
        let is_complete = !moves.is_empty() || in_place.len() == 2;
        assert_eq!(
            (s.state(5), s.table_size("quarantine")),
            (is_complete.then_some(ReplicaState::Sealed), 0)
        );
    }
}
