//! Sharing a cluster: `du`, quotas and ACLs.

use serde_json::json;

use super::*;

/// Runs a command whose words are separated by spaces, with a umask that hides new files from other users.
fn run_with_private_umask(cluster: &impl Target, command: &str) -> Finished {
    let words: Vec<&str> = command.split(' ').collect();
    cluster
        .cairn_through(&["sh", "-c", "umask 077; exec \"$@\"", "sh"], &words)
        .run_to_end()
        .without_waiting_note()
}

/// Returns the access ACL and the default ACL of a path.
fn acls(cluster: &Dev, path: &str) -> [Value; 2] {
    let listed = cluster.json(&["getfacl", path]);
    [listed["acl"].clone(), listed["default_acl"].clone()]
}

#[test]
fn du_from_counters_equals_a_walk_and_includes_unreadable_subdirectories() {
    let cluster = Dev::start();
    cluster.cairn(&["mkdir", "-p", "/d/private", "/d/empty"]).ok();
    cluster.put("/d/a", &random_bytes(1, 1000));
    cluster.put("/d/private/b", &random_bytes(2, 234));
    cluster.cairn_with(&["append", "/d/log"], b"record\n").ok();
    for command in ["chmod 755 /d", "chmod 700 /d/private", "snapshot create /d first"] {
        run_with_private_umask(&cluster, command).ok();
    }
    for (path, totals) in [
        ("/d", [1241, 3, 3]),
        ("/d/empty", [0, 0, 1]),
        ("/d/a", [1000, 1, 0]),
        ("/d/.snapshot/first/private", [234, 1, 1]),
    ] {
        let counted = cluster.json(&["du", path]);
        let walked = cluster.json(&["du", "--walk", path]);
        for (key, total) in ["bytes", "files", "directories"].into_iter().zip(totals) {
            assert_eq!([&counted[key], &walked[key]], [total; 2], "{key} of {path}");
        }
    }
    assert_eq!(cluster.json(&["du", "/d/private"])["replicated_bytes"], 3 * 234);
    assert_eq!(
        run_with_private_umask(&cluster, "--user eve du -b /d").ok(),
        "1241  3 files  3 directories  /d\n"
    );
    run_with_private_umask(&cluster, "--user eve du --walk /d").assert_error(3, "permission");
    run_with_private_umask(&cluster, "--user eve du /d/private").assert_error(3, "permission");
}

#[test]
fn quota_rejects_growth_with_exit_code_3_and_shows_in_df_and_status() {
    let cluster = Dev::start();
    cluster.cairn(&["mkdir", "-p", "/team/sub"]).ok();
    assert_eq!(run_with_private_umask(&cluster, "quota list").ok(), "There are no quotas.\n");
    assert_eq!(cluster.json(&["df", "/team"])["quota"], Value::Null);
    run_with_private_umask(&cluster, "quota set /team --bytes 1KiB").ok();
    let limits = json!({ "path": "/team", "limit_bytes": 1024, "limit_inodes": 3, "limit_snapshots": null });
    assert_eq!(cluster.json(&["quota", "set", "/team", "--inodes", "3"]), limits);
    cluster.put("/team/sub/a", &random_bytes(1, 1000));

    let exceeded = "/team: quota exceeded (bytes: used 1000 of 1024, needs 25 more)";
    cluster.cairn_with(&["put", "-", "/team/b"], &[0; 25]).assert_error(3, exceeded);
    run_with_private_umask(&cluster, "truncate -s +25 /team/sub/a").assert_error(3, exceeded);
    run_with_private_umask(&cluster, "cp /team/sub/a /team/b").assert_error(3, "quota exceeded");
    cluster.put("/team/b", &[0; 24]);
    run_with_private_umask(&cluster, "mkdir /team/c")
        .assert_error(3, "quota exceeded (inodes: used 3 of 3, needs 1 more)");

    let space = json!({
        "limit_bytes": 1024, "used_bytes": 1024, "available_bytes": 0,
        "limit_inodes": 3, "used_inodes": 3, "available_inodes": 0,
    });
    assert_eq!(cluster.json(&["df", "/team/sub"])["quota"], space);
    assert_contains_all(&run_with_private_umask(&cluster, "df /team/sub").ok(), &["AVAILABLE", "1.0 KiB"]);
    assert_contains(&run_with_private_umask(&cluster, "quota list /team/sub").ok(), "100%  /team");
    let status = ["largest       /team 1.0 KiB", "/team is 100% full: 1.0 KiB of 1.0 KiB, 3 of 3 inodes"];
    assert_contains_all(&cluster.cairn(&["status"]).ok(), &status);

    run_with_private_umask(&cluster, "quota set /team --bytes 10")
        .assert_error(0, "already exceeds its quota");
    run_with_private_umask(&cluster, "rm /team/b").ok();
    run_with_private_umask(&cluster, "quota clear --bytes /team").ok();
    let listed = cluster.json(&["quota", "list"]);
    assert_eq!([&listed["limit_bytes"], &listed["limit_inodes"]], [&Value::Null, &json!(3)]);
    run_with_private_umask(&cluster, "quota clear /team").ok();
    assert_eq!(run_with_private_umask(&cluster, "quota list /team").ok(), "No quota applies to /team.\n");
}

