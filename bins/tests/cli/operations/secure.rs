//! A secure cluster of separate processes: access control, and enabling authentication on a running cluster.

use super::*;

/// Runs `cairn` with only the configuration and identity in `home`.
pub(crate) fn cairn(home: &Path, master: &str, arguments: &[&str]) -> Done {
    command(CAIRN, home).args(arguments).env("CAIRN_MASTER", master).done()
}

/// Extracts the invitation from a command's output.
pub(crate) fn line(said: &str) -> &str {
    said.split_whitespace().next_back().expect("an invitation")
}

/// Creates a certificate authority, which the master uses from its next start. Returns the output, which
/// contains root's invitation.
pub(crate) fn secure(cluster: &Daemons) -> String {
    cluster.run(MASTER, &["--data", "master", "--listen", cluster.master(), "secure"]).ok()
}

/// Restarts all chunkservers with an invitation to join.
pub(crate) fn join_servers(cluster: &mut Daemons) {
    let invited = cluster.cairn(&["invite", "servers"]).ok();
    for server in &mut cluster.servers {
        server.restart_with(&["--join", line(&invited)]);
    }
    cluster.wait_settled();
}

/// Creates the certificate authority, restarts the master with these flags, and joins as root.
pub(crate) fn join_as_root(cluster: &mut Daemons, flags: &[&str]) {
    let said = secure(cluster);
    cluster.master_daemon.restart_with(flags);
    cluster.cairn(&["join", line(&said)]).ok();
}

/// Makes the cluster secure: joins as root, requires authentication, and has the chunkservers join.
pub(crate) fn close(cluster: &mut Daemons) {
    join_as_root(cluster, &["--closed"]);
    join_servers(cluster);
}

/// Invites a user with these arguments and joins as that user. Returns the user's home directory.
pub(crate) fn member(cluster: &Daemons, invite: &[&str]) -> TempDir {
    let (home, invited) = (tempdir().unwrap(), cluster.cairn(&[&["invite"], invite].concat()).ok());
    cairn(home.path(), cluster.master(), &["join", line(&invited)]).ok();
    home
}

