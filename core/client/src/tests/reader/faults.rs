//! Failover, retries and deadlines of reads.

use super::*;

type Failure = fn(&mut Fixture, &Sent);

#[test]
fn failed_read_goes_to_another_replica_at_once_and_a_faulty_server_is_avoided_for_two_timeouts() {
    let rows: [(&str, Failure, bool); 6] = [
        ("not ready", |fixture, sent| fixture.reject_read(sent, not_ready()), true),
        ("busy", |fixture, sent| fixture.reject_read(sent, busy()), false),
        ("connection lost", |fixture, sent| _ = fixture.disconnect(&sent.to), true),
        ("wrong offset", |fixture, sent| fixture.deliver(sent, 1, bytes(8)), true),
        ("wrong length", |fixture, sent| fixture.deliver(sent, 0, bytes(7)), true),
        ("corrupt", |fixture, sent| fixture.reject_read(sent, corrupt()), false),
    ];
    for (name, fail, is_avoided) in rows {
        let (mut fixture, handle) = Fixture::reading(&plan(&[&[1, 2]]));
        let call = fixture.read(handle, 0, 8);
        let first = fixture.expect_one();
        fail(&mut fixture, &first);
        let mut sent = fixture.take_sent();
        if name == "corrupt" {
            let report = sent.pop().unwrap();
            let server = ServerId(first.to[1..].parse().unwrap());
            let chunk = ChunkId(10);
            let version = ChunkVersion(2);
            assert_eq!(report.body(), &MasterRequest::ReportBadReplica { chunk, version, server });
            fixture.reply(&report, Ok(MasterReply::Done));
        }
        let [second] = &sent[..] else { panic!("{name}: {sent:?}") };
        fixture.serve_read(second);
        assert_eq!(fixture.data(call), contents(10)[..8], "{name}");
        assert_eq!(fixture.metric("cairn_client_read_failovers"), 1, "{name}");
        fixture.assert_idle();
        fixture.run_timers_for(9_999);
        assert_eq!(fixture.preferred_servers(handle, 0).contains(&first.to), !is_avoided, "{name}");
        fixture.run_timers_for(1);
        assert_eq!(fixture.preferred_servers(handle, 0), ["s1", "s2"], "{name}");
    }
}

#[test]
fn suspect_server_is_trusted_again_when_it_delivers_data() {
    let (mut fixture, handle) = Fixture::reading(&plan(&[&[1, 2], &[1, 2], &[1]]));
    (0..2).for_each(|offset| _ = fixture.read(handle, offset, 1));
    let sent: [Sent; 2] = fixture.expect_sent();
    fixture.disconnect("s1");
    assert_eq!(fixture.expect_one().to, "s2", "only the read on the lost connection is resent: {sent:?}");
    assert_eq!(fixture.preferred_servers(handle, EXTENT), ["s2"]);
    assert_eq!(fixture.preferred_servers(handle, 2 * EXTENT), ["s1"]);
    assert_eq!(fixture.preferred_servers(handle, EXTENT), ["s1"], "the other server is busy");
}

#[test]
fn lost_connection_fails_all_its_pieces_over() {
    let mut plan = plan(&[&[1, 2]]);
    plan.extents[0].replicas[1].slow = true;
    let (mut fixture, handle) = Fixture::reading(&plan);
    fixture.read(handle, 0, 48);
    let first: [Sent; 3] = fixture.expect_sent();
    fixture.disconnect("s2");
    fixture.expect_none();
    fixture.disconnect("s1");
    assert_eq!(
        fixture.expect_sent().map(|sent| (sent.range(), sent.to)),
        first.map(|sent| (sent.range(), "s2".into()))
    );
}

fn located_offset(sent: &Sent) -> u64 {
    let MasterRequest::LocateFile { file: FILE, offset, length } = sent.body() else { panic!("{sent:?}") };
    assert_eq!(*length, 4 << 30);
    *offset
}

