//! Data that snapshots keep: its users, its size, and its move to another pack.

use super::*;

const ALL: [u64; 3] = [1, 2, 3];

/// Sends a request that needs a scan of the catalog, and waits for the response.
fn scanned(f: &mut Fixture, request: MasterRequest) -> MasterReply {
    let request = f.rig.send_request(request);
    let mut answer = None;
    f.time_until(|f| {
        answer = f.rig.take_result(request);
        answer.is_some()
    });
    answer.expect("a response").unwrap()
}

fn users(f: &mut Fixture, chunk: ChunkId) -> (u64, Vec<(UserKind, String, u64)>) {
    let MasterReply::Users(found) = scanned(f, MasterRequest::FindUsers { chunk }) else { panic!("users") };
    assert_eq!(found.count, found.users.len() as u64);
    (found.needed, found.users.into_iter().map(|user| (user.kind, user.path, user.bytes)).collect())
}

fn end_pack(f: &mut Fixture, pack: FileId, grant: &Grant, length: u64) {
    f.rig.send_request(seal_tail(pack, grant));
    f.rig.vote_on_three_servers(grant, prefix(length));
    f.take(Kind::Seal);
    f.rig.call(MasterRequest::EndPack { pack }).unwrap();
}

/// Deletes a file permanently, and waits until its references are released.
fn purge(f: &mut Fixture, path: &str) {
    f.purge(path);
    f.run(2 * STEP);
}

/// One chunk with `/d/a` to `/d/d` of ten bytes each. The snapshots `s` and `t` have the first three files.
fn with_shared_chunk() -> (Fixture, ChunkId) {
    let mut f = Fixture::new("aaa", config());
    f.rig.mkdir("/d").unwrap();
    let (pack, grant) = begin_pack(&mut f.rig);
    make(&mut f.rig, pack, &["/d/a", "/d/b", "/d/c", "/d/d"]);
    end_pack(&mut f, pack, &grant, 40);
    purge(&mut f, "/d/d");
    ["s", "t"].into_iter().for_each(|name| _ = f.rig.call(snapshot("/d", name)).unwrap());
    (f, grant.chunk)
}

fn location(f: &Fixture, path: &str) -> (ChunkId, u64) {
    let extent = f.rig.master.catalog().plan(&root(), path, 0, 10, 1).unwrap().extents.remove(0);
    (extent.chunk.chunk, extent.chunk_offset)
}

#[test]
fn users_of_a_chunk_are_its_files_its_trash_entries_and_one_snapshot_per_directory() {
    let (mut f, chunk) = with_shared_chunk();
    f.rig.delete("/d/b", false);
    purge(&mut f, "/d/c");
    let (needed, found) = users(&mut f, chunk);
    let count = |kind| found.iter().filter(|user| user.0 == kind && user.2 == 10).count();
    assert_eq!((needed, [UserKind::File, UserKind::Trash, UserKind::Snapshot].map(count)), (30, [1, 1, 3]));
    assert_eq!(found[0].1, "/d/a");
    assert!(found[4].1.starts_with("/d/.snapshot/") && found[4].1.ends_with("/c"), "{found:?}");
    let (upload, grant) = f.rig.open_chunk("/upload", 2);
    f.rig.send_request(seal(upload, &grant));
    f.take(Kind::Seal);
    assert_eq!(users(&mut f, grant.chunk), (9, [(UserKind::Upload, "/upload".into(), 9)].into()));
}

#[test]
fn reclaimable_space_of_snapshots_is_what_nothing_else_needs() {
    let mut f = Fixture::new("aaa", config());
    f.rig.mkdir("/d").unwrap();
    for (path, length) in [("/d/live", 1), ("/d/both", 20), ("/d/first", 300)] {
        f.file(path, length, &ALL);
    }
    for (name, path) in [("s", "/d/first"), ("t", "/d/both")] {
        f.rig.call(snapshot("/d", name)).unwrap();
        purge(&mut f, path);
    }
    let estimate = |names: &[&str]| MasterRequest::WeighSnapshots {
        path: "/d".into(),
        names: names.iter().map(ToString::to_string).collect(),
    };
    for (names, bytes) in [(&["s"][..], 3 * 300), (&["t"], 0), (&["s", "t"], 3 * 320)] {
        assert_eq!(scanned(&mut f, estimate(names)), MasterReply::Weight { bytes }, "{names:?}");
    }
    assert!(matches!(f.rig.call(estimate(&["none"])), Err(MasterError::NotFound(_))));
    f.run(6_000);
    let listed = f.rig.call(MasterRequest::ListSnapshots { path: Some("/d".into()) });
    let Ok(MasterReply::Snapshots { snapshots, .. }) = listed else { panic!("{listed:?}") };
    assert_eq!(snapshots.iter().map(|snapshot| snapshot.frees).collect::<Vec<_>>(), [3 * 300, 0]);
    assert_eq!(f.rig.status().snapshot_bytes, 3 * 320);
}

#[test]
fn move_of_snapshot_data_applies_to_all_snapshots_of_the_directory_and_frees_the_old_chunk() {
    for keep in [false, true] {
        let (mut f, old) = with_shared_chunk();
        ["/d/a", "/d/b", "/d/c"].into_iter().for_each(|path| purge(&mut f, path));
        let (pack, grant) = begin_pack(&mut f.rig);
        let mut relocate = |name: &str, from: u32, at: u64| {
            let file = f.rig.stat(&format!("/d/.snapshot/s/{name}")).node;
            let piece = Piece { at, length: 10, crc: 0 };
            let edits = Vec::from([Edit::Move { file, offset: 0, chunk: old, from, piece, keep }]);
            match f.rig.call(MasterRequest::Edit { pack, edits }) {
                Ok(MasterReply::Edited { edits }) => matches!(edits[..], [Edited::Done { length: 10, .. }]),
                other => panic!("edits, not {other:?}"),
            }
        };
        let moves = [("c", 10, 0), ("c", 20, 0), ("c", 20, 10), ("b", 10, 10), ("a", 0, 20)];
        assert_eq!(moves.map(|(name, from, at)| relocate(name, from, at)), [false, true, false, true, true]);
        end_pack(&mut f, pack, &grant, 30);
        f.run(6_000);
        f.run(6_000);
        for snapshot in ["s", "t"] {
            let found = ["a", "b", "c"].map(|name| location(&f, &format!("/d/.snapshot/{snapshot}/{name}")));
            assert_eq!(found, [20, 10, 0].map(|offset| (grant.chunk, offset)));
        }
        let exists = [old, grant.chunk].map(|chunk| f.rig.master.catalog().chunk(chunk).is_some());
        assert_eq!(exists, [keep, true]);
    }
}

#[test]
fn temporary_snapshot_ends_with_its_pack_unless_the_level_makes_it_an_ordinary_one() {
    assert_table(&[(levels::ERASURE_CODING, 0), (levels::MOUNTS, 1)], |max_level| {
        let mut rig = without_servers(MasterConfig { max_level, ..config() });
        rig.mkdir("/d").unwrap();
        let pack = new_pack(&mut rig);
        let borrow =
            MasterRequest::BorrowSnapshot { path: "/d".into(), name: "s".into(), pack, copy: "/copy".into() };
        rig.call(borrow).unwrap();
        assert!(rig.exists("/d/.snapshot/s"));
        rig.call(MasterRequest::EndPack { pack }).unwrap();
        rig.master.catalog().snapshot_count()
    });
}
