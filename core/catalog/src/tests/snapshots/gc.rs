//! Tests of the scans that attribute the bytes of chunks to files and snapshots.

use alloc::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::{Finder, GcPass};
use cairn_core_types::message::UserKind;

impl Fixture {
    /// Creates `/d/a`, `/d/b` and `/d/c` with 100, 200 and 300 bytes in one chunk of 1,000 bytes.
    fn with_packed_files() -> (Fixture, FileId, ChunkId) {
        let mut fixture = Fixture::with_directories(&["/d"]);
        let (pack, chunk) = fixture.open_pack("ann");
        let make = |(name, at, length)| {
            let path = format!("/d/{name}");
            let piece = Some(Piece { at, length, crc: 7 });
            Edit::Make { path, replace: false, mode: 0o644, modified: None, piece }
        };
        fixture.edit("ann", pack, [("a", 0, 100), ("b", 100, 200), ("c", 300, 300)].map(make).into());
        fixture.seal_tail(chunk, 1_000);
        (fixture, pack, chunk)
    }

    /// An ended pack refers to its chunks until it leaves the trash.
    fn purge_pack(&mut self, pack: FileId) {
        self.ok(Change::EndPack { identity: caller("ann"), pack });
        self.empty_trash();
    }

    fn purge(&mut self, paths: &[&str]) {
        paths.iter().for_each(|path| drop(self.ok(delete("ann", path, false))));
        self.empty_trash();
    }

    fn finished(&self, mut pass: GcPass) -> GcPass {
        while !pass.step(&self.catalog, 1) {}
        pass
    }

    fn snapshot_number(&self, name: &str) -> u16 {
        self.catalog.snapshot_numbers(&caller("ann"), "/d", &[name.into()]).unwrap()[0]
    }

    /// Returns the disk space that deleting these snapshots would free.
    fn freed_by(&self, names: &[&str]) -> u64 {
        let numbers: Vec<u16> = names.iter().map(|name| self.snapshot_number(name)).collect();
        self.finished(GcPass::of_snapshots(&self.catalog, &numbers)).results.non_primary_bytes
    }

    fn search_for(&self, chunk: ChunkId, max: usize) -> Finder {
        let mut finder = Finder::new(&self.catalog, BTreeMap::from([(chunk, 0)]), max);
        while !finder.step(1) {}
        finder
    }

    fn users(&self, chunk: ChunkId) -> Vec<(UserKind, String, u64)> {
        let users = self.catalog.users_of(chunk, self.search_for(chunk, 100));
        assert_eq!(users.count, users.users.len() as u64);
        users.users.into_iter().map(|user| (user.kind, user.path, user.bytes)).collect()
    }

    fn edit_in_new_pack(&mut self, user: &str, edit: Edit) -> Edited {
        let (pack, _) = self.open_pack(user);
        self.edit(user, pack, vec![edit]).remove(0)
    }
}

/// Moves the first 100 bytes of a file from the start of `chunk` to the start of a pack.
fn move_extent(file: FileId, chunk: ChunkId, crc: u32, keep: bool) -> Edit {
    Edit::Move { file, offset: 0, chunk, from: 0, piece: Piece { at: 0, length: 100, crc }, keep }
}

#[test]
fn snapshots_are_charged_for_the_chunks_that_nothing_else_needs() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    for (path, length) in [("/d/first", 10), ("/d/both", 200), ("/d/live", 3_000)] {
        fixture.put("ann", path, length, false);
    }
    fixture.ok(snapshot("ann", "/d", "1"));
    fixture.purge(&["/d/first"]);
    fixture.put("ann", "/d/second", 40, false);
    fixture.ok(snapshot("ann", "/d", "2"));
    fixture.purge(&["/d/both", "/d/second"]);

    let pass = fixture.finished(GcPass::new(&fixture.catalog));
    let alone = [("1", 30), ("2", 120)].map(|(name, bytes)| (fixture.snapshot_number(name), bytes));
    assert_eq!(pass.results.alone, BTreeMap::from(alone));
    assert_eq!(pass.results.unneeded, []);
    assert_eq!([&["1"][..], &["2"], &["1", "2"]].map(|names| fixture.freed_by(names)), [30, 120, 750]);
}

