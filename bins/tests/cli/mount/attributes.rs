//! Timestamps, allocated blocks, and how long attributes are cached.

use std::fs::FileTimes;

use rustix::fs::{FallocateFlags, SeekFrom, fallocate, seek};

use super::*;

#[test]
fn times_keep_their_nanoseconds_on_both_sides_of_1970() {
    let Some((_dev, local, remote)) = mounted_twice() else { return };
    let epoch = SystemTime::UNIX_EPOCH;
    let offset = Duration::new(460_339_200, 123_456_789);
    for (name, time) in [("after", epoch + offset), ("before", epoch - offset), ("zero", epoch)] {
        let mut file = File::create(local.path(name)).unwrap();
        file.write_all(b"scan")
            .and_then(|()| file.set_modified(time))
            .and_then(|()| file.sync_all())
            .unwrap();
        assert_eq!(fs::metadata(remote.path(name)).unwrap().modified().unwrap(), time, "{name}");
    }
    let file = File::open(local.path("after")).unwrap();
    let changed = || file.metadata().map(|metadata| (metadata.ctime(), metadata.ctime_nsec())).unwrap();
    let before = changed();
    file.set_times(FileTimes::new().set_accessed(epoch)).unwrap();
    let metadata = file.metadata().unwrap();
    assert_eq!((metadata.accessed().unwrap(), metadata.modified().unwrap()), (epoch, epoch + offset));
    assert!(changed() > before);
}

#[test]
fn write_that_races_with_a_close_is_not_dated_back() {
    let Some((_dev, local, remote)) = mounted_twice() else { return };
    let long_ago = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000);
    for round in 0..40 {
        let name = round.to_string();
        let file = File::create(local.path(&name)).unwrap();
        file.set_modified(long_ago).unwrap();
        let copy = file.try_clone().unwrap();
        std::thread::scope(|scope| {
            scope.spawn(move || drop(copy));
            file.write_all_at(b"new", 0).and_then(|()| file.sync_all()).unwrap();
        });
        assert!(fs::metadata(remote.path(&name)).unwrap().modified().unwrap() > long_ago, "round {round}");
    }
}

#[test]
fn punched_and_zeroed_ranges_read_as_zeros_and_have_no_blocks() {
    let Some((_dev, local, remote)) = mounted_twice() else { return };
    let mut expected = random_bytes(9, 4 * MIB);
    let mib = MIB as u64;
    let file = File::options().read(true).write(true).create_new(true).open(local.path("image")).unwrap();
    file.write_all_at(&expected, 0).unwrap();
    let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    fallocate(&file, punch, mib, mib).unwrap();
    fallocate(&file, punch, 9 * mib, 1 << 60).unwrap();
    fallocate(&file, FallocateFlags::ZERO_RANGE, 3 * mib, 3 * mib).unwrap();
    expected[MIB..2 * MIB].fill(0);
    expected.truncate(3 * MIB);
    expected.resize(6 * MIB, 0);
    for mount in [&local, &remote] {
        assert!(fs::read(mount.path("image")).unwrap() == expected, "the bytes differ");
        assert_eq!(fs::metadata(mount.path("image")).unwrap().blocks() * 512, 2 * mib);
    }
    assert_eq!(seek(&file, SeekFrom::Hole(0)), Ok(mib));

    // `tar --sparse` does not read a file without blocks.
    let sparse = File::create(local.path("sparse")).unwrap();
    sparse.set_len(mib).unwrap();
    assert_eq!(sparse.metadata().unwrap().blocks(), 0);
    sparse.write_all_at(b"unsent", 9).unwrap();
    assert!(sparse.metadata().unwrap().blocks() > 0);
}

#[test]
fn cache_timeouts_decide_when_remote_changes_show() {
    let Some(dev) = dev_if_mountable() else { return };
    dev.put("/file", b"bytes");
    let uncached = Mount::new(&dev, "uncached", &["-o", "attr_timeout=0,entry_timeout=0"]);
    let cached = Mount::new(&dev, "cached", &["-o", "actimeo=3600"]);
    let before = mode(&cached.path("file"));
    for new in [0o604, 0o640, 0o660] {
        dev.cairn(&["chmod", &format!("{new:o}"), "/file"]).ok();
        assert_eq!(mode(&uncached.path("file")), new);
    }
    assert_eq!(mode(&cached.path("file")), before);
    dev.cairn(&["rm", "/file"]).ok();
    assert!(!uncached.path("file").exists());
    assert_eq!(errno_of(File::open(cached.path("file"))), Errno::NOENT);
}
