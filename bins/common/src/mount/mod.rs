//! Mounting and unmounting, for `cairn mount`, `cairn umount` and `cairn dev --mount`.

pub mod watchdog;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use cairn_client::Cluster;
pub use cairn_mount::table;
use cairn_mount::{MountError, MountOptions, Mounted};
use rustix::io::Errno;
use rustix::mount::UnmountFlags;

use crate::exit::{Exit, usage};

/// Resolves a mount point to the path under which the kernel lists it.
pub fn place(at: &Path) -> Result<PathBuf> {
    table::place(at).map_err(|error| usage(format!("{}: {error}", at.display())))
}

/// Mounts at a path returned by [`place`].
pub async fn mount_at(cluster: &Cluster, at: &Path, options: MountOptions) -> Result<Mounted> {
    let namespace = options.namespace.clone();
    namespace.enter(|| clear(at))??;
    if !namespace.enter(|| at.is_dir())? {
        return Err(usage(format!("{} is not a directory; create it first", at.display())));
    }
    let mounted = cairn_mount::mount(cluster.clone(), at, options).await.map_err(refused)?;
    // The mount also works without one.
    let _ = watchdog::start(at, &namespace);
    Ok(mounted)
}

fn refused(error: MountError) -> anyhow::Error {
    match error {
        MountError::Cluster(error) => error.into(),
        MountError::NotADirectory(_) => usage(error),
        MountError::Outdated | MountError::Kernel { .. } => Exit::Refused.because(error),
    }
}

/// Removes a dead mount whose process was killed. Fails if a live mount is there, which must not be hidden.
fn clear(at: &Path) -> Result<()> {
    if table::at(at)?.is_none() {
        return Ok(());
    }
    match std::fs::metadata(at) {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::NOTCONN) => unmount_with_fallback(at, true),
        _ => {
            let text =
                format!("{} has a cluster mounted already; unmount it with `cairn umount`", at.display());
            Err(Exit::Refused.because(text))
        }
    }
}

/// Unmounts, through `fusermount` if this user may not do so directly. With `lazy`, it detaches a mount that is in use.
pub fn unmount_with_fallback(at: &Path, lazy: bool) -> Result<()> {
    let flags = if lazy { UnmountFlags::DETACH } else { UnmountFlags::empty() };
    let busy = || {
        let text = format!(
            "{} is in use; stop the programs that use it (`fuser -vm {0}`), or use --lazy",
            at.display()
        );
        Exit::Refused.because(text)
    };
    match rustix::mount::unmount(at, flags) {
        Ok(()) => return Ok(()),
        Err(Errno::BUSY) => return Err(busy()),
        // Users other than root unmount through a setuid helper.
        Err(Errno::PERM) => {}
        Err(error) => return Err(error).with_context(|| at.display().to_string()),
    }
    let how = if lazy { "-uz" } else { "-u" };
    for helper in ["fusermount3", "fusermount"] {
        match Command::new(helper).arg(how).arg("--").arg(at).output() {
            Ok(done) if done.status.success() => return Ok(()),
            Ok(done) => {
                let why = String::from_utf8_lossy(&done.stderr).trim().to_owned();
                return Err(if why.contains("busy") { busy() } else { Exit::Failed.because(why) });
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => return Err(error).context(helper),
        }
    }
    Err(Exit::Refused.because("only root can unmount without `fusermount3`; install the package fuse3"))
}