#[test]
fn pass_corrects_the_table_for_shared_retained_and_dead_bytes() {
    let (mut fixture, pack, chunk) = Fixture::with_packed_files();
    let usage = |fixture: &Fixture| {
        let uses = fixture.finished(GcPass::new(&fixture.catalog)).results.uses;
        (uses.shared, uses.kept, uses.dead, fixture.catalog.dead_percent(chunk, &uses))
    };
    assert_eq!(usage(&fixture), (0, 0, 0, 0), "the pack may still use the rest");
    fixture.purge_pack(pack);
    assert_eq!(usage(&fixture), (0, 0, 0, 40));
    fixture.ok(copy_of("/d/a", "/d/copy"));
    assert_eq!(usage(&fixture), (300, 0, 300, 40));
    fixture.purge(&["/d/copy", "/d/a"]);
    fixture.ok(snapshot("ann", "/d", "1"));
    fixture.purge(&["/d/b"]);
    assert_eq!((usage(&fixture), fixture.freed_by(&["1"])), ((0, 600, -600, 50), 600));
    fixture.purge(&["/d/c"]);
    assert_eq!((usage(&fixture), fixture.freed_by(&["1"])), ((0, -1_500, 1_500, 50), 1_500));
}

#[test]
fn bytes_released_since_the_pass_are_dead_unless_a_snapshot_may_need_them() {
    for (has_snapshot, expected) in [(false, 70), (true, 0)] {
        let (mut fixture, pack, chunk) = Fixture::with_packed_files();
        fixture.purge_pack(pack);
        let uses = fixture.finished(GcPass::new(&fixture.catalog)).results.uses;
        assert_eq!([40, 41].map(|percent| fixture.catalog.mostly_dead(&uses, percent).len()), [1, 0]);
        if has_snapshot {
            fixture.ok(snapshot("ann", "/d", "1"));
        }
        fixture.purge(&["/d/c"]);
        assert_eq!(fixture.catalog.dead_percent(chunk, &uses), expected);
    }
}

#[test]
fn users_of_a_chunk_are_listed_by_kind_and_path() {
    let (mut fixture, pack, chunk) = Fixture::with_packed_files();
    assert_eq!(fixture.users(chunk)[0], (UserKind::Pack, String::new(), 1_000));
    fixture.purge_pack(pack);
    fixture.purge(&["/d/c"]);
    fixture.ok(snapshot("ann", "/d", "1"));
    fixture.ok(snapshot("ann", "/d", "2"));
    fixture.ok(delete("ann", "/d/b", false));
    let users = fixture.users(chunk);
    assert_eq!(users[0], (UserKind::File, "/d/a".into(), 100));
    assert_eq!((users[1].0, users[1].2), (UserKind::Trash, 200));
    let in_snapshot = [("a", 100), ("b", 200)]
        .map(|(name, bytes)| (UserKind::Snapshot, format!("/d/.snapshot/1/{name}"), bytes));
    assert_eq!(users[2..], in_snapshot);
    assert_eq!(fixture.catalog.users_of(chunk, fixture.search_for(chunk, 100)).needed, 300);

    let upload = fixture.begin("ann", "/d/new", false);
    let uploaded = fixture.grant(upload, 0);
    fixture.seal(uploaded, 50, 0);
    assert_eq!(fixture.users(uploaded), [(UserKind::Upload, "/d/new".into(), 50)]);
}

#[test]
fn search_keeps_the_first_extents_up_to_its_limit() {
    let (mut fixture, pack, chunk) = Fixture::with_packed_files();
    fixture.purge_pack(pack);
    for (max, offsets) in [(3, &[0, 100, 300][..]), (2, &[0, 100])] {
        let finder = fixture.search_for(chunk, max);
        assert_eq!((finder.is_cut, finder.entry_count()), (max == 2, max));
        let movable = fixture.catalog.movable(finder, &BTreeSet::new());
        assert_eq!(movable.iter().map(|extent| extent.at).collect::<Vec<_>>(), offsets);
    }
}

