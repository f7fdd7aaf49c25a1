//! A mount stores what `write` has accepted, or saves it and reports the loss. All ways of reading see it.

use rustix::fs::{SeekFrom, seek, sendfile};
use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};

use super::*;

#[test]
fn appends_of_a_closed_file_are_stored_after_an_outage_longer_than_the_timeout() {
    let Some(mut cluster) = mountable_daemons() else { return };
    cluster.put("/log", b"");
    let mount = Mount::new(&cluster, "here", &["--timeout", "5"]);
    let mut log = appending(&mount, "log", OFlags::empty());
    cluster.kill_servers();
    log.write_all(b"accepted\n").unwrap();
    log.sync_all().unwrap_err();
    drop(log);
    assert_eq!(fs::read(mount.path("log")).unwrap(), b"accepted\n");
    cluster.start_servers();
    until("the mount has stored the append", || cluster.json(&["stat", "/log"])["length"].as_u64() > Some(0));
    cluster.assert_has("/log", b"accepted\n");
}

#[test]
fn write_that_a_new_quota_overtakes_is_stored_and_the_next_one_is_refused() {
    let Some((dev, mount)) = mounted() else { return };
    let mut file = File::create(mount.path("f")).unwrap();
    dev.cairn(&["quota", "set", "/", "--bytes", "4"]).ok();
    file.write_all(b"accepted").and_then(|()| file.sync_all()).unwrap();
    assert_eq!(errno_of(file.write_all(b"!")), Errno::DQUOT);
    file.write_all_at(b"A", 0).and_then(|()| file.sync_all()).unwrap();
    assert_eq!(dev.cairn(&["cat", "/f"]).ok(), "Accepted");
}

#[test]
#[ignore = "slow"]
fn default_mount_that_must_stop_rescues_its_buffers_and_fails() {
    let Some(mut cluster) = mountable_daemons() else { return };
    let mount = Mount::unmounted_on_drop(&cluster, cluster.create_local_dir("here"));
    let rescue = cluster.create_local_dir("rescue");
    let options = format!("rescue={}", rescue.display());
    let mut process = spawn_mount(cluster.cairn_command(&[
        "--timeout",
        "5",
        "mount",
        "-f",
        "-o",
        &options,
        mount.mount_point.to_str().unwrap(),
    ]));
    cluster.kill_servers();
    fs::write(mount.path("f"), b"accepted").unwrap();
    assert_ne!(process.end(Signal::TERM), 0);
    let [saved] = &names(&rescue)[..] else { panic!("{:?}", names(&rescue)) };
    assert_eq!(fs::read(rescue.join(saved).join("complete/f")).unwrap(), b"accepted");
}

#[test]
fn sendfile_sees_the_length_that_open_found() {
    let Some((dev, remote)) = mounted() else { return };
    let local = Mount::new(&dev, "cached", &["-o", "actimeo=3600"]);
    for length in [1_000, 9_000, 10, 5_000] {
        fs::write(remote.path("f"), random_bytes(1, length)).unwrap();
        let source = File::open(local.path("f")).unwrap();
        let copy = dev.home().join("copy");
        let target = File::create(&copy).unwrap();
        while sendfile(&target, &source, None, MIB).unwrap() > 0 {}
        assert!(fs::read(copy).unwrap() == random_bytes(1, length), "the copy of {length} bytes differs");
    }
}

#[test]
fn seek_data_does_not_skip_a_dirty_mapped_page() {
    let Some((_dev, mount)) = mounted() else { return };
    let file = File::create_new(mount.path("f")).unwrap();
    file.set_len(MIB as u64).unwrap();
    // SAFETY: the write is within the new mapping, which nothing else uses.
    let found = unsafe {
        let map = mmap(std::ptr::null_mut(), MIB, ProtFlags::WRITE, MapFlags::SHARED, &file, 0).unwrap();
        map.cast::<u8>().add(MIB / 2).write(1);
        let found = seek(&file, SeekFrom::Data(0));
        munmap(map, MIB).unwrap();
        found
    };
    assert!(found.is_ok_and(|offset| offset <= MIB as u64 / 2), "{found:?}");
}

#[test]
fn stopping_mount_stores_dirty_mapped_pages() {
    let Some(cluster) = mountable_daemons() else { return };
    let mount = Mount::unmounted_on_drop(&cluster, cluster.create_local_dir("here"));
    let mut process =
        spawn_mount(cluster.cairn_command(&["mount", "-f", mount.mount_point.to_str().unwrap()]));
    let file = File::create_new(mount.path("f")).unwrap();
    file.set_len(1).unwrap();
    // SAFETY: the write is within the new mapping, which nothing else uses.
    unsafe {
        let map = mmap(std::ptr::null_mut(), 1, ProtFlags::WRITE, MapFlags::SHARED, &file, 0).unwrap();
        drop(file);
        map.cast::<u8>().write(b'x');
        process.end(Signal::TERM);
        munmap(map, 1).unwrap();
    }
    assert_eq!(cluster.cairn(&["cat", "/f"]).ok(), "x");
}

#[test]
fn open_file_that_is_renamed_into_a_quota_cannot_outgrow_it() {
    let Some((dev, mount)) = mounted() else { return };
    fs::create_dir(mount.path("team")).unwrap();
    dev.cairn(&["quota", "set", "/team", "--bytes", "1000"]).ok();
    let mut file = File::create_new(mount.path("f")).unwrap();
    fs::rename(mount.path("f"), mount.path("team/f")).unwrap();
    assert_eq!(errno_of(file.write(&[1; 1001])), Errno::DQUOT);
    file.write_all(&[1; 1000]).unwrap();
    file.sync_all().unwrap();
}
