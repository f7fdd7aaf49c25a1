//! Degraded reads of erasure-coded files.

use super::cold::{chunks, holder};
use super::*;
use crate::operations::secure::join_servers;

/// Makes the cluster a secure one with three masters, and returns the two new ones.
fn secure_with_three_masters(cluster: &mut Daemons) -> [Daemon; 2] {
    let mut others = cluster.add_masters();
    let invitation = cluster.run(MASTER, &["--data", "master", "secure", "--address", cluster.master()]).ok();
    for (name, master) in ["m2", "m3"].into_iter().zip(&mut others) {
        for file in ["cairn-master-authority", "cairn-master-invitation"] {
            fs::copy(cluster.data("master").join(file), cluster.data(name).join(file)).unwrap();
        }
        master.restart_with(&["--closed"]);
    }
    cluster.master_daemon.restart_with(&["--closed"]);
    cluster.cairn(&["join", line(&invitation)]).ok();
    join_servers(cluster);
    others
}

#[test]
fn user_reads_from_a_follower_of_a_secure_cluster_while_two_chunkservers_are_down() {
    let mut cluster = Daemons::start_with(5, "dead_after_ms: 60000");
    let mut others = secure_with_three_masters(&mut cluster);
    let ann = member(&cluster, &["ann"]);
    let bytes = noise(3, 2 * MIB);
    cluster.put("/f", &bytes);
    cluster.cairn(&["class", "set", "cold", "--wait", "--timeout", "90", "/f"]).ok();
    let lost: Vec<usize> = chunks(&cluster, "/f").iter().map(|chunk| holder(&cluster, chunk)).collect();

    // Without a leader nothing is repaired. The follower must know the stripe, which a majority could commit without it.
    let voters = cluster.await_voters(3);
    let follower = voters.iter().find(|master| master["leads"] == false).unwrap();
    let masters = others.iter_mut().chain([&mut cluster.master_daemon]);
    masters.filter(|master| follower["address"] != master.address()).for_each(Daemon::kill);
    lost.iter().for_each(|server| cluster.servers[*server].kill());
    let read = cairn(ann.path(), cluster.master(), &["--quiet", "--stale", "1s", "cat", "/f"]);
    assert!(read.bytes() == bytes);
}

#[test]
fn benchmark_compares_a_users_degraded_read_with_roots() {
    let home = tempdir().unwrap();
    let mut bench = command(CAIRN, home.path());
    bench.env("TMPDIR", home.path()).args(["bench", "degraded", "--json", "--size", "1MiB"]);
    let report = bench.done().json().remove(0);
    assert!(report["figures"][0]["ratio"].as_f64() > Some(0.0), "{report}");
}
