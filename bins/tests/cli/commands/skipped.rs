//! A copy that skips an entry reports it on standard error, and fails if the entry holds data.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use cairn_core::message::{FileKind, MasterRequest, StorageOptions};

use super::*;

#[test]
fn skipped_pipe_is_always_reported_and_fails_no_copy() {
    let dev = Dev::start();
    dev.write_local("tree/file", b"data");
    dev.cairn(&["put", "-r", "tree", "/tree"]).ok();
    make_pipe(&dev.home().join("tree/pipe"));
    with_client(&dev, "root", async |cluster| {
        let path = "/tree/pipe".into();
        let target = String::new();
        let options = StorageOptions::default();
        let request = MasterRequest::MakeNode { path, mode: 0o644, kind: FileKind::Fifo, target, options };
        cluster.master(request).await.unwrap();
    });
    for mode in ["--quiet", "--json"] {
        for (number, (command, source, prefix)) in [
            ("put -r", "tree", "/"),
            ("cp -r", "/tree", "/"),
            ("cp -r --at-once", "/tree", "/"),
            ("get -r", "/tree", "./"),
            ("sync", "tree", "cairn:/"),
            ("sync", "cairn:/tree", "./"),
            ("sync", "cairn:/tree", "cairn:/"),
        ]
        .into_iter()
        .enumerate()
        {
            let target = format!("{prefix}copy{number}{mode}");
            let line = format!("{mode} {command} {source} {target}");
            let result = dev.cairn_line(&line);
            assert_contains(&result.err, "/pipe: skipped");
            result.ok();
            match prefix {
                "./" => assert_eq!(names(&dev.home().join(target)), ["file"]),
                _ => assert_eq!(dev.cairn(&["ls", &target]).ok(), "file\n"),
            }
        }
    }
    let _socket = std::os::unix::net::UnixListener::bind(dev.home().join("socket")).unwrap();
    for line in [["put", "-r", "socket", "/"], ["get", "-r", "/tree/*", "."], ["cp", "-r", "/tree/*", "/"]] {
        let result = dev.cairn(&line);
        assert_contains(&result.err, ": skipped");
        result.ok();
    }
}

#[test]
fn sync_fails_for_entries_it_cannot_store_unless_they_are_excluded() {
    let dev = Dev::start();
    let tree = dev.create_local_dir("tree");
    make_pipe(&tree.join(OsStr::from_bytes(b"caf\xe9")));
    symlink("elsewhere", tree.join("photos")).unwrap();
    dev.cairn(&["mkdir", "-p", "/backup/photos"]).ok();
    let sync = ["--quiet", "sync", "tree", "cairn:/backup"];
    dev.cairn(&sync).assert_error_has_all(1, &["tree/caf", "tree/photos: skipped", "1 of 2"]);
    let excluded = ["--exclude", "caf%//E9", "--exclude", "photos"];
    let result = dev.cairn(&[&sync[..], &excluded].concat());
    assert_eq!((result.code, result.err.as_str()), (0, ""));
}
