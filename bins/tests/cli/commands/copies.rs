//! Copy destinations: repeating a command writes to the same place, and several sources do not overwrite each
//! other.

mod fidelity;

use super::*;

#[test]
fn a_repeated_backup_goes_to_the_same_place() {
    let dev = Dev::start();
    dev.directory("work/sub");
    for day in ["monday", "tuesday"] {
        dev.local("work/file", day.as_bytes());
        dev.cairn(&["put", "-r", "-T", "-f", "work", "/named"]).ok();
        dev.cairn(&["put", "-r", "-f", "work/.", "/contents"]).ok();
        dev.cairn(&["put", "-r", "-f", "work", "/into"]).ok();
        for path in ["/named", "/contents"] {
            assert_eq!(dev.cairn(&["ls", path]).ok(), "file\nsub/\n", "{path} on {day}");
            assert_eq!(dev.cairn(&["cat", &format!("{path}/file")]).ok(), day);
        }
    }
    assert_eq!(dev.cairn(&["ls", "/into"]).ok(), "file\nsub/\nwork/\n");

    for _ in 0..2 {
        dev.cairn(&["get", "-r", "-T", "-f", "/named", "back"]).ok();
        dev.cairn(&["get", "-r", "-f", "/named/.", "back"]).ok();
        assert_eq!(fs::read_dir(dev.home().join("back")).unwrap().count(), 2);
    }
    // With -T, the source is not moved into an existing directory.
    dev.cairn(&["mv", "-T", "/contents", "/named"]).failed(3);
    dev.cairn(&["mv", "-T", "/contents", "/elsewhere/"]).ok();
    let moved = dev.cairn(&["mv", "--json", "/elsewhere", "/named"]).json();
    assert_eq!((&moved[0]["path"], &moved[0]["from"]), (&"/named/elsewhere".into(), &"/elsewhere".into()));
    let several = dev.cairn(&["put", "-T", "work/file", "work/sub", "/named"]).failed(2);
    assert_eq!(several, "cairn: -T takes one source, because it names the destination itself");
}

#[test]
fn sources_with_the_same_name_do_not_replace_each_other() {
    let dev = Dev::start();
    for directory in ["a", "b", "local"] {
        dev.local(&format!("{directory}/file"), directory.as_bytes());
    }
    dev.cairn(&["mkdir", "/all", "/all/a", "/all/b"]).ok();
    dev.cairn(&["put", "-f", "a/file", "b/file", "/all"])
        .refused(1, "b/file: not copied to /all/file, where this command has already put a/file");
    assert_eq!(dev.cairn(&["cat", "/all/file"]).ok(), "a");
    dev.cairn(&["put", "-f", "b/file", "b/file", "/all"]).ok();
    assert_eq!(dev.cairn(&["cat", "/all/file"]).ok(), "b");

    dev.cairn(&["put", "a/file", "/all/a"]).ok();
    dev.cairn(&["put", "b/file", "/all/b"]).ok();
    dev.cairn(&["get", "-f", "/all/a/file", "/all/b/file", "local"]).failed(3);
    assert_eq!(fs::read(dev.home().join("local/file")).unwrap(), b"a");
}

#[test]
fn missing_path_does_not_stop_the_other_arguments() {
    let dev = Dev::start();
    dev.cairn(&["mkdir", "/b", "/b", "/a"]).failed(3);
    assert_eq!(dev.cairn(&["ls"]).ok(), "a/\nb/\n");
    for name in ["/a/x", "/a/y"] {
        dev.put(name, name.as_bytes());
    }
    let paths = ["/a/x", "/a/none", "/a/y"];
    let try_all = |command: &[&str], code| dev.cairn(&[command, &paths].concat()).failed(code);
    let said = try_all(&["chmod", "640"], 2);
    assert!(said.ends_with("cairn: 1 of 3 entries were not changed; see above"), "{said}");
    assert_eq!(dev.json(&["stat", "/a/y"])["mode"], "0640");
    try_all(&["chown", "ann"], 2);
    assert_eq!(dev.json(&["stat", "/a/y"])["owner"], "ann");
    let done = dev.cairn(&[&["cat"][..], &paths].concat());
    assert_eq!((done.code, done.out.as_slice()), (2, &b"/a/x/a/y"[..]));
    assert_eq!(dev.cairn(&["get", "/a/x", "/a/none", "/a/y", "."]).code, 2);
    assert!(dev.home().join("y").is_file());
    // Failures with different exit codes result in the generic code 1.
    dev.cairn(&["rm", "/a", "/a/none"]).failed(1);
    try_all(&["rm"], 2);
    assert_eq!(dev.cairn(&["ls", "/a"]).ok(), "");
}

