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
pub fn resolve_mount_point(mount_point: &Path) -> Result<PathBuf> {
    table::place(mount_point).map_err(|error| usage(format!("{}: {error}", mount_point.display())))
}

/// Mounts at a path returned by [`resolve_mount_point`].
pub async fn mount_cluster_at(
    cluster: &Cluster,
    mount_point: &Path,
    options: MountOptions,
) -> Result<Mounted> {
    let namespace = options.namespace.clone();
    namespace.enter(|| remove_dead_mount(mount_point))??;
    if !namespace.enter(|| mount_point.is_dir())? {
        return Err(usage(format!("{} is not a directory; create it first", mount_point.display())));
    }
    let mounted = cairn_mount::mount(cluster.clone(), mount_point, options).await.map_err(mount_error)?;
    cairn_node::panics::before_exit(mounted.emergency_save());
    // The mount also works without one.
    let _ = watchdog::start(mount_point, &namespace);
    Ok(mounted)
}

fn mount_error(error: MountError) -> anyhow::Error {
    match error {
        MountError::Cluster(error) => error.into(),
        MountError::NotADirectory(_)
        | MountError::NotInSnapshot(_)
        | MountError::SnapshotList(_)
        | MountError::SharedWithoutRoot(_) => usage(error),
        MountError::Outdated | MountError::ImmutableUnsupported | MountError::Kernel { .. } => {
            Exit::Refused.because(error)
        }
    }
}

/// Removes a dead mount whose process was killed. Fails if a live mount is there, which must not be hidden.
fn remove_dead_mount(mount_point: &Path) -> Result<()> {
    if table::at(mount_point)?.is_none() {
        return Ok(());
    }
    match std::fs::metadata(mount_point) {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::NOTCONN) => {
            unmount_with_fallback(mount_point, true)
        }
        _ => {
            let text = format!(
                "{} has a cluster mounted already; unmount it with `cairn umount`",
                mount_point.display()
            );
            Err(Exit::Refused.because(text))
        }
    }
}

/// Unmounts, through `fusermount` if this user may not do so directly. With `lazy`, it detaches a mount that
/// is in use.
pub fn unmount_with_fallback(mount_point: &Path, lazy: bool) -> Result<()> {
    let flags = if lazy { UnmountFlags::DETACH } else { UnmountFlags::empty() };
    let busy_error = || {
        let text = format!(
            "{} is in use; stop the programs that use it (`fuser -vm {0}`), or use --lazy",
            mount_point.display()
        );
        Exit::Refused.because(text)
    };
    match rustix::mount::unmount(mount_point, flags) {
        Ok(()) => return Ok(()),
        Err(Errno::BUSY) => return Err(busy_error()),
        // Users other than root unmount through a setuid helper.
        Err(Errno::PERM) => {}
        Err(error) => return Err(error).with_context(|| mount_point.display().to_string()),
    }
    let flag = if lazy { "-uz" } else { "-u" };
    for helper in ["fusermount3", "fusermount"] {
        match Command::new(helper).arg(flag).arg("--").arg(mount_point).output() {
            Ok(output) if output.status.success() => return Ok(()),
            Ok(output) => {
                let message = String::from_utf8_lossy(&output.stderr).trim().to_owned();
                return Err(if message.contains("busy") {
                    busy_error()
                } else {
                    Exit::Failed.because(message)
                });
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => return Err(error).context(helper),
        }
    }
    Err(Exit::Refused.because("only root can unmount without `fusermount3`; install the package fuse3"))
}
