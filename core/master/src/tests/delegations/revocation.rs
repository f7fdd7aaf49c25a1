//! When the master revokes a delegation, and what becomes of the holder's queue.

use super::*;

/// `/above/top/stored` is committed. The queue has `first` with five bytes, a rename of `first` to `second`,
/// and the deletion of `stored`.
fn with_queue() -> (Host, FileId) {
    let (mut host, top) = Host::new("ann");
    expect_status(host.call_from_memory(make_node(top, "stored", 0o644)));
    host.send();
    let file = expect_status(host.call_from_memory(make_node(top, "first", 0o644))).node;
    let rename = move_node(child_path(top, "first"), child_path(top, "second"), true);
    for call in [edit(file, [write(0, 5)]), rename.into(), unlink(top, "stored", false).into()] {
        assert!(matches!(host.call_from_memory(call), Some(Ok(_))));
    }
    (host, top)
}

/// The same, after the host was cut off while another client waited.
fn revoked() -> (Host, FileId) {
    let (mut host, top) = with_queue();
    host.rig.advance(10_000, SERVERS);
    assert!(host.other_client_waits(list(top)) && host.is_revoked() && !host.other_client_waits(list(top)));
    (host, top)
}

#[test]
fn the_queue_is_replayed_after_reads_new_files_and_a_restart_of_the_master() {
    let (mut host, top) = revoked();
    let other_clients_file = status_in(host.rig.call(make_node(top, "theirs", 0o644))).node;
    host.rig.call(chmod(other_clients_file, 0o600)).unwrap();
    host.rig.call(move_node(child_path(top, "theirs"), child_path(top, "renamed"), true)).unwrap();
    let catalog = host.rig.master.catalog();
    assert_eq!(
        Catalog::from_image(catalog.image(), catalog.image_version()).unwrap().digest(),
        catalog.digest()
    );
    host.rig.restart_with(SERVERS);
    assert_eq!(host.complete(DelegationCall::Settle(None)), Some(Ok(ClientResponse::Done)));
    assert_eq!(host.rig.stat("/above/top/second").length, 5);
    assert!(host.rig.exists("/above/top/renamed") && !host.rig.exists("/above/top/stored"));
    host.rig.advance(100, SERVERS);
    host.send();
    assert!(host.holder().is_none());
}

#[test]
fn a_change_of_an_older_file_stops_the_replay_and_fences_the_mount() {
    let (mut host, top) = revoked();
    let stored = host.rig.stat("/above/top/stored").node;
    host.rig.call(chmod(stored, 0o600)).unwrap();
    let above = host.rig.stat("/above").node;
    assert!(is_lost(host.complete(make_node(above, "waiting", 0o644))));
    assert!(host.rig.exists("/above/top/stored") && !host.rig.exists("/above/top/first"));
    let later = || {
        [
            HostRequest::from(make_node(top, "_SUCCESS", 0o644)),
            make_node(above, "beside", 0o644).into(),
            DelegationCall::Settle(Some(stored)).into(),
        ]
    };
    host.rig.advance(100_000, SERVERS);
    assert!(later().into_iter().all(|call| is_lost(host.complete(call))));
    assert!(
        is_lost(host.call_from_memory(DelegationCall::Acknowledge)),
        "the mount has not saved the queue yet"
    );
    let lock_holder = MasterRequest::BeginPack { options: StorageOptions::default() };
    assert!([list(top), lock_holder].into_iter().all(|call| matches!(host.complete(call), Some(Ok(_)))));

    let QueueReport::Lost(loss) = host.poll() else { panic!("no loss was reported") };
    let [file] = &loss.unsent.files[..] else { panic!("{:?}", loss.unsent.files) };
    assert!(
        file.is_complete()
            && (file.location.base, &*file.location.path, file.length) == (above, "/top/second", 5)
    );
    assert_eq!(loss.unsent.operations.len(), 4);
    assert!(is_lost(host.complete(DelegationCall::Settle(None))));
    assert_eq!(host.call_from_memory(DelegationCall::Acknowledge), Some(Ok(ClientResponse::Done)));
    assert!(later().into_iter().all(|call| matches!(host.complete(call), Some(Ok(_)))));
}

