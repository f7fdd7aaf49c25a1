//! Symbolic links: commands treat those in their arguments as the POSIX tools do, and keep those in trees.

use super::*;

#[test]
fn commands_on_file_contents_follow_named_links() {
    let dev = Dev::start();
    let tree = dev.create_local_dir("tree");
    dev.write_local("tree/v1/f", b"one\n");
    for (target, name) in
        [("v1", "current"), ("current/f", "latest"), ("v1/new", "later"), ("circle", "circle")]
    {
        symlink(target, tree.join(name)).unwrap();
    }
    dev.cairn(&["put", "-r", "-T", tree.to_str().unwrap(), "/t"]).ok();
    assert_eq!(dev.cairn(&["find", "/t", "-type", "l"]).ok(), "/t/circle\n/t/current\n/t/later\n/t/latest\n");
    assert_eq!(dev.cairn(&["find", "/t", "-type", "f"]).ok(), "/t/v1/f\n");

    dev.cairn_with(&["append", "/t/latest"], b"two\n").ok();
    dev.cairn(&["truncate", "-s", "7", "/t/latest"]).ok();
    dev.cairn_with(&["write", "--at", "0", "/t/latest"], b"O").ok();
    for path in ["/t/latest", "/t/current/f", "/t/current/*"] {
        assert_eq!(dev.cairn(&["cat", path]).ok(), "One\ntwo", "{path}");
    }
    assert_eq!(dev.cairn(&["tail", "-n", "1", "/t/latest"]).ok(), "two");
    dev.cairn(&["checksum", "--verify", "/t/latest"]).ok();
    dev.cairn(&["concat", "/t/latest", "/t/current/f", "/t/current/both"]).ok();
    dev.cairn(&["cp", "/t/latest", "/t/current"]).ok();
    dev.cairn_with(&["append", "/t/later"], b"made\n").ok();
    dev.cairn(&["chmod", "600", "/t/latest"]).ok();
    assert_eq!(dev.cairn(&["ls", "/t/current"]).ok(), "both\nf\nlatest\nnew\n");
    assert_eq!(dev.cairn(&["cat", "/t/v1/latest"]).ok(), "One\ntwo");
    assert_eq!(dev.json(&["stat", "/t/v1/f"])["mode"], "0600");
    dev.cairn(&["cat", "/t/circle"]).assert_error(2, "or a cycle");
    assert_eq!(dev.cairn(&["ls", "/t/circle"]).ok(), "circle\n");

    dev.cairn(&["cp", "-r", "/t", "/copy"]).ok();
    assert_eq!(dev.json(&["stat", "/copy/current"])["type"], "link");
    dev.cairn(&["rm", "-r", "/t/current/"]).ok();
    dev.cairn(&["mv", "/t/latest", "/t/moved"]).ok();
    assert_eq!(dev.cairn(&["ls", "/t"]).ok().split_whitespace().count(), 4);
    dev.cairn(&["stat", "/t/v1/f"]).ok();
}

#[test]
fn symlinks_do_not_redirect_changes_to_unintended_paths() {
    let dev = Dev::start();
    dev.cairn(&["mkdir", "-p", "/data1/x", "/r/v2", "/r/old", "/a/old"]).ok();
    let tree = dev.create_local_dir("tree");
    for (target, name) in [("/data*", "star"), ("/r/v2", "current"), ("current/../old", "before")] {
        symlink(target, tree.join(name)).unwrap();
    }
    dev.cairn(&["put", "-r", "-T", tree.to_str().unwrap(), "/a"]).ok();

    dev.cairn(&["rm", "-r", "/a/star/x"]).assert_error(2, "--literal");
    dev.cairn(&["stat", "/data1/x"]).ok();

    dev.cairn(&["mkdir", "/a/before/new"]).ok();
    assert_eq!(dev.cairn(&["ls", "/r/old"]).ok(), "new/\n");

    let mode = || dev.json(&["stat", "/r/v2"])["mode"].clone();
    let before = mode();
    dev.cairn(&["chmod", "711", "/a/cur*"]);
    assert_eq!(mode(), before);

    dev.cairn(&["mv", "/a/current", "/planted"]).ok();
    dev.cairn(&["--user", "root", "chown", "eve", "/plant*"]).ok();
    dev.cairn(&["chmod", "711", "/planted"]).assert_error(2, "eve");
    assert_eq!(mode(), before);
}

/// `/app` with a directory `v1`, a link `current` to it, a link `config` to a file in it, and a dangling link
/// `previous`.
fn start_with_links() -> Dev {
    let dev = Dev::start();
    dev.write_local("app/v1/sub/file", b"one\n");
    for (target, name) in [("v1", "current"), ("v1/sub/file", "config"), ("v0", "previous")] {
        symlink(target, dev.home().join("app").join(name)).unwrap();
    }
    dev.cairn(&["put", "-r", "app", "/app"]).ok();
    dev
}

