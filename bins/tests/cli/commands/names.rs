//! Namespace commands and their output.

use super::*;

#[test]
fn entries_are_created_moved_deleted_and_restored() {
    let dev = Dev::start();
    dev.cairn(&["mkdir", "-p", "/a/b/c", "/d"]).ok();
    dev.cairn(&["mkdir", "-p", "/a/b/c"]).ok();
    dev.put("/a/file", b"12345");
    assert_eq!(dev.cairn(&["ls"]).ok(), "a/\nd/\n");
    assert_eq!(dev.cairn(&["ls", "/a", "/d"]).ok(), "/a:\nb/\nfile\n/d:\n");

    dev.cairn(&["mv", "/a/file", "/d"]).ok();
    dev.cairn(&["mv", "/a/b", "/moved"]).ok();
    assert_eq!(dev.cairn(&["ls", "/moved/"]).ok(), "c/\n");
    dev.cairn(&["chmod", "640", "/d/file"]).ok();
    dev.cairn(&["chown", "ann:staff", "/d/file"]).ok();
    let long = dev.cairn(&["ls", "-l", "/d"]).ok();
    let words: Vec<&str> = long.split_whitespace().collect();
    assert_eq!(words[..6], ["-rw-r-----", "ann", "staff", "3", "5", "B"], "{long}");
    assert_eq!(words.last(), Some(&"file"));

    dev.cairn(&["rm", "/d/file"]).ok();
    assert_eq!(dev.cairn(&["ls", "/d"]).ok(), "");
    dev.cairn(&["rm", "-f", "/d/file"]).ok();
    assert!(dev.cairn(&["restore"]).ok().contains("/d/file"));
    assert_eq!(dev.cairn(&["restore", "/d/file"]).ok(), "/d/file\n");
    assert_eq!(dev.cairn(&["cat", "/d/file"]).ok(), "12345");
    assert_eq!(dev.cairn(&["restore"]).ok(), "The trash is empty.\n");

    let number = dev.json(&["rm", "-r", "/d"])["trash"].to_string();
    assert_eq!(dev.cairn(&["restore", &number, "--to", "/e"]).ok(), "/e\n");
    assert_eq!(dev.cairn(&["cat", "/e/file"]).ok(), "12345");

    // If the original name is taken, `--to` selects another. A directory as the target is restored into, as
    // with `mv`.
    dev.cairn(&["rm", "/e/file"]).ok();
    dev.put("/e/file", b"newer");
    let expected = "cairn: /e/file: already exists (use --to PATH to restore to another path)";
    dev.cairn(&["restore", "/e/file"]).assert_error_is(3, expected);
    assert_eq!(dev.cairn(&["restore", "/e/file", "--to", "/moved/"]).ok(), "/moved/file\n");
    let number = dev.json(&["rm", "/moved/file"])["trash"].to_string();
    assert_eq!(dev.cairn(&["restore", &number, "--to", "/moved/c"]).ok(), "/moved/c/file\n");
}

#[test]
fn listing_of_several_pages_is_complete() {
    let dev = Dev::start();
    let names: Vec<String> = (0..1_234).map(|number| format!("/many/{number:04}")).collect();
    let mut arguments = vec!["mkdir", "/many"];
    arguments.extend(names.iter().map(String::as_str));
    dev.cairn(&arguments).ok();
    let listed = dev.cairn(&["ls", "/many"]).ok();
    assert!(listed.lines().map(|line| format!("/many/{}", line.trim_end_matches('/'))).eq(names));
}

#[test]
fn rm_prints_pattern_matches_and_literal_disables_patterns() {
    let dev = Dev::start();
    dev.cairn(&["mkdir", "/j1", "/j2", "/k"]).ok();
    for arguments in [["--literal", "rm", "-f", "/j[1]"], ["rm", "--literal", "-f", "/j*"]] {
        assert_eq!(dev.cairn(&arguments).ok(), "");
    }
    dev.cairn(&["--literal", "ls", "/j*"]).error_with_code(2);
    assert_eq!(dev.cairn(&["ls"]).ok(), "j1/\nj2/\nk/\n");
    assert_eq!(dev.cairn(&["rm", "-f", "/j[1]", "/k"]).ok(), "deleted /j1\n");
    assert_eq!(dev.cairn(&["rm", "--quiet", "/j*"]).ok(), "");
    assert_eq!(dev.cairn(&["ls"]).ok(), "");
}

#[test]
fn restore_explains_how_to_recover_files_of_a_deleted_directory() {
    let dev = Dev::start();
    dev.cairn(&["mkdir", "-p", "/a/b"]).ok();
    dev.put("/a/b/alone", b"1");
    dev.put("/a/b/together", b"2");
    dev.cairn(&["rm", "/a/b/alone"]).ok();
    dev.cairn(&["rm", "-r", "/a"]).ok();
    dev.cairn(&["restore", "/a/b/alone"])
        .assert_error(2, "/a, the original parent directory, no longer exists: use --to PATH");
    dev.cairn(&["restore", "/a/b/together"])
        .assert_error(2, "was deleted as part of /a; restore that with `cairn restore /a`");
    assert_eq!(dev.cairn(&["restore", "/a/b/alone", "--to", "/"]).ok(), "/alone\n");
    dev.cairn(&["restore", "/a"]).ok();
    assert_eq!(dev.cairn(&["cat", "/a/b/together"]).ok(), "2");
}

#[test]
fn patterns_delete_only_what_they_describe() {
    let dev = Dev::start();
    dev.cairn_line("mkdir -p /run1 /run[1]/directory").ok();
    dev.cairn_line("touch /run1/b /run[1]/a /run[1]/b").ok();
    assert_eq!(dev.cairn_line("rm -r /run[1]/*/").ok(), "deleted /run[1]/directory\n");
    assert_eq!(dev.cairn_line("rm /run[1]/[^a]").ok(), "deleted /run[1]/b\n");
    dev.cairn_line("rm -f /run[1]/b /run1/b/below").ok();
    assert_eq!(dev.cairn_line("find / -type f").ok(), "/run1/b\n/run[1]/a\n");
}

#[test]
fn backslash_escapes_only_a_wildcard_and_otherwise_matches_itself() {
    let dev = Dev::start();
    dev.cairn(&["--literal", "touch", r"/t\a1", r"/t\b", "/ta2", "/t*", "/t[1]"]).ok();
    for _ in 0..2 {
        dev.cairn(&["rm", "-f", r"/t\a*"]).ok();
    }
    assert_eq!(dev.cairn(&["find", "/", "-name", r"t\*"]).ok(), "/t*\n");
    assert_eq!(dev.cairn(&["rm", r"/t\*", r"/t\[1\]"]).ok(), "deleted /t*\ndeleted /t[1]\n");
    assert_eq!(dev.cairn(&["find", "/", "-name", r"t\*"]).ok(), "/t\\b\n");
    assert_eq!(dev.cairn(&["rm", r"/t\*"]).ok(), "deleted /t\\b\n");
    assert_eq!(dev.cairn_line("find / -type f").ok(), "/ta2\n");
}

#[test]
fn mv_replaces_only_an_empty_directory() {
    let dev = Dev::start();
    dev.cairn_line("mkdir -p /from/x /empty /full/y").ok();
    dev.cairn_line("mv -fT /from /full").error_with_code(2);
    dev.cairn_line("mv -fT /from /empty").ok();
    assert_eq!(dev.cairn_line("find / -mindepth 2").ok(), "/empty/x\n/full/y\n");
}
