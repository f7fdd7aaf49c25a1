//! Uploads and downloads return the bytes that were stored.

use super::*;

#[test]
fn multi_chunk_file_reads_back_whole_and_by_range() {
    let dev = Dev::start();
    let bytes = random_bytes(1, 3 * 1024 * 1024 + 12_345);
    let source = dev.write_local("source", &bytes);
    let put = dev.cairn(&["put", "--json", "--chunk-size", "1MiB", &source, "/file"]).json();
    assert_eq!(put[0]["length"], bytes.len());
    assert_eq!(put[0]["crc32"], format!("{:08x}", crc32fast::hash(&bytes)));

    let copy = dev.home().join("copy");
    dev.cairn(&["get", "/file", copy.to_str().unwrap()]).ok();
    assert!(fs::read(&copy).unwrap() == bytes, "the copy differs");
    dev.assert_has("/file", &bytes);

    // Read a range across a chunk boundary, one up to the end of the file, and one beyond it.
    let range = dev.cairn(&["cat", "/file", "--offset", "1048570", "--length", "12"]).bytes();
    assert_eq!(range, bytes[MIB - 6..MIB + 6]);
    let tail = dev.cairn(&["cat", "/file", "--offset", &(3 * MIB).to_string()]).bytes();
    assert_eq!(tail, bytes[3 * MIB..]);
    assert!(dev.cairn(&["cat", "/file", "--offset", "999999999"]).bytes().is_empty());

    // Two replicas acknowledge a write; the third may take a moment longer.
    dev.cairn(&["status", "--wait"]).ok();
    let stat = dev.json(&["stat", "/file"]);
    let chunks = stat["chunks"].as_array().unwrap();
    let lengths: Vec<u64> = chunks.iter().map(|chunk| chunk["length"].as_u64().unwrap()).collect();
    assert_eq!(lengths, [MIB as u64, MIB as u64, MIB as u64, 12_345]);
    assert!(chunks.iter().all(|chunk| chunk["replicas"].as_array().unwrap().len() == 3), "{chunks:?}");

    let checksum = dev.cairn(&["checksum", "--verify", "/file"]).ok();
    assert_eq!(checksum, format!("{:08x}  /file\n", crc32fast::hash(&bytes)));
    assert!(dev.cairn(&["fsck"]).ok().contains("All chunks are healthy"));
}

#[test]
fn concatenated_chunk_files_equal_the_file() {
    let dev = Dev::start();
    let bytes = random_bytes(2, 2 * 1024 * 1024 + 777);
    dev.cairn_with(&["put", "--chunk-size", "512KiB", "-", "/file"], &bytes).ok();
    dev.cairn(&["status", "--wait"]).ok();
    let volume = Path::new(dev.banner["dir"].as_str().unwrap()).join("chunkserver-2/chunks");
    let mut joined = Vec::new();
    for chunk in dev.json(&["stat", "/file"])["chunks"].as_array().unwrap() {
        let low_byte = chunk["chunk"].as_u64().unwrap() & 0xff;
        let name = format!("{low_byte:02x}/chunk-{}", chunk["uuid"].as_str().unwrap());
        joined.extend(fs::read(volume.join(&name)).unwrap_or_else(|error| panic!("{name}: {error}")));
    }
    assert!(joined == bytes, "the chunk files differ from the file");
}

#[test]
fn put_and_get_use_standard_input_and_output() {
    let dev = Dev::start();
    for (name, length) in [("/empty", 0), ("/one", 1), ("/many", 300_000)] {
        let bytes = random_bytes(3, length);
        dev.put(name, &bytes);
        assert!(dev.cairn(&["get", name, "-"]).bytes() == bytes, "{name} differs");
    }
    assert_eq!(dev.cairn(&["cat", "/one", "/empty", "/one"]).bytes().len(), 2);
    // A closed output pipe is not a failure.
    let mut child = dev.spawn(&["cat", "/many"]);
    drop(child.stdout.take());
    assert!(child.wait().unwrap().success());
}