/// The values of one key in the JSON output of a command.
fn json_values(dev: &Dev, command: &str, key: &str) -> String {
    let lines = dev.cairn_line(&format!("--json {command}")).json();
    lines.iter().map(|line| line[key].as_str().unwrap()).collect::<Vec<_>>().join(" ")
}

#[test]
fn listings_describe_named_and_matched_links_and_print_paths_as_written() {
    let dev = start_with_links();
    let all = "/app/config /app/current /app/previous /app/v1";
    for (command, paths) in [
        ("find /app/* -maxdepth 0", all),
        ("ls -d /app/*", all),
        ("du /app/*", all),
        ("class show /app/*", all),
        ("find /app/current", "/app/current"),
        ("ls -l /app/current", "current"),
        ("ls /app/config /app/previous", "/app/config /app/previous"),
        ("ls /app/current", "sub"),
        ("ls -l /app/current/", "sub"),
        ("ls -d /app/current/sub/file", "/app/current/sub/file"),
        ("find /app/current/", "/app/current/ /app/current/sub /app/current/sub/file"),
        ("find /app/current/s*/* -type f", "/app/current/sub/file"),
        ("get /app/config fetched", "/app/config"),
    ] {
        assert_eq!(json_values(&dev, command, "path"), paths, "{command}");
    }
    assert_eq!(json_values(&dev, "ls -ld /app/*", "type"), "link link link directory");
    assert_eq!(dev.json(&["du", "/app/current"])["directories"], 0);
    assert_eq!(dev.json(&["du", "/app/current/"])["directories"], 2);
}

#[test]
fn recursive_changes_act_on_a_named_link_and_leave_its_target_alone() {
    let dev = start_with_links();
    dev.cairn_line("mkdir /copy").ok();
    dev.cairn_line("cp -r /app/* /copy").ok();
    assert_eq!(json_values(&dev, "ls /copy", "type"), "link link link directory");
    dev.cairn_line("cp -r /app/current /link").ok();
    dev.cairn_line("cp -r /app/current/ /directory").ok();
    assert_eq!(json_values(&dev, "stat /link /directory", "type"), "link directory");

    dev.cairn_line("cp -rf /app/previous /copy/config").ok();
    dev.cairn_line("cp -rfT /app/previous /copy/current").ok();
    assert_eq!(json_values(&dev, "stat /copy/config /copy/current", "target"), "v0 v0");
    dev.assert_has("/copy/v1/sub/file", b"one\n");

    for command in ["cp /app/config /app/previous", "put app/config /app/previous", "mkdir -p /app/previous"]
    {
        assert_ne!(dev.cairn_line(command).code, 0, "{command}");
    }
    dev.cairn_line("stat /app/v0").error_with_code(2);

    dev.cairn_line("chown -R ann /app/current").ok();
    assert_eq!(json_values(&dev, "stat /app/current /app/v1/sub", "owner"), "ann root");
    dev.cairn_line("chown -R bob /app/current/").ok();
    assert_eq!(json_values(&dev, "stat /app/current /app/v1/sub", "owner"), "ann bob");
}

#[test]
fn backup_of_a_named_link_has_the_data_or_a_warning() {
    let dev = start_with_links();
    dev.cairn_line("mkdir /all /frozen").ok();
    for (command, warning) in [
        ("cp -r /app/current /plain", "write /app/current/ to copy the directory"),
        ("--quiet cp -a /app/cur* /archive", "write /app/current/ to copy the directory"),
        ("cp -r /app/config /file", "name /app/v1/sub/file to copy the file"),
        ("cp -r /app/previous /dangling", "leads nowhere"),
        ("cp -r /app/* /all", ""),
        ("cp -r --at-once /app/* /frozen", ""),
        ("cp -r --at-once /app/current /whole", ""),
    ] {
        let result = dev.cairn_line(command);
        assert_contains(&result.err, warning);
        assert_eq!(
            (result.code, result.err.is_empty()),
            (0, warning.is_empty()),
            "{command}: {}",
            result.err
        );
    }
    dev.assert_has("/whole/sub/file", b"one\n");
    dev.cairn_line("cp -r --at-once /app/previous /nothing").error_with_code(2);
}

#[test]
fn link_does_not_replace_the_file_that_it_leads_to() {
    let dev = start_with_links();
    for command in ["mv -f", "cp -rf", "cp -af"] {
        dev.cairn_line(&format!("{command} /app/config /app/v1/sub/file"))
            .assert_error(2, "cannot replace it");
    }
    dev.assert_has("/app/config", b"one\n");
}
