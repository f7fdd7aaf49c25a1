//! Tests of files with an open tail: how the master finds their length, and how it seals tails whose servers
//! are lost.

use super::*;

/// Responds to the latest length request that was sent to the primary.
pub(super) fn measure(rig: &mut Rig, grant: &Grant, committed: u64) {
    let primary = grant.members[0].server.0;
    let orders = rig.orders(primary);
    let question = orders.iter().rev().find_map(|order| match order {
        ToServer::Measure { question, .. } => Some(*question),
        _ => None,
    });
    let question = question.expect("a length request");
    let (chunk, version) = (grant.chunk, grant.version);
    let told = FromServer::Measured { chunk, version, question, committed: Some(committed), idle_ms: 0 };
    rig.message(conn(primary), told);
}

/// Returns the first fence order that a server received since its orders were last read.
fn fenced(rig: &mut Rig, server: u64) -> Option<(ChunkId, ChunkVersion, Incarnation)> {
    rig.orders(server).into_iter().find_map(|order| match order {
        ToServer::Fence { chunk, version, incarnation, .. } => Some((chunk, version, incarnation)),
        _ => None,
    })
}

#[test]
fn the_length_is_what_the_primary_has_committed_when_it_is_asked() {
    let (mut rig, _, grant) = Rig::with_log(3);
    for committed in [7, 11] {
        let request = rig.ask(stat("/log"));
        assert_eq!(rig.answer(request), None, "only the primary knows");
        measure(&mut rig, &grant, committed);
        let answer = rig.answer(request);
        assert!(
            matches!(&answer, Some(Ok(MasterReply::Status(s))) if s.length == committed && s.growing),
            "{answer:?}"
        );
    }
}

#[test]
fn a_log_needs_two_holders_even_if_one_is_enough_for_its_file() {
    let mut rig = Rig::with_servers(3);
    assert_eq!(rig.open_log("/log", 1).1.quorum, 2);
    let mut alone = Rig::with_servers(1);
    assert_eq!(alone.open_log("/log", 1).1.quorum, 1);
}

#[test]
fn substitute_server_completes_a_seal_when_one_holder_is_left() {
    let (mut rig, _, grant) = Rig::with_log(2);
    let (kept, lost) = (grant.members[0].server.0, grant.members[1].server.0);
    rig.register(3, 3);
    rig.lose(lost);
    let mut waited = 0;
    while !rig.orders(kept).iter().any(is_fence) {
        rig.pass(1_000, &[kept, 3]);
        waited += 1;
        assert!(waited < 100, "the loss is detected even without a writer");
    }
    rig.vote(&grant, kept, prefix(9));
    rig.pass(1_000, &[kept, 3]);
    assert!(!rig.orders(3).iter().any(is_fence), "the other may come back");
    rig.pass(60_000, &[kept, 3]);
    let (chunk, version, incarnation) = fenced(&mut rig, 3).expect("a substitute server");
    let mut vote = |vote| {
        rig.message(conn(3), FromServer::Vote { chunk, version, incarnation, vote, marks: Vec::new() });
        rig.orders(3)
    };
    let told = vote(Vote::Absent);
    assert!(matches!(told[..], [ToServer::Complete { length: 9, .. }]), "{told:?}");
    let told = vote(prefix(9));
    assert!(
        told.iter().any(|o| matches!(o, ToServer::Seal { sealed, .. } if sealed.length == 9)),
        "{told:?}"
    );
}

#[test]
fn lost_substitute_server_is_replaced() {
    let (mut rig, _, grant) = Rig::with_log(2);
    let (kept, lost) = (grant.members[0].server.0, grant.members[1].server.0);
    rig.lose(lost);
    for stand_in in 3..6 {
        rig.register(stand_in, stand_in);
        let mut asked = None;
        for _ in 0..100 {
            rig.pass(1_000, &[kept, stand_in]);
            rig.vote(&grant, kept, prefix(9));
            asked = asked.or(fenced(&mut rig, stand_in));
        }
        let (chunk, version, incarnation) = asked.expect("a substitute server");
        let vote = FromServer::Vote { chunk, version, incarnation, vote: Vote::Absent, marks: Vec::new() };
        rig.message(conn(stand_in), vote);
        assert!(
            rig.orders(stand_in).iter().any(|order| matches!(order, ToServer::Complete { length: 9, .. }))
        );
        rig.lose(stand_in);
    }
}

