//! Times, names, modes and ACLs are the same before and after a delegation is returned.

use alloc::boxed::Box;

use super::*;
use cairn_core_types::access::acl::{Acl, ExtendedAcl};
use cairn_core_types::message::CreationMode;
use cairn_core_types::name;
use cairn_core_types::time::UnixNs;

fn listing(reply: MasterReply) -> Vec<FileStatus> {
    let MasterReply::Entries { entries, .. } = reply else { panic!("entries, not {reply:?}") };
    entries.into_iter().map(|entry| FileStatus { crc: 0, unsummed: false, extents: 0, ..entry }).collect()
}

/// Returns the delegation, and checks that the master has what the mount showed. Returns those entries.
fn assert_master_agrees(host: &mut Host, directory: FileId) -> Vec<FileStatus> {
    let Some(Ok(ClientResponse::Master(shown))) = host.at_once(list(directory)) else {
        panic!("not in memory")
    };
    assert_eq!(host.complete(DelegationCall::End), Some(Ok(ClientResponse::Done)));
    let stored = listing(host.master(list(directory)).unwrap());
    assert_eq!(listing(shown), stored);
    stored
}

fn set_time(file: FileId, modified: UnixNs) -> MasterRequest {
    MasterRequest::SetAttributesNs { file, mode: None, owner: None, group: None, modified }
}

#[test]
fn precise_times_come_from_the_hosts_clock() {
    let (mut host, top) = Host::new("ann");
    let ahead = UnixNs::from(host.rig.master.catalog().latest()).as_nanos() + 700_000_123;
    let (at_zero, started) = (ahead - i128::from(host.rig.now.0), host.rig.now);
    host.delegated.host_clock = Some((UnixNs::from_nanos(at_zero), true));
    let after = |ms: i128| UnixNs::from_nanos(ahead + ms * 1_000_000);
    let [early, future, _, written, sub] = ["early", "future", "old", "written", "sub/"]
        .map(|name| told(host.at_once(make(top, name, 0o700))).node);
    let calls: [Asked; 6] = [
        set_time(early, UnixNs::from_nanos(-1)).into(),
        set_time(future, after(1 << 40)).into(),
        moved(at(top, "old"), at(top, "renamed"), false).into(),
        edit(written, [write(0, 5), FileEdit::StampNs { modified: after(35) }]),
        // Clearing the inherited set-group-ID bit would wait for the master.
        chmod(sub, 0o2755).into(),
        make(sub, "inner", 0o600).into(),
    ];
    for call in calls {
        host.rig.pass(10, SERVERS);
        assert!(matches!(host.at_once(call), Some(Ok(_))));
    }
    assert_eq!(host.rig.now.since(started).as_ms(), 60);
    let times: Vec<_> =
        assert_master_agrees(&mut host, top).iter().map(|it| (it.modified_at(), it.changed_at())).collect();
    let expected = [
        (UnixNs::from_nanos(-1), after(10)),
        (after(1 << 40), after(20)),
        (after(0), after(30)),
        (after(60), after(60)),
        (after(35), after(35)),
    ];
    assert_eq!(times, expected);
}

#[test]
fn names_of_any_bytes_are_served_from_memory() {
    let (mut host, top) = Host::new("ann");
    let (longest, other) = (name::escape(&[0xff; 255]), name::escape(b"line\nbreak"));
    told(host.at_once(make(top, &longest, 0o644)));
    told(host.at_once(make(top, "plain", 0o644)));
    assert!(matches!(host.at_once(moved(at(top, "plain"), at(top, &other), false)), Some(Ok(_))));
    assert_eq!(assert_master_agrees(&mut host, top).len(), 2);
}

#[test]
fn new_files_inherit_default_acls_and_groups_instead_of_the_umask() {
    let (mut host, above) = Host::without_delegations("ann");
    let extended = ExtendedAcl { group: 5, users: [("bob".into(), 7)].into(), groups: BTreeMap::new() };
    let default = Acl::new(0o770, Some(extended.clone()));
    let (owner, group) = (None, Some("team".into()));
    let shared =
        MasterRequest::SetAttributes { file: above, mode: Some(0o2777), owner, group, modified: None };
    let (access, remove_default, expected) = (None, false, None);
    let acl = MasterRequest::SetAcl { file: above, access, default: Some(default), remove_default, expected };
    [shared, acl].into_iter().for_each(|request| drop(host.rig.call(request).unwrap()));

    let top = told(host.complete(make(above, "top/", CreationMode::encode(0o777, 0o077)))).node;
    told(host.at_once(make(top, "directory/", CreationMode::encode(0o777, 0o077))));
    told(host.at_once(make(top, "file", CreationMode::encode(0o666, 0o077))));
    told(host.at_once(link(at(top, "link"), "file")));
    let entries = assert_master_agrees(&mut host, top);
    assert_eq!(entries.iter().map(|it| it.mode).collect::<Vec<_>>(), [0o2770, 0o660, 0o777]);
    assert!(entries.iter().all(|it| it.group == "team"));
    assert_eq!(entries[1].acl, Some(Box::new(extended)));
    assert!(entries[0].default_acl.is_some() && entries[2].acl.is_none());
}

#[test]
fn umask_applies_without_a_default_acl() {
    let (mut host, top) = Host::new("ann");
    told(host.at_once(make(top, "file", CreationMode::encode(0o666, 0o027))));
    assert_eq!(assert_master_agrees(&mut host, top)[0].mode, 0o640);
}

#[test]
fn exchange_follows_the_queued_changes() {
    let (mut host, top) = Host::new("ann");
    let [file, directory] = ["a", "b/"].map(|name| told(host.at_once(make(top, name, 0o700))).node);
    let exchange = MasterRequest::Exchange { first: at(top, "a"), second: at(top, "b") };
    assert!(matches!(host.complete(exchange), Some(Ok(_))));
    let found = ["a", "b"].map(|name| told(host.complete(MasterRequest::Stat { path: at(top, name) })).node);
    assert_eq!(found, [directory, file]);
}
