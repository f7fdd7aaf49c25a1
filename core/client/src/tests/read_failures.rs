//! Failover, retries and deadlines of reads.

use std::string::ToString;

use super::driver::*;
use super::*;

type Failure = fn(&mut Driver, &Sent);

#[test]
fn failed_read_goes_to_another_replica_at_once_and_a_faulty_server_is_avoided_for_two_timeouts() {
    let rows: [(&str, Failure, bool); 6] = [
        ("not ready", |d, sent| d.reject(sent, not_ready()), true),
        ("busy", |d, sent| d.reject(sent, busy()), false),
        ("connection lost", |d, sent| d.disconnect(&sent.to), true),
        ("wrong offset", |d, sent| d.deliver(sent, 1, bytes(8)), true),
        ("wrong length", |d, sent| d.deliver(sent, 0, bytes(7)), true),
        ("corrupt", |d, sent| d.reject(sent, corrupt()), false),
    ];
    for (name, fail, is_avoided) in rows {
        let (mut d, handle) = Driver::reading(&plan(&[&[1, 2]]));
        let call = d.read(handle, 0, 8);
        let first = d.one();
        fail(&mut d, &first);
        let mut sent = d.take();
        if name == "corrupt" {
            let report = sent.pop().unwrap();
            let server = ServerId(first.to[1..].parse().unwrap());
            let (chunk, version) = (ChunkId(10), ChunkVersion(2));
            assert_eq!(report.body(), &MasterRequest::ReportBadReplica { chunk, version, server });
            d.reply(&report, Ok(MasterReply::Done));
        }
        let [second] = &sent[..] else { panic!("{name}: {sent:?}") };
        d.serve(second);
        assert_eq!(d.data(call), contents(10)[..8], "{name}");
        assert_eq!(d.metric("cairn_client_read_failovers"), 1, "{name}");
        d.assert_idle();
        d.pass(9_999);
        assert_eq!(d.preferred(handle, 0).contains(&first.to), !is_avoided, "{name}");
        d.pass(1);
        assert_eq!(d.preferred(handle, 0), ["s1", "s2"], "{name}");
    }
}

#[test]
fn suspect_server_is_trusted_again_when_it_delivers_data() {
    let (mut d, handle) = Driver::reading(&plan(&[&[1, 2], &[1, 2], &[1]]));
    (0..2).for_each(|offset| _ = d.read(handle, offset, 1));
    let sent: [Sent; 2] = d.exactly();
    d.disconnect("s1");
    assert_eq!(d.one().to, "s2", "only the read on the lost connection is resent: {sent:?}");
    assert_eq!(d.preferred(handle, EXTENT), ["s2"]);
    assert_eq!(d.preferred(handle, 2 * EXTENT), ["s1"]);
    assert_eq!(d.preferred(handle, EXTENT), ["s1"], "the other server is busy");
}

