//! Tests of copies, corrupt reads, scrubbing, block reports and drops.

use super::*;

fn last_report(world: &World, node: usize) -> Vec<ReplicaReport> {
    let found = world.told(node).find_map(|message| match message {
        FromServer::BlockReport { replicas, .. } => Some(replicas.clone()),
        _ => None,
    });
    found.expect("a report")
}

#[test]
fn a_corrupt_block_is_never_served_and_is_repaired_by_copy() {
    let mut world = World::new();
    let bytes = pattern(400_000);
    let sealed = world.store(&[0, 1, 2], 5, &bytes);
    world.flip(0, "chunks/05/", 300_000);
    assert_eq!(world.read(0, 5, V2, 0, 100_000).unwrap().bytes, bytes[..100_000], "other blocks are good");
    let offset = 300_000 / 65_536 * 65_536;
    let chunk = ChunkId(5);
    assert_eq!(world.read(0, 5, V2, 290_000, 20_000), Err(ChunkError::DataCorrupt { chunk, offset }));
    assert_eq!(world.state(0, 5), Some(ReplicaState::Damaged));
    world.copy(0, sealed, &["cs1", "cs2"]);
    assert_eq!(world.copy_outcome(0), Some(None));
    assert_eq!(world.read(0, 5, V2, 0, 400_000).unwrap().bytes, bytes);
    assert_eq!(world.nodes[0].disk.find("quarantine/").len(), 2);
    world.restart(0, true);
    assert_eq!(world.read(0, 5, V2, 0, 400_000).unwrap().bytes, bytes);
}

#[test]
fn copy_fails_over_to_another_source() {
    let mut world = World::new();
    let bytes = pattern(300_000);
    let sealed = world.store(&[1, 2], 5, &bytes);
    world.flip(1, "chunks/05/", 1);
    world.copy(0, sealed, &["cs1", "cs2"]);
    assert_eq!(world.copy_outcome(0), Some(None));
    assert_eq!(world.read(0, 5, V2, 0, 300_000).unwrap().bytes, bytes);
}

#[test]
fn heartbeats_report_read_written_and_copied_bytes() {
    let mut world = World::new();
    let bytes = pattern(100_000);
    let sealed = world.store(&[0, 1], 5, &bytes);
    world.read(0, 5, V2, 10, 1_000).unwrap();
    assert!(world.read(0, 5, ChunkVersion(9), 10, 1_000).is_err(), "a rejected read is not counted");
    world.order(2, copy(&world, 2, sealed, &["cs1"]));
    world.pass(2_000);
    assert_eq!(world.copy_outcome(2), Some(None));
    let told = [0, 1, 2].map(|node| {
        let told = world.told(node).find_map(|message| match message {
            FromServer::Heartbeat { traffic, .. } => *traffic,
            _ => None,
        });
        told.map(|traffic| (traffic.read_bytes, traffic.written_bytes, traffic.copied_bytes))
    });
    assert_eq!(told, [Some((1_000, 100_000, 0)), Some((100_000, 100_000, 0)), Some((0, 100_000, 100_000))]);
}

#[test]
fn copy_of_an_existing_replica_reports_its_volume() {
    let mut world = World::new();
    let bytes = pattern(10_000);
    let sealed = world.store(&[0, 1], 5, &bytes);
    let before = world.to_master.len();
    world.copy(0, sealed, &["cs1"]);
    let told: Vec<_> =
        world.to_master[before..].iter().filter(|(from, _)| *from == 0).map(|(_, told)| told).collect();
    let volume = world.nodes[0].volumes[0];
    let [FromServer::ReplicaChanged(report), FromServer::CopyDone { error: None, .. }] = told[..] else {
        panic!("{told:?}")
    };
    assert_eq!((report.volume, report.state, report.crc), (volume, ReplicaState::Sealed, sealed.crc));
}

#[test]
fn a_copy_without_a_good_source_fails_and_leaves_nothing() {
    let (mut world, _) = World::with_written(b"bytes");
    let other = sealed(5, b"other");
    world.seal(&[1], 5, b"bytes");
    let order = copy(&world, 0, SealedChunk { version: V2, ..other }, &["cs1"]);
    world.fence(0, &world.grant(5, Durability::Sync).clone());
    world.obey(0, order);
    assert!(world.copy_outcome(0).unwrap().is_some());
    assert_eq!(world.nodes[0].disk.find("staging/").len(), 0);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Fenced), "the old replica is untouched");
}

