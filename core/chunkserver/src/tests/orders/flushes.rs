//! Tests of `async` chunks: they are sealed in the page cache, flushed later, and verified after a power
//! loss.

use super::*;

fn write(world: &mut World, chunk: u64, bytes: &[u8]) -> Grant {
    let grant = Grant { capacity: 4 << 20, ..world.grant(chunk, Durability::Async) };
    world.open(&grant);
    for (at, piece) in bytes.chunks(MAX_PAYLOAD as usize).enumerate() {
        world.append(chunk, at as u64 + 1, at as u64 * u64::from(MAX_PAYLOAD), piece);
    }
    grant
}

/// Returns a world in which server 0 has sealed chunk 5 with these bytes.
fn sealed_in_the_page_cache(bytes: &[u8]) -> World {
    sealed_in(World::new(), bytes)
}

fn sealed_in(mut world: World, bytes: &[u8]) -> World {
    write(&mut world, 5, bytes);
    world.seal(&[0], 5, bytes);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed));
    world
}

fn is_meta(name: &str) -> bool {
    name.ends_with(".meta")
}

fn is_data(name: &str) -> bool {
    name.starts_with("chunks/05/chunk-") && !is_meta(name)
}

/// Cuts the power of server 0. Unsynced files survive only if `survives` matches them.
fn power_cut(world: &mut World, survives: impl Fn(&str) -> bool) {
    world.nodes[0].disk.keep(survives);
    world.to_master.clear();
    world.restart(0, true);
}

fn reported_states(world: &World) -> Vec<ReplicaState> {
    let replicas = world.master_messages(0).flat_map(|message| match message {
        FromServer::BlockReport { replicas, .. } => replicas.clone(),
        FromServer::ReplicaChanged(replica) => vec![*replica],
        _ => Vec::new(),
    });
    replicas.map(|replica| replica.state).collect()
}

#[test]
fn listing_that_omits_a_sidecar_being_replaced_causes_no_damage() {
    let mut world = sealed_in_the_page_cache(b"replaced");
    world.pass(4_500);
    world.nodes[0].disk.unlisted = Some(".meta");
    world.nodes[0].delayed_ops = &["List(DiskPath { volume: 0, name: \"chunks/05\""];
    world.deliver_order(0, ToServer::RequestReport);
    world.nodes[0].disk.unlisted = None;
    world.pass(2_000);
    assert_eq!(world.nodes[0].machine.flushed(), 1, "the final sidecar replaced the provisional one");
    world.complete_delayed(0);
    world.run();
    assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed));
}

#[test]
fn async_seal_does_not_sync_and_survives_power_loss_after_the_flush() {
    let bytes = pattern(150_000);
    let mut world = World::new();
    write(&mut world, 5, &bytes);
    let syncs = world.nodes[0].disk.syncs;
    world.seal(&[0], 5, &bytes[..140_000]);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed));
    assert_eq!(world.read(0, 5, V2, 0..140_000).unwrap().bytes, bytes[..140_000]);
    world.pass(4_500);
    assert_eq!(world.nodes[0].disk.syncs, syncs, "not yet");
    world.pass(1_000);
    assert!(world.nodes[0].disk.syncs > syncs);
    power_cut(&mut world, |_| false);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed));
    assert_eq!(world.read(0, 5, V2, 0..140_000).unwrap().bytes, bytes[..140_000]);
    assert_eq!(world.nodes[0].disk.find("staging/").len(), 0);
    assert!(world.nodes[0].alarms.is_empty());
}

#[test]
fn unflushed_seal_survives_power_loss_only_if_every_byte_is_intact() {
    let bytes = pattern(150_000);
    // Each case keeps a different set of unsynced files.
    let mut world = sealed_in_the_page_cache(&bytes);
    power_cut(&mut world, |_| false);
    assert_eq!(world.state(0, 5), None, "nothing survived");

    let mut world = sealed_in_the_page_cache(&bytes);
    power_cut(&mut world, is_data);
    assert_eq!(world.state(0, 5), None, "a data file without a sidecar is quarantined");

    let mut world = sealed_in_the_page_cache(&bytes);
    power_cut(&mut world, is_meta);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Damaged), "a sidecar without bytes");
    assert_eq!(reported_states(&world).iter().filter(|s| **s == ReplicaState::Sealed).count(), 0);

    let mut world = sealed_in_the_page_cache(&bytes);
    power_cut(&mut world, |name| is_data(name) || is_meta(name));
    assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed), "all survived");
    assert_eq!(world.read(0, 5, V2, 0..150_000).unwrap().bytes, bytes);
    assert!(world.nodes[0].alarms.is_empty());
    // The recovered replica is flushed like any other.
    world.pass(6_000);
    power_cut(&mut world, |_| false);
    assert_eq!(world.read(0, 5, V2, 0..150_000).unwrap().bytes, bytes);
}

