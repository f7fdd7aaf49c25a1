//! System calls on open files.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use cairn_core::access::acl::{READ, WRITE};
use cairn_core::client::{ClientRequest, ClientResponse};
use cairn_core::error::ClientError;
use cairn_core::id::FileId;
use cairn_core::mount::calls::{Occasion, OpenMode, Opening, ReadKind, Runtime, SystemCallKind};
use cairn_core::mount::write_path::{FileCall, Reply, Resize, Target, Write, WriteKind, WritePath};
use cairn_core::mount::{DelegationCall, QueueReport, SeenAttributes};
use cairn_core::time::UnixNs;

use super::runtime::{Process, SimHandle};
use super::{Mount, error_of, with_retry};
use crate::cluster::lock;
use crate::cluster::write_path::FlushProgress;
use crate::workload::perform::RequestResult;
use crate::workloads::hosts::model;

impl Mount {
    /// Opens a file that was just looked up. Returns its attributes.
    pub(in crate::workloads::hosts) async fn open(
        &self,
        handle: u64,
        number: u64,
        writes: bool,
    ) -> RequestResult<SeenAttributes> {
        let process = self.process(SystemCallKind::OpensPath, ("open", number));
        let needs = if writes { READ | WRITE } else { READ };
        let opening =
            with_retry(|| async { self.request(&process).prepare_open(number, needs).await }).await?;
        Ok(self.add_handle(&process, handle, opening, writes).await)
    }

    pub(super) async fn add_handle(
        &self,
        process: &Process,
        handle: u64,
        opening: Opening,
        writes: bool,
    ) -> SeenAttributes {
        let Opening { status, seen, stored_growth } = opening;
        let runtime = &self.runtime;
        let identity = if runtime.settings().acts_as_root { &runtime.identity } else { &process.identity };
        runtime.writes.step(|path| path.open(handle, &status, stored_growth, identity.clone(), writes));
        let open = SimHandle {
            target: Target { file: status.node, handle, thread: 0 },
            mode: OpenMode { reads: true, writes, is_direct: false },
            client: runtime.client_as(identity),
            world: runtime.world.clone(),
            opened: runtime.world.now(),
            version: Mutex::new((status.id, status.length)),
        };
        lock(&runtime.handles).insert(handle, Arc::new(open));
        runtime.nodes().opened(status.node.0);
        self.caches().refresh(status.node.0, seen, Occasion::Open).await
    }

    pub(in crate::workloads::hosts) async fn call(
        &self,
        target: Target,
        call: FileCall,
    ) -> RequestResult<Reply> {
        match self.runtime.writes.call(target, call).await? {
            Reply::LockFailed(error) => Err(error),
            reply => Ok(reply),
        }
    }

    /// Stores a file's dirty pages and buffered writes, as `close` does.
    pub(in crate::workloads::hosts) async fn flush(&self, number: u64) -> RequestResult<()> {
        self.runtime.write_back(number).await?;
        self.call(FileId(number).into(), FileCall::Flush).await.map(drop)
    }

    pub(in crate::workloads::hosts) fn take_progress(&self, number: u64) -> FlushProgress {
        self.runtime.writes.take_progress(FileId(number))
    }

    pub(in crate::workloads::hosts) fn is_stale(&self, target: Target) -> bool {
        self.runtime.writes.step(|path| path.is_stale(target))
    }

    /// Buffers a write, and returns false if the mount would have to wait or to send it.
    pub(in crate::workloads::hosts) fn try_write(&self, target: Target, write: &model::Write) -> bool {
        let (offset, bytes, modified) = write;
        let write = Write { offset: *offset, modified: *modified, kind: WriteKind::Whole };
        let is_buffered = self.runtime.writes.step(|path| path.try_write(target, write, bytes));
        self.cache_write(target.file.0, offset.filter(|_| is_buffered), bytes);
        is_buffered
    }

    /// Writes and flushes.
    pub(in crate::workloads::hosts) async fn write_through(
        &self,
        target: Target,
        write: &model::Write,
    ) -> RequestResult<Reply> {
        self.write(target, write).await?;
        self.call(target, FileCall::Flush).await
    }

    pub(super) async fn write(&self, target: Target, write: &model::Write) -> RequestResult<()> {
        let (offset, bytes, modified) = write;
        let write = Write { offset: *offset, modified: *modified, kind: WriteKind::Whole };
        self.call(target, FileCall::Write(write, Bytes::copy_from_slice(bytes))).await?;
        self.cache_write(target.file.0, *offset, bytes);
        Ok(())
    }

    /// Drops a file's pages, as the kernel does for a hole.
    pub(super) fn drop_pages(&self, number: u64) {
        self.kernel().inode(number).pages.drop_from(0);
    }

