//! Tests of a master that was restored with `--accept-backup`, and of data that was written after the backup.

use alloc::collections::BTreeSet;

use super::*;

/// Accepts the log of a stopped master as a backup and starts it. `servers` reconnect and report the position
/// `followed` of the lost log.
fn accepted(backup: &Rig, followed: Option<LogPosition>, servers: &[u64]) -> Rig {
    started(&backup.run_accept_backup(7), followed, servers)
}

fn started(copy: &Rig, followed: Option<LogPosition>, servers: &[u64]) -> Rig {
    let mut rig = copy.fork(Time(9_000_000_000));
    rig.settle();
    for n in servers {
        rig.register_restarted(*n, followed);
    }
    rig
}

/// Lets most servers send their block reports, which ends the phase in which the master adopts data from the
/// lost log.
fn send_block_reports(rig: &mut Rig) {
    rig.block_report_on_three(&[]);
    rig.advance(1_000, &[1, 2, 3]);
}

/// Returns the chunk as the lost log sealed it.
fn sealed(grant: &Grant, length: u64) -> SealedChunk {
    SealedChunk { chunk: grant.chunk, version: grant.version.next(), length, crc: 7 }
}

/// Returns the log position of a running master.
fn position(rig: &Rig) -> Option<LogPosition> {
    rig.master.catalog().position()
}

fn is_open(rig: &Rig, tail: &Grant) -> bool {
    rig.master.catalog().open_chunk(tail.chunk).is_some()
}

fn strays(rig: &mut Rig) -> Vec<ChunkId> {
    match rig.call(MasterRequest::ListStrays { after: None, limit: 100 }) {
        Ok(MasterReply::Strays { strays, .. }) => strays.iter().map(|stray| stray.chunk).collect(),
        other => panic!("strays, not {other:?}"),
    }
}

#[test]
fn appends_continue_after_a_tail_sealed_since_the_backup() {
    let (mut rig, file, tail) = Rig::with_log(3);
    let backup = rig.fork(Time(5_000_000_000));
    rig.mkdir("/since").unwrap();
    let mut restored = accepted(&backup, position(&rig), &[1, 2, 3]);
    restored.block_report_on_three(&[sealed(&tail, 9)]);
    let status = restored.stat("/log");
    assert_eq!((status.length, status.growing), (9, false), "the length comes from the replicas");
    let (next, offset) = restored.open_tail(file);
    assert_eq!(offset, 9);
    assert!(next.chunk > tail.chunk);
    assert_eq!(restored.master.good_replicas(tail.chunk), 3);
}

#[test]
fn backup_accepted_twice_at_once_allocates_distinct_ids() {
    let backup = Rig::with_servers(3);
    let [one, other] = [1, 2].map(|seed| {
        let mut restored = started(&backup.run_accept_backup(seed), position(&backup), &[1, 2, 3]);
        let file = restored.create("/log", options_with_quorum(2));
        (file, restored.open_tail(file).0.chunk)
    });
    assert!(one.0 != other.0 && one.1 != other.1, "{one:?} {other:?}");
}

#[test]
fn unaccepted_backup_is_detected_as_outdated_from_replicas() {
    let (rig, _, tail) = Rig::with_log(3);
    let mut older = started(&rig, None, &[1, 2, 3]);
    older.block_report_on_three(&[sealed(&tail, 9)]);
    assert!(matches!(older.mkdir("/d"), Err(MasterError::Outdated(_))));
}

#[test]
fn older_copy_of_an_accepted_log_is_detected_as_outdated() {
    let mut rig = Rig::with_servers(3);
    let file = rig.create("/log", options_with_quorum(2));
    let mut restored = accepted(&rig, position(&rig), &[1, 2, 3]);
    send_block_reports(&mut restored);
    let copy = restored.fork(Time(31_000_000_000));
    let (tail, _) = restored.open_tail(file);
    let followed = position(&restored);
    let mut outdated = started(&copy, followed, &[1, 2, 3]);
    assert!(matches!(outdated.mkdir("/d"), Err(MasterError::Outdated(_))));
    // Servers that report no log position reveal the outdated log through their replicas.
    let mut outdated = started(&copy, None, &[1, 2, 3]);
    outdated.block_report_on_three(&[sealed(&tail, 9)]);
    assert!(matches!(outdated.mkdir("/d"), Err(MasterError::Outdated(_))));
}

