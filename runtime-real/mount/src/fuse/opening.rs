//! Opens, creates and closes files.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cairn_client::{FileStatus, MasterRequest};
use cairn_core_mount::calls::{Entry, EntryName, Opening, SystemCallKind, allows, is_privileged};
use cairn_core_mount::write_path::{FileCall, StoredGrowth};
use cairn_core_types::message::FileKind;
use fuser::asynchronous::{EntryResponse, OpenResponse, RequestContext, Result};
use fuser::{AccessFlags, Errno, FileHandle, FopenFlags, Generation, INodeNo, OpenAccMode, OpenFlags};

use super::FileSystem;
use super::errno::{errno_of, io_errno, is_in_snapshot};
use super::immediate::if_ready;
use super::pages::Occasion;
use super::permissions::permission_bits;
use super::system_calls::{kind_of, with_open_flags};
use crate::files::{Handle, OpenMode, OpenRequest};
use crate::{CommitMode, locked};

/// The open flag that the kernel sets for a file that is being executed.
const FMODE_EXEC: i32 = 0x20;
/// How many times to try a name that other clients keep creating and removing.
const MAX_ATTEMPTS: u32 = 10;
/// An overlay keeps revalidating the entry of an unnamed file after `linkat`. That lookup cannot succeed, so
/// the entry must not expire.
const UNNAMED_ENTRY_TTL: Duration = Duration::from_secs(i32::MAX as u64);

struct FoundFile {
    status: FileStatus,
    is_new: bool,
}

fn open_mode_of(flags: OpenFlags) -> OpenMode {
    OpenMode {
        reads: flags.acc_mode() != OpenAccMode::O_WRONLY,
        writes: flags.acc_mode() != OpenAccMode::O_RDONLY,
        // The offset of an append is only known once it is stored, so the kernel cannot cache it.
        is_direct: flags.0 & libc::O_APPEND != 0,
    }
}

fn required_access(flags: OpenFlags) -> AccessFlags {
    let open_mode = open_mode_of(flags);
    let mut required_access = AccessFlags::empty();
    required_access.set(AccessFlags::R_OK, open_mode.reads);
    required_access.set(AccessFlags::W_OK, open_mode.writes || flags.0 & libc::O_TRUNC != 0);
    required_access.set(AccessFlags::X_OK, flags.0 & FMODE_EXEC != 0);
    required_access
}

fn opened(id: u64, open_mode: OpenMode) -> OpenResponse {
    // Stale pages were already invalidated.
    let flags = if open_mode.is_direct { FopenFlags::FOPEN_DIRECT_IO } else { FopenFlags::empty() };
    OpenResponse::new(FileHandle(id), flags | FopenFlags::FOPEN_KEEP_CACHE)
}

impl FileSystem {
    pub(super) fn handle(&self, handle: FileHandle) -> Result<Arc<Handle>> {
        // The kernel passes only handles that were open, so a crashed predecessor had this one.
        self.files.at(handle.0).ok_or(Errno::ESTALE)
    }

    /// Creates a handle from a fresh status.
    pub(super) async fn handle_for(
        &self,
        context: &RequestContext,
        status: &FileStatus,
        stored_growth: StoredGrowth,
        open_mode: OpenMode,
    ) -> Result<Arc<Handle>> {
        let opener = self.cluster(context).await;
        let request = OpenRequest {
            id: self.files.handle(),
            opener: opener.identity(),
            cluster: self.data_cluster(opener),
            stored_growth,
            open_mode,
        };
        let opening = self.files.open(request, status);
        self.await_result(context, opening)
            .await?
            .map_err(|error| self.errno_for(context, &error, &[status.node]))
    }

    /// Warns before a handle first changes an S3 object. Many programs open a file for writing and only read
    /// it.
    pub(super) fn warn_of_discarded_metadata(&self, handle: &Handle) {
        if handle.has_object_metadata.swap(false, Ordering::Relaxed) {
            let number = handle.file.number;
            let path = locked(&self.nodes).path(number).unwrap_or_else(|| format!("inode {number}"));
            tracing::warn!("overwriting or truncating {path:?} discards its S3 metadata and tags");
        }
    }

