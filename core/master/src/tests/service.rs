//! Tests of how the master manages chunkservers: registration, grants, repair and reclaiming space.

use super::*;
use crate::Master;
use crate::deletion::{self, would_vacate_rack};
use cairn_core_catalog::command::ReplicaDrop;

/// A sealed file of one chunk on servers 1 to 3, of which each reported its replica.
pub(super) fn file_on_three(servers: u64) -> (Rig, SealedChunk) {
    let mut rig = Rig::with_servers(servers);
    for n in 4..=servers {
        rig.disconnect(n);
    }
    let (upload, grant) = rig.open_chunk("/f", 2);
    let request = rig.send_request(seal(upload, &grant));
    rig.vote_on_three_servers(&grant, prefix(9));
    let Some(Ok(MasterReply::Sealed(sealed))) = rig.take_result(request) else { panic!("sealed") };
    rig.call(MasterRequest::CompleteUpload { upload, length: 9 }).unwrap();
    rig.report_sealed_on_three(sealed);
    for n in 4..=servers {
        rig.register(n, n);
    }
    for n in 1..=servers {
        rig.orders(n);
    }
    assert_eq!(rig.master.good_replicas(sealed.chunk), 3);
    (rig, sealed)
}

#[test]
fn status_shows_a_disconnected_server_immediately() {
    let mut rig = Rig::new();
    rig.register(1, 1);
    rig.register(2, 2);
    assert!(rig.status().servers.iter().all(|server| server.live && server.connected));
    rig.disconnect(2);
    let shown = rig.status();
    let flags: Vec<(bool, bool)> = shown.servers.iter().map(|s| (s.live, s.connected)).collect();
    assert_eq!(flags, [(true, true), (true, false)]);
    assert_eq!(shown.dead_after_ms, rig.config.dead_after_ms);
    rig.register(2, 2);
    assert!(rig.status().servers.iter().all(|server| server.connected));
}

#[test]
fn status_shows_the_latest_reported_traffic() {
    let mut rig = Rig::with_servers(1);
    let shown = |rig: &mut Rig| rig.status().servers[0].traffic;
    assert_eq!(shown(&mut rig), None);
    for traffic in [Some(Traffic { read_bytes: 1, written_bytes: 2, copied_bytes: 3 }), None] {
        let sequence = 99;
        let volumes = volumes(1);
        rig.message(
            conn(1),
            FromServer::Heartbeat {
                sequence,
                acked: 0,
                volumes,
                load: 0,
                traffic,
                written: None,
                pace: None,
            },
        );
        assert_eq!(shown(&mut rig), traffic);
    }
}

#[test]
fn sessions_are_never_reused() {
    let mut rig = Rig::new();
    let mut sessions = Vec::new();
    for _ in 0..2 {
        for _ in 0..2 {
            rig.register(1, 1);
            match rig.orders(1)[..] {
                [ToServer::Registered { session, .. }] => sessions.push(session),
                ref other => panic!("{other:?}"),
            }
            rig.disconnect(1);
        }
        rig.restart();
    }
    let count = sessions.len();
    sessions.sort_unstable();
    sessions.dedup();
    assert_eq!(sessions.len(), count);
}

#[test]
fn a_foreign_cluster_is_refused() {
    let mut rig = Rig::new();
    rig.register_on(1, 1, 1, Some(ClusterId(3)));
    assert!(matches!(rig.orders(1)[..], [ToServer::Refused { .. }]));
    assert!(rig.status().servers.is_empty());
}

#[test]
fn new_cluster_rejects_changes_until_its_first_chunkserver_registers() {
    let mut rig = Rig::on(MemoryDisk::new(), MasterConfig::default());
    rig.awaits_first = true;
    rig.settle();
    let refusal = |answer: RequestResult| -> String { answer.unwrap_err().to_string() };
    assert!(refusal(rig.call_as(60, "root", mkdir("/d"))).contains("waiting for its first chunkserver"));
    assert!(rig.call_as(60, "root", MasterRequest::ClusterStatus).is_ok());
    // The master's disk may be unmounted by accident, so the previous cluster's chunkservers are only
    // declined, and keep retrying.
    rig.register_on(1, 1, 1, Some(ClusterId(3)));
    assert!(matches!(rig.orders(1)[..], [ToServer::Declined { .. }]));
    assert!(refusal(rig.call_as(60, "root", mkdir("/d"))).contains("not mounted?"));
    rig.register_on(2, 2, 2, None);
    assert_eq!(rig.call_as(60, "root", mkdir("/d")), Ok(MasterReply::Done));
}