#[test]
fn reader_backs_off_before_each_new_location_request_until_data_arrives() {
    let plan = plan(&[&[1]]);
    let (mut fixture, handle) =
        Fixture::reading_with(ClientConfig { parallel_reads: 1, ..read_config() }, &plan);
    let call = fixture.read(handle, 16, 32);
    for (offset, pauses) in [(16, &[100, 200, 400, 800, 1_600, 1_600][..]), (32, &[100, 200])] {
        for max_ms in pauses {
            let read = fixture.expect_one();
            fixture.reject_read(&read, busy());
            assert_eq!(fixture.table_size("locations"), 0);
            let (request, waited) = fixture.wait_for_message();
            assert_backoff(waited, *max_ms);
            assert_eq!(located_offset(&request), offset);
            fixture.locate(&request, &plan);
        }
        let read = fixture.expect_one();
        fixture.serve_read(&read);
    }
    assert_eq!(fixture.data(call), contents(10)[16..48]);
    fixture.assert_idle();
}

#[test]
fn one_location_request_serves_all_waiting_pieces_and_leaves_the_others_alone() {
    let (mut fixture, handle) =
        Fixture::reading_with(ClientConfig { parallel_reads: 4, ..read_config() }, &plan(&[&[1]]));
    let call = fixture.read(handle, 0, 80);
    let [first, second, third, fourth] = fixture.expect_sent();
    fixture.reject_read(&third, busy());
    fixture.reject_read(&second, busy());
    let (request, _) = fixture.wait_for_message();
    assert_eq!(located_offset(&request), 16);
    fixture.serve_read(&fourth);
    fixture.expect_none();
    let mut moved = plan(&[&[2]]);
    moved.extents[0].chunk_offset = EXTENT;
    fixture.locate(&request, &moved);
    let sent: [Sent; 3] = fixture.expect_sent();
    assert_eq!(
        sent.each_ref().map(|sent| (&*sent.to, sent.range().1)),
        [("s2", 116), ("s2", 132), ("s2", 164)]
    );
    fixture.serve_read(&first);
    sent.iter().for_each(|sent| fixture.serve_read(sent));
    let last = fixture.expect_one();
    fixture.serve_read(&last);
    assert_eq!(fixture.data(call)[..16], contents(10)[..16]);
    fixture.assert_idle();
}

/// Runs a read until it fails, with a master that always returns `plan` and servers that are always busy.
fn fail_at_the_deadline(plan: &FilePlan) -> (Fixture, ClientError) {
    let (mut fixture, handle) = Fixture::reading(plan);
    fixture.run_timers_for(1_000);
    let call = fixture.read(handle, 0, 8);
    while !fixture.results.contains_key(&call) {
        match fixture.wait_for_message().0 {
            sent if is_read(&sent.message) => fixture.reject_read(&sent, busy()),
            sent => fixture.locate(&sent, plan),
        }
        assert!(fixture.elapsed_ms() <= 61_000);
    }
    assert_eq!(fixture.elapsed_ms(), 61_000);
    fixture.assert_idle();
    let error = fixture.error(call);
    (fixture, error)
}

#[test]
fn error_at_the_deadline_names_the_cause() {
    let chunk = ChunkId(10);
    let (fixture, error) = fail_at_the_deadline(&plan(&[&[1, 2]]));
    assert_eq!(error, ClientError::Unreadable { chunk, tried: 2, last: busy().to_string() });
    assert!(fixture.log.is_empty());

    let mut unavailable = plan(&[&[]]);
    let (fixture, error) = fail_at_the_deadline(&unavailable);
    assert_eq!((error, fixture.log.len()), (ClientError::NoReplica(chunk), 1));

    unavailable.extents[0].corrupt = 3;
    assert_eq!(Some(fail_at_the_deadline(&unavailable).1), unavailable.extents[0].corruption());
}

