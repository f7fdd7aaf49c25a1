//! Tests of the FUSE mount. Most are skipped if the user is not permitted to mount.

mod accepted_writes;
mod acls;
mod attributes;
mod bytes;
mod classes;
mod data_sets;
mod directories;
mod durability;
mod exports;
mod open_files;
mod outages;
mod processes;
mod timeouts;
mod write_back;
mod writes;

use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};

use rustix::fs::{FlockOperation, OFlags, flock};
use rustix::io::Errno;

use super::*;

/// The bit of CAP_SYS_ADMIN, which mounting requires.
const ADMIN: u64 = 1 << 21;

pub(crate) fn may_mount() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let effective = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let is_admin = effective
        .and_then(|bits| u64::from_str_radix(bits.trim(), 16).ok())
        .is_some_and(|bits| bits & ADMIN != 0);
    let may = is_admin && File::options().read(true).write(true).open("/dev/fuse").is_ok();
    if !may {
        let _ = writeln!(io::stderr(), "skipped: this user is not permitted to mount on this machine");
    }
    may
}

/// Starts a cluster, or returns `None` if mounting is not permitted.
fn mountable() -> Option<Dev> {
    may_mount().then(Dev::start)
}

/// Starts a cluster and mounts it, if mounting is permitted.
fn mounted() -> Option<(Dev, Mount)> {
    let dev = mountable()?;
    let mount = Mount::at(&dev, "here", &[]);
    Some((dev, mount))
}

/// Starts a cluster and mounts it twice, to simulate two machines.
fn mounted_twice() -> Option<(Dev, Mount, Mount)> {
    let (dev, here) = mounted()?;
    let there = Mount::at(&dev, "there", &[]);
    Some((dev, here, there))
}

/// Starts a cluster of separate processes, if mounting is permitted.
fn mountable_daemons() -> Option<Daemons> {
    may_mount().then(|| Daemons::start_with(3, DEAD_SOON))
}

/// A mount that is unmounted on drop.
struct Mount {
    unmount: Command,
    at: PathBuf,
}

impl Mount {
    fn at(cluster: &impl Target, name: &str, arguments: &[&str]) -> Mount {
        let at = cluster.directory(name);
        cluster.cairn(&[&["mount", at.to_str().unwrap()], arguments].concat()).ok();
        Mount::to_be(cluster, at)
    }

