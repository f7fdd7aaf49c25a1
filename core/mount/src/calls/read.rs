//! Reads from open files: buffered writes on top of stored bytes, which may have been prefetched.

use bytes::Bytes;
use cairn_core_types::time::Span;

use super::{Caches, Call, OpenHandle, Response, Result, Runtime};
use crate::write_path::FileCall;
use crate::{Batch, ContentVersion, Miss, Prefetch, Prefetcher};

/// How long the version that `open` got counts as current. After that a read asks the master first, as it
/// does without prefetching.
const VERSION_TTL: Span = Span::from_ms(1_000);
/// A read waits this long for a batch, and then fetches its own file.
const BATCH_TIMEOUT: Span = Span::from_ms(500);

/// Where the kernel puts the data of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadKind {
    /// Into its page cache.
    Cached,
    /// Only into the program's buffer.
    Direct,
}

/// The bytes of a range, including buffered writes.
pub(super) struct ReadData {
    pub(super) data: Bytes,
    /// They include appends whose offsets may still change.
    pub(super) is_provisional: bool,
}

impl<R: Runtime> Caches<'_, R> {
    /// Reads a range without the prefetched files.
    pub(super) async fn read_through(
        &self,
        handle: &R::Handle,
        thread: u32,
        offset: u64,
        size: usize,
    ) -> Response<ReadData> {
        let target = handle.target(thread);
        self.0.call_write_path(target, FileCall::Read).await?;
        // Check the buffer first: whatever has left it is already stored.
        let (overlay, version) = self.0.query_write_path(|path| path.read(target, offset, size))?;
        let mut stored = Bytes::new();
        if let Some(version) = version {
            stored = handle.read_stored(version, offset, size).await?;
            self.share_version(handle);
        }
        Ok(ReadData { is_provisional: overlay.is_provisional, data: overlay.apply(stored) })
    }

    /// Passes on a newer version that a handle's reader has found.
    pub fn share_version(&self, handle: &R::Handle) {
        let target = handle.target(0);
        self.0.query_write_path(|path| {
            if !path.is_stale(target) {
                path.open_file_view(target.file, handle.version());
            }
        });
    }

    /// Returns the version of a small file that was just opened, and that no program here is writing.
    fn small_version(&self, handle: &R::Handle) -> Option<ContentVersion> {
        let target = handle.target(0);
        let number = target.file.0;
        self.0.query_write_path(|path| path.accepted_if_clean(target))?;
        if handle.age() >= VERSION_TTL || self.0.find_handle(number, |other| other.mode().writes).is_some() {
            return None;
        }
        // Such a read leaves no page copies.
        if self.shares_pages(number) {
            return None;
        }
        self.known(number)?;
        let view = self.0.query_write_path(|path| path.open_file_view(target.file, Default::default()))?;
        Some(view.stored).filter(|(_, length)| Prefetcher::is_small(*length))
    }

    /// Reads a small file from memory, if it was prefetched or has just been written here. Never waits.
    pub fn read_cached(&self, handle: &R::Handle, offset: u64, size: usize) -> Option<Bytes> {
        let version = self.small_version(handle)?;
        let reader = self.0.identity(&self.0.client_of(handle));
        let range = offset..offset.saturating_add(size as u64);
        let prefetched = self.0.prefetcher().read(self.0.now(), &reader, version, range);
        prefetched.or_else(|| handle.recall(version, offset, size))
    }

    /// Like `read_cached`, but also prefetches the file's neighbours if that is due, and waits for a batch
    /// that may bring the file.
    async fn read_prefetched(&self, handle: &R::Handle, offset: u64, size: usize) -> Option<Bytes> {
        if let Some(bytes) = self.read_cached(handle, offset, size) {
            return Some(bytes);
        }
        let (content, _) = self.small_version(handle)?;
        if offset != 0 || !self.0.settings().has_all_features() {
            return None;
        }
        let (directory, name) = self.0.nodes().place(handle.target(0).file.0)?;
        let entries = self.0.nodes().known(directory)?.length;
        let path = self.path(directory).ok()?;
        let next = self.0.prefetcher().on_miss(self.0.now(), Miss { directory, entries, name: &name });
        let is_expected = matches!(next, Prefetch::Wait | Prefetch::Start { after: None });
        if let Prefetch::Start { after } = next {
            let client = self.0.client_of(handle);
            let reader = self.0.identity(&client);
            self.0.start_prefetch(client, Batch { directory, path, after, reader });
        }
        if is_expected
            && self.within(BATCH_TIMEOUT, self.0.await_prefetch(directory)).await.is_some()
            && let Some(bytes) = self.read_cached(handle, offset, size)
        {
            return Some(bytes);
        }
        self.0.prefetcher().bypassed(self.0.now(), content);
        None
    }
}

impl<R: Runtime> Call<'_, R> {
    /// Reads `size` bytes, or fewer at the end of the file.
    pub async fn read(&self, handle: &R::Handle, offset: u64, size: usize, kind: ReadKind) -> Result<Bytes> {
        let caches = self.caches();
        if let Some(bytes) = caches.read_prefetched(handle, offset, size).await {
            return Ok(bytes);
        }
        // Update the length first: the kernel treats a short read as the end of the file, or pads it with
        // zeros.
        let number = handle.target(0).file.0;
        caches.known(number);
        let read = self.wait_for_data(caches.read_through(handle, self.thread(), offset, size)).await?;
        let requested = offset..offset.saturating_add(size as u64);
        if kind == ReadKind::Cached {
            let file = handle.target(0).file;
            self.runtime.query_write_path(|path| path.page_copies().on_read(file, requested, &read.data));
            if read.data.len() < size {
                caches.update_cached(number, |cached| cached.on_short_read());
            }
        }
        if read.is_provisional {
            caches.update_cached(number, |cached| cached.mark_pages_invalid());
        }
        Ok(read.data)
    }
}
