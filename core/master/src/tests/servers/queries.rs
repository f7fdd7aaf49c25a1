//! Queries on the chunkservers and their replicas: where to read, where to write, and demands for space.

use alloc::collections::BTreeSet;

use super::*;
use crate::cluster::candidates::{RamPolicy, Wanted, tier};
use crate::cluster::space_demand::Shortage;
use crate::context::outbox::{ComponentEvent, Outbox};

#[test]
fn readers_get_memory_first_then_disks_in_random_order_then_unsealed_replicas_and_no_corrupt_ones() {
    let mut f = Fixture::new("aaaaa", config());
    let chunk = f.file("/f", 9, &[1, 2, 3, 4, 5]);
    let sealed = f.sealed(chunk);
    f.rig.report_state(1, SealedChunk { version: ChunkVersion(1), ..sealed }, ReplicaState::Fenced);
    f.rig.report_state(2, sealed, ReplicaState::Damaged);
    f.change_volume(5, |disk| disk.medium = Some(Medium::Ram));
    let master = &mut f.rig.master;
    let order = |_| {
        Vec::from_iter(master.cluster.readable_replicas(&master.cx, chunk).iter().map(|place| place.server.0))
    };
    let orders: BTreeSet<Vec<u64>> = (0..20).map(order).collect();
    assert_eq!(Vec::from_iter(orders), [[5, 3, 4, 1], [5, 4, 3, 1]]);
}

#[test]
fn damaged_replica_counts_as_corrupt_unless_it_only_missed_the_seal() {
    use ReplicaState::{Damaged, Sealed};
    assert_table(
        &[((1, Damaged), 0), ((2, Damaged), 1), ((3, Damaged), 1), ((2, Sealed), 0)],
        |(version, state)| {
            let mut f = Fixture::new("aa", config());
            let chunk = f.file("/f", 9, &[1, 2]);
            f.rig.report_state(1, SealedChunk { version: ChunkVersion(version), ..f.sealed(chunk) }, state);
            f.rig.master.cluster.corrupt_replicas(&f.rig.master.cx, chunk)
        },
    );
}

#[test]
fn media_are_ranked_by_class() {
    use StorageClass::{Cold, Hot, Scratch, Standard};
    // The ranks of memory, an SSD, a hard disk and an unknown medium.
    let rows = [
        ((Scratch, false), [Some(0), Some(1), Some(1), Some(1)]),
        ((Hot, false), [None, Some(0), Some(1), Some(1)]),
        ((Hot, true), [Some(2), Some(0), Some(1), Some(1)]),
        ((Standard, true), [Some(2), Some(0), Some(0), Some(0)]),
        ((Cold, false), [None, Some(0), Some(0), Some(0)]),
    ];
    assert_table(&rows, |(class, is_memory_durable)| {
        [Some(Medium::Ram), Some(Medium::Ssd), Some(Medium::Hdd), None].map(|medium| {
            tier(medium, class, if is_memory_durable { RamPolicy::Durable } else { RamPolicy::ScratchOnly })
        })
    });
}

#[test]
fn volume_is_drawn_from_the_best_medium_with_room_in_proportion_to_its_free_space() {
    let mut f = Fixture::new("a", config());
    [100, 900, 995].into_iter().for_each(|used| f.add_volume(1, Medium::Ssd, used));
    let master = &mut f.rig.master;
    let wanted = Wanted::one(master.cx.config.min_free_bytes + 1, StorageClass::Hot);
    let draw = |_| master.cluster.place(wanted, |_, _| true)[0].volume.0;
    let drawn: Vec<u64> = (0..400).map(draw).collect();
    let counts =
        [10, 11, 12, 13].map(|volume| drawn.iter().filter(|drawn_volume| **drawn_volume == volume).count());
    assert!(matches!(counts, [0, _, 20..=60, 0]), "{counts:?}");
}