    fn to_be(cluster: &impl Target, at: PathBuf) -> Mount {
        watchdog::register_mount_point(&at);
        Mount { unmount: cluster.cairn_command(&["umount", "--lazy", at.to_str().unwrap()]), at }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.at.join(name)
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
fn errno_of<T: std::fmt::Debug>(done: io::Result<T>) -> Errno {
    Errno::from_io_error(&done.unwrap_err()).unwrap()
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

#[test]
fn read_only_mount_serves_stored_files_and_rejects_writes() {
    let Some(dev) = mountable() else { return };
    let large = noise(1, 3 * 1024 * 1024 + 17);
    let source = dev.local("large", &large);
    chmod(Path::new(&source), 0o640);
    dev.cairn(&["mkdir", "/dir", "/many"]).ok();
    dev.cairn(&["put", &source, "/dir/größer als ein Paket"]).ok();
    dev.cairn(&["put", &dev.local("empty", b""), "/dir/empty"]).ok();
    // More than one page of a listing.
    let many: Vec<String> = (0..1_234).map(|n| format!("/many/{n:04}")).collect();
    dev.cairn(&[vec!["mkdir"], many.iter().map(String::as_str).collect()].concat()).ok();

    let mount = Mount::at(&dev, "my mount", &["--read-only"]);
    assert_eq!(names(&mount.at), ["dir", "many"]);
    assert_eq!(names(&mount.path("dir")), ["empty", "größer als ein Paket"]);
    let listed: Vec<String> = names(&mount.path("many")).iter().map(|name| format!("/many/{name}")).collect();
    assert_eq!(listed, many);

    let path = mount.path("dir/größer als ein Paket");
    assert!(fs::read(&path).unwrap() == large, "the bytes read differ from those stored");
    assert_eq!(fs::read(mount.path("dir/empty")).unwrap(), b"");
    let file = File::open(&path).unwrap();
    for offset in [2_000_000_u64, 3, 1_048_570, large.len() as u64 - 5, large.len() as u64 + 9] {
        let mut piece = [0; 20];
        let read = file.read_at(&mut piece, offset).unwrap();
        let expected = &large[large.len().min(offset as usize)..large.len().min(offset as usize + 20)];
        assert_eq!(&piece[..read], expected, "at {offset}");
    }
    let metadata = fs::metadata(&path).unwrap();
    assert_eq!((metadata.len(), metadata.mode()), (large.len() as u64, 0o100_640));
    let stored = dev.json(&["stat", "/dir/größer als ein Paket"]);
    let modified_ms = metadata.mtime() * 1_000 + metadata.mtime_nsec() / 1_000_000;
    assert_eq!(modified_ms, stored["modified_ms"].as_i64().unwrap());
    assert_eq!(fs::metadata(mount.path("gone")).unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(fs::write(mount.path("new"), b"x").unwrap_err().kind(), ErrorKind::ReadOnlyFilesystem);
    assert_eq!(fs::remove_file(&path).unwrap_err().kind(), ErrorKind::ReadOnlyFilesystem);
}

#[test]
fn remote_changes_become_visible_and_open_files_keep_their_contents() {
    let Some(dev) = mountable() else { return };
    dev.put("/file", b"first");
    dev.cairn_with(&["append", "/log"], b"one\n").ok();
    let mount = Mount::at(&dev, "my mount", &[]);
    let old = File::open(mount.path("file")).unwrap();
    let mut log = BufReader::new(File::open(mount.path("log")).unwrap());
    let mut line = String::new();
    log.read_line(&mut line).unwrap();

    dev.cairn_with(&["put", "-f", "-", "/file"], b"second, and longer").ok();
    dev.cairn_with(&["append", "/log"], b"two\n").ok();
    // A new open sees the replacement. A file that is already open keeps its old contents.
    until("the new file", || fs::read(mount.path("file")).is_ok_and(|read| read == b"second, and longer"));
    assert_eq!(io::read_to_string(&old).unwrap(), "first");
    until("the old file's link count is 0", || old.metadata().unwrap().nlink() == 0);
    assert_eq!(fs::read_to_string(mount.path("log")).unwrap(), "one\ntwo\n");
    until("the next line", || log.read_line(&mut line).unwrap() > 0);
    assert_eq!(line, "one\ntwo\n");
}

/// Starts a mount in the foreground and waits until it is ready.
fn in_foreground(dev: &Dev, at: &Path, timeout: &str) -> KillOnDrop {
    served(dev.cairn_command(&["--timeout", timeout, "mount", "-f", at.to_str().unwrap()]))
}

fn served(mut command: Command) -> KillOnDrop {
    let mut process = KillOnDrop(command.stdout(Stdio::piped()).spawn().unwrap());
    assert_contains(&lines(process.0.stdout.take()).next().unwrap_or_default(), "Ctrl-C unmounts it");
    process
}

#[test]
fn mount_exits_cleanly_and_a_stale_mount_point_is_recovered() {
    let Some(dev) = mountable() else { return };
    dev.put("/file", b"here");
    let at = dev.directory("mnt");
    let place = at.to_str().unwrap();
    let message = dev.cairn(&["umount", place]).failed(2);
    assert!(message.ends_with("has no cluster mounted"), "{message}");

    let mut process = in_foreground(&dev, &at, "60");
    dev.cairn(&["mount", place]).refused(3, "mounted already");
    // Not a descriptor of this process, which the children of other tests would copy while they start.
    let used = KillOnDrop(command("sleep", dev.home()).arg("600").current_dir(&at).spawn().unwrap());
    dev.cairn(&["umount", place]).refused(3, "in use");
    drop(used);
    assert_eq!(process.end(Signal::TERM), 0);
    assert_eq!(names(&at), [""; 0]);

    drop(in_foreground(&dev, &at, "60"));
    assert!(fs::metadata(&at).is_err());
    let mount = Mount::to_be(&dev, at.clone());
    dev.cairn(&["mount", place]).ok();
    assert_eq!(fs::read(mount.path("file")).unwrap(), b"here");
    // A process that another test is spawning may still have a copy of the file's descriptor.
    eventually("the mount is not in use", || {
        Some(dev.cairn(&["umount", place])).filter(|done| done.code != 3)
    })
    .ok();
    assert_eq!(names(&at), [""; 0]);

    // Invoke the helper as mount(8) does, which may request a mount that already exists.
    let helper = dev.home().join("mount.cairn");
    symlink(CAIRN, &helper).unwrap();
    let call = |path: &str, rest: &[&str]| {
        let source = format!("{}:{path}", dev.master());
        dev.run(helper.to_str().unwrap(), &[&[&*source][..], rest].concat())
    };
    for _ in 0..2 {
        call("/", &[place, "-o", "rw,_netdev,user=root"]).ok();
        assert_eq!(fs::read(mount.path("file")).unwrap(), b"here");
    }
    call("/gone", &["/nowhere"]).failed(1);
}

#[test]
fn mount_in_another_namespace_appears_only_there() {
    let Some(dev) = mountable() else { return };
    dev.put("/file", b"here");
    let at = dev.directory("mnt");
    // Like a container's, this namespace has neither the device nor this process in its `/proc`.
    let mut container = command("unshare", dev.home());
    let script = "mount -t tmpfs none /dev && mount -t tmpfs none /proc && echo ready && exec cat";
    container.args(["--mount", "sh", "-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut container = KillOnDrop(container.spawn().unwrap());
    assert_eq!(lines(container.0.stdout.take()).next().unwrap(), "ready");
    let (id, place) = (container.0.id().to_string(), at.to_str().unwrap());
    let inside = PathBuf::from(format!("/proc/{id}/root{place}"));
    let mount = || served(dev.cairn_command(&["mount", "-f", "-N", &id, place]));

    let mut process = mount();
    assert_eq!((fs::read(inside.join("file")).unwrap(), names(&at).len()), (b"here".to_vec(), 0));
    assert_eq!(process.end(Signal::TERM), 0);
    assert_eq!(names(&inside), [""; 0]);
    dev.cairn(&["mount", "-N", "/dev/null", place]).refused(2, "cannot enter the mount namespace");

    let mut process = mount();
    drop(container);
    assert!(eventually("the mount has ended with its namespace", || process.0.try_wait().unwrap()).success());
}

#[test]
fn nothing_hangs_on_a_dead_cluster() {
    let Some(dev) = mountable() else { return };
    let at = dev.directory("mnt");
    dev.put("/file", b"here");
    let process = in_foreground(&dev, &at, "6");
    let (_, _home) = dev.end(Signal::KILL);
    let started = Instant::now();
    // The call that `df` makes.
    assert!(rustix::fs::statvfs(&at).is_err());
    let error = fs::read(at.join("file")).unwrap_err();
    assert_eq!(error.raw_os_error(), Some(Errno::IO.raw_os_error()), "{error}");
    assert!(started.elapsed() < Duration::from_secs(60), "{:?}", started.elapsed());
    send_signal(&process.0, Signal::TERM);
    until("the mount is gone", || {
        fs::metadata(at.join("file")).is_err_and(|error| error.kind() == ErrorKind::NotFound)
    });
}

#[test]
fn invalid_mount_arguments_are_rejected() {
    let dev = Dev::start();
    let at = dev.local("file", b"x");
    let directory = dev.home().to_str().unwrap();
    dev.cairn(&["mount", directory, "-o", "big"]).refused(2, "unknown mount option");
    dev.cairn(&["mount", &at]).refused(2, "is not a directory");
    dev.cairn(&["mount", directory, "--path", "/nowhere"]).refused(2, "/nowhere");
    dev.cairn(&["mount", directory, "--log", "no/such/log"]).refused(2, "no/such/log");
    assert!(fs::metadata(directory).is_ok());
}

#[test]
#[ignore = "slow"]
fn chaos_run_with_mounts_finds_no_violation() {
    if !may_mount() {
        return;
    }
    let home = tempdir().unwrap();
    let mut chaos = command(CAIRN, home.path());
    chaos.args(["chaos", "--mount", "--minutes", "0.1", "--chunkservers", "3", "--faults", "kill,reset"]);
    let said = chaos.args(["--network", "proxies", "--dir", "storm"]).done().ok();
    assert!(said.contains("in mounts: ") && said.ends_with("clean\n"), "{said}");
    assert_eq!(names(&home.path().join("storm")), [""; 0]);
}
