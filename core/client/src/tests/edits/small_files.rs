//! When a new file goes into a pack, and when it becomes an upload.

use super::packs::*;
use super::*;
use crate::SmallFile;
use crate::tests::writer::uploads::{UPLOAD, commit, complete, first_record, granted, open_chunk};

/// The handle of the first file. The pack's appender has the first handle.
const HANDLE: HandleId = HandleId(2);
const PATH: &str = "/dir/a";
const CLOSE: ClientRequest = ClientRequest::Close { handle: HANDLE };

fn create_with(path: &str, options: StorageOptions) -> ClientRequest {
    ClientRequest::Create { path: path.into(), replace: true, mode: 0o600, options }
}

fn create(path: &str) -> ClientRequest {
    create_with(path, StorageOptions::default())
}

fn write(data: Bytes) -> ClientRequest {
    ClientRequest::Write { handle: HANDLE, data }
}

fn stat(path: &str) -> Out {
    Request(MasterRequest::Stat { path: path.into() })
}

fn check(path: &str) -> Out {
    Request(MasterRequest::CheckCreate { path: path.into(), replace: true, mode: 0o600 })
}

fn begin_upload_with(options: StorageOptions) -> Out {
    Request(MasterRequest::BeginUpload { path: PATH.into(), replace: true, mode: 0o600, options })
}

fn begin_upload() -> Out {
    begin_upload_with(StorageOptions::default())
}

fn upload() -> MasterReply {
    MasterReply::Upload { upload: UPLOAD, options: StorageOptions::default() }
}

fn created() -> Out {
    Reply(2, Ok(ClientResponse::Created { handle: HANDLE, chunk_bytes: 0, upload: UploadId(0) }))
}

fn directory(key: u64) -> MasterReply {
    MasterReply::Status(FileStatus { pack_key: PackKey(key), ..FileStatus::default() })
}

fn make(piece: Option<Piece>) -> Out {
    apply(PACK, vec![Edit::Make { path: PATH.into(), replace: true, mode: 0o600, modified: None, piece }])
}

/// Returns a client with a buffered file. The request for the key of its directory is open.
fn buffering(chunk_bytes: u64) -> Fixture {
    let mut fixture = with_pack(chunk_bytes);
    assert_eq!(fixture.call(2, create(PATH)), [stat("/dir"), check(PATH)]);
    assert_eq!(fixture.respond(MasterReply::Done), [created()]);
    fixture
}

fn small_file(data: Bytes) -> SmallFile {
    SmallFile { path: PATH.into(), replaces: Replaces::Nothing, mode: 0o600, notes: "etag".into(), data }
}

fn publish(data: Bytes) -> ClientRequest {
    let (pack_key, options) = Default::default();
    ClientRequest::PublishSmall { file: small_file(data), pack_key, options }
}

#[test]
fn second_file_opens_a_pack_for_the_later_ones() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.call(1, create(PATH)), [begin_upload()]);
    assert_eq!(fixture.call(2, create(PATH)), [begin_pack(), begin_upload()]);
    assert_eq!(fixture.call(3, create(PATH)), [begin_upload()]);
    assert_eq!(fixture.respond_to(begin_pack(), Ok(pack(PACK, 100))), []);
    assert_eq!(fixture.run_timers_for(4_000), []);
    assert_eq!(fixture.call(4, create(PATH)), [stat("/dir"), check(PATH)]);
    assert_eq!(fixture.after(5_000), [end_pack(PACK)], "a new file counts as a use of the pack");
}

#[test]
fn files_are_not_packed_for_a_while_after_the_master_offers_no_shared_pack() {
    let unshared_pack = MasterReply::Pack(Pack { file: FileId(PACK), chunk_bytes: 100, alone: true });
    for (result, ms) in [(Err(denied()), 60_000), (Ok(unshared_pack), 1_000)] {
        let mut fixture = Fixture::new();
        fixture.call(1, create(PATH));
        fixture.call(2, create(PATH));
        fixture.respond_to(begin_pack(), result);
        fixture.jump(ms - 1);
        assert_eq!(fixture.call(3, create(PATH)), [begin_upload()]);
        fixture.jump(1);
        assert_eq!(fixture.call(4, create(PATH)), [begin_pack(), begin_upload()]);
    }
}

#[test]
fn file_with_asynchronous_durability_never_opens_a_pack() {
    let options = StorageOptions { durability: Durability::Async, ..StorageOptions::default() };
    let mut fixture = with_pack(100);
    for call in 2..5 {
        assert_eq!(fixture.call(call, create_with(PATH, options)), [begin_upload_with(options)]);
    }
}

