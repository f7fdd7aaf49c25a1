//! Opening a file for appends, batching records, flushing and closing.

use super::*;
use crate::AppendMode;

pub(super) const HANDLE: HandleId = HandleId(1);
pub(super) const NODE: FileId = FileId(7);
const CONTENT: FileId = FileId(8);
const TERM: ExclusiveWriter = ExclusiveWriter(3);
pub(super) const CLOSE: ClientRequest = ClientRequest::Close { handle: HANDLE };
pub(super) const FLUSH: ClientRequest = ClientRequest::Flush { handle: HANDLE };

pub(super) fn status() -> FileStatus {
    let path = "/log".into();
    FileStatus { path, id: CONTENT, node: NODE, length: 500, chunk_bytes: 100, ..FileStatus::default() }
}

pub(super) fn open(exclusive: bool) -> ClientRequest {
    ClientRequest::OpenAppend { path: "/log".into(), mode: AppendMode { create: None, exclusive } }
}

pub(super) fn opened(status: FileStatus) -> Fixture {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.call(0, open(false)), [Request(MasterRequest::Stat { path: "/log".into() })]);
    let response = ClientResponse::Appending { handle: HANDLE, file: CONTENT, length: 500, term: 0 };
    assert_eq!(fixture.respond(MasterReply::Status(status)), [Reply(0, Ok(response))]);
    assert!(!fixture.has_timer());
    fixture
}

/// Returns a client whose call 1 is in flight as batch 1, in tail 1 at file offset 500.
pub(super) fn in_flight() -> Fixture {
    let mut fixture = opened(status());
    assert_eq!(fixture.call(1, append(0..10)), [open_tail(&[])]);
    assert_eq!(fixture.respond(tail(1, 500)), [Join(1), batch(1, 1, 0..10)]);
    fixture
}

pub(super) fn append(range: Range<usize>) -> ClientRequest {
    ClientRequest::Append { handle: HANDLE, record: slice(range), expected: None }
}

fn append_at(expected: u64) -> ClientRequest {
    ClientRequest::Append { handle: HANDLE, record: slice(0..2), expected: Some(expected) }
}

pub(super) fn open_tail(avoid: &[u64]) -> Out {
    Request(MasterRequest::OpenTail { file: NODE, term: ExclusiveWriter::NONE, avoid: servers(avoid) })
}

pub(super) fn seal_tail(chunk: u64) -> Out {
    let chunk = ChunkId(chunk);
    let writer = WriterId::default();
    Request(MasterRequest::SealTail { file: NODE, chunk, version: VERSION, writer })
}

pub(super) fn tail(chunk: u64, offset: u64) -> MasterReply {
    MasterReply::Tail { grant: grant(chunk, 100), offset }
}

/// Returns a batch that fits into one frame.
pub(super) fn batch(chunk: u64, number: u64, range: Range<usize>) -> Out {
    Out::Batch { chunk, number, length: range.len() as u32, expected: None, offset: 0, bytes: slice(range) }
}

fn conditional(number: u64, expected: u64) -> Out {
    Out::Batch { chunk: 1, number, length: 2, expected: Some(expected), offset: 0, bytes: slice(0..2) }
}

pub(super) fn appended(call: u64, offset: u64) -> Out {
    Reply(call, Ok(ClientResponse::Appended { offset }))
}

pub(super) fn decline(fixture: &mut Fixture, number: u64, error: ChunkError) -> Vec<Out> {
    let chunk = ChunkId(1);
    let writer = fixture.writer(1);
    fixture.receive(PRIMARY, AppendMessage::Declined { chunk, version: VERSION, writer, number, error })
}

/// Returns a client that has requested exclusive access.
fn requesting_exclusive_access() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.call(0, open(true));
    assert_eq!(
        fixture.respond(MasterReply::Status(status())),
        [Request(MasterRequest::TakeTail { file: NODE })]
    );
    fixture
}

fn open_exclusive_tail() -> Out {
    Request(MasterRequest::OpenTail { file: NODE, term: TERM, avoid: Vec::new() })
}

#[test]
fn missing_file_is_created_with_the_configured_options() {
    let mut fixture = Fixture::with(ClientConfig { replication: 5, ..Cluster::config() });
    let options = StorageOptions { quorum: 4, ..StorageOptions::default() };
    let mode = AppendMode { create: Some((0o600, options)), exclusive: false };
    let options = StorageOptions { replication: 5, ..options };
    assert_eq!(
        fixture.call(0, ClientRequest::OpenAppend { path: "/log".into(), mode }),
        [Request(MasterRequest::CreateFile { path: "/log".into(), mode: 0o600, options })]
    );
    assert_eq!(fixture.reject(denied()), [error(0, denied())]);
    fixture.assert_released();
}