/// Returns a read whose only replica has failed, and its request for new locations.
fn relocating() -> (Fixture, CallId, Sent) {
    let (mut fixture, handle) = Fixture::reading(&plan(&[&[1], &[1]]));
    let call = fixture.read(handle, EXTENT, 32);
    let [failing, _] = fixture.expect_sent();
    fixture.reject_read(&failing, busy());
    let (request, _) = fixture.wait_for_message();
    (fixture, call, request)
}

#[test]
fn unusable_locations_fail_the_read_and_release_its_other_pieces() {
    let located = |plan| Ok(MasterReply::Located(plan));
    let is_stale = |error: &ClientError| *error == ClientError::Stale("/f".into());
    let is_protocol = |error: &ClientError| matches!(error, ClientError::Master(MasterError::Protocol(_)));
    type Check = fn(&ClientError) -> bool;
    let rows: [(_, Check); 6] = [
        (Ok(MasterReply::Done), is_protocol),
        (located(FilePlan { length: 2 * EXTENT, ..plan(&[&[1]]) }), is_protocol),
        (located(FilePlan { file: FileId(8), ..plan(&[&[1], &[1]]) }), is_stale),
        (Err(MasterError::NotFound("7".into())), is_stale),
        (located(plan(&[&[1]])), |error| matches!(error, ClientError::Timeout(_))),
        (Err(MasterError::Changed("/f".into())), |error| {
            matches!(error, ClientError::Master(MasterError::Changed(_)))
        }),
    ];
    for (response, is_expected) in rows {
        let (mut fixture, call, request) = relocating();
        fixture.reply(&request, response.clone());
        assert!(is_expected(&fixture.error(call)), "{response:?}: {:?}", fixture.error(call));
        fixture.assert_idle();
    }
}

#[test]
fn master_that_stays_silent_does_not_hide_the_failure_of_the_replica() {
    let (mut fixture, call, _) = relocating();
    fixture.run_until(|fixture| fixture.results.contains_key(&call));
    assert_eq!(fixture.elapsed_ms(), 60_000);
    assert!(matches!(fixture.error(call), ClientError::Unreadable { chunk: ChunkId(11), .. }));
}

#[test]
fn location_request_by_path_is_tried_only_once() {
    let (mut fixture, call, request) = relocating();
    let unknown = MasterError::Protocol("unknown request".into());
    fixture.reply(&request, Err(unknown.clone()));
    let by_path = fixture.expect_one();
    assert!(matches!(by_path.body(), MasterRequest::Locate { offset: EXTENT, .. }));
    fixture.reply(&by_path, Err(unknown.clone()));
    assert_eq!(fixture.error(call), ClientError::Master(unknown));
}

#[test]
fn silent_replica_is_retried_after_each_timeout_and_reconnected_after_half_the_deadline() {
    let plan = plan(&[&[1]]);
    let config = ClientConfig { operation_deadline_ms: 20_000, ..read_config() };
    let (mut fixture, handle) = Fixture::reading_with(config, &plan);
    fixture.read(handle, 0, 8);
    fixture.expect_one();
    fixture.run_timers_for(4_999);
    assert_eq!(fixture.metric("cairn_client_read_failovers"), 0);
    fixture.run_timers_for(1);
    assert_eq!(
        (fixture.metric("cairn_client_read_failovers"), fixture.table_size("suspect servers")),
        (1, 1)
    );
    assert!(fixture.closed.is_empty());
    let (request, _) = fixture.wait_for_message();
    fixture.locate(&request, &plan);
    let second = fixture.expect_one();
    fixture.run_timers_for(5_000);
    assert_eq!(fixture.closed, [second.at + 5_000]);
}

fn with_short_deadline() -> (Fixture, HandleId) {
    Fixture::reading_with(
        ClientConfig { operation_deadline_ms: 3_000, ..read_config() },
        &plan(&[&[1], &[2]]),
    )
}

