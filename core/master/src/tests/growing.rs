//! Tests of files with an open tail: how the master finds their length, and how it seals tails whose servers
//! are lost.

use super::*;

/// Responds to the latest length request that was sent to the primary.
pub(super) fn report_length(rig: &mut Rig, grant: &Grant, committed: u64) {
    let primary = grant.members[0].server.0;
    let orders = rig.orders(primary);
    let question = orders.iter().rev().find_map(|order| match order {
        ToServer::Measure { question, .. } => Some(*question),
        _ => None,
    });
    let question = question.expect("a length request");
    let chunk = grant.chunk;
    let version = grant.version;
    let report = FromServer::Measured { chunk, version, question, committed: Some(committed), idle_ms: 0 };
    rig.message(conn(primary), report);
}

/// Returns the first fence order that a server received since its orders were last read.
fn fenced(rig: &mut Rig, server: u64) -> Option<(ChunkId, ChunkVersion, Incarnation)> {
    rig.orders(server).into_iter().find_map(|order| match order {
        ToServer::Fence { chunk, version, incarnation, .. } => Some((chunk, version, incarnation)),
        _ => None,
    })
}

#[test]
fn a_log_needs_two_holders_even_if_one_is_enough_for_its_file() {
    let mut rig = Rig::with_servers(3);
    assert_eq!(rig.open_log("/log", 1).1.quorum, 2);
    let mut alone = Rig::with_servers(1);
    assert_eq!(alone.open_log("/log", 1).1.quorum, 1);
}

#[test]
fn lost_stand_in_is_replaced() {
    let (mut rig, _, grant) = Rig::with_log(2);
    let survivor = grant.members[0].server.0;
    let lost = grant.members[1].server.0;
    rig.disconnect(lost);
    for stand_in in 3..6 {
        rig.register(stand_in, stand_in);
        let mut fence = None;
        for _ in 0..100 {
            rig.advance(1_000, &[survivor, stand_in]);
            rig.vote(&grant, survivor, prefix(9));
            fence = fence.or(fenced(&mut rig, stand_in));
        }
        let (chunk, version, incarnation) = fence.expect("a stand-in");
        let vote = FromServer::Vote { chunk, version, incarnation, vote: Vote::Absent, marks: Vec::new() };
        rig.message(conn(stand_in), vote);
        assert!(
            rig.orders(stand_in).iter().any(|order| matches!(order, ToServer::Complete { length: 9, .. }))
        );
        rig.disconnect(stand_in);
    }
}

/// A restarted master does not know on which volume its predecessor's stand-in stored the bytes.
#[test]
fn stand_in_is_fenced_on_each_of_its_volumes() {
    let (mut rig, _, grant) = Rig::with_log(2);
    let survivor = grant.members[0].server.0;
    let lost = grant.members[1].server.0;
    rig.register(3, 3);
    let two = [31, 32].map(|n| VolumeStatus { volume: VolumeId(n), ..volumes(3)[0] }).to_vec();
    rig.disconnect(lost);
    let mut fenced_volumes = std::collections::BTreeSet::new();
    for sequence in 1..=100 {
        let volumes = two.clone();
        rig.message(conn(3), heartbeat(sequence, 0, volumes));
        rig.advance(1_000, &[survivor]);
        rig.vote(&grant, survivor, prefix(9));
        for order in rig.orders(3) {
            let ToServer::Fence { chunk, version, incarnation, .. } = order else { continue };
            fenced_volumes.insert(incarnation.volume.0);
            let vote = Vote::OtherIncarnation;
            rig.message(conn(3), FromServer::Vote { chunk, version, incarnation, vote, marks: Vec::new() });
        }
    }
    assert_eq!(fenced_volumes, [31, 32].into());
}

#[test]
fn unknown_tail_length_fails_stat_but_not_listings_or_sealed_reads() {
    let (mut rig, file, first) = Rig::with_log(3);
    let request = rig.send_request(seal_tail(file, &first));
    first.members.iter().for_each(|member| rig.vote(&first, member.server.0, prefix(9)));
    assert!(matches!(rig.take_result(request), Some(Ok(MasterReply::TailEnd { .. }))));
    let (grant, _) = rig.open_tail(file);
    for member in &grant.members {
        rig.disconnect(member.server.0);
    }
    let length = rig.send_request(stat("/log"));
    let list = rig.send_request(MasterRequest::List { path: "/".into(), after: None, limit: 10 });
    let locate = rig.send_request(MasterRequest::Locate { path: "/log".into(), offset: 0, length: 100 });
    let usage = rig.send_request(MasterRequest::Usage { path: "/".into() });
    let beyond = rig.send_request(MasterRequest::LocateFile { file, offset: 9, length: 100 });
    let below = rig.call(MasterRequest::LocateFile { file, offset: 0, length: 100 });
    assert!(matches!(&below, Ok(MasterReply::Located(plan)) if plan.extents.len() == 1), "{below:?}");
    rig.advance(60_000, &[]);
    for request in [length, beyond] {
        let answer = rig.take_result(request);
        assert!(matches!(answer, Some(Err(MasterError::QuorumLost { .. }))), "{answer:?}");
    }
    let listed = rig.take_result(list);
    assert!(matches!(&listed, Some(Ok(MasterReply::Entries { entries, .. })) if entries[0].length == 9));
    let usage = rig.take_result(usage);
    assert!(matches!(usage, Some(Ok(MasterReply::Usage(it))) if it.bytes == 9 && it.incomplete), "{usage:?}");
    let located = rig.take_result(locate);
    assert!(
        matches!(&located, Some(Ok(MasterReply::Located(plan))) if plan.extents.len() == 1 && plan.length == 9 + grant.capacity),
        "{located:?}"
    );
    assert!(matches!(&located, Some(Ok(MasterReply::Located(plan))) if plan.is_length_unknown()));
}

/// Restarts the master and registers all of the tail's servers except the primary. Returns those servers.
fn without_primary(grant: &Grant, rig: &mut Rig) -> Vec<u64> {
    let others: Vec<u64> = grant.members[1..].iter().map(|member| member.server.0).collect();
    rig.restart_with(&others);
    others
}

#[test]
fn tail_length_is_requested_as_soon_as_the_primary_registers() {
    let (mut rig, _, grant) = Rig::with_log(3);
    without_primary(&grant, &mut rig);
    let request = rig.send_request(stat("/log"));
    assert_eq!(rig.take_result(request), None);
    let primary = grant.members[0].server.0;
    rig.register(primary, primary);
    report_length(&mut rig, &grant, 7);
    let answer = rig.take_result(request);
    assert!(matches!(&answer, Some(Ok(MasterReply::Status(s))) if s.length == 7), "{answer:?}");
}

#[test]
fn stat_seals_a_tail_whose_primary_is_missing_after_a_restart() {
    let (mut rig, _, grant) = Rig::with_log(3);
    let others = without_primary(&grant, &mut rig);
    let request = rig.send_request(stat("/log"));
    rig.advance(2_000, &others);
    for server in others {
        rig.vote(&grant, server, prefix(9));
    }
    rig.advance(1_000, &[]);
    let answer = rig.take_result(request);
    assert!(matches!(&answer, Some(Ok(MasterReply::Status(s))) if s.length == 9), "{answer:?}");
}
