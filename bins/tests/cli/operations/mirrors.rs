//! `cairn mirror`. The test with mounts and buckets is in `s3/standbys.rs`.

mod bad_days;

use super::*;

fn run_once(source: &impl Target, target: &impl Target, arguments: &str) -> Finished {
    target.cairn_line(&format!("mirror run --once --source-master {} {arguments}", source.master()))
}

#[test]
fn mistaken_arguments_change_nothing() {
    let source = Dev::start();
    let target = Dev::start();
    source.cairn_line("mkdir -p /data/dir /other/dir /empty").ok();
    target.cairn_line("mkdir -p /ordinary/dir").ok();
    run_once(&source, &target, "/data /copy").ok();
    let state = || {
        [&source, &target].map(|cluster| {
            let standbys = cluster.cairn_line("mirror status --json").json();
            let published: Vec<Value> = standbys.iter().map(|standby| standby["snapshot"].clone()).collect();
            let snapshots = cluster.cairn_line("snapshot list --json").json().len();
            (cluster.cairn_line("find /").ok(), snapshots, published)
        })
    };
    let before = state();
    run_once(&target, &source, "/copy /data").assert_error(3, "swapped");
    run_once(&source, &target, "/data /ordinary").assert_error(3, "is not a standby");
    run_once(&source, &target, "/empty /copy").assert_error(3, "--allow-empty");
    run_once(&source, &target, "/missing /new").assert_error(2, "no directory /missing");
    run_once(&source, &target, "/other /copy").assert_error(3, "no snapshot in common");
    run_once(&source, &source, "/data /data/copy").assert_error(2, "one contains the other");
    run_once(&source, &target, "/data /copy --keep 0").assert_error(2, "--keep");
    run_once(&source, &target, "/data /copy --source-identity missing").assert_error(2, "--source-identity");
    target.cairn_line("mirror run /data /copy").assert_error(2, "--source-master");
    target.cairn_line("mirror promote /ordinary").assert_error(2, "is not a standby");
    assert_eq!(state(), before);
}

#[test]
fn standby_follows_its_source_and_can_be_copied_but_not_changed() {
    let source = Dev::start();
    let target = Dev::start();
    source.cairn_line("mkdir -p /data/dir").ok();
    source.put("/data/dir/file", b"first");
    let arguments =
        ["mirror", "run", "/data", "/copy", "--every", "200ms", "--source-master", source.master()];
    let mirror = KillOnDrop(target.cairn_command(&arguments).stdout(Stdio::null()).spawn().unwrap());
    until("the first file arrives", || target.cairn_line("cat /copy/dir/file").out == b"first");
    source.put("/data/later", b"second");
    until("the second file arrives", || target.cairn_line("cat /copy/later").out == b"second");
    drop(mirror);
    run_once(&source, &target, "/data /copy").ok();

    target.cairn_line("mkdir /copy/new").assert_error(2, "standby");
    target.cairn_line("cp -a /copy /writable").ok();
    target.assert_has("/writable/dir/file", b"first");
    target.cairn_line("get -r /copy fetched").ok();
    assert_eq!(fs::read(target.home().join("fetched/dir/file")).unwrap(), b"first");
    assert_contains(&target.cairn_line("mirror status").ok(), "/copy");
    assert_contains(&target.cairn_line("mirror promote /copy").ok(), "is now writable, with the state of");
    target.cairn_line("mkdir /copy/new").ok();
}

#[test]
fn mirror_copies_long_paths_and_files_from_outside_and_moves_within_a_quota() {
    let source = Dev::start();
    let target = Dev::start();
    let deep = format!("/{}", "n".repeat(254)).repeat(16);
    source.cairn_line(&format!("mkdir -p /data/z /data{deep}")).ok();
    let long = format!("{deep}/file");
    source.put(&format!("/data{long}"), b"deep");
    source.put("/data/z/large", &[7; 100_000]);
    source.put("/data/file", b"inside");
    source.put("/outside", b"from the outside");
    run_once(&source, &target, "/data /copy").ok();
    target.cairn_line("--user root quota set /copy --bytes 150000").ok();

    source.cairn_line("mv /data/z /data/a").ok();
    source.cairn_line("rm /data/file").ok();
    source.cairn_line("mv /outside /data/file").ok();
    run_once(&source, &target, "/data /copy --restart").ok();
    target.assert_has("/copy/file", b"from the outside");
    target.assert_has("/copy/a/large", &[7; 100_000]);
    target.assert_has(&format!("/copy{long}"), b"deep");
}

#[test]
fn unfinished_first_copy_is_promoted_only_by_force() {
    let source = Dev::start();
    let target = Dev::start();
    source.cairn_line("mkdir /data").ok();
    source.put("/data/file", &[7; 100_000]);
    target.cairn_line("mkdir /small").ok();
    target.cairn_line("--user root quota set /small --bytes 1000").ok();
    run_once(&source, &target, "/data /small/copy").assert_error(3, "raise or clear the quota");
    target.cairn_line("mirror promote /small/copy").assert_error(3, "would leave it empty");
    target.cairn_line("mirror promote /small/copy --force").ok();
    assert_eq!(target.cairn_line("ls /small/copy").ok(), "");
}

#[test]
fn settings_that_end_with_a_renamed_directory_are_reported() {
    let east = Dev::start();
    let west = Dev::start();
    east.cairn_line("mkdir -p /data/team /data/stays").ok();
    for line in
        ["quota set /data/team --bytes 1000", "quota set /data/stays --bytes 1000", "feed enable /data/team"]
    {
        east.cairn_line(&format!("--user root {line}")).ok();
    }
    run_once(&east, &west, "/data /data").ok();
    east.cairn_line("--user root mirror demote /data").ok();
    west.cairn_line("--user root mirror promote /data").ok();
    west.cairn_line("mv /data/team /data/renamed").ok();
    let cycle = run_once(&west, &east, "/data /data");
    assert_contains(&cycle.err, "the quota of /data/team has ended");
    assert_contains(&cycle.err, "the change feed of /data/team has ended");
    assert!(!cycle.err.contains("/data/stays"), "{}", cycle.err);
    cycle.ok();
}
