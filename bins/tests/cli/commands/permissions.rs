//! Commands obey the permission rules that also hold in a mount.

use super::*;

#[test]
fn changes_of_data_or_owner_clear_set_id_bits() {
    let dev = Dev::start();
    dev.put("/program", b"original\n");
    for change in ["--user bob write --at 0", "--user bob truncate -s 3", "--user bob append", "chown ann"] {
        dev.cairn(&["chmod", "6777", "/program"]).ok();
        // This leaves an open tail, which the next appender would join.
        dev.cairn_with(&["append", "/program"], b"root\n").ok();
        assert_eq!(dev.json(&["stat", "/program"])["mode"], "6777");
        dev.cairn_with(&change.split(' ').chain(["/program"]).collect::<Vec<_>>(), b"changed\n").ok();
        assert_eq!(dev.json(&["stat", "/program"])["mode"], "0777", "{change}");
    }
}

#[test]
fn owner_cannot_open_a_read_only_file_for_writing() {
    let dev = Dev::start();
    dev.cairn_with(&["--user", "ann", "put", "-", "/file"], b"data").ok();
    dev.cairn(&["chmod", "444", "/file"]).ok();
    dev.cairn(&["--user", "ann", "truncate", "-s", "0", "/file"]).error_with_code(3);
    dev.cairn_with(&["--user", "ann", "write", "--create", "--at", "0", "/file"], b"x").error_with_code(3);
    dev.assert_has("/file", b"data");
}

#[test]
fn named_user_has_the_groups_of_the_account_or_of_the_invitation() {
    let mut cluster = Daemons::start(1);
    let group_of = |cluster: &Daemons, user: &str, path: &str| {
        cluster.cairn(&["--user", user, "mkdir", path]).ok();
        cluster.json(&["stat", path])["group"].clone()
    };
    // On Debian and Red Hat systems, the group of this account has another name than the account.
    let local_group = cluster.run("/usr/bin/id", &["-gn", "sync"]).text();
    let local_group = local_group.lines().next().unwrap_or("sync");
    assert_eq!(group_of(&cluster, "sync", "/insecure"), local_group);
    require_authentication(&mut cluster);
    join_as_user(&cluster, &["ann", "--groups", "vision"]);
    assert_eq!(group_of(&cluster, "ann", "/invited"), "vision");
    assert_eq!(group_of(&cluster, "sync", "/secure"), local_group);
}

#[test]
fn modes_are_stored_and_enforced() {
    let dev = Dev::start();
    dev.cairn(&["mkdir", "-m", "750", "/private"]).ok();
    dev.put("/private/file", b"secret");
    let bob = |arguments: &[&str]| dev.cairn(&[&["--user", "bob"], arguments].concat());
    let refused = bob(&["cat", "/private/file"]).error_with_code(3);
    insta::assert_snapshot!(refused, @"cairn: /private: permission denied (needs search permission)");
    bob(&["--groups", "root", "cat", "/private/file"]).ok();
    let refused = bob(&["--groups", "root", "mkdir", "/private/mine"]).error_with_code(3);
    insta::assert_snapshot!(refused, @"cairn: /private: permission denied (needs write and search permission)");
    dev.cairn(&["mkdir", "-m", "711", "/unlisted"]).ok();
    dev.cairn(&["snapshot", "create", "/unlisted", "first"]).ok();
    bob(&["ls", "/unlisted/.snapshot"]).assert_error(3, "needs read and search permission");
    // The root directory is world-writable and sticky.
    bob(&["mkdir", "/mine"]).ok();
    let expected = "cairn: /mine: permission denied (needs ownership, since its directory is sticky)";
    dev.cairn(&["--user", "eve", "rm", "-r", "/mine"]).assert_error_is(3, expected);
}
