//! Tests of the FUSE mount. Most are skipped if the user is not permitted to mount.

mod accepted_writes;
mod acls;
mod attributes;
mod call_counts;
mod classes;
mod command;
mod containers;
mod contents;
mod data_sets;
mod directories;
mod durability;
mod exports;
mod fstab;
mod immutable;
mod locks;
mod log;
mod open_files;
mod outages;
mod overlays;
mod processes;
mod reads;
mod revocation;
mod security_xattrs;
mod stalls;
mod versioned_buckets;
mod write_back;
mod writes;

use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};

use rustix::fs::{FlockOperation, OFlags, flock};
use rustix::io::Errno;
use rustix::thread::CapabilitySet;

use super::*;

/// The bit of CAP_SYS_ADMIN, which mounting requires.
const CAP_SYS_ADMIN: u64 = 1 << 21;

/// The first command in a new mount namespace, whose copies of other tests' mounts would keep those in use.
const DETACH_COPIED_MOUNTS: &str = "umount --all --lazy --no-canonicalize --types fuse.cairn || true";

pub(crate) fn may_mount() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let effective = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let is_admin = effective
        .and_then(|bits| u64::from_str_radix(bits.trim(), 16).ok())
        .is_some_and(|bits| bits & CAP_SYS_ADMIN != 0);
    let is_permitted = is_admin && File::options().read(true).write(true).open("/dev/fuse").is_ok();
    if !is_permitted {
        skip_test("this user is not permitted to mount on this machine");
    }
    is_permitted
}

/// Starts a cluster, or returns `None` if mounting is not permitted.
fn dev_if_mountable() -> Option<Dev> {
    may_mount().then(Dev::start)
}

/// Starts a cluster and mounts it, if mounting is permitted.
fn mounted() -> Option<(Dev, Mount)> {
    let dev = dev_if_mountable()?;
    let mount = Mount::new(&dev, "here", &[]);
    Some((dev, mount))
}

/// Starts a cluster and mounts it twice, to simulate two machines.
fn mounted_twice() -> Option<(Dev, Mount, Mount)> {
    let (dev, local) = mounted()?;
    let remote = Mount::new(&dev, "there", &[]);
    Some((dev, local, remote))
}

/// Starts a cluster of separate processes, if mounting is permitted.
fn mountable_daemons() -> Option<Daemons> {
    may_mount().then(|| Daemons::start_with(3, DEAD_SOON))
}

/// A mount that is unmounted on drop.
pub(crate) struct Mount {
    unmount: Command,
    mount_point: PathBuf,
}

impl Mount {
    pub(crate) fn new(cluster: &impl Target, name: &str, arguments: &[&str]) -> Mount {
        let mount_point = cluster.create_local_dir(name);
        cluster.cairn(&[&["mount", mount_point.to_str().unwrap()], arguments].concat()).ok();
        Mount::unmounted_on_drop(cluster, mount_point)
    }

    fn unmounted_on_drop(cluster: &impl Target, mount_point: PathBuf) -> Mount {
        watchdog::register_mount_point(&mount_point);
        Mount {
            unmount: cluster.cairn_command(&["umount", "--lazy", mount_point.to_str().unwrap()]),
            mount_point,
        }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.mount_point.join(name)
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        // The test may have unmounted it already.
        let _ = self.unmount.output();
    }
}

/// Returns the errno of a call that must have failed.
#[track_caller]
fn errno_of<T: std::fmt::Debug>(result: io::Result<T>) -> Errno {
    Errno::from_io_error(&result.unwrap_err()).unwrap()
}

/// Runs `work` on a thread that has `id` as its uid and its only group, and no other capabilities than these.
fn as_user<T: Send>(id: u32, capabilities: CapabilitySet, work: impl FnOnce() -> T + Send) -> T {
    use rustix::thread::{self, CapabilitySets, Gid, Uid};
    let switch_and_work = || {
        thread::set_keep_capabilities(true).unwrap();
        thread::set_thread_groups(&[]).unwrap();
        thread::set_thread_gid(Gid::from_raw(id)).unwrap();
        thread::set_thread_uid(Uid::from_raw(id)).unwrap();
        let inheritable = CapabilitySet::empty();
        let sets = CapabilitySets { effective: capabilities, permitted: capabilities, inheritable };
        thread::set_capabilities(None, sets).unwrap();
        work()
    };
    std::thread::scope(|scope| scope.spawn(switch_and_work).join().unwrap())
}

/// Opens a file for appending, creating it if necessary.
fn appending(mount: &Mount, name: &str, flags: OFlags) -> File {
    let mut options = File::options();
    options.append(true).create(true).custom_flags(flags.bits() as i32).open(mount.path(name)).unwrap()
}

/// Returns the number of records in the master's operation log.
fn records(dev: &Dev) -> u64 {
    dev.json(&["status"])["log_index"].as_u64().unwrap()
}

/// Returns the number of requests that the master has received.
fn requests(dev: &Dev) -> u64 {
    let metrics = http_get(dev.banner["master_http"].as_str().unwrap(), "/metrics");
    let line = metrics.lines().find(|line| line.starts_with("cairn_master_requests_total")).unwrap();
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

/// Starts a mount in the foreground and waits until it is ready.
fn in_foreground(dev: &Dev, mount_point: &Path, timeout: &str) -> KillOnDrop {
    spawn_mount(dev.cairn_command(&["--timeout", timeout, "mount", "-f", mount_point.to_str().unwrap()]))
}

fn spawn_mount(mut command: Command) -> KillOnDrop {
    let mut process = KillOnDrop(command.stdout(Stdio::piped()).spawn().unwrap());
    assert_contains(&lines(process.0.stdout.take()).next().unwrap_or_default(), "Ctrl-C unmounts it");
    process
}
