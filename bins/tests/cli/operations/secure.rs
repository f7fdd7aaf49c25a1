//! A closed cluster of separate processes: who gets in, who does not, and how an open one becomes one.

use std::path::Path;

use crate::cluster::{Daemons, Target, noise};
use crate::programs::{CAIRN, Done, MASTER, Run, command, eventually, run, says, until};

/// `cairn` as somebody with settings of their own, and nothing else.
pub(crate) fn cairn(home: &Path, master: &str, arguments: &[&str]) -> Done {
    command(CAIRN, home).args(arguments).env("CAIRN_MASTER", master).done()
}

/// The invitation in what a command printed.
pub(crate) fn line(said: &str) -> &str {
    said.split_whitespace().next_back().expect("a line")
}

/// Gives the master of an open cluster an authority, which counts from its next start on. Returns what is said: the line for root.
pub(crate) fn secure(cluster: &Daemons) -> String {
    run(MASTER, cluster.home(), &["--data", "master", "--listen", cluster.master(), "secure"]).ok()
}

/// Starts all chunkservers again, as members.
pub(crate) fn join_servers(cluster: &mut Daemons) {
    let invited = cluster.cairn(&["invite", "servers"]).ok();
    for server in &mut cluster.servers {
        server.add_arguments(&["--join", line(&invited)]);
        server.restart();
    }
    cluster.wait_settled();
}

/// Gives an open cluster members, of whom this account is root, and closes it.
pub(crate) fn close(cluster: &mut Daemons) {
    let said = secure(cluster);
    cluster.master_daemon.add_arguments(&["--closed"]);
    cluster.master_daemon.restart();
    cluster.cairn(&["join", line(&said)]).ok();
    join_servers(cluster);
}

#[test]
fn an_open_cluster_is_closed_while_in_use_and_serves_its_members_alone() {
    let mut cluster = Daemons::start(3);
    let bytes = noise(7, 2_500_000);
    cluster.put("/before", &bytes);
    let elsewhere = tempfile::tempdir().unwrap();
    let plain = |cluster: &Daemons, arguments: &[&str]| cairn(elsewhere.path(), cluster.master(), arguments);

    // Members are made. Nothing changes for the others.
    let said = secure(&cluster);
    cluster.master_daemon.restart();
    assert!(plain(&cluster, &["cat", "/before"]).bytes() == bytes);
    cluster.cairn(&["join", line(&said)]).ok();
    let again = cluster.cairn(&["join", "--save", "again", line(&said)]).failed(3);
    assert!(again.contains("invitation"), "{again}");
    join_servers(&mut cluster);
    assert!(plain(&cluster, &["cat", "/before"]).bytes() == bytes);
    let strangers = cluster.status().unwrap()["access"]["strangers"].to_string();
    assert!(strangers.contains("root"), "{strangers}");

    // Closed, it has only its members.
    cluster.master_daemon.add_arguments(&["--closed"]);
    cluster.master_daemon.restart();
    cluster.wait_settled();
    assert!(cluster.cairn(&["cat", "/before"]).bytes() == bytes);
    let refused = plain(&cluster, &["cat", "/before"]).failed(3);
    assert!(refused.contains("closed") && refused.contains("cairn join"), "{refused}");

    // Users are who they were invited as.
    let ann = cluster.home().join("ann");
    std::fs::create_dir(&ann).unwrap();
    let invited = cluster.cairn(&["invite", "ann", "--groups", "staff"]).ok();
    cairn(&ann, cluster.master(), &["join", line(&invited)]).ok();
    cluster.cairn(&["mkdir", "/ann"]).ok();
    cluster.cairn(&["chown", "ann:staff", "/ann"]).ok();
    cluster.cairn(&["chmod", "600", "/before"]).ok();
    // A line for another key of hers changes no groups.
    cluster.cairn(&["invite", "ann"]).ok();
    says(&cluster.cairn(&["members"]).ok(), "staff");
    let as_ann = |cluster: &Daemons, arguments: &[&str]| cairn(&ann, cluster.master(), arguments);
    as_ann(&cluster, &["mkdir", "/ann/own"]).ok();
    as_ann(&cluster, &["put", "/proc/self/status", "/ann/own/file"]).ok();
    let listed = cluster.cairn(&["stat", "--json", "/ann/own/file"]).json();
    assert_eq!((&listed[0]["owner"], &listed[0]["group"]), (&"ann".into(), &"staff".into()));
    as_ann(&cluster, &["cat", "/before"]).refused(3, "permission denied");
    as_ann(&cluster, &["--user", "root", "cat", "/before"]).refused(3, "root");
    as_ann(&cluster, &["invite", "eve"]).failed(3);
    as_ann(&cluster, &["fsck"]).failed(3);

    // Who is invited again is in the new groups at once.
    cluster.cairn(&["chown", ":audit", "/before"]).ok();
    cluster.cairn(&["chmod", "640", "/before"]).ok();
    as_ann(&cluster, &["cat", "/before"]).failed(3);
    cluster.cairn(&["invite", "ann", "--groups", "staff,audit"]).ok();
    assert!(as_ann(&cluster, &["cat", "/before"]).bytes() == bytes);
    // Root may act for others, as the gateway does.
    cluster.cairn(&["--user", "eve", "cat", "/before"]).refused(3, "permission denied");

    // What lies on a chunkserver's disk opens nothing for users.
    let stolen = cluster.data("cs1").join("cairn-volume-member");
    cairn(&ann, cluster.master(), &["--identity", stolen.to_str().unwrap(), "ls", "/"])
        .refused(3, "chunkserver");

    // Whoever is out is out at once.
    cluster.cairn(&["revoke", "ann"]).ok();
    let revoked = as_ann(&cluster, &["ls", "/ann"]).failed(3);
    assert!(revoked.contains("revoked") && revoked.contains("cairn join"), "{revoked}");
    cluster.cairn(&["revoke", "root"]).refused(3, "root");

    let trail = eventually("the refusals are in the audit trail", || {
        let trail = run(MASTER, cluster.home(), &["--data", "master", "audit"]).ok();
        trail.contains("was revoked").then_some(trail)
    });
    let through = "user \"eve\" through root at ";
    for said in
        ["root: {\"Mkdir\"", "ann: {\"Mkdir\"", "without a certificate", "/before", "server-", through]
    {
        assert!(trail.contains(said), "{said:?} is missing in {trail}");
    }
}