/// The longer log was written while its master's clock was a year ahead.
#[test]
fn a_backup_can_be_accepted_after_the_clock_was_set_back() {
    let rig = Rig::with_servers(3);
    let followed =
        position(&rig).map(|current| LogPosition { began: UnixMs(31_536_000_000), index: 99, ..current });
    let mut restored = accepted(&rig, followed, &[1, 2, 3]);
    assert!(restored.mkdir("/d").is_ok(), "{:?}", restored.mkdir("/e"));
}

#[test]
fn acceptance_overrides_earlier_histories_but_not_later_ones() {
    let rig = Rig::with_servers(3);
    // As if the clock had been a little ahead.
    let before = position(&rig).map(|current| LogPosition { began: UnixMs(1_009_500), index: 99, ..current });
    let mut restored = accepted(&rig, before, &[1, 2, 3]);
    let mut later = SealedChunk { chunk: ChunkId(1 << 46), version: ChunkVersion(2), length: 3, crc: 4 };
    restored.block_report(1, 1, &[later]);
    assert!(restored.mkdir("/d").is_ok(), "{:?}", restored.mkdir("/e"));
    assert!(restored.master.catalog().next_chunk() > later.chunk);
    send_block_reports(&mut restored);
    later.chunk = ChunkId(restored.master.catalog().next_chunk().0 + (1 << 46));
    let mut again = started(
        &restored,
        before.map(|current| LogPosition { began: UnixMs(1_200_000), ..current }),
        &[1, 2, 3],
    );
    assert!(matches!(again.mkdir("/f"), Err(MasterError::Outdated(_))));
    let mut again = started(&restored, None, &[1, 2, 3]);
    again.block_report_on_three(&[later]);
    assert!(matches!(again.mkdir("/f"), Err(MasterError::Outdated(_))));
}

#[test]
fn absent_votes_do_not_seal_a_tail_until_all_servers_have_reported() {
    let (rig, file, tail) = Rig::with_log(3);
    // Since the backup, servers 1 to 3 were emptied and server 4 was added.
    let mut restored = accepted(&rig, position(&rig), &[1, 2, 3, 4]);
    restored.block_report_on_three(&[]);
    let request = restored.send_request(seal_tail(file, &tail));
    restored.vote_on_three_servers(&tail, Vote::Absent);
    assert_eq!(restored.take_result(request), None, "the fourth may have it");
    restored.block_report(4, 1, &[sealed(&tail, 9)]);
    let answer = restored.take_result(request);
    assert!(
        matches!(&answer, Some(Ok(MasterReply::TailEnd { sealed, .. })) if sealed.length == 9),
        "{answer:?}"
    );
}

#[test]
fn tail_without_replicas_is_sealed_empty_once_the_restore_is_finished() {
    let (rig, file, tail) = Rig::with_log(3);
    let mut restored = accepted(&rig, position(&rig), &[1, 2, 3]);
    restored.send_request(seal_tail(file, &tail));
    for server in 1..=3 {
        restored.vote(&tail, server, Vote::Absent);
        restored.block_report(server, 1, &[]);
    }
    restored.advance(3 * restored.config.dead_after_ms, &[1, 2, 3]);
    assert!(is_open(&restored, &tail), "a server that joined after the backup may still register");
    assert_eq!((restored.status().missing, restored.status().awaits_finish_restore), (1, true));
    restored.call(MasterRequest::FinishRestore).unwrap();
    restored.advance(3_000, &[1, 2, 3]);
    assert!(!is_open(&restored, &tail));
    assert_eq!(logged(&restored, "any records in it are lost"), [Level::Warn]);
    assert_eq!((restored.status().missing, restored.status().awaits_finish_restore), (0, false));
    assert!(matches!(restored.call(seal_tail(file, &tail)), Ok(MasterReply::TailEnd { .. })));
    // A server that has the chunk reports late. This log must not drop the replica.
    restored.report_sealed(2, sealed(&tail, 9));
    restored.advance(30_000, &[1, 2, 3]);
    assert!(!restored.orders(2).iter().any(|order| matches!(order, ToServer::Drop { .. })));
    assert!(strays(&mut restored).contains(&tail.chunk));
}

