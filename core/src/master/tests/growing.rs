//! Files that grow: whom the master asks how long they are, and what it does about tails whose servers are lost.

use alloc::vec::Vec;

use super::rig::{Rig, conn, heartbeat, prefix, volumes};
use crate::error::MasterError;
use crate::id::*;
use crate::message::*;

/// A file and its open tail.
pub(super) fn open_tail(rig: &mut Rig, path: &str, quorum: u8) -> (FileId, Grant) {
    let options = StorageOptions { replication: 3, quorum, ..StorageOptions::default() };
    let create = MasterRequest::CreateFile { path: path.into(), mode: 0o644, options };
    let Ok(MasterReply::Status(status)) = rig.call(create) else { panic!("a file") };
    match rig.call(MasterRequest::OpenTail {
        file: status.id,
        term: ExclusiveWriter::NONE,
        avoid: Vec::new(),
    }) {
        Ok(MasterReply::Tail { grant, .. }) => (status.id, grant),
        other => panic!("a tail, not {other:?}"),
    }
}

fn stat(rig: &mut Rig, path: &str) -> u64 {
    rig.ask(MasterRequest::Stat { path: path.into() })
}

/// Answers the question that the primary was asked last.
fn measure(rig: &mut Rig, grant: &Grant, committed: u64) {
    let primary = grant.members[0].server.0;
    let orders = rig.orders(primary);
    let question = orders.iter().rev().find_map(|order| match order {
        ToServer::Measure { question, .. } => Some(*question),
        _ => None,
    });
    let question = question.expect("a question for the length");
    let (chunk, version) = (grant.chunk, grant.version);
    let told = FromServer::Measured { chunk, version, question, committed: Some(committed), idle_ms: 0 };
    rig.message(conn(primary), told);
}

/// Seals the tail at so many bytes that all members have.
fn seal(rig: &mut Rig, file: FileId, grant: &Grant, length: u64) {
    let (chunk, version) = (grant.chunk, grant.version);
    let request = rig.ask(MasterRequest::SealTail { file, chunk, version, writer: WriterId(1) });
    for member in &grant.members {
        rig.vote(grant, member.server.0, prefix(length));
    }
    assert!(matches!(rig.answer(request), Some(Ok(MasterReply::TailEnd { .. }))));
}

