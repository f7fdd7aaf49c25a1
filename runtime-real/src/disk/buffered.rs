//! Reads and writes through the page cache.

use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut};
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use rustix::io::{ReadWriteFlags, preadv2, retry_on_intr};

use super::residency;

/// The maximum number of buffers in one vectored write. The kernel allows 1,024.
const MAX_IO_VECTORS: usize = 256;

/// Fills `buffer`, or as much of it as the file has, and returns the number of bytes.
pub(super) fn read(file: &File, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match file.read_at(&mut buffer[filled..], offset + filled as u64) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

/// Fills `buffer` if the page cache has the whole range, and returns whether it did.
pub(super) fn read_cached(file: &File, offset: u64, buffer: &mut [u8]) -> bool {
    let length = buffer.len();
    // On a miss, even this read would start read-ahead, which can wait for the disk.
    residency::cached_pages(file, offset, length).is_ok_and(|pages| pages.iter().all(|is_cached| *is_cached))
        && preadv2(file, &mut [IoSliceMut::new(buffer)], offset, ReadWriteFlags::NOWAIT) == Ok(length)
}

/// Writes all of `data`.
pub(super) fn write(file: &File, offset: u64, data: &[Bytes]) -> io::Result<()> {
    if let [single] = data {
        return file.write_all_at(single, offset);
    }
    let mut slices: Vec<_> =
        data.iter().filter(|bytes| !bytes.is_empty()).map(|bytes| IoSlice::new(bytes)).collect();
    let mut at = offset;
    let mut remaining = &mut slices[..];
    while !remaining.is_empty() {
        let written = retry_on_intr(|| {
            rustix::io::pwritev(file, &remaining[..remaining.len().min(MAX_IO_VECTORS)], at)
        })?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        at += written as u64;
        IoSlice::advance_slices(&mut remaining, written);
    }
    Ok(())
}
