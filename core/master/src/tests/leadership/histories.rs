//! Chunkservers and replicas after a backup was accepted while the other masters may still be running.

use super::*;
use crate::history::hold::is_held;

const HOLD: u64 = 5_000;
/// The time between the acceptance of the backup and the start of the master.
const DOWNTIME: u64 = 2_000;

/// A master that was restored from a backup with the file `/old`. No chunkserver has registered yet.
fn restored(had_group: bool, accept_backup_hold_ms: u64) -> (Fixture, ChunkId) {
    let mut f = Fixture::new("aaa", MasterConfig { accept_backup_hold_ms, ..config() });
    let old = f.file("/old", 1_000, &[1, 2, 3]);
    if had_group {
        commit(&mut f.rig, Change::Lead { term: 2 });
    }
    let accepted = f.rig.run_accept_backup(7);
    f.rig = accepted.fork(accepted.now + Span::from_ms(DOWNTIME));
    f.rig.settle();
    (f, old)
}

/// Starts the chunkservers, which confirm that they have recorded their new leader.
fn start_all(f: &mut Fixture) {
    for server in f.servers() {
        f.start(server);
        let mut message = heartbeat(1, 0, f.node(server).volumes.clone());
        if let FromServer::Heartbeat { written, .. } = &mut message {
            *written = f.rig.master.catalog().position().map(|position| position.run);
        }
        f.rig.message(conn(server), message);
    }
}

#[test]
fn server_is_declined_only_if_its_masters_served_clients_after_the_acceptance() {
    const NOW: i64 = DOWNTIME as i64;
    // The times in the server's lineage are relative to the acceptance.
    let rows = [
        ((true, None, 1), true),
        ((true, None, 0), false),
        ((true, Some(-1), 1), true),
        ((true, Some(0), 1), false),
        ((true, None, NOW), true),
        ((true, None, NOW + 1), false),
        ((false, None, 1), false),
    ];
    assert_table(&rows, |(had_group, accepted, changed): (bool, Option<i64>, i64)| {
        let (mut f, _) = restored(had_group, HOLD);
        let acceptance = f.rig.master.catalog().adopted().unwrap();
        let at = |offset| UnixMs(acceptance.0.saturating_add_signed(offset));
        register_from(&mut f, 1, Lineage { accepted: accepted.map(at), changed: at(changed) }, None);
        match &f.rig.orders(1)[0] {
            ToServer::Declined { reason } if reason.contains("still served clients") => true,
            ToServer::Registered { .. } => false,
            other => panic!("{other:?}"),
        }
    });
}

#[test]
fn last_change_that_the_backup_has_too_only_shows_that_the_old_clock_was_ahead() {
    let (mut f, _) = restored(true, HOLD);
    start_all(&mut f);
    f.rig.mkdir("/d").unwrap();
    f.stop(2);
    f.rig.orders(2);
    let changed = f.rig.master.catalog().lineage().changed;
    register_from(&mut f, 2, Lineage { accepted: None, changed }, None);
    assert!(matches!(f.rig.orders(2)[..], [ToServer::Registered { .. }, ..]));
}

#[test]
fn older_replicas_are_kept_only_if_the_backup_came_from_a_group_and_the_hold_has_not_ended() {
    let rows = [((true, HOLD), true), ((true, DOWNTIME), false), ((true, 0), false), ((false, HOLD), false)];
    assert_table(&rows, |(had_group, hold)| {
        let (mut f, old) = restored(had_group, hold);
        let notes = logged(&f.rig, "are not deleted until");
        start_all(&mut f);
        f.run(STARTUP_GRACE);
        let new = f.file("/new", 1_000, &[1, 2, 3]);
        ["/old", "/new"].into_iter().for_each(|path| f.purge(path));
        f.run(5 * STEP);
        assert!(f.holders(new).is_empty());
        let is_kept = !f.holders(old).is_empty();
        assert_eq!(notes, Vec::from_iter(is_kept.then_some(Level::Info)));
        is_kept
    });
}

