//! A quota never rejects a change that a mount has acknowledged.

use super::*;
use cairn_core_types::error::Reason;
use cairn_core_types::message::{ALLOWANCE_BYTES, ALLOWANCE_INODES, QuotaLimits};

/// Returns a mount with a delegation on `/above/top`, under limits on `/above`.
fn limited(limits: QuotaLimits) -> (Host, FileId) {
    let (mut host, above) = Host::without_delegations("ann");
    host.rig.call(MasterRequest::SetQuota { path: "/above".into(), limits, merge: false }).unwrap();
    let top = expect_status(host.complete(make_node(above, "top/", 0o755))).node;
    assert!(host.holder().is_some());
    (host, top)
}

/// Sends the queue. All renewals are lost, so only the replies to the steps can carry a recall.
fn send_without_renewals(host: &mut Host) {
    host.loses_renewals = true;
    host.deliver();
}

/// Makes calls until the delegation has ended. Returns how many succeeded.
fn fill(host: &mut Host, mut next: impl FnMut(u64) -> HostRequest) -> u64 {
    for done in 0..3 * ALLOWANCE_INODES {
        let call = host.call(next(done));
        if !host.results.contains_key(&call) {
            send_without_renewals(host);
        }
        match host.results.remove(&call).expect("the call completes") {
            Ok(_) => {}
            Err(error) if error.reason() == Some(Reason::QuotaExceeded) => return done,
            Err(error) => panic!("{error}"),
        }
        if host.holder().is_none() {
            return done + 1;
        }
    }
    panic!("the quota has no effect")
}

#[test]
fn inode_quota_recalls_the_delegation_and_keeps_every_acknowledged_file() {
    let inodes = Some(ALLOWANCE_INODES + 1_500);
    let (mut host, top) = limited(QuotaLimits { inodes, ..QuotaLimits::default() });
    let created = fill(&mut host, |number| make_node(top, &format!("{number}"), 0o644).into());
    // The master recalls the delegation as soon as less than one allowance is free, long before the limit.
    assert!((1_499..ALLOWANCE_INODES).contains(&created), "{created}");
    assert_eq!((host.delegated.unsent(), host.holder()), ((0, 0), None));
    assert_eq!(host.rig.stat("/above/top").length, created);
}

#[test]
fn byte_quota_recalls_the_delegation_and_keeps_every_acknowledged_write() {
    let bytes = Some(ALLOWANCE_BYTES + 100);
    let (mut host, top) = limited(QuotaLimits { bytes, ..QuotaLimits::default() });
    let file = expect_status(host.call_from_memory(make_node(top, "file", 0o644))).node;
    assert!(matches!(host.call_from_memory(edit(file, [write(0, 101)])), Some(Ok(_))));
    let sync = host.call(DelegationCall::Settle(None));
    send_without_renewals(&mut host);
    assert_eq!(host.results.remove(&sync), Some(Ok(ClientResponse::Done)));
    assert_eq!((host.holder(), host.rig.stat("/above/top/file").length), (None, 101));
}

#[test]
fn mount_returns_its_delegations_to_work_under_another_quota() {
    let limits = QuotaLimits { inodes: Some(100 * ALLOWANCE_INODES), ..QuotaLimits::default() };
    let (mut host, above) = Host::without_delegations("ann");
    let teams = ["a", "b"].map(|name| {
        let team = status_in(host.call_master(make_node(above, &format!("{name}/"), 0o755))).node;
        let path = format!("/above/{name}");
        host.rig.call(MasterRequest::SetQuota { path, limits, merge: false }).unwrap();
        team
    });
    for (round, team) in teams.into_iter().cycle().take(6).enumerate() {
        let top = expect_status(host.complete(make_node(team, &format!("{round}/"), 0o755))).node;
        let from_memory = (0..30).filter(|name| {
            host.rig.advance(1, SERVERS);
            host.completes_from_memory(make_node(top, &format!("{name}"), 0o644))
        });
        let from_memory = from_memory.count();
        assert!(from_memory >= 25, "round {round}: {from_memory}");
    }
}
