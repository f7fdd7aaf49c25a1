//! Tests of draining and removing chunkservers, and of cancelling a drain.

use super::*;

const ALL: [u64; 4] = [1, 2, 3, 4];

fn drain(rig: &mut Rig, n: u64, draining: bool) -> RequestResult {
    rig.call(MasterRequest::Drain { server: ServerId(n), draining })
}

fn server_status(rig: &mut Rig, n: u64) -> ServerStatus {
    let status = rig.status();
    assert_eq!(status.under_replicated, 0, "no chunk is under-replicated");
    status.servers.into_iter().find(|server| server.server == ServerId(n)).expect("the server")
}

fn drops(rig: &mut Rig) -> usize {
    ALL.iter().map(|n| rig.drops(*n).len()).sum()
}

/// Returns a rig in which server 1 is draining and the three others hold all its chunks.
fn with_drained_server() -> (Rig, SealedChunk) {
    let (mut rig, sealed) = file_on_three(4);
    rig.advance(6_000, &ALL);
    drain(&mut rig, 1, true).unwrap();
    for n in ALL {
        rig.block_report(n, 1, (n < 4).then_some(sealed).as_slice());
    }
    rig.advance(1_000, &ALL);
    rig.report_copy(4, sealed);
    assert_eq!(server_status(&mut rig, 1).needed_for, Some(0));
    (rig, sealed)
}

#[test]
fn draining_server_is_released_once_its_chunks_are_copied() {
    let (mut rig, sealed) = file_on_three(4);
    rig.advance(6_000, &ALL);
    assert_eq!(drain(&mut rig, 1, true), Ok(MasterReply::Done));
    assert_eq!((server_status(&mut rig, 1).needed_for, server_status(&mut rig, 2).draining), (None, false));
    for n in ALL {
        assert_eq!(server_status(&mut rig, 1).needed_for, None, "{n} has not sent its block report");
        rig.block_report(n, 1, (n < 4).then_some(sealed).as_slice());
    }
    assert_eq!(server_status(&mut rig, 1).needed_for, Some(1));
    rig.advance(1_000, &ALL);
    assert!(rig.orders(4).iter().any(|order| matches!(order, ToServer::Copy { .. })));
    rig.report_copy(4, sealed);
    assert_eq!(server_status(&mut rig, 1).needed_for, Some(0));
    rig.advance(30_000, &ALL);
    assert_eq!(
        (drops(&mut rig), rig.master.good_replicas(sealed.chunk)),
        (0, 4),
        "its replica counts until the server is removed"
    );
    drain(&mut rig, 1, false).unwrap();
    rig.advance(30_000, &ALL);
    assert_eq!(
        (drops(&mut rig), rig.master.good_replicas(sealed.chunk)),
        (1, 3),
        "one replica is now surplus"
    );
}

#[test]
fn drained_server_is_forgotten_once_dead_unless_a_chunk_needs_it() {
    let mut rig = Rig::with_servers(4);
    for n in ALL {
        rig.block_report(n, 1, &[]);
    }
    for n in [1, 2] {
        drain(&mut rig, n, true).unwrap();
    }
    let (_, grant) = rig.open_chunk("/f", 2);
    let member = grant.members[0].server;
    drain(&mut rig, member.0, true).unwrap();
    rig.advance(20_000, &[2]);
    let status = rig.status();
    let listed: Vec<(ServerId, bool)> = status.servers.iter().map(|s| (s.server, s.live)).collect();
    assert_eq!(
        listed,
        [(ServerId(2), true), (ServerId(3), false), (ServerId(4), false)],
        "a chunk may need them"
    );
}

#[test]
fn drained_server_is_not_forgotten_if_it_dies_with_other_holders() {
    let (mut rig, _) = with_drained_server();
    rig.advance(20_000, &[4]);
    let status = rig.status();
    assert!(
        status.servers.iter().any(|server| server.server == ServerId(1)),
        "it holds one of the two remaining replicas"
    );
}

