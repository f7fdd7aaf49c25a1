//! Attaches the file system to a mount point, and detaches it.

use std::ffi::CString;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use fuser::{Config, Filesystem, MountOption, Session, SessionACL, SessionUnmounter};
use rustix::mount::{MountFlags, UnmountFlags};
use tokio::runtime::Handle;

use super::FileSystem;
use super::dispatch::Dispatcher;
use super::flush_interrupts::WithFlushInterrupts;
use crate::{CommitMode, MountNamespace, MountOptions, OnExit, SCHEME, locked, mount_table};

/// The kernel's read-ahead size for sequential reads.
const READ_AHEAD_KIB: &str = "4096";
/// The mount table shows the type `fuse.` plus this.
const SUBTYPE: &str = "cairn";

/// Ends a mount.
#[derive(Clone)]
pub(crate) enum Unmounter {
    Session(Arc<Mutex<SessionUnmounter>>),
    Namespace(MountNamespace, PathBuf),
}

impl std::fmt::Debug for Unmounter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Unmounter")
    }
}

impl Unmounter {
    pub(crate) fn unmount(&self) -> io::Result<()> {
        match self {
            Unmounter::Session(session) => locked(session).unmount(),
            Unmounter::Namespace(namespace, at) => {
                Ok(namespace.enter(|| rustix::mount::unmount(at, UnmountFlags::DETACH))??)
            }
        }
    }
}

/// `fuser` passes a subtype only to `fusermount3`, and a custom option also to the kernel, which accepts this
/// one from Linux 5.4.
fn subtype_option() -> MountOption {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let version: Vec<u32> = release.split('.').take(2).flat_map(str::parse).collect();
    match version[..] {
        [major, minor] if (major, minor) < (5, 4) => MountOption::Subtype(SUBTYPE.to_owned()),
        _ => MountOption::CUSTOM(format!("subtype={SUBTYPE}")),
    }
}

pub(super) fn config(options: &MountOptions) -> Config {
    let mut config = Config::default();
    config.mount_options = vec![
        if options.read_only { MountOption::RO } else { MountOption::RW },
        if options.allows_set_id { MountOption::Suid } else { MountOption::NoSuid },
        if options.allows_devices { MountOption::Dev } else { MountOption::NoDev },
        MountOption::FSName(format!("{SCHEME}{}", options.source)),
        subtype_option(),
    ];
    if options.no_programs {
        config.mount_options.push(MountOption::NoExec);
    }
    if options.mode == CommitMode::Sync {
        // The kernel then follows each write through its page cache with an fsync.
        config.mount_options.push(MountOption::Sync);
    }
    if options.everybody {
        config.acl = SessionACL::All;
        // Have the kernel check permissions, because it may serve one user from entries cached for another.
        config.mount_options.push(MountOption::DefaultPermissions);
    }
    config
}

/// Mounts with the settings of [`config`] in another namespace, which need not have `/dev/fuse`. Returns the
/// connection.
pub(crate) fn mount_in_namespace(at: &Path, options: &MountOptions) -> io::Result<OwnedFd> {
    let device = std::fs::File::options().read(true).write(true).open("/dev/fuse")?;
    let mut flags = MountFlags::empty();
    flags.set(MountFlags::NOSUID, !options.allows_set_id);
    flags.set(MountFlags::NODEV, !options.allows_devices);
    flags.set(MountFlags::RDONLY, options.read_only);
    flags.set(MountFlags::NOEXEC, options.no_programs);
    flags.set(MountFlags::SYNCHRONOUS, options.mode == CommitMode::Sync);
    let data = CString::new(format!(
        "fd={},rootmode=40000,user_id={},group_id={}{}",
        device.as_raw_fd(),
        rustix::process::getuid().as_raw(),
        rustix::process::getgid().as_raw(),
        if options.everybody { ",allow_other,default_permissions" } else { "" },
    ))?;
    let source = format!("{SCHEME}{}", options.source);
    let kind = format!("fuse.{SUBTYPE}");
    options.namespace.enter(|| rustix::mount::mount(&source, at, &kind, flags, data.as_c_str()))??;
    Ok(device.into())
}

/// Mounts a file system, which is not served yet. Also returns the resolved mount point.
pub(super) fn attach<F: Filesystem>(
    served: F,
    at: &Path,
    options: &MountOptions,
) -> io::Result<(Session<F>, Unmounter, PathBuf)> {
    let config = config(options);
    let namespace = &options.namespace;
    // Resolve the path first: between mounting and serving, any access to it blocks.
    let mount_point = namespace.enter(|| at.canonicalize())??;
    let (session, unmounter) = if namespace.is_own() {
        let mut session = Session::new(served, at, &config)?;
        let unmounter = Unmounter::Session(Arc::new(Mutex::new(session.unmount_callable())));
        (session, unmounter)
    } else {
        let device = mount_in_namespace(&mount_point, options)?;
        let unmounter = Unmounter::Namespace(namespace.clone(), mount_point.clone());
        let session = Session::from_fd(served, device, config.acl, config);
        (session.inspect_err(|_| drop(unmounter.unmount()))?, unmounter)
    };
    Ok((session, unmounter, mount_point))
}

/// Serves a session on its own thread, which passes the final result to `on_exit`.
pub(super) fn run(session: Session<impl Filesystem>, on_exit: OnExit) -> io::Result<()> {
    std::thread::Builder::new()
        .name("mount".to_owned())
        .spawn(move || on_exit(session.run().map_err(|error| error.to_string())))?;
    Ok(())
}

/// Raises the read-ahead of a new mount above the default of 128 KiB, if this process is permitted to. Returns
/// the mount's device number.
pub(super) fn raise_read_ahead(table: &[u8], mount_point: &Path) -> Option<String> {
    let escaped = |c: char| if " \t\n\\".contains(c) { format!("\\{:03o}", c as u8) } else { c.to_string() };
    let mount_point: String = mount_point.to_string_lossy().chars().map(escaped).collect();
    let is_this_mount = |line: &&str| line.split(' ').nth(4) == Some(&mount_point) && line.contains(SCHEME);
    let mounts = String::from_utf8_lossy(table);
    let device = mounts.lines().rev().find(is_this_mount)?.split(' ').nth(2)?;
    let _ = std::fs::write(format!("/sys/class/bdi/{device}/read_ahead_kb"), READ_AHEAD_KIB);
    Some(device.to_owned())
}

impl FileSystem {
    /// Mounts the file system and serves it on its own thread, which passes the final result to `on_exit`.
    pub(crate) fn mount(
        self: Arc<Self>,
        at: &Path,
        options: &MountOptions,
        runtime: Handle,
        on_exit: OnExit,
    ) -> io::Result<Unmounter> {
        let dispatcher = Dispatcher::new(self.clone(), runtime);
        let served = WithFlushInterrupts { dispatcher, flushes: self.flushes.clone() };
        let (session, unmounter, mount_point) = attach(served, at, options)?;
        if let Ok(Ok(table)) = options.namespace.enter(mount_table) {
            self.on_mounted(&table, &mount_point);
        }
        self.run_session(session, on_exit)?;
        Ok(unmounter)
    }

    pub(super) fn run_session(
        &self,
        session: Session<WithFlushInterrupts>,
        on_exit: OnExit,
    ) -> io::Result<()> {
        let _ = self.notifier.set(session.notifier());
        run(session, on_exit)
    }

    /// Records the device number of a new mount, and raises its read-ahead.
    pub(super) fn on_mounted(&self, table: &[u8], mount_point: &Path) {
        if let Some(device) = raise_read_ahead(table, mount_point) {
            let _ = self.device.set(device);
        }
    }
}
