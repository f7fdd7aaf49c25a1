//! How edits are split into pieces, assigned to packs and batched, and when packs end.

use super::*;
use cairn_core_types::time::{UnixMs, UnixNs};

pub(super) const PACK: u64 = 90;
const FILE: FileId = FileId(1);
const LARGE: usize = 7 << 20;

pub(super) fn edit(file: u64, edits: Vec<FileEdit>) -> ClientRequest {
    ClientRequest::Edit { file: FileId(file), storage: (0, 0), pack_key: PackKey::default(), edits }
}

/// Returns a call that needs no data in the pack.
pub(super) fn truncate(file: u64, length: u64) -> ClientRequest {
    edit(file, vec![FileEdit::Cut { length }])
}

pub(super) fn append_call(file: u64, data: Bytes) -> ClientRequest {
    edit(file, vec![FileEdit::Append { data }])
}

/// Gives a call another storage class, so that it needs another pack.
pub(super) fn in_other_class(mut request: ClientRequest) -> ClientRequest {
    if let ClientRequest::Edit { pack_key, .. } = &mut request {
        *pack_key = PackKey(1);
    }
    request
}

pub(super) fn begin_pack() -> Out {
    Request(MasterRequest::BeginPack { options: StorageOptions::default() })
}

pub(super) fn pack(file: u64, chunk_bytes: u64) -> MasterReply {
    MasterReply::Pack(Pack { file: FileId(file), chunk_bytes, alone: false })
}

pub(super) fn end_pack(pack: u64) -> Out {
    Request(MasterRequest::EndPack { pack: FileId(pack) })
}

pub(super) fn apply(pack: u64, edits: Vec<Edit>) -> Out {
    Request(MasterRequest::Edit { pack: FileId(pack), edits })
}

/// Returns the request that truncates each file to its length.
pub(super) fn truncations(pack: u64, truncations: &[(u64, u64)]) -> Out {
    apply(pack, truncations.iter().map(|&(file, length)| Edit::Cut { file: FileId(file), length }).collect())
}

pub(super) const APPLIED: Edited = Edited::Done { offset: 1, length: 2, content: FileId(3) };

pub(super) fn applied(count: usize) -> MasterReply {
    MasterReply::Edited { edits: vec![APPLIED; count] }
}

pub(super) fn edited(call: u64) -> Out {
    Reply(call, Ok(ClientResponse::Edited { offset: 1, length: 2, content: FileId(3) }))
}

pub(super) fn piece(at: u64, data: &[u8]) -> Piece {
    Piece { at, length: data.len() as u32, crc: crc32fast::hash(data) }
}

/// Returns a client whose call 1, which truncates file 1 to nothing, is at the master.
pub(super) fn editing(mut fixture: Fixture, chunk_bytes: u64) -> Fixture {
    assert_eq!(fixture.call(1, truncate(1, 0)), [begin_pack()]);
    assert!(!fixture.has_timer());
    assert_eq!(fixture.respond(pack(PACK, chunk_bytes)), [truncations(PACK, &[(1, 0)])]);
    fixture
}

/// Returns a client with an idle pack.
pub(super) fn with_pack(chunk_bytes: u64) -> Fixture {
    let mut fixture = editing(Fixture::with(ClientConfig::default()), chunk_bytes);
    assert_eq!(fixture.respond(applied(1)), [edited(1)]);
    fixture
}

/// Opens a new pack for a call, stores its data and returns the other outputs.
fn store_in_new_pack(fixture: &mut Fixture, request: ClientRequest, reply: MasterReply) -> Vec<Out> {
    assert_eq!(fixture.call(1, request), [begin_pack()]);
    let out = fixture.respond(reply);
    fixture.store(out)
}

#[track_caller]
fn assert_sent_as(change: FileEdit, chunk_bytes: u64, expected: Vec<Edit>) {
    let mut fixture = Fixture::with(ClientConfig::default());
    let out = store_in_new_pack(&mut fixture, edit(1, vec![change]), pack(PACK, chunk_bytes));
    assert_eq!(out, [apply(PACK, expected)]);
}