#[test]
fn a_crash_at_every_step_of_a_copy_leaves_the_old_or_the_new_or_none() {
    let bytes = pattern(100_000);
    for stuck in ["staging/", "Rename", "quarantine", DIRECTORY_SYNC, ".meta", "Sync("] {
        for power in [false, true] {
            let mut world = World::new();
            let sealed = world.store(&[0, 1, 2], 5, &bytes);
            world.flip(0, "chunks/05/", 7);
            let order = copy(&world, 0, sealed, &["cs1"]);
            assert!(world.read(0, 5, V2, 0, 10).is_err());
            world.nodes[0].stuck = Some(stuck);
            world.obey(0, order);
            world.restart(0, power);
            if world.state(0, 5) == Some(ReplicaState::Sealed) {
                assert_eq!(world.read(0, 5, V2, 0, 100_000).unwrap().bytes, bytes, "{stuck}");
            }
            world.copy(0, sealed, &["cs1"]);
            assert_eq!(world.copy_outcome(0), Some(None), "{stuck}");
            assert_eq!(world.read(0, 5, V2, 0, 100_000).unwrap().bytes, bytes, "{stuck}");
        }
    }
}

#[test]
fn crash_before_the_journal_forgets_the_damage_does_not_affect_the_copy() {
    let bytes = pattern(100_000);
    for fell_behind in [true, false] {
        for (stuck, power) in
            [(JOURNAL_WRITE, false), (JOURNAL_WRITE, true), (JOURNAL_SYNC, false), (JOURNAL_SYNC, true)]
        {
            let (mut world, _) = World::with_written(&bytes[..10_000]);
            if fell_behind {
                world.lose(1, World::dial(2));
            }
            world.append(5, 2, 10_000, &bytes[10_000..]);
            let sealed = world.seal(&[0, 1, 2], 5, &bytes);
            if !fell_behind {
                world.flip(2, "chunks/05/", 7);
                assert!(world.read(2, 5, V2, 0, 10).is_err());
            }
            assert_eq!(world.state(2, 5), Some(ReplicaState::Damaged));
            let alarms = world.nodes[2].alarms.clone();
            world.nodes[2].stuck = Some(stuck);
            let order = copy(&world, 2, sealed, &["cs1"]);
            world.obey(2, order.clone());
            world.restart(2, power);
            assert_eq!(world.nodes[2].alarms, alarms, "{fell_behind} {stuck} {power}");
            world.obey(2, order);
            world.restart(2, true);
            assert_eq!(world.read(2, 5, V2, 0, 100_000).unwrap().bytes, bytes);
            assert_eq!(world.nodes[2].alarms, alarms, "{fell_behind} {stuck} {power}");
        }
    }
}

#[test]
fn the_scrubber_finds_a_flipped_bit() {
    let bytes = pattern(200_000);
    let (mut world, _) = World::with_written(&bytes);
    world.write(6, &bytes);
    world.seal(&[0], 5, &bytes);
    world.seal(&[0], 6, &bytes);
    world.flip(0, "chunks/06/", 199_999);
    world.pass(20_000);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed));
    assert_eq!(world.state(0, 6), Some(ReplicaState::Damaged));
    assert_eq!(world.nodes[0].alarms.len(), 1);
}

#[test]
fn a_file_removed_by_hand_is_noticed_by_the_report() {
    let mut world = World::with(|config| config.scrub_bytes_per_second = 0);
    world.write(5, b"here");
    world.write(6, b"gone");
    world.seal(&[0], 5, b"here");
    world.seal(&[0], 6, b"gone");
    world.delete(0, "chunks/06/");
    world.pass(6_000);
    let states: Vec<_> = last_report(&world, 0).iter().map(|r| (r.chunk.0, r.state)).collect();
    assert_eq!(states, [(5, ReplicaState::Sealed), (6, ReplicaState::Damaged)]);
}