#[test]
fn a_torn_replica_is_damaged_after_a_power_cut_and_stays_so() {
    let bytes = pattern(150_000);
    for torn in [0..512, 70_000..70_512, 149_999..150_000] {
        let mut world = sealed_in_the_page_cache(&bytes);
        let path = world.nodes[0].disk.find("chunks/05/").into_iter().find(|p| is_data(&p.name)).unwrap();
        world.nodes[0].disk.keep(|name| is_data(name) || is_meta(name));
        world.nodes[0].disk.zero(&path, torn.clone());
        world.to_master.clear();
        world.restart(0, true);
        assert_eq!(world.state(0, 5), Some(ReplicaState::Damaged), "{torn:?}");
        world.pass(20_000);
        assert_eq!(world.state(0, 5), Some(ReplicaState::Damaged), "{torn:?}: still damaged after a scrub");
        assert!(reported_states(&world).iter().all(|state| *state == ReplicaState::Damaged), "{torn:?}");
        assert!(world.read(0, 5, V2, 0..10).is_err());
    }
}

#[test]
fn replica_unreadable_after_power_loss_is_rechecked_at_the_next_startup() {
    let mut world = sealed_in(World::with(|config| config.journal_bytes = 300), b"promised");
    world.while_failing(0, "05\" }, offset: 0, length", io_error(), |world| {
        power_cut(world, |_| true);
        assert_eq!(
            world.view(0, 5).map(|view| (view.state, view.version)),
            Some((ReplicaState::Damaged, V2))
        );
        world.outgrow_journal(6..12, 1_000);
    });
    world.restart(0, false);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed));
}

#[test]
fn recovery_repeats_a_lost_truncation() {
    let bytes = pattern(150_000);
    let mut world = World::new();
    write(&mut world, 5, &bytes);
    world.nodes[0].hanging_op = Some("Truncate");
    world.seal(&[0], 5, &bytes[..100_000]);
    power_cut(&mut world, |name| is_data(name) || is_meta(name));
    assert_eq!(world.read(0, 5, V2, 0..100_000).unwrap().bytes, bytes[..100_000]);
    world.pass(20_000);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed));
    assert!(world.nodes[0].alarms.is_empty());
}

#[test]
fn process_crash_at_any_step_of_an_async_seal_loses_no_data() {
    let bytes = pattern(150_000);
    for hanging_op in ["staging/", "Rename", "Truncate"] {
        let mut world = World::new();
        write(&mut world, 5, &bytes);
        world.nodes[0].hanging_op = Some(hanging_op);
        world.seal(&[0], 5, &bytes[..100_000]);
        world.restart(0, false);
        world.seal(&[0], 5, &bytes[..100_000]);
        assert_eq!(world.read(0, 5, V2, 0..100_000).unwrap().bytes, bytes[..100_000], "{hanging_op}");
        world.pass(6_000);
        power_cut(&mut world, |_| false);
        assert_eq!(world.read(0, 5, V2, 0..100_000).unwrap().bytes, bytes[..100_000], "{hanging_op}");
        assert!(world.nodes[0].alarms.is_empty(), "{hanging_op}: {:?}", world.nodes[0].alarms);
    }
}

#[test]
fn crash_at_any_step_of_a_flush_never_reports_lost_data_as_sealed() {
    let bytes = pattern(150_000);
    let steps = [
        "Read {",
        DATA_SYNC,
        "Write { path: DiskPath { volume: 0, name: \"staging",
        "Sync(DiskPath { volume: 0, name: \"staging",
        "Rename",
        DIRECTORY_SYNC,
    ];
    for hanging_op in steps {
        let mut world = sealed_in_the_page_cache(&bytes);
        world.nodes[0].hanging_op = Some(hanging_op);
        world.pass(6_000);
        world.restart(0, false);
        assert_eq!(world.read(0, 5, V2, 0..150_000).unwrap().bytes, bytes, "{hanging_op}: the process died");
        world.pass(6_000);
        power_cut(&mut world, |_| false);
        assert_eq!(
            world.read(0, 5, V2, 0..150_000).unwrap().bytes,
            bytes,
            "{hanging_op}: flushed after the restart"
        );

        let survivors: [fn(&str) -> bool; 4] =
            [|_| false, is_data, is_meta, |name| is_data(name) || is_meta(name)];
        for (i, survives) in survivors.into_iter().enumerate() {
            let mut world = sealed_in_the_page_cache(&bytes);
            world.nodes[0].hanging_op = Some(hanging_op);
            world.pass(6_000);
            power_cut(&mut world, survives);
            let is_sealed = world.state(0, 5) == Some(ReplicaState::Sealed);
            assert!(
                is_sealed || !reported_states(&world).contains(&ReplicaState::Sealed),
                "{hanging_op} {i}"
            );
            assert!(is_sealed || i < 3, "{hanging_op}: everything was there");
            if is_sealed {
                assert_eq!(world.read(0, 5, V2, 0..150_000).unwrap().bytes, bytes, "{hanging_op} {i}");
            }
        }
    }
}

