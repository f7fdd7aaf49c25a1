//! Registration of chunkservers: sessions, foreign clusters, and restarted processes.

use super::*;

#[test]
fn status_shows_a_disconnected_server_immediately() {
    let mut rig = Rig::new();
    rig.register(1, 1);
    rig.register(2, 2);
    assert!(rig.status().servers.iter().all(|server| server.live && server.connected));
    rig.disconnect(2);
    let reported = rig.status();
    let flags: Vec<(bool, bool)> = reported.servers.iter().map(|s| (s.live, s.connected)).collect();
    assert_eq!(flags, [(true, true), (true, false)]);
    assert_eq!(reported.dead_after_ms, rig.config.dead_after_ms);
    rig.register(2, 2);
    assert!(rig.status().servers.iter().all(|server| server.connected));
}

#[test]
fn status_shows_the_latest_reported_traffic() {
    let mut rig = Rig::with_servers(1);
    let reported = |rig: &mut Rig| rig.status().servers[0].traffic;
    assert_eq!(reported(&mut rig), None);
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
                scrubs: Vec::new(),
            },
        );
        assert_eq!(reported(&mut rig), traffic);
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
            scrubs: Vec::new(),
        };
        rig.message(conn(n), heartbeat);
    }
    assert!(rig.call(MasterRequest::ClusterStatus).is_ok());
    let (_, grant) = rig.open_chunk("/g", 2);
    assert_eq!(grant.members.len(), 3);
    rig.advance(14_000, &[]);
    rig.advance(500, &[1, 2, 3, 4]);
}
