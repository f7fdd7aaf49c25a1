//! Daemons whose disk operations hang. A lease on a file makes their `open` of it wait, which needs no
//! privileges.

use std::os::fd::AsRawFd;

use nix::libc;

use super::*;

/// Leases a file until the result is dropped. Fails if a daemon has it open.
fn lease(path: &Path) -> Option<File> {
    let file = File::options().append(true).create(true).open(path).unwrap();
    // SAFETY: the descriptor is open, and no handler is installed.
    let is_leased = unsafe {
        // The kernel asks for the lease with SIGIO, which would end this process.
        libc::signal(libc::SIGIO, libc::SIG_IGN);
        libc::fcntl(file.as_raw_fd(), libc::F_SETLEASE, libc::F_WRLCK) == 0
    };
    let is_in_place = fs::metadata(path).is_ok_and(|found| found.ino() == file.metadata().unwrap().ino());
    (is_leased && is_in_place).then_some(file)
}

fn until_health_has(daemon: &Daemon, fragment: &str) {
    until(fragment, || {
        try_http_get(daemon.http_address(), "/health").is_err_and(|text| text.contains(fragment))
    });
}

/// Hangs the first chunkserver's disk, when it records the master's next log position.
fn hang_first_server(cluster: &Daemons, directory: &str) -> File {
    let lease = eventually("the file is leased", || lease(&cluster.data("cs1").join("master-position.new")));
    cluster.cairn(&["mkdir", directory]).ok();
    until_health_has(&cluster.servers[0], "hangs: a disk operation has not completed");
    lease
}

#[test]
fn hung_volume_is_reported_and_repaired_and_returns_and_does_not_block_a_shutdown() {
    let mut cluster = Daemons::start(2);
    cluster
        .write_local("server.yaml", b"media: hdd\ntuning: { reserve_bytes: 1048576, disk_timeout_ms: 3s }\n");
    cluster.servers[0].restart();
    cluster.cairn_with(&["put", "--replication", "2", "-", "/file"], b"bytes").ok();
    cluster.wait_settled();

    let lease = hang_first_server(&cluster, "/first");
    assert_contains(
        &http_get(cluster.servers[0].http_address(), "/metrics"),
        "cairn_volume_hung{volume=\"0\"} 1",
    );
    cluster.wait_for("the replica no longer counts", |status| status["under_replicated"] == 1);
    assert_contains(&cluster.cairn(&["status"]).text(), "HUNG");
    cluster.assert_has("/file", b"bytes");
    drop(lease);
    cluster.wait_settled();
    cluster.servers[0].await_log("is back in service");

    let _lease = hang_first_server(&cluster, "/second");
    assert_eq!(cluster.servers[0].terminate(), 0);
    assert_contains(&cluster.servers[0].log(), "not waiting for this disk");
}

#[test]
fn master_says_that_its_disk_hangs() {
    let mut cluster = Daemons::start_with(1, "disk_timeout_ms: 1s");
    cluster.master_daemon.kill();
    let data = cluster.data("master");
    let leases: Vec<File> = names(&data)
        .iter()
        .filter(|name| name.ends_with(".log"))
        .filter_map(|name| lease(&data.join(name)))
        .collect();
    assert!(!leases.is_empty(), "{:?}", names(&data));
    cluster.master_daemon.start();
    until_health_has(&cluster.master_daemon, "the disk of this master hangs");
    assert_contains(&http_get(cluster.master_daemon.http_address(), "/metrics"), "cairn_master_disk_hung 1");
    drop(leases);
    until("the master serves", || try_http_get(cluster.master_daemon.http_address(), "/health").is_ok());
}
