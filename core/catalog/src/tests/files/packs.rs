//! Tests of the life cycle of packs, and of the limits and side effects of edits.

use super::*;
use cairn_core_types::message::Pack;

fn refusal(fixture: &mut Fixture, pack: FileId, edit: Edit) -> Option<String> {
    match fixture.edit("ann", pack, vec![edit]).remove(0) {
        Edited::Refused(error) => Some(error.to_string()),
        _ => None,
    }
}

#[test]
fn an_ended_pack_is_reclaimed_once_its_last_chunk_is_sealed() {
    let mut fixture = Fixture::at_latest_level();
    let begun = fixture.apply(Change::BeginPack { identity: caller("ann"), options: OPTIONS });
    let pack = fixture.catalog.packs().next().unwrap();
    assert_eq!(begun.reply, Ok(MasterReply::Pack(Pack { file: pack, chunk_bytes: 4_096, alone: false })));
    assert_eq!(begun.events, [Event::PackBegun(pack)]);
    let chunk = fixture.open_tail("ann", pack);
    assert_eq!(fixture.catalog.chunk_path(chunk).unwrap(), "a pack of ann");
    assert!(fixture.catalog.stat_file(&caller("ann"), pack).is_err());
    fixture.refused_for("who began the pack", Change::EndPack { identity: caller("bob"), pack });

    assert_eq!(fixture.events(end_pack(pack)), [Event::PackGone(pack)]);
    assert_eq!(fixture.events(end_pack(pack)), []);
    fixture.refused_for("gone", edit(pack, &[]));
    assert_eq!((fixture.trash_of("root"), fixture.expired_now()), (vec![], vec![]));
    assert_eq!(fixture.catalog.expired_trash(UnixMs(fixture.now), 0, 10), []);
    fixture.seal_tail(chunk, 100);
    assert_eq!(fixture.expired_now(), [TrashId(1)]);
    assert_eq!(fixture.events(reclaim(TrashId(1))), [removed(&[chunk])]);
    assert_eq!((fixture.catalog.counts(), fixture.catalog.space()), Default::default());
}

#[test]
fn a_pack_needs_valid_options_and_sync_durability() {
    let mut fixture = Fixture::at_latest_level();
    for (options, reason) in [
        (StorageOptions { durability: Durability::Async, ..OPTIONS }, "`sync` durability"),
        (StorageOptions { quorum: 4, ..OPTIONS }, "quorum 4"),
    ] {
        fixture.refused_for(reason, Change::BeginPack { identity: caller("ann"), options });
    }
}

#[test]
fn a_piece_must_lie_within_one_chunk_of_its_pack() {
    let mut fixture = Fixture::at_latest_level();
    let (pack, sealed) = fixture.open_pack("ann");
    fixture.seal_tail(sealed, 100);
    let open = fixture.open_tail("ann", pack);
    for (at, length, location) in [
        (0, 100, Some((sealed, 0))),
        (99, 1, Some((sealed, 99))),
        (99, 2, None),
        (100, 4_096, Some((open, 0))),
        (101, 4_096, None),
        (110, 1, Some((open, 10))),
        (110, 0, None),
    ] {
        let append = Edit::Append { file: FileId(0), piece: piece(at, length) };
        assert_eq!(fixture.catalog.location_in_pack(pack, &append), location, "{length} bytes at {at}");
    }
}

#[test]
fn unreferenced_bytes_of_a_shared_chunk_count_as_dead() {
    let mut fixture = Fixture::at_latest_level();
    let file = fixture.empty_file("/f");
    let (pack, chunk) = fixture.open_pack("ann");
    fixture.ok(edit(pack, &[Edit::Append { file, piece: piece(0, 60) }]));
    fixture.seal_tail(chunk, 100);
    assert_eq!(fixture.catalog.space().dead, 0, "the pack refers to the whole chunk");
    fixture.ok(end_pack(pack));
    assert_eq!(fixture.events(reclaim(TrashId(1))), []);
    assert_eq!(fixture.catalog.chunk_path(chunk).unwrap(), "shared by files");
    assert_eq!(fixture.catalog.space(), Space { files: 180, dead: 120, ..Space::default() });
    assert_eq!(fixture.events(edit(FileId(0), &[Edit::Cut { file, length: 10 }])), []);
    assert_eq!(fixture.checkpointed().space(), Space { files: 30, dead: 270, ..Space::default() });
    assert_eq!(fixture.events(edit(FileId(0), &[Edit::Cut { file, length: 0 }])), [removed(&[chunk])]);
    assert_eq!(fixture.catalog.space(), Space::default());
}