#[test]
fn only_regular_files_are_opened_for_appends() {
    let special = MasterError::InvalidArgument("\"/log\" is a link, a device, a pipe or a socket".into());
    for (status, expected) in [
        (FileStatus { directory: true, ..status() }, MasterError::IsADirectory("/log".into())),
        (FileStatus { kind: FileKind::Fifo, ..status() }, special),
    ] {
        let mut fixture = Fixture::new();
        fixture.call(0, open(true));
        assert_eq!(fixture.respond(MasterReply::Status(status)), [error(0, expected)]);
        fixture.assert_released();
    }
    let mut fixture = Fixture::new();
    fixture.call(0, open(false));
    assert_protocol_error(&fixture.respond(MasterReply::Done), 0);
}

#[test]
fn content_id_names_the_file_if_the_master_reports_no_node_id() {
    let status = FileStatus { node: FileId(0), ..status() };
    let request = MasterRequest::OpenTail { file: CONTENT, term: ExclusiveWriter::NONE, avoid: Vec::new() };
    assert_eq!(opened(status.clone()).call(1, append(0..1)), [Request(request)]);
    let mut fixture = Fixture::new();
    fixture.call(0, open(true));
    assert_eq!(
        fixture.respond(MasterReply::Status(status)),
        [Request(MasterRequest::TakeTail { file: CONTENT })]
    );
}

#[test]
fn exclusive_writer_opens_at_the_fenced_length_and_releases_the_file_on_close() {
    for result in [Ok(MasterReply::Done), Err(denied())] {
        let mut fixture = requesting_exclusive_access();
        assert_eq!(fixture.respond(MasterReply::Taken(TERM)), [open_exclusive_tail()]);
        assert_eq!(fixture.reject(NO_QUORUM), [Log(Level::Info)]);
        assert_eq!(fixture.after_pause(100), [open_exclusive_tail()]);
        let out = fixture.respond(tail(1, 520));
        let [Reply(0, Ok(ClientResponse::Appending { handle, length, term, .. })), Join(1)] = out[..] else {
            panic!("{out:?}")
        };
        assert_eq!((handle, length, term), (HANDLE, 520, TERM.0));
        assert!(!fixture.has_timer());

        assert_eq!(fixture.call(1, append(0..10)), [batch(1, 1, 0..10)]);
        assert_eq!(fixture.call(2, CLOSE), []);
        let release = Request(MasterRequest::ReleaseTail { file: NODE, term: TERM });
        assert_eq!(fixture.placed(1, 1, 10), [appended(1, 520), release.clone()]);
        assert_eq!(fixture.call(3, FLUSH), [done(3)]);
        assert_eq!(fixture.run_timers_for(59_999), []);
        let expected = result.clone().map_or_else(|reason| error(2, reason), |_| done(2));
        assert_eq!(fixture.respond_to(release, result), [expected]);
        fixture.assert_released();
    }
}

#[test]
fn failed_exclusive_open_leaves_no_handle() {
    assert_eq!(requesting_exclusive_access().reject(denied()), [error(0, denied())]);
    assert_protocol_error(&requesting_exclusive_access().respond(MasterReply::Done), 0);
    let mut fixture = requesting_exclusive_access();
    fixture.respond(MasterReply::Taken(TERM));
    assert_eq!(fixture.reject(denied()), [error(0, denied())]);
    fixture.assert_released();
}

#[test]
fn record_must_fit_into_a_chunk_and_a_batch() {
    for (chunk_bytes, length, max) in [(100, 0, 100), (100, 101, 100), (64 << 20, (16 << 20) + 1, 16 << 20)] {
        let mut fixture = opened(FileStatus { chunk_bytes, ..status() });
        let request =
            ClientRequest::Append { handle: HANDLE, record: vec![0; length].into(), expected: None };
        let text =
            format!("/log: a record must be 1 to {max} bytes long, not {length}; split longer records");
        assert_eq!(fixture.call(1, request), [error(1, MasterError::InvalidArgument(text))]);
        assert_eq!(fixture.call(2, FLUSH), [done(2)]);
        assert_eq!(fixture.call(3, append(0..100)), [open_tail(&[])]);
    }
}

#[test]
fn waiting_records_share_a_batch_of_up_to_one_frame_or_chunk() {
    for (chunk_bytes, max) in [(100, 16), (12, 12)] {
        let mut fixture = opened(FileStatus { chunk_bytes, ..status() });
        assert_eq!(fixture.call(1, append(0..10)), [open_tail(&[])]);
        for (call, range) in [(2, 0..6), (3, 6..max), (4, 20..21)] {
            assert_eq!(fixture.call(call, append(range)), []);
        }
        assert!(!fixture.has_timer());
        assert_eq!(fixture.respond(tail(1, 500)), [Join(1), batch(1, 1, 0..10)]);
        assert_eq!(fixture.placed(1, 1, 10), [appended(1, 500), batch(1, 2, 0..max)]);
        // Another writer has appended in between.
        assert_eq!(
            fixture.placed(1, 2, 30 + max as u64),
            [appended(2, 530), appended(3, 536), batch(1, 3, 20..21)]
        );
        assert_eq!(fixture.placed(1, 3, 60), [appended(4, 559)]);
        assert!(!fixture.has_timer());
    }
}