#[test]
fn demand_for_space_is_recorded_only_if_a_working_disk_is_full() {
    use VolumeCondition::{Failed, Full, Good, NoInodes, ReadOnly};
    let rows = [
        ((Good, true, Medium::Hdd), false),
        ((Full, false, Medium::Hdd), true),
        ((NoInodes, false, Medium::Hdd), true),
        ((Failed, false, Medium::Hdd), false),
        ((ReadOnly, false, Medium::Hdd), false),
        ((Full, false, Medium::Ram), false),
    ];
    assert_table(&rows, |(condition, writable, medium)| {
        let mut f = Fixture::new("aa", config());
        f.change_volume(1, |disk| {
            (disk.condition, disk.writable, disk.medium) = (Some(condition), writable, Some(medium))
        });
        let master = &mut f.rig.master;
        master.cluster.record_space_demand(&master.cx, MIB, 2, Shortage::WriterBlocked);
        master.cluster.is_space_needed()
    });
}

#[test]
fn demand_for_space_ends_after_ten_seconds_or_when_enough_remaining_servers_have_room() {
    let rows: &[(&str, Event, _)] = &[
        ("ten seconds", |f| f.skip(10_000), true),
        ("longer", |f| f.skip(10_000 + STEP), false),
        ("room", |f| f.fill(1, 989), false),
        ("another server", |f| f.add_servers("a"), false),
        (
            "room on a draining server",
            |f| {
                f.drain(1);
                f.fill(1, 0);
            },
            true,
        ),
        ("leadership lost", |f| f.rig.master.cluster.reset(), false),
    ];
    assert_events(rows, |event| {
        let mut f = Fixture::new("aa", config());
        f.fill(1, 990);
        f.rig.master.cluster.record_space_demand(&f.rig.master.cx, MIB, 2, Shortage::WriterBlocked);
        event(&mut f);
        f.rig.master.cluster.expire_demands(&f.rig.master.cx);
        f.rig.master.cluster.is_space_needed()
    });
}

#[test]
fn former_leader_counts_no_replica_and_forgets_the_space_that_compaction_needs() {
    let mut f = Fixture::new("aa", config());
    let chunk = f.file("/f", 9, &[1, 2]);
    f.rig.call(MasterRequest::FinishRestore).unwrap();
    f.rig.master.cluster.set_needs_reserve(true);
    f.rig.master.cluster.reset();
    assert_eq!((f.table_size("servers"), f.rig.master.good_replicas(chunk)), (0, 0));
    assert!(!f.rig.master.is_restore_finished() && !f.rig.master.cluster.is_space_needed());
}

#[test]
fn suspect_replica_is_verified_only_on_a_connected_server() {
    let mut f = Fixture::new("aa", config());
    f.stop(1);
    let chunk = ChunkId(5);
    let version = ChunkVersion(2);
    let mut out = Outbox::default();
    (1..=3).for_each(|n| f.rig.master.cluster.verify_replica(chunk, version, ServerId(n), &mut out));
    let events = out.into_events();
    let [ComponentEvent::Send(to, message)] = &events[..] else { panic!("{events:?}") };
    assert_eq!((to, message), (&conn(2), &ToServer::Verify { chunk, version }.into()));
}

#[test]
fn cluster_is_memory_only_when_no_server_has_a_disk_and_no_absent_one_may_have() {
    let to_memory = |f: &mut Fixture, server| f.change_volume(server, |disk| disk.medium = Some(Medium::Ram));
    let state = |f: &mut Fixture| {
        let logged = f.rig.master.applied_index();
        f.run(STARTUP_GRACE + STEP);
        let is_memory_only = f.rig.master.catalog().is_memory_only();
        assert_eq!(f.rig.master.cluster.locations.is_memory_durable(), is_memory_only);
        (is_memory_only, f.rig.master.applied_index() - logged)
    };
    let mut f = Fixture::new("aa", config());
    to_memory(&mut f, 1);
    assert_eq!(state(&mut f), (false, 0));
    f.stop(2);
    f.restart_master();
    assert_eq!(state(&mut f), (false, 0));
    to_memory(&mut f, 2);
    f.start(2);
    // The change is proposed once, however long the log takes.
    f.rig.disk_held = true;
    f.run(3 * STEP);
    assert_eq!(f.table_size("changes waiting for the log"), 1);
    f.rig.release_disk();
    assert_eq!(state(&mut f), (true, 0));
    f.add_volume(1, Medium::Hdd, 0);
    assert_eq!(state(&mut f), (false, 1));
}