#[test]
fn invalid_limits_and_acls_change_nothing() {
    let cluster = Dev::start();
    for command in ["--user ann mkdir /d", "touch /d/f", "quota set /d --inodes 5", "setfacl -m u:bob:r /d/f"]
    {
        run_with_private_umask(&cluster, command).ok();
    }
    let state = || {
        run_with_private_umask(&cluster, "quota list").ok()
            + &run_with_private_umask(&cluster, "getfacl -R /d").ok()
    };
    let before = state();
    let too_many_entries: Vec<String> = (0..32).map(|number| format!("u:user{number}:r")).collect();
    for (command, code, message) in [
        ("quota set /d", 2, "--bytes"),
        ("quota set /d --bytes -1", 2, "use a size"),
        ("quota set /d --inodes 1 --bytes 9000000000000000000", 2, "highest limit"),
        ("quota set /d/f --bytes 1", 2, "not a directory"),
        ("quota set /missing --bytes 1", 2, "/missing"),
        ("quota list /missing", 2, "/missing"),
        ("--user ann quota set /d --inodes 9", 3, "root"),
        ("--user ann quota clear /d", 3, "root"),
        ("setfacl /d/f", 2, "--modify"),
        ("setfacl -m u:eve:r,u:bob:rwz /d/f", 2, "\"u:bob:rwz\" is not a valid ACL entry"),
        ("setfacl -x u:bob:r /d/f", 2, "has no permissions"),
        ("setfacl -x m:: /d/f", 2, "needs the entry `mask::`"),
        ("setfacl --set u:eve:r /d/f", 2, "needs the entry `user::`"),
        ("setfacl --set-file /dev/zero /d/f", 2, "longer than 64 KiB"),
        ("setfacl -m u:eve:r,d:u:eve:r /d/f", 2, "only directories"),
        (&format!("setfacl -m {} /d/f", too_many_entries.join(",")), 2, "at most 32"),
        ("--user ann setfacl -b /d/f", 3, "owner"),
    ] {
        run_with_private_umask(&cluster, command).assert_error(code, message);
    }
    assert_eq!(state(), before);
}

