//! When a full cluster deletes restorable data for a writer, and which. The simulator's profile `space`
//! covers the earlier steps with real disks.

use super::*;
use cairn_core_types::message::{Edit, Piece};
use cairn_core_types::page::EntryPage;

const ALL: [u64; 3] = [1, 2, 3];
/// What each disk lacks after [`reject_write`].
const SHORTFALL: u64 = 6 * MIB;

fn trashed(f: &mut Fixture, path: &str, length: u64) {
    f.file(path, length, &ALL);
    f.rig.delete(path, false);
}

fn trash(f: &Fixture) -> Vec<String> {
    let EntryPage { entries, .. } =
        f.rig.master.catalog().list_trash(&root(), None, 10, config().undelete_ms);
    entries.into_iter().map(|entry| entry.path).collect()
}

/// Returns the time until the next early deletion.
fn time_to_deletion(f: &mut Fixture) -> Option<u64> {
    let before = f.rig.master.catalog().early_deletions();
    f.time_until(|f| f.rig.master.catalog().early_deletions() != before)
}

#[test]
fn trash_is_purged_only_for_a_writer_that_lacks_a_quorum() {
    let rows: &[(&str, Event, _)] = &[
        ("no writer", |f| set_full(f, &ALL, true), false),
        ("rejected writer", reject_write, true),
        (
            "writer with a quorum",
            |f| {
                f.fill(1, 980);
                f.rig.open_chunk("/new", 2);
            },
            false,
        ),
        (
            "room for a quorum again",
            |f| {
                reject_write(f);
                (1..=2).for_each(|server| f.fill(server, 900));
            },
            false,
        ),
        (
            "quarantine",
            |f| {
                f.held.push(Kind::EmptyQuarantine);
                f.change_volume(2, |disk| disk.quarantine_bytes = 1);
                reject_write(f);
            },
            false,
        ),
        (
            "drops in flight",
            |f| {
                f.held.push(Kind::Drop);
                f.file("/purged", MIB, &ALL);
                f.purge("/purged");
                reject_write(f);
            },
            false,
        ),
        (
            "sparse chunk",
            |f| {
                f.packed_files("/small", 100);
                (0..2).for_each(|n| f.purge(&format!("/small{n}")));
                reject_write(f);
            },
            false,
        ),
    ];
    assert_events(rows, |event| {
        let mut f = Fixture::new("aaa", config());
        trashed(&mut f, "/deleted", SHORTFALL);
        event(&mut f);
        time_to_deletion(&mut f).is_some()
    });
}

#[test]
fn trash_stays_while_an_absent_chunkserver_may_return_even_if_it_was_full() {
    for is_absent in [false, true] {
        let mut f = Fixture::new("aaa", config());
        trashed(&mut f, "/deleted", SHORTFALL);
        reject_write(&mut f);
        if is_absent {
            f.stop(3);
        }
        f.run(DEAD_AFTER * 3 / 4);
        assert_eq!(trash(&f).len(), usize::from(is_absent));
    }
}

#[test]
fn only_the_oldest_entries_that_help_are_purged() {
    let rows: [(&[u64], &str); 4] = [
        (&[SHORTFALL - 2, 1], "/0 /1"),
        (&[SHORTFALL - 1, 1], ""),
        (&[4 * MIB, 4 * MIB, 4 * MIB], "/2"),
        (&[7, 8 * MIB, 8 * MIB], "/0 /2"),
    ];
    for (lengths, left) in rows {
        let mut f = Fixture::new("aaa", config());
        (0..).zip(lengths).for_each(|(n, length): (u8, _)| trashed(&mut f, &format!("/{n}"), *length));
        reject_write(&mut f);
        time_to_deletion(&mut f);
        assert_eq!(trash(&f).join(" "), left, "{lengths:?}");
    }
}

#[test]
fn entry_stays_if_something_permanent_shares_its_data() {
    let rows: &[(&str, Event, _)] = &[
        ("nothing", |_| {}, true),
        (
            "copy",
            |f| {
                let sources = ["/f".into()].into();
                f.rig
                    .call(MasterRequest::Concat { sources, to: "/g".into(), replace: false, mode: 0o644 })
                    .unwrap();
            },
            false,
        ),
        (
            "hard link",
            |f| {
                let file = f.rig.stat("/f").node;
                f.rig.call(MasterRequest::Link { file, to: "/g".into() }).unwrap();
            },
            false,
        ),
        (
            "deleted hard link",
            |f| {
                let file = f.rig.stat("/f").node;
                f.rig.call(MasterRequest::Link { file, to: "/g".into() }).unwrap();
                f.rig.delete("/g", false);
            },
            true,
        ),
        ("manual snapshot", |f| _ = f.rig.call(snapshot("/", "manual")).unwrap(), false),
    ];
    assert_events(rows, |event| {
        let mut f = Fixture::new("aaa", config());
        f.file("/f", SHORTFALL, &ALL);
        event(&mut f);
        f.rig.delete("/f", false);
        reject_write(&mut f);
        time_to_deletion(&mut f);
        trash(&f).is_empty()
    });
}

