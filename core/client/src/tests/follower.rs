//! Calls that wait for a file to grow.

use super::fixture::reads::*;
use super::*;

/// A file with one extent, and `committed` bytes in its tail: chunk 11, with server 2 as the primary.
fn with_tail(committed: u64) -> FilePlan {
    let mut plan = plan(&[&[1], &[2, 3]]);
    plan.extents[1].length = committed;
    plan.tail = Some(plan.extents[1].clone());
    plan.length = EXTENT + committed;
    plan
}

fn follow(fixture: &mut Fixture, handle: HandleId, offset: u64) -> CallId {
    fixture.start(ClientRequest::Follow { handle, offset, length: 8 })
}

/// Starts to follow a file at its end, and returns the request to the master.
fn locating() -> (Fixture, HandleId, CallId, Sent) {
    let (mut fixture, handle) = Fixture::reading(&plan(&[&[1]]));
    let call = follow(&mut fixture, handle, EXTENT);
    let request = fixture.expect_one();
    assert!(matches!(request.body(), MasterRequest::LocateFile { file: FILE, offset: EXTENT, .. }));
    (fixture, handle, call, request)
}

/// Like [`locating`], but returns the request to the primary.
fn waiting() -> (Fixture, HandleId, CallId, Sent) {
    let (mut fixture, handle, call, request) = locating();
    fixture.locate(&request, &with_tail(0));
    let next = fixture.expect_one();
    assert!(matches!(next.message, Message::Read(ReadMessage::Next { .. })));
    assert_eq!((&*next.to, next.range()), ("s2", (11, 0, 8)));
    (fixture, handle, call, next)
}

#[test]
fn next_call_goes_to_the_same_primary_while_its_location_is_valid() {
    for (delay, offset, to) in
        [(0, EXTENT + 8, "s2"), (29_999, EXTENT, "s2"), (30_000, EXTENT + 8, "m1"), (0, EXTENT - 1, "m1")]
    {
        let (mut fixture, handle, call, next) = waiting();
        fixture.serve_read(&next);
        assert_eq!(fixture.data(call), contents(11)[..8]);
        fixture.assert_idle();
        fixture.run_timers_for(delay);
        follow(&mut fixture, handle, offset);
        let sent = fixture.expect_one();
        assert_eq!(sent.to, to, "offset {offset} after {delay} ms");
        assert!(to == "m1" || sent.range() == (11, offset - EXTENT, 8));
    }
}

#[test]
fn available_data_is_read_and_only_a_follower_that_caught_up_remembers_the_tail() {
    for (committed, length, to) in [(5, 5, "s2"), (8, 8, "s2"), (9, 8, "m1")] {
        let (mut fixture, handle, call, request) = locating();
        fixture.locate(&request, &with_tail(committed));
        let read = fixture.expect_one();
        assert_eq!(read.range(), (11, 0, length));
        fixture.serve_read(&read);
        assert_eq!(fixture.data(call), contents(11)[..length as usize]);
        fixture.assert_idle();
        follow(&mut fixture, handle, EXTENT + u64::from(length));
        assert_eq!(fixture.expect_one().to, to);
    }
}

#[test]
fn follower_returns_to_the_master_with_a_growing_backoff_when_the_primary_fails() {
    type Failure = fn(&mut Fixture, &Sent);
    let failures: [Failure; 4] = [
        |fixture, next| fixture.reject_read(next, not_ready()),
        |fixture, next| _ = fixture.disconnect(&next.to),
        |fixture, next| fixture.deliver(next, 0, Vec::new()),
        |fixture, next| fixture.deliver(next, 0, bytes(9)),
    ];
    let (mut fixture, _, call, mut next) = waiting();
    for (fail, max_ms) in failures.into_iter().zip([20, 40, 80, 160]) {
        fail(&mut fixture, &next);
        assert_eq!(fixture.table_size("reads of chunkservers"), 0);
        let (request, waited) = fixture.wait_for_message();
        assert_backoff(waited, max_ms);
        fixture.locate(&request, &with_tail(0));
        next = fixture.expect_one();
    }
    fixture.deliver(&next, 0, bytes(3));
    assert_eq!(fixture.data(call), bytes(3));
    fixture.assert_idle();
}

#[test]
fn silent_primary_is_located_again_when_its_location_expires() {
    let (mut fixture, _, call, next) = waiting();
    fixture.disconnect("s3");
    let (request, waited) = fixture.wait_for_message();
    assert_eq!((&*request.to, waited, fixture.table_size("reads of chunkservers")), ("m1", 30_000, 0));
    fixture.serve_read(&next);
    assert!(!fixture.results.contains_key(&call));
}

#[test]
fn master_is_polled_while_there_is_no_primary() {
    let mut no_primary = with_tail(0);
    no_primary.tail.as_mut().unwrap().replicas.clear();
    let quorum_lost = MasterError::QuorumLost { chunk: ChunkId(11), needed: 2, answered: 1 };
    for response in
        [Ok(MasterReply::Located(plan(&[&[1]]))), Ok(MasterReply::Located(no_primary)), Err(quorum_lost)]
    {
        let (mut fixture, _, _, request) = locating();
        fixture.reply(&request, response);
        let (retry, waited) = fixture.wait_for_message();
        assert_eq!((retry.body(), waited), (request.body(), 1_000));
    }
}

#[test]
fn follower_outlasts_the_operation_deadline() {
    let (mut fixture, _, call, request) = locating();
    fixture.run_timers_for(60_000);
    let last = fixture.take_sent().pop().unwrap();
    assert!(last.at == 60_000 && last.request() != request.request() && !fixture.results.contains_key(&call));
}

#[test]
fn errors_from_the_master_end_the_call() {
    let changed = MasterError::Changed("/f".into());
    for (error, expected) in [
        (MasterError::NotFound("7".into()), ClientError::Stale("/f".into())),
        (changed.clone(), ClientError::Master(changed)),
    ] {
        let (mut fixture, _, call, request) = locating();
        fixture.reply(&request, Err(error));
        assert_eq!(fixture.error(call), expected);
        fixture.assert_idle();
    }
    let (mut fixture, _, call, request) = locating();
    fixture.reply(&request, Ok(MasterReply::Done));
    assert!(matches!(fixture.error(call), ClientError::Master(MasterError::Protocol(_))));
}

#[test]
fn releasing_a_handle_cancels_only_its_own_followers() {
    let (mut fixture, handle, call, _) = waiting();
    fixture.start(ClientRequest::Release { handle: HandleId(handle.0 + 1) });
    assert!(!fixture.results.contains_key(&call));
    fixture.start(ClientRequest::Release { handle });
    assert_eq!(fixture.error(call), ClientError::BadHandle);
    fixture.assert_idle();
}
