//! Calls that wait for a file to grow.

use super::driver::*;
use super::*;

/// A file with one extent, and `committed` bytes in its tail: chunk 11, with server 2 as the primary.
fn with_tail(committed: u64) -> FilePlan {
    let mut plan = plan(&[&[1], &[2, 3]]);
    plan.extents[1].length = committed;
    plan.tail = Some(plan.extents[1].clone());
    plan.length = EXTENT + committed;
    plan
}

fn follow(d: &mut Driver, handle: HandleId, offset: u64) -> CallId {
    d.call(ClientRequest::Follow { handle, offset, length: 8 })
}

/// Starts to follow a file at its end, and returns the request to the master.
fn locating() -> (Driver, HandleId, CallId, Sent) {
    let (mut d, handle) = Driver::reading(&plan(&[&[1]]));
    let call = follow(&mut d, handle, EXTENT);
    let request = d.one();
    assert!(matches!(request.body(), MasterRequest::LocateFile { file: FILE, offset: EXTENT, .. }));
    (d, handle, call, request)
}

/// Like [`locating`], but returns the request to the primary.
fn waiting() -> (Driver, HandleId, CallId, Sent) {
    let (mut d, handle, call, request) = locating();
    d.locate(&request, &with_tail(0));
    let next = d.one();
    assert!(matches!(next.message, Message::Read(ReadMessage::Next { .. })));
    assert_eq!((&*next.to, next.range()), ("s2", (11, 0, 8)));
    (d, handle, call, next)
}

#[test]
fn next_call_goes_to_the_same_primary_while_its_location_is_valid() {
    for (delay, offset, to) in
        [(0, EXTENT + 8, "s2"), (29_999, EXTENT, "s2"), (30_000, EXTENT + 8, "m1"), (0, EXTENT - 1, "m1")]
    {
        let (mut d, handle, call, next) = waiting();
        d.serve(&next);
        assert_eq!(d.data(call), contents(11)[..8]);
        d.assert_idle();
        d.pass(delay);
        follow(&mut d, handle, offset);
        let sent = d.one();
        assert_eq!(sent.to, to, "offset {offset} after {delay} ms");
        assert!(to == "m1" || sent.range() == (11, offset - EXTENT, 8));
    }
}

#[test]
fn available_data_is_read_and_only_a_follower_that_caught_up_remembers_the_tail() {
    for (committed, length, to) in [(5, 5, "s2"), (8, 8, "s2"), (9, 8, "m1")] {
        let (mut d, handle, call, request) = locating();
        d.locate(&request, &with_tail(committed));
        let read = d.one();
        assert_eq!(read.range(), (11, 0, length));
        d.serve(&read);
        assert_eq!(d.data(call), contents(11)[..length as usize]);
        d.assert_idle();
        follow(&mut d, handle, EXTENT + u64::from(length));
        assert_eq!(d.one().to, to);
    }
}

#[test]
fn follower_returns_to_the_master_with_a_growing_backoff_when_the_primary_fails() {
    type Failure = fn(&mut Driver, &Sent);
    let failures: [Failure; 4] = [
        |d, next| d.reject(next, not_ready()),
        |d, next| d.disconnect(&next.to),
        |d, next| d.deliver(next, 0, Vec::new()),
        |d, next| d.deliver(next, 0, bytes(9)),
    ];
    let (mut d, _, call, mut next) = waiting();
    for (fail, longest) in failures.into_iter().zip([20, 40, 80, 160]) {
        fail(&mut d, &next);
        assert_eq!(d.table("reads of chunkservers"), 0);
        let (request, waited) = d.wait();
        assert_backoff(waited, longest);
        d.locate(&request, &with_tail(0));
        next = d.one();
    }
    d.deliver(&next, 0, bytes(3));
    assert_eq!(d.data(call), bytes(3));
    d.assert_idle();
}

#[test]
fn silent_primary_is_located_again_when_its_location_expires() {
    let (mut d, _, call, next) = waiting();
    d.disconnect("s3");
    let (request, waited) = d.wait();
    assert_eq!((&*request.to, waited, d.table("reads of chunkservers")), ("m1", 30_000, 0));
    d.serve(&next);
    assert!(!d.results.contains_key(&call));
}

#[test]
fn master_is_polled_while_there_is_no_primary() {
    let mut no_primary = with_tail(0);
    no_primary.tail.as_mut().unwrap().replicas.clear();
    let quorum_lost = MasterError::QuorumLost { chunk: ChunkId(11), needed: 2, answered: 1 };
    for response in
        [Ok(MasterReply::Located(plan(&[&[1]]))), Ok(MasterReply::Located(no_primary)), Err(quorum_lost)]
    {
        let (mut d, _, _, request) = locating();
        d.reply(&request, response);
        let (again, waited) = d.wait();
        assert_eq!((again.body(), waited), (request.body(), 1_000));
    }
}

#[test]
fn follower_outlasts_the_operation_deadline() {
    let (mut d, _, call, request) = locating();
    d.pass(60_000);
    let last = d.take().pop().unwrap();
    assert!(last.at == 60_000 && last.request() != request.request() && !d.results.contains_key(&call));
}

#[test]
fn errors_from_the_master_end_the_call() {
    let changed = MasterError::Changed("/f".into());
    for (error, expected) in [
        (MasterError::NotFound("7".into()), ClientError::Stale("/f".into())),
        (changed.clone(), ClientError::Master(changed)),
    ] {
        let (mut d, _, call, request) = locating();
        d.reply(&request, Err(error));
        assert_eq!(d.error(call), expected);
        d.assert_idle();
    }
    let (mut d, _, call, request) = locating();
    d.reply(&request, Ok(MasterReply::Done));
    assert!(matches!(d.error(call), ClientError::Master(MasterError::Protocol(_))));
}

#[test]
fn releasing_a_handle_cancels_only_its_own_followers() {
    let (mut d, handle, call, _) = waiting();
    d.call(ClientRequest::Release { handle: HandleId(handle.0 + 1) });
    assert!(!d.results.contains_key(&call));
    d.call(ClientRequest::Release { handle });
    assert_eq!(d.error(call), ClientError::BadHandle);
    d.assert_idle();
}
