//! Answers the requests that need no waiting on the thread that reads them. Waking the runtime costs more
//! than they do.
//!
//! Each function either does all that the general handler would do, or returns `None` and leaves the request
//! to it. None of them may block.

use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use cairn_core_mount::write_path::Write;
use cairn_core_types::time::Span;
use fuser::asynchronous::SetAttr;
use fuser::{FileAttr, FileHandle, INodeNo, OpenFlags, Request, WriteFlags};

use super::FileSystem;
use super::bytes::buffered_kind;
use super::errno::is_in_snapshot;
use crate::locked;
use crate::process::Credentials;

/// Returns a future's result if it needs no waiting, and cancels it otherwise.
pub(super) fn if_ready<T>(future: impl Future<Output = T>) -> Option<T> {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => Some(result),
        Poll::Pending => None,
    }
}

impl FileSystem {
    /// Decreases the kernel's lookup count of an inode.
    pub(super) fn forget_now(&self, number: INodeNo, lookups: u64) {
        let mut nodes = locked(&self.nodes);
        nodes.forget(number.0, lookups);
        if nodes.known(number.0).is_none() {
            locked(&self.access_times).remove(&number.0);
        }
    }

    /// Returns whether closing this handle has no effect.
    pub(super) fn needs_no_flush(&self, handle: FileHandle) -> bool {
        let handle = self.files.at(handle.0);
        handle.is_some_and(|handle| {
            !handle.open_mode.writes && !self.locks.is_used(self.file(INodeNo(handle.file.number)))
        })
    }

    pub(super) fn read_now(&self, handle: FileHandle, offset: u64, size: u32) -> Option<Bytes> {
        let handle = self.files.at(handle.0)?;
        self.just_opened.read(handle.file.number);
        self.caches().read_cached(&handle, offset, size as usize)
    }

    pub(super) fn getattr_now(&self, request: &Request, number: INodeNo) -> Option<(Duration, FileAttr)> {
        let timeout = Span(self.timeouts.attributes.as_nanos() as u64);
        let in_snapshot = self.caches().names().just_found_in_snapshot(number.0, timeout);
        if let Some((known, remaining)) = in_snapshot {
            let mut attributes = self.file_attr(number.0, &known);
            attributes.ino = INodeNo(locked(&self.nodes).visible_inode_number(number.0, &known));
            return Some((Duration::from_nanos(remaining.0), attributes));
        }
        // In a shared mount, the kernel also asks before it denies an access, and needs the current
        // permissions then.
        let is_exempt = || {
            let caller = || Credentials::of(request.uid().zip(request.gid()), request.pid());
            !self.is_shared() || caller().is_some_and(|caller| caller.uid == 0)
        };
        self.attributes_after_open(number, request.pid(), is_exempt)
    }

    /// Buffers an ordinary write through the page cache.
    pub(super) fn write_now(
        &self,
        request: &Request,
        handle: FileHandle,
        offset: u64,
        data: &[u8],
        write_flags: WriteFlags,
        flags: OpenFlags,
    ) -> Option<()> {
        let handle = self.files.at(handle.0)?;
        let number = handle.file.number;
        let end = offset.checked_add(data.len() as u64)?;
        let is_ordinary = !handle.open_mode.is_direct
            && flags.0 & libc::O_APPEND == 0
            && !write_flags.contains(WriteFlags::FUSE_WRITE_CACHE)
            && end <= handle.file.max_length
            && locked(&self.nodes).known(number).is_some_and(|known| known.mode & 0o6000 == 0)
            && self.check_fence().is_ok();
        if !is_ordinary {
            return None;
        }
        let _busy = self.pages.busy(number, request.request_id().0);
        let write = Write {
            offset: Some(offset),
            modified: self.masters.cluster.now(),
            kind: buffered_kind(Some(offset), data),
        };
        if !self.writes.step(|path| path.try_write(handle.target(request.pid()), write, data)) {
            return None;
        }
        self.warn_of_discarded_metadata(&handle);
        self.cached(number, |cached| cached.written(offset..end));
        Some(())
    }

    /// Defers a change of a new file's attributes.
    pub(super) fn setattr_now(
        &self,
        request: &Request,
        number: INodeNo,
        changes: &SetAttr,
    ) -> Option<(Duration, FileAttr)> {
        if changes.size.is_some() || is_in_snapshot(self.file(number)) {
            return None;
        }
        if !self.writes.state().may_defer(self.file(number)) {
            return None;
        }
        // These wait only for an account that is not cached.
        let caller = if_ready(self.cluster_of(request.uid().zip(request.gid()), request.pid()))?;
        let requested = if_ready(self.with_owner_names(changes))?;
        let before = self.known(number.0);
        let known = self.defer(number, &caller, &requested)?;
        self.keep_access_time(number, changes, before);
        Some((self.timeouts.attributes, self.file_attr(number.0, &known)))
    }
}
