//! When a full cluster purges deleted data for a writer, and how much.

use super::*;

const ALL: [u64; 3] = [1, 2, 3];

/// A cluster with five trash entries, each of half a chunk.
fn with_trash(config: MasterConfig) -> Fixture {
    let mut f = Fixture::new("aaa", config);
    f.files(8 * MIB, &[&ALL[..]; 5]);
    (0..5).for_each(|n| _ = f.rig.delete(&format!("/{n}"), false));
    f
}

fn write_with_full(f: &mut Fixture, servers: &[u64]) {
    set_full(f, servers, true);
    let (upload, _) = f.rig.begin_upload("/new", false, three_with(2));
    assert_eq!(f.rig.call(chunk_of(upload, 0)).is_ok(), servers.len() < 2);
}

/// The number of entries that can still be restored.
fn trash(f: &mut Fixture) -> usize {
    f.rig.master.catalog().list_trash(&root(), None, 10, config().undelete_ms).0.len()
}

#[test]
fn trash_is_purged_only_for_a_rejected_writer_and_after_the_quarantines() {
    let rows: &[(&str, Event, _)] = &[
        ("no writer", |f| set_full(f, &ALL, true), None),
        ("rejected writer", |f| write_with_full(f, &ALL), Some(STEP)),
        ("writer with a quorum", |f| write_with_full(f, &[1]), None),
        (
            "room again",
            |f| {
                write_with_full(f, &ALL);
                set_full(f, &ALL, false);
            },
            None,
        ),
        (
            "quarantined replicas",
            |f| {
                f.change_volume(2, |disk| disk.quarantine_bytes = 1);
                write_with_full(f, &ALL);
            },
            Some(STEP + 2 * HEARTBEAT),
        ),
    ];
    assert_events(rows, |event| {
        let mut f = with_trash(config());
        event(&mut f);
        f.time_until(|f| trash(f) < 5)
    });
}

#[test]
fn one_chunk_is_purged_at_a_time_until_heartbeats_show_the_effect() {
    let mut f = with_trash(config());
    write_with_full(&mut f, &ALL);
    assert_eq!((f.time_until(|f| trash(f) < 5), trash(&mut f)), (Some(STEP), 3));
    assert_eq!(logged(&f.rig, "purging 2 of the oldest trash entries"), [Level::Warn]);
    assert_eq!((f.time_until(|f| trash(f) < 3), trash(&mut f)), (Some(2 * HEARTBEAT), 1));
}

#[test]
fn writer_with_a_quorum_gets_the_quarantines_emptied() {
    let mut f = with_trash(config());
    f.change_volume(1, |disk| disk.quarantine_bytes = 1);
    write_with_full(&mut f, &[1]);
    assert_eq!(servers_of(&f.take_after(STEP, Kind::EmptyQuarantine)), [1]);
}

#[test]
fn scheduled_snapshot_is_deleted_only_once_the_trash_is_empty_and_if_it_may_yield() {
    for snapshots_yield in [true, false] {
        let mut f = with_trash(MasterConfig { snapshots_yield, ..config() });
        f.rig.mkdir("/d").unwrap();
        f.rig.call(snapshot("/d", "manual")).unwrap();
        schedule_hourly(&mut f.rig, "/d");
        f.run(STEP);
        let snapshots = |f: &mut Fixture| f.rig.master.catalog().snapshot_count();
        write_with_full(&mut f, &ALL);
        assert_eq!((f.time_until(|f| trash(f) == 0), snapshots(&mut f)), (Some(STEP + 4 * HEARTBEAT), 2));
        assert_eq!(f.time_until(|f| snapshots(f) < 2), snapshots_yield.then_some(2 * HEARTBEAT));
        f.run(4 * HEARTBEAT);
        assert_eq!(snapshots(&mut f), 2 - u64::from(snapshots_yield));
        assert_eq!(logged(&f.rig, "the oldest scheduled one").len(), usize::from(snapshots_yield));
    }
}
