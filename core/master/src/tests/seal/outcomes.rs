//! Sealing: the orders that a seal sends, its responses and errors, and what the master assumes afterwards.

use super::*;

/// Three servers that neither vote nor report seals automatically.
fn silent_servers() -> Fixture {
    let mut f = Fixture::new("aaa", config());
    f.held.extend([Kind::Fence, Kind::Complete, Kind::Seal]);
    f
}

fn is_sealed(f: &Fixture, grant: &Grant) -> bool {
    f.rig.master.catalog().sealed(grant.chunk).is_some()
}

#[test]
fn each_replica_is_fenced_once_with_the_writers_length_and_every_waiting_request_is_answered() {
    let mut f = silent_servers();
    let (upload, grant) = f.rig.open_chunk("/f", 2);
    let Grant { chunk, version, durability, .. } = grant;
    let request = || MasterRequest::SealChunk { upload, chunk, version, length: Some(9) };
    let requests = [f.rig.send_request(request()), f.rig.send_request(request())];
    f.rig.send_numbered(requests[0], request());
    for fence in f.take(Kind::Fence) {
        let incarnation =
            grant.members.iter().find(|member| member.server.0 == fence.server).unwrap().incarnation();
        assert_eq!(fence.body, ToServer::Fence { chunk, version, incarnation, durability, awaits: 9 });
        assert!(f.take(Kind::Fence).is_empty());
        f.execute(&fence);
    }
    let sealed = f.sealed(chunk);
    let orders = f.take(Kind::Seal);
    assert_eq!(servers_of(&orders), [1, 2, 3]);
    assert!(orders.iter().all(|order| order.body == ToServer::Seal { base: version, sealed }));
    let answer = Some(Ok(MasterReply::Sealed(sealed)));
    assert_eq!([0, 1, 0].map(|n| f.rig.take_result(requests[n])), [answer.clone(), answer.clone(), None]);
    assert_eq!((Some(f.rig.call(request())), f.take(Kind::Fence).len()), (answer, 0));
}

#[test]
fn request_for_another_version_file_or_user_starts_no_seal() {
    let mut f = silent_servers();
    let (upload, chunk) = f.rig.open_chunk("/f", 2);
    let (file, tail) = f.rig.open_log("/log", 2);
    let (other, _) = f.rig.open_log("/other", 2);
    let newer = |grant: &Grant| Grant { version: grant.version.next(), ..grant.clone() };
    for (request, grant) in [
        (seal(upload, &newer(&chunk)), &chunk),
        (seal_tail(file, &newer(&tail)), &tail),
        (seal_tail(other, &tail), &tail),
    ] {
        assert_eq!(f.rig.call(request), Err(MasterError::ChunkNotOpen(grant.chunk)));
    }
    f.rig.send(CLIENT, request_key(2, 900), identity_of("ann"), seal_tail(file, &tail));
    assert!(matches!(f.rig.take_result(900), Some(Err(MasterError::PermissionDenied { .. }))));
    assert_eq!((f.take(Kind::Fence).len(), f.table_size("seals")), (0, 0));
}

#[test]
fn seal_that_times_out_reports_the_needed_and_the_valid_votes() {
    let long_prefix = prefix(9);
    let conflicting_prefix = Vote::Prefix { length: 9, crc: 77 };
    let rows: &[(&[Vote], _)] = &[
        (&[], (2, 0)),
        (&[long_prefix], (2, 1)),
        (&[long_prefix, Vote::Damaged, Vote::OtherIncarnation], (2, 1)),
        (&[long_prefix, prefix(5), Vote::Damaged], (2, 1)),
        (&[long_prefix, conflicting_prefix, long_prefix], (3, 0)),
    ];
    assert_table(rows, |votes| {
        let mut f = silent_servers();
        let (upload, grant) = f.rig.open_chunk("/f", 2);
        let request = f.rig.send_request(seal(upload, &grant));
        (1..).zip(votes).for_each(|(server, vote)| f.rig.vote(&grant, server, *vote));
        match f.await_result(request) {
            (Err(MasterError::QuorumLost { needed, answered, .. }), SEAL_TIMEOUT) => (needed, answered),
            other => panic!("{other:?}"),
        }
    });
}

