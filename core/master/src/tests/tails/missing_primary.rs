//! The length of a tail whose primary is missing.

use super::*;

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
    assert!(
        matches!(usage, Some(Ok(MasterReply::Usage(total))) if total.bytes == 9 && total.incomplete),
        "{usage:?}"
    );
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
