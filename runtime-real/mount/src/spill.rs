//! Keeps mapped pages that do not fit into the write buffers in unnamed local files.
//!
//! The write path gets them back as slices of a read-only mapping, so it handles them like any other data,
//! and the kernel can evict them.

use std::fs::{DirBuilder, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};

use bytes::Bytes;
use rustix::fs::FallocateFlags;

use crate::locked;

/// The size of one file, which is sparse.
const SEGMENT_BYTES: usize = 1 << 30;
/// Pieces share no block, so that each one frees its own.
const BLOCK_BYTES: usize = 4_096;
/// Each piece takes about 200 bytes of memory.
const MAX_PIECES: usize = 250_000;
/// The rest of the machine needs the disk too.
const MIN_FREE_BYTES: u64 = 1 << 30;

#[derive(Debug)]
pub(crate) struct Spill {
    /// The directories for the files, in order of preference.
    parents: Vec<PathBuf>,
    /// The latest file, and the offset of its next piece.
    current: Mutex<(Weak<Segment>, usize)>,
    /// Each piece holds a reference.
    pieces: Arc<()>,
}

#[derive(Debug)]
struct Segment {
    file: File,
    address: usize,
}

struct Piece {
    segment: Arc<Segment>,
    offset: usize,
    length: usize,
    _counted: Arc<()>,
}

fn check_free_space(file: &File) -> io::Result<()> {
    let space = rustix::fs::fstatvfs(file)?;
    if space.f_bavail.saturating_mul(space.f_frsize) >= MIN_FREE_BYTES {
        Ok(())
    } else {
        Err(io::ErrorKind::StorageFull.into())
    }
}

impl Segment {
    fn create(parent: &PathBuf) -> io::Result<Arc<Segment>> {
        DirBuilder::new().recursive(true).mode(0o700).create(parent)?;
        let file = tempfile::tempfile_in(parent)?;
        check_free_space(&file)?;
        // SAFETY: the kernel chooses an unused address.
        let address = unsafe {
            libc::mmap(
                std::ptr::null_mut(),
                SEGMENT_BYTES,
                libc::PROT_READ,
                libc::MAP_SHARED,
                file.as_raw_fd(),
                0,
            )
        };
        if address == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        Ok(Arc::new(Segment { file, address: address as usize }))
    }
}

impl Drop for Segment {
    fn drop(&mut self) {
        // SAFETY: no piece refers to the mapping any more.
        unsafe { libc::munmap(self.address as *mut libc::c_void, SEGMENT_BYTES) };
    }
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: the range is mapped and was written once, before this call. The file has no name, so
        // nothing else changes it.
        unsafe { std::slice::from_raw_parts((self.segment.address + self.offset) as *const u8, self.length) }
    }
}

impl Drop for Piece {
    fn drop(&mut self) {
        let length = self.length.next_multiple_of(BLOCK_BYTES) as u64;
        // If this fails, the space returns with the last piece of the file.
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        let _ = rustix::fs::fallocate(&self.segment.file, flags, self.offset as u64, length);
    }
}

impl Spill {
    pub(crate) fn new(parents: Vec<PathBuf>) -> Spill {
        Spill { parents, current: Mutex::default(), pieces: Arc::default() }
    }

    /// Returns a copy of `data` that is on a local disk. It blocks.
    pub(crate) fn put(&self, data: &[u8]) -> io::Result<Bytes> {
        if Arc::strong_count(&self.pieces) > MAX_PIECES {
            return Err(io::Error::other(format!("{MAX_PIECES} writes are there already")));
        }
        let piece = self.allocate(data.len())?;
        piece.segment.file.write_all_at(data, piece.offset as u64)?;
        Ok(Bytes::from_owner(piece))
    }

    fn allocate(&self, length: usize) -> io::Result<Piece> {
        let mut current = locked(&self.current);
        let fits = |segment: &Arc<Segment>| {
            current.1 + length <= SEGMENT_BYTES && check_free_space(&segment.file).is_ok()
        };
        let (segment, offset) = match current.0.upgrade().filter(fits) {
            Some(segment) => (segment, current.1),
            None => {
                let none = Err(io::ErrorKind::NotFound.into());
                (
                    self.parents
                        .iter()
                        .fold(none, |found, parent| found.or_else(|_| Segment::create(parent)))?,
                    0,
                )
            }
        };
        *current = (Arc::downgrade(&segment), offset + length.next_multiple_of(BLOCK_BYTES));
        Ok(Piece { segment, offset, length, _counted: self.pieces.clone() })
    }
}