/// A copy replaces a missing replica while a block report's listing is in flight and a drop of the old
/// replica is queued.
#[test]
fn listing_from_before_a_copy_does_not_mark_the_copy_damaged() {
    let mut world = World::with(|config| config.scrub_bytes_per_second = 0);
    let sealed = world.store(&[0, 1, 2], 5, b"here");
    for path in world.nodes[0].disk.find("chunks/05/") {
        world.nodes[0].disk.delete(&path);
    }
    world.pass(6_000);
    assert_eq!(last_report(&world, 0)[0].state, ReplicaState::Damaged);
    world.nodes[0].late = &[
        "SyncDir(DiskPath { volume: 0, name: \"chunks\"",
        "List(DiskPath { volume: 0, name: \"chunks/05\" })",
    ];
    world.order(0, copy(&world, 0, sealed, &["cs1"]));
    let (chunk, volume) = (ChunkId(5), world.nodes[0].volumes[0]);
    world.order(0, ToServer::Drop { chunk, version: V1, volume, reason: DropReason::Stale });
    world.pass(6_000);
    world.nodes[0].late = &[];
    world.answer_late(0);
    assert_eq!(world.copy_outcome(0), Some(None));
    assert!(world.to_master.contains(&(0, FromServer::DropDone { chunk, version: V1, dropped: false })));
    world.answer_late(0);
    assert_eq!(world.nodes[0].machine.replicas().next().map(|r| r.state), Some(ReplicaState::Sealed));
}

#[test]
fn an_ordered_check_reports_the_outcome() {
    let mut world = World::with_sealed(b"sound");
    world.to_master.clear();
    world.obey(0, ToServer::Verify { chunk: ChunkId(5), version: V2 });
    let told = world.to_master.iter().any(|(_, m)| {
        matches!(m, FromServer::ReplicaChanged(r) if r.chunk == ChunkId(5) && r.state == ReplicaState::Sealed)
    });
    assert!(told);
}

#[test]
fn drop_quarantines_the_replica_unless_the_reason_is_unknown() {
    let mut world = World::with(|config| config.quarantine_ms = 2_000);
    let volume = world.nodes[0].volumes[0];
    for (chunk, reason) in [(5, DropReason::Reclaimed), (6, DropReason::Unknown)] {
        world.store(&[0], chunk, b"bytes");
        let chunk = ChunkId(chunk);
        world.obey(0, ToServer::Drop { chunk, version: V1, volume, reason });
        assert!(world.to_master.contains(&(0, FromServer::DropDone { chunk, version: V1, dropped: false })));
        world.obey(0, ToServer::Drop { chunk, version: V2, volume, reason });
        let dropped = reason == DropReason::Reclaimed;
        assert!(world.to_master.contains(&(0, FromServer::DropDone { chunk, version: V2, dropped })));
    }
    assert!(world.nodes[0].machine.replicas().map(|replica| replica.chunk).eq([ChunkId(6)]));
    assert_eq!(world.nodes[0].disk.find("quarantine/").len(), 2);
    world.pass(4_000);
    assert_eq!(world.nodes[0].disk.find("quarantine/").len(), 0);
}

/// An earlier release quarantined these replicas because the wrong master did not know them.
#[test]
fn sealed_replicas_that_were_kept_in_the_quarantine_come_back_with_the_next_start() {
    // The quarantine holds: both files; only the data file, with no sidecar anywhere; the data file, with the
    // sidecar already restored before a crash.
    for (moved, removed, comes_back) in [("", "-", true), ("", ".meta", false), ("-", "-", true)] {
        let mut world = World::with_sealed(b"bytes");
        world.run();
        let node = &mut world.nodes[0];
        for path in node.disk.find("chunks/05/chunk-") {
            let name = path.name.rsplit('/').next().unwrap_or_default();
            let to = DiskPath::new(0, &alloc::format!("quarantine/{name}.3.keep"));
            let is_meta = name.ends_with(".meta");
            let request = match is_meta {
                true if removed == ".meta" => DiskRequest::Remove(path),
                true if moved == "-" => continue,
                _ => DiskRequest::Rename { from: path, to },
            };
            node.disk.perform(&request).unwrap();
        }
        world.restart(0, false);
        assert_eq!(world.state(0, 5), comes_back.then_some(ReplicaState::Sealed), "{moved} {removed}");
        assert_eq!(world.nodes[0].disk.find(".keep").len(), usize::from(!comes_back));
    }
}

#[test]
fn master_log_position_survives_a_restart() {
    let mut world = World::new();
    let position = LogPosition { run: 7, began: UnixMs(8), index: 9 };
    world.obey(0, acknowledged(1, Some(position)));
    world.to_master.clear();
    world.restart(0, true);
    let registers =
        |m: &FromServer| matches!(m, FromServer::Register { obeyed, .. } if *obeyed == Some(position));
    assert!(world.to_master.iter().any(|(_, message)| registers(message)));
}

