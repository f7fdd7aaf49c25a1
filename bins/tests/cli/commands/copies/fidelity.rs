//! Copies keep every name, link target, time and hole, and obey ACLs, set-group-ID directories and quotas.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use runtime_real::client::{Acl, ExtendedAcl, FileStatus, NodeAcls, QuotaLimits};
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps};

use super::*;

/// Names that need escapes, and names that look like their escaped forms in Cairn and elsewhere.
const NAMES: [&[u8]; 9] = [
    b"men\xfa",
    b"men\xfb",
    b"men\xc2\x91FA",
    b"men%FA",
    b"men\\xfa",
    b"men\\u0091FA",
    b"two\nlines\x1b[31m",
    "men\u{f0fa}\u{fffd}".as_bytes(),
    &[0xff; 255],
];

/// Creates a directory, a file and a link for each name.
fn create_tree_of_names(top: &Path) {
    for name in NAMES.map(OsStr::from_bytes) {
        let directory = top.join(name);
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join(name), name.as_bytes()).unwrap();
        symlink(name, directory.join("link")).unwrap();
    }
}

/// Returns `describe` of each entry of a tree, by relative path.
fn describe_tree<T>(top: &Path, describe: impl Fn(&Path) -> T) -> BTreeMap<PathBuf, T> {
    let mut descriptions = BTreeMap::new();
    let mut pending = vec![top.to_owned()];
    while let Some(path) = pending.pop() {
        if path.symlink_metadata().unwrap().is_dir() {
            pending.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        }
        descriptions.insert(path.strip_prefix(top).unwrap().to_owned(), describe(&path));
    }
    descriptions
}

fn contents(path: &Path) -> (Option<PathBuf>, Option<Vec<u8>>) {
    (fs::read_link(path).ok(), fs::read(path).ok())
}

#[test]
fn every_copy_round_trips_every_name() {
    let dev = Dev::start();
    let tree = dev.create_local_dir("tree");
    create_tree_of_names(&tree);
    for line in [
        "put -r tree /put",
        "cp -r /put /cp",
        "get -r /cp got",
        "sync tree cairn:/first",
        "sync cairn:/first cairn:/second",
        "sync cairn:/second synced",
    ] {
        dev.cairn_line(line).ok();
    }
    for copy in ["got", "synced"] {
        assert_eq!(describe_tree(&dev.home().join(copy), contents), describe_tree(&tree, contents), "{copy}");
    }
    let second_sync = dev.cairn(&["--json", "sync", "--delete", "tree", "cairn:/first"]).json();
    assert_eq!((second_sync.len(), &second_sync[0]["unchanged"]), (1, &(2 * NAMES.len()).into()));

    fs::remove_dir_all(tree.join(OsStr::from_bytes(NAMES[0]))).unwrap();
    dev.cairn(&["sync", "--delete", "tree", "cairn:/first"]).ok();
    dev.cairn(&["sync", "--delete", "cairn:/first", "synced"]).ok();
    assert_eq!(describe_tree(&dev.home().join("synced"), contents), describe_tree(&tree, contents));
}

#[test]
fn arguments_name_a_file_in_any_form() {
    let dev = Dev::start();
    let run = |arguments: &[&[u8]]| {
        let arguments = arguments.iter().map(|bytes| OsString::from(OsStr::from_bytes(bytes)));
        dev.cairn_command(&[]).args(arguments).run_to_end().ok()
    };
    for name in [NAMES[0], NAMES[2]] {
        fs::write(dev.home().join(OsStr::from_bytes(name)), name.len().to_string()).unwrap();
        run(&[b"put", name, b"/"]);
    }
    for path in [&b"/men\xfa"[..], b"/men%//FA", b"cairn:/men\xc2\x91FA"] {
        assert_eq!(run(&[b"get", path, b"-"]), "4");
    }
    assert_eq!(run(&[b"get", b"/men%//C2%//91FA", b"-"]), "7");
    run(&[b"get", b"/men%//FA", b"copy\xfe"]);
    assert_eq!(fs::read(dev.home().join(OsStr::from_bytes(b"copy\xfe"))).unwrap(), b"4");
}

fn run_all(dev: &Dev, lines: &[&str]) {
    for line in lines {
        dev.cairn_line(line).ok();
    }
}

fn stat(dev: &Dev, path: &str) -> FileStatus {
    with_client(dev, "root", async |cluster| cluster.stat(path).await.unwrap())
}

