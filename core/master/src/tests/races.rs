//! Tests of late, duplicated and contradictory messages from chunkservers and clients.

use super::service::file_on_three;
use super::*;

/// Returns the server that is ordered to drop its surplus replica.
fn ordered_to_drop(rig: &mut Rig, servers: &[u64]) -> u64 {
    let mut victim = None;
    for _ in 0..30 {
        rig.advance(1_000, servers);
        victim = servers.iter().find(|n| !rig.drops(**n).is_empty()).or(victim);
    }
    *victim.expect("one of four replicas is dropped")
}

#[test]
fn a_report_from_before_a_drop_does_not_bring_the_replica_back() {
    let (mut rig, sealed) = file_on_three(4);
    let all = [1, 2, 3, 4];
    rig.report_sealed(4, sealed);
    let victim = ordered_to_drop(&mut rig, &all);
    // The server sent this report before the order arrived.
    rig.block_report(victim, 9, &[sealed]);
    let chunk = sealed.chunk;
    let version = sealed.version;
    rig.message(conn(victim), FromServer::DropDone { chunk, version, dropped: true });
    assert_eq!(rig.master.good_replicas(chunk), 3);
    rig.advance(25_000, &all);
    assert!(all.into_iter().all(|n| rig.drops(n).is_empty()), "the others are needed");
}

#[test]
fn replica_is_not_counted_while_its_drop_is_pending() {
    let (mut rig, sealed) = file_on_three(5);
    let all = [1, 2, 3, 4, 5];
    rig.report_sealed(4, sealed);
    let victim = ordered_to_drop(&mut rig, &all);
    // The server's disk is slow, so reports after the order still list the replica.
    for report in 9..12 {
        rig.block_report(victim, report, &[sealed]);
        assert_eq!(rig.master.good_replicas(sealed.chunk), 3);
        rig.advance(10_000, &all);
    }
    assert!(all.into_iter().all(|n| rig.drops(n).is_empty()), "the others are needed");
    // The server declined to drop the replica, so it counts again.
    let chunk = sealed.chunk;
    let version = sealed.version;
    rig.message(conn(victim), FromServer::DropDone { chunk, version, dropped: false });
    rig.block_report(victim, 12, &[sealed]);
    assert_eq!(rig.master.good_replicas(chunk), 4);
}

#[test]
fn replica_reported_gone_without_a_volume_is_not_counted() {
    let (mut rig, sealed) = file_on_three(3);
    let gone = ReplicaReport { volume: VolumeId(0), ..replica(2, sealed, ReplicaState::Gone) };
    rig.message(conn(2), FromServer::ReplicaChanged(gone));
    assert_eq!(rig.master.good_replicas(sealed.chunk), 2);
}

#[test]
fn dead_server_that_reports_once_and_dies_again_is_not_counted() {
    let (mut rig, sealed) = file_on_three(3);
    rig.advance(20_000, &[1, 2]);
    assert_eq!(rig.master.good_replicas(sealed.chunk), 2);
    rig.report_sealed(3, sealed);
    rig.disconnect(3);
    rig.advance(20_000, &[1, 2]);
    assert_eq!(rig.master.good_replicas(sealed.chunk), 2);
}

#[test]
fn dead_server_whose_address_was_reused_is_ignored_until_it_registers() {
    // Another server registers at its address, before or after it is declared dead.
    for replaced_first in [true, false] {
        let (mut rig, sealed) = file_on_three(4);
        let replacement = Server { address: Address::new("cs3"), ..Server::new(5, 5) };
        if replaced_first {
            rig.admit(replacement);
            rig.advance(16_000, &[1, 2, 4, 5]);
        } else {
            rig.advance(16_000, &[1, 2, 4]);
            assert_eq!(rig.closed, []);
            rig.admit(replacement);
        }
        assert_eq!(rig.closed, [conn(3)]);
        rig.block_report(3, 9, &[sealed]);
        assert_eq!(
            rig.master.good_replicas(sealed.chunk),
            2,
            "the server would never be declared dead again"
        );
        rig.report_sealed(3, sealed);
        assert_eq!(rig.master.good_replicas(sealed.chunk), 2);
        rig.register(3, 3);
        rig.report_sealed(3, sealed);
        assert_eq!(rig.master.good_replicas(sealed.chunk), 3);
    }
}

