//! Data operations on open files: read, write, sync, truncate and seek for holes.

use std::sync::Arc;

use cairn_core::mount::ROOT;
use fuser::asynchronous::{ReadResponse, RequestContext, Result, WriteData};
use fuser::{AccessFlags, Errno, FileHandle, INodeNo, OpenFlags, Whence};

use super::Kernel;
use super::errno::io_errno;
use crate::files::{Handle, OpenMode};
use crate::{CommitMode, delegations};

impl Kernel {
    pub(super) async fn read_bytes(
        &self,
        context: &RequestContext,
        handle: FileHandle,
        offset: u64,
        size: usize,
    ) -> Result<ReadResponse> {
        let (handle, files, thread) = (self.handle(handle)?, self.files.clone(), context.pid());
        let _busy =
            (!handle.how.is_direct).then(|| self.pages.busy(handle.file.number, context.request_id().0));
        if let Some(bytes) = self.prefetch(&handle, offset, size).await {
            return Ok(ReadResponse::new(bytes));
        }
        // Update the length first: the kernel treats a short read as the end of the file, or pads it with
        // zeros.
        self.known(handle.file.number);
        let reading = async move { files.read(thread, &handle.file, offset, size).await };
        self.on_file(context, Box::pin(reading)).await.map(ReadResponse::new).map_err(io_errno)
    }

    /// `flags` are the file's open flags, or `None` if the kernel is writing back mapped pages.
    pub(super) async fn write_bytes(
        &self,
        context: &RequestContext,
        handle: FileHandle,
        (offset, data): (u64, WriteData),
        flags: Option<OpenFlags>,
    ) -> Result<u32> {
        let (handle, files, thread) = (self.handle(handle)?, self.files.clone(), context.pid());
        let (number, length) = (handle.file.number, data.len() as u32);
        let end = offset.saturating_add(length.into());
        if end > handle.file.longest {
            return Err(Errno::EFBIG);
        }
        self.check_fence()?;
        let has = |flag: i32| flags.is_some_and(|flags| flags.0 & flag != 0);
        let place = Some(offset).filter(|_| !has(libc::O_APPEND));
        let is_direct = handle.how.is_direct && flags.is_some();
        // The kernel itself syncs writes that go through the page cache, after all their parts.
        let is_sync = is_direct && (has(libc::O_DSYNC) || self.mode == CommitMode::Sync);
        let _busy = (!is_direct).then(|| self.pages.busy(number, context.request_id().0));
        let writing = async move { files.write((thread, &handle), place, &data, is_sync).await };
        let written = self.on_file(context, Box::pin(writing)).await;
        if written.is_err() {
            self.cached(number, |cached| cached.spoil());
            return written.map(|()| 0).map_err(io_errno);
        }
        if !is_direct {
            self.cached(number, |cached| cached.written(offset..end));
        } else if self.files.find(number, |other| other.how.reads && !other.how.is_direct).is_some() {
            // The kernel is about to increase the file's length, so invalidate stale pages first.
            self.notify_from_cache(number).await;
        }
        Ok(length)
    }

    /// Sends all users' buffered writes to a file.
    pub(super) async fn settle(&self, context: &RequestContext, number: u64) -> Result<()> {
        if self.files.usable(number).iter().all(|file| !file.has_unsent()) {
            return Ok(());
        }
        let (files, thread) = (self.files.clone(), context.pid());
        let sent = self.on_file(context, Box::pin(async move { files.settle(thread, number).await })).await;
        self.after_sending(number, sent).map_err(io_errno)
    }

    pub(super) async fn sync(&self, context: &RequestContext, handle: FileHandle) -> Result<()> {
        let (handle, files, thread) = (self.handle(handle)?, self.files.clone(), context.pid());
        let number = handle.file.number;
        let syncing = async move {
            handle.file.check()?;
            handle.tell(files.settle(thread, number).await)?;
            handle.file.await_log().await
        };
        self.after_sending(number, self.on_file(context, Box::pin(syncing)).await).map_err(io_errno)
    }

    /// Waits until a directory's changes are committed. For the mount's root, waits for all changes.
    pub(super) async fn sync_directory(&self, context: &RequestContext, number: INodeNo) -> Result<()> {
        let (cluster, directory) =
            (self.masters.cluster.clone(), (number.0 != ROOT).then(|| self.file(number)));
        let settling = async move { delegations::settle(&cluster, directory).await };
        self.on_file(context, Box::pin(settling)).await.map_err(io_errno)
    }

    /// Invalidates the page cache after a failed send, because it may hold data that was never stored.
    pub(super) fn after_sending(&self, number: u64, sent: Result<()>) -> Result<()> {
        sent.inspect_err(|_| self.cached(number, |cached| cached.spoil()))
    }

    pub(super) async fn resize(
        &self,
        context: &RequestContext,
        number: INodeNo,
        size: u64,
        handle: Option<FileHandle>,
    ) -> Result<()> {
        let identity = self.cluster(context).await.identity();
        let may_write =
            |open: &Handle| open.how.writes && open.file.check().is_ok() && open.opener == identity;
        // For `O_TRUNC` the kernel passes no handle.
        let open = handle.and_then(|handle| self.files.at(handle.0));
        if let Some(open) = open.or_else(|| self.files.find(number.0, may_write)) {
            return self.cut(context, &open, size).await;
        }
        let status = self.status_of(context, number).await?;
        self.check_access(context, &status, AccessFlags::W_OK).await?;
        let how = OpenMode { reads: false, writes: false, is_direct: true };
        let (id, open) = self.handle_for(context, status, how).await?;
        let cut = self.cut(context, &open, size).await;
        self.known(number.0);
        self.files.close(id);
        cut
    }

    /// Sets the length of an open file.
    pub(super) async fn cut(&self, context: &RequestContext, handle: &Arc<Handle>, size: u64) -> Result<()> {
        let (file, files, thread) = (handle.file.clone(), self.files.clone(), context.pid());
        if size > file.longest {
            return Err(Errno::EFBIG);
        }
        let cutting = async move {
            files.flush_other_users(thread, &file).await?;
            file.resize(thread, size).await
        };
        match self.on_file(context, Box::pin(cutting)).await {
            Ok(()) => self.cached(handle.file.number, |cached| cached.resized(size)),
            Err(error @ (Errno::EACCES | Errno::EPERM)) => return Err(error),
            Err(error) => return Err(io_errno(error)),
        }
        Ok(())
    }

    pub(super) async fn seek(
        &self,
        context: &RequestContext,
        handle: FileHandle,
        offset: u64,
        whence: Whence,
    ) -> Result<u64> {
        let handle = self.handle(handle)?;
        let (file, is_hole) = (handle.file.clone(), whence == Whence::Hole);
        let found = match handle.how.reads && self.settle(context, file.number).await.is_ok() {
            true => {
                let seeking = async move { file.seek(offset, is_hole).await };
                self.on_file(context, Box::pin(seeking)).await.map_err(io_errno)?
            }
            // Reporting the whole file as data is always valid.
            false => {
                let end = self.known(file.number).map_or(0, |known| known.length);
                (offset < end).then_some(if is_hole { end } else { offset })
            }
        };
        // The caller is likely to read the data next, so the kernel needs the current length.
        self.notify_from_cache(handle.file.number).await;
        found.ok_or(Errno::ENXIO)
    }
}