#[test]
fn data_is_split_into_pieces_of_at_most_one_chunk() {
    let file = FILE;
    let chunk = ChunkId(3);
    let data = slice(0..250);
    let pieces = [(0, 100), (100, 200), (200, 250)];
    let pieces = pieces.map(|(at, end)| (at as u64, piece(1_000 + at as u64, &data[at..end])));
    let writes = pieces.map(|(at, piece)| Edit::Write { file, offset: 7 + at, piece });
    assert_sent_as(FileEdit::Write { offset: 7, data: data.clone() }, 100, writes.into());
    let appends = pieces.map(|(_, piece)| Edit::Append { file, piece });
    assert_sent_as(FileEdit::Append { data: data.clone() }, 100, appends.into());
    for keep in [false, true] {
        let moves = pieces.map(|(at, piece)| Edit::Move {
            file,
            offset: 7 + at,
            chunk,
            from: 20 + at as u32,
            piece,
            keep,
        });
        let change = FileEdit::Move { offset: 7, chunk, at: 20, data: data.clone(), keep, shares: true };
        assert_sent_as(change, 100, moves.into());
    }
}

#[test]
fn edits_without_data_keep_their_arguments() {
    let file = FILE;
    let holder = FileId(4);
    let ms = UnixMs(5);
    let ns = UnixNs { seconds: 6, nanos: 7 };
    let mode = Some(0o600);
    let owner = Some("bob".to_string());
    let group = Some("staff".to_string());
    for (change, expected) in [
        (FileEdit::Guard { holder }, Edit::Guard { file, holder }),
        (FileEdit::Stamp { modified: ms }, Edit::Stamp { file, modified: ms }),
        (FileEdit::StampNs { modified: ns }, Edit::StampNs { file, modified: ns }),
        (
            FileEdit::SetAttributes { mode, owner: owner.clone(), group: group.clone(), modified: Some(ns) },
            Edit::SetAttributes { file, mode, owner, group, modified: Some(ns) },
        ),
    ] {
        assert_sent_as(change, 100, vec![expected]);
    }
}

#[test]
fn block_of_zeros_grows_with_the_hole_up_to_one_chunk() {
    for (length, chunk_bytes, block) in
        [(10, 1 << 20, 10), (5_000, 1 << 20, 4_096), (20 << 20, 1 << 20, 8_192), (5_000, 100, 100)]
    {
        let file = FILE;
        let piece = piece(1_000, &vec![0; block]);
        let hole = Edit::Hole { file, offset: 7, length, piece };
        assert_sent_as(FileEdit::Hole { offset: 7, length }, chunk_bytes, vec![hole]);
        let fill = Edit::Fill { file, length: 7 + length, piece };
        assert_sent_as(FileEdit::Grow { from: 7, length: 7 + length }, chunk_bytes, vec![fill]);
    }
}

#[test]
fn long_growth_is_split_into_steps_unless_no_file_can_reach_the_size() {
    const STEP: u64 = 100 * 100_000;
    for (missing, steps) in [(STEP, 1), (STEP + 1, 2), (10 * STEP, 10), (10 * STEP + 100, 1)] {
        let fill = |step: u64| {
            let length = 7 + if step == steps { missing } else { step * STEP };
            Edit::Fill { file: FILE, length, piece: piece(1_000 + (step - 1) * 100, &[0; 100]) }
        };
        assert_sent_as(FileEdit::Grow { from: 7, length: 7 + missing }, 100, (1..=steps).map(fill).collect());
    }
}

#[test]
fn moved_bytes_share_an_earlier_copy_that_contains_them() {
    let moved = |chunk, at, data, shares| {
        vec![FileEdit::Move { offset: 0, chunk: ChunkId(chunk), at, data, keep: false, shares }]
    };
    for (chunk, from, range, shares, at) in [
        (3, 20, 20..40, true, 1_000),
        (3, 25, 25..40, true, 1_005),
        (3, 20, 20..30, true, 1_000),
        (3, 25, 25..41, true, 1_020),
        (3, 19, 19..30, true, 1_020),
        (4, 20, 20..40, true, 1_020),
        (3, 20, 20..40, false, 1_020),
        // The two reads of the same extent returned different bytes.
        (3, 20, 0..20, true, 1_020),
    ] {
        let mut fixture = Fixture::new();
        let data = slice(range);
        store_in_new_pack(&mut fixture, edit(1, moved(3, 20, slice(20..40), true)), pack(PACK, 100));
        fixture.respond(applied(1));
        let out = fixture.call(2, edit(2, moved(chunk, from, data.clone(), shares)));
        let chunk = ChunkId(chunk);
        let piece = piece(at, &data);
        let expected = Edit::Move { file: FileId(2), offset: 0, chunk, from, piece, keep: false };
        assert_eq!(fixture.store(out), [apply(PACK, vec![expected])]);
    }
}

#[test]
fn result_has_the_offset_of_the_first_edit_and_the_state_after_the_last() {
    let mut fixture = with_pack(100);
    fixture.call(2, edit(1, vec![FileEdit::Cut { length: 5 }; 2]));
    let last = Edited::Done { offset: 10, length: 20, content: FileId(30) };
    let response = ClientResponse::Edited { offset: 1, length: 20, content: FileId(30) };
    assert_eq!(fixture.respond(MasterReply::Edited { edits: vec![APPLIED, last] }), [Reply(2, Ok(response))]);
}

