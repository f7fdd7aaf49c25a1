//! A second process that lets a killed mount exit.
//!
//! A thread that invalidates cached pages waits in the kernel, uninterruptibly, for pages that are being
//! read. If the mount is killed at that moment, nobody answers those reads. The thread keeps the connection
//! open, so the kernel does not fail them either, and the mount and its programs hang. Only another process
//! can abort the connection.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_mount::MountNamespace;
use rustix::fs::{Mode, OFlags};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, UnmountFlags};

use super::table;

/// The mount's process id, its device number and its mount point.
const PROCESS_VAR: &str = "CAIRN_WATCHDOG_PROCESS";
const DEVICE_VAR: &str = "CAIRN_WATCHDOG_DEVICE";
const MOUNT_POINT_VAR: &str = "CAIRN_WATCHDOG_PLACE";
const POLL_INTERVAL: Duration = Duration::from_millis(400);

/// Whether this executable calls [`serve_if_requested`].
static IS_AVAILABLE: AtomicBool = AtomicBool::new(false);

/// Acts as a watchdog and exits, if this process was started as one. Call it first in `main`.
pub fn serve_if_requested() {
    IS_AVAILABLE.store(true, Ordering::Relaxed);
    let variable = |name| std::env::var(name).ok();
    if let (Some(pid), Some(device), Some(mount_point)) =
        (variable(PROCESS_VAR), variable(DEVICE_VAR), std::env::var_os(MOUNT_POINT_VAR))
    {
        watch(&pid, &device, &PathBuf::from(mount_point));
        std::process::exit(0);
    }
}

/// Starts a watchdog for this process's mount. It ends with this process.
pub(super) fn start(mount_point: &Path, namespace: &MountNamespace) -> io::Result<()> {
    if !IS_AVAILABLE.load(Ordering::Relaxed) {
        return Ok(());
    }
    let Some(entry) = table::in_namespace(namespace, mount_point)? else { return Ok(()) };
    let mut watchdog = Command::new("/proc/self/exe")
        .arg0("cairn-watchdog")
        // The id that this process has in the mounted `/proc`, which may belong to an outer PID namespace.
        .env(PROCESS_VAR, std::fs::read_link("/proc/self")?)
        .env(DEVICE_VAR, entry.device)
        .env(MOUNT_POINT_VAR, mount_point)
        .current_dir("/")
        // A signal for the mount's process group must not reach it.
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    let keepalive_pipe = watchdog.stdin.take();
    std::thread::Builder::new().name("watchdog".to_owned()).spawn(move || {
        let _ = watchdog.wait();
        drop(keepalive_pipe);
    })?;
    Ok(())
}

fn watch(pid: &str, device: &str, mount_point: &Path) {
    // Opened now, because the kernel reuses the numbers of connections.
    let abort = abort_file(device);
    // The pipe closes when the mount's last thread has ended, together with its connection.
    std::thread::spawn(|| {
        let _ = io::stdin().read(&mut [0]);
        std::process::exit(0);
    });
    while !has_main_thread_ended(pid) {
        std::thread::sleep(POLL_INTERVAL);
    }
    std::thread::sleep(POLL_INTERVAL);
    match abort {
        Ok(mut abort) => drop(abort.write_all(b"1")),
        // A forced unmount also aborts the connection, even if it then fails because the mount is in use.
        Err(_)
            if table::at(mount_point)
                .is_ok_and(|entry| entry.is_some_and(|entry| entry.device == device)) =>
        {
            let _ = rustix::mount::unmount(mount_point, UnmountFlags::FORCE);
        }
        Err(_) => {}
    }
}

fn has_main_thread_ended(pid: &str) -> bool {
    // The state follows the program's name, which may contain any character.
    std::fs::read(format!("/proc/{pid}/stat")).is_ok_and(|stat| {
        stat.rsplit(|byte| *byte == b')').next().is_some_and(|rest| rest.starts_with(b" Z"))
    })
}

/// Opens the file that aborts a connection. If `fusectl` is not mounted, root can use a private instance.
fn abort_file(device: &str) -> io::Result<File> {
    let name = format!("{}/abort", device.trim_start_matches("0:"));
    File::options().write(true).open(format!("/sys/fs/fuse/connections/{name}")).or_else(|_| {
        let context = rustix::mount::fsopen("fusectl", FsOpenFlags::FSOPEN_CLOEXEC)?;
        rustix::mount::fsconfig_create(&context)?;
        let root = rustix::mount::fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
        Ok(rustix::fs::openat(root, name, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?.into())
    })
}