#[test]
fn retained_old_extents_keep_a_chunk_from_compaction_unless_it_is_mixed() {
    for (keep, is_mixed, expected) in [(false, false, 2), (true, false, 0), (true, true, 2)] {
        let (mut fixture, pack, chunk) = Fixture::with_packed_files();
        fixture.purge_pack(pack);
        let edit = move_extent(fixture.id_of("/d/a"), chunk, 7, keep);
        assert!(matches!(fixture.edit_in_new_pack("root", edit), Edited::Done { .. }));
        assert_eq!(fixture.users(chunk).contains(&(UserKind::Backup, String::new(), 100)), keep);
        let mixed = is_mixed.then_some(chunk).into_iter().collect();
        assert_eq!(fixture.catalog.movable(fixture.search_for(chunk, 100), &mixed).len(), expected);
    }
}

#[test]
fn move_needs_root_the_current_extent_and_a_matching_checksum() {
    let (mut fixture, pack, chunk) = Fixture::with_packed_files();
    fixture.purge_pack(pack);
    fixture.ok(snapshot("ann", "/d", "1"));
    for path in ["/d/a", "/d/.snapshot/1/a"] {
        let file = fixture.id_of(path);
        let mut rejection =
            |user, chunk, crc| match fixture.edit_in_new_pack(user, move_extent(file, chunk, crc, false)) {
                Edited::Refused(error) => error,
                done => panic!("{path}: {done:?}"),
            };
        assert!(matches!(rejection("ann", chunk, 7), MasterError::PermissionDenied { .. }));
        assert!(matches!(rejection("root", ChunkId(99), 7), MasterError::Changed(_)));
        assert!(matches!(rejection("root", chunk, 8), MasterError::InvalidArgument(_)));
    }
}

#[test]
fn move_of_a_freed_extent_outside_the_snapshots_directory_does_not_panic() {
    let mut fixture = Fixture::with_directories(&["/d"]);
    let chunk = fixture.one_chunk("/outside", 100);
    let file = fixture.id_of("/outside");
    let crc = fixture.status_at("/outside").crc;
    fixture.ok(snapshot("ann", "/d", "1"));
    fixture.erase("/outside");
    fixture.ok(Change::FreeSnapshotChunks { chunks: vec![chunk], since: fixture.catalog.applied() });
    let file = fixture.catalog.id_in_snapshot(fixture.snapshot_number("1"), file);
    let (pack, _) = fixture.open_pack("root");
    let edits = vec![move_extent(file, chunk, crc, true)];
    let change = Change::Edit { identity: caller("root"), pack, edits, undelete_ms: DAY };
    // The retained extent refers to no chunk until it expires, which the fixture's check would report.
    let command = Command { origin: None, at: UnixMs(fixture.now), client_time: None, change };
    fixture.catalog.apply(&command).reply.unwrap();
    fixture.events(reclaim(fixture.catalog.last_trash_entry()));
    assert_eq!(fixture.catalog.chunk(chunk), None);
    fixture.check_consistency();
}

#[test]
fn chunk_is_known_to_be_in_no_snapshot_once_the_last_one_is_deleted() {
    let (mut fixture, _, chunk) = Fixture::with_packed_files();
    fixture.ok(snapshot("ann", "/d", "1"));
    assert!(!fixture.catalog.is_after_snapshots(chunk));
    fixture.ok(drop_snapshot("ann", "/d", "1"));
    assert!(fixture.catalog.is_after_snapshots(chunk));
}

#[test]
fn content_id_of_an_edited_file_is_forgotten_when_the_file_is_purged() {
    let (mut fixture, pack, _) = Fixture::with_packed_files();
    let file = fixture.id_of("/d/a");
    let edited = fixture.edit("ann", pack, vec![Edit::Cut { file, length: 10 }]);
    let [Edited::Done { content, .. }] = edited[..] else { panic!("{edited:?}") };
    assert!(content != file && fixture.catalog.file_of(content) == file);
    fixture.purge(&["/d/a"]);
    assert_eq!(fixture.catalog.namespace.file_of_content(content), None);
}