#[test]
fn the_last_heartbeat_of_a_dead_process_does_not_refuse_its_successor() {
    let mut rig = Rig::with_servers(1);
    rig.register_on(50, 1, 2, None);
    let sequence = 99;
    let volumes = volumes(1);
    rig.message(conn(1), heartbeat(sequence, sequence - 1, volumes));
    assert!(rig.orders(50).is_empty(), "it was sent before the old process died");
    rig.disconnect(1);
    assert!(matches!(rig.orders(50)[..], [ToServer::Registered { .. }]));
}

#[test]
fn a_restarted_server_is_admitted_once_its_old_process_is_silent() {
    let mut rig = Rig::with_servers(1);
    rig.register_on(50, 1, 2, None);
    rig.advance(7_000, &[]);
    assert!(matches!(rig.orders(50)[..], [ToServer::Registered { .. }]));
    let mut rig = Rig::with_servers(1);
    rig.disconnect(1);
    rig.register_on(50, 1, 2, None);
    assert!(matches!(rig.orders(50)[..], [ToServer::Registered { .. }]));
}

#[test]
fn grant_names_distinct_servers_and_is_idempotent() {
    let mut rig = Rig::with_servers(4);
    let (upload, grant) = rig.open_chunk("/f", 2);
    let mut servers: Vec<ServerId> = grant.members.iter().map(|master| master.server).collect();
    servers.sort_unstable();
    servers.dedup();
    assert_eq!(servers.len(), 3);
    for (member, address) in grant.members.iter().zip(&grant.addresses) {
        assert_eq!(*address, Address::new(&format!("cs{}", member.server.0)));
    }
    let again = rig.call(open_chunk_request(upload, 0));
    assert_eq!(again, Ok(MasterReply::Grant(grant.clone())));
    let next = rig.call(open_chunk_request(upload, 1));
    assert!(matches!(next, Ok(MasterReply::Grant(other)) if other.chunk != grant.chunk));
    let gap = rig.call(open_chunk_request(upload, 5));
    assert!(matches!(gap, Err(MasterError::InvalidArgument(_))));
}

#[test]
fn grant_fails_with_too_few_servers() {
    let mut rig = Rig::with_servers(2);
    rig.disconnect(2);
    let (upload, _) = rig.begin_upload("/f", false, options_with_quorum(2));
    let refused = rig.call(open_chunk_request(upload, 0));
    assert_eq!(refused, Err(MasterError::NotEnoughServers { needed: 2, live: 1 }));
}

#[test]
fn two_servers_at_one_address_are_no_quorum() {
    let mut rig = Rig::with_servers(1);
    rig.admit(Server { address: Server::new(1, 1).address, ..Server::new(2, 2) });
    let (upload, _) = rig.begin_upload("/f", false, options_with_quorum(2));
    assert_eq!(
        rig.call(open_chunk_request(upload, 0)),
        Err(MasterError::NotEnoughServers { needed: 2, live: 1 })
    );
}

#[test]
fn dead_servers_chunks_are_repaired_and_the_surplus_is_dropped_when_it_returns() {
    let (mut rig, sealed) = file_on_three(4);
    rig.advance(3_000, &[1, 2, 3, 4]);
    assert!(rig.orders(4).is_empty(), "nothing to repair");
    rig.advance(16_000, &[1, 2, 4]);
    assert_eq!(rig.master.good_replicas(sealed.chunk), 2);
    let copies = rig.orders(4);
    let wanted = |o: &ToServer| matches!(o, ToServer::Copy { sealed: s, sources, .. } if *s == sealed && sources.len() == 2);
    assert!(copies.len() == 1 && wanted(&copies[0]), "{copies:?}");
    rig.report_copy(4, sealed);
    assert_eq!(rig.master.good_replicas(sealed.chunk), 3);
    rig.register(3, 3);
    rig.report_sealed(3, sealed);
    assert_eq!(rig.status().over_replicated, 1);
    rig.advance(20_000, &[1, 2, 3, 4]);
    let drops = (1..=4).flat_map(|n| rig.drops(n));
    assert_eq!(drops.filter(|(_, reason)| *reason == DropReason::Excess).count(), 1);
    assert_eq!(rig.master.good_replicas(sealed.chunk), 3);
}

/// A sealed file of one chunk on four servers, of which the first two share a rack.
fn file_in_three_racks() -> (Rig, SealedChunk) {
    let (mut rig, sealed) = file_on_three(4);
    for (n, rack) in [(1, "a"), (2, "a"), (3, "b"), (4, "c")] {
        rig.admit(Server { rack, ..Server::new(n, n + 10) });
        rig.report_sealed(n, sealed);
    }
    (rig, sealed)
}

