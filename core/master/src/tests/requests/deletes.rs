//! Tests of deleting many files with one request, at both the current and an earlier feature level.

use super::*;

fn delete(files: &[(&str, Option<FileId>)]) -> MasterRequest {
    let file = |(path, only): &(&str, Option<FileId>)| FileToDelete { path: (*path).into(), only: *only };
    MasterRequest::DeleteFiles { files: files.iter().map(file).collect() }
}

fn deletions(answer: Option<RequestResult>) -> Vec<Deletion> {
    match answer {
        Some(Ok(MasterReply::Deleted { files })) => files,
        other => panic!("{other:?}"),
    }
}

const GONE: Deletion = Deletion::NotThere;

fn trashed(entry: u64) -> Deletion {
    Deletion::Trashed(TrashId(entry))
}

/// Deletes several files, of which one is missing and one has another id, and retries the request, also after
/// a restart.
fn deletes_once(has_bulk_record: bool) {
    let mut rig = at_level(if has_bulk_record { levels::LATEST } else { levels::CLIENTS });
    let [a, b, c] = ["/a", "/b", "/c"].map(|path| rig.create(path, StorageOptions::default()));
    let before = rig.master.applied_index();
    let request =
        || delete(&[("/none", None), ("/a", Some(a)), ("/b", Some(a)), ("/c", None), ("/c", Some(c))]);
    let number = rig.send_request(request());
    let expected = [GONE, trashed(1), Deletion::Changed, trashed(2), GONE];
    assert_eq!(deletions(rig.take_result(number)), expected);
    assert_eq!(rig.master.applied_index() - before, if has_bulk_record { 1 } else { 3 });
    // The file is created again. A retry of the completed request must not delete it.
    rig.create("/c", StorageOptions::default());
    for _ in 0..2 {
        let before = rig.master.applied_index();
        rig.send_numbered(number, request());
        let again = deletions(rig.take_result(number));
        assert_eq!(again[..4], expected[..4]);
        assert!(rig.exists("/c") && rig.exists("/b") && !rig.exists("/a"));
        assert_eq!(rig.master.applied_index(), before);
        rig.restart();
    }
    assert!(rig.call(MasterRequest::Restore { entry: Some(TrashId(1)), path: "".into(), to: None }).is_ok());
    assert_eq!(rig.master.catalog().file_at("/a"), Some(a));
    assert_eq!(rig.master.catalog().file_at("/b"), Some(b));
}

#[test]
fn retried_batch_delete_is_applied_once() {
    deletes_once(true);
}

#[test]
fn retried_batch_delete_is_applied_once_at_an_earlier_feature_level() {
    deletes_once(false);
}

#[test]
fn batch_delete_without_effect_is_not_logged() {
    let mut rig = Rig::new();
    let a = rig.create("/a", StorageOptions::default());
    rig.mkdir("/d").unwrap();
    let before = rig.master.applied_index();
    let request = || delete(&[("/a", Some(FileId(a.0 + 1))), ("/none", None)]);
    let number = rig.send_request(request());
    assert_eq!(deletions(rig.take_result(number)), [Deletion::Changed, GONE]);
    assert_eq!(rig.master.applied_index(), before);
    // A late duplicate must not be executed, although its path exists by now.
    rig.call(MasterRequest::Rename { from: "/a".into(), to: "/none".into(), replace: false }).unwrap();
    rig.send_numbered(number, request());
    assert_eq!(deletions(rig.take_result(number)), [Deletion::Changed, GONE]);
    assert!(rig.exists("/none"));
    let many = delete(&[("/none", None); 1_001]);
    assert!(matches!(rig.call(many), Err(MasterError::InvalidArgument(_))));
}

#[test]
fn batch_delete_at_an_earlier_feature_level_is_busy_during_a_conflicting_rename() {
    let mut rig = at_level(levels::CLIENTS);
    rig.mkdir("/d").unwrap();
    for path in ["/a", "/b", "/d/f"] {
        rig.create(path, StorageOptions::default());
    }
    rig.disk_held = true;
    let moves = [("/a", "/c"), ("/d", "/e")];
    for (from, to) in moves {
        rig.send_request(MasterRequest::Rename { from: from.into(), to: to.into(), replace: false });
    }
    for path in ["/a", "/c", "/d/f", "/e/f"] {
        let number = rig.send_request(delete(&[("/b", None), (path, None)]));
        assert!(matches!(rig.take_result(number), Some(Err(MasterError::Busy(_)))), "{path}");
    }
    let number = rig.send_request(delete(&[("/b", None)]));
    assert_eq!(rig.take_result(number), None);
    rig.release_disk();
    assert_eq!(deletions(rig.take_result(number)), [trashed(1)]);
}

fn at_level(max_level: u32) -> Rig {
    Rig::started(MemoryDisk::new(), MasterConfig { max_level, ..fast_start_config() })
}
