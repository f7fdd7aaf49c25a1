//! Drops, the queue of orders for one chunk, and the purging of the quarantine.

use super::*;

const QUARANTINE: &str = "rename meta5 quarantine/meta5.1; sync chunks/05; \
    rename data5 quarantine/data5.1; sync chunks/05; sync quarantine";

/// Returns a server that holds chunk 5 and purges after three seconds.
fn with_sealed_replica() -> Server {
    let mut s = Server::with(|config| config.quarantine_ms = 3_000);
    s.store(5, b"bytes");
    s
}

#[test]
fn dropped_replica_is_released_at_once_and_purged_after_the_delay() {
    let mut s = with_sealed_replica();
    s.drop_replica(5, V2, DropReason::Excess);
    s.expect(&[QUARANTINE, "log Forget; dropped v2 true; sync journal"]);
    assert_eq!(
        ["replicas", "block checksums", "orders", "quarantine"].map(|name| s.table_size(name)),
        [0, 0, 0, 2]
    );
    assert_eq!(s.status(0).quarantine_bytes, 5);
    s.run_until(6_000);
    s.expect_timed(&["remove"], &["3000 remove quarantine/meta5.1; 3000 remove quarantine/data5.1"]);
    assert_eq!((s.status(0).quarantine_bytes, s.table_size("quarantine")), (0, 0));
}

#[test]
fn drop_of_an_open_replica_waits_for_its_writes_and_then_for_the_journal() {
    let mut s = Server::new();
    s.write_alone(5, Durability::Sync, b"by");
    s.hold("write data5");
    s.append(5, 2, 2, b"tes");
    s.clear();
    s.drop_replica(5, V2, DropReason::Stale);
    s.expect(&[]);
    assert!(
        s.machine
            .replica(ChunkId(5))
            .is_some_and(|view| view.is_moving && view.state == ReplicaState::Fenced)
    );
    s.release();
    // There is no sidecar to move, which a missing quarantine would also explain.
    let quarantine = QUARANTINE.replacen("; ", "; stamp quarantine; ", 1);
    s.expect(&["log Forget; sync journal", &quarantine, "log Forget; dropped v2 true; sync journal"]);
    assert_eq!(s.table_size("open replicas"), 0);
}

#[test]
fn drop_applies_only_to_the_named_volume_and_versions() {
    let mut s = Server::with_setup(|setup| setup.volumes = 2);
    s.store(5, b"bytes");
    s.drop_replica(6, V2, DropReason::Excess);
    s.drop_replica(5, V1, DropReason::Excess);
    s.order(ToServer::Drop {
        chunk: ChunkId(5),
        version: V2,
        volume: s.volume_id(1),
        reason: DropReason::Excess,
    });
    s.expect(&["dropped v2 true; dropped v1 false; dropped v2 false"]);
    s.fail_volume(0);
    s.clear();
    s.drop_replica(5, V2, DropReason::Excess);
    s.expect(&["dropped v2 false"]);
}

#[test]
fn replica_that_cannot_be_moved_becomes_damaged() {
    let mut s = with_sealed_replica();
    s.fail_next("rename data5", io_error());
    s.drop_replica(5, V2, DropReason::Excess);
    let alarm = "Alarm: chunk-5 v2 on volume 0 is damaged: it could not be moved to the quarantine";
    let expected = format!("{alarm}: I/O error: for a while; replica 5 Damaged v2; dropped v2 false");
    s.expect_only(&["Alarm", "replica", "dropped"], &[&expected]);
}

#[test]
fn only_the_files_whose_space_is_needed_are_purged_early() {
    let mut s = with_sealed_replica();
    s.store(6, b"other");
    s.drop_replica(5, V2, DropReason::Excess);
    s.drop_replica(6, V2, DropReason::SpaceNeeded);
    s.run_until(1_500);
    s.expect_timed(&["remove"], &["1000 remove quarantine/meta6.2; 1000 remove quarantine/data6.2"]);
    s.order(ToServer::EmptyQuarantine);
    s.expect(&["remove quarantine/meta5.1; remove quarantine/data5.1"]);
}

#[test]
fn purge_is_repeated_after_an_error_unless_the_file_is_gone() {
    for (error, retries) in
        [(io_error(), &["4000 remove quarantine/data5.1"][..]), (DiskError::NotFound, &[])]
    {
        let mut s = with_sealed_replica();
        s.drop_replica(5, V2, DropReason::Excess);
        s.fail_next("remove quarantine/data5", error);
        s.run_until(3_000);
        assert_eq!(s.status(0).quarantine_bytes, 5 * retries.len() as u64);
        s.run_until(6_000);
        s.expect_timed(&["remove"], retries);
        assert_eq!(s.status(0).quarantine_bytes, 0);
    }
}

#[test]
fn files_on_a_failed_volume_are_not_purged() {
    let mut s = with_sealed_replica();
    s.drop_replica(5, V2, DropReason::Excess);
    s.fail_volume(0);
    s.run_until(5_000);
    s.expect_only(&["remove"], &[]);
    assert_eq!(s.table_size("quarantine"), 0);
}

