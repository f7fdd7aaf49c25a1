//! Block reports: which directories a scan lists, what it takes for damage, and what the master receives.

use super::*;
use crate::maintenance::scan::MAX_DIRS_IN_FLIGHT;
use cairn_core_types::limits::REPLICAS_PER_REPORT_PAGE;
use cairn_core_types::message::{END_OF_REPORT, RangeDigest};

const VERDICTS: &[&str] = &["Alarm", "report"];

/// Runs a scan, and returns the chunk directories that it listed.
fn listed_dirs(s: &mut Server) -> String {
    s.clear();
    s.order(ToServer::RequestReport);
    let events = s.take(&["list chunks/", "report"]);
    assert!(events.last().unwrap().1.starts_with("report"));
    events.iter().filter_map(|(_, event)| event.strip_prefix("list chunks/")).collect::<Vec<_>>().join(" ")
}

#[test]
fn directory_is_listed_again_only_if_its_stamp_is_new_or_unknown() {
    let mut s = Server::new();
    s.store(5, b"bytes");
    s.store(6, b"bytes");
    let all = "05 06";
    for (stamp, expected) in [
        (Some(1), all),
        (Some(1), ""),
        (Some(1), ""),
        (Some(2), all),
        (None, all),
        (None, all),
        (Some(2), all),
    ] {
        s.stamp = stamp;
        assert_eq!(listed_dirs(&mut s), expected, "{stamp:?}");
    }
    s.order(ToServer::RequestReport);
    s.expect(&["list chunks; stamp chunks/05; stamp chunks/06; report 9 [5, 6]"]);
    assert_eq!(s.table_size("changes"), 0);
}

#[test]
fn directory_is_listed_again_if_the_last_scan_could_not_check_all_its_replicas() {
    let rows: [(&str, Step, &str); 4] = [
        ("open replica", |s| _ = s.write_alone(0x105, Durability::Sync, b"open"), "05"),
        ("running job", |s| s.copy(sealed(5, b"newer"), &["a"]), "05"),
        ("failed listing", |s| s.fail_next("list chunks/06", io_error()), "06"),
        (
            "change during the scan",
            |s| {
                s.hold("list");
                s.order(ToServer::RequestReport);
                s.verify(6, V2);
            },
            "06",
        ),
    ];
    for (case, prepare, expected) in rows {
        let mut s = Server::new();
        s.store(5, b"bytes");
        s.store(6, b"bytes");
        s.stamp = Some(1);
        prepare(&mut s);
        s.order(ToServer::RequestReport);
        if case == "change during the scan" {
            s.release();
        }
        assert_eq!(listed_dirs(&mut s), expected, "{case}");
    }
}

#[test]
fn scan_names_what_is_wrong_with_the_files() {
    let short = "its file is gone or shorter than the acknowledged length";
    let rows: [(Step, &str, &str); 8] = [
        (|s| s.delete("data5"), "5 v2", "its file is gone"),
        (|s| s.fail_next("list chunks/05", DiskError::NotFound), "5 v2", "its file is gone"),
        (|s| s.truncate("data5", 4), "5 v2", "its file has the wrong length"),
        (|s| s.truncate("data5", 6), "5 v2", "its file has the wrong length"),
        (|s| s.delete("meta5"), "5 v2", "its sidecar is gone"),
        (|s| s.truncate("data6", 4), "6 v1", short),
        (|s| s.delete("data6"), "6 v1", short),
        (|s| s.truncate("data6", 6), "", ""),
    ];
    for (fault, replica, reason) in rows {
        let mut s = Server::new();
        s.store(5, b"bytes");
        s.write_alone(6, Durability::Sync, b"bytes");
        fault(&mut s);
        s.order(ToServer::RequestReport);
        let alarm = format!("Alarm: chunk-{replica} on volume 0 is damaged: {reason}");
        s.expect_only(VERDICTS, &[&*alarm, "report 2 [5, 6]"][usize::from(reason.is_empty())..]);
    }
}

#[test]
fn files_of_another_cluster_do_not_stand_in_for_missing_ones() {
    let mut s = Server::new();
    s.store(5, b"bytes");
    s.delete("data5");
    for name in [&*crate::chunk_path(ClusterId(9), ChunkId(5)), "chunks/0a", "chunks/other/file"] {
        s.disk.write(&DiskPath::new(0, name), 0, b"bytes");
    }
    assert_eq!(listed_dirs(&mut s), "05");
    assert_eq!(s.state(5), Some(ReplicaState::Damaged));
}

#[test]
fn replica_is_reported_unchecked_if_a_listing_fails_or_a_job_holds_it() {
    let rows: [Step; 3] = [
        |s| s.fail_next("list chunks", io_error()),
        |s| s.fail_next("list chunks/05", io_error()),
        |s| s.copy(sealed(5, b"newer"), &["a"]),
    ];
    for prepare in rows {
        let mut s = Server::new();
        s.store(5, b"bytes");
        s.delete("data5");
        prepare(&mut s);
        s.order(ToServer::RequestReport);
        s.expect_only(VERDICTS, &["report 2 [5]"]);
    }
}

#[test]
fn read_only_volume_is_reported_without_a_scan() {
    let mut s = Server::new();
    s.store(5, b"bytes");
    s.fail_next("space 0", DiskError::ReadOnly("errors".into()));
    s.status(0);
    s.order(ToServer::RequestReport);
    s.expect(&["report 2 [5]"]);
}

