//! Copies keep every name, link target, time and hole.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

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
fn tree_of_names(top: &Path) {
    for name in NAMES.map(OsStr::from_bytes) {
        let directory = top.join(name);
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join(name), name.as_bytes()).unwrap();
        symlink(name, directory.join("link")).unwrap();
    }
}

/// Returns `describe` of each entry of a tree, by relative path.
fn described<T>(top: &Path, describe: impl Fn(&Path) -> T) -> BTreeMap<PathBuf, T> {
    let (mut all, mut due) = (BTreeMap::new(), vec![top.to_owned()]);
    while let Some(path) = due.pop() {
        if path.symlink_metadata().unwrap().is_dir() {
            due.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        }
        all.insert(path.strip_prefix(top).unwrap().to_owned(), describe(&path));
    }
    all
}

fn contents(path: &Path) -> (Option<PathBuf>, Option<Vec<u8>>) {
    (fs::read_link(path).ok(), fs::read(path).ok())
}

#[test]
fn every_copy_round_trips_every_name() {
    let dev = Dev::start();
    let tree = dev.directory("tree");
    tree_of_names(&tree);
    for line in [
        "put -r tree /put",
        "cp -r /put /cp",
        "get -r /cp got",
        "sync tree cairn:/first",
        "sync cairn:/first cairn:/second",
        "sync cairn:/second synced",
    ] {
        dev.cairn(&line.split(' ').collect::<Vec<_>>()).ok();
    }
    for copy in ["got", "synced"] {
        assert_eq!(described(&dev.home().join(copy), contents), described(&tree, contents), "{copy}");
    }
    let again = dev.cairn(&["--json", "sync", "--delete", "tree", "cairn:/first"]).json();
    assert_eq!((again.len(), &again[0]["unchanged"]), (1, &(2 * NAMES.len()).into()));

    fs::remove_dir_all(tree.join(OsStr::from_bytes(NAMES[0]))).unwrap();
    dev.cairn(&["sync", "--delete", "tree", "cairn:/first"]).ok();
    dev.cairn(&["sync", "--delete", "cairn:/first", "synced"]).ok();
    assert_eq!(described(&dev.home().join("synced"), contents), described(&tree, contents));
}

#[test]
fn arguments_name_a_file_in_any_form() {
    let dev = Dev::start();
    let run = |arguments: &[&[u8]]| {
        let arguments = arguments.iter().map(|bytes| OsString::from(OsStr::from_bytes(bytes)));
        dev.cairn_command(&[]).args(arguments).done().ok()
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