#[test]
fn report_from_before_a_server_restart_does_not_justify_a_drop() {
    let (mut rig, sealed) = file_on_three(4);
    let all = [1, 2, 3, 4];
    rig.report_sealed(4, sealed);
    rig.disconnect(3);
    rig.register(3, 33);
    rig.advance(30_000, &all);
    assert!(
        all.into_iter().all(|n| rig.drops(n).is_empty()),
        "a power cut may have taken the one on server 3"
    );
    assert_eq!(rig.master.good_replicas(sealed.chunk), 4, "nor is another copy made before it has reported");
    rig.block_report(3, 1, &[sealed]);
    rig.advance(30_000, &all);
    assert_eq!(all.into_iter().map(|n| rig.drops(n).len()).sum::<usize>(), 1);
}

#[test]
fn two_replicas_on_one_server_count_as_one_for_drops() {
    let (mut rig, sealed) = file_on_three(4);
    rig.config.repair_streams = 0;
    rig.restart_with(&[1, 2, 4]);
    rig.report_sealed(1, sealed);
    rig.report_sealed(2, sealed);
    let twice = ReplicaReport { volume: VolumeId(11), ..replica(1, sealed, ReplicaState::Sealed) };
    rig.message(conn(1), FromServer::ReplicaChanged(twice));
    rig.report_state(4, sealed, ReplicaState::Damaged);
    rig.advance(6_000, &[1, 2, 4]);
    assert_eq!(rig.drops(4).len(), 0, "only two servers have it");
}

#[test]
fn retried_seal_still_times_out_with_quorum_lost() {
    let (mut rig, upload, grant) = Rig::with_open_chunk();
    rig.disconnect(2);
    rig.disconnect(3);
    let request = 77;
    rig.send_numbered(request, seal(upload, &grant));
    rig.vote(&grant, 1, prefix(9));
    for _ in 0..2 {
        rig.advance(4_500, &[1]);
        rig.send_numbered(request, seal(upload, &grant));
    }
    rig.advance(2_000, &[1]);
    let lost = MasterError::QuorumLost { chunk: grant.chunk, needed: 2, answered: 1 };
    assert_eq!(rig.take_result(request), Some(Err(lost)));
}

#[test]
fn replica_with_an_invalid_vote_is_fenced_again_after_its_restart() {
    let (mut rig, upload, grant) = Rig::with_open_chunk();
    rig.disconnect(3);
    let request = 77;
    rig.send_numbered(request, seal(upload, &grant));
    rig.vote(&grant, 1, prefix(9));
    rig.vote(&grant, 2, Vote::OtherIncarnation);
    rig.orders(2);
    rig.disconnect(2);
    rig.register(2, 22);
    assert!(rig.orders(2).iter().any(|o| matches!(o, ToServer::Fence { .. })));
    rig.vote(&grant, 2, prefix(9));
    assert!(matches!(rig.take_result(request), Some(Ok(MasterReply::Sealed(SealedChunk { length: 9, .. })))));
}

#[test]
fn extreme_heartbeat_values_do_not_panic_the_master() {
    let (mut rig, sealed) = file_on_three(4);
    rig.report_sealed(4, sealed);
    let max = VolumeStatus { total_bytes: u64::MAX, free_bytes: u64::MAX, ..volumes(1)[0] };
    let volume = |n| VolumeStatus { volume: VolumeId(n), ..max };
    for n in 1..=4 {
        let volumes = Vec::from([volume(n * 10), volume(n * 10 + 1)]);
        let heartbeat = FromServer::Heartbeat {
            sequence: u64::MAX,
            acked: u64::MAX,
            volumes,
            load: u32::MAX,
            traffic: None,
            written: None,
            pace: None,
        };
        rig.message(conn(n), heartbeat);
    }
    assert!(rig.call(MasterRequest::ClusterStatus).is_ok());
    let (_, grant) = rig.open_chunk("/g", 2);
    assert_eq!(grant.members.len(), 3);
    rig.advance(14_000, &[]);
    rig.advance(500, &[1, 2, 3, 4]);
}

#[test]
fn grant_retried_after_a_restart_waits_for_its_servers_to_register() {
    let mut rig = Rig::with_servers(3);
    let (upload, grant) = rig.open_chunk("/a", 2);
    let again = || open_chunk_request(upload, 0);
    rig.restart();
    assert!(matches!(rig.call(again()), Err(MasterError::Unavailable(_))));
    rig.register(1, 1);
    rig.register(2, 1);
    assert!(matches!(rig.call(again()), Err(MasterError::Unavailable(_))), "the third may come yet");
    rig.advance(rig.config.startup_grace_ms, &[1, 2]);
    let Ok(MasterReply::Grant(late)) = rig.call(again()) else {
        panic!("the grace period for the third is over")
    };
    assert_eq!(late.members, grant.members);
    let known = |g: &Grant| g.addresses.iter().filter(|a| grant.addresses.contains(a)).count();
    assert_eq!(known(&late), 2);
    rig.register(3, 1);
    let Ok(MasterReply::Grant(whole)) = rig.call(again()) else { panic!("all are there") };
    assert_eq!(whole.addresses, grant.addresses);
}