#[test]
fn surplus_replica_is_kept_if_it_is_alone_in_its_rack() {
    let (rig, sealed) = file_in_three_racks();
    assert_eq!(rig.master.good_replicas(sealed.chunk), 4);
    let vacates_rack = |n| would_vacate_rack(&rig.master.cx, &rig.master.cluster, sealed.chunk, ServerId(n));
    assert_eq!([1, 2, 3, 4].map(vacates_rack), [false, false, true, true]);
}

#[test]
fn a_stale_replica_that_became_good_is_not_dropped_if_it_is_alone_in_its_rack() {
    let (mut rig, sealed) = file_in_three_racks();
    let mut may_drop = |n: u64, state| {
        let report = replica(n, sealed, state);
        rig.message(conn(n), FromServer::ReplicaChanged(report));
        let ReplicaReport { chunk, version, volume, .. } = report;
        let reason = DropReason::Stale;
        let Master { cx, cluster, leader: crate::LeaderState { repair, stripes, .. }, .. } = &rig.master;
        deletion::may_drop(
            cx,
            cluster,
            repair,
            stripes,
            &ReplicaDrop { server: ServerId(n), chunk, version, volume, reason },
        )
    };
    let good = [1, 2, 3, 4].map(|n| may_drop(n, ReplicaState::Sealed));
    assert_eq!(good, [true, true, false, false]);
    assert!(may_drop(3, ReplicaState::Damaged));
}

#[test]
fn finished_copy_is_recorded_on_the_volume_that_its_server_reports() {
    let (mut rig, sealed) = file_on_three(4);
    rig.advance(19_000, &[1, 2, 4]);
    let ordered_to = rig.orders(4).into_iter().find_map(|order| match order {
        ToServer::Copy { volume, .. } => Some(volume),
        _ => None,
    });
    // The server already had the replica, on another volume.
    let elsewhere = VolumeId(41);
    assert!(ordered_to.is_some_and(|volume| volume != elsewhere));
    let report = ReplicaReport { volume: elsewhere, ..replica(4, sealed, ReplicaState::Sealed) };
    rig.message(conn(4), FromServer::ReplicaChanged(report));
    rig.message(conn(4), FromServer::CopyDone { target: sealed, error: None });
    assert_eq!(rig.master.good_replicas(sealed.chunk), 3);
    rig.message(conn(4), FromServer::ReplicaChanged(ReplicaReport { state: ReplicaState::Gone, ..report }));
    assert_eq!(rig.master.good_replicas(sealed.chunk), 2, "the server had only one replica");
}

#[test]
fn a_failed_copy_is_tried_elsewhere() {
    for is_failure_reported in [true, false] {
        let (mut rig, sealed) = file_on_three(5);
        rig.advance(19_000, &[1, 2, 4, 5]);
        let is_ordered_to_copy =
            |rig: &mut Rig, n: u64| rig.orders(n).iter().any(|o| matches!(o, ToServer::Copy { .. }));
        let first = if is_ordered_to_copy(&mut rig, 4) { 4 } else { 5 };
        let second = 9 - first;
        assert!(first == 4 || is_ordered_to_copy(&mut rig, 5));
        let error = Some("checksum mismatch".into());
        match is_failure_reported {
            true => rig.message(conn(first), FromServer::CopyDone { target: sealed, error }),
            false => rig.disconnect(first),
        }
        rig.advance(2_500, &[1, 2, second]);
        assert!(is_ordered_to_copy(&mut rig, second), "the other server is asked");
    }
}

#[test]
fn a_damaged_replica_is_repaired_at_once_and_dropped_afterwards() {
    let (mut rig, sealed) = file_on_three(4);
    rig.advance(6_000, &[1, 2, 3, 4]);
    rig.report_state(2, sealed, ReplicaState::Damaged);
    rig.advance(1_000, &[1, 2, 3, 4]);
    let to_four = rig.orders(4);
    let to_two = rig.orders(2);
    let copied_to = if to_four.iter().any(|o| matches!(o, ToServer::Copy { .. })) { 4 } else { 2 };
    assert!(to_two.iter().chain(&to_four).any(|o| matches!(o, ToServer::Copy { .. })));
    assert!(!to_two.iter().any(|o| matches!(o, ToServer::Drop { .. })), "not before its replacement");
    rig.report_copy(copied_to, sealed);
    rig.advance(2_000, &[1, 2, 3, 4]);
    assert_eq!(rig.master.good_replicas(sealed.chunk), 3);
    let dropped = rig.orders(2).iter().any(|o| matches!(o, ToServer::Drop { reason: DropReason::Stale, .. }));
    assert_eq!(dropped, copied_to == 4);
}

