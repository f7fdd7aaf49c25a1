//! Tests of file edits and packs.

use super::*;
use crate::names::node::Kind;
use proptest::prelude::*;

const CAPACITY: u64 = 4096;

impl Fixture {
    /// Returns the chunk and offset of each byte of a file.
    fn bytes(&self, file: FileId) -> Vec<(ChunkId, u64)> {
        let node = self.catalog.namespace.node(file).unwrap();
        let Kind::File(regular_file) = &node.kind else { panic!() };
        let extents = self.catalog.namespace.extents.from(file, regular_file, 0);
        extents
            .flat_map(|(_, _, extent)| {
                (0..extent.length).map(move |at| (extent.chunk, (extent.offset + at).into()))
            })
            .collect()
    }
}

fn checksummed_piece(at: u64, length: u32) -> Piece {
    Piece { at, length, crc: crc32fast::hash(&vec![7; length as usize]) }
}

fn refusal(edited: &Edited) -> String {
    match edited {
        Edited::Refused(error) => error.to_string(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn overwrite_splices_in_pack_data_and_keeps_its_chunk_alive() {
    let mut fixture = Fixture::at_latest_level();
    let chunks = fixture.put("ann", "/f", 4096 + 100, false);
    let file = fixture.catalog.stat(&caller("ann"), "/f").unwrap().node;
    let (pack, packed) = fixture.open_pack("ann");
    let write = |offset, at, length| Edit::Write { file, offset, piece: checksummed_piece(at, length) };
    let done = fixture.edit("ann", pack, vec![write(4_000, 0, 150), write(4_196, 200, 10)]);
    let Edited::Done { offset: 4_196, length: 4_206, content } = done[1] else { panic!("{done:?}") };
    let status = fixture.catalog.stat(&caller("ann"), "/f").unwrap();
    assert_eq!((status.id, status.node, status.length, status.extents), (content, file, 4_206, 4));
    assert!(
        status.unsummed && !status.growing && status.crc == 0 && content != file,
        "the checksum is unknown after an overwrite"
    );
    let bytes = fixture.bytes(file);
    assert_eq!((bytes[3_999], bytes[4_000]), ((chunks[0], 3_999), (packed, 0)));
    assert_eq!((bytes[4_149], bytes[4_150], bytes[4_196]), ((packed, 149), (chunks[1], 54), (packed, 200)));
    fixture.check_consistency();
    // A reader that holds the old content id gets an error.
    let plan = |fixture: &Fixture, id| fixture.catalog.plan_by_content_id(&caller("ann"), id, 0, 10_000, 100);
    assert!(plan(&fixture, file).is_err());
    assert_eq!(plan(&fixture, content).unwrap().extents.len(), 4);
    fixture.ok(Change::EndPack { identity: caller("ann"), pack });
    assert_eq!(fixture.catalog.expired_trash(UnixMs(u64::MAX), u64::MAX, 9), [], "its last chunk is open");
    fixture.seal_tail(packed, 300);
    fixture.empty_trash();
    fixture.check_consistency();
    assert_eq!(fixture.catalog.space().dead, 3 * (96 + 54 + 300 - 160));
    fixture.ok(delete("ann", "/f", false));
    fixture.empty_trash();
    assert_eq!(fixture.catalog.counts().chunks, 0);
}

#[test]
fn appending_keeps_the_content_id() {
    let mut fixture = Fixture::at_latest_level();
    let file = fixture.empty_file("/f");
    let pack = fixture.pack("ann");
    fixture.open_tail("ann", pack);
    let append = |at| Edit::Append { file, piece: checksummed_piece(at, 50) };
    let done = fixture.edit("ann", pack, vec![append(0), append(50)]);
    assert_eq!(done[1], Edited::Done { offset: 50, length: 100, content: file });
    let status = fixture.catalog.stat(&caller("ann"), "/f").unwrap();
    assert_eq!((status.crc, status.growing), (crc32fast::hash(&[7; 100]), false));
    let filled = fixture.edit(
        "ann",
        pack,
        vec![Edit::Fill { file, length: 1_000, piece: checksummed_piece(100, 64) }],
    );
    assert_eq!(filled[0], Edited::Done { offset: 100, length: 1_000, content: file });
    let cut = fixture.edit("ann", FileId(0), vec![Edit::Cut { file, length: 0 }]);
    assert!(matches!(cut[0], Edited::Done { length: 0, content, .. } if content != file));
    assert_eq!(fixture.catalog.stat(&caller("ann"), "/f").unwrap().crc, 0);
    fixture.check_consistency();
}

#[test]
fn invalid_edits_are_rejected() {
    let mut fixture = Fixture::at_latest_level();
    let file = fixture.empty_file("/f");
    let pack = fixture.pack("ann");
    fixture.ok(mkdir("ann", "/d"));
    let directory = fixture.catalog.stat(&caller("ann"), "/d").unwrap().node;
    let chunk = fixture.open_tail("ann", pack);
    let append = |file, at, length| vec![Edit::Append { file, piece: checksummed_piece(at, length) }];
    for (user, edits, message) in [
        ("ann", append(directory, 0, 1), "is a directory"),
        ("ann", append(FileId(999), 0, 1), "no such file"),
        ("ann", append(pack, 0, 1), "no such file"),
        ("ann", append(file, 0, 0), "are not in"),
        ("ann", append(file, CAPACITY, 1), "are not in"),
        ("ann", vec![Edit::Write { file, offset: 1, piece: checksummed_piece(0, 1) }], "ends at 0"),
    ] {
        let done = fixture.edit(user, pack, edits);
        assert!(refusal(&done[0]).contains(message), "{done:?}");
    }
    let foreign_edit =
        Change::Edit { identity: caller("eve"), pack, edits: append(file, 0, 1), undelete_ms: DAY };
    assert!(fixture.refused(foreign_edit).contains("began the pack"));
    let (eves_pack, _) = fixture.open_pack("eve");
    assert!(refusal(&fixture.edit("eve", eves_pack, append(file, 0, 1))[0]).contains("permission"));
    // After one edit is rejected, the later edits of the same file are rejected too.
    let invalid_then_valid =
        [vec![Edit::Write { file, offset: 1, piece: checksummed_piece(0, 1) }], append(file, 0, 1)].concat();
    assert!(refusal(&fixture.edit("ann", pack, invalid_then_valid)[1]).contains("earlier change"));
    // A file's length is unknown while it has an open tail.
    fixture.open_tail("ann", file);
    assert!(refusal(&fixture.edit("ann", pack, append(file, 0, 1))[0]).contains("is appending to"));
    fixture.ok(Change::EndPack { identity: caller("ann"), pack });
    let late = Change::Edit { identity: caller("ann"), pack, edits: append(file, 0, 1), undelete_ms: DAY };
    fixture.refused(late);
    fixture.seal_tail(chunk, 0);
    fixture.empty_trash();
}

#[test]
fn small_files_share_a_chunk_until_the_last_is_gone() {
    let mut fixture = Fixture::at_latest_level();
    let (pack, chunk) = fixture.open_pack("ann");
    let make = |name: &str, replace, piece| Edit::Make {
        path: format!("/{name}"),
        replace,
        mode: 0o600,
        modified: Some(UnixMs(5)),
        piece,
    };
    let results = fixture.edit(
        "ann",
        pack,
        vec![
            make("a", false, Some(checksummed_piece(0, 10))),
            make("b", false, Some(checksummed_piece(10, 20))),
            make("a", false, Some(checksummed_piece(30, 5))),
            make("a", true, Some(checksummed_piece(30, 5))),
            make("empty", false, None),
        ],
    );
    assert!(
        matches!(&results[1], Edited::Made(status) if status.length == 20 && status.modified == UnixMs(5))
    );
    assert!(refusal(&results[2]).contains("already exists"));
    assert_eq!(fixture.catalog.stat(&caller("ann"), "/a").unwrap().crc, checksummed_piece(0, 5).crc);
    fixture.ok(Change::EndPack { identity: caller("ann"), pack });
    fixture.seal_tail(chunk, 40);
    fixture.empty_trash();
    fixture.check_consistency();
    assert_eq!(fixture.catalog.space().dead, 3 * 15);
    fixture.ok(delete("ann", "/a", false));
    fixture.empty_trash();
    assert!(fixture.catalog.chunk(chunk).is_some());
    fixture.ok(delete("ann", "/b", false));
    fixture.empty_trash();
    assert!(fixture.catalog.chunk(chunk).is_none());
}

#[test]
fn publish_edit_stores_data_and_metadata_only_if_its_condition_holds() {
    let mut fixture = Fixture::at_latest_level();
    let (pack, _) = fixture.open_pack("ann");
    let publish = |replaces, notes: &str, length| Edit::Publish {
        path: "/a".into(),
        replaces,
        mode: 0o600,
        notes: notes.into(),
        piece: Some(checksummed_piece(0, length)),
    };
    let stored = |fixture: &Fixture| {
        let status = fixture.catalog.stat(&caller("ann"), "/a").unwrap();
        (status.length, status.notes)
    };
    let edits = vec![publish(Replaces::Nothing, "one", 1), publish(Replaces::Nothing, "two", 2)];
    let done = fixture.edit("ann", pack, edits);
    let [Edited::Made(first), Edited::Refused(MasterError::AlreadyExists(_))] = &done[..] else {
        panic!("{done:?}")
    };
    assert_eq!((&*first.notes, stored(&fixture)), ("", (1, "one".into())));

    let only_first = Replaces::File(first.id);
    let done =
        fixture.edit("ann", pack, vec![publish(only_first, "three", 3), publish(only_first, "four", 4)]);
    assert!(matches!(&done[..], [Edited::Made(_), Edited::Refused(MasterError::Changed(_))]), "{done:?}");
    assert_eq!(stored(&fixture), (3, "three".into()));
    fixture.edit("ann", pack, vec![publish(Replaces::Anything, "", 5)]);
    assert_eq!(stored(&fixture), (5, String::new()));

    let change = |edit| Change::Edit { identity: caller("ann"), pack, edits: vec![edit], undelete_ms: DAY };
    let long = "x".repeat(cairn_core_types::config::MAX_OBJECT_METADATA_BYTES + 1);
    assert!(fixture.apply(change(publish(Replaces::Anything, &long, 6))).reply.is_err());
    let valid = change(publish(Replaces::Anything, "", 6));
    assert!(fixture.catalog.check_mount_change(&valid).is_ok());
    assert!(Fixture::new().catalog.check_mount_change(&valid).is_err(), "an earlier release cannot read it");
    fixture.empty_trash();
    fixture.check_consistency();
}

#[test]
fn attributes_in_an_edit_follow_the_data_and_need_the_usual_permissions() {
    use cairn_core_types::time::UnixNs;
    let mut fixture = Fixture::at_latest_level();
    let (pack, _) = fixture.open_pack("ann");
    let file = fixture.empty_file("/a");
    let modified = UnixNs::from_nanos(-5);
    let set = |mode, owner: Option<&str>| Edit::SetAttributes {
        file,
        mode: Some(mode),
        owner: owner.map(Into::into),
        group: None,
        modified: Some(modified),
    };
    let stored = |fixture: &Fixture| {
        let status = fixture.catalog.stat(&caller("ann"), "/a").unwrap();
        (status.length, status.mode, status.modified_at(), status.owner)
    };
    let write = |offset| Edit::Write { file, offset, piece: checksummed_piece(0, 5) };
    let done = fixture.edit("ann", pack, vec![write(0), set(0o666, None)]);
    assert!(matches!(done[1], Edited::Done { length: 5, .. }), "{done:?}");
    let expected = (5, 0o666, modified, String::from("ann"));
    assert_eq!(stored(&fixture), expected);

    let (other, _) = fixture.open_pack("bob");
    assert!(refusal(&fixture.edit("bob", other, vec![set(0o600, None)])[0]).contains("ownership"));
    assert!(refusal(&fixture.edit("ann", pack, vec![set(0o600, Some("bob"))])[0]).contains("root"));
    assert!(
        refusal(&fixture.edit("ann", pack, vec![write(9), set(0o600, None)])[1]).contains("earlier change")
    );
    let change = |edit| Change::Edit { identity: caller("ann"), pack, edits: vec![edit], undelete_ms: DAY };
    assert!(fixture.apply(change(set(0o600, Some("")))).reply.is_err());
    assert!(Fixture::new().catalog.check_mount_change(&change(set(0o600, None))).is_err());
    assert_eq!(stored(&fixture), expected);
    fixture.check_consistency();
}

#[test]
fn extent_beyond_the_sealed_length_stays_in_the_read_plan() {
    let mut fixture = Fixture::at_latest_level();
    let (pack, chunk) = fixture.open_pack("ann");
    let make = Edit::Make {
        path: "/a".into(),
        replace: false,
        mode: 0o600,
        modified: None,
        piece: Some(checksummed_piece(10, 20)),
    };
    fixture.edit("ann", pack, vec![make]);
    fixture.seal_tail(chunk, 0);
    let plan = fixture.catalog.plan(&caller("ann"), "/a", 0, 20, 10).unwrap();
    let [part] = &plan.extents[..] else { panic!("{plan:?}") };
    assert_eq!((part.chunk.chunk, part.chunk_offset, part.length, part.chunk.length), (chunk, 10, 20, 30));
}

proptest! {
    /// Compares with a model that stores the chunk position of every byte.
    #[test]
    fn edited_file_holds_the_last_written_data(
        steps in proptest::collection::vec((0_u8..8, 0_usize..3, 0_u64..300, 1_u32..200), 1..60),
    ) {
        // Later levels take every filled piece for zeros, and may repeat another one instead.
        let mut fixture = Fixture::at_level(levels::MIRRORING);
        let files: Vec<FileId> = ["/a", "/b", "/c"].iter().map(|path| fixture.empty_file(path)).collect();
        let mut model: Vec<Vec<(ChunkId, u64)>> = vec![Vec::new(); 3];
        let (mut pack, mut chunk) = fixture.open_pack("ann");
        let mut end = 0;
let mut base = 0;
        for (step, index, at, length) in steps {
            let file = files[index];
let bytes = &mut model[index];
            if end - base + u64::from(length) > CAPACITY || step == 7 {
                fixture.seal_tail(chunk, end - base);
                if step == 7 {
                    fixture.ok(Change::EndPack { identity: caller("ann"), pack });
                    pack = fixture.pack("ann");
                    end = 0;
                }
                base = end;
                chunk = fixture.open_tail("ann", pack);
            }
            let new: Vec<(ChunkId, u64)> = (0..length.into()).map(|byte| (chunk, end - base + byte)).collect();
            let offset = at.min(bytes.len() as u64);
let piece = checksummed_piece(end, length);
            let edit = match step {
                0..4 => {
                    let to = bytes.len().min(offset as usize + new.len());
                    bytes.splice(offset as usize..to, new);
                    Edit::Write { file, offset, piece }
                }
                4 => {
                    bytes.extend(new);
                    Edit::Append { file, piece }
                }
                5 => {
                    bytes.truncate(at as usize);
                    Edit::Cut { file, length: at }
                }
                _ => {
                    while (bytes.len() as u64) < at {
                        let missing = at as usize - bytes.len();
                        bytes.extend(new.iter().take(missing));
                    }
                    Edit::Fill { file, length: at, piece }
                }
            };
            end += u64::from(length);
            let length = bytes.len() as u64;
            let done = fixture.edit("ann", pack, vec![edit]);
            let is_done = matches!(done[0], Edited::Done { length: new_length, .. } if new_length == length);
            prop_assert!(is_done, "{:?}", done);
            prop_assert_eq!(fixture.bytes(file), model[index].clone());
            fixture.empty_trash();
            fixture.check_consistency();
        }
    }
}