#[test]
fn lost_connection_fails_all_its_pieces_over() {
    let mut plan = plan(&[&[1, 2]]);
    plan.extents[0].replicas[1].slow = true;
    let (mut d, handle) = Driver::reading(&plan);
    d.read(handle, 0, 48);
    let first: [Sent; 3] = d.exactly();
    d.disconnect("s2");
    d.none();
    d.disconnect("s1");
    assert_eq!(
        d.exactly().map(|sent| (sent.range(), sent.to)),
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
    let (mut d, handle) = Driver::reading_with(ClientConfig { parallel_reads: 1, ..Driver::config() }, &plan);
    let call = d.read(handle, 16, 32);
    for (offset, pauses) in [(16, &[100, 200, 400, 800, 1_600, 1_600][..]), (32, &[100, 200])] {
        for longest in pauses {
            let read = d.one();
            d.reject(&read, busy());
            assert_eq!(d.table("locations"), 0);
            let (request, waited) = d.wait();
            assert_backoff(waited, *longest);
            assert_eq!(located_offset(&request), offset);
            d.locate(&request, &plan);
        }
        let read = d.one();
        d.serve(&read);
    }
    assert_eq!(d.data(call), contents(10)[16..48]);
    d.assert_idle();
}

#[test]
fn one_location_request_serves_all_waiting_pieces_and_leaves_the_others_alone() {
    let (mut d, handle) =
        Driver::reading_with(ClientConfig { parallel_reads: 4, ..Driver::config() }, &plan(&[&[1]]));
    let call = d.read(handle, 0, 80);
    let [a, b, c, e] = d.exactly();
    d.reject(&c, busy());
    d.reject(&b, busy());
    let (request, _) = d.wait();
    assert_eq!(located_offset(&request), 16);
    d.serve(&e);
    d.none();
    let mut moved = plan(&[&[2]]);
    moved.extents[0].chunk_offset = EXTENT;
    d.locate(&request, &moved);
    let sent: [Sent; 3] = d.exactly();
    assert_eq!(
        sent.each_ref().map(|sent| (&*sent.to, sent.range().1)),
        [("s2", 116), ("s2", 132), ("s2", 164)]
    );
    d.serve(&a);
    sent.iter().for_each(|sent| d.serve(sent));
    let last = d.one();
    d.serve(&last);
    assert_eq!(d.data(call)[..16], contents(10)[..16]);
    d.assert_idle();
}

/// Runs a read until it fails, with a master that always returns `plan` and servers that are always busy.
fn fail_at_the_deadline(plan: &FilePlan) -> (Driver, ClientError) {
    let (mut d, handle) = Driver::reading(plan);
    d.pass(1_000);
    let call = d.read(handle, 0, 8);
    while !d.results.contains_key(&call) {
        match d.wait().0 {
            sent if is_read(&sent.message) => d.reject(&sent, busy()),
            sent => d.locate(&sent, plan),
        }
        assert!(d.now() <= 61_000);
    }
    assert_eq!(d.now(), 61_000);
    d.assert_idle();
    let error = d.error(call);
    (d, error)
}

#[test]
fn error_at_the_deadline_names_the_cause() {
    let chunk = ChunkId(10);
    let (d, error) = fail_at_the_deadline(&plan(&[&[1, 2]]));
    assert_eq!(error, ClientError::Unreadable { chunk, tried: 2, last: busy().to_string() });
    assert!(d.log.is_empty());

    let mut unavailable = plan(&[&[]]);
    let (d, error) = fail_at_the_deadline(&unavailable);
    assert_eq!((error, d.log.len()), (ClientError::NoReplica(chunk), 1));

    unavailable.extents[0].corrupt = 3;
    assert_eq!(Some(fail_at_the_deadline(&unavailable).1), unavailable.extents[0].corruption());
}

/// Returns a read whose only replica has failed, and its request for new locations.
fn relocating() -> (Driver, CallId, Sent) {
    let (mut d, handle) = Driver::reading(&plan(&[&[1], &[1]]));
    let call = d.read(handle, EXTENT, 32);
    let [failing, _] = d.exactly();
    d.reject(&failing, busy());
    let (request, _) = d.wait();
    (d, call, request)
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
        let (mut d, call, request) = relocating();
        d.reply(&request, response.clone());
        assert!(is_expected(&d.error(call)), "{response:?}: {:?}", d.error(call));
        d.assert_idle();
    }
}

#[test]
fn master_that_stays_silent_does_not_hide_the_failure_of_the_replica() {
    let (mut d, call, _) = relocating();
    d.run_until(|d| d.results.contains_key(&call));
    assert_eq!(d.now(), 60_000);
    assert!(matches!(d.error(call), ClientError::Unreadable { chunk: ChunkId(11), .. }));
}

#[test]
fn location_request_by_path_is_tried_only_once() {
    let (mut d, call, request) = relocating();
    let unknown = MasterError::Protocol("unknown request".into());
    d.reply(&request, Err(unknown.clone()));
    let by_path = d.one();
    assert!(matches!(by_path.body(), MasterRequest::Locate { offset: EXTENT, .. }));
    d.reply(&by_path, Err(unknown.clone()));
    assert_eq!(d.error(call), ClientError::Master(unknown));
}