#[test]
fn restart_resumes_the_purges_and_the_numbering_of_the_quarantine() {
    let mut s = with_sealed_replica();
    s.store(6, b"other bytes");
    s.drop_replica(5, V2, DropReason::Excess);
    let bytes = s.disk.contents(&s.path("quarantine/meta5.1")).len() as u64 + 5;
    s.run_until(2_000);
    s.restart();
    assert_eq!(s.status(0).quarantine_bytes, bytes);
    s.run_until(500);
    s.drop_replica(6, V2, DropReason::Excess);
    s.run_until(5_000);
    s.expect_timed(
        &["remove"],
        &[
            "3000 remove quarantine/data5.1; 3000 remove quarantine/meta5.1",
            "4000 remove quarantine/meta6.2; 4000 remove quarantine/data6.2",
        ],
    );
}

#[test]
fn one_purge_removes_at_most_512_files() {
    let mut s = with_sealed_replica();
    (1..=513).for_each(|n| s.disk.write(&DiskPath::new(0, &format!("quarantine/file.{n}")), 0, b""));
    s.restart();
    s.run_until(2_999);
    s.clear();
    for (until, removed) in [(3_000, 512), (4_000, 1)] {
        s.run_until(until);
        assert_eq!(s.take(&["remove"]).len(), removed);
    }
}

#[test]
fn queued_orders_run_in_order_and_duplicates_are_ignored() {
    let mut s = Server::new();
    for _ in 0..2 {
        s.copy(sealed(5, b"bytes"), &["a"]);
        s.drop_replica(5, V1, DropReason::Stale);
        s.drop_replica(5, V2, DropReason::Excess);
    }
    s.serve(b"bytes");
    // A replica whose drop is queued must not be offered to the master.
    s.expect_only(&["copy", "dropped", "replica"], &["copy done; dropped v1 false; dropped v2 true"]);
    assert_eq!(s.table_size("orders"), 0);
}

#[test]
fn drop_is_rejected_at_once_if_sixteen_orders_are_queued() {
    let mut s = Server::new();
    s.copy(sealed(5, b"bytes"), &["a"]);
    s.clear();
    (1..=17).for_each(|version| s.drop_replica(5, ChunkVersion(version), DropReason::Excess));
    s.expect(&["dropped v17 false"]);
    s.serve(b"bytes");
    assert_eq!(s.take(&["dropped"]).len(), 16);
}

#[test]
fn queued_order_with_tokens_is_replaced_by_a_newer_one_of_its_kind() {
    let mut s = Server::new();
    let sealed = sealed(5, b"bytes");
    let chunk = ChunkId(5);
    let incarnation = s.machine.incarnation(0);
    s.copy(sealed, &["a"]);
    for source in ["b", "c"] {
        let sources = addresses(&[source]);
        let tokens = cairn_core_types::access::Tokens::default();
        let terms = vec![Term { factor: 1, chunk: sealed, sources: sources.clone(), tokens: tokens.clone() }];
        let marks = Vec::new();
        let volume = incarnation.volume;
        s.order(ToServer::Complete {
            chunk,
            version: V1,
            incarnation,
            length: 5,
            crc: 0,
            sources,
            tokens,
            marks,
        });
        s.order(ToServer::Derive {
            sealed,
            is_new: false,
            terms: terms.clone(),
            trailer: Vec::new(),
            volume,
        });
        s.order(ToServer::Try { group: ChunkId(9), sealed, terms });
    }
    s.serve_all(b"bytes");
    let expected = "fetch a 0..5; copy done; vote Superseded v2; copy done; fetch c 0..5; check done";
    s.expect_only(&["fetch", "copy", "vote", "check"], &[expected]);
}

#[test]
fn drop_quarantines_the_replica_unless_the_reason_is_unknown() {
    let mut world = World::with(|config| config.quarantine_ms = 2_000);
    let volume = world.nodes[0].volumes[0];
    for (chunk, reason) in [(5, DropReason::Reclaimed), (6, DropReason::Unknown)] {
        world.store(&[0], chunk, b"bytes");
        let chunk = ChunkId(chunk);
        world.deliver_order(0, ToServer::Drop { chunk, version: V1, volume, reason });
        assert!(world.to_master.contains(&(0, FromServer::DropDone { chunk, version: V1, dropped: false })));
        world.deliver_order(0, ToServer::Drop { chunk, version: V2, volume, reason });
        let dropped = reason == DropReason::Reclaimed;
        assert!(world.to_master.contains(&(0, FromServer::DropDone { chunk, version: V2, dropped })));
    }
    assert!(world.nodes[0].machine.replicas().map(|replica| replica.chunk).eq([ChunkId(6)]));
    assert_eq!(world.nodes[0].disk.find("quarantine/").len(), 2);
    world.pass(4_000);
    assert_eq!(world.nodes[0].disk.find("quarantine/").len(), 0);
}

#[test]
fn journal_forgets_an_unsealed_replica_before_its_file_is_moved() {
    let (mut world, _) = World::with_written(b"bytes");
    world.nodes[0].hanging_op = Some(JOURNAL_SYNC);
    world.drop_replica(5, V1, DropReason::Reclaimed);
    world.restart(0, true);
    assert_eq!(world.nodes[0].alarms, [""; 0], "the journal kept the replica although its file is gone");
    world.drop_replica(5, V1, DropReason::Reclaimed);
    world.restart(0, true);
    assert_eq!(world.nodes[0].alarms, [""; 0]);
    assert_eq!(world.nodes[0].machine.replicas().count(), 0);
}
