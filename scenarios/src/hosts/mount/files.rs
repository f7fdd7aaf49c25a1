//! A mount's open files and their locks.

use std::cell::Cell;

use cairn_core::client::{ClientRequest, ClientResponse, FileEdit};
use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::FileId;
use cairn_core::message::{FileStatus, Identity, Lock, LockKind, MasterReply, MasterRequest, StorageOptions};
use cairn_core::mount::{
    DelegationCall, Known, Miss, Owner, Prefetch, Prefetcher, QueueReport, Sight, WriteBuffer, locate_batch,
    read_batch,
};
use cairn_core::time::UnixNs;

use super::{Answer, Mount, known, unexpected};
use crate::hosts::quotas::is_over_quota;
use crate::workload::perform::master;

/// The state that all handles of a file share.
pub(super) struct OpenFile {
    replicas: u8,
    held: WriteBuffer,
    /// The stored content and length, and their modification time if this host wrote them.
    stored: ((FileId, u64), Option<UnixNs>),
    /// The time of the latest buffered write.
    written: UnixNs,
}

impl Mount {
    pub(super) fn with_written(&mut self, number: u64, seen: Known) -> Known {
        let Some(file) = self.open.get_mut(&number) else { return self.nodes.newest(number, seen) };
        let (stored, held, written) = (Cell::from_mut(&mut file.stored), &file.held, file.written);
        self.nodes.with_written((number, seen), &[()], |(), told| {
            if told > stored.get().0 {
                stored.set((told, None));
            }
            let (stored, stamp) = stored.get();
            Sight { stored, stamp, held: (!held.is_empty()).then(|| (written, held.end(stored.1))) }
        })
    }

    fn file(&mut self, number: u64) -> &mut OpenFile {
        self.open.get_mut(&number).expect("programs use only what they have opened")
    }

    /// Opens a file that was just looked up or created. Returns the attributes that the kernel receives.
    pub(in crate::hosts) fn open(&mut self, status: &FileStatus) -> Known {
        let (number, stored) = (status.node.0, ((status.id, status.length), None));
        let new = OpenFile {
            replicas: status.replication,
            held: WriteBuffer::default(),
            stored,
            written: UnixNs::EPOCH,
        };
        self.open.entry(number).or_insert(new);
        let seen = self.nodes.seen(number, known(status));
        self.nodes.opened(number);
        self.tell(number, seen, true)
    }

    /// Buffers a write. Appends bypass the kernel's page cache.
    pub(in crate::hosts) fn write(&mut self, number: u64, place: Option<u64>, bytes: &[u8], at: UnixNs) {
        let file = self.file(number);
        file.held.write(place, bytes);
        file.written = at;
        if let Some((offset, cached)) = place.zip(self.nodes.cached(number)) {
            cached.written(offset..offset + bytes.len() as u64);
            self.pages.entry(number).or_default().written(offset, bytes);
        }
    }

    async fn change(&mut self, number: u64, mut edits: Vec<FileEdit>, modified: UnixNs) -> Answer<()> {
        let (file, storage) = (FileId(number), (self.file(number).replicas, 0));
        edits.splice(..0, self.locks.guard(file).map(|holder| FileEdit::Guard { holder }));
        edits.push(match modified.is_whole_ms() {
            true => FileEdit::Stamp { modified: modified.to_ms() },
            false => FileEdit::StampNs { modified },
        });
        match self
            .client
            .call(ClientRequest::Edit { file, storage, pack_key: Default::default(), edits })
            .await?
        {
            ClientResponse::Edited { length, content, .. } => {
                self.file(number).stored = ((content, length), Some(modified));
                Ok(())
            }
            other => unexpected(other),
        }
    }

    /// Fetches the stored content and length, without informing the kernel.
    async fn refresh(&mut self, number: u64) -> Answer<(FileId, u64)> {
        let status = self.status(MasterRequest::StatFile { file: FileId(number) }).await?;
        let (stored, now) = (&mut self.file(number).stored, (status.id, status.length));
        if stored.0 != now {
            *stored = (now, None);
        }
        Ok(now)
    }

