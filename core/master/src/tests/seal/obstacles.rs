//! What clients are told while they wait for an open chunk.

use super::*;

/// A log on three servers that execute no orders.
fn blocked_log() -> (Fixture, FileId, Grant) {
    let mut f = Fixture::new("aaa", config());
    let (file, grant) = f.rig.open_log("/log", 2);
    f.held.extend([Kind::Fence, Kind::Measure]);
    (f, file, grant)
}

fn fill_disks(f: &mut Fixture) {
    (1..=3).for_each(|server| f.change_volume(server, |disk| disk.condition = Some(VolumeCondition::Full)));
}

#[test]
fn reader_is_told_of_each_obstacle_once_and_then_gets_its_response() {
    let (mut f, _, grant) = blocked_log();
    f.held.clear();
    let [primary, second] = [0, 1].map(|slot| grant.members[slot].server.0);
    [primary, second].into_iter().for_each(|server| f.stop(server));
    let request = f.rig.send_request(stat("/log"));
    f.run(STEP);
    assert_eq!(
        f.rig.explanations,
        [format!("the length of the open chunk-1 is unknown while cs{primary} is unavailable")]
    );
    f.run(DEAD_AFTER);
    let [_, reason] = &f.rig.explanations[..] else { panic!("{:?}", f.rig.explanations) };
    assert!(reason.contains(&format!("replicas on cs{primary}, cs{second} are unavailable")), "{reason}");
    assert_eq!(f.rig.take_result(request), None);
    f.start(second);
    assert_eq!(status_in(f.await_result(request).0).length, 9);
}

#[test]
fn explained_request_keeps_its_deadline() {
    let (mut f, file, grant) = blocked_log();
    let request = f.rig.send_request(seal_tail(file, &grant));
    let (result, waited) = f.await_result(request);
    assert!(matches!(result, Err(MasterError::QuorumLost { .. })), "{result:?}");
    assert_eq!((waited, f.rig.explanations.len()), (SEAL_TIMEOUT, 1));
}

#[test]
fn full_disks_fail_writers_with_a_lack_of_space_and_do_not_block_listings() {
    let (mut f, file, grant) = blocked_log();
    fill_disks(&mut f);
    let lacks_space = |result| matches!(result, Err(MasterError::NotEnoughServers { .. }));
    let seal = f.rig.send_request(seal_tail(file, &grant));
    let length = f.rig.send_request(stat("/log"));
    let list = f.rig.send_request(MasterRequest::List { path: "/".into(), after: None, limit: 10 });
    let (result, waited) = f.await_result(seal);
    assert!(lacks_space(result) && waited <= SEAL_TIMEOUT / 10 + STEP, "{waited}");
    assert!(matches!(f.await_result(list).0, Ok(MasterReply::Entries { .. })));
    assert_eq!(f.rig.take_result(length), None, "a length that is too short would pass for the whole log");
    let reason = f.rig.explanations.last().unwrap();
    assert!(reason.contains("no space on the disks of cs"), "{reason}");
    let edits = [Edit::Cut { file, length: 0 }].into();
    assert!(lacks_space(f.rig.call(MasterRequest::Edit { pack: FileId(0), edits })));
}

#[test]
fn log_without_data_after_a_restore_is_reported_before_any_seal_and_its_readers_learn_why() {
    let (mut f, ..) = blocked_log();
    f.rig = f.rig.run_accept_backup(9);
    f.restart_master();
    let status = f.rig.status();
    assert_eq!((status.missing, status.awaits_finish_restore, f.table_size("seals")), (1, true, 0));
    f.rig.send_request(stat("/log"));
    for order in f.take_next(Kind::Fence) {
        let ToServer::Fence { chunk, version, incarnation, .. } = order.body else { unreachable!() };
        let vote = FromServer::Vote { chunk, version, incarnation, vote: Vote::Absent, marks: Vec::new() };
        f.rig.message(conn(order.server), vote);
    }
    f.run(SEAL_TIMEOUT / 5);
    let reason = f.rig.explanations.last().unwrap();
    assert!(reason.contains("finish-restore"), "{reason}");
}
