//! Names that are not UTF-8, and times with nanoseconds or before 1970, as arguments and in output.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use super::*;

#[test]
fn names_of_any_bytes_are_accepted_in_every_form() {
    let cluster = Dev::start();
    let run = |command: &[u8]| {
        let words = command.split(|byte| *byte == b' ').map(OsStr::from_bytes);
        cluster.cairn_command(&[]).args(words).run_to_end().without_waiting_note()
    };
    run(b"mkdir /d\xff").ok();
    run(b"touch /d%//FF/men\xfa\x1b /d\xc2\x91FF/menB").ok();
    let escaped = "/d\u{91}FF/men\u{91}FA\u{91}1B";
    assert_eq!(run(b"find / -name *\xfa?").ok(), format!("{escaped}\n"));
    assert_eq!(cluster.json(&["stat", "/d%//FF/men%//FA%//1B"])["path"], escaped);
    run(b"stat /d\xff/no\xfe").assert_error(2, "/d%//FF/no%//FE");

    // The pattern must not match the last digit of an escape.
    assert_eq!(run(b"rm /d\xff/*B").ok(), "deleted /d\u{91}FF/menB\n");
    for command in [&b"rm /d\xff/men\xfa\x1b"[..], b"restore /d\xff/men\xfa\x1b", b"trash empty /d\xff/menB"]
    {
        run(command).ok();
    }
    assert_eq!(run(b"ls /d\xff/").ok(), "men\u{91}FA\u{91}1B\n");
}

#[test]
fn touch_and_stat_keep_nanoseconds_and_times_before_1970() {
    let cluster = Dev::start();
    cluster.cairn(&["mkdir", "/d"]).ok();
    for (path, time, nanos, millis) in [
        ("/d/a", "@-1.000000001", "-1000000001", 0_u64),
        ("/d/b", "1901-01-01T00:00:00Z", "-2177452800000000000", 0),
        ("/d/c", "@1798000000.123456789", "1798000000123456789", 1_798_000_000_123),
        ("/d/d", "@1798000000.12345679", "1798000000123456790", 1_798_000_000_123),
    ] {
        for report in [cluster.json(&["touch", "-d", time, path]), cluster.json(&["stat", path])] {
            assert!(report["modified_ns"] == nanos && report["modified_ms"] == millis, "{report}");
        }
    }
    assert_eq!(cluster.cairn(&["ls", "-t", "/d"]).ok(), "d\nc\na\nb\n");
    assert_eq!(cluster.cairn(&["find", "/d", "-mtime", "+40000"]).ok(), "/d/b\n");
    let in_utc = |arguments: &[&str]| cluster.cairn_command(arguments).env("TZ", "UTC").run_to_end().ok();
    assert_contains(&in_utc(&["stat", "/d/a"]), "modified 1969-12-31 23:59:58.999999999");
    assert_contains(&in_utc(&["ls", "-l", "/d/b"]), "1901-01-01 00:00:00");
}