#[test]
fn replica_is_reinstated_after_a_failed_sync_only_once_rewritten() {
    let bytes = pattern(2_500_000);
    let mut world = sealed_in_the_page_cache(&bytes);
    let failing = |pattern| Some((pattern, DiskError::Io("EIO".into())));
    world.nodes[0].disk.failing = failing(DATA_SYNC);
    world.pass(6_000);
    world.nodes[0].disk.failing = failing("Write { path: DiskPath { volume: 0, name: \"chunks/05/chunk-");
    for restarts in 0..2 {
        world.pass(60_000);
        assert_eq!(world.state(0, 5), Some(ReplicaState::Damaged), "after {restarts} restarts");
        world.restart(0, false);
    }
    world.nodes[0].disk.failing = None;
    world.pass(60_000);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed));
    power_cut(&mut world, |_| false);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed));
    assert_eq!(world.read(0, 5, V2, 2_490_000..2_500_000).unwrap().bytes, bytes[2_490_000..]);
}

#[test]
fn restarted_process_rewrites_data_left_in_the_page_cache() {
    let bytes = pattern(2_500_000);
    let mut world = sealed_in_the_page_cache(&bytes);
    world.nodes[0].disk.failing = Some((DATA_SYNC, DiskError::Io("EIO".into())));
    world.nodes[0].hanging_op = Some("journal-");
    world.pass(6_000);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Damaged), "damaged in memory, but not in the journal");
    world.nodes[0].disk.failing = None;
    world.restart(0, false);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed), "it can be read");
    world.pass(60_000);
    power_cut(&mut world, |_| false);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed));
    assert_eq!(world.read(0, 5, V2, 2_490_000..2_500_000).unwrap().bytes, bytes[2_490_000..]);
}

#[test]
fn corrupt_replica_stays_damaged_after_a_failed_sync() {
    let bytes = pattern(150_000);
    let mut world = sealed_in_the_page_cache(&bytes);
    world.while_failing(0, DATA_SYNC, DiskError::Io("EIO".into()), |world| world.pass(6_000));
    world.flip(0, "chunks/05/", 140_000);
    world.pass(120_000);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Damaged));
}

#[test]
fn replica_with_a_transient_read_error_is_reinstated_once_durable() {
    let bytes = pattern(1_000);
    let mut world = sealed_in_the_page_cache(&bytes);
    assert!(world.while_failing(0, reads_of_5(0), io_error(), |world| world.read(0, 5, V2, 0..5)).is_err());
    assert_eq!(world.state(0, 5), Some(ReplicaState::Damaged));
    world.pass(40_000);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed));
    world.restart(0, true);
    assert_eq!(world.read(0, 5, V2, 0..1_000).unwrap().bytes, bytes);
}

#[test]
fn flush_is_retried_after_a_disk_error() {
    let bytes = pattern(150_000);
    for failing in
        ["Read { path: DiskPath { volume: 0, name: \"chunks/05/", "staging/", "Rename", "chunks/05\""]
    {
        for error in [DiskError::NoSpace, DiskError::Io("for a while".into())] {
            let mut world = sealed_in(World::with(|config| config.scrub_bytes_per_second = 0), &bytes);
            world.while_failing(0, failing, error, |world| world.pass(5_500));
            world.pass(3_000);
            assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed), "{failing}");
            power_cut(&mut world, |_| false);
            assert_eq!(world.read(0, 5, V2, 0..150_000).unwrap().bytes, bytes, "{failing}");
        }
    }
}

#[test]
fn a_dropped_chunk_is_not_flushed_and_the_next_one_is() {
    let mut world = World::new();
    for chunk in [5, 6] {
        write(&mut world, chunk, b"bytes");
        world.seal(&[0], chunk, b"bytes");
    }
    world.drop_replica(5, V2, DropReason::Reclaimed);
    world.pass(8_000);
    assert_eq!(world.nodes[0].disk.find("chunks/05/").len() + world.nodes[0].disk.find("staging/").len(), 0);
    world.restart(0, true);
    assert_eq!(world.state(0, 5), None);
    assert_eq!(world.read(0, 6, V2, 0..5).unwrap().bytes, &b"bytes"[..]);
}

#[test]
fn replica_recovers_after_its_volume_fails_during_a_flush() {
    let mut world = sealed_in_the_page_cache(b"bytes");
    world.nodes[0].hanging_op = Some(DATA_SYNC);
    world.pass(6_000);
    world.nodes[0].disk.failing = Some(("journal-", DiskError::Io("EIO".into())));
    write(&mut world, 6, b"others");
    world.pass(8_000);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Damaged));
    world.nodes[0].disk.failing = None;
    world.restart(0, false);
    world.pass(8_000);
    world.restart(0, true);
    assert_eq!(world.read(0, 5, V2, 0..5).unwrap().bytes, &b"bytes"[..]);
}

