//! Tests of copies and snapshots that are requested while an earlier rename waits for the log disk.

use super::*;
use crate::requests::pending;
use cairn_core_catalog::as_root;
use cairn_core_catalog::command::Change;

const ALL: [u64; 3] = [1, 2, 3];

fn rename(from: &str, to: &str) -> MasterRequest {
    MasterRequest::Rename { from: from.into(), to: to.into(), replace: false }
}

/// Returns a rig in which the rename of `/x`, with the open log `/x/log`, to `/d/x` is proposed.
fn while_log_moves() -> (Rig, Grant) {
    let mut rig = Rig::with_servers(3);
    ["/d", "/x", "/other"].into_iter().for_each(|path| drop(rig.mkdir(path)));
    rig.advance(3_000, &ALL);
    let (_, tail) = rig.open_log("/x/log", 2);
    rig.disk_held = true;
    rig.send_request(rename("/x", "/d/x"));
    (rig, tail)
}

#[test]
fn copy_and_snapshot_include_the_tail_of_a_log_that_is_being_moved() {
    let sources = Vec::from([String::from("/d/x/log")]);
    let copy = MasterRequest::Concat { sources, to: "/copy".into(), replace: false, mode: 0o644 };
    let snapshot = MasterRequest::CreateSnapshot { path: "/d".into(), name: "s".into() };
    for (request, result) in [(copy, "/copy"), (snapshot, "/d/.snapshot/s/x/log")] {
        let (mut rig, tail) = while_log_moves();
        let first = rig.send_request(request.clone());
        rig.release_disk();
        assert!(matches!(rig.take_result(first), Some(Err(MasterError::Busy(_)))), "{result}");
        rig.send_request(request);
        rig.vote_on_three_servers(&tail, prefix(5));
        assert_eq!(rig.stat(result).length, 5);
    }
}

#[test]
fn unrelated_moves_delay_no_snapshot() {
    let snapshot = |path: &str| MasterRequest::CreateSnapshot { path: path.into(), name: "s".into() };
    let (mut rig, _) = while_log_moves();
    let elsewhere = rig.send_request(snapshot("/other"));
    rig.release_disk();
    assert!(matches!(rig.take_result(elsewhere), Some(Ok(_))));
    rig.disk_held = true;
    rig.send_request(rename("/other", "/moved"));
    let without_logs =
        rig.send_request(MasterRequest::CreateSnapshot { path: "/moved".into(), name: "t".into() });
    rig.release_disk();
    assert!(matches!(rig.take_result(without_logs), Some(Ok(_))));
}

#[test]
fn retention_waits_for_a_proposal_that_changes_what_its_path_names() {
    let (mut rig, _) = while_log_moves();
    let waits = |rig: &Rig, path: &str| {
        let drop = Change::DropSnapshot { identity: as_root(), path: path.into(), name: "s".into() };
        pending::affects_deletion(rig.master.catalog(), &rig.master.raft, &drop)
    };
    assert_eq!((waits(&rig, "/x"), waits(&rig, "/d")), (true, false));
    rig.release_disk();
    assert!(!waits(&rig, "/d/x"));
}