#[test]
fn hold_is_counted_from_the_acceptance() {
    let (mut f, old) = restored(true, HOLD);
    let held = [HOLD - 1, HOLD].map(|elapsed| {
        f.rig.master.cx.now = f.rig.now + Span::from_ms(elapsed - DOWNTIME);
        is_held(&f.rig.master.cx, old)
    });
    assert_eq!(held, [true, false]);
}

#[test]
fn held_replicas_of_a_deleted_file_are_dropped_with_the_first_block_report_after_the_hold() {
    let (mut f, old) = restored(true, HOLD);
    let sealed = f.sealed(old);
    start_all(&mut f);
    f.run(STARTUP_GRACE);
    f.purge("/old");
    let holders = [(2, 5 * STEP), (3, HOLD)].map(|(report, wait)| {
        f.run(wait);
        (1..=3).for_each(|server| f.rig.block_report(server, report, &[sealed]));
        f.run(2 * STEP);
        f.holders(old).len()
    });
    assert_eq!(holders, [3, 0]);
}

#[test]
fn full_cluster_keeps_its_trash_during_the_hold() {
    assert_table(&[(HOLD, 1), (0, 0)], |hold| {
        let (mut f, _) = restored(true, hold);
        start_all(&mut f);
        f.run(STARTUP_GRACE);
        f.rig.delete("/old", false);
        reject_write(&mut f);
        // One more byte would make room.
        f.servers()
            .into_iter()
            .for_each(|server| f.change_volume(server, |disk| disk.free_bytes = 26 * MIB - 1));
        f.run(8 * HEARTBEAT);
        f.rig.status().trash
    });
}

/// Server 1 returns from a log that was accepted `before` ms before the latest change of this one.
fn with_returned_server(has_group: bool, before: u64) -> Fixture {
    let mut f = Fixture::new("aaa", config());
    f.rig.mkdir("/d").unwrap();
    if has_group {
        commit(&mut f.rig, own_seat());
    }
    f.stop(1);
    let accepted = UnixMs(wall(&f.rig).0 - before);
    let obeyed = LogPosition { run: 77, began: accepted, index: 99 };
    register_from(&mut f, 1, Lineage { accepted: Some(accepted), changed: accepted }, Some(obeyed));
    f
}

#[test]
fn server_of_an_accepted_backup_is_no_evidence_against_a_group_that_served_since() {
    assert_table(&[((true, 1), false), ((true, 0), true), ((false, 1), true)], |(has_group, before)| {
        with_returned_server(has_group, before).rig.master.log_authority.votes_against(ServerId(1))
    });
}

#[test]
fn group_skips_the_ids_of_a_mistaken_history_and_then_requests_one_new_report() {
    let mut f = with_returned_server(true, 1);
    let next = f.rig.master.catalog().next_chunk().0;
    let highest = next + (1 << 43);
    let awaits = |f: &Fixture| [1, 2].map(|n| f.rig.master.log_authority.awaits_skipped_ids(ServerId(n)));
    f.rig.orders(1);
    assert_eq!(awaits(&f), [false, false]);
    f.rig.disk_held = true;
    for id in [next, highest, next + 1] {
        f.rig.report_sealed(
            1,
            SealedChunk { chunk: ChunkId(id), version: ChunkVersion(2), length: 1, crc: 0 },
        );
    }
    assert_eq!((f.rig.master.raft.backlog(), awaits(&f)), (1, [true, false]));
    assert!(f.rig.orders(1).is_empty());
    f.rig.release_disk();
    assert!(f.rig.master.catalog().next_chunk().0 > highest);
    assert!(matches!(f.rig.orders(1)[..], [ToServer::RequestReport]));
    assert!(f.rig.orders(2).is_empty() && !f.rig.master.log_authority.votes_against(ServerId(1)));
    assert_eq!(awaits(&f), [false, false]);
}