#[test]
fn file_that_is_deleted_after_a_rejected_write_stays_until_the_writer_retries() {
    let mut f = Fixture::new("aaa", config());
    f.file("/f", SHORTFALL, &ALL);
    reject_write(&mut f);
    f.rig.delete("/f", false);
    assert_eq!(time_to_deletion(&mut f), None);
    reject_write(&mut f);
    assert!(time_to_deletion(&mut f).is_some());
}

#[test]
fn older_version_of_a_purged_path_cannot_be_restored_in_its_place() {
    let mut f = Fixture::new("aaa", config());
    [7, SHORTFALL].into_iter().for_each(|length| trashed(&mut f, "/f", length));
    reject_write(&mut f);
    time_to_deletion(&mut f);
    assert!(trash(&f).is_empty());
}

#[test]
fn scheduled_snapshots_go_last_and_only_where_they_free_space() {
    // The trash entries and the snapshots that are left after each of two rounds.
    let rows = [
        ((true, true), [(1, 2), (0, 1)]),
        ((true, false), [(1, 2), (1, 2)]),
        ((false, true), [(2, 2), (2, 2)]),
    ];
    assert_table(&rows, |(trash_yields, snapshots_yield)| {
        let mut f = Fixture::new("aaa", MasterConfig { trash_yields, snapshots_yield, ..config() });
        for directory in ["/unchanged", "/d"] {
            f.rig.mkdir(directory).unwrap();
            f.file(&format!("{directory}/f"), SHORTFALL, &ALL);
            schedule_hourly(&mut f.rig, directory);
            f.skip(11_000);
        }
        f.rig.delete("/d/f", false);
        trashed(&mut f, "/newer", SHORTFALL);
        [(); 2].map(|()| {
            reject_write(&mut f);
            time_to_deletion(&mut f);
            f.run(HEARTBEAT);
            (trash(&f).len(), f.rig.status().snapshots)
        })
    });
}

#[test]
fn early_deletion_is_announced_logged_and_counted_across_a_restart() {
    let mut f = Fixture::new("aaa", config());
    trashed(&mut f, "/thesis", SHORTFALL);
    for (used, is_near) in [(870, false), (880, true)] {
        f.fill(1, used);
        assert_eq!(f.rig.status().reclamation.unwrap().is_early_deletion_near, is_near);
    }
    reject_write(&mut f);
    assert!(time_to_deletion(&mut f) >= Some(2 * HEARTBEAT));
    assert_eq!(logged(&f.rig, "starting with [\"/thesis\"]"), [Level::Warn]);
    f.restart_master();
    let space = f.rig.status().reclamation.unwrap();
    assert_eq!((space.deleted_trash_entries, space.deleted_snapshots), (1, 0));
    assert!(space.last_early_deletion.is_some());
}

#[test]
fn writer_with_a_quorum_gets_the_quarantines_emptied_even_if_the_trash_does_not_yield() {
    let mut f = Fixture::new("aaa", MasterConfig { trash_yields: false, ..config() });
    f.change_volume(1, |disk| disk.quarantine_bytes = 1);
    f.fill(1, 980);
    f.rig.open_chunk("/new", 2);
    assert_eq!(servers_of(&f.take_after(STEP, Kind::EmptyQuarantine)), [1]);
}

#[test]
fn overwrites_are_deferred_for_one_window_at_twice_the_bound_while_compaction_progresses() {
    // Of ten files of 100 bytes, `deleted` are garbage.
    assert_table(&[((8, true), true), ((8, false), false), ((6, true), false)], |(deleted, is_moving)| {
        let mut f = Fixture::new("aaa", MasterConfig { garbage_allowance_bytes: 64, ..config() });
        let chunk = f.packed_files("/f", 100);
        (0..deleted).for_each(|n| f.purge(&format!("/f{n}")));
        f.run(1_000);
        let file = f.rig.stat("/f9").node;
        let pack = new_pack(&mut f.rig);
        let piece = Piece { at: 0, length: 2, crc: 0 };
        let edit = |edit| MasterRequest::Edit { pack, edits: [edit].into() };
        if is_moving {
            f.rig.call(edit(Edit::Move { file, offset: 0, chunk, from: 0, piece, keep: false })).unwrap();
        }
        let is_deferred = |f: &mut Fixture, offset| {
            matches!(f.rig.call(edit(Edit::Write { file, offset, piece })), Err(MasterError::Busy(_)))
        };
        assert!(!is_deferred(&mut f, 0), "the first overwrite of a window");
        let is_throttled = is_deferred(&mut f, 0);
        assert!(!is_deferred(&mut f, 100), "growth");
        f.run(2 * HEARTBEAT);
        assert!(!is_deferred(&mut f, 0), "the next window");
        is_throttled
    });
}
