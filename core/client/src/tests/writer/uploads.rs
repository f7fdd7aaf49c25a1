//! The window, the frames and the sequence of chunks of an upload.

use super::*;

const HANDLE: HandleId = HandleId(1);
pub(crate) const UPLOAD: UploadId = UploadId(5);
pub(crate) const CLOSE: ClientRequest = ClientRequest::Close { handle: HANDLE };
pub(crate) const ABORT: ClientRequest = ClientRequest::Abort { handle: HANDLE };
pub(crate) const ABORT_UPLOAD: Out = Request(MasterRequest::AbortUpload { upload: UPLOAD });
const KEEP_UPLOAD: Out = Request(MasterRequest::KeepUpload { upload: UPLOAD });

pub(crate) fn created(config: ClientConfig) -> Fixture {
    let mut fixture = Fixture::with(config);
    let options = StorageOptions::default();
    fixture.call(0, ClientRequest::Create { path: "/a".into(), replace: false, mode: 0o644, options });
    fixture.respond(MasterReply::Upload { upload: UPLOAD, options });
    fixture
}

/// Returns a client that has sent the first `length` bytes to chunk 1, which holds 100 bytes.
pub(crate) fn writing(length: usize) -> Fixture {
    let mut fixture = created(Cluster::config());
    assert_eq!(fixture.call(1, write(0..length)), [done(1), open_chunk(0, &[])]);
    fixture.respond(granted(1, 100));
    fixture
}

pub(crate) fn write(range: Range<usize>) -> ClientRequest {
    ClientRequest::Write { handle: HANDLE, data: slice(range) }
}

pub(crate) fn granted(chunk: u64, capacity: u64) -> MasterReply {
    MasterReply::Grant(grant(chunk, capacity))
}

pub(crate) fn sealed(chunk: u64, length: u64) -> MasterReply {
    MasterReply::Sealed(sealed_chunk(chunk, length))
}

pub(crate) fn open_chunk(ordinal: u32, avoid: &[u64]) -> Out {
    Request(MasterRequest::OpenChunk { upload: UPLOAD, ordinal, avoid: servers(avoid) })
}

pub(crate) fn seal(chunk: u64, length: Option<u64>) -> Out {
    Request(MasterRequest::SealChunk { upload: UPLOAD, chunk: ChunkId(chunk), version: VERSION, length })
}

pub(crate) fn complete(length: u64) -> Out {
    Request(MasterRequest::CompleteUpload { upload: UPLOAD, length })
}

/// Returns the first record of a chunk.
pub(crate) fn first_record(chunk: u64, range: Range<usize>) -> Out {
    Out::Data { chunk, record: 1, committed: 0, offset: 0, bytes: slice(range) }
}

/// Returns a record of chunk 1.
fn record(record: u64, committed: u64, range: Range<usize>) -> Out {
    Out::Data { chunk: 1, record, committed, offset: range.start as u64, bytes: slice(range) }
}

fn committed(chunk: u64, end: u64, everywhere: u64) -> AppendMessage {
    AppendMessage::Committed { chunk: ChunkId(chunk), version: VERSION, end, record: 0, everywhere }
}

/// Reports that all replicas have a chunk up to `end`.
pub(crate) fn commit(fixture: &mut Fixture, chunk: u64, end: u64) -> Vec<Out> {
    fixture.receive(PRIMARY, committed(chunk, end, end))
}

#[test]
fn last_chunk_is_sealed_by_the_request_that_completes_the_upload() {
    let mut fixture = writing(20);
    assert_eq!(fixture.call(2, CLOSE), []);
    assert_eq!(fixture.call(3, CLOSE), [error(3, ClientError::BadHandle)]);
    assert_eq!(fixture.call(4, write(20..30)), [error(4, ClientError::BadHandle)]);
    assert_eq!(commit(&mut fixture, 1, 16), []);
    assert_eq!(commit(&mut fixture, 1, 20), [complete(20)]);
    assert!(!fixture.has_timer());
    assert_eq!(commit(&mut fixture, 1, 20), []);
    let status = FileStatus { length: 20, ..FileStatus::default() };
    assert_eq!(
        fixture.respond(MasterReply::Status(status.clone())),
        [Reply(2, Ok(ClientResponse::Status(status)))]
    );
    fixture.assert_released();
}

