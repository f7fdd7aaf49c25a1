//! File handles, and the options that give a mount the privileges of a local file system.

use std::ffi::CString;
use std::os::fd::FromRawFd;
use std::os::unix::ffi::OsStrExt;

use nix::libc;
use rustix::fs::{StatVfsMountFlags, statvfs};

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
    let root = File::open(&mount.mount_point)?;
    // SAFETY: the kernel filled in the handle, and the new descriptor has no other owner.
    unsafe {
        match libc::syscall(libc::SYS_open_by_handle_at, root.as_raw_fd(), handle.as_ptr(), libc::O_CLOEXEC) {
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
            return drop(writeln!(io::stderr(), "skipped: this user is not permitted to open file handles"));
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

#[test]
fn set_id_bits_and_devices_take_effect_only_on_request() {
    let Some(dev) = dev_if_mountable() else { return };
    let (no_set_id, no_devices) = (StatVfsMountFlags::NOSUID, StatVfsMountFlags::NODEV);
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
