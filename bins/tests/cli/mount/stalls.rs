//! A file whose data cannot be stored does not delay the other files of its mount.

use rustix::mm::{MapFlags, MsyncFlags, ProtFlags, mmap, msync, munmap};

use super::*;

/// Starts five chunkservers and a directory whose class needs three of them.
fn cluster_with_wide_class() -> Option<Daemons> {
    let cluster =
        may_mount().then(|| Daemons::start_with(5, &format!("{DEAD_SOON}, chunk_bytes: 33554432")))?;
    cluster.cairn(&["mkdir", "/wide"]).ok();
    cluster.cairn(&["class", "set", "standard", "--replicas", "5", "/wide"]).ok();
    Some(cluster)
}

fn leave_two_servers(cluster: &mut Daemons) {
    cluster.servers[2..].iter_mut().for_each(|server| server.kill());
    cluster.wait_for("three servers are dead", |status| servers(status, true) == 2);
}

/// Fills a file through a shared mapping, and has the kernel write the pages back.
///
/// It closes the descriptor first. Each program that any test starts would close a copy of it, and wait for
/// the flush.
fn fill_mapping(file: File, length: usize, byte: u8, sync: Option<MsyncFlags>) {
    // SAFETY: all accesses are within the new mapping, which nothing else uses.
    unsafe {
        let map = mmap(std::ptr::null_mut(), length, ProtFlags::WRITE, MapFlags::SHARED, &file, 0).unwrap();
        drop(file);
        map.cast::<u8>().write_bytes(byte, length);
        sync.into_iter().for_each(|flags| msync(map, length, flags).unwrap());
        munmap(map, length).unwrap();
    }
}

#[test]
fn write_back_mount_works_beside_a_class_without_servers() {
    let Some(mut cluster) = cluster_with_wide_class() else { return };
    leave_two_servers(&mut cluster);
    let mount = Mount::new(&cluster, "here", &["-o", "writeback"]);
    fs::create_dir(mount.path("wide/new")).unwrap();
    let stuck = mount.path("wide/new/f");
    let script = r#"printf stuck > "$0" && sync "$0""#;
    let mut writer = KillOnDrop(Command::new("sh").args(["-c", script]).arg(&stuck).spawn().unwrap());
    until("the mount has accepted the write", || fs::metadata(&stuck).is_ok_and(|status| status.len() > 0));
    for index in 0..60 {
        let mut file = File::create(mount.path(&index.to_string())).unwrap();
        file.write_all(b"other").and_then(|()| file.sync_all()).unwrap();
    }
    assert!(writer.0.try_wait().unwrap().is_none());
    cluster.servers[2].start();
    assert!(writer.0.wait().unwrap().success());
    assert_eq!(cluster.cairn(&["cat", "/wide/new/f"]).ok(), "stuck");
}

#[test]
#[ignore = "slow"]
fn mapping_that_exceeds_the_buffers_blocks_no_other_and_is_stored_later() {
    const LENGTH: usize = 320 * MIB;
    let Some(mut cluster) = cluster_with_wide_class() else { return };
    let options = format!("rescue={}", cluster.create_local_dir("rescue").display());
    let mount = Mount::new(&cluster, "here", &["-o", &options]);
    let [stuck, healthy] = ["wide/f", "f"].map(|name| File::create_new(mount.path(name)).unwrap());
    stuck.set_len(LENGTH as u64).unwrap();
    leave_two_servers(&mut cluster);
    healthy.set_len(4 * MIB as u64).unwrap();
    fill_mapping(stuck, LENGTH, 1, None);
    fill_mapping(healthy, 4 * MIB, 2, Some(MsyncFlags::SYNC));
    assert!(cluster.cairn(&["cat", "/f"]).bytes() == vec![2; 4 * MIB]);
    cluster.servers[2].start();
    File::open(mount.path("wide/f")).and_then(|file| file.sync_all()).unwrap();
    assert!(cluster.cairn(&["cat", "/wide/f"]).bytes() == vec![1; LENGTH]);
}
