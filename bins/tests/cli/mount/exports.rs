//! File handles, and the options that give a mount the privileges of a local file system.

use std::ffi::CString;
use std::os::fd::FromRawFd;
use std::os::unix::ffi::OsStrExt;

use nix::libc;
use rustix::fs::{
    AtFlags, CWD, Mode, StatVfsMountFlags, mkdirat, readlinkat, renameat, statat, statvfs, unlinkat,
};
use rustix::mount::{FsPickFlags, fsconfig_reconfigure, fspick};

use super::*;

/// A `struct file_handle`. Its first word is the size of what follows the second.
type Handle = [u32; 34];

fn handle_of(path: &Path) -> Handle {
    let path = CString::new(path.as_os_str().as_bytes()).unwrap();
    let mut handle = [128; 34];
    let mut mount_id = 0;
    // SAFETY: the buffer has the size that it states.
    let result = unsafe {
        libc::syscall(
            libc::SYS_name_to_handle_at,
            libc::AT_FDCWD,
            path.as_ptr(),
            &raw mut handle,
            &raw mut mount_id,
            0,
        )
    };
    assert_eq!(result, 0, "{}", io::Error::last_os_error());
    handle
}

fn open(mount: &Mount, handle: &Handle) -> io::Result<File> {
    open_with(mount, handle, 0)
}

fn open_with(mount: &Mount, handle: &Handle, flags: i32) -> io::Result<File> {
    let flags = flags | libc::O_CLOEXEC;
    let root = File::open(&mount.mount_point)?;
    // SAFETY: the kernel filled in the handle, and the new descriptor has no other owner.
    unsafe {
        match libc::syscall(libc::SYS_open_by_handle_at, root.as_raw_fd(), handle.as_ptr(), flags) {
            -1 => Err(io::Error::last_os_error()),
            descriptor => Ok(File::from_raw_fd(descriptor as i32)),
        }
    }
}

#[test]
fn handles_open_uncached_files_unless_they_are_deleted_or_outside_the_mount() {
    let Some((dev, local)) = mounted() else { return };
    dev.cairn(&["mkdir", "-p", "/top/a/b", "/topic"]).ok();
    for path in ["/top/a/file", "/top/gone", "/topic/outside"] {
        dev.put(path, b"bytes");
    }
    let [file, directory, gone, outside] =
        ["top/a/file", "top/a/b", "top/gone", "topic/outside"].map(|name| handle_of(&local.path(name)));
    fs::rename(local.path("top/a"), local.path("top/moved")).unwrap();
    fs::remove_file(local.path("top/gone")).unwrap();

    let remote = Mount::new(&dev, "there", &["--path", "/top"]);
    let file = match open(&remote, &file) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            return skip_test("this user is not permitted to open file handles");
        }
        opened => opened.unwrap(),
    };
    assert_eq!(io::read_to_string(file).unwrap(), "bytes");
    let directory = open(&remote, &directory).unwrap();
    assert_eq!(
        fs::read_link(format!("/proc/self/fd/{}", directory.as_raw_fd())).unwrap(),
        remote.path("moved/b")
    );
    assert_eq!([gone, outside].map(|handle| errno_of(open(&remote, &handle))), [Errno::STALE; 2]);
}

fn is_stale(mount: &Mount, handle: &Handle) -> bool {
    open(mount, handle).is_err_and(|error| Errno::from_io_error(&error) == Some(Errno::STALE))
}

fn may_open_handles(mount: &Mount) -> bool {
    let is_permitted = open(mount, &handle_of(&mount.mount_point)).is_ok();
    if !is_permitted {
        skip_test("this user is not permitted to open file handles");
    }
    is_permitted
}

#[test]
fn handles_are_stale_on_another_cluster_with_the_same_history() {
    let Some(((_east, here), (_west, there))) = mounted().zip(mounted()) else { return };
    if !may_open_handles(&here) {
        return;
    }
    for mount in [&here, &there] {
        (0..10).for_each(|number| fs::write(mount.path(&number.to_string()), b"bytes").unwrap());
    }
    for handle in (0..10).map(|number| handle_of(&here.path(&number.to_string()))) {
        assert!(open(&here, &handle).is_ok() && is_stale(&there, &handle));
    }
}

#[test]
fn no_handle_opens_a_file_outside_the_mounted_directory() {
    let Some((dev, whole)) = mounted() else { return };
    if !may_open_handles(&whole) {
        return;
    }
    for options in ["allow_other", "writeback"] {
        let [top, outside] = ["", "-outside"].map(|suffix| format!("{options}{suffix}"));
        dev.cairn(&["mkdir", "-p", &format!("/{top}/directory"), &format!("/{outside}")]).ok();
        for name in ["directory/below", "file", "stays"] {
            dev.put(&format!("/{top}/{name}"), b"inside");
        }
        let [secret, trashed] = ["secret", "trashed"].map(|name| format!("{outside}/{name}"));
        [&secret, &trashed].iter().for_each(|path| fs::write(whole.path(path), b"outside").unwrap());
        let never_inside = [&outside, &secret, &trashed].map(|path| handle_of(&whole.path(path)));
        dev.cairn(&["rm", &format!("/{trashed}")]).ok();
        dev.cairn(&["snapshot", "create", &format!("/{top}"), "now"]).ok();
        let mount = Mount::new(&dev, options, &["--path", &format!("/{top}"), "-o", options]);
        // The upper bits of the inode number select the snapshot, which shares the tables of the whole
        // cluster.
        let mut in_snapshot = never_inside[1];
        in_snapshot[2] |= handle_of(&mount.path(".snapshot/now/stays"))[2] & 0xfff0_0000;
        assert!(
            never_inside.iter().chain([&in_snapshot]).all(|handle| is_stale(&mount, handle)),
            "{options}"
        );

        let [stays, moved @ ..] =
            ["stays", "file", "directory", "directory/below"].map(|name| handle_of(&mount.path(name)));
        let directory = File::open(mount.path("directory")).unwrap();
        for (from, to) in [("stays", &top), ("file", &outside), ("directory", &outside)] {
            fs::rename(whole.path(&top).join(from), whole.path(to).join(format!("new-{from}"))).unwrap();
        }
        for _ in 0..2 {
            assert_eq!(moved.map(|handle| is_stale(&mount, &handle)), [true; 3], "{options}");
            open(&mount, &stays).unwrap();
        }
        rustix::fs::openat(&directory, "below", OFlags::CLOEXEC, Mode::empty()).unwrap();
    }
}

