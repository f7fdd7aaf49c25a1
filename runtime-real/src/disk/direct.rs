//! Moves bulk data past the page cache with `O_DIRECT`. Allocating and filling new pages costs more than
//! everything else that a chunkserver does with a byte, and evicts data that is in demand.
//!
//! open(2) warns against mixing direct and buffered I/O on the same part of a file. The rules here keep them
//! apart:
//!
//! - A direct write covers only whole blocks beyond the end of the file, which the cache cannot hold. The
//!   partial blocks at both ends are buffered, and so is every overwrite. The queue allows one write to a
//!   file at a time.
//! - A direct read gives way to the cache for every page that the cache holds.
//!
//! A direct write is not durable: the device may cache it, and the file's new length is not on disk yet. It
//! needs the same `fdatasync` as a buffered one.

use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, IoSlice};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use bytes::Bytes;
use cairn_core::disk::{DiskHint, PREALLOCATED_FROM};
use cairn_core::message::Medium;
use cairn_core::payload::MAX_PAYLOAD;
use cairn_node::buffer::Pool;
use rustix::fs::{FallocateFlags, Mode, OFlags, openat};
use rustix::io::{Errno, retry_on_intr};

use super::files::checked_path;
use super::{buffered, residency};
use crate::directory::{self, BTRFS, DataDir, ZFS};

/// Smaller writes are cheap to cache, and the kernel combines them.
const MIN_WRITE_BYTES: usize = 256 * 1024;
/// Smaller reads depend on the kernel's read-ahead. A client that asks for more keeps several reads in
/// flight.
const MIN_READ_BYTES: usize = 512 * 1024;
/// The alignment of addresses and lengths in memory that suits disks with sectors of up to 4 KiB.
const ALIGNMENT: usize = 4096;
/// The number of direct reads that a volume remembers: up to 16 GiB of data.
const REMEMBERED_READS: usize = 16 * 1024;

/// Direct I/O on the files of one data directory.
pub(super) struct Direct {
    directory: Arc<DataDir>,
    is_supported: AtomicBool,
    /// Fingerprints of recent reads. A new one replaces the one in its slot.
    reads: Box<[AtomicU32]>,
    hasher: RandomState,
}

impl Direct {
    pub(super) fn new(directory: Arc<DataDir>) -> Direct {
        // tmpfs may accept the flag, but its files are the page cache.
        let is_in_memory = directory::medium(directory.path()) == Some(Medium::Ram);
        // These compress neither direct writes nor preallocated files. btrfs also keeps all of a preallocated
        // extent for as long as any part of it is in use.
        let copies_on_write = matches!(directory::file_system_type(directory.fd()), Some(BTRFS | ZFS));
        let is_supported = AtomicBool::new(!is_in_memory && !copies_on_write);
        let reads = (0..REMEMBERED_READS).map(|_| AtomicU32::new(0)).collect();
        Direct { directory, is_supported, reads, hasher: RandomState::new() }
    }

    /// Allocates space ahead of a large write, up to 4, 16 or 64 MiB and so on. A direct write gets no
    /// delayed allocation, so files that grow at the same time would interleave on the disk.
    pub(super) fn preallocate(&self, file: &File, offset: u64, data: &[Bytes]) {
        let length = data.iter().map(Bytes::len).sum::<usize>();
        let allocation_for = |end: u64| {
            let mut sizes = std::iter::successors(Some(PREALLOCATED_FROM), |size| size.checked_mul(4));
            sizes.find(|size| *size >= end).unwrap_or(end)
        };
        let end = allocation_for(offset.saturating_add(length as u64));
        if length >= MIN_WRITE_BYTES
            && end > allocation_for(offset)
            && self.is_supported.load(Ordering::Relaxed)
        {
            // If the disk is really full, the write reports it.
            _ = rustix::fs::fallocate(file, FallocateFlags::KEEP_SIZE, offset, end - offset);
        }
    }

    /// Writes all of `data`, and as much of it directly as the rules allow.
    pub(super) fn write(
        &self,
        name: &str,
        file: &File,
        offset: u64,
        data: &[Bytes],
        pool: &Arc<Pool>,
    ) -> io::Result<()> {
        let length = data.iter().map(Bytes::len).sum::<usize>();
        let opened = if length >= MIN_WRITE_BYTES { self.open(name, file, OFlags::WRONLY) } else { None };
        let Some(direct) = opened.filter(|direct| direct.length <= offset && direct.block <= length) else {
            return buffered::write(file, offset, data);
        };
        let head = (offset.next_multiple_of(direct.block as u64) - offset) as usize;
        let body = (length - head) / direct.block * direct.block;
        buffered::write(file, offset, &slice(data, 0..head))?;
        let blocks = aligned(slice(data, head..head + body), pool);
        let slices: Vec<_> = blocks.iter().map(|bytes| IoSlice::new(bytes)).collect();
        let written = match retry_on_intr(|| rustix::io::pwritev(&direct.file, &slices, offset + head as u64))
        {
            Ok(written) => written,
            Err(error) => self.fall_back(error.into())?,
        };
        // After a short write, this also finds out what the error is.
        let tail_start = head + written;
        buffered::write(file, offset + tail_start as u64, &slice(data, tail_start..length))
    }