#[test]
fn one_scan_runs_at_a_time_and_omits_a_replica_that_is_being_dropped() {
    let mut s = Server::new();
    s.store(5, b"bytes");
    s.store(6, b"bytes");
    s.hold("rename");
    s.drop_replica(5, V2, DropReason::Excess);
    s.hold("list");
    s.order(ToServer::RequestReport);
    s.order(ToServer::RequestReport);
    s.expect(&["rename meta5 quarantine/meta5.1; list chunks"]);
    s.release();
    s.expect_only(&["Alarm", "report", "dropped"], &["report 2 [6]; dropped v2 true"]);
}

#[test]
fn long_report_is_split_into_pages_of_which_only_the_last_says_so() {
    let mut s = Server::new();
    let page = REPLICAS_PER_REPORT_PAGE.get();
    for chunk in 1..=page as u64 + 1 {
        let name = crate::chunk_path(CLUSTER, ChunkId(chunk << 8)) + ".meta";
        s.disk.write(&DiskPath::new(0, &name), 0, b"");
    }
    s.restart();
    let pages = s.to_master.iter().filter_map(|message| match message {
        FromServer::BlockReport { report, replicas, last } => Some((*report, replicas.len(), *last)),
        _ => None,
    });
    assert_eq!(pages.skip(1).collect::<Vec<_>>(), [(1, 0, true), (1, page, false), (1, 1, true)]);
}

#[test]
fn scan_lists_few_directories_at_a_time() {
    let mut s = Server::new();
    let dirs = 2 * MAX_DIRS_IN_FLIGHT.get();
    (1..=dirs as u64).for_each(|chunk| s.store(chunk, b"bytes"));
    s.clear();
    s.hold("stamp");
    s.order(ToServer::RequestReport);
    assert_eq!(s.take(&["stamp"]).len(), MAX_DIRS_IN_FLIGHT.get());
    s.release();
    assert_eq!(s.take(&["list chunks/"]).len(), dirs);
}

#[test]
fn replica_in_a_removed_directory_is_damaged() {
    let mut s = Server::new();
    s.store(5, b"bytes");
    s.fail_next("list chunks", DiskError::NotFound);
    s.order(ToServer::RequestReport);
    assert_eq!(s.state(5), Some(ReplicaState::Damaged));
}

#[test]
fn paged_session_announces_a_report_and_answers_requests_from_memory() {
    let mut s = Server::new();
    s.store(5, b"bytes");
    s.store(6, b"bytes");
    let mut registered = s.registered();
    if let ToServer::Registered { paged_reports, .. } = &mut registered {
        *paged_reports = true;
    }
    s.clear();
    s.order(registered);
    s.expect_only(&["report", "page"], &["report ready"]);
    s.order(ToServer::FindReplicas { chunks: [4, 6].map(ChunkId).into() });
    s.expect(&["replica 6 Sealed v2"]);
    let ranges = Vec::from([RangeDigest { last: END_OF_REPORT, digest: None }]);
    s.order(ToServer::RequestPage { report: 1, first: ChunkId(0), ranges });
    let events = s.take(&["page", "heartbeat"]);
    assert!(events.len() == 2 && events[0].1 == "page 1 [5, 6]", "{events:?}");
}

fn last_report(world: &World, node: usize) -> Vec<ReplicaReport> {
    let found = world.master_messages(node).find_map(|message| match message {
        FromServer::BlockReport { replicas, .. } => Some(replicas.clone()),
        _ => None,
    });
    found.expect("a report")
}

#[test]
fn a_file_removed_by_hand_is_noticed_by_the_report() {
    let mut world = World::with(|config| config.scrub_bytes_per_second = 0);
    world.write(5, b"here");
    world.write(6, b"gone");
    world.seal(&[0], 5, b"here");
    world.seal(&[0], 6, b"gone");
    world.delete(0, "chunks/06/");
    world.pass(6_000);
    let states: Vec<_> = last_report(&world, 0).iter().map(|r| (r.chunk.0, r.state)).collect();
    assert_eq!(states, [(5, ReplicaState::Sealed), (6, ReplicaState::Damaged)]);
}

/// A copy replaces a missing replica while a block report's listing is in flight and a drop of the old
/// replica is queued.
#[test]
fn listing_from_before_a_copy_does_not_mark_the_copy_damaged() {
    let mut world = World::with(|config| config.scrub_bytes_per_second = 0);
    let sealed = world.store(&[0, 1, 2], 5, b"here");
    for path in world.nodes[0].disk.find("chunks/05/") {
        world.nodes[0].disk.delete(&path);
    }
    world.pass(6_000);
    assert_eq!(last_report(&world, 0)[0].state, ReplicaState::Damaged);
    world.nodes[0].delayed_ops = &[
        "SyncDir(DiskPath { volume: 0, name: \"chunks\"",
        "List(DiskPath { volume: 0, name: \"chunks/05\" })",
    ];
    world.order(0, copy(&world, 0, sealed, &["cs1"]));
    let chunk = ChunkId(5);
    let volume = world.nodes[0].volumes[0];
    world.order(0, ToServer::Drop { chunk, version: V1, volume, reason: DropReason::Stale });
    world.pass(6_000);
    world.nodes[0].delayed_ops = &[];
    world.complete_delayed(0);
    assert_eq!(world.copy_outcome(0), Some(None));
    assert!(world.to_master.contains(&(0, FromServer::DropDone { chunk, version: V1, dropped: false })));
    world.complete_delayed(0);
    assert_eq!(world.nodes[0].machine.replicas().next().map(|r| r.state), Some(ReplicaState::Sealed));
}
