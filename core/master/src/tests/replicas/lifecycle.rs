//! The life of a replica: repair after a loss, and deletion once it is surplus, damaged or orphaned.

use super::*;
use crate::Master;
use crate::deletion::{self, would_vacate_rack};
use cairn_core_catalog::command::ReplicaDrop;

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
        if is_failure_reported {
            rig.message(conn(first), FromServer::CopyDone { target: sealed, error })
        } else {
            rig.disconnect(first)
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
fn bad_replica_report_triggers_verification() {
    let (mut rig, sealed) = file_on_three(3);
    let report =
        MasterRequest::ReportBadReplica { chunk: sealed.chunk, version: sealed.version, server: ServerId(2) };
    assert_eq!(rig.call(report), Ok(MasterReply::Done));
    assert!(matches!(rig.orders(2)[..], [ToServer::Verify { chunk, .. }] if chunk == sealed.chunk));
    assert!(rig.orders(CLIENT).is_empty());
}