/// Returns the run that server 0's last heartbeat confirmed, and the number of its heartbeats.
fn confirmed(world: &World) -> (Option<u64>, usize) {
    let heartbeats = world.to_master.iter().filter_map(|(node, message)| match message {
        FromServer::Heartbeat { written, .. } if *node == 0 => Some(*written),
        _ => None,
    });
    let heartbeats: Vec<_> = heartbeats.collect();
    (heartbeats.last().copied().flatten(), heartbeats.len())
}

#[test]
fn leader_run_is_confirmed_as_soon_as_it_is_durable() {
    let mut world = World::new();
    let obey = |world: &mut World, run| {
        world.obey(0, acknowledged(1, Some(LogPosition { run, began: UnixMs(run), index: run })));
    };
    let first = confirmed(&world);
    assert_eq!(first.0, None);
    world.nodes[0].late = &["SyncDir(DiskPath { volume: 0, name: \"\""];
    obey(&mut world, 7);
    assert_eq!(confirmed(&world), first, "the rename is not durable yet");
    obey(&mut world, 8);
    world.answer_late(0);
    assert_eq!(confirmed(&world), (Some(7), first.1 + 1), "at once, without waiting for the next heartbeat");
    world.nodes[0].late = &[];
    world.answer_all(0);
    assert_eq!(confirmed(&world), (Some(8), first.1 + 2), "the run that arrived meanwhile is written next");
    world.to_master.clear();
    world.restart(0, false);
    assert_eq!(confirmed(&world).0, None, "the last process may have died before its last sync");
    obey(&mut world, 8);
    assert_eq!(confirmed(&world).0, Some(8));
}

#[test]
fn leader_run_is_written_to_another_volume_after_a_failure() {
    let mut world = World::with_two_volumes();
    let position = LogPosition { run: 7, began: UnixMs(8), index: 9 };
    let ack = acknowledged(1, Some(position));
    world.nodes[0].disk.full = true;
    world.obey(0, ack.clone());
    assert_eq!(confirmed(&world).0, None);
    world.nodes[0].disk.full = false;
    world.obey(0, ack);
    assert_eq!(confirmed(&world).0, Some(7));
    assert_eq!(world.nodes[0].disk.find("master-position").last().map(|path| path.volume), Some(1));
}

#[test]
fn journal_forgets_an_unsealed_replica_before_its_file_is_moved() {
    let (mut world, _) = World::with_written(b"bytes");
    world.nodes[0].stuck = Some(JOURNAL_SYNC);
    world.drop_replica(5, V1, DropReason::Reclaimed);
    world.restart(0, true);
    assert_eq!(world.nodes[0].alarms, [""; 0], "the journal kept the replica although its file is gone");
    world.drop_replica(5, V1, DropReason::Reclaimed);
    world.restart(0, true);
    assert_eq!(world.nodes[0].alarms, [""; 0]);
    assert_eq!(world.nodes[0].machine.replicas().count(), 0);
}

#[test]
fn quarantine_is_purged_although_the_last_journal_records_are_unsynced() {
    let mut world = World::with(|config| config.quarantine_ms = 1_000);
    for chunk in [5, 6] {
        world.write(chunk, b"bytes");
    }
    world.seal(&[0], 5, b"bytes");
    world.drop_replica(5, V2, DropReason::Reclaimed);
    world.seal(&[0], 6, b"bytes");
    assert_eq!(world.nodes[0].disk.find("quarantine/").len(), 2);
    world.pass(6_000);
    assert_eq!(world.nodes[0].disk.find("quarantine/").len(), 0);
}

#[test]
fn purging_an_old_replica_keeps_the_damage_record_of_the_current_one() {
    let mut world = World::with(|config| config.quarantine_ms = 1_000);
    for chunk in [5, 6] {
        world.write(chunk, b"bytes");
    }
    let sealed = world.seal(&[0, 1], 5, b"bytes");
    world.drop_replica(5, V2, DropReason::Excess);
    world.copy(0, sealed, &["cs1"]);
    world.flip(0, "chunks/05/", 3);
    assert!(world.read(0, 5, V2, 0, 5).is_err());
    world.seal(&[0], 6, b"bytes");
    world.pass(4_000);
    assert_eq!(world.nodes[0].disk.find("quarantine/").len(), 0);
    world.restart(0, true);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Damaged));
}

