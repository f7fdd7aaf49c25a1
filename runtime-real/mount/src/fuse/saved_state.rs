//! Saves what the kernel expects the mount to remember, and restores it in the next process.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use cairn_client::{ClientError, FileId, MasterError, MasterRequest};
use cairn_core_mount::write_path::Target;
use cairn_core_mount::{LockWait, SavedFile, SavedMount};
use cairn_core_types::time::UnixNs;
use fuser::asynchronous::{RequestContext, Result};
use fuser::{Errno, FileHandle, INodeNo};
use tokio::task::JoinSet;

use super::FileSystem;
use super::directories::OpenDirectory;
use super::requests::ClientResult;
use crate::files::{OpenMode, OpenRequest, is_missing};
use crate::locked;

/// How many files are reopened at a time.
const CONCURRENT_OPENS: usize = 64;

impl FileSystem {
    /// Fails for a handle of a predecessor that crashed, that could not be reopened, or whose file has lost
    /// writes or locks.
    pub(super) fn check_handle(&self, handle: Option<FileHandle>) -> Result<()> {
        match handle {
            Some(handle) if self.files.is_stale(&*self.handle(handle)?) => Err(Errno::ESTALE),
            _ => Ok(()),
        }
    }

    /// Looks up an inode that only a crashed predecessor knew, for calls that rely on cached attributes.
    pub(super) async fn adopt(&self, context: &RequestContext, number: INodeNo) -> Result<()> {
        let is_unknown = locked(&self.nodes).lacks(number.0);
        if is_unknown { self.fetch_attributes(context, number, None).await.map(drop) } else { Ok(()) }
    }

    /// Returns the state for a successor. No call may be running.
    pub(crate) async fn save(&self, lock_waits: Vec<LockWait>) -> SavedMount {
        while self.files.has_released_handles() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        let holders = self.holds.save(self.masters.support_all_features()).await;
        // In this order: if the locks expire in between, the files are saved as lost.
        let (locks, locking_handles) = self.locks.save().await;
        let files = self.files.save();
        for file in &files {
            // This records the versions that the last flush has stored.
            self.known(file.number);
        }
        let open: Vec<_> = locked(&self.directories).iter().map(|(id, open)| (*id, open.clone())).collect();
        let mut directories = Vec::new();
        for (handle, directory) in open {
            directories.push((handle, directory.lock().await.listing.for_successor()));
        }
        let access_times =
            locked(&self.access_times).iter().map(|(number, at)| (*number, UnixNs::from(*at))).collect();
        let nodes = self.caches().names().save();
        let pages = self.writes.step(|path| path.page_copies().save());
        SavedMount {
            nodes,
            files,
            directories,
            access_times,
            locks,
            locking_handles,
            holders,
            lock_waits,
            pages,
        }
    }

    /// Prepares to serve a connection that other processes serve before or after this one. Returns the calls
    /// to replay. A failure changes nothing that a later attempt with the same state depends on.
    pub(crate) async fn resume(
        self: &Arc<Self>,
        saved: Option<SavedMount>,
        has_predecessor: bool,
    ) -> ClientResult<Vec<LockWait>> {
        // No process uses a number per nanosecond, so no handle of a predecessor can be taken for a new one.
        let since_boot = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
        self.files.start_handles_after(since_boot.tv_sec as u64 * 1_000_000_000 + since_boot.tv_nsec as u64);
        if has_predecessor {
            self.owners.assume_unknown_were_shown();
        }
        let Some(saved) = saved else {
            if has_predecessor {
                locked(&self.nodes).mark_incomplete();
            }
            return Ok(Vec::new());
        };
        self.caches().names().restore(saved.nodes);
        locked(&self.access_times)
            .extend(saved.access_times.into_iter().map(|(number, at)| (number, SystemTime::from(at))));
        locked(&self.directories).extend(saved.directories.into_iter().map(|(handle, listing)| {
            (handle, Arc::new(tokio::sync::Mutex::new(OpenDirectory::resumed(listing))))
        }));
        self.holds.restore(saved.holders).await;
        let unlocked: HashSet<FileId> = self.locks.restore(saved.locks, saved.locking_handles).await?;
        self.writes.step(|path| path.restore_page_copies(saved.pages));

        let mut by_inode: BTreeMap<u64, Vec<SavedFile>> = BTreeMap::new();
        for mut file in saved.files {
            if file.handles.is_empty() {
                self.writes
                    .step(|path| path.restore_loss_mark(FileId(file.number), file.identity, file.is_lost));
                continue;
            }
            file.is_lost |= unlocked.contains(&FileId(file.number));
            by_inode.entry(file.number).or_default().push(file);
        }
        let mut waiting = by_inode.into_iter();
        let mut opens = JoinSet::new();
        let mut dropped = Vec::new();
        loop {
            for (number, files) in waiting.by_ref().take(CONCURRENT_OPENS - opens.len()) {
                opens.spawn(self.clone().reopen(number, files));
            }
            let Some(opened) = opens.join_next().await else { break };
            dropped.extend(opened.unwrap_or(Err(ClientError::Closed))?);
        }
        // These handles fail from now on, and their `release` finds nothing to clean up.
        for (file, handle) in dropped {
            locked(&self.nodes).closed(file.0);
            let _ = self.caches().release_locks(Target { handle, ..file.into() }).await;
        }
        Ok(saved.lock_waits)
    }

    /// Reopens the handles of one inode. Returns those whose file is gone.
    async fn reopen(
        self: Arc<Self>,
        number: u64,
        mut files: Vec<SavedFile>,
    ) -> ClientResult<Vec<(FileId, u64)>> {
        let id = FileId(number);
        let mut dropped = Vec::new();
        // A loss affects all handles that exist at the time, so the lost ones must come first.
        files.sort_by_key(|file| !file.is_lost);
        for SavedFile { identity, is_lost, handles, .. } in files {
            let cluster = self.masters.cluster.with_identity(identity);
            let stored_growth = self.writes.state().stored_growth();
            let status = match cluster.file_status(MasterRequest::StatFile { file: id }).await {
                Ok(status) => status,
                Err(error)
                    if is_missing(&error)
                        || matches!(error, ClientError::Master(MasterError::PermissionDenied { .. })) =>
                {
                    tracing::warn!("cannot reopen {id}, so its descriptors fail: {error}");
                    dropped.extend(handles.iter().map(|handle| (id, handle.id)));
                    continue;
                }
                Err(error) => return Err(error),
            };
            for saved in handles {
                let open_mode =
                    OpenMode { reads: saved.reads, writes: saved.writes, is_direct: saved.is_direct };
                let request = OpenRequest {
                    id: saved.id,
                    opener: saved.opener,
                    cluster: cluster.clone(),
                    stored_growth,
                    open_mode,
                };
                self.files.open(request, &status).await?;
            }
            if is_lost {
                tracing::warn!("{id} has lost writes or locks, so its descriptors fail");
                self.writes.step(|path| path.invalidate(id));
                locked(&self.nodes).lost(number);
            }
        }
        Ok(dropped)
    }
}