#[test]
fn deadline_does_not_wait_for_the_timeouts_of_reads_in_flight() {
    let (mut fixture, handle) = with_short_deadline();
    let call = fixture.read(handle, 0, 8);
    fixture.expect_one();
    fixture.run_until(|fixture| fixture.results.contains_key(&call));
    let last = "s1 did not respond for 3000 ms".into();
    assert_eq!(fixture.error(call), ClientError::Unreadable { chunk: ChunkId(10), tried: 1, last });
    fixture.assert_idle();
}

#[test]
fn deadline_restarts_when_the_call_or_its_server_makes_progress() {
    // The first read covers one piece on each server.
    for (served, deadline) in [(1, 4_000), (2, 4_000), (3, 3_000)] {
        let (mut fixture, handle) = with_short_deadline();
        let call = fixture.read(handle, EXTENT - 1, 2);
        fixture.read(handle, 0, 1);
        let mut sent = fixture.take_sent();
        // A server for which the call does not wait.
        let mut unrelated = plan(&[&[9]]);
        unrelated.file = FileId(0);
        fixture.start(ClientRequest::Fetch(unrelated));
        sent.extend(fixture.take_sent());
        fixture.run_timers_for(1_000);
        fixture.serve_read(&sent[served]);
        fixture.run_until(|fixture| fixture.results.contains_key(&call));
        assert_eq!(fixture.elapsed_ms(), deadline, "after {:?}", sent[served]);
    }
}

#[test]
fn time_during_which_the_process_was_suspended_does_not_count() {
    let plan = plan(&[&[1]]);
    let (mut fixture, handle) = Fixture::reading(&plan);
    let call = fixture.read(handle, 0, 8);
    fixture.expect_one();
    fixture.jump(100_000);
    let (request, _) = fixture.wait_for_message();
    fixture.locate(&request, &plan);
    let read = fixture.expect_one();
    fixture.serve_read(&read);
    assert_eq!((fixture.data(call), fixture.closed.len()), (contents(10)[..8].into(), 0));
}

#[test]
fn fetch_caches_its_plan_unless_the_plan_cannot_be_refreshed() {
    for (file, cached) in [(FILE, 2), (FileId(0), 0)] {
        let mut fixture = Fixture::with_masters(ClientConfig::default(), &["m1"]);
        let plan = FilePlan { file, ..plan(&[&[1], &[2]]) };
        let call = fixture.start(ClientRequest::Fetch(plan.clone()));
        fixture.expect_sent::<2>().iter().for_each(|sent| fixture.serve_read(sent));
        assert_eq!(fixture.data(call), [&contents(10)[..100], &contents(11)[..100]].concat());
        assert_eq!(fixture.table_size("locations"), cached);

        let call = fixture.start(ClientRequest::Fetch(plan));
        let [failing, _] = fixture.expect_sent();
        fixture.reject_read(&failing, ChunkError::UnknownChunk(ChunkId(10)));
        match cached {
            0 => assert!(matches!(fixture.error(call), ClientError::Stale(_))),
            _ => assert_eq!(located_offset(&fixture.wait_for_message().0), 0),
        }
    }
}

#[test]
fn released_handle_is_invalid() {
    let (mut fixture, handle) = Fixture::reading(&plan(&[&[1]]));
    let empty = fixture.read(handle, EXTENT, 8);
    assert_eq!(fixture.data(empty), [0; 0]);
    let release = fixture.start(ClientRequest::Release { handle });
    assert_eq!((&fixture.results[&release], fixture.table_size("readers")), (&Ok(ClientResponse::Done), 0));
    let follow = ClientRequest::Follow { handle, offset: 0, length: 1 };
    for request in
        [ClientRequest::Release { handle }, ClientRequest::Read { handle, offset: 0, length: 1 }, follow]
    {
        let call = fixture.start(request);
        assert_eq!(fixture.error(call), ClientError::BadHandle);
    }
    fixture.assert_idle();
}