#[test]
fn orphans_are_dropped() {
    let (mut rig, upload, grant) = Rig::with_open_chunk();
    rig.call(MasterRequest::AbortUpload { upload }).unwrap();
    let orphan = SealedChunk { chunk: grant.chunk, version: grant.version, length: 3, crc: 0 };
    let report = [replica(1, orphan, ReplicaState::Open)].to_vec();
    rig.message(conn(1), FromServer::BlockReport { report: 1, replicas: report, last: true });
    assert!(rig.orders(1).is_empty(), "not before the grace period is over");
    rig.advance(3_000, &[1, 2, 3]);
    assert_eq!(rig.drops(1), [(grant.chunk, DropReason::Reclaimed)]);
}

#[test]
fn surplus_replica_that_cannot_be_sealed_is_dropped() {
    let (mut rig, sealed) = file_on_three(4);
    let fenced = SealedChunk { version: ChunkVersion(1), crc: 0, length: sealed.length + 1, ..sealed };
    rig.message(conn(4), FromServer::ReplicaChanged(replica(4, fenced, ReplicaState::Fenced)));
    rig.advance(1_000, &[1, 2, 3, 4]);
    assert!(rig.orders(4).contains(&ToServer::Seal { base: ChunkVersion(1), sealed }));
    for _ in 0..rig.config.dead_after_ms / 1_000 + 2 {
        rig.advance(1_000, &[1, 2, 3, 4]);
    }
    assert_eq!(rig.drops(4), [(sealed.chunk, DropReason::Stale)]);
}

#[test]
fn idle_uploads_expire_and_their_chunks_are_freed() {
    let mut rig = Rig::with_servers(3);
    rig.config.upload_expiry_ms = 5_000;
    rig.restart_with(&[1, 2, 3]);
    let (upload, _) = rig.open_chunk("/f", 2);
    for _ in 0..4 {
        rig.advance(3_000, &[1, 2, 3]);
        assert_eq!(rig.call(MasterRequest::KeepUpload { upload }), Ok(MasterReply::Done));
    }
    rig.advance(6_000, &[1, 2, 3]);
    assert_eq!(rig.call(MasterRequest::KeepUpload { upload }), Err(MasterError::UploadGone(upload)));
    assert_eq!(rig.status().chunks, 0);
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

#[test]
fn fsck_finds_missing_chunks_after_the_servers_died() {
    let (mut rig, sealed) = file_on_three(3);
    rig.advance(20_000, &[]);
    let (findings, None) = rig.fsck(None, 100) else { panic!("one page") };
    assert_eq!(findings.len(), 1);
    assert_eq!((findings[0].chunk, findings[0].problem), (sealed.chunk, Problem::Missing));
    assert_eq!(findings[0].path.as_deref(), Some("/f"));
    assert_eq!(rig.status().missing, 1);
}

#[test]
fn fsck_does_not_report_a_readable_chunk_as_missing() {
    let (mut rig, upload, grant) = Rig::with_open_chunk();
    let request = rig.send_request(seal(upload, &grant));
    rig.vote_on_three_servers(&grant, prefix(9));
    assert!(matches!(rig.take_result(request), Some(Ok(MasterReply::Sealed(_)))));
    // The replicas that voted serve the sealed chunk before they have reported the seal.
    let (findings, _) = rig.fsck(None, 100);
    let problems: Vec<_> = findings.iter().map(|f| (f.problem, f.good)).collect();
    assert_eq!(problems, [(Problem::UnderReplicated, 0)]);
}

#[test]
fn bad_replica_report_triggers_verification() {
    let (mut rig, sealed) = file_on_three(3);
    let report =
        MasterRequest::ReportBadReplica { chunk: sealed.chunk, version: sealed.version, server: ServerId(2) };
    assert_eq!(rig.call(report), Ok(MasterReply::Done));
    assert!(matches!(rig.orders(2)[..], [ToServer::Verify { chunk, .. }] if chunk == sealed.chunk));
    assert!(rig.orders(CLIENT).is_empty());
}

#[test]
fn startup_grace_ends_once_all_servers_have_reported() {
    let (mut rig, _) = file_on_three(3);
    rig.restart();
    for n in 1..=3 {
        rig.register(n, n);
        assert!(rig.status().starting);
        rig.block_report(n, 1, &[]);
    }
    assert!(!rig.status().starting);
}

#[test]
fn fsck_pages_cover_every_chunk_once() {
    let mut rig = Rig::with_servers(3);
    let chunks: Vec<ChunkId> = (0..5).map(|n| rig.open_log(&format!("/log{n}"), 2).1.chunk).collect();
    rig.advance(60_000, &[1, 2]);
    for limit in 1..=6 {
        let found = packs::fsck(&mut rig, limit).into_iter().map(|(chunk, ..)| chunk);
        assert_eq!(Vec::from_iter(found), chunks, "{limit} per page");
    }
}