#[test]
fn small_file_is_stored_with_one_edit_once_its_directory_key_is_known() {
    let mut fixture = buffering(100);
    assert_eq!(fixture.call(3, write(slice(0..50))), [done(3)]);
    assert_eq!(fixture.call(4, write(slice(50..99))), [done(4)]);
    assert_eq!(fixture.call(5, CLOSE), []);
    let out = fixture.respond(directory(0));
    assert_eq!(fixture.store(out), [make(Some(piece(1_000, &bytes(99))))]);
    let status = FileStatus { length: 99, ..FileStatus::default() };
    let named = FileStatus { path: PATH.into(), ..status.clone() };
    assert_eq!(
        fixture.respond(MasterReply::Edited { edits: vec![Edited::Made(status)] }),
        [Reply(5, Ok(ClientResponse::Status(named)))]
    );
    assert_eq!(fixture.after(5_000), [end_pack(PACK)]);
    fixture.assert_released();
}

#[test]
fn pack_is_chosen_by_the_key_of_the_directory_unless_the_caller_sets_one() {
    for (result, own_key, expected) in [
        (Ok(directory(0)), None, make(None)),
        (Ok(directory(1)), None, begin_pack()),
        (Err(denied()), None, make(None)),
        (Ok(directory(1)), Some(0), make(None)),
        (Ok(directory(0)), Some(1), begin_pack()),
    ] {
        let mut fixture = buffering(100);
        assert_eq!(fixture.respond_to(stat("/dir"), result), []);
        if let Some(key) = own_key {
            fixture.call(3, ClientRequest::SetPackKey { handle: HANDLE, pack_key: PackKey(key) });
        }
        assert_eq!(fixture.call(4, CLOSE), [expected]);
    }
}

#[test]
fn directory_key_is_requested_once_and_cached_for_a_second() {
    let mut fixture = buffering(100);
    assert_eq!(fixture.call(3, create("/dir/b")), [check("/dir/b")]);
    fixture.jump(500);
    fixture.respond_to(stat("/dir"), Ok(directory(0)));
    fixture.jump(999);
    assert_eq!(fixture.call(4, create(PATH)), [check(PATH)]);
    fixture.jump(1);
    assert_eq!(fixture.call(5, create(PATH)), [stat("/dir"), check(PATH)]);
    // An error is not cached.
    fixture.respond_to(stat("/dir"), Err(denied()));
    assert_eq!(fixture.call(6, create(PATH)), [stat("/dir"), check(PATH)]);
    assert_eq!(fixture.call(7, create("/a")), [stat("/"), check("/a")]);
    assert_eq!(fixture.call(8, create("/dir/sub/a")), [stat("/dir/sub"), check("/dir/sub/a")]);
}

#[test]
fn expired_directory_key_is_dropped_and_requested_again_on_close() {
    let mut fixture = buffering(100);
    fixture.respond(directory(0));
    fixture.jump(1_000);
    fixture.call(3, create("/other/a"));
    assert_eq!(fixture.call(4, CLOSE), [stat("/dir")]);
    assert_eq!(fixture.respond(directory(0)), [make(None)]);
}

#[test]
fn error_for_a_packed_file_names_its_path() {
    let errors: [fn(std::string::String) -> MasterError; 5] = [
        MasterError::NotFound,
        MasterError::AlreadyExists,
        MasterError::Changed,
        MasterError::IsADirectory,
        |path| MasterError::PermissionDenied { path, needs: "write".into() },
    ];
    for with_path in errors {
        let mut fixture = buffering(100);
        fixture.respond(directory(0));
        fixture.call(3, CLOSE);
        let edits = vec![Edited::Refused(with_path("".into()))];
        assert_eq!(fixture.respond(MasterReply::Edited { edits }), [error(3, with_path(PATH.into()))]);
    }
}

#[test]
fn failed_check_fails_the_creation() {
    let mut fixture = with_pack(100);
    fixture.call(2, create(PATH));
    assert_eq!(fixture.reject(denied()), [error(2, denied())]);
    fixture.call(3, create(PATH));
    assert_protocol_error(&fixture.respond(applied(0)), 3);
    assert_eq!(fixture.table_size("drafts"), 0);
}

