//! Tests of delegations on existing directory trees.

use super::*;

/// Creates `/above/old` with the directories `0` and `1` and twenty files in each, without the mount's
/// knowledge.
fn with_tree(user: &str) -> (Host, FileId, [FileId; 2]) {
    let (mut host, above) = Host::without_delegations(user);
    let old = status_in(host.call_master(make_node(above, "old/", 0o755))).node;
    let subdirectories =
        ["0/", "1/"].map(|name| status_in(host.call_master(make_node(old, name, 0o755))).node);
    for (subdirectory, name) in
        subdirectories.into_iter().flat_map(|subdirectory| (0..20).map(move |name| (subdirectory, name)))
    {
        host.call_master(make_node(subdirectory, &format!("{name}"), 0o644)).unwrap();
    }
    (host, old, subdirectories)
}

impl Host {
    /// Executes a call. Returns whether it was completed from memory.
    pub(crate) fn completes_from_memory(&mut self, request: MasterRequest) -> bool {
        let call = self.call(request);
        let completes_from_memory = self.results.contains_key(&call);
        self.send();
        assert!(matches!(self.results.remove(&call), Some(Ok(_))));
        completes_from_memory
    }

    /// Makes enough changes in a directory that the next one requests a delegation.
    fn warm_up(&mut self, directory: FileId) {
        for name in ["x", "y"] {
            assert!(!self.completes_from_memory(make_node(directory, name, 0o644)));
        }
    }
}

#[test]
fn recursive_removal_gets_a_delegation_at_the_third_entry_and_then_on_siblings() {
    for user in ["root", "ann"] {
        let (mut host, old, subdirectories) = with_tree(user);
        let mut sent_to_master = Vec::new();
        for (number, subdirectory) in subdirectories.into_iter().enumerate() {
            for name in 0..20 {
                if !host.completes_from_memory(unlink(subdirectory, &format!("{name}"), false)) {
                    sent_to_master.push((number, name));
                }
            }
            assert_eq!(host.completes_from_memory(unlink(old, &format!("{number}"), true)), number == 1);
        }
        assert_eq!(sent_to_master, [(0, 0), (0, 1), (0, 2)]);
        assert!(host.other_client_waits(stat("/above/old")));
        host.rig.advance(100, SERVERS);
        host.send();
        assert_eq!(host.rig.stat("/above/old").length, 0);
    }
}

#[test]
fn holder_lists_a_delegated_tree_as_the_master_does() {
    let (mut host, old, subdirectories) = with_tree("ann");
    host.warm_up(old);
    host.completes_from_memory(make_node(old, "z", 0o644));
    let file = expect_status(host.call_from_memory(stat(&child_path(subdirectories[1], "7")))).node;
    host.rig.advance(10, SERVERS);
    let from = child_path(subdirectories[0], "3");
    let to = child_path(subdirectories[1], "4");
    for request in [chmod(file, 0o755), MasterRequest::Move { from, to, replace: true, keep_ms: Some(0) }] {
        assert!(host.completes_from_memory(request));
    }
    for directory in [old, subdirectories[0], subdirectories[1]] {
        let cached = host.call_from_memory(list(directory));
        assert_eq!(cached, Some(Ok(ClientResponse::Master(host.call_master(list(directory)).unwrap()))));
    }
    assert_eq!(
        host.call_from_memory(edit(file, [write(0, 1)])),
        None,
        "only the master knows the file's extents"
    );
}