#[test]
fn put_and_get_overwrite_only_with_force() {
    let dev = Dev::start();
    let first = dev.write_local("first", b"first");
    let second = dev.write_local("second", b"second");
    dev.cairn(&["put", &first, "/file"]).ok();
    let refused = dev.cairn(&["put", &second, "/file"]).error_with_code(3);
    insta::assert_snapshot!(refused, @"cairn: /file: already exists (use -f to replace a file)");
    assert_eq!(dev.cairn(&["cat", "/file"]).ok(), "first");
    dev.cairn(&["put", "-f", &second, "/file"]).ok();
    assert_eq!(dev.cairn(&["cat", "/file"]).ok(), "second");
    // The replaced file is in the trash.
    dev.cairn(&["restore", "/file", "--to", "/old"]).ok();
    assert_eq!(dev.cairn(&["cat", "/old"]).ok(), "first");

    let refused = dev.cairn(&["get", "/file", &first]).error_with_code(3);
    insta::assert_snapshot!(dev.scrub(&refused), @"cairn: [home]/first: already exists (use -f to overwrite)");
    assert_eq!(fs::read(&first).unwrap(), b"first");
    dev.cairn(&["get", "-f", "/file", &first]).ok();
    assert_eq!(fs::read(&first).unwrap(), b"second");
}

#[test]
fn trees_round_trip_through_put_and_get() {
    let dev = Dev::start();
    let tree = dev.create_local_dir("tree");
    dev.create_local_dir("tree/empty");
    for (name, bytes) in
        [("top", random_bytes(4, 10)), ("a/one", random_bytes(5, 100_000)), ("a/b/two", Vec::new())]
    {
        dev.write_local(&format!("tree/{name}"), &bytes);
    }
    let tree = tree.to_str().unwrap();
    let refused = dev.cairn(&["put", tree, "/tree"]).error_with_code(2);
    insta::assert_snapshot!(dev.scrub(&refused), @"cairn: [home]/tree: is a directory (use -r)");
    dev.cairn(&["put", "-r", tree, "/tree"]).ok();
    // Copy into existing directories, and into new ones, with a trailing slash.
    dev.cairn(&["mkdir", "/into/"]).ok();
    dev.cairn(&["put", "-r", tree, "/into/"]).ok();
    dev.cairn(&["put", "-p", &format!("{tree}/top"), "/new/deep/"]).ok();
    assert_eq!(dev.cairn(&["ls", "/into/tree/a/"]).ok(), "b/\none\n");
    assert_eq!(dev.cairn(&["ls", "/new/deep"]).ok(), "top\n");
    assert!(dev.cairn(&["du", "/into"]).ok().contains("3 files  5 directories  /into"));

    let download_dir = dev.home().join("back");
    dev.cairn(&["get", "-r", "/into/tree", download_dir.to_str().unwrap()]).ok();
    for name in ["top", "a/one", "a/b/two"] {
        let original = Path::new(tree).join(name);
        let copy = download_dir.join(name);
        assert!(fs::read(original).unwrap() == fs::read(copy).unwrap(), "{name} differs");
    }
    assert!(download_dir.join("empty").is_dir());
}

#[test]
fn name_of_maximum_length_round_trips() {
    let dev = Dev::start();
    let name = "n".repeat(255);
    dev.put(&format!("/{name}"), b"bytes");
    dev.cairn(&["get", &format!("/{name}"), "."]).ok();
    assert_eq!(fs::read(dev.home().join(&name)).unwrap(), b"bytes");
}

#[test]
fn get_writes_zeros_as_holes() {
    let dev = Dev::start();
    let mut bytes = vec![0; 9 * MIB + 5];
    bytes[4 * MIB..5 * MIB].copy_from_slice(&random_bytes(7, MIB));
    dev.put("/image", &bytes);
    for command in [&["get", "/image", "copy"][..], &["get", "-f", "/image", "copy"]] {
        dev.cairn(command).ok();
        let copy = dev.home().join("copy");
        assert!(fs::read(&copy).unwrap() == bytes, "the copy differs");
        let allocated = fs::metadata(&copy).unwrap().blocks() * 512;
        assert!(allocated < 2 * MIB as u64, "{allocated}");
    }
}

#[test]
fn get_does_not_replace_a_directory_with_a_file() {
    let dev = Dev::start();
    dev.put("/file", b"bytes");
    let inner = dev.create_local_dir("target/file");
    let refused = dev.cairn(&["get", "-f", "/file", "target"]).error_with_code(3);
    insta::assert_snapshot!(refused, @"cairn: target/file: is a directory; cannot replace it with a file");
    assert_eq!(fs::read_dir(inner.parent().unwrap()).unwrap().count(), 1);
}

