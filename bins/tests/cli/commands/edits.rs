//! Files that are modified in place.

use runtime_real::client::Replaces;

use super::*;

#[test]
fn write_and_truncate_change_files_in_place() {
    let dev = Dev::start();
    let mut bytes = random_bytes(3, 3 << 20);
    dev.cairn_with(&["put", "--chunk-size", "1MiB", "-", "/f"], &bytes).ok();
    dev.cairn_with(&["write", "--at", "1000000", "/f"], &random_bytes(4, 200_000)).ok();
    bytes[1_000_000..1_200_000].copy_from_slice(&random_bytes(4, 200_000));
    dev.assert_has("/f", &bytes);
    dev.cairn(&["truncate", "--size", "-1MiB", "/f"]).ok();
    dev.cairn(&["truncate", "--size", "+10", "/f", "/new"]).ok();
    bytes.truncate(2 << 20);
    bytes.extend([0; 10]);
    dev.assert_has("/f", &bytes);
    assert_eq!(dev.cairn(&["cat", "/new"]).bytes(), [0; 10]);
    // A write beyond the end fills the gap with zeros.
    dev.cairn_with(&["write", "--at", "20", "/new"], b"end").ok();
    assert_eq!(dev.cairn(&["cat", "/new"]).bytes(), [&[0; 20][..], b"end"].concat());
    dev.cairn(&["chmod", "644", "/new"]).ok();
    dev.cairn(&["--user", "carl", "truncate", "-s", "1", "/new"]).assert_error(3, "/new: permission denied");
    dev.cairn_with(&["--user", "carl", "write", "--at", "0", "/new"], b"x")
        .assert_error(3, "/new: permission denied");
    dev.cairn(&["cp", "/f", "/copy"]).ok();
    dev.cairn_with(&["write", "--at", "0", "/f"], b"other").ok();
    assert!(dev.cairn(&["cat", "/copy"]).bytes() == bytes, "a copy is independent of its source");
    dev.cairn_with(&["append", "/f"], b"a record\n").ok();
    dev.cairn(&["truncate", "-s", "+0", "/f"]).ok();
    assert!(
        dev.cairn(&["cat", "/f"]).bytes().ends_with(b"\0a record\n"),
        "truncate includes the appended bytes"
    );
    dev.cairn(&["checksum", "--verify", "/f"]).ok();
    dev.cairn(&["truncate", "-s", "5", "/f"]).ok();
    assert_eq!(dev.cairn(&["cat", "/f"]).bytes(), b"other");
    dev.cairn(&["checksum", "--verify", "/f"]).ok();

    dev.cairn(&["truncate", "-c", "-s", "5", "/none"]).ok();
    dev.cairn_with(&["write", "--at", "5", "/none"], b"x").assert_error(2, "no such file");
    dev.cairn(&["truncate", "-s", "much", "/f"]).assert_error(2, "is not a size");
}

#[test]
#[ignore = "slow"]
fn defragmentation_merges_extents_and_keeps_holes() {
    let dev = Dev::start();
    let mut bytes = random_bytes(5, 2 << 20);
    dev.put("/image", &bytes);
    dev.cairn(&["truncate", "--size", "64MiB", "/image"]).ok();
    bytes.resize(64 << 20, 0);
    with_client(&dev, "root", async |cluster| {
        let file = cluster.edit("/image").await.unwrap();
        // Overwrite every other block of the data in reverse order, and a few blocks in the hole.
        for offset in (0..256).rev().map(|block| block * 8_192).chain((1..30).map(|block| block << 21)) {
            let block = random_bytes(offset as u64, 4_096);
            bytes[offset..offset + 4_096].copy_from_slice(&block);
            file.write_at(offset as u64, block).await.unwrap();
        }
        file.sync().await.unwrap();
    });
    let extent_count = || dev.json(&["stat", "/image"])["extents"].as_u64().unwrap();
    let before = extent_count();
    // On a nearly full disk the master compacts meanwhile, and a pass skips the extents that it has moved.
    eventually("a pass has nothing left to defragment", || {
        let output = dev.json(&["clean"]);
        assert!(output["gathered_bytes"].as_u64().unwrap() < 3 << 20, "{output}");
        (output["gathered_parts"] == 0 && output["left"] == 0).then_some(())
    });
    assert!(extent_count() <= before - 500, "{before} extents, then {}", extent_count());
    dev.assert_has("/image", &bytes);
}

#[test]
fn write_warns_only_if_it_discards_object_metadata() {
    let dev = Dev::start();
    dev.cairn_with(&["put", "-", "/f"], b"object").ok();
    with_client(&dev, "root", async |client| {
        client.publish("/f", "/f", Replaces::Anything, "{}").await.unwrap()
    });
    let write = || dev.cairn_with(&["write", "--at", "0", "/f"], b"O").err;
    assert!(write().contains(r#""/f" discards its S3 metadata"#));
    assert_eq!(write(), "");
}

#[test]
fn overwritten_file_is_not_reported_as_growing() {
    let dev = Dev::start();
    dev.put("/f", b"abcdef");
    dev.cairn_with(&["write", "--at", "2", "/f"], b"X").ok();
    let status = dev.json(&["stat", "/f"]);
    assert!(status["growing"] == false && status["crc32"].is_null(), "{status}");
    assert!(dev.cairn(&["checksum", "/f"]).ok().starts_with(&format!("{:08x}", crc32fast::hash(b"abXdef"))));
}
