//! Separate daemons, killed with -9 and restarted on their directories.

use std::io::Write;
use std::process::Stdio;

use crate::cluster::{Daemons, Target, is_replicated, noise, servers};
use crate::programs::{Done, eventually};

#[test]
fn nothing_acknowledged_is_lost_when_all_daemons_die_at_once() {
    let mut cluster = Daemons::start(3);
    let files: Vec<(String, Vec<u8>)> =
        (0..6).map(|i| (format!("/f{i}"), noise(i, 1 << (12 + 2 * i)))).collect();
    for (path, bytes) in &files {
        cluster.put(path, bytes);
    }
    cluster.master_daemon.kill();
    cluster.servers.iter_mut().for_each(|server| server.kill());
    cluster.master_daemon.start();
    for server in &mut cluster.servers {
        server.start();
    }
    cluster.wait_settled();
    for (path, bytes) in &files {
        assert!(cluster.cairn(&["cat", path]).bytes() == *bytes, "{path} differs");
    }
    assert_eq!(cluster.cairn(&["--json", "fsck"]).ok(), "");
}

#[test]
fn a_killed_chunkserver_is_shown_at_once() {
    let mut cluster = Daemons::start_with(3, "dead_after_ms: 60000");
    cluster.put("/file", b"bytes");
    // Two of three replicas acknowledge a write. Without the third, the loss would be shown as DEGRADED.
    cluster.wait_settled();
    cluster.servers[1].kill();
    let text = eventually("the loss is shown", || {
        let text = cluster.cairn(&["status"]).ok();
        (text.contains("SILENT: 1 chunkserver is not connected (")
            && text.contains("; its chunks are copied after another "))
        .then_some(text)
    });
    assert!(
        text.contains("2 live of 3") && text.contains("LOST") && !text.contains("fully replicated"),
        "{text}"
    );
    cluster.cairn(&["status", "--wait", "--timeout", "1"]).failed(4);
    cluster.servers[1].start();
    cluster.cairn(&["status", "--wait", "--timeout", "60"]).ok();
}

#[test]
fn an_upload_survives_the_loss_of_a_chunkserver_and_the_cluster_repairs_itself() {
    let mut cluster = Daemons::start(4);
    let bytes = noise(7, 24 * 1024 * 1024);
    let mut put = cluster.cairn_command(&["put", "-", "/file"]);
    let mut put = put.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut stdin = put.stdin.take().unwrap();
    // Half of it is on its way, into open chunks, when a server that has replicas goes.
    stdin.write_all(&bytes[..bytes.len() / 2]).unwrap();
    let victim = eventually("a server has replicas", || {
        let status = cluster.status()?;
        let (cs, replicas) = cluster.busiest(&status)?;
        (replicas > 1).then_some(cs)
    });
    cluster.servers[victim].kill();
    stdin.write_all(&bytes[bytes.len() / 2..]).unwrap();
    drop(stdin);
    Done::after(put).ok();
    assert!(cluster.cairn(&["cat", "/file"]).bytes() == bytes, "the file differs");

    // Without the lost server, the others take over its replicas.
    cluster.wait_for("the others repair", |status| is_replicated(status) && servers(status, false) > 0);
    // Nobody has to look after the lost one any more: it is named once, without a row.
    let text = cluster.cairn(&["status"]).ok();
    let lost = cluster.servers[victim].address();
    assert!(text.contains(&format!("3 live of 4; dead, and not needed any more: {lost}\n")), "{text}");
    assert!(!text.contains(" DEAD ") && text.matches(lost).count() == 1, "{text}");
    // The master forgets no file over a kill, and learns again where the chunks are.
    cluster.master_daemon.restart();
    cluster.servers[victim].start();
    cluster.wait_settled();
    assert!(cluster.cairn(&["cat", "/file"]).bytes() == bytes, "the file differs after the restarts");
}

#[test]
fn a_client_that_dies_leaves_no_file() {
    let cluster = Daemons::start(3);
    let mut put = cluster.cairn_command(&["put", "-", "/file"]);
    let mut put = put.stdin(Stdio::piped()).spawn().unwrap();
    put.stdin.as_mut().unwrap().write_all(&noise(8, 3 * 1024 * 1024)).unwrap();
    cluster.wait_for("the upload is under way", |status| status["uploads"] == 1);
    put.kill().unwrap();
    put.wait().unwrap();
    cluster.cairn(&["stat", "/file"]).failed(2);
    cluster.put("/file", b"the name is free");
    assert_eq!(cluster.cairn(&["cat", "/file"]).ok(), "the name is free");
}

#[test]
fn daemons_end_in_good_order_and_start_again() {
    let mut cluster = Daemons::start(3);
    let bytes = noise(9, 100_000);
    cluster.put("/file", &bytes);
    for server in &mut cluster.servers {
        assert_eq!(server.terminate(), 0);
    }
    assert_eq!(cluster.master_daemon.terminate(), 0);
    cluster.master_daemon.start();
    for server in &mut cluster.servers {
        server.start();
    }
    cluster.wait_settled();
    assert!(cluster.cairn(&["cat", "/file"]).bytes() == bytes, "the file differs");
}

#[test]
fn too_few_chunkservers_refuse_the_write() {
    let mut cluster = Daemons::start(3);
    cluster.servers[0].kill();
    cluster.servers[1].kill();
    cluster.wait_for("the master misses them", |status| servers(status, true) == 1);
    cluster
        .cairn_with(&["put", "--timeout", "2", "-", "/file"], b"bytes")
        .refused(4, "not enough chunkservers");
    cluster.cairn(&["stat", "/file"]).failed(2);
}