#[test]
fn one_bad_entry_of_a_tree_does_not_stop_the_others() {
    let dev = Dev::start();
    let tree = dev.create_local_dir("tree");
    dev.write_local("tree/a", b"a");
    dev.write_local("tree/sub/z", b"z");
    symlink("/no/such/file", tree.join("dangling")).unwrap();
    symlink(".", tree.join("loop")).unwrap();
    symlink("a", tree.join("named")).unwrap();
    // Symbolic links in a tree are stored and fetched as links, whatever their target.
    dev.cairn(&["put", "-r", "tree", "/links"]).ok();
    let links = "a\ndangling\nloop\nnamed\nsub/\n";
    assert_eq!(dev.cairn(&["ls", "/links", "/links/sub"]).ok(), format!("/links:\n{links}/links/sub:\nz\n"));
    assert!(dev.cairn(&["ls", "-l", "/links"]).ok().contains("dangling -> /no/such/file"));
    dev.cairn(&["get", "-r", "/links", "back"]).ok();
    for (name, target) in [("dangling", "/no/such/file"), ("loop", "."), ("named", "a")] {
        assert_eq!(fs::read_link(dev.home().join("back").join(name)).unwrap().to_str(), Some(target));
    }
    // A link that is named as an argument is followed.
    assert_eq!(dev.cairn(&["cat", "/links/named"]).ok(), "a");
    dev.cairn(&["get", "/links/named", "followed"]).ok();
    assert_eq!(fs::symlink_metadata(dev.home().join("followed")).unwrap().len(), 1);
    // The same holds for a local link.
    dev.cairn(&["put", "tree/named", "/named"]).ok();
    assert_eq!(dev.cairn(&["cat", "/named"]).ok(), "a");
    // `.` stands for the directory itself, also where the destination needs its name.
    let in_tree = |arguments: &[&str]| dev.cairn_command(arguments).current_dir(&tree).run_to_end();
    in_tree(&["put", "-r", ".", "/dot"]).ok();
    in_tree(&["mkdir", "/into"]).ok();
    in_tree(&["put", "-r", ".", "/into"]).ok();
    assert_eq!(
        dev.cairn(&["ls", "/dot", "/into", "/into/tree"]).ok(),
        format!("/dot:\n{links}/into:\ntree/\n/into/tree:\n{links}")
    );

    make_pipe(&tree.join("pipe"));
    dev.cairn(&["mkdir", "/rest"]).ok();
    dev.put("/rest/a", b"in the way");
    let output = dev.cairn(&["put", "-rT", "tree", "/rest"]).error_with_code(1);
    assert!(output.contains("pipe: skipped"), "{output}");
    assert!(output.ends_with("cairn: 1 of 8 entries were not stored; see above"), "{output}");
    assert_eq!(dev.cairn(&["ls", "/rest", "/rest/sub"]).ok(), format!("/rest:\n{links}/rest/sub:\nz\n"));
    let output = dev.cairn(&["put", "tree/a", "tree/none", "tree/sub/z", "/into"]).error_with_code(1);
    assert!(output.ends_with("cairn: 1 of 3 entries were not stored; see above"), "{output}");
    assert_eq!(dev.cairn(&["cat", "/into/a", "/into/z"]).ok(), "az");
}

#[test]
fn put_warns_when_replication_exceeds_the_live_chunkservers() {
    let dev = Dev::start();
    let arguments = &["put", "--json", "--replication", "4", "-", "/file"];
    let result = dev.cairn_with(arguments, b"bytes");
    assert!(
        result.err.contains("/file: 4 replicas requested, but only 3 chunkservers are live"),
        "{}",
        result.err
    );
    assert_eq!(result.json()[0]["replicas_lacking"], 1);
    let quiet = dev.cairn_with(&["put", "--quiet", "--replication", "4", "-", "/quiet"], b"bytes");
    assert_eq!((quiet.code, quiet.err.as_str()), (0, ""));
    let enough = dev.cairn_with(&["put", "--json", "-", "/enough"], b"bytes");
    assert_eq!(enough.err, "");
    assert_eq!(enough.json()[0]["replicas_lacking"], 0);

    // Repair is impossible, so the wait times out and the headline says what is missing.
    until("the master has started", || dev.json(&["status"])["health"] == "degraded");
    let headline = "DEGRADED: 2 chunks below their replication factor; it takes 4 chunkservers, 3 are live";
    // The third file may still lack a replica too.
    let status = eventually(headline, || {
        let status = dev.cairn(&["status", "--wait", "--timeout", "1"]);
        status.text().contains(headline).then_some(status)
    });
    status.assert_error(4, "not fully replicated after");
}