    /// Counts a handle that the kernel is about to get.
    fn record_open(&self, handle: &Handle) {
        let mut nodes = locked(&self.nodes);
        nodes.opened(handle.file.number);
        if handle.open_mode.writes {
            handle.file.path.get_or_init(|| nodes.path(handle.file.number));
        }
    }

    pub(super) async fn open_file(
        &self,
        context: &RequestContext,
        number: INodeNo,
        flags: OpenFlags,
    ) -> Result<OpenResponse> {
        let since = self.begin_open(number.0, context.pid(), open_mode_of(flags).writes);
        let needs = permission_bits(required_access(flags));
        let Opening { status, seen, stored_growth } =
            self.call(context).prepare_open(number.0, needs).await.map_err(errno_of)?;
        self.check_moved_out(context, number).await?;
        let handle = self.handle_for(context, &status, stored_growth, open_mode_of(flags)).await?;
        self.record_open(&handle);
        // Close-to-open consistency: an open sees what other clients have written.
        let known = self.caches().refresh(number.0, seen, Occasion::Open).await;
        self.just_opened.opened(number.0, since, known);
        Ok(opened(handle.id, handle.open_mode))
    }

    pub(super) async fn create_file(
        &self,
        context: &RequestContext,
        name: EntryName<'_>,
        mode: u16,
        flags: OpenFlags,
    ) -> Result<(EntryResponse, OpenResponse)> {
        let stored_growth = self.writes.state().stored_growth();
        let since = Instant::now();
        let FoundFile { status, is_new } = self.make_or_find(context, name, mode, flags).await?;
        self.call(context).on_call_finished();
        let number = status.node.0;
        let handle = self.handle_for(context, &status, stored_growth, open_mode_of(flags)).await?;
        if !is_new && flags.0 & libc::O_TRUNC != 0 {
            self.truncate(context, &handle, 0).await.inspect_err(|_| self.files.close(handle.id))?;
        }
        if is_new {
            self.keep_creators_access(context, &status, handle.id).await?;
        }
        if is_new && handle.open_mode.writes && self.mode != CommitMode::Sync {
            self.writes.step(|path| path.begin_deferral(status.node, handle.opener.clone()));
        }
        self.record_entry(context, name, &status).await;
        self.record_open(&handle);
        let known =
            self.caches().refresh(number, self.record_status(number, &status).await, Occasion::Open).await;
        if is_new && self.timeouts.attributes.is_zero() {
            locked(&self.nodes).on_uncached_creation(number);
        }
        // The length after an append is only known once it is stored.
        if is_new && !handle.open_mode.is_direct {
            self.record_creation(number, context.pid(), since);
        }
        Ok((self.entry(Entry { number, known, is_old: false }), opened(handle.id, handle.open_mode)))
    }

    /// Handles `O_TMPFILE`.
    pub(super) async fn create_unnamed(
        &self,
        context: &RequestContext,
        parent: INodeNo,
        mode: u16,
        flags: OpenFlags,
    ) -> Result<(EntryResponse, OpenResponse)> {
        if is_in_snapshot(self.file(parent)) {
            return Err(Errno::EROFS);
        }
        if !self.masters.support_all_features() {
            return Err(Errno::EOPNOTSUPP);
        }
        self.check_fence()?;
        // An overlay makes such a file for a copy-up, without this flag. It has walked no path, and its call
        // goes on.
        let is_requested = flags.0 & libc::O_TMPFILE != 0;
        if is_requested {
            self.call(context).check_route(parent.0).await.map_err(errno_of)?;
        }
        let directory = self.path(parent)?;
        let options = self.masters.cluster.storage();
        let stored_growth = self.writes.state().stored_growth();
        let created = self.status(context, MasterRequest::MakeUnnamed { directory, mode, options }).await?;
        let status = created.map_err(|error| self.errno_for(context, &error, &[self.file(parent)]))?;
        if is_requested {
            self.call(context).on_call_finished();
        }
        let number = status.node.0;
        let handle = self.handle_for(context, &status, stored_growth, open_mode_of(flags)).await?;
        self.keep_creators_access(context, &status, handle.id).await?;
        // The kernel counts this as a lookup, although there is no name.
        let known = self.call(context).record_unnamed_entry(number, &status).await.known;
        locked(&self.nodes).opened(number);
        if is_requested
            && with_open_flags(flags, async { kind_of(context.pid()) }).await == SystemCallKind::Other
        {
            locked(&self.nodes).on_unnamed_in_overlay(number);
        }
        let attributes = self.convert_attributes(number, &known);
        let entry =
            EntryResponse::new(self.timeouts.attributes, UNNAMED_ENTRY_TTL, attributes, Generation(0));
        Ok((entry, opened(handle.id, handle.open_mode)))
    }

