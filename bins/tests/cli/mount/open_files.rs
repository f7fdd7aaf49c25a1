//! Open files keep their access and their contents, and give up their locks when they are closed.

use nix::libc;
use rustix::fs::{AtFlags, CWD, Mode, linkat};

use super::*;

#[test]
fn open_file_stays_usable_when_its_own_mount_takes_permissions_away() {
    let Some(dev) = dev_if_mountable() else { return };
    let mount = Mount::new(&dev, "here", &["--user", "ann"]);
    for (name, change) in [("file", "file/f"), ("directory", "directory"), ("created", "")] {
        fs::create_dir(mount.path(name)).unwrap();
        let mut options = File::options();
        options.read(true).write(true).create(true).mode(if change.is_empty() { 0 } else { 0o644 });
        let file = options.custom_flags(libc::O_DIRECT).open(mount.path(name).join("f")).unwrap();
        if !change.is_empty() {
            chmod(&mount.path(change), 0);
        }
        // Too much for the mount to answer the read from its recent writes.
        let bytes = random_bytes(3, 9 * MIB);
        file.write_all_at(&bytes, 0).and_then(|()| file.sync_all()).unwrap();
        let mut read = vec![0; bytes.len()];
        file.read_exact_at(&mut read, 0).unwrap();
        assert!(read == bytes, "{name}");
        assert_eq!(errno_of(File::open(mount.path(name).join("f"))), Errno::ACCESS);
    }
}

#[test]
fn held_file_survives_a_change_of_mode_and_the_trash() {
    let Some(dev) = dev_if_mountable() else { return };
    let bytes = random_bytes(4, 2 * MIB);
    dev.put("/data", &bytes);
    dev.cairn(&["chmod", "644", "/data"]).ok();
    let mount = Mount::new(&dev, "here", &["--user", "ann"]);
    let mut file = File::open(mount.path("data")).unwrap();
    // Creating an unreadable file makes the mount hold all its open files at once.
    let _other = File::options().write(true).create_new(true).mode(0o0).open(mount.path("other")).unwrap();
    dev.cairn(&["chmod", "600", "/data"]).ok();
    dev.cairn(&["rm", "/data"]).ok();
    dev.cairn(&["trash", "empty"]).ok();
    until("the link count is 0", || file.metadata().unwrap().nlink() == 0);
    let mut read = Vec::new();
    file.read_to_end(&mut read).unwrap();
    assert!(read == bytes, "the bytes read differ from those stored");
}

#[test]
fn unnamed_file_appears_only_when_it_is_linked() {
    let Some(dev) = dev_if_mountable() else { return };
    for (name, options) in [("direct", "rw"), ("queued", "writeback")] {
        let mount = Mount::new(&dev, name, &["-o", options]);
        let directory = mount.path(name);
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        fs::create_dir(&directory).unwrap();
        let mut file = File::from(rustix::fs::open(&directory, flags, Mode::RUSR | Mode::WUSR).unwrap());
        file.write_all(b"complete").unwrap();
        assert_eq!((file.metadata().unwrap().nlink(), names(&directory).len()), (0, 0));
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        linkat(CWD, path, CWD, directory.join("f"), AtFlags::SYMLINK_FOLLOW).unwrap();
        assert_eq!((file.metadata().unwrap().nlink(), mode(&directory.join("f"))), (1, 0o600));
        assert_eq!(dev.cairn(&["cat", &format!("/{name}/f")]).ok(), "complete");
    }
}

#[test]
fn lock_is_free_on_another_host_when_close_returns() {
    let Some((dev, local, remote)) = mounted_twice() else { return };
    dev.put("/results", b"");
    let take_turns = || {
        // A process that another test is spawning would keep a copy of the descriptor, and so the lock.
        // SAFETY: this thread gets its own table, and uses no descriptor from the old one.
        let closed = unsafe { libc::syscall(libc::SYS_close_range, 3, u32::MAX, libc::CLOSE_RANGE_UNSHARE) };
        assert_eq!(closed, 0);
        for (turn, mount) in [&local, &remote].into_iter().cycle().take(200).enumerate() {
            let file = File::open(mount.path("results")).unwrap();
            assert_eq!(flock(&file, FlockOperation::NonBlockingLockExclusive), Ok(()), "turn {turn}");
        }
    };
    std::thread::scope(|scope| scope.spawn(take_turns).join().unwrap());
}