#[test]
fn open_and_seal_retries_succeed_after_their_outcomes_are_evicted() {
    let (mut rig, upload, grant) = Rig::with_open_chunk();
    let seals = rig.send_request(seal(upload, &grant));
    let open = open_chunk_request(upload, 1);
    let opens = rig.send_request(open.clone());
    let opened = rig.take_result(opens);
    assert!(matches!(opened, Some(Ok(MasterReply::Grant(_)))), "{opened:?}");
    // Enough requests to evict all older outcomes from the deduplication table.
    for n in 0..66 {
        rig.mkdir(&format!("/{n}")).unwrap();
    }
    rig.send_numbered(opens, open);
    assert_eq!(rig.take_result(opens), opened);
    rig.send_numbered(seals, seal(upload, &grant));
    assert_eq!(rig.take_result(seals), None, "it waits for votes");
    rig.vote_on_three_servers(&grant, prefix(9));
    assert!(matches!(rig.take_result(seals), Some(Ok(MasterReply::Sealed(SealedChunk { length: 9, .. })))));
}

#[test]
fn retry_of_a_rejected_request_is_rejected_again() {
    let mut rig = Rig::new();
    rig.settle();
    let delete = MasterRequest::Delete { path: "/d".into(), recursive: true };
    let refused = rig.send_request(delete.clone());
    let first = rig.take_result(refused).expect("an immediate response");
    assert!(matches!(first, Err(MasterError::NotFound(_))), "{first:?}");
    rig.mkdir("/d").unwrap();
    rig.send_numbered(refused, delete.clone());
    assert_eq!(rig.take_result(refused), Some(first));
    assert!(rig.exists("/d"), "its client was told that nothing was removed");
    // After 64 more rejections the outcome is forgotten, but the request is still not executed.
    for n in 0..65 {
        assert!(rig.call(MasterRequest::Delete { path: format!("/no{n}"), recursive: false }).is_err());
    }
    rig.send_numbered(refused, delete);
    assert!(matches!(rig.take_result(refused), Some(Err(MasterError::Unavailable(_)))));
    assert!(rig.exists("/d"));
}

/// Parks two attempts of one request behind the seals of different tails. The first attempt has the earlier
/// deadline. Returns the id of the request, and the tails in the order of the attempts.
fn park_two_attempts(rig: &mut Rig) -> (u64, [Grant; 2]) {
    let file = rig.create("/a", options_with_quorum(2));
    let (_, first) = rig.open_log("/b", 2);
    let sources = ["/a", "/b"].map(String::from).to_vec();
    let concat = MasterRequest::Concat { sources, to: "/both".into(), replace: false, mode: 0o644 };
    let request = 1_000;
    rig.send(CLIENT + 1, request_key(1, request), root(), concat.clone());
    rig.advance(rig.config.seal_timeout_ms / 2, &[1, 2, 3]);
    let (second, _) = rig.open_tail(file);
    rig.send_numbered(request, concat);
    (request, [first, second])
}

#[test]
fn parked_retry_gets_the_result_of_the_attempt_that_was_executed() {
    let mut rig = Rig::with_servers(3);
    let (request, [first, second]) = park_two_attempts(&mut rig);
    rig.vote_on_three_servers(&first, prefix(5));
    assert_eq!(rig.stat("/both").length, 5);
    rig.vote_on_three_servers(&second, prefix(7));
    assert_eq!(status_in(rig.take_result(request).expect("a response")).length, 5);
}

#[test]
fn parked_retry_is_not_rejected_after_another_attempt_was_executed() {
    let mut rig = Rig::with_servers(3);
    let (request, [first, _]) = park_two_attempts(&mut rig);
    rig.vote_on_three_servers(&first, prefix(5));
    rig.advance(rig.config.seal_timeout_ms + 1_000, &[1, 2, 3]);
    assert_eq!(status_in(rig.take_result(request).expect("a response")).length, 5);
}

#[test]
fn parked_retry_is_not_executed_after_another_attempt_was_rejected() {
    let mut rig = Rig::with_servers(3);
    let (request, tails) = park_two_attempts(&mut rig);
    rig.advance(rig.config.seal_timeout_ms / 2 + 1_000, &[1, 2, 3]);
    assert!(matches!(rig.last_result(CLIENT + 1), Err(MasterError::QuorumLost { .. })));
    tails.iter().for_each(|tail| rig.vote_on_three_servers(tail, prefix(5)));
    assert!(matches!(rig.take_result(request), Some(Err(MasterError::QuorumLost { .. }))));
    assert!(rig.master.catalog().file_at("/both").is_none());
}