#[test]
fn edit_shares_a_pack_unless_it_is_large_all_zeros_or_stored_differently() {
    let grow = FileEdit::Grow { from: 0, length: 9 };
    let hole = FileEdit::Hole { offset: 0, length: 9 };
    let stamp = FileEdit::Stamp { modified: UnixMs(1) };
    let guard = FileEdit::Guard { holder: FileId(4) };
    let stamp_ns = FileEdit::StampNs { modified: UnixNs::EPOCH };
    let write = |length| FileEdit::Write { offset: 0, data: vec![0; length].into() };
    let replicated = ClientRequest::Edit {
        file: FILE,
        storage: (2, 0),
        pack_key: PackKey::default(),
        edits: vec![write(1)],
    };
    let cases = [
        (edit(2, vec![write(LARGE - 1)]), true),
        (edit(2, vec![grow.clone(), write(1)]), true),
        (edit(2, vec![stamp.clone()]), true),
        (edit(2, vec![write(1), write(LARGE)]), false),
        (append_call(2, vec![0; LARGE].into()), false),
        (edit(2, vec![guard, grow, stamp]), false),
        (edit(2, vec![hole, stamp_ns]), false),
        (in_other_class(truncate(2, 0)), false),
        (replicated, false),
    ];
    for (index, (request, shares)) in cases.into_iter().enumerate() {
        let mut fixture = Fixture::new();
        fixture.call(1, truncate(1, 0));
        let out = fixture.call(2, request);
        assert_eq!(out.len(), usize::from(!shares), "case {index}");
        assert!(out.iter().all(|output| matches!(output, Request(MasterRequest::BeginPack { .. }))));
    }
    let mut fixture = with_pack(100);
    fixture.identity.user = "bob".into();
    assert_eq!(fixture.call(2, truncate(1, 0)), [begin_pack()]);
}

#[test]
fn zeros_of_all_files_share_one_pack_even_if_a_file_has_its_own() {
    let grow = |file| edit(file, vec![FileEdit::Grow { from: 0, length: 9 }]);
    let mut fixture = Fixture::new();
    assert_eq!(fixture.call(1, grow(1)), [begin_pack()]);
    assert_eq!(fixture.call(2, append_call(2, vec![0; LARGE].into())), [begin_pack()]);
    assert_eq!(fixture.call(3, grow(2)), []);
    assert_eq!(fixture.call(4, truncate(2, 0)), []);
    assert_eq!(fixture.call(5, truncate(1, 0)), [begin_pack()]);
}

#[test]
fn request_holds_at_most_a_thousand_edits_unless_one_call_has_more() {
    let mut fixture = editing(Fixture::new(), 100);
    for (call, count) in [(2, 999), (3, 1), (4, 1), (5, 1_001)] {
        assert_eq!(fixture.call(call, edit(1, vec![FileEdit::Cut { length: 0 }; count])), []);
    }
    assert_eq!(fixture.respond(applied(1)), [edited(1), truncations(PACK, &[(1, 0); 1_000])]);
    assert_eq!(fixture.respond(applied(1_000)), [edited(2), edited(3), truncations(PACK, &[(1, 0)])]);
    assert_eq!(fixture.respond(applied(1)), [edited(4), truncations(PACK, &[(1, 0); 1_001])]);
}

#[test]
fn request_holds_at_most_half_a_mebibyte_of_paths_and_metadata() {
    for (notes, count) in [((256 << 10) - 2, 2), ((256 << 10) - 1, 1)] {
        let mut fixture = editing(Fixture::new(), 100);
        let path = "/a".into();
        let replaces = Replaces::Anything;
        let notes = "n".repeat(notes);
        let file = crate::SmallFile { path, replaces, mode: 0, notes, data: Bytes::new() };
        for call in [2, 3] {
            fixture.call(call, edit(0, vec![FileEdit::Publish(file.clone())]));
        }
        let out = fixture.respond(applied(1));
        assert!(matches!(&out[1], Request(MasterRequest::Edit { edits, .. }) if edits.len() == count));
    }
}

#[test]
fn edit_waits_behind_an_earlier_one_whose_data_is_not_stored() {
    let mut fixture = with_pack(100);
    let append = fixture.call(2, append_call(1, slice(0..10)));
    assert_eq!(fixture.call(3, truncate(2, 0)), []);
    let edits = vec![
        Edit::Append { file: FILE, piece: piece(1_000, &bytes(10)) },
        Edit::Cut { file: FileId(2), length: 0 },
    ];
    assert_eq!(fixture.store(append), [apply(PACK, edits)]);
}

