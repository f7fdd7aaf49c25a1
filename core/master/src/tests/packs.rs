//! Files that share the chunks of a pack.

use super::*;
use cairn_core_types::message::{Lock, LockKind, PACK_TIMEOUT};

/// Begins a pack. Returns it with the grant of its tail.
pub(super) fn begin_pack(rig: &mut Rig) -> (FileId, Grant) {
    let options = StorageOptions { durability: Durability::Sync, chunk_bytes: 0, ..options_with_quorum(2) };
    let file = match rig.call(MasterRequest::BeginPack { options }) {
        Ok(MasterReply::Pack(pack)) => pack.file,
        other => panic!("a pack, not {other:?}"),
    };
    (file, rig.open_tail(file).0)
}

/// New files of ten bytes each, one after the other in the pack.
pub(super) fn make(rig: &mut Rig, pack: FileId, paths: &[&str]) {
    let edits = paths.iter().enumerate().map(|(n, path)| Edit::Make {
        path: (*path).into(),
        replace: false,
        mode: 0o644,
        modified: None,
        piece: Some(Piece { at: n as u64 * 10, length: 10, crc: 0 }),
    });
    match rig.call(MasterRequest::Edit { pack, edits: edits.collect() }) {
        Ok(MasterReply::Edited { edits }) => {
            assert!(edits.iter().all(|edit| matches!(edit, Edited::Made(_))), "{edits:?}");
        }
        other => panic!("files, not {other:?}"),
    }
}

/// Runs fsck page by page and returns all findings.
pub(super) fn fsck(rig: &mut Rig, limit: u32) -> Vec<(ChunkId, String, Problem)> {
    let mut all = Vec::new();
    let mut after = None;
    for _ in 0..100 {
        let (findings, next) = rig.fsck(after, limit);
        assert!(next.is_none() || next > after, "the cursor must advance");
        all.extend(findings.into_iter().map(|f| (f.chunk, f.path.unwrap_or_default(), f.problem)));
        after = next;
        if after.is_none() {
            return all;
        }
    }
    panic!("fsck did not finish");
}

#[test]
fn fsck_names_each_file_beyond_the_sealed_length_of_its_chunk() {
    let mut rig = Rig::with_servers(3);
    let (pack, grant) = begin_pack(&mut rig);
    make(&mut rig, pack, &["/a", "/b", "/c", "/d"]);
    assert_eq!(fsck(&mut rig, 500), []);
    rig.send_request(seal_tail(pack, &grant));
    // The disks that held the rest of the chunk are lost.
    rig.vote_on_three_servers(&grant, prefix(25));
    let sealed = rig.master.catalog().sealed(grant.chunk).expect("a sealed chunk");
    assert_eq!(sealed.length, 25);
    rig.block_report_on_three(&[sealed]);
    let lacking = ["/c", "/d"].map(|path| (grant.chunk, path.into(), Problem::Missing));
    for limit in [500, 2, 1] {
        assert_eq!(fsck(&mut rig, limit), lacking, "{limit} per page");
    }
    for path in ["/c", "/d"] {
        let entry = rig.delete(path, false);
        assert_eq!(fsck(&mut rig, 500).len(), if path == "/c" { 2 } else { 1 }, "{path} can be restored");
        rig.call(MasterRequest::PurgeTrash { entries: [entry].to_vec() }).unwrap();
        rig.advance(10_000, &[1, 2, 3]);
    }
    assert_eq!(fsck(&mut rig, 500), []);
}

#[test]
fn fsck_names_each_file_of_a_missing_shared_chunk() {
    let mut rig = Rig::with_servers(3);
    let (pack, grant) = begin_pack(&mut rig);
    make(&mut rig, pack, &["/a", "/b"]);
    rig.send_request(seal_tail(pack, &grant));
    rig.vote_on_three_servers(&grant, prefix(20));
    rig.call(MasterRequest::EndPack { pack }).unwrap();
    rig.advance(20_000, &[]);
    let found = fsck(&mut rig, 500);
    assert!(found.iter().all(|(found, _, problem)| (*found, *problem) == (grant.chunk, Problem::Missing)));
    let paths: Vec<_> = found.iter().map(|(_, path, _)| path.as_str()).collect();
    assert_eq!(paths, ["shared by files", "/a", "/b"]);
}

#[test]
fn small_files_are_located_together_but_only_those_that_the_caller_may_read() {
    let mut rig = Rig::with_servers(3);
    let (pack, _) = begin_pack(&mut rig);
    make(&mut rig, pack, &["/d", "/c", "/private", "/b", "/a"]);
    rig.call(MasterRequest::Chmod { path: "/private".into(), mode: 0o600 }).unwrap();
    let ranges = |found: cairn_core_types::message::SmallFiles| {
        assert_eq!(found.files.iter().map(|file| file.length).sum::<u64>(), found.plan.length);
        found.plan.extents.iter().map(|extent| (extent.chunk_offset, extent.length)).collect::<Vec<_>>()
    };
    let request = MasterRequest::LocateSmallFiles { path: "/".into(), after: None };
    let Ok(MasterReply::SmallFiles(all)) = rig.call(request) else { panic!("no locations") };
    assert_eq!((all.files.len(), all.plan.extents[0].replicas.len()), (5, 3));
    assert_eq!(ranges(all), [(0, 50)]);
    let ann = Identity { user: "ann".into(), groups: Vec::new() };
    let find = |after| crate::reads::small_files::find(rig.master.catalog(), &ann, "/", after).unwrap();
    assert_eq!(ranges(find(None)), [(0, 20), (30, 20)]);
    assert_eq!(ranges(find(Some("b"))), [(0, 20)]);
}

#[test]
fn upload_with_the_same_id_keeps_a_pack_alive_but_not_its_locks() {
    for (has_lock, survives) in [(false, true), (true, false)] {
        let mut rig = Rig::with_servers(3);
        let pack = match rig.call(MasterRequest::BeginPack { options: options_with_quorum(2) }) {
            Ok(MasterReply::Pack(pack)) => pack.file,
            other => panic!("a pack, not {other:?}"),
        };
        let mut uploads = core::iter::repeat_with(|| rig.begin_upload("/f", false, options_with_quorum(2)).0);
        let upload = uploads.find(|upload| upload.0 >= pack.0).unwrap();
        assert_eq!(upload.0, pack.0);
        if has_lock {
            let file = rig.open_log("/log", 2).0;
            let lock = Lock { kind: LockKind::Exclusive, ..Lock::default() };
            rig.call(MasterRequest::SetLock { holder: pack, file, lock }).unwrap();
        }
        for _ in 0..PACK_TIMEOUT.as_ms() / 1_000 + 5 {
            rig.advance(1_000, &[1, 2, 3]);
            rig.call(MasterRequest::KeepUpload { upload }).unwrap();
        }
        assert_eq!(rig.master.catalog().packs().any(|other| other == pack), survives);
    }
}