    /// A program may read the file that it has just created, whatever the mode.
    async fn keep_creators_access(
        &self,
        context: &RequestContext,
        status: &FileStatus,
        handle: u64,
    ) -> Result<()> {
        if status.mode & 0o400 != 0 {
            return Ok(());
        }
        self.hold_open_files(context, INodeNo(status.node.0)).await.inspect_err(|_| self.files.close(handle))
    }

    /// Creates or finds a regular file with this name.
    async fn make_or_find(
        &self,
        context: &RequestContext,
        name: EntryName<'_>,
        mode: u16,
        flags: OpenFlags,
    ) -> Result<FoundFile> {
        for _ in 0..MAX_ATTEMPTS {
            match self.make_node(context, name, mode, FileKind::Regular, String::new()).await {
                // Another client created it first.
                Err(Errno::EEXIST) if flags.0 & libc::O_EXCL == 0 => {}
                created => return Ok(FoundFile { status: created?, is_new: true }),
            }
            match self.call(context).stat_entry(name).await.map_err(errno_of) {
                Ok(status) if status.directory => return Err(Errno::EISDIR),
                // The kernel has to follow links itself.
                Ok(status) if status.kind != FileKind::Regular => break,
                Ok(status) => {
                    let caller = self.cluster(context).await.identity();
                    // The kernel has checked only the directory, and checks the file when it retries.
                    if is_privileged(&caller)
                        && !allows(&caller, &status, permission_bits(required_access(flags)))
                    {
                        break;
                    }
                    self.check_access(context, &status, required_access(flags)).await?;
                    return Ok(FoundFile { status, is_new: false });
                }
                Err(Errno::ENOENT) => {}
                Err(error) => return Err(error),
            }
        }
        Err(Errno::ESTALE)
    }

    /// Handles `flush`: a process closes one of its descriptors.
    pub(super) async fn close(&self, context: &RequestContext, id: FileHandle, process: u64) -> Result<()> {
        let handle = self.handle(id)?;
        self.call(context).close(&handle, process).await.map_err(errno_of).map_err(io_errno)
    }

    /// Handles `release`: the last reference to a handle is gone.
    pub(super) fn release_file(self: &Arc<Self>, id: FileHandle) {
        let Some(handle) = self.files.at(id.0) else { return };
        handle.is_released.store(true, Ordering::Relaxed);
        // The kernel has few slots for background requests, which mapped pages need too. So `release` must
        // not wait for an outage to end, nor for an unlock that is waiting for such pages.
        let mut removal = Box::pin(self.clone().remove_when_drained(handle));
        if if_ready(&mut removal).is_none() {
            tokio::spawn(removal);
        }
    }

    async fn remove_when_drained(self: Arc<Self>, handle: Arc<Handle>) {
        let number = handle.file.number;
        // No program waits for the result. The write path keeps the data and the locks until it has stored
        // the data.
        let _ = self.caches().release_locks(handle.target(0)).await;
        if handle.open_mode.writes {
            self.just_opened.forget(number);
        }
        let _ = self.writes.call(handle.target(0), FileCall::Drain).await;
        if self.files.is_stale(&handle) {
            // The rescue directory needs the file's name.
            self.rescuer.save_losses().await;
            self.cached(number, |cached| cached.mark_pages_invalid());
        }
        self.known(number);
        locked(&self.nodes).closed(number);
        // The kernel may have forgotten the inode while the handle was draining.
        self.forget_now(INodeNo(number), 0);
        self.files.close(handle.id);
    }
}
