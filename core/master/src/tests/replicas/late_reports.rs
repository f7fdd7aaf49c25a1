//! Late, duplicated and contradictory reports of replicas.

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
    rig.config.repair_streams_per_server = 0;
    rig.restart_with(&[1, 2, 4]);
    rig.report_sealed(1, sealed);
    rig.report_sealed(2, sealed);
    let twice = ReplicaReport { volume: VolumeId(11), ..replica(1, sealed, ReplicaState::Sealed) };
    rig.message(conn(1), FromServer::ReplicaChanged(twice));
    rig.report_state(4, sealed, ReplicaState::Damaged);
    rig.advance(6_000, &[1, 2, 4]);
    assert_eq!(rig.drops(4).len(), 0, "only two servers have it");
}