#[test]
fn get_replaces_the_target_of_a_local_symlink() {
    let dev = Dev::start();
    dev.put("/file", b"new");
    dev.local("real", b"old");
    symlink("real", dev.home().join("link")).unwrap();
    symlink("nowhere", dev.home().join("dangling")).unwrap();
    dev.cairn(&["get", "-f", "/file", "link"]).ok();
    assert!(dev.home().join("link").is_symlink());
    assert_eq!(fs::read(dev.home().join("real")).unwrap(), b"new");
    let said = dev.cairn(&["get", "-f", "/file", "dangling"]).failed(3);
    assert_eq!(said, "cairn: dangling: is a dangling symbolic link");
}

#[test]
fn command_does_not_replace_files_that_it_created() {
    let dev = Dev::start();
    dev.cairn(&["mkdir", "/one", "/two", "/one/d", "/two/d", "/dir", "/moved", "/trees", "/mixed"]).ok();
    for path in ["/one/x", "/two/x", "/one/d/f", "/two/d/f"] {
        dev.put(path, path.as_bytes());
    }
    dev.cairn(&["cp", "-f", "/one/x", "/two/x", "/dir"])
        .refused(3, "/two/x: not copied to /dir/x, where this command has already put /one/x");
    assert_eq!(dev.cairn(&["cat", "/dir/x"]).ok(), "/one/x");
    // A file that existed before the command is replaced.
    dev.cairn(&["cp", "-f", "/two/x", "/two/x", "/dir"]).ok();
    assert_eq!(dev.cairn(&["cat", "/dir/x"]).ok(), "/two/x");

    // The protection also applies inside merged directories, in any order of the sources.
    dev.cairn(&["cp", "-r", "-f", "/one/d", "/two/d", "/trees"]).failed(3);
    dev.cairn(&["cp", "-r", "-f", "/one/d/.", "/two/d/f", "/mixed"]).failed(3);
    dev.cairn(&["cp", "-r", "--at-once", "/one/d", "/two/d", "/dir"]).failed(3);
    assert_eq!(dev.cairn(&["cat", "/dir/d/f"]).ok(), "/one/d/f");
    dev.cairn(&["get", "-r", "/one", "/two", "."]).ok();
    dev.cairn(&["put", "-r", "-f", "one/.", "two/.", "/mixed"]).failed(1);
    dev.directory("back");
    dev.cairn(&["get", "-r", "-f", "/one/d", "/two/d", "back"]).failed(3);

    dev.cairn(&["mv", "-f", "/one/x", "/two/x", "/moved"])
        .refused(3, "/two/x: not moved to /moved/x, where this command has already put /one/x");
    assert_eq!(dev.cairn(&["cat", "/moved/x", "/two/x"]).ok(), "/one/x/two/x");
}

#[test]
fn cp_preserves_times_when_it_cannot_preserve_the_owner() {
    let dev = Dev::start();
    dev.cairn(&["mkdir", "-m", "777", "/open"]).ok();
    dev.cairn(&["mkdir", "/tree"]).ok();
    dev.put("/tree/file", b"old");
    dev.cairn(&["touch", "-d", "2001-02-03", "/tree/file", "/tree"]).ok();
    dev.cairn(&["--user", "bob", "cp", "-r", "-p", "/tree", "/open/copy"]).ok();
    let about = |path: &str| dev.json(&["stat", path]);
    for (source, copy) in [("/tree", "/open/copy"), ("/tree/file", "/open/copy/file")] {
        let (source, copy) = (about(source), about(copy));
        assert_eq!((&copy["modified_ms"], &copy["owner"]), (&source["modified_ms"], &"bob".into()));
    }
}