    /// Fills the start of `buffer` if the range is better read directly. Returns the number of bytes, which
    /// may be 0. The caller reads the rest through the cache.
    pub(super) fn read(
        &self,
        name: &str,
        file: &File,
        offset: u64,
        buffer: &mut [u8],
        hint: DiskHint,
    ) -> io::Result<usize> {
        let page = residency::page_bytes();
        if !matches!(hint, DiskHint::Uncached | DiskHint::CacheIfRepeated)
            || buffer.len() < MIN_READ_BYTES
            || !buffer.as_ptr().addr().is_multiple_of(ALIGNMENT)
            || !offset.is_multiple_of(page as u64)
            || !self.is_supported.load(Ordering::Relaxed)
        {
            return Ok(0);
        }
        let Ok(cached) = residency::cached_pages(file, offset, buffer.len()) else { return Ok(0) };
        // A few cached pages are the ends of unaligned writes, and do not mean that the range is in demand.
        if cached.iter().filter(|is_cached| **is_cached).count() > cached.len() / 8
            || hint == DiskHint::CacheIfRepeated && self.is_repeated(name, offset)
        {
            return Ok(0);
        }
        let Some(direct) = self.open(name, file, OFlags::RDONLY) else { return Ok(0) };
        let length = direct.length.saturating_sub(offset).min(buffer.len() as u64) as usize / page * page;
        let filled = match direct.file.read_at(&mut buffer[..length], offset) {
            Ok(filled) => filled,
            Err(error) => self.fall_back(error)?,
        };
        // After a failed writeback, only the cache has what was written.
        for (number, bytes) in buffer[..filled].chunks_mut(page).enumerate().filter(|(at, _)| cached[*at]) {
            buffered::read(file, offset + (number * page) as u64, bytes)?;
        }
        Ok(filled)
    }

    /// Records a read, and returns whether the same one was recorded recently.
    fn is_repeated(&self, name: &str, offset: u64) -> bool {
        let hash = self.hasher.hash_one((name, offset));
        let fingerprint = (hash >> 32) as u32 | 1;
        self.reads[hash as usize % REMEMBERED_READS].swap(fingerprint, Ordering::Relaxed) == fingerprint
    }

    /// Opens a file a second time, because the flag applies to all users of a descriptor. Returns `None` on
    /// any failure: the buffered descriptor still works, or reports the error.
    fn open(&self, name: &str, file: &File, access: OFlags) -> Option<DirectFile> {
        if !self.is_supported.load(Ordering::Relaxed) {
            return None;
        }
        let flags = access | OFlags::DIRECT | OFlags::CLOEXEC;
        let direct = match openat(self.directory.fd(), checked_path(name).ok()?, flags, Mode::empty()) {
            Ok(direct) => File::from(direct),
            Err(error) => return self.fall_back(error.into()).ok().and(None),
        };
        let stat = file.metadata().ok()?;
        let direct_stat = direct.metadata().ok()?;
        let block = (stat.blksize() as usize).next_multiple_of(residency::page_bytes()).max(ALIGNMENT);
        // The name may refer to another file by now, and the sync goes to the first one.
        let is_same = (stat.dev(), stat.ino()) == (direct_stat.dev(), direct_stat.ino());
        is_same.then_some(DirectFile { file: direct, length: stat.len(), block })
    }

    /// Returns 0, the number of bytes transferred, if buffered I/O can take over after `error`.
    fn fall_back(&self, error: io::Error) -> io::Result<usize> {
        match Errno::from_io_error(&error) {
            Some(Errno::INVAL | Errno::OPNOTSUPP) => {
                if self.is_supported.swap(false, Ordering::Relaxed) {
                    let path = self.directory.path().display();
                    tracing::info!("{path}: the file system rejects direct I/O; using the page cache");
                }
                Ok(0)
            }
            Some(Errno::INTR) => Ok(0),
            _ => Err(error),
        }
    }
}

/// A file that is open with `O_DIRECT`.
struct DirectFile {
    file: File,
    length: u64,
    /// The unit that direct and buffered writes must not share: a page, or a larger block of the file system.
    block: usize,
}

/// Returns a range of the concatenation of `data`, without copying.
fn slice(data: &[Bytes], range: Range<usize>) -> Vec<Bytes> {
    let mut start = 0;
    let overlap = |bytes: &Bytes| {
        let clamp = |at: usize| at.saturating_sub(start).min(bytes.len());
        let from = clamp(range.start);
        let to = clamp(range.end);
        start += bytes.len();
        (from < to).then(|| bytes.slice(from..to))
    };
    data.iter().filter_map(overlap).collect()
}

/// Returns the same bytes in aligned buffers. Full frames at aligned offsets are in such buffers already.
fn aligned(data: Vec<Bytes>, pool: &Arc<Pool>) -> Vec<Bytes> {
    if data.iter().all(|bytes| (bytes.as_ptr().addr() | bytes.len()).is_multiple_of(ALIGNMENT)) {
        return data;
    }
    let length = data.iter().map(Bytes::len).sum::<usize>();
    let step = MAX_PAYLOAD as usize;
    let copy = |start: usize| {
        let mut buffer = pool.take(step);
        let mut filled = 0;
        for bytes in slice(&data, start..start + step) {
            buffer.space()[filled..filled + bytes.len()].copy_from_slice(&bytes);
            filled += bytes.len();
        }
        buffer.truncate(filled);
        buffer.freeze(())
    };
    (0..length).step_by(step).map(copy).collect()
}

#[cfg(test)]
mod tests;
