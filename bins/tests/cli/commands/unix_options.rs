//! Commands and options that mirror the familiar Unix tools.

use super::*;

#[test]
fn familiar_unix_options_work() {
    let dev = Dev::start();
    for (name, length) in [("/logs/a.log", 10), ("/logs/b.log", 2_000), ("/logs/old/c.log", 300)] {
        dev.cairn_with(&["put", "-p", "-", name], &vec![b'x'; length]).ok();
    }
    let ok = |arguments: &str| dev.cairn_line(arguments).ok();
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
    let zoned = dev.cairn_command(&["ls", "-l", "/logs/new"]).env("TZ", "XYZ-5").run_to_end();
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
        let mut command = dev.cairn_command(&["--", "cairn"]);
        command.args(words).env("CAIRN_COMPLETE", "bash").env("_CLAP_IFS", "\n");
        command.env("_CLAP_COMPLETE_INDEX", words.len().to_string());
        command.run_to_end().text()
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