    /// Appends bypass the kernel's page cache.
    fn cache_write(&self, number: u64, offset: Option<u64>, bytes: &[u8]) {
        if let Some(offset) = offset {
            self.caches().update_cached(number, |cached| cached.written(offset..offset + bytes.len() as u64));
            self.kernel().inode(number).pages.written(offset, bytes);
        }
    }

    /// Changes a byte of a page that was just read, through a shared mapping. The mount does not learn of
    /// that. Returns the write that will store the page.
    pub(in crate::workloads::hosts) fn store_mapped(
        &self,
        number: u64,
        offset: u64,
        byte: u8,
    ) -> Option<model::Write> {
        let now = self.wall();
        self.kernel().inode(number).pages.store_mapped(offset, byte, now)
    }

    /// Gives up a file's buffer as a stopping mount does, and acknowledges the loss. The checker in `writers`
    /// follows retained buffers instead.
    pub(in crate::workloads::hosts) fn stop_file(&self, number: u64) {
        self.lose_changes(number);
        self.runtime.writes.step(|path| path.acknowledge_loss(FileId(number)));
    }

    /// Returns whether a file has a loss that has not been reported.
    pub(in crate::workloads::hosts) fn has_loss(&self, number: u64) -> bool {
        self.runtime.writes.step(|path| path.loss_marks().iter().any(|mark| mark.number == number))
    }

    /// Gives up a file's buffer.
    pub(in crate::workloads::hosts) fn lose_changes(&self, number: u64) {
        self.kernel().inode(number).pages.take_dirty();
        self.runtime.writes.step(|path| {
            path.stop_file(FileId(number));
            path.take_lost();
        });
        self.caches().update_cached(number, |cached| cached.mark_pages_invalid());
    }

    pub(in crate::workloads::hosts) async fn resize(
        &self,
        target: Target,
        length: u64,
        at: UnixNs,
    ) -> RequestResult<()> {
        self.call(target, FileCall::Resize(Resize::To(length), at)).await?;
        self.caches().update_cached(target.file.0, |cached| cached.resized(length));
        let mut kernel = self.kernel();
        let pages = &mut kernel.inode(target.file.0).pages;
        pages.drop_from(0);
        pages.set_size(length);
        Ok(())
    }

    /// Reads a whole file as a program would, up to the length that the kernel knows.
    pub(in crate::workloads::hosts) async fn read(&self, target: Target) -> RequestResult<Vec<u8>> {
        let number = target.file.0;
        let handle =
            lock(&self.runtime.handles).get(&target.handle).cloned().ok_or(ClientError::BadHandle)?;
        let process = self.process(SystemCallKind::Other, ("read", number));
        // A read refreshes expired attributes, and so does the next one if the kernel has ignored the reply.
        for _ in 0..2 {
            if !self.kernel().has_valid_attributes(number, self.runtime.now()) {
                self.get_attributes(&process, number).await.map_err(error_of)?;
            }
        }
        let (offset, length) = self.kernel().inode(number).pages.missing();
        let mut bytes = Bytes::new();
        if length > 0 {
            bytes = self
                .request(&process)
                .read(&handle, offset, length, ReadKind::Cached)
                .await
                .map_err(error_of)?;
        }
        Ok(self.kernel().inode(number).pages.fill(&bytes))
    }

    /// Releases a handle. An error means that its locks may still be held.
    pub(in crate::workloads::hosts) async fn release(&self, target: Target) -> RequestResult<()> {
        let released = self.caches().release_locks(target).await;
        let number = target.file.0;
        self.caches().known(number);
        self.runtime.nodes().closed(number);
        lock(&self.runtime.handles).remove(&target.handle);
        self.runtime.writes.step(|path| path.remove(target.file, target.handle));
        match released? {
            Reply::LockFailed(error) => Err(error),
            _ => Ok(()),
        }
    }

    pub(in crate::workloads::hosts) fn renew_locks(&self) {
        self.runtime.writes.step(WritePath::renew_locks);
    }

    pub(in crate::workloads::hosts) async fn delegations(
        &self,
        call: DelegationCall,
    ) -> RequestResult<ClientResponse> {
        self.runtime.client.call(ClientRequest::Delegations(call)).await
    }

    /// Passes a loss of the write-back queue on to the write path.
    pub(in crate::workloads::hosts) async fn poll_queue(&self) {
        if let Ok(ClientResponse::Queue(QueueReport::Lost(loss))) =
            self.delegations(DelegationCall::Poll { copy: false }).await
        {
            self.runtime.writes.step(|path| path.on_queue_lost(|file| loss.affected.contains(&file)));
            loss.affected.iter().for_each(|file| self.runtime.nodes().lost(file.0));
        }
    }
}
