//! Passes the calls on open files to the production write path, and plays the kernel's part in them.

use bytes::Bytes;
use cairn_core::client::{ClientRequest, ClientResponse};
use cairn_core::error::ClientError;
use cairn_core::id::FileId;
use cairn_core::message::{FileStatus, Identity, Lock, LockKind, MasterRequest};
use cairn_core::mount::write_path::{FileCall, Reply, Resize, Target, Write, WriteKind, WritePath};
use cairn_core::mount::{
    DelegationCall, Miss, Owner, Prefetch, Prefetcher, QueueReport, SeenAttributes, locate_batch, read_batch,
};
use cairn_core::time::UnixNs;

use super::{Mount, RequestResult, known, unexpected};
use crate::hosts::model;

impl Mount {
    pub(super) fn with_written(&mut self, number: u64, fetched: SeenAttributes) -> SeenAttributes {
        self.nodes.with_written(number, fetched, |version| {
            self.writes.step(|path| path.open_file_view(FileId(number), version))
        })
    }

    /// Opens a file that was just looked up or created. Returns the attributes that the kernel receives.
    pub(in crate::hosts) fn open(&mut self, handle: u64, status: &FileStatus) -> SeenAttributes {
        self.writes.step(|path| path.open(handle, status, path.stored_growth(), self.identity.clone(), true));
        let number = status.node.0;
        let fetched = self.nodes.seen(status.node.0, known(status));
        self.nodes.opened(number);
        self.attributes_for_kernel(number, fetched, true)
    }

    pub(in crate::hosts) async fn call(&self, target: Target, call: FileCall) -> RequestResult<Reply> {
        match self.writes.call(target, call).await? {
            Reply::LockFailed(error) => Err(error),
            reply => Ok(reply),
        }
    }

    pub(in crate::hosts) fn partial_batches(&self) -> u64 {
        self.writes.partial_batches()
    }

    pub(in crate::hosts) fn is_stale(&self, target: Target) -> bool {
        self.writes.step(|path| path.is_stale(target))
    }

    /// Buffers a write, and returns false if the mount would have to wait or to send it.
    pub(in crate::hosts) fn try_write(&mut self, target: Target, write: &model::Write) -> bool {
        let (offset, bytes, modified) = write;
        let write = Write { offset: *offset, modified: *modified, kind: WriteKind::Whole };
        let is_buffered = self.writes.step(|path| path.try_write(target, write, bytes));
        self.cache_write(target.file.0, offset.filter(|_| is_buffered), bytes);
        is_buffered
    }

    /// Writes and flushes.
    pub(in crate::hosts) async fn write_through(
        &mut self,
        target: Target,
        write: &model::Write,
    ) -> RequestResult<Reply> {
        let (offset, bytes, modified) = write;
        let write = Write { offset: *offset, modified: *modified, kind: WriteKind::Whole };
        self.call(target, FileCall::Write(write, Bytes::copy_from_slice(bytes))).await?;
        self.cache_write(target.file.0, *offset, bytes);
        self.call(target, FileCall::Flush).await
    }

    /// Appends bypass the kernel's page cache.
    fn cache_write(&mut self, number: u64, offset: Option<u64>, bytes: &[u8]) {
        if let Some((offset, cached)) = offset.zip(self.nodes.cached(number)) {
            cached.written(offset..offset + bytes.len() as u64);
            self.pages.entry(number).or_default().written(offset, bytes);
        }
    }

    /// Gives up a file's buffer as a stopping mount does, and acknowledges the loss. The checker in `writers` follows retained buffers instead.
    pub(in crate::hosts) fn stop_file(&mut self, number: u64) {
        self.writes.step(|path| {
            path.stop_file(FileId(number));
            path.acknowledge_loss(FileId(number));
            path.take_lost();
        });
        self.nodes.cached(number).into_iter().for_each(|cached| cached.mark_pages_invalid());
    }

    pub(in crate::hosts) async fn resize(
        &mut self,
        target: Target,
        length: u64,
        at: UnixNs,
    ) -> RequestResult<()> {
        self.call(target, FileCall::Resize(Resize::To(length), at)).await?;
        self.nodes.cached(target.file.0).into_iter().for_each(|cached| cached.resized(length));
        let pages = self.pages.entry(target.file.0).or_default();
        pages.drop_from(0);
        pages.set_size(length);
        Ok(())
    }