#[test]
fn an_open_chunk_of_a_pack_outlives_its_last_reference() {
    let mut fixture = Fixture::at_latest_level();
    let file = fixture.empty_file("/f");
    let (pack, chunk) = fixture.open_pack("ann");
    let edits = [Edit::Append { file, piece: piece(0, 60) }, Edit::Cut { file, length: 0 }];
    assert_eq!(fixture.events(edit(pack, &edits)), []);
    assert!(fixture.catalog.grant(chunk).is_some());
}

#[test]
fn edits_change_the_content_id_and_checksum_only_when_they_must() {
    type Case = (fn(FileId) -> Edit, u64, u64, bool, bool);
    // The edit, its offset, the new length, whether the content id changes, and whether the checksum is
    // known.
    let cases: [Case; 10] = [
        (|file| Edit::Write { file, offset: 100, piece: piece(0, 10) }, 100, 110, false, true),
        (|file| Edit::Write { file, offset: 99, piece: piece(0, 10) }, 99, 109, true, false),
        (|file| Edit::Write { file, offset: 0, piece: piece(0, 99) }, 0, 100, true, false),
        (|file| Edit::Write { file, offset: 0, piece: piece(0, 100) }, 0, 100, true, true),
        (|file| Edit::Cut { file, length: 101 }, 100, 100, false, true),
        (|file| Edit::Cut { file, length: 99 }, 99, 99, true, false),
        (|file| Edit::Cut { file, length: 0 }, 0, 0, true, true),
        (|file| Edit::Fill { file, length: 99, piece: piece(0, 10) }, 100, 100, false, true),
        (|file| Edit::Fill { file, length: 125, piece: piece(0, 10) }, 100, 125, false, false),
        (|file| Edit::Hole { file, offset: 90, length: 25, piece: piece(0, 10) }, 90, 115, true, false),
    ];
    for (make, offset, length, is_renewed, has_crc) in cases {
        let mut fixture = Fixture::at_latest_level();
        fixture.one_chunk("/f", 100);
        let file = fixture.id_of("/f");
        let (pack, _) = fixture.open_pack("ann");
        let done = fixture.edit("ann", pack, vec![make(file)]);
        let status = fixture.catalog.stat(&caller("ann"), "/f").unwrap();
        assert_eq!(done, [Edited::Done { offset, length, content: status.id }], "{:?}", make(file));
        assert_eq!((status.id != file, !status.unsummed), (is_renewed, has_crc), "{:?}", make(file));
        assert_eq!(fixture.catalog.file_of(status.id), file);
    }
}

#[test]
fn a_guard_blocks_later_edits_of_its_file_once_its_holder_has_ended() {
    let mut fixture = Fixture::at_latest_level();
    let [file, other] = ["/f", "/g"].map(|path| fixture.empty_file(path));
    let (pack, _) = fixture.open_pack("ann");
    let holder = fixture.pack("ann");
    let append = |file| Edit::Append { file, piece: piece(0, 10) };
    let edits = vec![Edit::Guard { file, holder }, append(file), append(other)];
    let done = fixture.edit("ann", pack, edits.clone());
    assert!(done.iter().all(|edit| matches!(edit, Edited::Done { .. })), "{done:?}");
    fixture.ok(end_pack(holder));
    let done = fixture.edit("ann", pack, edits);
    assert!(matches!(done[..], [Edited::Refused(_), Edited::Refused(_), Edited::Done { length: 20, .. }]));
    assert_eq!(fixture.catalog.stat(&caller("ann"), "/f").unwrap().length, 10);
}

#[test]
fn a_file_with_an_exclusive_writer_cannot_be_edited() {
    let mut fixture = Fixture::at_latest_level();
    let file = fixture.empty_file("/f");
    let pack = fixture.pack("ann");
    fixture.ok(Change::TakeTail { identity: caller("ann"), file });
    assert!(refusal(&mut fixture, pack, Edit::Cut { file, length: 0 }).is_some());
    fixture.ok(Change::ReleaseTail { identity: caller("ann"), file, term: ExclusiveWriter(1) });
    assert_eq!(refusal(&mut fixture, pack, Edit::Cut { file, length: 0 }), None);
    assert!(
        refusal(&mut fixture, pack, Edit::Cut { file: pack, length: 0 }).is_some(),
        "a pack is not a file"
    );
}