#[test]
fn a_replay_stops_at_a_name_that_another_client_has_taken() {
    for (name, steps_lost) in [("first", 4), ("second", 2)] {
        let (mut host, top) = revoked();
        let other_clients_file = status_in(host.rig.call(make_node(top, name, 0o644))).node;
        assert!(is_lost(host.complete(DelegationCall::Settle(None))));
        assert_eq!(host.rig.stat(&format!("/above/top/{name}")).node, other_clients_file);
        assert!(host.rig.exists("/above/top/stored"), "a later step was stored");
        assert!(matches!(host.poll(), QueueReport::Lost(loss) if loss.unsent.operations.len() == steps_lost));
    }
}

#[test]
fn a_tree_is_not_delegated_again_while_a_replay_is_possible() {
    let (mut host, top) = revoked();
    for directory in [top, host.rig.stat("/above").node] {
        let other = host.rig.call(borrow(DelegatedChange::BorrowTree { directory, host: "other".into() }));
        assert_eq!(other, Err(cairn_core_catalog::not_delegated()));
    }
    assert_eq!(host.complete(DelegationCall::Settle(None)), Some(Ok(ClientResponse::Done)));
}

#[test]
fn a_revoked_holder_that_never_returns_is_removed_after_a_day() {
    let (mut host, _) = revoked();
    host.rig.now = host.rig.now + Span::from_ms(24 * 3_600_000);
    host.rig.advance(1_000, &[]);
    assert!(host.holder().is_none());
    assert!(is_lost(host.complete(DelegationCall::Settle(None))));
}

#[test]
fn a_silent_holder_is_revoked_ten_seconds_after_a_new_leader_starts() {
    let (mut host, top) = with_queue();
    host.rig.advance(60_000, SERVERS);
    host.rig = host.rig.fork(host.rig.now);
    host.rig.settle();
    SERVERS.iter().for_each(|server| host.rig.register(*server, 1));
    host.rig.advance(9_900, SERVERS);
    assert!(host.other_client_waits(list(top)) && !host.is_revoked());
    host.rig.advance(100, SERVERS);
    assert!(host.other_client_waits(list(top)) && host.is_revoked());
}

#[test]
fn time_in_which_the_master_is_stalled_or_cut_off_does_not_count() {
    for is_stalled in [true, false] {
        let (mut host, top) = with_queue();
        assert!(host.other_client_waits(list(top)));
        if is_stalled {
            host.rig.now = host.rig.now + Span::from_ms(30_000)
        } else {
            host.rig.advance(30_000, &[])
        }
        assert!(host.other_client_waits(list(top)) && !host.is_revoked());
    }
}

#[test]
fn time_in_which_the_chunkservers_are_down_does_not_count_although_no_client_waits() {
    let (mut host, top) = with_queue();
    let holder = host.holder().unwrap();
    assert!(host.other_client_waits(list(top)));
    for _ in 0..60 {
        host.rig.advance(1_000, &[]);
        host.call_master(MasterRequest::Renew { holder }).unwrap();
    }
    SERVERS.iter().for_each(|server| host.rig.register(*server, 2));
    assert!(host.other_client_waits(list(top)) && !host.is_revoked());
}

#[test]
fn time_in_which_the_log_is_stalled_does_not_count() {
    let (mut host, top) = with_queue();
    let holder = host.holder().unwrap();
    assert!(host.other_client_waits(list(top)));
    host.rig.disk_held = true;
    host.rig.send_request(mkdir("/elsewhere"));
    for _ in 0..30 {
        host.rig.advance(1_000, SERVERS);
        host.call_master(MasterRequest::Renew { holder }).unwrap();
    }
    host.rig.release_disk();
    assert!(host.other_client_waits(list(top)) && !host.is_revoked());
}