#[test]
fn file_that_exactly_fills_a_chunk_opens_no_other() {
    let mut fixture = created(Cluster::config());
    fixture.call(1, write(0..20));
    assert_eq!(fixture.respond(granted(1, 20)), [Open(1), record(1, 0, 0..16), record(2, 0, 16..20)]);
    assert_eq!(commit(&mut fixture, 1, 16), []);
    assert_eq!(commit(&mut fixture, 1, 20), [seal(1, Some(20))]);
    assert_eq!(fixture.call(2, CLOSE), []);
    assert_eq!(fixture.respond(sealed(1, 20)), [complete(20)]);
    assert!(!fixture.has_timer());
}

#[test]
fn next_chunk_is_opened_early_but_gets_no_data_while_the_length_before_it_is_uncertain() {
    let mut fixture = created(Cluster::config());
    fixture.call(1, write(0..15));
    assert_eq!(fixture.respond(granted(1, 10)), [Open(1), record(1, 0, 0..10), open_chunk(1, &[])]);
    assert_eq!(fixture.respond(granted(2, 100)), [Open(2)]);
    assert_eq!(fixture.failed(1, ChunkError::NoSpace), [Log(Level::Warn), seal(1, None)]);
    assert_eq!(fixture.call(2, CLOSE), []);
    assert_eq!(fixture.respond(sealed(1, 4)), [first_record(2, 4..15)]);
    assert_eq!(commit(&mut fixture, 2, 11), [complete(15)]);
}

#[test]
fn next_chunk_is_opened_for_a_blocked_write_before_the_window_has_room() {
    let mut fixture = created(Cluster::config());
    fixture.call(1, write(0..64));
    fixture.respond(granted(1, 64));
    assert_eq!(fixture.call(2, write(64..80)), [open_chunk(1, &[])]);
    assert_eq!(fixture.respond(granted(2, 64)), [Open(2)]);
    assert!(commit(&mut fixture, 1, 64).contains(&first_record(2, 64..80)));
}

#[test]
fn at_most_three_chunks_are_in_progress() {
    let mut fixture = created(Cluster::config());
    fixture.call(1, write(0..35));
    assert_eq!(fixture.call(2, CLOSE), []);
    for (chunk, range) in [(1, 0..10), (2, 10..20), (3, 20..30)] {
        let mut expected = vec![Open(chunk), first_record(chunk, range)];
        expected.extend((chunk < 3).then(|| open_chunk(chunk as u32, &[])));
        assert_eq!(fixture.respond_to(open_chunk(chunk as u32 - 1, &[]), Ok(granted(chunk, 10))), expected);
        assert_eq!(commit(&mut fixture, chunk, 10), [seal(chunk, Some(10))]);
    }
    assert_eq!(fixture.respond_to(seal(2, Some(10)), Ok(sealed(2, 10))), [open_chunk(3, &[])]);
    assert_eq!(fixture.respond(granted(4, 10)), [Open(4), first_record(4, 30..35)]);
    assert_eq!(fixture.respond(sealed(3, 10)), []);
    assert_eq!(commit(&mut fixture, 4, 5), [seal(4, Some(5))], "an earlier chunk is not sealed yet");
    assert_eq!(fixture.respond(sealed(4, 5)), []);
    assert_eq!(fixture.respond(sealed(1, 10)), [complete(35)]);
}

#[test]
fn write_completes_as_soon_as_it_fits_into_the_window() {
    let mut fixture = writing(48);
    assert_eq!(fixture.call(2, write(48..64)), [done(2), record(4, 0, 48..64)]);
    assert_eq!(fixture.call(3, write(64..80)), []);
    assert_eq!(fixture.call(4, write(80..84)), []);
    assert_eq!(commit(&mut fixture, 1, 15), []);
    assert_eq!(commit(&mut fixture, 1, 16), [done(3), record(5, 16, 64..80)]);
    assert_eq!(commit(&mut fixture, 1, 20), [done(4), record(6, 20, 80..84)]);
}

#[test]
fn write_larger_than_the_window_is_accepted_but_sent_one_window_at_a_time() {
    let mut fixture = writing(100);
    assert_eq!(commit(&mut fixture, 1, 16), [record(5, 16, 64..80)]);
    assert_eq!(commit(&mut fixture, 1, 48), [record(6, 48, 80..96), record(7, 48, 96..100)]);
}

