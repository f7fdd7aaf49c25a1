//! A secure cluster of separate processes: access control, and enabling authentication on a running cluster.

use super::*;

#[test]
fn running_cluster_can_be_secured_and_then_serves_only_principals() {
    let mut cluster = Daemons::start(3);
    let bytes = random_bytes(7, 2_500_000);
    cluster.put("/before", &bytes);
    let other_home = tempdir().unwrap();
    let without_identity =
        |cluster: &Daemons, arguments: &[&str]| cairn_in(other_home.path(), cluster.master(), arguments);

    // Principals join. Unauthenticated clients keep their access.
    let output = create_authority(&cluster);
    cluster.master_daemon.restart();
    assert!(without_identity(&cluster, &["cat", "/before"]).bytes() == bytes);
    cluster.cairn(&["join", invitation_in(&output)]).ok();
    cluster.cairn(&["join", "--save", "again", invitation_in(&output)]).assert_error(3, "invitation");
    join_servers(&mut cluster);
    assert!(without_identity(&cluster, &["cat", "/before"]).bytes() == bytes);
    assert_contains(&cluster.json(&["status"])["access"]["strangers"].to_string(), "root");

    // Once authentication is required, only principals have access.
    cluster.master_daemon.restart_with(&["--closed"]);
    cluster.wait_settled();
    cluster.assert_has("/before", &bytes);
    without_identity(&cluster, &["cat", "/before"])
        .assert_error_has_all(3, &["client certificate", "cairn join"]);

    // A user has the name and groups from the invitation.
    let ann = join_as_user(&cluster, &["ann", "--groups", "staff"]);
    cluster.cairn(&["mkdir", "/ann"]).ok();
    cluster.cairn(&["chown", "ann:staff", "/ann"]).ok();
    cluster.cairn(&["chmod", "600", "/before"]).ok();
    // An invitation for a second key does not change her groups.
    cluster.cairn(&["invite", "ann"]).ok();
    assert_contains(&cluster.cairn(&["members"]).ok(), "staff");
    let as_ann = |cluster: &Daemons, arguments: &[&str]| cairn_in(ann.path(), cluster.master(), arguments);
    as_ann(&cluster, &["mkdir", "/ann/own"]).ok();
    as_ann(&cluster, &["put", "/proc/self/status", "/ann/own/file"]).ok();
    let listed = cluster.cairn(&["stat", "--json", "/ann/own/file"]).json();
    assert_eq!((&listed[0]["owner"], &listed[0]["group"]), (&"ann".into(), &"staff".into()));
    as_ann(&cluster, &["cat", "/before"]).assert_error(3, "permission denied");
    as_ann(&cluster, &["--user", "root", "cat", "/before"]).assert_error(3, "root");
    as_ann(&cluster, &["invite", "eve"]).error_with_code(3);
    as_ann(&cluster, &["fsck"]).error_with_code(3);

    // A new invitation with `--groups` changes the groups immediately.
    cluster.cairn(&["chown", ":audit", "/before"]).ok();
    cluster.cairn(&["chmod", "640", "/before"]).ok();
    as_ann(&cluster, &["cat", "/before"]).error_with_code(3);
    cluster.cairn(&["invite", "ann", "--groups", "staff,audit"]).ok();
    assert!(as_ann(&cluster, &["cat", "/before"]).bytes() == bytes);
    // Root may act as another user, as the gateway does.
    cluster.cairn(&["--user", "eve", "cat", "/before"]).assert_error(3, "permission denied");

    // The identity on a chunkserver's disk grants no access to files.
    let stolen = cluster.data("cs1").join("cairn-volume-member");
    as_ann(&cluster, &["--identity", stolen.to_str().unwrap(), "ls", "/"]).assert_error(3, "chunkserver");

    // Revocation takes effect immediately.
    cluster.cairn(&["revoke", "ann"]).ok();
    as_ann(&cluster, &["ls", "/ann"]).assert_error_has_all(3, &["revoked", "cairn join"]);
    cluster.cairn(&["revoke", "root"]).assert_error(3, "root");

    let trail = eventually("the refusals are in the audit trail", || {
        let trail = cluster.run(MASTER, &["--data", "master", "audit"]).ok();
        trail.contains("was revoked").then_some(trail)
    });
    let through = "user \"eve\" through root at ";
    assert_contains_all(&trail, &["root: {\"Mkdir\"", "ann: {\"Mkdir\"", "without a certificate"]);
    assert_contains_all(&trail, &["/before", "server-", through]);
}

#[test]
fn secure_mode_requires_a_certificate_authority() {
    let home = tempdir().unwrap();
    let master = |arguments: &[&str]| home.run(MASTER, &[&["--data", "."], arguments].concat());
    master(&["--closed", "--listen", "0.0.0.0:0"]).assert_error(2, "secure");
    master(&["--listen", "0.0.0.0:0"]).assert_error_has_all(2, &["secure", "insecure_any_interface"]);
    master(&["--listen", "127.0.0.1:0", "secure"]).assert_error(2, "--address");
    let first = master(&["secure", "--address", "m1.example:7400"]).ok();
    let second = master(&["secure", "--address", "m1.example:7400"]).ok();
    assert!(first != second && first.starts_with("cairn join cairn1-"), "{first}");
    for wrong in ["cairn1-", "nonsense", &first.trim()[..60]] {
        cairn_in(home.path(), "127.0.0.1:1", &["join", wrong]).assert_error(2, "invalid invitation");
    }
}

#[test]
#[ignore = "slow"]
fn secure_cluster_packs_small_files_and_the_master_compacts_them() {
    let mut cluster = Daemons::start(3);
    join_as_root(&mut cluster, &[]);
    join_servers(&mut cluster);
    cluster.master_daemon.restart_with(&["--closed"]);
    cluster.wait_settled();
    let home = join_as_user(&cluster, &["ann"]);
    let ann = |arguments: &[&str]| cairn_in(home.path(), cluster.master(), arguments);

    let contents_of = |number: u64| random_bytes(number, 2_000 + number as usize);
    for number in 0..200 {
        home.write_local(&format!("many/{number:03}"), &contents_of(number));
    }
    ann(&["put", "-r", "many", "/"]).ok();
    let chunks = cluster.status().unwrap()["chunks"].as_u64().unwrap();
    assert!(chunks < 100, "{chunks} chunks for 200 small files");
    ann(&["rm", "/many/0*", "/many/1[0-8]*"]).ok();
    ann(&["trash", "empty"]).ok();
    let first_extent = || ann(&["stat", "--json", "/many/199"]).json()[0]["chunks"][0].clone();
    let before = first_extent();
    assert_eq!(before["crc32"], "00000000", "the chunk's checksum also covers other files, so it is hidden");
    until("compaction has moved the remaining files", || {
        assert_eq!(ann(&["clean", "--json"]).json()[0]["asked"], true);
        first_extent()["chunk"] != before["chunk"]
    });
    for number in 190..200 {
        assert!(ann(&["cat", &format!("/many/{number}")]).bytes() == contents_of(number));
    }
}