#[test]
fn an_unsealed_replica_is_forgotten_before_a_copy_takes_its_place() {
    for stuck in ["SyncDir(DiskPath { volume: 0, name: \"quarantine\" })", JOURNAL_SYNC] {
        let mut world = World::new();
        let sealed = world.store(&[1, 2], 5, b"bytes");
        world.nodes[0].stuck = Some(stuck);
        world.copy(0, sealed, &["cs1"]);
        world.nodes[0].stuck = None;
        world.restart(0, false);
        assert_eq!(world.nodes[0].alarms, [""; 0], "{stuck}");
        world.copy(0, sealed, &["cs1"]);
        assert_eq!(world.read(0, 5, V2, 0, 5).unwrap().bytes, &b"bytes"[..]);
        world.restart(0, true);
        assert_eq!(world.read(0, 5, V2, 0, 5).unwrap().bytes, &b"bytes"[..]);
        assert_eq!(world.nodes[0].alarms, [""; 0], "{stuck}");
    }
}

#[test]
fn only_the_newest_queued_copy_order_is_executed() {
    let mut world = World::new();
    let sealed = world.store(&[1, 2], 5, b"bytes");
    world.nodes[0].late = &["staging"];
    for sources in [&["cs1"][..], &["cs2"], &["cs1", "cs2"], &["cs2", "cs1"]] {
        world.copy(0, sealed, sources);
    }
    world.nodes[0].late = &[];
    world.answer_all(0);
    world.pass(1_000);
    assert_eq!(world.told(0).filter(|told| matches!(told, FromServer::CopyDone { .. })).count(), 2);
}

#[test]
fn the_quarantine_is_purged_as_fast_as_it_is_filled() {
    let mut world = World::with(|config| config.quarantine_ms = 2_000);
    let volume = world.nodes[0].volumes[0];
    for chunk in 1..=60 {
        world.store(&[0], chunk, b"bytes");
        let (chunk, reason) = (ChunkId(chunk), DropReason::Reclaimed);
        world.order(0, ToServer::Drop { chunk, version: V2, volume, reason });
    }
    world.run();
    assert_eq!(world.nodes[0].disk.find("quarantine/").len(), 120);
    world.pass(4_000);
    assert_eq!(world.nodes[0].disk.find("quarantine/").len(), 0);
}

#[test]
fn too_many_reads_of_one_connection_are_refused() {
    let mut world = World::with(|config| config.reads_per_connection = 2);
    world.store(&[0], 5, b"bytes");
    world.nodes[0].stuck = Some("Read {");
    for read in 1..=3 {
        let (chunk, version) = (ChunkId(5), V2);
        world.client(0, ReadMessage::Request { read, chunk, version, offset: 0, length: 5, token: None });
    }
    world.run();
    let busy = world.to_client.iter().any(|m| {
        matches!(m, Message::Read(ReadMessage::Reply { read: 3, result: Err(ChunkError::Busy(_)) }))
    });
    assert!(busy);
}

/// A copy requests all of its 16 pieces at once from two servers that each accept one read at a time.
#[test]
fn copy_reduces_its_concurrency_to_what_the_sources_accept() {
    let mut world = World::with(|config| {
        config.reads_per_connection = 1;
        config.copy_reads = 16;
        config.copy_read_bytes = 65_536;
    });
    let bytes = pattern(1_048_576);
    let sealed = world.store(&[1, 2], 5, &bytes);
    world.copy(0, sealed, &["cs1", "cs2"]);
    assert_eq!(world.copy_outcome(0).expect("the copy ended"), None);
}

#[test]
fn copy_waits_while_its_source_is_busy() {
    let mut world = World::with(|config| config.reads_per_connection = 1);
    for (chunk, bytes) in [(5, b"first"), (6, b"later")] {
        world.store(&[1], chunk, bytes);
    }
    world.nodes[1].stuck = Some("Read {");
    world.copy(0, sealed(5, b"first"), &["cs1"]);
    world.copy(0, sealed(6, b"later"), &["cs1"]);
    assert_eq!(world.copy_outcome(0), None, "neither copy has failed");
    world.nodes[1].stuck = None;
    world.lose(1, world.conn(0, 1));
    world.pass(1_500);
    assert_eq!(world.copy_outcome(0), Some(None));
    assert_eq!(world.read(0, 6, V2, 0, 5).unwrap().bytes, &b"later"[..]);
}