    /// Sends the buffered writes, or discards them on failure. An error says whether they may have been
    /// partly applied.
    pub(in crate::hosts) async fn send(&mut self, number: u64) -> Result<(), (ClientError, bool)> {
        let mut is_again = false;
        while self.file(number).held.due() > 0 {
            let file = self.file(number);
            let (edits, written) = (file.held.batch(file.stored.0.1), file.written);
            let mut sent = self.change(number, edits, written).await;
            match sent {
                Ok(()) => drop(self.file(number).held.stored()),
                Err(ref error) if is_over_quota(error) => {}
                // Another host has truncated the file.
                Err(ClientError::Master(MasterError::InvalidArgument(_))) if !is_again => {
                    is_again = true;
                    sent = self.refresh(number).await.map(drop);
                }
                Err(_) => {}
            }
            if let Err(error) = sent {
                self.file(number).held = WriteBuffer::default();
                self.spoil(number);
                return Err((error, is_again));
            }
        }
        Ok(())
    }

    fn spoil(&mut self, number: u64) {
        self.nodes.cached(number).into_iter().for_each(|cached| cached.spoil());
    }

    pub(in crate::hosts) async fn resize(&mut self, number: u64, length: u64, at: UnixNs) -> Answer<()> {
        let (_, from) = self.refresh(number).await?;
        let edit = if length <= from { FileEdit::Cut { length } } else { FileEdit::Grow { from, length } };
        self.change(number, vec![edit], at).await?;
        self.nodes.cached(number).into_iter().for_each(|cached| cached.resized(length));
        let pages = self.pages.entry(number).or_default();
        pages.drop_from(0);
        pages.told(length);
        Ok(())
    }

    /// Reads a whole file as a program would, up to the length that the kernel knows.
    pub(in crate::hosts) async fn read(&mut self, number: u64) -> Answer<Vec<u8>> {
        let (offset, length) = self.pages.entry(number).or_default().missing();
        let mut bytes = Vec::new();
        if length > 0 {
            let (parts, reach) = self.file(number).held.within(offset, length);
            bytes = match self.read_stored(number, offset, length as u32).await {
                // The file's content has changed meanwhile.
                Err(ClientError::Master(_) | ClientError::Stale(_)) => {
                    self.refresh(number).await?;
                    self.read_stored(number, offset, length as u32).await?
                }
                read => read?,
            };
            bytes.resize(bytes.len().max(reach), 0);
            for (at, part) in parts {
                bytes[at..at + part.len()].copy_from_slice(&part);
            }
        }
        Ok(self.pages.entry(number).or_default().fill(&bytes))
    }

    /// Returns the bytes from the prefetched files, after fetching the file's neighbours if that is due.
    async fn read_prefetched(&mut self, number: u64, range: (u64, usize)) -> Option<Vec<u8>> {
        let (version, reader) = (self.file(number).stored.0, Identity::default());
        let mut now = self.world.clock(self.client.name());
        if let Some(bytes) = self.prefetcher.read(now, &reader, version, range) {
            return Some(bytes.into());
        }
        let (directory, name) = self.nodes.place(number).filter(|_| Prefetcher::is_small(version.1))?;
        let (entries, path) =
            (self.nodes.known(directory)?.length, self.naming.directory(&self.nodes, directory)?);
        if let Prefetch::Start { after } =
            self.prefetcher.on_miss(now, Miss { directory, entries, name: &name })
        {
            let fetched = match locate_batch(&self.client, path, after).await {
                Ok(located) => read_batch(&self.client, self.prefetcher.select(located)).await,
                Err(error) => Err(error),
            };
            now = self.world.clock(self.client.name());
            self.prefetcher.finish(now, (directory, reader.clone()), fetched);
        }
        let bytes = self.prefetcher.read(now, &reader, version, range);
        self.prefetcher.bypassed(now, version.0);
        bytes.map(Vec::from)
    }

