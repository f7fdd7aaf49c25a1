//! A hole is one extent, however it is made or copied.

use std::os::unix::fs::FileExt;

use super::*;

/// Returns the length of each extent, and whether it is a hole.
fn layout(dev: &Dev, path: &str) -> Vec<(u64, bool)> {
    let status = dev.json(&["stat", path]);
    let extents = status["chunks"].as_array().unwrap();
    assert_eq!(status["extents"], extents.len());
    extents.iter().map(|extent| (extent["length"].as_u64().unwrap(), extent["hole"] == true)).collect()
}

#[test]
fn a_sparse_file_keeps_its_holes_through_cp_and_get() {
    const HOLE: u64 = 4 << 30;
    const DATA: u64 = 64 << 10;
    let dev = Dev::start();
    let data = random_bytes(1, DATA as usize);
    dev.cairn_with(&["write", "--create", "--at", &HOLE.to_string(), "/image"], &data).ok();
    dev.cairn(&["truncate", "--size", &(2 * HOLE + DATA).to_string(), "/image"]).ok();
    dev.cairn(&["cp", "/image", "/copy"]).ok();
    for path in ["/image", "/copy"] {
        assert_eq!(layout(&dev, path), [(HOLE, true), (DATA, false), (HOLE, true)], "{path}");
    }
    dev.cairn(&["get", "/copy", "back"]).ok();
    let mut read = vec![1; data.len() + 2];
    fs::File::open(dev.home().join("back")).unwrap().read_exact_at(&mut read, HOLE - 1).unwrap();
    assert!(read == [&[0], &data[..], &[0]].concat());
}

#[test]
fn stat_lists_every_page_of_extents() {
    let dev = Dev::start();
    dev.put("/f", b"data");
    dev.cairn(&["truncate", "--size", "100004", "/f"]).ok();
    with_client(&dev, "root", async |cluster| {
        cluster.concat(["/f"; 600], "/many", false, 0o644).await.unwrap()
    });
    assert_eq!(layout(&dev, "/many"), [(4, false), (100_000, true)].repeat(600));
    let text = dev.cairn(&["stat", "/many"]).ok();
    assert_eq!(text.lines().filter(|line| line.ends_with(" hole")).count(), 600);
    assert_eq!(text.matches("OFFSET").count(), 1);
}

#[test]
fn compaction_turns_repeated_extents_into_a_hole_only_if_they_are_zeros() {
    let dev = Dev::start();
    let zeros = vec![0; 512 << 10];
    let almost_zeros = [&zeros[1..], b"x"].concat();
    for (path, bytes) in [("/zeros", &zeros), ("/almost", &almost_zeros)] {
        dev.put(path, bytes);
        dev.cairn(&["concat", "--force", path, path, path, path]).ok();
    }
    dev.cairn(&["compact"]).ok();
    assert_eq!(layout(&dev, "/zeros"), [(3 * zeros.len() as u64, true)]);
    dev.assert_has("/zeros", &zeros.repeat(3));
    dev.assert_has("/almost", &almost_zeros.repeat(3));
}