#[test]
fn conflicting_replicas_raise_one_alarm() {
    let mut f = silent_servers();
    let (upload, grant) = f.rig.open_chunk("/f", 2);
    f.rig.send_request(seal(upload, &grant));
    for (crc, server) in (0..6).zip((1..=3).cycle()) {
        f.rig.vote(&grant, server, Vote::Prefix { length: 9, crc });
    }
    assert_eq!(f.rig.notes.iter().filter(|(level, _)| *level == Level::Alarm).count(), 1);
}

#[test]
fn votes_for_another_version_or_from_outside_the_grant_are_ignored() {
    let mut f = silent_servers();
    let (upload, grant) = f.rig.open_chunk("/f", 2);
    f.add_servers("a");
    f.rig.send_request(seal(upload, &grant));
    f.rig.vote_on_three_servers(&Grant { version: grant.version.next(), ..grant.clone() }, prefix(9));
    f.rig.vote(&grant, members(&grant)[1], prefix(9));
    f.rig.vote_as(4, &grant, grant.members[0].incarnation(), prefix(9));
    f.run(1_000);
    assert!(!is_sealed(&f, &grant));
}

#[test]
fn seal_is_logged_once_and_sends_no_orders_while_the_log_is_slow() {
    let mut f = silent_servers();
    let (upload, grant) = f.rig.open_chunk("/f", 2);
    f.rig.send_request(seal(upload, &grant));
    f.take(Kind::Fence);
    assert_eq!(f.rig.master.proposed_seals().count(), 0);
    f.rig.disk_held = true;
    (0..2).for_each(|_| f.rig.vote_on_three_servers(&grant, prefix(9)));
    f.start(1);
    assert!(f.take_after(SEAL_TIMEOUT, Kind::Fence).is_empty());
    assert_eq!(f.table_size("changes waiting for the log"), 1);
    f.rig.release_disk();
    assert!(matches!(f.rig.last_result(CLIENT), Ok(MasterReply::Sealed(_))));
}

#[test]
fn server_that_registers_again_is_fenced_only_if_it_has_no_valid_vote() {
    assert_table(&[(Some(prefix(9)), 0), (Some(Vote::Damaged), 1), (None, 1)], |vote| {
        let mut f = silent_servers();
        let (upload, grant) = f.rig.open_chunk("/f", 2);
        f.rig.send_request(seal(upload, &grant));
        f.rig.vote(&grant, 2, Vote::Damaged);
        vote.into_iter().for_each(|vote| f.rig.vote(&grant, 1, vote));
        f.take(Kind::Fence);
        f.start(1);
        let fenced = servers_of(&f.take(Kind::Fence));
        assert!(fenced.iter().all(|server| *server == 1), "{fenced:?}");
        fenced.len()
    });
}

#[test]
fn replica_on_a_replaced_volume_is_neither_fenced_nor_awaited() {
    let mut f = silent_servers();
    let (upload, grant) = f.rig.open_chunk("/f", 2);
    f.change_volume(3, |disk| disk.volume = VolumeId(99));
    f.rig.send_request(seal(upload, &grant));
    assert_eq!(servers_of(&f.take(Kind::Fence)), [1, 2]);
    (1..=2).for_each(|server| f.rig.vote(&grant, server, prefix(9)));
    assert!(is_sealed(&f, &grant));
}

#[test]
fn completion_names_the_longest_prefix_and_waits_until_its_holder_is_connected() {
    let mut f = silent_servers();
    let (upload, grant) = f.rig.open_chunk("/f", 2);
    f.rig.send_request(seal(upload, &grant));
    f.rig.vote(&grant, 1, prefix(9));
    f.stop(1);
    (2..=3).for_each(|server| f.rig.vote(&grant, server, prefix(5)));
    assert!(f.take_after(3 * STEP, Kind::Complete).is_empty());
    f.start(1);
    let completions = f.take(Kind::Complete);
    assert_eq!(servers_of(&completions), [2, 3]);
    for order in &completions {
        assert!(matches!(order.body, ToServer::Complete { length: 9, crc: 10, .. }), "{order:?}");
        assert_eq!(order.sources(), [1]);
    }
}