#[test]
fn dead_drained_server_stays_listed_until_a_restarting_holder_has_reported() {
    let is_listed = |rig: &mut Rig| rig.status().servers.iter().any(|server| server.server == ServerId(1));
    let (mut rig, sealed) = with_drained_server();
    let dead_after_ms = rig.config.dead_after_ms;
    rig.advance(dead_after_ms / 2, &[2, 3, 4]);
    rig.disconnect(2);
    rig.advance(dead_after_ms * 3 / 4, &[3, 4]);
    assert!(is_listed(&mut rig), "server 2 is disconnected");
    rig.register(2, 2);
    rig.advance(3_000, &[2, 3, 4]);
    assert!(is_listed(&mut rig), "server 2 may have lost its replica");
    rig.block_report(2, 1, &[sealed]);
    rig.advance(3_000, &[2, 3, 4]);
    assert!(!is_listed(&mut rig));
}

#[test]
fn draining_server_is_not_released_while_a_chunk_is_missing() {
    let (mut rig, sealed) = file_on_three(3);
    rig.advance(6_000, &[1, 2, 3]);
    drain(&mut rig, 1, true).unwrap();
    rig.advance(20_000, &[1]);
    // The server returns without the volume that holds the only replica.
    let volumes = Vec::from([VolumeStatus { volume: VolumeId(99), ..volumes(1)[0] }]);
    rig.admit(Server { volumes, ..Server::new(1, 1) });
    rig.block_report(1, 1, &[]);
    assert_eq!(rig.master.good_replicas(sealed.chunk), 0);
    let status = rig.status();
    assert_eq!((status.missing, status.servers[0].needed_for), (1, Some(1)));
}

#[test]
fn drain_progress_is_unknown_while_the_server_is_disconnected() {
    let (mut rig, _) = with_drained_server();
    rig.disconnect(1);
    assert_eq!(server_status(&mut rig, 1).needed_for, None);
}

#[test]
fn drain_survives_a_master_restart() {
    let (mut rig, sealed) = file_on_three(4);
    drain(&mut rig, 1, true).unwrap();
    rig.restart();
    for n in ALL {
        rig.register(n, n);
        rig.block_report(n, 1, (n < 4).then_some(sealed).as_slice());
    }
    assert_eq!(server_status(&mut rig, 1).needed_for, None, "other servers may still register");
    rig.advance(3_000, &ALL);
    assert_eq!(server_status(&mut rig, 1).needed_for, Some(1));
}

#[test]
fn draining_server_gets_no_new_chunks() {
    let mut rig = Rig::with_servers(4);
    drain(&mut rig, 1, true).unwrap();
    let (upload, grant) = rig.open_chunk("/f", 2);
    assert!(grant.members.iter().all(|member| member.server != ServerId(1)));
    // A chunk is placed while the drain command is still being written to the log.
    let draining_server = grant.members[0].server;
    rig.disk_held = true;
    let drained = rig.send_request(MasterRequest::Drain { server: draining_server, draining: true });
    let opened = rig.send_request(open_chunk_request(upload, 1));
    rig.release_disk();
    assert_eq!(rig.take_result(drained), Some(Ok(MasterReply::Done)));
    let refused = rig.take_result(opened);
    assert!(matches!(refused, Some(Err(MasterError::Busy(_)))), "a retry is safe: {refused:?}");
}

#[test]
fn drain_requires_root_and_a_known_server() {
    let mut rig = Rig::with_servers(1);
    assert!(matches!(drain(&mut rig, 9, true), Err(MasterError::InvalidArgument(_))));
    rig.requests += 1;
    let body = MasterRequest::Drain { server: ServerId(1), draining: true };
    rig.send(CLIENT, request_key(1, rig.requests), identity_of("u"), body);
    let refused = rig.take_result(rig.requests);
    assert!(matches!(refused, Some(Err(MasterError::PermissionDenied { .. }))), "{refused:?}");
}

#[test]
fn new_leader_keeps_an_absent_draining_server_that_an_open_tail_needs() {
    let (mut rig, ..) = Rig::with_log(3);
    for n in [1, 2] {
        drain(&mut rig, n, true).unwrap();
    }
    rig.restart();
    rig.register(3, 3);
    rig.block_report(3, 1, &[]);
    rig.advance(60_000, &[3]);
    assert_eq!(rig.status().servers.len(), 3);
}