#[test]
fn conditional_record_has_its_own_batch_and_fails_alone() {
    let mut fixture = in_flight();
    for (call, request) in [(2, append(0..2)), (3, append_at(512)), (4, append(0..2)), (5, append_at(499))] {
        assert_eq!(fixture.call(call, request), []);
    }
    assert_eq!(fixture.placed(1, 1, 10), [appended(1, 500), batch(1, 2, 0..2)]);
    assert_eq!(fixture.placed(1, 2, 12), [appended(2, 510), conditional(3, 12)]);
    assert_eq!(fixture.placed(1, 3, 14), [appended(3, 512), batch(1, 4, 0..2)]);
    assert_eq!(fixture.placed(1, 4, 16), [appended(4, 514), conditional(5, u64::MAX)]);
    assert_eq!(fixture.call(6, FLUSH), []);
    assert_eq!(fixture.call(7, append(0..2)), []);
    assert_eq!(
        decline(&mut fixture, 5, ChunkError::EndsElsewhere { chunk: ChunkId(1), end: 16 }),
        [
            error(5, ClientError::LengthDiffers { path: "/log".into(), length: 516 }),
            done(6),
            batch(1, 6, 0..2)
        ]
    );
}

#[test]
fn long_record_is_sent_in_frames_unless_the_tail_is_known_to_be_too_full() {
    let frames = |length: usize| -> Vec<Out> {
        let frame = |at: usize| {
            let bytes = slice(at..length.min(at + 16));
            let length = length as u32;
            Out::Batch { chunk: 1, number: 2, length, expected: None, offset: at as u64, bytes }
        };
        (0..length).step_by(16).map(frame).collect()
    };
    let seal = vec![Log(Level::Debug), seal_tail(1)];
    for (filled, length, expected) in
        [(60, 40, frames(40)), (61, 40, seal.clone()), (90, 16, frames(16)), (90, 17, seal)]
    {
        let mut fixture = in_flight();
        fixture.placed(1, 1, filled);
        assert_eq!(fixture.call(2, append(0..length)), expected, "{length} bytes after {filled}");
    }
}

#[test]
fn flush_waits_only_for_earlier_records_and_close_for_all() {
    let mut fixture = in_flight();
    for (call, request) in [(2, FLUSH), (3, FLUSH), (4, append(0..5)), (5, FLUSH), (6, CLOSE)] {
        assert_eq!(fixture.call(call, request), []);
    }
    assert_eq!(fixture.call(7, CLOSE), [error(7, ClientError::BadHandle)]);
    assert_eq!(fixture.call(8, append(0..5)), [error(8, ClientError::BadHandle)]);
    assert_eq!(fixture.placed(1, 1, 10), [appended(1, 500), done(2), done(3), batch(1, 2, 0..5)]);
    assert_eq!(fixture.placed(1, 2, 15), [appended(4, 510), done(5), done(6)]);
    fixture.assert_released();
    assert_eq!(fixture.call(9, FLUSH), [error(9, ClientError::BadHandle)]);
}

#[test]
fn messages_about_another_batch_writer_or_tail_are_ignored() {
    let mut fixture = in_flight();
    let own_writer = fixture.writer(1);
    for (from, chunk, version, writer, number) in [
        ("s2", 1, 1, own_writer, 1),
        (PRIMARY, 2, 1, own_writer, 1),
        (PRIMARY, 1, 2, own_writer, 1),
        (PRIMARY, 1, 1, WriterId(2), 1),
        (PRIMARY, 1, 1, own_writer, 2),
    ] {
        let chunk = ChunkId(chunk);
        let version = ChunkVersion(version);
        let mark = WriterMark { writer, number, end: 10 };
        assert_eq!(fixture.receive(from, AppendMessage::Placed { chunk, version, mark }), []);
        let error = ChunkError::NoSpace;
        assert_eq!(
            fixture.receive(from, AppendMessage::Declined { chunk, version, writer, number, error }),
            []
        );
    }
    assert_eq!(fixture.disconnect("s2"), []);
    assert_eq!(fixture.placed(1, 1, 10), [appended(1, 500)]);
    assert_eq!(decline(&mut fixture, 1, ChunkError::NoSpace), []);
    assert_eq!(fixture.call(2, append(0..5)), [batch(1, 2, 0..5)]);
}

#[test]
fn failure_of_a_tail_reaches_all_of_its_appenders() {
    let mut fixture = in_flight();
    fixture.call(2, open(false));
    fixture.respond(MasterReply::Status(status()));
    fixture.call(3, ClientRequest::Append { handle: HandleId(2), record: slice(0..5), expected: None });
    assert_eq!(fixture.respond(tail(1, 500)), [Join(1), batch(1, 1, 0..5)]);
    assert_ne!(fixture.writers[0], fixture.writers[1]);
    let log = Log(Level::Debug);
    assert_eq!(fixture.failed(1, ChunkError::NoSpace), [log.clone(), log, seal_tail(1), seal_tail(1)]);
}
