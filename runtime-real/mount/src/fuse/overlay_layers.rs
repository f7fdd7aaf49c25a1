//! Fills the kernel's caches where an overlay, or a permission check, reads them without asking the mount.
//!
//! An overlay checks permissions against its own copy of a file's mode, which it takes from the kernel's
//! inode at a lookup and after a change. The reply to `setxattr` has no attributes, and no notification sets
//! any. So the mount itself asks the kernel for them before it replies.

use std::collections::{BTreeSet, VecDeque};
use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Instant;

use cairn_core_types::name;
use fuser::INodeNo;
use fuser::asynchronous::RequestContext;
use rustix::fs::{Mode, OFlags, ResolveFlags};

use super::FileSystem;
use super::system_calls::SystemCall;
use crate::handover::isolation;
use crate::{MountNamespace, locked};

/// The type of FUSE's file handles, which have the two halves of the inode number, and the generation.
const FILEID_INO64_GEN: u32 = 0x81;

/// How many inodes with a new mode are remembered for an overlay that is yet to be mounted.
const MAX_OUTDATED: usize = 16_384;

pub(super) struct OverlayLayers {
    /// Until an overlay uses the mount, the inodes whose modes it would miss, and since when. Other mounts
    /// need not pay for the requests.
    outdated: Mutex<Option<VecDeque<(Instant, u64)>>>,
    /// The inodes for which `report_ignored_permissions` is running.
    reporting: Mutex<BTreeSet<u64>>,
    namespace: MountNamespace,
    mount_point: PathBuf,
}

impl OverlayLayers {
    pub(super) fn new(namespace: &MountNamespace, mount_point: &Path) -> OverlayLayers {
        OverlayLayers {
            outdated: Mutex::new(Some(VecDeque::new())),
            reporting: Mutex::default(),
            namespace: namespace.clone(),
            mount_point: std::path::absolute(mount_point).unwrap_or_else(|_| mount_point.to_owned()),
        }
    }

    /// Returns whether an overlay has used the mount.
    pub(super) fn is_in_use(&self) -> bool {
        locked(&self.outdated).is_none()
    }
}

/// Calls `stat` on an inode. A path would not do: its lookup could wait for a call that needs the inode's
/// lock, which the caller holds.
fn stat_by_number(root: &OwnedFd, number: u64) -> io::Result<()> {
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
    // The kernel ignores a reply during which the mount has dropped pages. Otherwise it serves the second
    // call from its cache.
    rustix::fs::fstat(&file)?;
    rustix::fs::fstat(&file)?;
    Ok(())
}

fn stat_all(root: &OwnedFd, numbers: &[u64]) -> io::Result<()> {
    numbers.iter().try_for_each(|number| match stat_by_number(root, *number) {
        // The file has been deleted.
        Err(error) if error.raw_os_error() == Some(libc::ESTALE) => Ok(()),
        result => result,
    })
}

impl FileSystem {
    /// Brings the mode in the kernel's inode up to date before an overlay can copy it.
    pub(super) async fn show_mode_to_overlays(&self, number: INodeNo) {
        if let Some(outdated) = locked(&self.overlay_layers.outdated).as_mut() {
            // After this time, the overlay's lookup fetches the attributes.
            let is_expired = |(since, _): &(Instant, u64)| since.elapsed() > self.timeouts.entries;
            while outdated.len() >= MAX_OUTDATED || outdated.front().is_some_and(is_expired) {
                outdated.pop_front();
            }
            return outdated.push_back((Instant::now(), number.0));
        }
        self.caches().invalidate_attributes(number.0).await;
        self.refresh_inodes(vec![number.0]).await;
    }

    /// Detects an overlay that is being mounted, which calls `statfs` on each layer.
    pub(super) async fn detect_new_overlay(&self, context: &RequestContext) {
        if !self.overlay_layers.is_in_use() && SystemCall::of(context.pid()).is_some_and(|call| call.mounts())
        {
            self.on_overlay_detected().await;
        }
    }

    /// Detects an overlay by its extended attributes, if it was mounted before this process took over, or by
    /// an invisible thread.
    pub(super) async fn detect_overlay_by_xattr(&self, name: &OsStr) {
        if ["trusted.overlay.", "user.overlay."]
            .iter()
            .any(|prefix| name.as_bytes().starts_with(prefix.as_bytes()))
        {
            self.on_overlay_detected().await;
        }
    }

    async fn on_overlay_detected(&self) {
        let outdated = locked(&self.overlay_layers.outdated).take();
        self.refresh_inodes(outdated.into_iter().flatten().map(|(_, number)| number).collect()).await;
    }

    /// Called before a reply with attributes. If the mount has dropped pages meanwhile, the kernel ignores
    /// the reply and goes on to check the caller against the old mode, without asking again.
    pub(super) async fn report_ignored_permissions(&self, number: INodeNo) {
        let is_ignored = locked(&self.nodes).has_unreported_permissions(number.0);
        // The requests that this causes come through here too.
        if is_ignored && locked(&self.overlay_layers.reporting).insert(number.0) {
            self.refresh_inodes(vec![number.0]).await;
            locked(&self.overlay_layers.reporting).remove(&number.0);
        }
    }

    /// Makes the kernel fetch the attributes of inodes whose cached ones are invalid.
    pub(super) async fn refresh_inodes(&self, mut numbers: Vec<u64>) {
        numbers.retain(|number| locked(&self.nodes).known(*number).is_some());
        // Only root may open a handle, and only a shared mount can be a layer for other users.
        if numbers.is_empty() || !self.is_shared() || !rustix::process::geteuid().is_root() {
            return;
        }
        if let Err(error) = self.in_own_mount(move |root| stat_all(root, &numbers)).await {
            tracing::warn!("the kernel may keep using the former permissions of a file: {error}");
        }
    }

    /// Makes the kernel cache the name of a file whose handle an overlay may be decoding, as it does for the
    /// origin of each copy. The overlay revalidates what it gets, which always fails for a file without a
    /// name. `path` is relative to the mounted directory.
    pub(super) async fn name_origin(&self, context: &RequestContext, path: &str) {
        if !self.overlay_layers.is_in_use()
            || SystemCall::of(context.pid()).is_some_and(|call| call.opens_by_handle())
        {
            return;
        }
        let names = path.split('/').filter(|name| !name.is_empty());
        let path: PathBuf = names.map(|name| OsStr::from_bytes(&name::unescape(name)).to_owned()).collect();
        let look_up = move |root: &OwnedFd| {
            let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            rustix::fs::openat2(
                root,
                path,
                flags,
                Mode::empty(),
                ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV,
            )?;
            Ok(())
        };
        if let Err(error) = self.in_own_mount(look_up).await {
            tracing::warn!("an overlay may report a copy of a file in its lower layer as stale: {error}");
        }
    }

    /// Makes calls on this mount, given its root.
    async fn in_own_mount(
        &self,
        work: impl FnOnce(&OwnedFd) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let namespace = self.overlay_layers.namespace.clone();
        let mount_point = self.overlay_layers.mount_point.clone();
        // Like a notification, this needs requests to be read during a handover.
        let running = self.calls.notifying();
        let working = tokio::task::spawn_blocking(move || {
            let _running = running;
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
            let open_and_work = || work(&rustix::fs::open(&mount_point, flags, Mode::empty())?);
            isolation::run_without_descriptors(|| namespace.enter(open_and_work)?)
        });
        working.await?
    }
}
