//! Tests of sealing: votes, completion of short replicas, loss of the quorum, and the orders that replicas
//! receive.

use super::*;

fn length_in(answer: Option<RequestResult>) -> u64 {
    match answer {
        Some(Ok(MasterReply::Sealed(sealed))) => sealed.length,
        other => panic!("sealed, not {other:?}"),
    }
}

#[test]
fn quorum_of_votes_seals_the_committed_length_and_all_replicas_are_notified() {
    let (mut rig, upload, grant) = Rig::with_open_chunk();
    let chunk = grant.chunk;
    let version = grant.version;
    let request = rig.send_request(MasterRequest::SealChunk { upload, chunk, version, length: Some(9) });
    for server in 1..=3 {
        let awaits = |order: &ToServer| matches!(order, ToServer::Fence { awaits: 9, .. });
        assert!(rig.orders(server).iter().any(awaits));
    }
    rig.vote(&grant, 1, prefix(9));
    assert_eq!(rig.take_result(request), None);
    rig.vote(&grant, 2, prefix(9));
    assert_eq!(length_in(rig.take_result(request)), 9);
    for server in 1..=3 {
        let orders = rig.orders(server);
        assert!(
            matches!(orders[..], [ToServer::Seal { base: ChunkVersion(1), sealed }] if sealed.version == ChunkVersion(2)),
            "{orders:?}"
        );
    }
    // A retry gets the same response.
    let again = rig.send_request(seal(upload, &grant));
    assert_eq!(length_in(rig.take_result(again)), 9);
    let status = rig.call(MasterRequest::CompleteUpload { upload, length: 9 });
    assert!(matches!(status, Ok(MasterReply::Status(FileStatus { length: 9, .. }))), "{status:?}");
    // The holders can serve before they report.
    match rig.call(MasterRequest::Locate { path: "/f".into(), offset: 0, length: 9 }) {
        Ok(MasterReply::Located(plan)) => {
            let mut servers: Vec<u64> = plan.extents[0].replicas.iter().map(|r| r.server.0).collect();
            servers.sort_unstable();
            assert_eq!(servers, [1, 2]);
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn seal_does_not_wait_for_a_disconnected_replica() {
    let (mut rig, upload, grant) = Rig::with_open_chunk();
    rig.disconnect(3);
    let request = rig.send_request(seal(upload, &grant));
    rig.vote(&grant, 1, prefix(4));
    rig.vote(&grant, 2, prefix(4));
    assert_eq!(length_in(rig.take_result(request)), 4);
}

#[test]
fn short_replica_is_completed_before_the_seal_if_only_one_has_all_data() {
    let (mut rig, upload, grant) = Rig::with_open_chunk();
    rig.disconnect(3);
    let request = rig.send_request(seal(upload, &grant));
    rig.orders(2);
    rig.vote(&grant, 1, prefix(9));
    rig.vote(&grant, 2, prefix(5));
    assert_eq!(rig.take_result(request), None);
    let orders = rig.orders(2);
    assert!(
        orders
            .iter()
            .any(|o| matches!(o, ToServer::Complete { length: 9, sources, .. } if sources.len() == 1)),
        "{orders:?}"
    );
    rig.vote(&grant, 2, prefix(9));
    assert_eq!(length_in(rig.take_result(request)), 9);
}

#[test]
fn seal_fails_with_too_few_votes_and_a_later_retry_succeeds() {
    let (mut rig, upload, grant) = Rig::with_open_chunk();
    rig.disconnect(2);
    rig.disconnect(3);
    let request = rig.send_request(seal(upload, &grant));
    rig.vote(&grant, 1, prefix(9));
    rig.advance(11_000, &[1]);
    let lost = MasterError::QuorumLost { chunk: grant.chunk, needed: 2, answered: 1 };
    assert_eq!(rig.take_result(request), Some(Err(lost)));
    let request = rig.send_request(seal(upload, &grant));
    rig.vote(&grant, 1, prefix(9));
    rig.orders(2);
    rig.register(2, 2);
    assert!(rig.orders(2).iter().any(is_fence), "a replica that reconnects is fenced");
    rig.vote(&grant, 2, prefix(9));
    assert_eq!(length_in(rig.take_result(request)), 9);
}

#[test]
fn votes_of_other_incarnations_and_damaged_ones_do_not_count() {
    let (mut rig, upload, grant) = Rig::with_open_chunk();
    let request = rig.send_request(seal(upload, &grant));
    let incarnation = Incarnation { volume: VolumeId(999), ..grant.members[0].incarnation() };
    rig.vote_as(grant.members[0].server.0, &grant, incarnation, Vote::Absent);
    rig.vote(&grant, grant.members[1].server.0, Vote::Damaged);
    rig.vote(&grant, grant.members[2].server.0, Vote::Absent);
    rig.advance(11_000, &[1, 2, 3]);
    let lost = MasterError::QuorumLost { chunk: grant.chunk, needed: 2, answered: 1 };
    assert_eq!(rig.take_result(request), Some(Err(lost)));
}

#[test]
fn replica_that_forgot_its_absent_vote_is_fenced_again() {
    let (mut rig, upload, grant) = Rig::with_open_chunk();
    rig.disconnect(3);
    let request = rig.send_request(seal(upload, &grant));
    rig.vote(&grant, 1, prefix(9));
    rig.vote(&grant, 2, Vote::Absent);
    assert!(rig.orders(2).iter().any(|o| matches!(o, ToServer::Complete { .. })));
    // The server has registered again meanwhile, and its journal was rewritten without the fence, which bound
    // only the old session.
    rig.vote(&grant, 2, Vote::OtherIncarnation);
    assert!(rig.orders(2).iter().any(is_fence));
    rig.vote(&grant, 2, Vote::Absent);
    assert!(rig.orders(2).iter().any(|o| matches!(o, ToServer::Complete { .. })));
    rig.vote(&grant, 2, prefix(9));
    assert_eq!(length_in(rig.take_result(request)), 9);
}

#[test]
fn absent_votes_seal_an_empty_chunk() {
    let (mut rig, upload, grant) = Rig::with_open_chunk();
    let request = rig.send_request(seal(upload, &grant));
    rig.vote_on_three_servers(&grant, Vote::Absent);
    assert_eq!(length_in(rig.take_result(request)), 0);
}

#[test]
fn a_chunk_of_another_upload_is_not_sealed() {
    let mut rig = Rig::with_servers(3);
    let (_, grant) = rig.open_chunk("/f", 2);
    let (other, _) = rig.open_chunk("/g", 2);
    let request = rig.send_request(seal(other, &grant));
    assert_eq!(rig.take_result(request), Some(Err(MasterError::ChunkNotOpen(grant.chunk))));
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
