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
    let Some(Ok(ClientResponse::Master(shown))) = host.call_from_memory(list(directory)) else {
        panic!("not in memory")
    };
    assert_eq!(host.complete(DelegationCall::End), Some(Ok(ClientResponse::Done)));
    let stored = listing(host.call_master(list(directory)).unwrap());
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
    let at_zero = ahead - i128::from(host.rig.now.0);
    let started = host.rig.now;
    host.delegated.host_clock = Some((UnixNs::from_nanos(at_zero), true));
    let after = |ms: i128| UnixNs::from_nanos(ahead + ms * 1_000_000);
    let [early, future, _, written, sub] = ["early", "future", "old", "written", "sub/"]
        .map(|name| expect_status(host.call_from_memory(make_node(top, name, 0o700))).node);
    let calls: [HostRequest; 6] = [
        set_time(early, UnixNs::from_nanos(-1)).into(),
        set_time(future, after(1 << 40)).into(),
        move_node(child_path(top, "old"), child_path(top, "renamed"), false).into(),
        edit(written, [write(0, 5), FileEdit::StampNs { modified: after(35) }]),
        // Clearing the inherited set-group-ID bit would wait for the master.
        chmod(sub, 0o2755).into(),
        make_node(sub, "inner", 0o600).into(),
    ];
    for call in calls {
        host.rig.advance(10, SERVERS);
        assert!(matches!(host.call_from_memory(call), Some(Ok(_))));
    }
    assert_eq!(host.rig.now.since(started).as_ms(), 60);
    let times: Vec<_> = assert_master_agrees(&mut host, top)
        .iter()
        .map(|entry| (entry.modified_at(), entry.changed_at()))
        .collect();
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
    let longest = name::escape(&[0xff; 255]);
    let other = name::escape(b"line\nbreak");
    expect_status(host.call_from_memory(make_node(top, &longest, 0o644)));
    expect_status(host.call_from_memory(make_node(top, "plain", 0o644)));
    assert!(matches!(
        host.call_from_memory(move_node(child_path(top, "plain"), child_path(top, &other), false)),
        Some(Ok(_))
    ));
    assert_eq!(assert_master_agrees(&mut host, top).len(), 2);
}

#[test]
fn new_files_inherit_default_acls_and_groups_instead_of_the_umask() {
    let (mut host, above) = Host::without_delegations("ann");
    let extended = ExtendedAcl { group: 5, users: [("bob".into(), 7)].into(), groups: BTreeMap::new() };
    let default = Acl::new(0o770, Some(extended.clone()));
    let owner = None;
    let group = Some("team".into());
    let shared =
        MasterRequest::SetAttributes { file: above, mode: Some(0o2777), owner, group, modified: None };
    let access = None;
    let remove_default = false;
    let expected = None;
    let acl = MasterRequest::SetAcl { file: above, access, default: Some(default), remove_default, expected };
    [shared, acl].into_iter().for_each(|request| drop(host.rig.call(request).unwrap()));

    let top = expect_status(host.complete(make_node(above, "top/", CreationMode::encode(0o777, 0o077)))).node;
    expect_status(host.call_from_memory(make_node(top, "directory/", CreationMode::encode(0o777, 0o077))));
    expect_status(host.call_from_memory(make_node(top, "file", CreationMode::encode(0o666, 0o077))));
    expect_status(host.call_from_memory(link(child_path(top, "link"), "file")));
    let entries = assert_master_agrees(&mut host, top);
    assert_eq!(entries.iter().map(|entry| entry.mode).collect::<Vec<_>>(), [0o2770, 0o660, 0o777]);
    assert!(entries.iter().all(|entry| entry.group == "team"));
    assert_eq!(entries[1].acl, Some(Box::new(extended)));
    assert!(entries[0].default_acl.is_some() && entries[2].acl.is_none());
}

#[test]
fn umask_applies_without_a_default_acl() {
    let (mut host, top) = Host::new("ann");
    expect_status(host.call_from_memory(make_node(top, "file", CreationMode::encode(0o666, 0o027))));
    assert_eq!(assert_master_agrees(&mut host, top)[0].mode, 0o640);
}

#[test]
fn exchange_follows_the_queued_changes() {
    let (mut host, top) = Host::new("ann");
    let [file, directory] =
        ["a", "b/"].map(|name| expect_status(host.call_from_memory(make_node(top, name, 0o700))).node);
    let exchange = MasterRequest::Exchange { first: child_path(top, "a"), second: child_path(top, "b") };
    assert!(matches!(host.complete(exchange), Some(Ok(_))));
    let found = ["a", "b"]
        .map(|name| expect_status(host.complete(MasterRequest::Stat { path: child_path(top, name) })).node);
    assert_eq!(found, [directory, file]);
}
