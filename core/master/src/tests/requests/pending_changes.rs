//! Which changes in flight make a copy, a bulk deletion or the expiry of a snapshot wait.

use super::*;
use crate::requests::pending::{affects_deletion, moves_open_tail};
use cairn_core_catalog::as_root;
use cairn_core_catalog::command::Change;

type Request = fn(&mut Rig) -> MasterRequest;

fn publish(from: &str, to: &str) -> MasterRequest {
    MasterRequest::Publish {
        from: from.into(),
        to: to.into(),
        replaces: Replaces::Anything,
        notes: String::new(),
    }
}

fn exchange(first: &str, second: &str) -> MasterRequest {
    MasterRequest::Exchange { first: first.into(), second: second.into() }
}

fn link(rig: &mut Rig, from: &str, to: &str) -> MasterRequest {
    MasterRequest::Link { file: rig.master.catalog().file_at(from).unwrap(), to: to.into() }
}

fn restore(rig: &mut Rig, path: &str) -> MasterRequest {
    MasterRequest::Restore { entry: Some(rig.delete(path, true)), path: String::new(), to: None }
}

/// Proposes each request in a tree with the open log `/x/log`, and compares what `observe` then finds.
#[track_caller]
fn assert_in_flight(level: u32, rows: &[(Request, bool)], observe: fn(&mut Rig) -> bool) {
    for (request, expected) in rows {
        let mut rig = Fixture::new("aaa", MasterConfig { max_level: level, ..config() }).rig;
        ["/d", "/d/sub", "/x", "/other"].into_iter().for_each(|path| _ = rig.mkdir(path).unwrap());
        ["/plain", "/d/f"].into_iter().for_each(|path| _ = rig.create(path, options_with_quorum(2)));
        rig.open_log("/x/log", 2);
        let request = request(&mut rig);
        rig.disk_held = true;
        let number = rig.send_request(request.clone());
        assert_eq!((rig.take_result(number), observe(&mut rig)), (None, *expected), "{request:?}");
    }
}

#[test]
fn copy_waits_only_for_a_move_of_an_open_tail_near_its_source() {
    let rows: &[(Request, bool)] = &[
        (|_| rename("/x/log", "/d/log"), true),
        (|_| rename("/x", "/d/sub/x"), true),
        (|_| rename("/x", "/other/x"), false),
        (|_| rename("/x", "/y"), false),
        (|_| rename("/plain", "/d/plain"), false),
        (|_| rename("/other", "/d/other"), false),
        (
            |_| MasterRequest::Move { from: "/x".into(), to: "/d/x".into(), replace: false, keep_ms: None },
            true,
        ),
        (|_| exchange("/d", "/x"), true),
        (|_| exchange("/x", "/d"), true),
        (|_| exchange("/other", "/d"), false),
        (|rig| link(rig, "/x/log", "/d/log"), true),
        (|rig| link(rig, "/x/log", "/other/log"), false),
        (|rig| link(rig, "/plain", "/d/plain"), false),
        (|rig| restore(rig, "/x"), true),
        (|rig| restore(rig, "/other"), false),
        (|_| mkdir("/d/new"), false),
    ];
    assert_in_flight(levels::LATEST, rows, |rig| {
        moves_open_tail(rig.master.catalog(), &rig.master.raft, &["/d".into()])
    });
}

#[test]
fn expiry_of_a_snapshot_waits_for_changes_of_its_schedule_its_name_or_its_path() {
    let rows: &[(Request, bool)] = &[
        (|_| rename("/d", "/e"), true),
        (|_| rename("/d/sub", "/e"), true),
        (|_| rename("/d/f", "/e"), false),
        (|_| exchange("/other", "/d"), true),
        (|_| MasterRequest::KeepSnapshots { path: "/d/sub".into(), schedule: Schedule::default() }, true),
        (
            |rig| {
                rig.call(snapshot("/d/sub", "t")).unwrap();
                MasterRequest::RenameSnapshot { path: "/d/sub".into(), from: "t".into(), to: "s".into() }
            },
            true,
        ),
        (|_| MasterRequest::DeleteWithSnapshots { path: "/d".into(), recursive: true, dry_run: false }, true),
        (|_| mkdir("/d/sub/new"), false),
    ];
    assert_in_flight(levels::LATEST, rows, |rig| {
        let expiry = Change::DropSnapshot { identity: as_root(), path: "/d/sub".into(), name: "s".into() };
        affects_deletion(rig.master.catalog(), &rig.master.raft, &expiry)
    });
}

#[test]
fn bulk_deletion_at_an_earlier_level_waits_only_for_changes_of_its_files_and_their_directories() {
    fn is_deletion_busy(rig: &mut Rig) -> bool {
        let files = ["/d/f", "/d/new"].map(|path| FileToDelete { path: path.into(), only: None });
        let request = rig.send_request(MasterRequest::DeleteFiles { files: files.into() });
        is_busy(rig.take_result(request))
    }
    fn complete(rig: &mut Rig, path: &str) -> MasterRequest {
        MasterRequest::CompleteUpload {
            upload: rig.begin_upload(path, false, options_with_quorum(2)).0,
            length: 0,
        }
    }
    let rows: &[(Request, bool)] = &[
        (|_| mkdir("/d/new"), true),
        (|_| mkdir("/d/ne"), false),
        (|_| MasterRequest::Chmod { path: "/".into(), mode: 0o700 }, true),
        (|_| MasterRequest::Chmod { path: "/d/sub".into(), mode: 0o700 }, false),
        (|_| MasterRequest::Chown { path: "/d".into(), owner: Some("ann".into()), group: None }, true),
        (|_| MasterRequest::Delete { path: "/d/f".into(), recursive: false }, true),
        (
            |_| MasterRequest::CreateFile {
                path: "/d/new".into(),
                mode: 0o644,
                options: options_with_quorum(2),
            },
            true,
        ),
        (|_| publish("/plain", "/d/f"), true),
        (|_| copy("/plain", "/d/new"), true),
        (|_| copy("/d/f", "/copy"), false),
        (|rig| complete(rig, "/d/new"), true),
        (|rig| complete(rig, "/new"), false),
        (|rig| restore(rig, "/other"), true),
    ];
    assert_in_flight(levels::CLIENTS, rows, is_deletion_busy);
    assert_in_flight(levels::COMMIT_INDEX, &[(|_| mkdir("/d/new"), false)], is_deletion_busy);
}
