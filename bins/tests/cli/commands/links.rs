//! Symbolic links: those that are named are followed, those in trees are kept.

use super::*;

#[test]
fn every_command_follows_the_links_that_it_is_given() {
    let dev = Dev::start();
    let tree = dev.directory("tree");
    dev.local("tree/v1/f", b"one\n");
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
    dev.cairn(&["ls", "/t/circle"]).refused(2, "circle");

    dev.cairn(&["cp", "-r", "/t", "/copy"]).ok();
    assert_eq!(dev.json(&["stat", "/copy/current"])["type"], "link");
    dev.cairn(&["rm", "-r", "/t/current/"]).ok();
    dev.cairn(&["mv", "/t/latest", "/t/moved"]).ok();
    assert_eq!(dev.cairn(&["ls", "/t"]).ok().split_whitespace().count(), 4);
    dev.cairn(&["stat", "/t/v1/f"]).ok();
}

#[test]
fn no_link_leads_a_change_to_what_nobody_meant() {
    let dev = Dev::start();
    dev.cairn(&["mkdir", "-p", "/data1/x", "/r/v2", "/r/old", "/a/old"]).ok();
    let tree = dev.directory("tree");
    for (target, name) in [("/data*", "star"), ("/r/v2", "current"), ("current/../old", "before")] {
        symlink(target, tree.join(name)).unwrap();
    }
    dev.cairn(&["put", "-r", "-T", tree.to_str().unwrap(), "/a"]).ok();

    dev.cairn(&["rm", "-r", "/a/star/x"]).refused(2, "--literal");
    dev.cairn(&["stat", "/data1/x"]).ok();

    dev.cairn(&["mkdir", "/a/before/new"]).ok();
    assert_eq!(dev.cairn(&["ls", "/r/old"]).ok(), "new/\n");

    let mode = || dev.json(&["stat", "/r/v2"])["mode"].clone();
    let before = mode();
    dev.cairn(&["chmod", "711", "/a/cur*"]);
    assert_eq!(mode(), before);

    dev.cairn(&["mv", "/a/current", "/planted"]).ok();
    dev.cairn(&["--user", "root", "chown", "eve", "/plant*"]).ok();
    dev.cairn(&["chmod", "711", "/planted"]).refused(2, "eve");
    assert_eq!(mode(), before);
}
