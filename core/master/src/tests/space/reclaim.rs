//! Tests of reclaiming space and of steps of the wall clock.

use super::*;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

fn trash(rig: &mut Rig) -> Vec<TrashEntry> {
    match rig.call(MasterRequest::ListTrash { after: None, limit: 10 }) {
        Ok(MasterReply::Trash { entries, .. }) => entries,
        other => panic!("{other:?}"),
    }
}

fn set_clock(rig: &mut Rig, at_zero: u64) {
    rig.clock(WallClock { at_zero: UnixMs(at_zero) });
}

/// Sends heartbeats in which the servers report their volumes as not writable.
fn report_condition(rig: &mut Rig, servers: &[u64], condition: VolumeCondition) {
    for n in servers {
        let volume =
            VolumeStatus { free_bytes: 0, writable: false, condition: Some(condition), ..volumes(*n)[0] };
        rig.message(conn(*n), heartbeat(100, 0, [volume].to_vec()));
    }
}

/// Sends heartbeats in which three servers report 1 GiB free.
fn report_one_gib_free(rig: &mut Rig) {
    for n in [1, 2, 3] {
        let volume =
            VolumeStatus { free_bytes: 1 << 30, condition: Some(VolumeCondition::Good), ..volumes(n)[0] };
        rig.message(conn(n), heartbeat(100, 0, [volume].to_vec()));
    }
}

#[test]
fn purging_trash_frees_its_space_immediately() {
    let mut rig = Rig::with_servers(3);
    let first = file(&mut rig, "/first");
    let second = file(&mut rig, "/second");
    let entry = rig.delete("/first", true);
    rig.delete("/second", true);
    assert_eq!(trash(&mut rig).iter().map(|entry| entry.bytes).collect::<Vec<_>>(), [15, 15]);
    rig.call(MasterRequest::PurgeTrash { entries: [entry, TrashId(99)].to_vec() }).unwrap();
    assert_eq!(trash(&mut rig).len(), 1);
    let restore = MasterRequest::Restore { entry: Some(entry), path: "".into(), to: None };
    assert!(matches!(rig.call(restore), Err(MasterError::NotFound(_))));
    rig.orders(1);
    rig.advance(3_000, &[1, 2, 3]);
    assert_eq!(rig.drops(1), [(first.chunk, DropReason::SpaceNeeded)]);
    assert!(rig.master.catalog().chunk(second.chunk).is_some());
}

#[test]
fn many_small_files_at_once_are_not_taken_for_a_full_cluster() {
    let mut rig = Rig::with_servers(3);
    file(&mut rig, "/deleted");
    rig.delete("/deleted", true);
    rig.advance(3_000, &[1, 2, 3]);
    report_one_gib_free(&mut rig);
    // Until the next heartbeat, each grant deducts a whole chunk of 64 MiB from a volume's free space.
    for i in 0..40 {
        rig.open_chunk(&format!("/small{i}"), 2);
    }
    rig.advance(3_000, &[1, 2, 3]);
    assert_eq!(trash(&mut rig).len(), 1);
}

#[test]
fn writer_filling_chunks_between_heartbeats_leaves_the_reserve_free() {
    let mut rig = Rig::with_servers(3);
    rig.advance(3_000, &[1, 2, 3]);
    report_one_gib_free(&mut rig);
    let (upload, options) = rig.begin_upload("/large", false, StorageOptions::default());
    let mut written = 0;
    // No heartbeat comes meanwhile.
    for ordinal in 0.. {
        let answer = rig.call(open_chunk_request(upload, ordinal));
        let Ok(MasterReply::Grant(grant)) = answer else {
            assert!(matches!(answer, Err(MasterError::NotEnoughServers { .. })), "{answer:?}");
            break;
        };
        rig.send_request(seal(upload, &grant));
        rig.vote_on_three_servers(&grant, prefix(options.chunk_bytes));
        rig.advance(10, &[]);
        assert!(rig.master.catalog().sealed(grant.chunk).is_some());
        written += options.chunk_bytes;
    }
    assert_eq!(written, (1 << 30) - rig.master.cx.config.min_free_bytes);
}

#[test]
fn full_cluster_frees_unlinked_files_that_only_other_clients_may_have_open() {
    let mut rig = Rig::with_servers(3);
    file(&mut rig, "/deleted");
    file(&mut rig, "/in-use");
    for (path, keep_ms) in [("/deleted", 60_000), ("/in-use", 7 * DAY_MS)] {
        rig.call(MasterRequest::Unlink { path: path.into(), directory: false, keep_ms: Some(keep_ms) })
            .unwrap();
    }
    let chunks = |rig: &Rig| rig.master.catalog().counts().chunks;
    let refused = |rig: &mut Rig| {
        report_condition(rig, &[1, 2, 3], VolumeCondition::Full);
        let (upload, _) = rig.begin_upload("/new", true, StorageOptions::default());
        let refused = rig.call(open_chunk_request(upload, 0));
        assert!(matches!(refused, Err(MasterError::NotEnoughServers { .. })), "{refused:?}");
    };
    for second in 0..30 {
        refused(&mut rig);
        rig.advance(1_000, &[]);
        if second < 12 {
            assert_eq!(chunks(&rig), 2, "a client may still be reading it");
        }
    }
    assert_eq!(chunks(&rig), 1, "the client that deleted the other file has it open");
}