#[test]
fn data_with_too_few_replicas_is_rejected_unless_the_class_scan_can_raise_it() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    let options = StorageOptions { replication: 4, ..OPTIONS };
    let create = Change::CreateFile { identity: caller("ann"), path: "/f".into(), mode: 0o644, options };
    let file = fixture.status_of(create).node;
    let (pack, chunk) = fixture.open_pack("ann");
    let append = Edit::Append { file, piece: piece(0, 10) };
    let message = refusal(&mut fixture, pack, append.clone()).unwrap();
    assert!(message.contains("has 4 replicas, but the new data has only 3"), "{message}");
    fixture.ok(set_class("ann", "/d", Some(standard(2))));
    assert_eq!(fixture.events(edit(pack, core::slice::from_ref(&append))), [retargeted(&[chunk])]);
    assert_eq!(fixture.target_of(chunk), standard(4));
    assert_eq!(fixture.events(edit(pack, &[append])), []);
}

#[test]
fn oversized_holes_are_rejected_before_their_extents_are_built() {
    for (level, length, reason) in [
        (levels::MOUNTS, 200_000, "200001 parts; at most 200000"),
        (levels::MIRRORING, 200_001, "too much to fill"),
        (levels::MIRRORING, 1_000_000, "too much to fill"),
        (levels::MIRRORING, 1_000_001, "1000002 parts; at most 1000001"),
        (levels::LATEST, u64::MAX, "longer than 1 PiB"),
    ] {
        let mut fixture = Fixture::at_level(level);
        let file = fixture.empty_file("/f");
        let (pack, chunk) = fixture.open_pack("ann");
        // The file starts with one extent, and its length allows one more.
        fixture.ok(edit(pack, &[Edit::Append { file, piece: piece(0, 4_096) }]));
        fixture.seal_tail(chunk, 4_096);
        let message =
            refusal(&mut fixture, pack, Edit::Hole { file, offset: 0, length, piece: piece(0, 1) }).unwrap();
        assert!(message.contains(reason), "{message}");
    }
}

#[test]
fn a_file_that_is_made_from_a_pack_takes_over_the_class_of_the_file_it_replaces() {
    let path = String::from("/f");
    let piece = Some(piece(0, 10));
    let make =
        Edit::Make { path: path.clone(), replace: true, mode: 0o644, modified: Some(UnixMs(5)), piece };
    let publish =
        Edit::Publish { path, replaces: Replaces::Anything, mode: 0o644, notes: String::new(), piece };
    for change in [make, publish] {
        let mut fixture = Fixture::at_latest_level();
        fixture.empty_file("/f");
        fixture.ok(set_class("ann", "/f", Some(standard(5))));
        let (pack, chunk) = fixture.open_pack("ann");
        let modified = if matches!(change, Edit::Make { .. }) { 5 } else { fixture.now + 1 };
        assert_eq!(fixture.events(edit(pack, &[change])), [retargeted(&[chunk])]);
        assert_eq!(fixture.target_of(chunk), standard(5));
        let status = fixture.catalog.stat(&caller("ann"), "/f").unwrap();
        assert_eq!((status.crc, status.modified), (7, UnixMs(modified)));
        assert_eq!(fixture.trash_of("ann"), ["trash-1 /f by ann"]);
    }
}

#[test]
fn moved_data_keeps_its_old_chunk_for_the_retention_time_of_the_trash() {
    let mut fixture = Fixture::at_latest_level();
    let old = fixture.one_chunk("/f", 100);
    let file = fixture.id_of("/f");
    let (pack, new) = fixture.open_pack("ann");
    let piece = Piece { crc: fixture.catalog.sealed(old).unwrap().crc, ..piece(0, 100) };
    let change = Edit::Move { file, offset: 0, chunk: old, from: 0, piece, keep: true };
    let change = Change::Edit { identity: caller("root"), pack, edits: vec![change], undelete_ms: DAY };
    assert_eq!(fixture.events(change), []);
    assert_eq!(fixture.catalog.bytes_by_chunk(file), [(new, 100)].into());
    assert_eq!(fixture.catalog.next_trash_expiry(), Some(UnixMs(fixture.now + DAY)));
    assert_eq!((fixture.catalog.space().trash, fixture.trash_of("root")), (0, vec![]));
    assert_eq!((fixture.catalog.space().dead, fixture.checkpointed().retained_bytes()), (300, 300));
    assert_eq!(fixture.events(reclaim(TrashId(1))), [removed(&[old])]);
}