#[test]
fn acl_grants_access_until_the_mask_or_its_removal_revokes_it() {
    let cluster = Dev::start();
    run_with_private_umask(&cluster, "--user ann --groups own mkdir /d").ok();
    cluster.cairn_with(&["--user", "ann", "--groups", "own", "put", "-", "/d/f"], b"data").ok();
    run_with_private_umask(&cluster, "chmod 600 /d/f").ok();
    let read = || run_with_private_umask(&cluster, "--user bob --groups audit cat /d/f");
    read().error_with_code(3);
    run_with_private_umask(&cluster, "--user ann setfacl -R -m g:audit:rX,d:g:audit:rX /d").ok();
    assert_eq!(read().ok(), "data");
    assert!(run_with_private_umask(&cluster, "ls -l /d").ok().starts_with("-rw-r-----+ "));

    run_with_private_umask(&cluster, "chmod g-r /d/f").ok();
    read().error_with_code(3);
    let listing = run_with_private_umask(&cluster, "getfacl /d/f").ok();
    let entries = "user::rw-\ngroup::---\ngroup:audit:r--\t#effective:---\nmask::---\nother::---\n";
    assert_eq!(listing, format!("# file: /d/f\n# owner: ann\n# group: own\n{entries}\n"));
    run_with_private_umask(&cluster, "touch /copy").ok();
    cluster.cairn_with(&["setfacl", "--set-file", "-", "/copy"], listing.as_bytes()).ok();
    assert_eq!(acls(&cluster, "/copy"), acls(&cluster, "/d/f"));

    // The owner can lock itself out of a whole tree, because directories are changed last.
    run_with_private_umask(&cluster, "--user ann setfacl -R -b -m u::r /d").ok();
    assert_eq!(run_with_private_umask(&cluster, "getfacl -R -s /d").ok(), "");
    assert_eq!(acls(&cluster, "/d/f")[0], "user::r--,group::---,other::---");
}

#[test]
fn every_way_of_creating_inherits_the_default_acl_and_group_despite_the_umask() {
    let cluster = Dev::start();
    for command in
        ["mkdir /team", "chown :team /team", "chmod 2770 /team", "setfacl -d -m g:audit:rx,g::rwx /team"]
    {
        run_with_private_umask(&cluster, command).ok();
    }
    let default = json!("user::rwx,group::rwx,group:audit:r-x,mask::rwx,other::---");
    let file = [json!("user::rw-,group::rwx,group:audit:r-x,mask::rw-,other::---"), Value::Null];
    let directory = [default.clone(), default];
    for (command, path, expected) in [
        ("mkdir -p /team/a/b", "/team/a", &directory),
        ("mkdir /team/c", "/team/c", &directory),
        ("touch /team/touch", "/team/touch", &file),
        ("truncate -s 1 /team/truncate", "/team/truncate", &file),
        ("put - /team/put", "/team/put", &file),
        ("concat /team/put /team/concat", "/team/concat", &file),
        ("append -p /team/logs/append", "/team/logs/append", &file),
    ] {
        run_with_private_umask(&cluster, &format!("--user ann --groups ann,team {command}")).ok();
        assert_eq!(&acls(&cluster, path), expected, "{command}");
        assert_eq!(cluster.json(&["stat", path])["group"], "team", "{command}");
    }
    assert_eq!(acls(&cluster, "/team/logs"), directory);
    run_with_private_umask(&cluster, "setfacl -k /team").ok();
    run_with_private_umask(&cluster, "touch /team/private").ok();
    assert_eq!(cluster.json(&["stat", "/team/private"])["mode"], "0600");
}

#[test]
fn concurrent_setfacl_commands_lose_no_entry() {
    let cluster = Dev::start();
    run_with_private_umask(&cluster, "touch /f").ok();
    let entries: Vec<String> = (0..12).map(|number| format!("user:u{number}:r--")).collect();
    let running: Vec<Child> =
        entries.iter().map(|entry| cluster.spawn(&["setfacl", "-m", entry, "/f"])).collect();
    running.into_iter().for_each(|child| drop(Finished::after(child).ok()));
    let listing = run_with_private_umask(&cluster, "getfacl /f").ok();
    entries.iter().for_each(|entry| assert_contains(&listing, entry));
}

#[test]
fn status_page_names_directories_only_while_the_cluster_has_no_authentication() {
    let mut cluster = Daemons::start(1);
    run_with_private_umask(&cluster, "mkdir -p /secret/below").ok();
    run_with_private_umask(&cluster, "quota set /secret --inodes 1").ok();
    let served_status = |cluster: &Daemons| {
        eventually("the page lists the quota", || {
            let state = cluster.json(&["stats"]);
            (state["usage"]["nearly_full"][0]["percent"] == 100).then(|| state.to_string())
        })
    };
    assert_contains(&served_status(&cluster), "/secret");
    join_as_root(&mut cluster, &[]);
    assert!(!served_status(&cluster).contains("secret"));
    assert_contains(&run_with_private_umask(&cluster, "stats --html -").ok(), "/secret");
}