/// Makes the kernel forget the unused inodes of one mount, which it does on a remount.
fn evict(mount: &Mount) {
    let context = fspick(CWD, &mount.mount_point, FsPickFlags::FSPICK_CLOEXEC).unwrap();
    fsconfig_reconfigure(context).unwrap();
}

#[test]
fn handle_opens_an_evicted_directory_whose_cached_parent_another_host_has_renamed() {
    let Some(dev) = dev_if_mountable() else { return };
    let mount = Mount::new(&dev, "here", &["-o", "actimeo=3600"]);
    if !may_open_handles(&mount) {
        return;
    }
    fs::create_dir_all(mount.path("old/directory")).unwrap();
    let directory = handle_of(&mount.path("old/directory"));
    let _cached_parent = File::open(mount.path("old")).unwrap();
    evict(&mount);
    dev.cairn(&["mv", "/old", "/new"]).ok();
    mkdirat(open_with(&mount, &directory, libc::O_DIRECTORY).unwrap(), "made", Mode::RWXU).unwrap();
    dev.cairn(&["stat", "/new/directory/made"]).ok();
}

#[test]
fn handles_survive_eviction_a_remote_rename_and_a_restart_until_the_deletion() {
    let Some((dev, remote)) = mounted() else { return };
    for options in ["allow_other", "writeback"] {
        dev.cairn(&["mkdir", &format!("/{options}")]).ok();
        let start = || Mount::new(&dev, options, &["--path", &format!("/{options}"), "-o", options]);
        let mut mount = start();
        fs::create_dir_all(mount.path("old/directory")).unwrap();
        fs::write(mount.path("old/file"), b"bytes").unwrap();
        std::os::unix::fs::symlink("target", mount.path("old/link")).unwrap();
        let [file, directory, link] =
            ["file", "directory", "link"].map(|name| handle_of(&mount.path("old").join(name)));
        if open(&mount, &file).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied) {
            return skip_test("this user is not permitted to open file handles");
        }
        // The calls of an NFS server.
        let use_handles = |mount: &Mount| {
            let opened = open_with(mount, &file, libc::O_RDWR).unwrap();
            opened.write_all_at(b"B", 0).unwrap();
            rustix::fs::fchmod(&opened, Mode::from_raw_mode(0o640)).unwrap();
            assert_eq!(io::read_to_string(opened).unwrap(), "Bytes");
            let link = open_with(mount, &link, libc::O_PATH).unwrap();
            assert_eq!(readlinkat(link, "", []).unwrap().to_bytes(), b"target");
            let directory = open_with(mount, &directory, libc::O_DIRECTORY).unwrap();
            mkdirat(&directory, "first", Mode::RWXU).unwrap();
            renameat(&directory, "first", &directory, "second").unwrap();
            unlinkat(&directory, "second", AtFlags::REMOVEDIR).unwrap();
            assert_eq!(statat(&directory, "../file", AtFlags::empty()).unwrap().st_size, 5);
        };
        evict(&mount);
        use_handles(&mount);

        let top = remote.path(options);
        assert!(mount.path("old/file").exists());
        fs::rename(top.join("old"), top.join("new")).unwrap();
        use_handles(&mount);
        evict(&mount);
        use_handles(&mount);

        drop(mount);
        mount = start();
        use_handles(&mount);

        assert!(mount.path("new/file").exists() && mount.path("new/directory").exists());
        fs::remove_dir_all(top.join("new")).unwrap();
        let is_stale = |handle| is_stale(&mount, handle);
        // The kernel reports a `close` asynchronously, and a handle works for as long as its file is open.
        eventually("the cached handles are stale", || {
            (is_stale(&file) && is_stale(&directory)).then_some(())
        });
        // Another test's child process holds copies of earlier descriptors until its `exec`, which keeps
        // their inodes cached.
        eventually("the evicted handles are stale", || {
            evict(&mount);
            (is_stale(&file) && is_stale(&directory) && is_stale(&link)).then_some(())
        });
    }
}

#[test]
fn set_id_bits_and_devices_take_effect_only_on_request() {
    let Some(dev) = dev_if_mountable() else { return };
    let no_set_id = StatVfsMountFlags::NOSUID;
    let no_devices = StatVfsMountFlags::NODEV;
    for (options, expected) in
        [("rw", no_set_id | no_devices), ("suid,dev,nodev", no_devices), ("dev", no_set_id)]
    {
        let mount = Mount::new(&dev, options, &["-o", options]);
        assert_eq!(
            statvfs(&mount.mount_point).unwrap().f_flag & (no_set_id | no_devices),
            expected,
            "-o {options}"
        );
    }
}
