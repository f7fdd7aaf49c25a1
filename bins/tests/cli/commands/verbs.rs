//! Commands and options that mirror the familiar Unix tools.

use super::*;

#[test]
fn copies_share_chunks_and_outlive_their_source() {
    let dev = Dev::start();
    let bytes = noise(1, 3 * 1024 * 1024);
    dev.cairn_with(&["put", "--chunk-size", "1MiB", "-", "/a"], &bytes).ok();
    dev.cairn(&["mkdir", "/d"]).ok();
    dev.cairn(&["cp", "/a", "/d"]).ok();
    dev.cairn(&["cp", "-r", "/d", "/e"]).ok();
    dev.cairn(&["concat", "/a", "/d/a", "/joined"]).ok();
    let used = dev.json(&["df"]);
    let (files, shared) = (used["file_bytes"].as_u64().unwrap(), used["shared_bytes"].as_u64().unwrap());
    assert_eq!((files - shared, files), (3 * bytes.len() as u64, 15 * bytes.len() as u64));
    dev.cairn(&["rm", "/a", "/d/a"]).ok();
    dev.cairn(&["trash", "empty"]).ok();
    dev.assert_has("/e/a", &bytes);
    dev.assert_has("/joined", &bytes.repeat(2));
    dev.cairn(&["checksum", "--verify", "/joined"]).ok();
    dev.cairn(&["status", "--wait"]).ok();
    assert!(dev.cairn(&["fsck"]).ok().contains("All chunks are healthy"));

    let said = dev.cairn(&["cp", "/joined", "/e/a"]).failed(3);
    assert_eq!(said, "cairn: /e/a: already exists (use -f to replace a file)");
    dev.cairn(&["cp", "/e", "/f"]).refused(2, "is a directory (use -r)");
    dev.cairn(&["cp", "-r", "/e", "/e/f"]).refused(2, "into itself");
}

#[test]
fn familiar_unix_options_work() {
    let dev = Dev::start();
    for (name, length) in [("/logs/a.log", 10), ("/logs/b.log", 2_000), ("/logs/old/c.log", 300)] {
        dev.cairn_with(&["put", "-p", "-", name], &vec![b'x'; length]).ok();
    }
    let ok = |arguments: &str| dev.cairn(&arguments.split(' ').collect::<Vec<_>>()).ok();
    assert_eq!(ok("ls -R /logs"), "/logs:\na.log\nb.log\nold/\n\n/logs/old:\nc.log\n");
    assert_eq!(ok("ls -S /logs"), "b.log\na.log\nold/\n");
    assert_eq!(ok("ls /logs/*.log"), "/logs/a.log\n/logs/b.log\n");
    assert_eq!(ok("find /logs -name *.log -size +100B"), "/logs/b.log\n/logs/old/c.log\n");
    assert_eq!(ok("find /logs -type d -print0"), "/logs\0/logs/old\0");
    assert_eq!(ok("find / -mtime +1"), "");
    assert_eq!(ok("head -c 3 /logs/a.log"), "xxx");
    assert_eq!(ok("cat --offset 1KB --length 1KiB /logs/b.log").len(), 1_000);
    ok("mv /logs/a.log /logs/b.log /logs/old");
    assert_eq!(ok("ls /logs/old"), "a.log\nb.log\nc.log\n");
    ok("chmod -R u=rwX,go= /logs");
    assert!(ok("ls -l /logs").starts_with("drwx------"));
    assert!(ok("ls -l /logs/old/a.log").starts_with("-rw-------"));
    ok("chown -R ann:staff /logs");
    assert!(ok("ls -l /logs/old").lines().all(|line| line.contains("ann  staff")));
    ok("touch -d 2020-02-29 /logs/old/a.log /logs/new");
    assert!(ok("ls -l /logs/old/a.log").contains("2020-02-29 00:00:00"));
    assert_eq!(ok("ls -t /logs"), "old/\nnew\n");
    let zoned = dev.cairn_command(&["ls", "-l", "/logs/new"]).env("TZ", "XYZ-5").done();
    assert_contains(&zoned.text(), "2020-02-29 05:00:00");
    ok("touch -c /none");
    dev.put("/abc", b"abc");
    ok("rm /logs/* -r");
    ok("rm -f /nothing*");
    assert_eq!(
        ok("sha256sum /abc"),
        "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad  /abc\n"
    );
    assert_eq!(ok("ls /logs"), "");
    // A path that exists literally is not expanded as a pattern.
    dev.put("/x*", b"star");
    dev.put("/xy", b"other");
    assert_eq!(ok("cat /x*"), "star");
}

#[test]
fn a_shell_completes_commands_and_paths() {
    let dev = Dev::start();
    dev.cairn_with(&["put", "-p", "-", "/reports/may"], b"").ok();
    let complete = |words: &[&str]| {
        let mut asked = dev.cairn_command(&["--", "cairn"]);
        asked.args(words).env("CAIRN_COMPLETE", "bash").env("_CLAP_IFS", "\n");
        asked.env("_CLAP_COMPLETE_INDEX", words.len().to_string());
        asked.done().text()
    };
    assert_eq!(complete(&["checks"]), "checksum");
    // A completion offers nothing if the master does not respond within two seconds.
    let complete_path = |words: &[&str]| {
        eventually("a path is offered", || Some(complete(words)).filter(|text| !text.is_empty()))
    };
    assert_eq!(complete_path(&["ls", "/re"]), "/reports/");
    assert_eq!(complete_path(&["sync", "here", "cairn:/reports/m"]), "cairn:/reports/may");
    for shell in ["bash", "zsh", "fish"] {
        assert!(dev.cairn(&["completions", shell]).ok().contains("CAIRN_COMPLETE"), "{shell}");
    }
}