#[test]
fn the_length_is_what_the_primary_has_committed_when_it_is_asked() {
    let mut rig = Rig::with_servers(3);
    let (_, grant) = open_tail(&mut rig, "/log", 2);
    for committed in [7, 11] {
        let request = stat(&mut rig, "/log");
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
    assert_eq!(open_tail(&mut rig, "/log", 1).1.quorum, 2);
    let mut alone = Rig::with_servers(1);
    assert_eq!(open_tail(&mut alone, "/log", 1).1.quorum, 1);
}

#[test]
fn another_server_stands_in_when_only_one_holder_is_left() {
    let mut rig = Rig::with_servers(2);
    let (_, grant) = open_tail(&mut rig, "/log", 2);
    let (kept, lost) = (grant.members[0].server.0, grant.members[1].server.0);
    rig.register(3, 3);
    rig.lose(lost);
    let is_fence = |order: &ToServer| matches!(order, ToServer::Fence { .. });
    let mut waited = 0;
    while !rig.orders(kept).iter().any(is_fence) {
        rig.pass(1_000, &[kept, 3]);
        waited += 1;
        assert!(waited < 100, "nobody writes, and still the loss is noticed");
    }
    rig.vote(&grant, kept, prefix(9));
    rig.pass(1_000, &[kept, 3]);
    assert!(!rig.orders(3).iter().any(is_fence), "the other may come back");
    rig.pass(60_000, &[kept, 3]);
    let fence = rig.orders(3).into_iter().find_map(|order| match order {
        ToServer::Fence { chunk, version, incarnation, .. } => Some((chunk, version, incarnation)),
        _ => None,
    });
    let (chunk, version, incarnation) = fence.expect("a server that stands in");
    let mut vote = |vote| {
        let vote = FromServer::Vote { chunk, version, incarnation, vote, marks: Vec::new() };
        rig.message(conn(3), vote);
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
fn another_one_stands_in_for_a_stand_in_that_is_lost() {
    let mut rig = Rig::with_servers(2);
    let (_, grant) = open_tail(&mut rig, "/log", 2);
    let (kept, lost) = (grant.members[0].server.0, grant.members[1].server.0);
    rig.lose(lost);
    for stand_in in 3..6 {
        rig.register(stand_in, stand_in);
        let mut asked = None;
        for _ in 0..100 {
            rig.pass(1_000, &[kept, stand_in]);
            rig.vote(&grant, kept, prefix(9));
            asked = asked.or(rig.orders(stand_in).into_iter().find_map(|order| match order {
                ToServer::Fence { chunk, version, incarnation, .. } => Some((chunk, version, incarnation)),
                _ => None,
            }));
        }
        let (chunk, version, incarnation) = asked.expect("a server that stands in");
        let vote = FromServer::Vote { chunk, version, incarnation, vote: Vote::Absent, marks: Vec::new() };
        rig.message(conn(stand_in), vote);
        assert!(
            rig.orders(stand_in).iter().any(|order| matches!(order, ToServer::Complete { length: 9, .. }))
        );
        rig.lose(stand_in);
    }
}

/// A master that starts anew does not know on which volume of a server its predecessor's stand-in has the bytes.
#[test]
fn a_stand_in_is_asked_for_each_of_its_volumes() {
    let mut rig = Rig::with_servers(2);
    let (_, grant) = open_tail(&mut rig, "/log", 2);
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
fn an_unknown_length_is_no_length_but_lists_and_sealed_bytes_go_on() {
    let mut rig = Rig::with_servers(3);
    let (file, first) = open_tail(&mut rig, "/log", 2);
    seal(&mut rig, file, &first, 9);
    let next = rig.call(MasterRequest::OpenTail { file, term: ExclusiveWriter::NONE, avoid: Vec::new() });
    let Ok(MasterReply::Tail { grant, .. }) = next else { panic!("a tail, not {next:?}") };
    for member in &grant.members {
        rig.lose(member.server.0);
    }
    let length = stat(&mut rig, "/log");
    let list = rig.ask(MasterRequest::List { path: "/".into(), after: None, limit: 10 });
    let locate = rig.ask(MasterRequest::Locate { path: "/log".into(), offset: 0, length: 100 });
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
    let located = rig.answer(locate);
    assert!(
        matches!(&located, Some(Ok(MasterReply::Located(plan))) if plan.extents.len() == 1 && plan.length == 9 + grant.capacity),
        "{located:?}"
    );
}

/// The master is another one, or starts again, and all chunkservers but the tail's primary have come.
fn without_primary(grant: &Grant, rig: &mut Rig) -> Vec<u64> {
    rig.restart();
    let others: Vec<u64> = grant.members[1..].iter().map(|member| member.server.0).collect();
    others.iter().for_each(|server| rig.register(*server, *server));
    others
}

#[test]
fn a_length_is_asked_for_as_soon_as_the_primary_has_come() {
    let mut rig = Rig::with_servers(3);
    let (_, grant) = open_tail(&mut rig, "/log", 2);
    without_primary(&grant, &mut rig);
    let request = stat(&mut rig, "/log");
    assert_eq!(rig.answer(request), None);
    let primary = grant.members[0].server.0;
    rig.register(primary, primary);
    measure(&mut rig, &grant, 7);
    let answer = rig.answer(request);
    assert!(matches!(&answer, Some(Ok(MasterReply::Status(s))) if s.length == 7), "{answer:?}");
}

#[test]
fn a_log_whose_primary_went_with_the_last_master_is_sealed_for_whoever_wants_its_length() {
    let mut rig = Rig::with_servers(3);
    let (_, grant) = open_tail(&mut rig, "/log", 2);
    let others = without_primary(&grant, &mut rig);
    let request = stat(&mut rig, "/log");
    rig.pass(2_000, &others);
    for server in others {
        rig.vote(&grant, server, prefix(9));
    }
    rig.pass(1_000, &[]);
    let answer = rig.answer(request);
    assert!(matches!(&answer, Some(Ok(MasterReply::Status(s))) if s.length == 9), "{answer:?}");
}
