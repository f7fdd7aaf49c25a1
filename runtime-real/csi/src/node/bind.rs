//! Binds staged volumes into pods. The mount table is the only state.
//!
//! Nothing here examines a mount point or deletes a file. A call on a hung mount would never return, and a
//! deletion through a live one would destroy a user's data.

use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use anyhow::Context;
use cairn_mount::table::{self, Entry};
use rustix::mount::{MountFlags, UnmountFlags, mount_bind, mount_remount, unmount};
use tonic::Status;

use crate::grpc::RpcResult;
use crate::mounts::Staged;
use crate::parameters::Access;

/// Resolves the links in a path, without touching its last component.
pub(super) fn resolved(path: &Path) -> PathBuf {
    // If the parent is gone, nothing is mounted there under any name.
    table::place(path).unwrap_or_else(|_| path.to_owned())
}

fn failed(action: &str, path: &Path, error: impl Into<io::Error>) -> Status {
    Status::internal(format!("cannot {action} {path:?}: {}", error.into()))
}

fn unreadable_table(error: io::Error) -> Status {
    Status::internal(format!("cannot read the mount table: {error}"))
}

/// Returns the topmost Cairn mount at `path`.
pub(super) fn mount_at(path: &Path) -> RpcResult<Option<Entry>> {
    table::at(path).map_err(unreadable_table)
}

/// Detaches all Cairn mounts at `path`. A staged mount keeps the volume's buffers, so nothing is lost.
fn detach(path: &Path) -> RpcResult<()> {
    while mount_at(path)?.is_some() {
        unmount(path, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)
            .map_err(|error| failed("unmount", path, error))?;
    }
    Ok(())
}

pub(super) fn unpublish(target: &Path) -> RpcResult<()> {
    detach(target)?;
    match std::fs::remove_dir(target) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(failed("remove", target, error)),
        _ => Ok(()),
    }
}

/// Makes one bind mount at a time.
#[derive(Debug)]
pub(super) struct Binder {
    /// The mount point at which a mount is made read-only.
    scratch: Mutex<PathBuf>,
}

impl Binder {
    pub(super) fn new(scratch: PathBuf) -> anyhow::Result<Binder> {
        let scratch = resolved(&scratch);
        // A plugin that was killed may have left a mount here, which would keep its volume from being
        // unstaged.
        detach(&scratch)?;
        std::fs::create_dir_all(&scratch).with_context(|| format!("cannot create {}", scratch.display()))?;
        Ok(Binder { scratch: Mutex::new(scratch) })
    }

    pub(super) fn publish(&self, staged: &Staged, target: &Path, access: &Access) -> RpcResult<()> {
        let scratch = self.scratch.lock().unwrap_or_else(PoisonError::into_inner);
        let all = table::all().map_err(unreadable_table)?;
        let top = |path: &Path| all.iter().rfind(|entry| entry.at == path);
        let unmounted =
            || Status::failed_precondition(format!("the volume is not mounted at {:?}", staged.path));
        let source = top(&staged.path).filter(|entry| entry.device == staged.device).ok_or_else(unmounted)?;
        let conflict =
            |difference| Err(Status::already_exists(format!("{target:?} is already published {difference}")));
        match top(target) {
            Some(old) if old.device == source.device && old.read_only == access.read_only => return Ok(()),
            Some(old) if old.device == source.device => return conflict("with another value of readonly"),
            Some(old) if is_other_volume(old, source) => return conflict("with another volume"),
            // The volume's mount has died and was replaced.
            Some(_) => detach(target)?,
            None => {}
        }
        let other = all.iter().find(|entry| entry.device == source.device && entry.at != source.at);
        if access.is_exclusive
            && let Some(other) = other
        {
            let text =
                format!("the access mode allows one pod, and the volume is published at {:?}", other.at);
            return Err(Status::failed_precondition(text));
        }
        match std::fs::DirBuilder::new().mode(0o750).create(target) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                return Err(failed("create", target, error));
            }
            _ => {}
        }
        if access.read_only && !source.read_only {
            let bound = bind_read_only(&source.at, &scratch, target, access.no_exec);
            detach(&scratch)?;
            bound?;
        } else {
            bind(&source.at, target)?;
        }
        // If the staged mount has vanished meanwhile, the pod would write to the node's disk.
        if mount_at(target)?.is_none_or(|entry| entry.device != source.device) {
            unmount(target, UnmountFlags::DETACH).map_err(|error| failed("unmount", target, error))?;
            return Err(unmounted());
        }
        Ok(())
    }
}

/// Whether `old` shows a volume other than that of `source`.
fn is_other_volume(old: &Entry, source: &Entry) -> bool {
    // A source is the masters, which may have changed, and then the directory.
    let directory = |entry: &Entry| entry.source.split_once('/').map(|(_, path)| path.to_owned());
    directory(old) != directory(source)
}

fn bind(from: &Path, to: &Path) -> RpcResult<()> {
    mount_bind(from, to).map_err(|error| failed("mount the volume at", to, error))
}

/// A bind mount inherits its flags, and changing them later does not propagate to the host. The target
/// therefore gets a mount that is already read-only.
fn bind_read_only(from: &Path, scratch: &Path, to: &Path, no_exec: bool) -> RpcResult<()> {
    bind(from, scratch)?;
    let mut flags = MountFlags::BIND | MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV;
    flags.set(MountFlags::NOEXEC, no_exec);
    mount_remount(scratch, flags, "").map_err(|error| failed("make a read-only mount for", to, error))?;
    bind(scratch, to)
}