#[test]
fn edit_waits_only_for_older_edits_of_its_file_in_other_packs() {
    // New files all have the id 0, but are unrelated.
    for (first, second, waits) in [(1, 1, true), (1, 2, false), (0, 0, false)] {
        let mut fixture = with_pack(100);
        let older = truncations(PACK, &[(first, 5)]);
        let newer = truncations(91, &[(second, 6)]);
        fixture.call(2, truncate(first, 5));
        fixture.call(3, in_other_class(truncate(second, 6)));
        assert_eq!(fixture.call(4, truncate(1, 7)), []);
        let out = fixture.respond(pack(91, 100));
        if waits {
            assert_eq!(out, []);
            assert_eq!(fixture.respond_to(older, Ok(applied(1))), [edited(2), newer]);
            assert_eq!(fixture.respond(applied(1)), [edited(3), truncations(PACK, &[(1, 7)])]);
        } else {
            assert_eq!(out, [newer]);
        }
    }
}

#[test]
fn pack_is_kept_alive_while_it_has_edits_and_ends_when_idle() {
    let keep = [Request(MasterRequest::KeepUpload { upload: UploadId(PACK) })];
    let mut fixture = with_pack(100);
    assert_eq!(fixture.run_timers_for(2_000), []);
    assert_eq!(fixture.call(2, truncate(1, 5)), [truncations(PACK, &[(1, 5)])]);
    assert_eq!(fixture.after(3_000), keep);
    assert_eq!(fixture.after(3_000), keep);
    assert_eq!(fixture.respond_to(truncations(PACK, &[(1, 5)]), Ok(applied(1))), [edited(2)]);
    assert_eq!(fixture.after(5_000), [end_pack(PACK)]);
    fixture.assert_released();
}

#[test]
fn pack_ends_as_soon_as_it_holds_256_mebibytes() {
    let record = FileEdit::Append { data: vec![0; 16 << 20].into() };
    let mut fixture = Fixture::with(ClientConfig::default());
    store_in_new_pack(&mut fixture, edit(1, vec![record; 16]), pack(PACK, 64 << 20));
    assert_eq!(fixture.call(2, truncate(1, 0)), [begin_pack()]);
    fixture.reject(denied());
    assert_eq!(fixture.respond(applied(16)), [edited(1), end_pack(PACK)]);
    fixture.assert_released();
}

#[test]
fn new_pack_ends_the_oldest_idle_packs_of_large_files_but_two() {
    let large = Bytes::from(vec![0; LARGE]);
    let mut fixture = with_pack(100);
    for file in [2, 3, 4, 5] {
        store_in_new_pack(&mut fixture, append_call(file, large.clone()), pack(PACK + file, 64 << 20));
        // The edit of file 2 stays in flight.
        if file > 2 {
            assert_eq!(fixture.respond(applied(1)), [edited(1)]);
        }
    }
    assert_eq!(fixture.call(2, append_call(6, large)), [begin_pack(), end_pack(PACK + 3)]);
}

#[test]
fn files_get_separate_packs_for_a_second_after_the_master_forbids_sharing() {
    let unshared_pack = |file| MasterReply::Pack(Pack { file: FileId(file), chunk_bytes: 100, alone: true });
    let make = FileEdit::Make { path: "/a".into(), replace: false, mode: 0, data: Bytes::new() };
    for (ms, expected) in [(999, vec![begin_pack(); 2]), (1_000, vec![begin_pack()])] {
        let mut fixture = Fixture::new();
        for (call, request) in
            [(1, edit(0, vec![make.clone()])), (2, truncate(1, 0)), (3, truncate(2, 0)), (4, truncate(1, 5))]
        {
            fixture.call(call, request);
        }
        let text = "authentication was just enabled on the cluster; store the file again";
        assert_eq!(
            fixture.respond(unshared_pack(PACK)),
            [error(1, MasterError::Busy(text.into())), begin_pack(), truncations(PACK, &[(1, 0), (1, 5)])]
        );
        assert_eq!(fixture.respond_to(begin_pack(), Ok(unshared_pack(91))), [truncations(91, &[(2, 0)])]);
        assert_eq!(fixture.call(5, truncate(1, 6)), [], "file 1 keeps its pack");
        fixture.jump(ms);
        assert_eq!([fixture.call(6, truncate(3, 0)), fixture.call(7, truncate(4, 0))].concat(), expected);
    }
}
