//! Draining and removing chunkservers.

use super::*;

#[test]
fn drained_chunkserver_can_be_removed_without_repair() {
    let mut cluster = Daemons::start(4);
    let bytes = random_bytes(3, 3 * 1024 * 1024);
    cluster.put("/file", &bytes);
    cluster.wait_settled();
    let (drained_index, replicas) = cluster.busiest_server(&cluster.status().unwrap()).unwrap();
    assert!(replicas > 0);
    let address = cluster.servers[drained_index].address().to_owned();

    cluster.cairn(&["--user", "somebody", "drain", &address]).error_with_code(3);
    cluster.cairn(&["--user", "root", "drain", "127.0.0.1:1"]).error_with_code(2);
    cluster.cairn(&["--user", "root", "drain", &address]).ok();
    cluster.cairn(&["--user", "root", "drain", &address, "--cancel"]).ok();
    let drained = cluster.json(&["--user", "root", "--timeout", "60", "drain", &address, "--wait"]);
    assert_eq!((&drained["draining"], &drained["needed_for"]), (&true.into(), &0.into()));
    assert!(cluster.cairn(&["status"]).ok().contains("can go"));

    // No repair is needed after this, because all its replicas have already been copied.
    cluster.servers[drained_index].kill();
    fs::remove_dir_all(cluster.data(&format!("cs{}", drained_index + 1))).unwrap();
    cluster.assert_has("/file", &bytes);
    eventually("the chunkserver is removed from the status", || {
        let status = cluster.status()?;
        assert_eq!((&status["under_replicated"], &status["missing"]), (&0.into(), &0.into()));
        (status["servers"].as_array()?.len() == 3).then_some(())
    });
    assert_eq!(cluster.cairn(&["--json", "fsck"]).ok(), "");
}