#[test]
fn running_cluster_can_be_secured_and_then_serves_only_principals() {
    let mut cluster = Daemons::start(3);
    let bytes = noise(7, 2_500_000);
    cluster.put("/before", &bytes);
    let elsewhere = tempdir().unwrap();
    let plain = |cluster: &Daemons, arguments: &[&str]| cairn(elsewhere.path(), cluster.master(), arguments);

    // Principals join. Unauthenticated clients keep their access.
    let said = secure(&cluster);
    cluster.master_daemon.restart();
    assert!(plain(&cluster, &["cat", "/before"]).bytes() == bytes);
    cluster.cairn(&["join", line(&said)]).ok();
    cluster.cairn(&["join", "--save", "again", line(&said)]).refused(3, "invitation");
    join_servers(&mut cluster);
    assert!(plain(&cluster, &["cat", "/before"]).bytes() == bytes);
    assert_contains(&cluster.json(&["status"])["access"]["strangers"].to_string(), "root");

    // Once authentication is required, only principals have access.
    cluster.master_daemon.restart_with(&["--closed"]);
    cluster.wait_settled();
    cluster.assert_has("/before", &bytes);
    plain(&cluster, &["cat", "/before"]).refused_all(3, &["client certificate", "cairn join"]);

    // A user has the name and groups from the invitation.
    let ann = member(&cluster, &["ann", "--groups", "staff"]);
    cluster.cairn(&["mkdir", "/ann"]).ok();
    cluster.cairn(&["chown", "ann:staff", "/ann"]).ok();
    cluster.cairn(&["chmod", "600", "/before"]).ok();
    // An invitation for a second key does not change her groups.
    cluster.cairn(&["invite", "ann"]).ok();
    assert_contains(&cluster.cairn(&["members"]).ok(), "staff");
    let as_ann = |cluster: &Daemons, arguments: &[&str]| cairn(ann.path(), cluster.master(), arguments);
    as_ann(&cluster, &["mkdir", "/ann/own"]).ok();
    as_ann(&cluster, &["put", "/proc/self/status", "/ann/own/file"]).ok();
    let listed = cluster.cairn(&["stat", "--json", "/ann/own/file"]).json();
    assert_eq!((&listed[0]["owner"], &listed[0]["group"]), (&"ann".into(), &"staff".into()));
    as_ann(&cluster, &["cat", "/before"]).refused(3, "permission denied");
    as_ann(&cluster, &["--user", "root", "cat", "/before"]).refused(3, "root");
    as_ann(&cluster, &["invite", "eve"]).failed(3);
    as_ann(&cluster, &["fsck"]).failed(3);

    // A new invitation with `--groups` changes the groups immediately.
    cluster.cairn(&["chown", ":audit", "/before"]).ok();
    cluster.cairn(&["chmod", "640", "/before"]).ok();
    as_ann(&cluster, &["cat", "/before"]).failed(3);
    cluster.cairn(&["invite", "ann", "--groups", "staff,audit"]).ok();
    assert!(as_ann(&cluster, &["cat", "/before"]).bytes() == bytes);
    // Root may act as another user, as the gateway does.
    cluster.cairn(&["--user", "eve", "cat", "/before"]).refused(3, "permission denied");

    // The identity on a chunkserver's disk grants no access to files.
    let stolen = cluster.data("cs1").join("cairn-volume-member");
    as_ann(&cluster, &["--identity", stolen.to_str().unwrap(), "ls", "/"]).refused(3, "chunkserver");

    // Revocation takes effect immediately.
    cluster.cairn(&["revoke", "ann"]).ok();
    as_ann(&cluster, &["ls", "/ann"]).refused_all(3, &["revoked", "cairn join"]);
    cluster.cairn(&["revoke", "root"]).refused(3, "root");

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
    master(&["--closed", "--listen", "0.0.0.0:0"]).refused(2, "secure");
    master(&["--listen", "0.0.0.0:0"]).refused_all(2, &["secure", "insecure_any_interface"]);
    master(&["--listen", "127.0.0.1:0", "secure"]).refused(2, "--address");
    let first = master(&["secure", "--address", "m1.example:7400"]).ok();
    let second = master(&["secure", "--address", "m1.example:7400"]).ok();
    assert!(first != second && first.starts_with("cairn join cairn1-"), "{first}");
    for wrong in ["cairn1-", "nonsense", &first.trim()[..60]] {
        cairn(home.path(), "127.0.0.1:1", &["join", wrong]).refused(2, "invalid invitation");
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
    let home = member(&cluster, &["ann"]);
    let ann = |arguments: &[&str]| cairn(home.path(), cluster.master(), arguments);

    let small = |number: u64| noise(number, 2_000 + number as usize);
    for number in 0..200 {
        home.local(&format!("many/{number:03}"), &small(number));
    }
    ann(&["put", "-r", "many", "/"]).ok();
    let chunks = cluster.status().unwrap()["chunks"].as_u64().unwrap();
    assert!(chunks < 100, "{chunks} chunks for 200 small files");
    ann(&["rm", "/many/0*", "/many/1[0-8]*"]).ok();
    ann(&["trash", "empty"]).ok();
    let part = || ann(&["stat", "--json", "/many/199"]).json()[0]["chunks"][0].clone();
    let before = part();
    assert_eq!(before["crc32"], "00000000", "the chunk's checksum also covers other files, so it is hidden");
    until("compaction has moved the remaining files", || {
        assert_eq!(ann(&["clean", "--json"]).json()[0]["asked"], true);
        part()["chunk"] != before["chunk"]
    });
    for number in 190..200 {
        assert!(ann(&["cat", &format!("/many/{number}")]).bytes() == small(number));
    }
}