#[test]
fn newer_order_replaces_a_copy_that_its_source_refuses() {
    let mut world = World::with(|config| config.reads_per_connection = 1);
    let (first, later) = (world.store(&[1], 5, b"first"), world.store(&[1, 2], 6, b"later"));
    world.nodes[1].stuck = Some("Read {");
    world.copy(0, first, &["cs1"]);
    world.copy(0, later, &["cs1"]);
    world.copy(0, later, &["cs2"]);
    assert_eq!(world.read(0, 6, V2, 0, 5).unwrap().bytes, &b"later"[..], "no retry was awaited");
}

#[test]
fn copy_fails_if_its_source_stays_busy() {
    let mut world = World::with(|config| config.reads_per_connection = 0);
    let sealed = world.store(&[1], 5, b"bytes");
    world.order(0, copy(&world, 0, sealed, &["cs1"]));
    world.pass(10_000);
    assert!(matches!(world.copy_outcome(0), Some(Some(_))));
}

#[test]
fn another_clusters_master_is_refused() {
    let mut world = World::new();
    let (session, heartbeat_ms, block_report_ms) = (SessionId(50), 1_000, 5_000);
    world.restart(1, false);
    world.lose(1, Peer::Dial(Address::new("master")));
    // The response to the next registration comes from another cluster's master.
    world.obey(1, ToServer::Refused { reason: "another cluster".into() });
    assert!(world.nodes[1].halted.as_ref().unwrap().contains("another cluster"));
    let cluster = ClusterId(1);
    world.obey(0, ToServer::Registered { cluster, session, heartbeat_ms, block_report_ms });
    assert!(world.nodes[0].halted.is_none(), "an unsolicited response changes nothing");
}

#[test]
fn later_session_wins_when_two_registrations_are_accepted() {
    let mut world = World::new();
    let asked = |world: &World| world.nodes[0].machine.cx.session_id().unwrap();
    let (first, heartbeat_ms, block_report_ms) = (asked(&world), 1_000, 5_000);
    // The registration was repeated because the first one seemed lost or its response was late.
    let (cluster, later) = (world.nodes[0].machine.cluster(), SessionId(first.0 + 1));
    world.obey(0, ToServer::Registered { cluster, session: later, heartbeat_ms, block_report_ms });
    assert_eq!(asked(&world), later);
    world.obey(0, ToServer::Registered { cluster, session: first, heartbeat_ms, block_report_ms });
    assert_eq!(asked(&world), later);
}

#[test]
fn orphan_is_quarantined_only_after_the_move_of_its_sidecar_is_durable() {
    let mut world = World::new();
    let bytes = pattern(10_000);
    world.store(&[0, 1, 2], 5, &bytes);
    world.nodes[0].stuck = Some(DIRECTORY_SYNC);
    world.drop_replica(5, V2, DropReason::Excess);
    world.restart_late(0, false, &["to: DiskPath { volume: 0, name: \"quarantine/chunk-"]);
    assert!(world.has_late_answers(0), "the bytes are being moved");
    world.nodes[0].disk.lose(|name| name.starts_with("chunks/05/chunk-") && !name.ends_with(".meta"));
    world.restart(0, true);
    assert_eq!(world.state(0, 5), None);
}

/// The master orders a verification of the chunk that is being scrubbed, and then another chunk is corrupted.
#[test]
fn scrubber_continues_after_a_verify_order_for_its_current_chunk() {
    let mut world = World::new();
    for chunk in [5, 6] {
        world.store(&[0], chunk, b"sound");
    }
    world.nodes[0].late = &["Read { path: DiskPath { volume: 0, name: \"chunks/05/"];
    world.pass(30_000);
    assert!(world.has_late_answers(0), "the scrubber reads");
    world.obey(0, ToServer::Verify { chunk: ChunkId(5), version: V2 });
    world.nodes[0].late = &[];
    world.answer_all(0);
    world.flip(0, "chunks/06/", 0);
    world.pass(30_000);
    assert_eq!(world.state(0, 6), Some(ReplicaState::Damaged));
}

#[test]
fn copy_completes_when_the_old_replicas_volume_fails() {
    let mut world = World::with_two_volumes();
    let sealed = world.store(&[1, 2], 5, b"sealed without it");
    assert_eq!(world.view(0, 5).map(|replica| replica.volume_index), Some(0));
    // That volume's journal must forget the unsealed replica before the copy replaces it on the other volume.
    world.nodes[0].disk.failing = Some((JOURNAL_WRITE, io()));
    world.copy_to(1, sealed, false);
    assert_eq!(world.copy_outcome(0), Some(None));
    assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed));
}