#[test]
fn holders_of_the_sealed_length_serve_reads_before_they_report_and_all_replicas_take_space() {
    let mut f = silent_servers();
    let (file, grant) = f.rig.open_log("/log", 2);
    let before = [1, 2, 3].map(|server| f.reserved(server));
    f.rig.send_request(seal_tail(file, &grant));
    (1..).zip([9, 5, 9]).for_each(|(server, length)| f.rig.vote(&grant, server, prefix(length)));
    let answer = f.rig.call(MasterRequest::Locate { path: "/log".into(), offset: 0, length: 9 });
    let Ok(MasterReply::Located(plan)) = answer else { panic!("{answer:?}") };
    let mut readable = Vec::from_iter(plan.extents[0].replicas.iter().map(|place| place.server.0));
    readable.sort_unstable();
    assert_eq!((readable, f.rig.master.good_replicas(grant.chunk)), ([1, 3].into(), 0));
    assert_eq!([1, 2, 3].map(|server| f.reserved(server)), before.map(|bytes| bytes + 9));
}

#[test]
fn short_replica_is_assumed_to_exist_only_on_a_live_draining_server() {
    let rows: &[(&str, Event, _)] = &[
        ("remaining", |_| {}, 2),
        ("draining", |f| f.drain(3), 3),
        (
            "draining and dead",
            |f| {
                f.drain(3);
                f.stop(3);
                f.run(DEAD_AFTER);
            },
            2,
        ),
    ];
    assert_events(rows, |event| {
        let mut f = silent_servers();
        let (upload, grant) = f.rig.open_chunk("/f", 2);
        event(&mut f);
        f.rig.send_request(seal(upload, &grant));
        (1..).zip([9, 9, 5]).for_each(|(server, length)| f.rig.vote(&grant, server, prefix(length)));
        f.rig.master.cluster.locations.replicas(grant.chunk, None).len()
    });
}

#[test]
fn seal_of_a_tail_outlives_its_client_and_a_retry_gets_the_result_at_once() {
    let mut f = silent_servers();
    let (file, grant) = f.rig.open_log("/log", 2);
    let lost = f.rig.send_request(seal_tail(file, &grant));
    f.rig.disconnect(CLIENT);
    f.run(SEAL_TIMEOUT + STEP);
    f.rig.vote_on_three_servers(&grant, prefix(9));
    let end = MasterReply::TailEnd { sealed: f.sealed(grant.chunk), offset: 0, mark: None };
    assert_eq!((f.rig.take_result(lost), f.rig.call(seal_tail(file, &grant))), (None, Ok(end)));
}

#[test]
fn seal_counts_as_slow_if_a_replica_is_disconnected_or_it_has_run_for_the_given_time() {
    let rows = [
        ((true, 200, false), false),
        ((true, 300, false), true),
        ((false, 300, false), false),
        ((false, 0, true), true),
    ];
    assert_table(&rows, |(is_sealing, ms, disconnects)| {
        let mut f = silent_servers();
        let (file, grant) = f.rig.open_log("/log", 2);
        if is_sealing {
            f.rig.send_request(seal_tail(file, &grant));
        }
        if disconnects {
            f.stop(3);
        }
        f.run(ms);
        let master = &f.rig.master;
        master.leader.seals.is_slow_to_seal(&master.cx, &master.cluster, grant.chunk, Span::from_ms(300))
    });
}

#[test]
fn length_request_fails_only_when_every_missing_vote_is_from_a_dead_server_and_the_timeout_has_passed() {
    // The number of servers that are stopped, and whether the remaining ones vote.
    let rows = [((3, true), Some((2, 0))), ((2, true), Some((2, 1))), ((2, false), None)];
    assert_table(&rows, |(stopped, do_vote)| {
        let mut f = silent_servers();
        let (_, grant) = f.rig.open_log("/log", 2);
        f.held.retain(|kind| *kind != Kind::Fence || !do_vote);
        members(&grant)[..stopped].iter().for_each(|server| f.stop(*server));
        let request = f.rig.send_request(stat("/log"));
        // The seal begins when the primary has been silent for a heartbeat.
        f.run(HEARTBEAT + SEAL_TIMEOUT - STEP);
        assert_eq!(f.rig.take_result(request), None);
        f.run(STEP);
        f.rig.take_result(request).map(|answer| match answer {
            Err(MasterError::QuorumLost { needed, answered, .. }) => (needed, answered),
            other => panic!("{other:?}"),
        })
    });
}

#[test]
fn only_root_may_finish_a_restore() {
    let mut f = silent_servers();
    f.rig.send(CLIENT, request_key(2, 900), identity_of("ann"), MasterRequest::FinishRestore);
    assert!(matches!(f.rig.take_result(900), Some(Err(MasterError::PermissionDenied { .. }))));
    assert!(!f.rig.master.is_restore_finished());
}