#[test]
fn silent_replica_is_retried_after_each_timeout_and_reconnected_after_half_the_deadline() {
    let plan = plan(&[&[1]]);
    let config = ClientConfig { operation_deadline_ms: 20_000, ..Driver::config() };
    let (mut d, handle) = Driver::reading_with(config, &plan);
    d.read(handle, 0, 8);
    d.one();
    d.pass(4_999);
    assert_eq!(d.metric("cairn_client_read_failovers"), 0);
    d.pass(1);
    assert_eq!((d.metric("cairn_client_read_failovers"), d.table("suspect servers")), (1, 1));
    assert!(d.closed.is_empty());
    let (request, _) = d.wait();
    d.locate(&request, &plan);
    let second = d.one();
    d.pass(5_000);
    assert_eq!(d.closed, [second.at + 5_000]);
}

fn impatient() -> (Driver, HandleId) {
    Driver::reading_with(
        ClientConfig { operation_deadline_ms: 3_000, ..Driver::config() },
        &plan(&[&[1], &[2]]),
    )
}

#[test]
fn deadline_does_not_wait_for_the_timeouts_of_reads_in_flight() {
    let (mut d, handle) = impatient();
    let call = d.read(handle, 0, 8);
    d.one();
    d.run_until(|d| d.results.contains_key(&call));
    let last = "s1 did not respond for 3000 ms".into();
    assert_eq!(d.error(call), ClientError::Unreadable { chunk: ChunkId(10), tried: 1, last });
    d.assert_idle();
}

#[test]
fn deadline_restarts_when_the_call_or_its_server_makes_progress() {
    // The first read covers one piece on each server.
    for (served, deadline) in [(1, 4_000), (2, 4_000), (3, 3_000)] {
        let (mut d, handle) = impatient();
        let call = d.read(handle, EXTENT - 1, 2);
        d.read(handle, 0, 1);
        let mut sent = d.take();
        // A server for which the call does not wait.
        let mut unrelated = plan(&[&[9]]);
        unrelated.file = FileId(0);
        d.call(ClientRequest::Fetch(unrelated));
        sent.extend(d.take());
        d.pass(1_000);
        d.serve(&sent[served]);
        d.run_until(|d| d.results.contains_key(&call));
        assert_eq!(d.now(), deadline, "after {:?}", sent[served]);
    }
}

#[test]
fn time_during_which_the_process_was_suspended_does_not_count() {
    let plan = plan(&[&[1]]);
    let (mut d, handle) = Driver::reading(&plan);
    let call = d.read(handle, 0, 8);
    d.one();
    d.suspend(100_000);
    let (request, _) = d.wait();
    d.locate(&request, &plan);
    let read = d.one();
    d.serve(&read);
    assert_eq!((d.data(call), d.closed.len()), (contents(10)[..8].into(), 0));
}

#[test]
fn fetch_caches_its_plan_unless_the_plan_cannot_be_refreshed() {
    for (file, cached) in [(FILE, 2), (FileId(0), 0)] {
        let mut d = Driver::new(ClientConfig::default(), &["m1"]);
        let plan = FilePlan { file, ..plan(&[&[1], &[2]]) };
        let call = d.call(ClientRequest::Fetch(plan.clone()));
        d.exactly::<2>().iter().for_each(|sent| d.serve(sent));
        assert_eq!(d.data(call), [&contents(10)[..100], &contents(11)[..100]].concat());
        assert_eq!(d.table("locations"), cached);

        let call = d.call(ClientRequest::Fetch(plan));
        let [failing, _] = d.exactly();
        d.reject(&failing, ChunkError::UnknownChunk(ChunkId(10)));
        match cached {
            0 => assert!(matches!(d.error(call), ClientError::Stale(_))),
            _ => assert_eq!(located_offset(&d.wait().0), 0),
        }
    }
}

#[test]
fn released_handle_is_invalid() {
    let (mut d, handle) = Driver::reading(&plan(&[&[1]]));
    let empty = d.read(handle, EXTENT, 8);
    assert_eq!(d.data(empty), [0; 0]);
    let release = d.call(ClientRequest::Release { handle });
    assert_eq!((&d.results[&release], d.table("readers")), (&Ok(ClientResponse::Done), 0));
    let follow = ClientRequest::Follow { handle, offset: 0, length: 1 };
    for request in
        [ClientRequest::Release { handle }, ClientRequest::Read { handle, offset: 0, length: 1 }, follow]
    {
        let call = d.call(request);
        assert_eq!(d.error(call), ClientError::BadHandle);
    }
    d.assert_idle();
}