/// A restarted master does not know on which volume its predecessor's substitute server stored the bytes.
#[test]
fn substitute_server_is_fenced_on_each_of_its_volumes() {
    let (mut rig, _, grant) = Rig::with_log(2);
    let (kept, lost) = (grant.members[0].server.0, grant.members[1].server.0);
    rig.register(3, 3);
    let two = [31, 32].map(|n| VolumeStatus { volume: VolumeId(n), ..volumes(3)[0] }).to_vec();
    rig.lose(lost);
    let mut asked = std::collections::BTreeSet::new();
    for sequence in 1..=100 {
        let volumes = two.clone();
        rig.message(conn(3), heartbeat(sequence, 0, volumes));
        rig.pass(1_000, &[kept]);
        rig.vote(&grant, kept, prefix(9));
        for order in rig.orders(3) {
            let ToServer::Fence { chunk, version, incarnation, .. } = order else { continue };
            asked.insert(incarnation.volume.0);
            let vote = Vote::OtherIncarnation;
            rig.message(conn(3), FromServer::Vote { chunk, version, incarnation, vote, marks: Vec::new() });
        }
    }
    assert_eq!(asked, [31, 32].into());
}

#[test]
fn unknown_tail_length_fails_stat_but_not_listings_or_sealed_reads() {
    let (mut rig, file, first) = Rig::with_log(3);
    let request = rig.ask(seal_tail(file, &first));
    first.members.iter().for_each(|member| rig.vote(&first, member.server.0, prefix(9)));
    assert!(matches!(rig.answer(request), Some(Ok(MasterReply::TailEnd { .. }))));
    let (grant, _) = rig.open_tail(file);
    for member in &grant.members {
        rig.lose(member.server.0);
    }
    let length = rig.ask(stat("/log"));
    let list = rig.ask(MasterRequest::List { path: "/".into(), after: None, limit: 10 });
    let locate = rig.ask(MasterRequest::Locate { path: "/log".into(), offset: 0, length: 100 });
    let usage = rig.ask(MasterRequest::Usage { path: "/".into() });
    let beyond = rig.ask(MasterRequest::LocateFile { file, offset: 9, length: 100 });
    let below = rig.call(MasterRequest::LocateFile { file, offset: 0, length: 100 });
    assert!(matches!(&below, Ok(MasterReply::Located(plan)) if plan.extents.len() == 1), "{below:?}");
    rig.pass(60_000, &[]);
    for request in [length, beyond] {
        let answer = rig.answer(request);
        assert!(matches!(answer, Some(Err(MasterError::QuorumLost { .. }))), "{answer:?}");
    }
    let listed = rig.answer(list);
    assert!(matches!(&listed, Some(Ok(MasterReply::Entries { entries, .. })) if entries[0].length == 9));
    let usage = rig.answer(usage);
    assert!(matches!(usage, Some(Ok(MasterReply::Usage(it))) if it.bytes == 9 && it.incomplete), "{usage:?}");
    let located = rig.answer(locate);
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
    let request = rig.ask(stat("/log"));
    assert_eq!(rig.answer(request), None);
    let primary = grant.members[0].server.0;
    rig.register(primary, primary);
    measure(&mut rig, &grant, 7);
    let answer = rig.answer(request);
    assert!(matches!(&answer, Some(Ok(MasterReply::Status(s))) if s.length == 7), "{answer:?}");
}

#[test]
fn stat_seals_a_tail_whose_primary_is_missing_after_a_restart() {
    let (mut rig, _, grant) = Rig::with_log(3);
    let others = without_primary(&grant, &mut rig);
    let request = rig.ask(stat("/log"));
    rig.pass(2_000, &others);
    for server in others {
        rig.vote(&grant, server, prefix(9));
    }
    rig.pass(1_000, &[]);
    let answer = rig.answer(request);
    assert!(matches!(&answer, Some(Ok(MasterReply::Status(s))) if s.length == 9), "{answer:?}");
}