/// Restores a backup with an open tail while server 4 is down, and waits until that server counts as dead.
fn restored_without_fourth_server(vote: impl Fn(u64) -> Vote) -> (Rig, FileId, Grant) {
    let (mut rig, file, tail) = Rig::with_log(3);
    rig.register_restarted(4, position(&rig));
    let mut restored = accepted(&rig, position(&rig), &[1, 2, 3]);
    restored.block_report_on_three(&[]);
    restored.call(MasterRequest::FinishRestore).unwrap();
    restored.send_request(seal_tail(file, &tail));
    for _ in 0..60 {
        restored.advance(1_000, &[1, 2, 3]);
        (1..=3).for_each(|server| restored.vote(&tail, server, vote(server)));
    }
    (restored, file, tail)
}

/// Since the backup, the tail was sealed and erasure-coded, and its only replica is on server 4.
#[test]
fn tail_without_replicas_waits_for_a_dead_server() {
    let (mut restored, file, tail) = restored_without_fourth_server(|_| Vote::Absent);
    assert!(is_open(&restored, &tail));
    assert_eq!(restored.status().missing, 1);
    restored.register_restarted(4, None);
    restored.block_report(4, 1, &[sealed(&tail, 9)]);
    assert_eq!(restored.open_tail(file).1, 9);
}

/// Server 1 lagged behind, and the replicas of servers 2 and 3 were moved after the seal.
#[test]
fn short_replica_does_not_decide_the_length_of_a_moved_tail() {
    let vote = |server| if server == 1 { Vote::Prefix { length: 5, crc: 5 } } else { Vote::Absent };
    let (mut restored, _, tail) = restored_without_fourth_server(vote);
    assert!(is_open(&restored, &tail));
    assert!(!restored.orders(2).iter().any(|order| matches!(order, ToServer::Complete { .. })));
}

#[test]
fn tail_without_replicas_is_sealed_empty_once_the_dead_server_is_drained() {
    let (mut restored, file, _) = restored_without_fourth_server(|_| Vote::Absent);
    restored.call(MasterRequest::Drain { server: ServerId(4), draining: true }).unwrap();
    restored.advance(3_000, &[1, 2, 3]);
    assert_eq!(restored.status().missing, 0);
    assert_eq!(restored.open_tail(file).1, 0);
}

#[test]
fn server_that_was_draining_in_the_backup_is_not_awaited() {
    let (mut rig, file, tail) = Rig::with_log(3);
    rig.register_restarted(4, position(&rig));
    rig.call(MasterRequest::Drain { server: ServerId(4), draining: true }).unwrap();
    // A chunk without replicas keeps the master from removing the drained server.
    let (upload, missing) = rig.open_chunk("/f", 2);
    rig.send_request(seal(upload, &missing));
    rig.vote_on_three_servers(&missing, Vote::Prefix { length: 5, crc: 5 });
    let mut restored = accepted(&rig, position(&rig), &[1, 2, 3]);
    restored.block_report_on_three(&[]);
    restored.call(MasterRequest::FinishRestore).unwrap();
    restored.send_request(seal_tail(file, &tail));
    restored.vote_on_three_servers(&tail, Vote::Absent);
    restored.advance(restored.config.dead_after_ms + 3_000, &[1, 2, 3]);
    assert!(restored.master.catalog().place(ServerId(4)).is_some());
    assert!(!is_open(&restored, &tail));
}

/// Since the backup the pack was sealed, and its replicas moved to servers that the backup does not know.
#[test]
fn referenced_pack_chunk_stays_open_until_its_replicas_report() {
    let mut rig = Rig::with_servers(3);
    let (pack, tail) = begin_pack(&mut rig);
    make(&mut rig, pack, &["/a", "/b"]);
    let mut restored = accepted(&rig, position(&rig), &[1, 2, 3]);
    restored.block_report_on_three(&[]);
    // The master seals the ended pack.
    let mut fenced = BTreeSet::new();
    for _ in 0..60 {
        restored.advance(1_000, &[1, 2, 3]);
        for server in 1..=3 {
            let orders = restored.orders(server);
            if orders.iter().any(|order| matches!(order, ToServer::Fence { .. })) {
                fenced.insert(server);
                restored.vote(&tail, server, Vote::Absent);
            }
        }
    }
    assert_eq!(fenced.len(), 3);
    let lacking = ["/a", "/b"].map(|path| (tail.chunk, path.into(), Problem::Missing));
    assert_eq!(fsck(&mut restored, 500)[1..], lacking);
    assert_eq!(restored.status().missing, 1);
    for server in [4, 5, 6] {
        restored.register_restarted(server, position(&rig));
        restored.block_report(server, 1, &[sealed(&tail, 30)]);
    }
    restored.advance(1_000, &[1, 2, 3, 4, 5, 6]);
    assert_eq!(restored.master.catalog().sealed(tail.chunk), Some(sealed(&tail, 30)));
    assert_eq!(fsck(&mut restored, 500), []);
}