#[test]
fn seal_syncs_at_once_when_the_flush_queue_is_full() {
    let mut world = World::with(|config| config.lazy_sync_bytes = 1 << 20);
    for chunk in [5, 6] {
        write(&mut world, chunk, b"bytes");
        world.seal(&[0], chunk, b"bytes");
    }
    power_cut(&mut world, |_| false);
    assert_eq!(world.state(0, 5), None);
    assert_eq!(world.read(0, 6, V2, 0..5).unwrap().bytes, &b"bytes"[..]);
    // The queued flush is gone, and no longer counts against the limit.
    write(&mut world, 7, b"bytes");
    let syncs = world.nodes[0].disk.syncs;
    world.seal(&[0], 7, b"bytes");
    assert_eq!(world.nodes[0].disk.syncs, syncs);
}

/// Gives server 0 chunk 5 in the page cache of one volume, and a durable copy that it does not know about on
/// the other. Also returns the first volume.
fn with_unknown_duplicate() -> (World, u16) {
    let bytes = pattern(10_000);
    let mut world = World::with_two_volumes();
    write(&mut world, 5, &bytes);
    world.seal(&[1], 5, &bytes);
    world.pass(6_000);
    world.seal(&[0], 5, &bytes);
    let cached = world.view(0, 5).unwrap();
    assert!(!cached.is_durable);
    world.copy_files_from(1, 5, 1 - cached.volume_index);
    (world, cached.volume_index)
}

/// Restarts server 0 with both replicas. Unless `readable`, the durable one cannot be read during recovery.
fn cached_and_durable(readable: bool) -> (World, u16) {
    let (mut world, cached) = with_unknown_duplicate();
    world.nodes[0].disk.failing = (!readable).then(|| (data_reads_of_5(&world, 1 - cached), io_error()));
    world.restart(0, false);
    world.nodes[0].disk.failing = None;
    (world, cached)
}

/// The volume with the durable replica recovers long after the other one.
#[test]
fn no_flush_starts_before_all_volumes_have_recovered() {
    let (mut world, cached) = with_unknown_duplicate();
    let delayed_ops: [&'static [&'static str]; 2] = [
        &[
            "Read { path: DiskPath { volume: 1, name: \"journal-",
            "Truncate { path: DiskPath { volume: 0, name: \"chunks/05/",
        ],
        &[
            "Read { path: DiskPath { volume: 0, name: \"journal-",
            "Truncate { path: DiskPath { volume: 1, name: \"chunks/05/",
        ],
    ];
    world.restart_with_delays(0, false, delayed_ops[usize::from(cached)]);
    world.pass(6_000);
    world.complete_all_delayed(0);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed));
}

fn quarantined_files(world: &World) -> usize {
    world.nodes[0].disk.find("quarantine/chunk-").len()
}

#[test]
fn of_two_equal_replicas_the_durable_one_stays() {
    let (mut world, cached) = cached_and_durable(true);
    assert_eq!(quarantined_files(&world), 2, "the duplicate was quarantined");
    assert_ne!(world.view(0, 5).unwrap().volume_index, cached);
    power_cut(&mut world, |_| false);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed));
}

#[test]
fn unreadable_duplicate_is_kept_until_the_readable_replica_is_durable() {
    let (mut world, cached) = cached_and_durable(false);
    assert_eq!(world.view(0, 5).map(|r| (r.state, r.volume_index)), Some((ReplicaState::Sealed, cached)));
    power_cut(&mut world, |_| false);
    assert_eq!(world.state(0, 5), Some(ReplicaState::Sealed));
    let (mut world, cached) = cached_and_durable(false);
    assert_eq!(quarantined_files(&world), 0);
    world.pass(6_000);
    assert!(world.view(0, 5).unwrap().is_durable);
    assert_eq!((quarantined_files(&world), world.view(0, 5).unwrap().volume_index), (2, cached));
}

#[test]
fn unreadable_duplicate_is_kept_if_the_readable_replica_is_damaged() {
    let (mut world, cached) = cached_and_durable(false);
    let syncs = [DATA_SYNC, "Sync(DiskPath { volume: 1, name: \"chunks/05/"];
    world.while_failing(0, syncs[usize::from(cached)], io_error(), |world| world.pass(6_000));
    assert_eq!((world.state(0, 5), quarantined_files(&world)), (Some(ReplicaState::Damaged), 0));
    world.restart(0, false);
    assert_eq!(world.view(0, 5).map(|r| (r.state, r.volume_index)), Some((ReplicaState::Sealed, 1 - cached)));
}