#[test]
fn tree_is_not_delegated_while_an_entry_in_it_needs_the_master() {
    let path = String::from;
    for case in 0..8 {
        let (mut host, old, subdirectories) = with_tree("ann");
        let file = host.rig.stat("/above/old/1/7").node;
        let request = match case {
            0 => stat("/above"),
            1 => MasterRequest::Link { file, to: path("/elsewhere") },
            2 => make_node(subdirectories[1], "of root", 0o644),
            3 => MasterRequest::CreateSnapshot { path: path("/above/old/1"), name: path("s") },
            4 => MasterRequest::SetClass {
                path: path("/above/old/1"),
                class: Some(StorageClass::Hot),
                replicas: 0,
            },
            5 => open_tail_request(file),
            6 => chmod(subdirectories[1], 0o300),
            _ => borrow(DelegatedChange::BorrowTree { directory: subdirectories[1], host: path("other") }),
        };
        host.rig.call(request).unwrap();
        host.warm_up(old);
        host.completes_from_memory(make_node(old, "z", 0o644));
        assert_eq!(host.completes_from_memory(make_node(old, "next", 0o644)), case == 0, "case {case}");
        assert!(host.rig.master.leader.delegations.recalls(&host.rig.master.cx).is_empty());
    }
    let (mut host, _) = Host::without_delegations("root");
    host.warm_up(FileId(1));
    assert!(
        !host.completes_from_memory(make_node(FileId(1), "z", 0o644)) && host.holder().is_none(),
        "the root is never delegated"
    );
}

#[test]
fn delegation_without_a_listing_is_returned() {
    let (mut host, old, _) = with_tree("ann");
    host.warm_up(old);
    let call = host.call(make_node(old, "x", 0o644));
    // A request for the feature level precedes it.
    let Some(Out::Call(own, _, ClientRequest::Master(borrow))) = host.unsent.pop_back() else {
        panic!("no call")
    };
    host.call_master(borrow.clone()).unwrap();
    // The response is lost, and the request is retried.
    host.calls -= 1;
    let again = host.call_master(borrow).unwrap();
    assert!(
        matches!(&again, MasterReply::Changed(changed) if changed.loan.as_ref().unwrap().below.is_empty())
    );
    host.delegated.on_reply(host.rig.now, own, Ok(ClientResponse::Master(again)));
    host.send();
    let answer = host.results.remove(&call);
    assert!(matches!(answer, Some(Err(ClientError::Master(MasterError::AlreadyExists(_))))), "{answer:?}");
    assert_eq!(host.holder(), None);
}

#[test]
fn file_changed_during_a_delegation_grant_is_fetched_from_the_master() {
    let (mut host, old, _) = with_tree("ann");
    let file = host.rig.stat("/above/old/1/7").node;
    host.warm_up(old);
    host.call(chmod(file, 0o600));
    let slow = host.unsent.pop_front().unwrap();
    host.completes_from_memory(make_node(old, "z", 0o644));
    host.unsent.push_back(slow);
    host.send();
    let call = host.call(MasterRequest::StatFile { file });
    host.send();
    assert!(host.holder().is_some());
    assert_eq!(expect_status(host.results.remove(&call)).mode, 0o600);
}

#[test]
fn data_in_a_delegated_tree_is_written_with_the_replicas_of_its_own_class() {
    for (outer, own, quorum) in [(None, 5, 3), (Some(1), 3, 2), (Some(5), 3, 2)] {
        let (mut host, old, _) = with_tree("root");
        (4..=5).for_each(|server| host.rig.register(server, server));
        for (path, replicas) in outer.map(|outer| ("/above", outer)).into_iter().chain([("/above/old", own)])
        {
            let class = Some(StorageClass::Standard);
            host.rig.call(MasterRequest::SetClass { path: path.into(), class, replicas }).unwrap();
        }
        host.warm_up(old);
        host.completes_from_memory(make_node(old, "z", 0o644));
        let file = expect_status(host.call_from_memory(make_node(old, "new", 0o644)));
        let storage = (file.replication, 0);
        let edits = [write(0, 100)].into();
        let request = ClientRequest::Edit { file: file.node, storage, pack_key: file.pack_key, edits };
        assert!(matches!(host.call_from_memory(HostRequest(request)), Some(Ok(_))));
        host.send();
        let chunk = host.rig.master.catalog().open_chunk(ChunkId(1)).unwrap();
        assert_eq!((chunk.quorum, file.replication), (quorum, own), "below {outer:?}");
    }
}