#[test]
fn restored_pack_is_freed_once_no_file_references_it() {
    let mut rig = Rig::with_servers(3);
    let (pack, tail) = begin_pack(&mut rig);
    make(&mut rig, pack, &["/a"]);
    let mut restored = accepted(&rig, position(&rig), &[1, 2, 3]);
    let vote = |restored: &mut Rig| {
        for _ in 0..40 {
            restored.advance(1_000, &[1, 2, 3]);
            restored.vote_on_three_servers(&tail, Vote::Absent);
        }
    };
    restored.block_report_on_three(&[]);
    vote(&mut restored);
    assert!(restored.master.catalog().chunk(tail.chunk).is_some());
    let entry = restored.delete("/a", false);
    restored.call(MasterRequest::PurgeTrash { entries: [entry].to_vec() }).unwrap();
    vote(&mut restored);
    assert_eq!(restored.master.catalog().chunk(tail.chunk), None);
}

#[test]
fn pack_chunk_that_only_a_snapshot_references_waits_for_the_end_of_the_restore() {
    let mut rig = Rig::with_servers(3);
    rig.block_report_on_three(&[]);
    let (pack, tail) = begin_pack(&mut rig);
    make(&mut rig, pack, &["/a"]);
    rig.call(MasterRequest::CreateSnapshot { path: "/".into(), name: "s".into() }).unwrap();
    let entry = rig.delete("/a", false);
    rig.call(MasterRequest::PurgeTrash { entries: [entry].to_vec() }).unwrap();
    rig.advance(6_000, &[1, 2, 3]);
    assert_eq!(rig.master.catalog().chunk(tail.chunk).map(|chunk| chunk.refs), Some(0));
    let mut restored = accepted(&rig, position(&rig), &[1, 2, 3]);
    restored.block_report_on_three(&[]);
    for _ in 0..60 {
        restored.advance(1_000, &[1, 2, 3]);
        restored.vote_on_three_servers(&tail, Vote::Absent);
    }
    assert!(is_open(&restored, &tail) && restored.status().awaits_finish_restore);
    restored.register_restarted(4, position(&rig));
    restored.block_report(4, 1, &[sealed(&tail, 10)]);
    restored.advance(1_000, &[1, 2, 3, 4]);
    assert_eq!(restored.master.catalog().sealed(tail.chunk), Some(sealed(&tail, 10)));
}

#[test]
fn chunks_of_an_upload_continued_after_the_backup_are_not_dropped() {
    let mut rig = Rig::with_servers(3);
    rig.config.upload_expiry_ms = 20_000;
    let (upload, grant) = rig.open_chunk("/f", 2);
    let mut restored = accepted(&rig, position(&rig), &[1, 2, 3]);
    restored.block_report_on_three(&[sealed(&grant, 9)]);
    assert!(restored.mkdir("/d").is_ok(), "the replica is no evidence of an outdated log");
    assert!(restored.master.catalog().sealed(grant.chunk).is_some());
    // The upload's client continued with the lost log and never returns.
    restored.advance(60_000, &[1, 2, 3]);
    assert!(restored.master.catalog().upload(upload).is_none());
    for server in 1..=3 {
        assert_eq!(restored.drops(server), []);
    }
    assert_eq!(strays(&mut restored), [grant.chunk; 3]);
    // Chunks that this log allocates from now on are dropped as usual.
    let (upload, grant) = restored.open_chunk("/g", 2);
    restored.call(MasterRequest::AbortUpload { upload }).unwrap();
    restored.report_sealed(1, sealed(&grant, 9));
    restored.advance(5_000, &[1, 2, 3]);
    assert!(restored.orders(1).iter().any(|order| matches!(order, ToServer::Drop { .. })));
}
