//! Reading stored files through a mount.

use super::*;

#[test]
fn read_only_mount_serves_stored_files_and_rejects_writes() {
    let Some(dev) = dev_if_mountable() else { return };
    let large = random_bytes(1, 3 * 1024 * 1024 + 17);
    let source = dev.write_local("large", &large);
    chmod(Path::new(&source), 0o640);
    dev.cairn(&["mkdir", "/dir", "/many"]).ok();
    dev.cairn(&["put", &source, "/dir/größer als ein Paket"]).ok();
    dev.cairn(&["put", &dev.write_local("empty", b""), "/dir/empty"]).ok();
    // More than one page of a listing.
    let many: Vec<String> = (0..1_234).map(|n| format!("/many/{n:04}")).collect();
    dev.cairn(&[vec!["mkdir"], many.iter().map(String::as_str).collect()].concat()).ok();

    let mount = Mount::new(&dev, "my mount", &["--read-only"]);
    assert_eq!(names(&mount.mount_point), ["dir", "many"]);
    assert_eq!(names(&mount.path("dir")), ["empty", "größer als ein Paket"]);
    let listed: Vec<String> = names(&mount.path("many")).iter().map(|name| format!("/many/{name}")).collect();
    assert_eq!(listed, many);

    let path = mount.path("dir/größer als ein Paket");
    assert!(fs::read(&path).unwrap() == large, "the bytes read differ from those stored");
    assert_eq!(fs::read(mount.path("dir/empty")).unwrap(), b"");
    let file = File::open(&path).unwrap();
    for offset in [2_000_000_u64, 3, 1_048_570, large.len() as u64 - 5, large.len() as u64 + 9] {
        let mut piece = [0; 20];
        let read = file.read_at(&mut piece, offset).unwrap();
        let expected = &large[large.len().min(offset as usize)..large.len().min(offset as usize + 20)];
        assert_eq!(&piece[..read], expected, "at {offset}");
    }
    let metadata = fs::metadata(&path).unwrap();
    assert_eq!((metadata.len(), metadata.mode()), (large.len() as u64, 0o100_640));
    let stored = dev.json(&["stat", "/dir/größer als ein Paket"]);
    let modified_ms = metadata.mtime() * 1_000 + metadata.mtime_nsec() / 1_000_000;
    assert_eq!(modified_ms, stored["modified_ms"].as_i64().unwrap());
    assert_eq!(fs::metadata(mount.path("gone")).unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(fs::write(mount.path("new"), b"x").unwrap_err().kind(), ErrorKind::ReadOnlyFilesystem);
    assert_eq!(fs::remove_file(&path).unwrap_err().kind(), ErrorKind::ReadOnlyFilesystem);
}

#[test]
fn remote_changes_become_visible_and_open_files_keep_their_contents() {
    let Some(dev) = dev_if_mountable() else { return };
    dev.put("/file", b"first");
    dev.cairn_with(&["append", "/log"], b"one\n").ok();
    let mount = Mount::new(&dev, "my mount", &[]);
    let old = File::open(mount.path("file")).unwrap();
    let mut log = BufReader::new(File::open(mount.path("log")).unwrap());
    let mut line = String::new();
    log.read_line(&mut line).unwrap();

    dev.cairn_with(&["put", "-f", "-", "/file"], b"second, and longer").ok();
    dev.cairn_with(&["append", "/log"], b"two\n").ok();
    // A new open sees the replacement. A file that is already open keeps its old contents.
    until("the new file", || fs::read(mount.path("file")).is_ok_and(|read| read == b"second, and longer"));
    assert_eq!(io::read_to_string(&old).unwrap(), "first");
    until("the old file's link count is 0", || old.metadata().unwrap().nlink() == 0);
    assert_eq!(fs::read_to_string(mount.path("log")).unwrap(), "one\ntwo\n");
    until("the next line", || log.read_line(&mut line).unwrap() > 0);
    assert_eq!(line, "one\ntwo\n");
}

#[test]
fn open_shows_remote_bytes_in_the_gap_before_a_buffered_write() {
    let Some(dev) = dev_if_mountable() else { return };
    let [here, there] = ["here", "there"].map(|name| Mount::new(&dev, name, &[]));
    let writer = File::create(here.path("file")).unwrap();
    writer.write_all_at(b"end", 20_000).unwrap();
    // Closing a descriptor would store the write, so all of them stay open.
    let open_and_read = || {
        let file = File::open(here.path("file")).unwrap();
        let mut start = [1; 5];
        file.read_exact_at(&mut start, 0).unwrap();
        (file, start)
    };
    let (_first, before) = open_and_read();
    File::options().write(true).open(there.path("file")).unwrap().write_all_at(b"start", 0).unwrap();
    assert_eq!([before, open_and_read().1], [[0; 5], *b"start"]);
}