#[test]
fn preserved_times_have_nanoseconds_and_may_precede_1970() {
    let dev = Dev::start();
    dev.write_local("tree/sub/old", b"old");
    dev.write_local("tree/new", b"new");
    let tree = dev.home().join("tree");
    symlink("new", tree.join("link")).unwrap();
    for (path, tv_sec) in
        [("sub/old", -460_000_000), ("new", 2_200_000_000), ("link", 0), ("sub", -1), ("", 1)]
    {
        let time = Timespec { tv_sec, tv_nsec: 123_456_789 };
        let times = Timestamps { last_access: time, last_modification: time };
        rustix::fs::utimensat(CWD, tree.join(path), &times, AtFlags::SYMLINK_NOFOLLOW).unwrap();
    }
    run_all(&dev, &["put -r tree /put", "cp -r -p /put /cp", "cp -a /cp /archive", "get -r /archive got"]);
    run_all(
        &dev,
        &["sync tree cairn:/first", "sync cairn:/first cairn:/second", "sync cairn:/second synced"],
    );
    let time = |path: &Path| path.symlink_metadata().unwrap().modified().unwrap();
    for copy in ["got", "synced"] {
        assert_eq!(describe_tree(&dev.home().join(copy), time), describe_tree(&tree, time), "{copy}");
    }
    for (from, to) in
        [("tree", "cairn:/first"), ("cairn:/first", "cairn:/second"), ("cairn:/second", "synced")]
    {
        assert_eq!(dev.json(&["sync", from, to])["unchanged"], 3, "{to}");
    }
}

#[test]
fn get_keeps_small_and_huge_holes() {
    const END: u64 = 16 << 30;
    let dev = Dev::start();
    let mut expected_head = vec![7; 1 << 20];
    with_client(&dev, "root", async |cluster| {
        let file = cluster.edit("/sparse").create(true).await.unwrap();
        file.write_at(0, expected_head.clone()).await.unwrap();
        file.punch_hole(8192, 8192).await.unwrap();
        file.set_len(END - 3).await.unwrap();
        file.append("end").await.unwrap();
    });
    expected_head[8192..16384].fill(0);
    dev.cairn(&["get", "/sparse", "sparse"]).ok();
    let file = fs::File::open(dev.home().join("sparse")).unwrap();
    let mut head = vec![1; expected_head.len()];
    let mut tail = [1; 4];
    file.read_exact_at(&mut head, 0).unwrap();
    file.read_exact_at(&mut tail, END - 4).unwrap();
    assert!(head == expected_head && tail == *b"\0end" && file.metadata().unwrap().len() == END);
    assert_eq!(rustix::fs::seek(&file, rustix::fs::SeekFrom::Hole(0)).unwrap(), 8192);
    assert!(file.metadata().unwrap().blocks() * 512 < 2 << 20);
}

#[test]
fn copies_into_a_set_group_id_directory_get_its_group() {
    let dev = Dev::start();
    dev.write_local("tree/sub/file", b"data");
    chmod(&dev.home().join("tree/sub"), 0o555);
    run_all(&dev, &["put -r tree /source"]);
    with_client(&dev, "root", async |cluster| {
        cluster.mkdir("/team", false, 0o777).await.unwrap();
        cluster.chown("/team", None, Some("team".into())).await.unwrap();
        cluster.chmod("/team", 0o2777).await.unwrap();
    });
    run_all(&dev, &["put -r tree /team/put", "cp -r /source /team/cp"]);
    run_all(&dev, &["sync tree cairn:/team/sync", "sync cairn:/source cairn:/team/within"]);
    chmod(&dev.home().join("tree/sub"), 0o755);
    for copy in ["put", "cp", "sync", "within"] {
        let [top, sub, file] =
            ["", "/sub", "/sub/file"].map(|path| stat(&dev, &format!("/team/{copy}{path}")));
        assert_eq!([&top.group, &sub.group, &file.group], ["team"; 3], "{copy}");
        assert_eq!((top.mode & 0o2000, sub.mode & 0o7700), (0o2000, 0o2500), "{copy}");
    }
}