#[test]
fn file_becomes_an_upload_at_one_chunk_or_one_mebibyte() {
    for (chunk_bytes, limit) in [(100, 100), (64 << 20, 1 << 20)] {
        let mut fixture = buffering(chunk_bytes);
        assert_eq!(fixture.call(3, write(vec![0; limit - 1].into())), [done(3)]);
        assert_eq!(fixture.call(4, write(slice(0..1))), [begin_upload()]);
    }
}

#[test]
fn limit_of_a_file_ignores_packs_with_other_options() {
    let mut fixture = with_pack(100);
    let edits = vec![FileEdit::Cut { length: 0 }];
    fixture.call(
        9,
        ClientRequest::Edit { file: FileId(9), storage: (2, 0), pack_key: PackKey::default(), edits },
    );
    fixture.respond(pack(91, 10));
    fixture.call(2, create(PATH));
    fixture.respond(MasterReply::Done);
    assert_eq!(fixture.call(3, ClientRequest::Write { handle: HandleId(3), data: slice(0..99) }), [done(3)]);
}

#[test]
fn upload_takes_over_the_buffered_data_and_the_waiting_calls_in_order() {
    let mut fixture = buffering(10);
    assert_eq!(fixture.call(3, write(slice(0..5))), [done(3)]);
    assert_eq!(fixture.call(4, write(slice(5..10))), [begin_upload()]);
    assert_eq!(fixture.call(5, write(slice(10..12))), []);
    assert_eq!(fixture.call(6, CLOSE), []);
    assert_eq!(fixture.respond(upload()), [done(4), done(5), open_chunk(0, &[])]);
    assert_eq!(fixture.table_size("drafts"), 0);
    assert_eq!(fixture.respond(granted(1, 100)), [Open(1), first_record(1, 0..12)]);
    assert_eq!(commit(&mut fixture, 1, 12), [complete(12)]);
}

#[test]
fn file_with_its_own_storage_class_becomes_an_upload_at_once() {
    let mut fixture = with_pack(100);
    fixture.call(2, create(PATH));
    assert_eq!(fixture.respond(MasterReply::Classes { classes: Vec::new() }), [created(), begin_upload()]);
    assert_eq!(fixture.call(3, write(slice(0..1))), []);
    assert_eq!(fixture.respond(upload()), [done(3), open_chunk(0, &[])]);
}

#[test]
fn waiting_calls_fail_if_the_conversion_is_rejected_or_aborted() {
    let converting = || {
        let mut fixture = buffering(10);
        fixture.call(3, write(slice(0..10)));
        fixture
    };
    assert_protocol_error(&converting().respond(MasterReply::Done), 3);
    let mut fixture = converting();
    fixture.call(4, CLOSE);
    assert_eq!(fixture.reject(denied()), [error(3, denied()), error(4, denied())]);
    assert_eq!(fixture.table_size("drafts"), 0);

    let mut fixture = converting();
    assert_eq!(
        fixture.call(4, ClientRequest::Abort { handle: HANDLE }),
        [error(3, ClientError::BadHandle), done(4)]
    );
    fixture.respond(upload());
    assert!(fixture.table_size("drafts") == 0 && fixture.table_size("writers") == 0);
}

#[test]
fn file_is_published_with_its_metadata_in_one_edit() {
    for data in [Bytes::new(), slice(0..99)] {
        let mut fixture = with_pack(100);
        let out = fixture.call(2, publish(data.clone()));
        let piece = (!data.is_empty()).then(|| piece(1_000, &data));
        let SmallFile { path, replaces, mode, notes, .. } = small_file(data);
        let status = FileStatus { path: path.clone(), notes: notes.clone(), ..FileStatus::default() };
        assert_eq!(
            fixture.store(out),
            [apply(PACK, vec![Edit::Publish { path, replaces, mode, notes, piece }])]
        );
        assert_eq!(
            fixture.respond(MasterReply::Edited { edits: vec![Edited::Made(FileStatus::default())] }),
            [Reply(2, Ok(ClientResponse::Status(status)))]
        );
    }
}

#[test]
fn file_is_not_published_unless_it_fits_into_an_open_pack() {
    assert_eq!(with_pack(100).call(2, publish(slice(0..100))), [done(2)]);
    assert_eq!(with_pack(64 << 20).call(2, publish(vec![0; 1 << 20].into())), [done(2)]);
    let mut fixture = Fixture::new();
    assert_eq!(fixture.call(1, publish(slice(0..1))), [done(1)]);
    fixture.call(2, truncate(1, 0));
    assert_eq!(fixture.call(3, publish(slice(0..1))), [done(3)]);
}
