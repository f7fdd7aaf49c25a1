//! Shows an overlay the mode that results from a new ACL.
//!
//! An overlay checks permissions against its own copy of a file's mode, which it takes from the kernel's inode when a change returns. The reply
//! to `setxattr` has no attributes, and no notification sets any. So the mount itself asks the kernel for them before it replies.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use fuser::INodeNo;
use rustix::fs::{Mode, OFlags};

use super::FileSystem;
use crate::MountNamespace;
use crate::handover::isolation;

/// The type of FUSE's file handles, which have the two halves of the inode number, and the generation.
const FILEID_INO64_GEN: u32 = 0x81;

pub(super) struct UpperLayers {
    /// Whether an overlay has used the mount. Others need not pay for the requests.
    may_exist: AtomicBool,
    namespace: MountNamespace,
    mount_point: PathBuf,
}

impl UpperLayers {
    pub(super) fn new(namespace: &MountNamespace, mount_point: &Path) -> UpperLayers {
        UpperLayers {
            may_exist: AtomicBool::new(false),
            namespace: namespace.clone(),
            mount_point: std::path::absolute(mount_point).unwrap_or_else(|_| mount_point.to_owned()),
        }
    }

    /// Notes the use of an extended attribute. An overlay uses its own ones when it is mounted, and for most lookups.
    pub(super) fn on_xattr(&self, name: &OsStr) {
        if ["trusted.overlay.", "user.overlay."]
            .iter()
            .any(|prefix| name.as_bytes().starts_with(prefix.as_bytes()))
        {
            self.may_exist.store(true, Ordering::Relaxed);
        }
    }
}

/// Calls `stat` on an inode. A path would not do: its lookup could wait for a call that needs the inode's lock, which the caller holds.
fn stat_by_number(mount_point: &Path, number: u64) -> io::Result<()> {
    let root =
        rustix::fs::open(mount_point, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    let handle = [12, FILEID_INO64_GEN, (number >> 32) as u32, number as u32, 0];
    // SAFETY: the array has the layout of a `struct file_handle` of 12 bytes.
    let descriptor = unsafe {
        libc::syscall(
            libc::SYS_open_by_handle_at,
            root.as_raw_fd(),
            handle.as_ptr(),
            libc::O_PATH | libc::O_CLOEXEC,
        )
    };
    if descriptor < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor is new.
    let file = unsafe { OwnedFd::from_raw_fd(descriptor as i32) };
    // The kernel ignores a reply during which the mount has dropped pages. Otherwise it serves the second call from its cache.
    rustix::fs::fstat(&file)?;
    rustix::fs::fstat(&file)?;
    Ok(())
}

impl FileSystem {
    /// Brings the mode in the kernel's inode up to date, if an overlay may be about to copy it.
    pub(super) async fn show_mode_to_overlays(&self, number: INodeNo) {
        if !self.is_shared() || !self.upper_layers.may_exist.load(Ordering::Relaxed) {
            return;
        }
        self.caches().invalidate_attributes(number.0).await;
        let namespace = self.upper_layers.namespace.clone();
        let mount_point = self.upper_layers.mount_point.clone();
        // Like a notification, this needs requests to be read during a handover.
        let running = self.calls.notifying();
        let refreshing = tokio::task::spawn_blocking(move || {
            let _running = running;
            isolation::run_without_descriptors(|| {
                namespace.enter(|| stat_by_number(&mount_point, number.0))?
            })
        });
        if let Ok(Err(error)) = refreshing.await {
            tracing::warn!("an overlay may keep using the former mode of inode {}: {error}", number.0);
        }
    }
}