    async fn read_stored(&mut self, number: u64, offset: u64, length: u32) -> Answer<Vec<u8>> {
        if let Some(bytes) = self.read_prefetched(number, (offset, length as usize)).await {
            return Ok(bytes);
        }
        let file = self.file(number).stored.0.0;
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
    pub(in crate::hosts) async fn release(&mut self, number: u64, handle: u64) -> Answer<()> {
        let mut freed = Ok(());
        for owner in self.locks.orphans(FileId(number), handle) {
            freed = freed.and(self.set_lock(number, handle, owner.free()).await.map(drop));
        }
        if let Some(seen) = self.nodes.known(number) {
            self.with_written(number, seen);
        }
        self.nodes.closed(number);
        if self.nodes.handles(number) == 0 {
            self.open.remove(&number);
        }
        freed
    }

    /// Acquires or releases an `flock`. Returns whether it succeeded without a conflict.
    pub(in crate::hosts) async fn flock(&mut self, number: u64, handle: u64, takes: bool) -> Answer<bool> {
        let free = Owner { file: FileId(number), id: handle, whole: true }.free();
        let kind = if takes { LockKind::Exclusive } else { LockKind::Free };
        self.set_lock(number, handle, Lock { kind, ..free }).await
    }

    async fn set_lock(&mut self, number: u64, handle: u64, lock: Lock) -> Answer<bool> {
        let (file, asked) = (FileId(number), self.world.clock(self.client.name()));
        let holder = match self.locks.holder() {
            Some(holder) => holder,
            None => {
                match master(&self.client, MasterRequest::BeginPack { options: StorageOptions::default() })
                    .await?
                {
                    MasterReply::Pack(pack) => pack.file,
                    other => unexpected(other),
                }
            }
        };
        if self.locks.holder().is_none() {
            self.locks.heard(holder, asked);
        }
        let had_any = self.locks.asks(file, handle, &lock);
        let was_free =
            match master(&self.client, MasterRequest::SetLock { holder, file, lock: lock.clone() }).await {
                Ok(_) => true,
                Err(ClientError::Master(MasterError::Taken { .. })) => false,
                Err(error) => return Err(error),
            };
        self.locks.answered(file, &lock, had_any, was_free);
        Ok(was_free)
    }

    /// Sends the master a keep-alive. Returns the files whose locks have expired, and discards their buffered
    /// writes.
    pub(in crate::hosts) async fn keep_locks(&mut self) -> Vec<u64> {
        let Some((holder, (request, until))) = self.locks.holder().zip(self.locks.keep_alive_request())
        else {
            return Vec::new();
        };
        let asked = self.world.clock(self.client.name());
        match master(&self.client, request).await {
            Ok(_) => self.locks.heard(holder, asked),
            Err(ClientError::Master(MasterError::UploadGone(_))) => return self.end_locks(),
            Err(_) if self.world.clock(self.client.name()) >= until => return self.end_locks(),
            Err(_) => {}
        }
        Vec::new()
    }

    pub(in crate::hosts) async fn delegations(&self, asked: DelegationCall) -> Answer<ClientResponse> {
        self.client.call(ClientRequest::Delegations(asked)).await
    }

    /// Reacts to a loss as the real mount does. Returns the open files, which can no longer be used.
    pub(in crate::hosts) async fn take_losses(&mut self) -> Vec<u64> {
        let Ok(ClientResponse::Queue(QueueReport::Lost(loss))) =
            self.delegations(DelegationCall::Poll { copy: false }).await
        else {
            return Vec::new();
        };
        let open: Vec<u64> = self.open.keys().copied().collect();
        open.iter().for_each(|number| self.discard_writes(*number));
        for file in loss.affected {
            self.spoil(file.0);
            self.open.entry(file.0).and_modify(|open| open.stored = Default::default());
            self.nodes.lost(file.0);
        }
        open
    }

    fn end_locks(&mut self) -> Vec<u64> {
        let numbers: Vec<u64> = self.locks.end().into_iter().map(|file| file.0).collect();
        numbers.iter().for_each(|number| self.discard_writes(*number));
        numbers
    }

    /// Discards a file's buffered writes.
    fn discard_writes(&mut self, number: u64) {
        self.open.entry(number).and_modify(|file| file.held = WriteBuffer::default());
        self.spoil(number);
    }
}