#[test]
fn clock_step_does_not_expire_trash() {
    for step in [DAY_MS * 3_650, 0] {
        let mut rig = Rig::with_servers(3);
        file(&mut rig, "/f");
        let deleted = rig.delete("/f", true);
        let before = trash(&mut rig)[0].clone();
        // The rig's clock starts at 1,000,000 ms. Step it forward by ten years, or back to zero.
        set_clock(&mut rig, step);
        rig.advance(5_000, &[1, 2, 3]);
        let after = trash(&mut rig);
        assert_eq!(after.len(), 1, "it can be restored for as long as before");
        let shift = i128::from(step) - 1_000_000;
        let moved = i128::from(after[0].expires.0) - i128::from(before.expires.0);
        assert!((moved - shift).abs() <= 1, "{moved} {shift}");
        rig.mkdir("/dated").unwrap();
        let status = rig.stat("/dated");
        assert!(status.modified.0 >= step && status.modified.0 < step + 60_000, "{:?}", status.modified);
        let restore = MasterRequest::Restore { entry: Some(deleted), path: "".into(), to: None };
        assert_eq!(rig.call(restore), Ok(MasterReply::Restored("/f".into())));
    }
}

#[test]
fn master_downtime_counts_at_most_an_hour_towards_trash_expiry() {
    for away_ms in [DAY_MS * 30, 60_000] {
        let mut rig = Rig::with_servers(3);
        file(&mut rig, "/f");
        rig.delete("/f", true);
        let mut later = rig.fork(Time(away_ms * 1_000_000));
        later.settle();
        later.register(1, 2);
        assert_eq!(trash(&mut later).len(), 1, "after {away_ms} ms");
        later.now = Time((away_ms + DAY_MS / 24 * 22) * 1_000_000);
        later.advance(30_000, &[]);
        assert_eq!(trash(&mut later).len(), 1, "its day is not over");
        later.now = Time(away_ms * 1_000_000 + (DAY_MS + 1_000) * 1_000_000);
        later.advance(30_000, &[]);
        assert_eq!(trash(&mut later), [], "its day is over");
    }
}

#[test]
fn restarted_master_reports_known_servers_that_do_not_return() {
    let mut rig = Rig::with_servers(3);
    file(&mut rig, "/f");
    let mut next = rig.fork(Time(5_000_000_000));
    next.settle();
    next.register(1, 9);
    let server_states =
        |rig: &mut Rig| Vec::from_iter(rig.status().servers.iter().map(|s| (s.server, s.connected, s.live)));
    let server = ServerId;
    assert_eq!(
        server_states(&mut next),
        [(server(1), true, true), (server(2), false, true), (server(3), false, true)]
    );
    next.advance(60_000, &[1]);
    assert_eq!(
        server_states(&mut next),
        [(server(1), true, true), (server(2), false, false), (server(3), false, false)]
    );
}

#[test]
fn replica_on_a_read_only_disk_is_copied_elsewhere_and_kept() {
    let mut rig = Rig::with_servers(3);
    let sealed = file(&mut rig, "/f");
    rig.register(4, 4);
    let read_only_server = 1;
    let free = 4;
    rig.advance(3_000, &[1, 2, 3, 4]);
    rig.orders(free);
    for _ in 0..10 {
        report_condition(&mut rig, &[read_only_server], VolumeCondition::ReadOnly);
        rig.advance(1_000, &[2, 3, 4]);
    }
    let copies =
        |order: &ToServer| matches!(order, ToServer::Copy { sealed: copied, .. } if *copied == sealed);
    assert!(rig.orders(free).iter().any(copies));
    assert_eq!(rig.master.good_replicas(sealed.chunk), 3, "it can still be read there");
    let listed = |rig: &mut Rig| {
        Vec::from_iter(rig.fsck(None, 10).0.iter().map(|finding| (finding.good, finding.goal)))
    };
    assert_eq!(
        (rig.status().under_replicated, listed(&mut rig)),
        (1, [(2, 3)].to_vec()),
        "the disk is needed"
    );
    rig.report_copy(free, sealed);
    assert_eq!((rig.status().under_replicated, listed(&mut rig)), (0, Vec::new()));
}

#[test]
fn tail_on_an_unusable_disk_is_sealed() {
    for condition in [VolumeCondition::Failed, VolumeCondition::Missing, VolumeCondition::ReadOnly] {
        let (mut rig, _, tail) = Rig::with_log(3);
        for _ in 0..5 {
            report_condition(&mut rig, &[3], condition);
            rig.advance(1_000, &[1, 2]);
        }
        let fences =
            |order: &ToServer| matches!(order, ToServer::Fence { chunk, .. } if *chunk == tail.chunk);
        assert!(rig.orders(1).iter().any(fences), "{condition:?}");
    }
}

#[test]
fn expired_trash_frees_its_chunks() {
    let (mut rig, sealed) = file_on_three(3);
    rig.config.undelete_ms = 1_000;
    rig.restart();
    for n in 1..=3 {
        rig.register(n, n);
        rig.report_sealed(n, sealed);
    }
    rig.call(MasterRequest::Delete { path: "/f".into(), recursive: false }).unwrap();
    assert_eq!(rig.status().chunks, 1);
    rig.advance(5_000, &[1, 2, 3]);
    assert_eq!((rig.status().chunks, rig.status().trash), (0, 0));
    for n in 1..=3 {
        let reclaimed = |o: &ToServer| matches!(o, ToServer::Drop { reason: DropReason::Reclaimed, .. });
        assert!(rig.orders(n).iter().any(reclaimed));
    }
}

#[test]
fn trash_is_freed_as_fast_as_users_fill_it() {
    let (mut rig, _) = file_on_three(3);
    rig.config.undelete_ms = 1_000;
    rig.restart_with(&[1, 2, 3]);
    for i in 0..200 {
        let path = format!("/d{i}");
        rig.mkdir(&path).unwrap();
        rig.call(MasterRequest::Delete { path, recursive: false }).unwrap();
    }
    assert_eq!(rig.status().trash, 200);
    rig.advance(5_000, &[1, 2, 3]);
    assert_eq!(rig.status().trash, 0);
}