#[test]
fn a_closed_cluster_needs_members_first() {
    let home = tempfile::tempdir().unwrap();
    let master =
        |arguments: &[&str]| command(MASTER, home.path()).args(["--data", "."]).args(arguments).done();
    master(&["--closed", "--listen", "0.0.0.0:0"]).refused(2, "secure");
    let said = master(&["--listen", "0.0.0.0:0"]).failed(2);
    assert!(said.contains("secure") && said.contains("insecure_any_interface"), "{said}");
    master(&["--listen", "127.0.0.1:0", "secure"]).refused(2, "--address");
    let first = master(&["secure", "--address", "m1.example:7400"]).ok();
    let second = master(&["secure", "--address", "m1.example:7400"]).ok();
    assert!(first != second && first.starts_with("cairn join cairn1-"), "{first}");
    for wrong in ["cairn1-", "nonsense", &first.trim()[..60]] {
        cairn(home.path(), "127.0.0.1:1", &["join", wrong]).refused(2, "no invitation");
    }
}

#[test]
fn small_files_of_members_share_chunks_which_the_master_cleans() {
    let mut cluster = Daemons::start(3);
    let said = secure(&cluster);
    cluster.master_daemon.restart();
    cluster.cairn(&["join", line(&said)]).ok();
    join_servers(&mut cluster);
    cluster.master_daemon.add_arguments(&["--closed"]);
    cluster.master_daemon.restart();
    cluster.wait_settled();
    let home = tempfile::tempdir().unwrap();
    let ann = |arguments: &[&str]| cairn(home.path(), cluster.master(), arguments);
    ann(&["join", line(&cluster.cairn(&["invite", "ann"]).ok())]).ok();

    let small = |number: u64| noise(number, 2_000 + number as usize);
    std::fs::create_dir(home.path().join("many")).unwrap();
    for number in 0..200 {
        std::fs::write(home.path().join(format!("many/{number:03}")), small(number)).unwrap();
    }
    ann(&["put", "-r", "many", "/"]).ok();
    let chunks = cluster.status().unwrap()["chunks"].as_u64().unwrap();
    assert!(chunks < 100, "{chunks} chunks for 200 small files");
    ann(&["rm", "/many/0*", "/many/1[0-8]*"]).ok();
    ann(&["trash", "empty"]).ok();
    let part = || ann(&["stat", "--json", "/many/199"]).json()[0]["chunks"][0].clone();
    let before = part();
    assert_eq!(before["crc32"], "00000000", "the checksum of the chunk is of its neighbours, too");
    until("what is left has moved", || {
        assert_eq!(ann(&["clean", "--json"]).json()[0]["asked"], true);
        part()["chunk"] != before["chunk"]
    });
    for number in 190..200 {
        assert!(ann(&["cat", &format!("/many/{number}")]).bytes() == small(number));
    }
}