#[test]
fn small_writes_are_held_back_only_while_more_may_follow_before_the_next_commit() {
    let holding = || {
        let mut fixture = writing(10);
        assert_eq!(fixture.call(2, write(10..13)), [done(2)]);
        assert_eq!(fixture.call(3, write(13..16)), [done(3)]);
        fixture
    };
    assert_eq!(commit(&mut holding(), 1, 10), [record(2, 10, 10..16)]);
    assert_eq!(holding().call(4, CLOSE), [record(2, 0, 10..16)]);
    assert_eq!(holding().call(4, write(16..80)), [record(2, 0, 10..16)], "the caller is blocked");
    assert_eq!(holding().call(4, write(16..20)), [done(4), record(2, 0, 10..16), record(3, 0, 16..20)]);
    let mut fixture = holding();
    for range in [16..19, 19..22, 22..25] {
        assert_eq!(fixture.call(4, write(range)), [done(4)]);
    }
    assert_eq!(fixture.call(5, write(25..26)), [done(5), record(2, 0, 10..26)], "a frame is full");
}

#[test]
fn seal_waits_for_the_slowest_replica_unless_it_catches_up_or_fails() {
    type Event = fn(&mut Fixture) -> Vec<Out>;
    let events: [Event; 4] = [
        |fixture| fixture.after(50),
        |fixture| commit(fixture, 1, 10),
        |fixture| fixture.failed(1, ChunkError::NoSpace),
        |fixture| fixture.disconnect(PRIMARY),
    ];
    let sending = |capacity| {
        let mut fixture = created(ClientConfig { settle_ms: 50, ..Cluster::config() });
        fixture.call(1, write(0..10));
        fixture.respond(granted(1, capacity));
        fixture
    };
    for (capacity, expected) in [(10, seal(1, Some(10))), (100, complete(10))] {
        for event in events {
            let mut fixture = sending(capacity);
            if capacity == 100 {
                fixture.call(2, CLOSE);
            }
            assert_eq!(fixture.receive(PRIMARY, committed(1, 10, 0)), []);
            assert_eq!(fixture.receive(PRIMARY, committed(1, 10, 9)), []);
            assert_eq!(fixture.disconnect("s2"), []);
            assert_eq!(event(&mut fixture), std::slice::from_ref(&expected));
        }
    }
    assert_eq!(commit(&mut sending(10), 1, 10), [seal(1, Some(10))]);

    // An older report that arrives late does not make a replica lag again.
    let mut fixture = sending(100);
    commit(&mut fixture, 1, 10);
    fixture.receive(PRIMARY, committed(1, 10, 0));
    assert_eq!(fixture.call(2, CLOSE), [complete(10)]);
}

#[test]
fn reports_from_another_server_or_about_other_data_are_ignored() {
    let mut fixture = writing(10);
    fixture.call(2, CLOSE);
    for (from, chunk, version) in [("s2", 1, 1), (PRIMARY, 2, 1), (PRIMARY, 1, 2)] {
        let chunk = ChunkId(chunk);
        let version = ChunkVersion(version);
        let server = ServerId(2);
        let committed = AppendMessage::Committed { chunk, version, end: 10, record: 1, everywhere: 10 };
        assert_eq!(fixture.receive(from, committed), []);
        let error = ChunkError::NoSpace;
        assert_eq!(fixture.receive(from, AppendMessage::Failed { chunk, version, server, error }), []);
    }
    assert_eq!(commit(&mut fixture, 1, 11), []);
    assert_eq!(fixture.disconnect("s2"), []);
    assert_eq!(commit(&mut fixture, 1, 10), [complete(10)]);
}

#[test]
fn upload_is_kept_alive_one_interval_after_its_last_request() {
    let mut fixture = created(Cluster::config());
    assert_eq!(fixture.after(60_000), [KEEP_UPLOAD]);
    assert_eq!(fixture.reject(denied()), []);
    assert_eq!(fixture.run_timers_for(10_000), []);
    assert_eq!(fixture.call(1, write(0..10)), [done(1), open_chunk(0, &[])]);
    fixture.respond(granted(1, 100));
    commit(&mut fixture, 1, 10);
    assert_eq!(fixture.after(60_000), [KEEP_UPLOAD]);
    assert_eq!(fixture.after(60_000), [KEEP_UPLOAD]);
}

#[test]
fn keepalive_that_is_overtaken_by_the_completion_does_not_fail_the_upload() {
    let mut fixture = created(Cluster::config());
    assert_eq!(fixture.after(60_000), [KEEP_UPLOAD]);
    assert_eq!(fixture.call(1, CLOSE), [complete(0)]);
    assert_eq!(fixture.respond_to(KEEP_UPLOAD, Err(MasterError::UploadGone(UPLOAD))), []);
    let status = FileStatus::default();
    assert_eq!(
        fixture.respond(MasterReply::Status(status.clone())),
        [Reply(1, Ok(ClientResponse::Status(status)))]
    );
}