#[test]
fn acls_are_copied_only_with_preservation() {
    let dev = Dev::start();
    dev.write_local("tree/file", b"data");
    run_all(&dev, &["put -r tree /tree", "sync -p cairn:/tree cairn:/earlier"]);
    with_client(&dev, "root", async |cluster| {
        let extended = ExtendedAcl { group: 0, users: [("bob".into(), 7)].into(), ..ExtendedAcl::default() };
        for path in ["/tree/file", "/tree"] {
            let status = cluster.stat(path).await.unwrap();
            let access = Acl::new(status.mode, Some(extended.clone()));
            let default = status.directory.then(|| access.clone());
            cluster.set_acls(&status, &NodeAcls { access, default }).await.unwrap();
        }
    });
    run_all(&dev, &["cp -r -p /tree /cp", "cp -a --at-once /tree /archive", "cp -r /tree /plain"]);
    run_all(&dev, &["sync -p cairn:/tree cairn:/earlier", "sync cairn:/tree cairn:/synced"]);
    for path in ["", "/file"] {
        let status_of = |top: &str| stat(&dev, &format!("{top}{path}"));
        for copy in ["/cp", "/archive", "/earlier"] {
            assert_eq!(status_of(copy).acls(), status_of("/tree").acls(), "{copy}{path}");
        }
        // The mask must not become the permission of the owning group.
        for copy in ["/plain", "/synced"] {
            assert_eq!((status_of(copy).acl, status_of(copy).mode & 0o070), (None, 0), "{copy}{path}");
        }
    }
}

#[test]
fn a_user_whom_an_acl_denies_cannot_read_a_copy() {
    let dev = Dev::start();
    dev.put("/file", b"data");
    run_all(
        &dev,
        &["setfacl --set u::rw,u:eve:-,g::r,m::r,o::r /file", "cp /file /copy", "get /file fetched"],
    );
    assert_eq!(stat(&dev, "/copy").mode, 0o600);
    assert_eq!(fs::metadata(dev.home().join("fetched")).unwrap().mode() & 0o777, 0o600);
}

#[test]
fn the_mask_of_a_local_acl_is_not_given_to_the_owning_group() {
    let dev = Dev::start();
    dev.write_local("tree/file", b"data");
    // The owner and user 1234 have all permissions, and the owning group may only read.
    let entries = [(1, 7), (2, 7), (4, 4), (0x10, 7), (0x20, 0)];
    let entries = entries.map(|(tag, bits)| [[tag, 0, bits, 0], 1234u32.to_le_bytes()].concat());
    let acl = [vec![2, 0, 0, 0], entries.concat()].concat();
    for path in ["tree", "tree/file"] {
        let flags = rustix::fs::XattrFlags::empty();
        rustix::fs::setxattr(dev.home().join(path), "system.posix_acl_access", &acl, flags).unwrap();
    }
    run_all(&dev, &["put tree/file /file", "put -r --preserve tree /tree", "sync tree cairn:/synced"]);
    for path in ["/file", "/tree", "/tree/file", "/synced", "/synced/file"] {
        assert_eq!(stat(&dev, path).mode, 0o740, "{path}");
    }
}

#[test]
fn archive_keeps_hard_links_between_its_sources() {
    let dev = Dev::start();
    dev.put("/first", b"data");
    run_all(&dev, &["mkdir /tree /copy"]);
    let file = stat(&dev, "/first").node;
    with_client(&dev, "root", async |cluster| cluster.hard_link(file, "/tree/second").await.unwrap());
    run_all(&dev, &["cp -a /first /tree /copy"]);
    let [first, second] = ["/copy/first", "/copy/tree/second"].map(|path| stat(&dev, path).node);
    assert!(first == second && first != file);
    dev.cairn(&["cp", "-a", "/first", "/copy"]).assert_error(3, "use -f");
}

#[test]
fn copies_stop_at_a_quota() {
    let dev = Dev::start();
    for name in ["a", "b", "c"] {
        dev.write_local(&format!("tree/{name}"), b"1234");
    }
    run_all(&dev, &["put -r tree /tree", "mkdir /small"]);
    let limits = QuotaLimits { bytes: Some(10), ..QuotaLimits::default() };
    until("the quota", || {
        with_client(&dev, "root", async |cluster| cluster.set_quota("/small", limits, false).await.is_ok())
    });
    // The whole tree is rejected, not its third file.
    dev.cairn(&["cp", "-r", "--at-once", "/tree", "/small"]).assert_error(3, "used 0 of 10, needs 12 more");
    assert_eq!(dev.cairn(&["ls", "/small"]).ok(), "");
    for line in [
        "put -r tree /small/put",
        "cp -r /tree /small/cp",
        "cp -a /tree /small/a",
        "sync tree cairn:/small/s",
    ] {
        dev.cairn_line(line).assert_error(3, "/small: quota exceeded");
    }
}