    /// Reads a whole file as a program would, up to the length that the kernel knows.
    pub(in crate::hosts) async fn read(&mut self, target: Target) -> RequestResult<Vec<u8>> {
        let (file, number) = (target.file, target.file.0);
        let (offset, length) = self.pages.entry(number).or_default().missing();
        let (overlay, version) = self.writes.step(|path| path.read(target, offset, length))?;
        let mut stored = Vec::new();
        if let Some(version) = version
            && length > 0
        {
            stored = match self.read_stored(number, version, offset, length as u32).await {
                // The file's content has changed meanwhile.
                Err(ClientError::Master(_) | ClientError::Stale(_)) => {
                    let status = self.status(MasterRequest::StatFile { file }).await?;
                    self.writes.step(|path| path.open_file_view(file, (status.id, status.length)));
                    self.read_stored(number, (status.id, status.length), offset, length as u32).await?
                }
                read => read?,
            };
        }
        Ok(self.pages.entry(number).or_default().fill(&overlay.apply(stored.into())))
    }

    /// Returns the bytes from the prefetched files, after fetching the file's neighbours if that is due.
    async fn read_prefetched(
        &mut self,
        number: u64,
        version: (FileId, u64),
        range: (u64, usize),
    ) -> Option<Vec<u8>> {
        let reader = Identity::default();
        let mut now = self.world.clock(self.client.name());
        let range = range.0..range.0.saturating_add(range.1 as u64);
        if let Some(bytes) = self.prefetcher.read(now, &reader, version, range.clone()) {
            return Some(bytes.into());
        }
        let (directory, name) = self.nodes.place(number).filter(|_| Prefetcher::is_small(version.1))?;
        let entries = self.nodes.known(directory)?.length;
        let path = self.naming.directory(&self.nodes, directory)?;
        if let Prefetch::Start { after } =
            self.prefetcher.on_miss(now, Miss { directory, entries, name: &name })
        {
            let batch = match locate_batch(&self.client, path, after).await {
                Ok(located) => read_batch(&self.client, self.prefetcher.select(located)).await,
                Err(error) => Err(error),
            };
            now = self.world.clock(self.client.name());
            self.prefetcher.finish(now, directory, reader.clone(), batch);
        }
        let bytes = self.prefetcher.read(now, &reader, version, range);
        self.prefetcher.bypassed(now, version.0);
        bytes.map(Vec::from)
    }

    async fn read_stored(
        &mut self,
        number: u64,
        version: (FileId, u64),
        offset: u64,
        length: u32,
    ) -> RequestResult<Vec<u8>> {
        if let Some(bytes) = self.read_prefetched(number, version, (offset, length as usize)).await {
            return Ok(bytes);
        }
        let file = version.0;
        let handle = match self.client.call(ClientRequest::OpenFile { file }).await? {
            ClientResponse::Opened { handle, .. } => handle,
            other => unexpected(other),
        };
        let read = self.client.call(ClientRequest::Read { handle, offset, length }).await;
        self.client.call(ClientRequest::Release { handle }).await?;
        match read? {
            ClientResponse::Data(parts) => Ok(parts.concat()),
            other => unexpected(other),
        }
    }

    /// Releases a handle. An error means that its locks may still be held.
    pub(in crate::hosts) async fn release(&mut self, target: Target) -> RequestResult<()> {
        let released = self.call(target, FileCall::Release).await;
        let number = target.file.0;
        if let Some(fetched) = self.nodes.known(number) {
            self.with_written(number, fetched);
        }
        self.nodes.closed(number);
        self.writes.step(|path| path.remove(target.file, target.handle));
        released.map(drop)
    }

    /// Acquires or releases an `flock`. Returns whether it succeeded without a conflict.
    pub(in crate::hosts) async fn flock(&mut self, target: Target, acquires: bool) -> RequestResult<bool> {
        let free = Owner { file: target.file, id: target.handle, whole: true }.free();
        let kind = if acquires { LockKind::Exclusive } else { LockKind::Free };
        Ok(self.call(target, FileCall::Lock(Lock { kind, ..free })).await? == Reply::Done)
    }

    pub(in crate::hosts) fn renew_locks(&self) {
        self.writes.step(WritePath::renew_locks);
    }

    pub(in crate::hosts) async fn delegations(&self, call: DelegationCall) -> RequestResult<ClientResponse> {
        self.client.call(ClientRequest::Delegations(call)).await
    }

    /// Passes a loss of the write-back queue on to the write path.
    pub(in crate::hosts) async fn poll_queue(&mut self) {
        if let Ok(ClientResponse::Queue(QueueReport::Lost(loss))) =
            self.delegations(DelegationCall::Poll { copy: false }).await
        {
            self.writes.step(|path| path.on_queue_lost(|file| loss.affected.contains(&file)));
            loss.affected.iter().for_each(|file| self.nodes.lost(file.0));
        }
    }
}
