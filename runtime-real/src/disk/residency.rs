//! Finds out which pages of a file are in the page cache, without reading any.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

/// Returns the kernel's page size in bytes.
pub(super) fn page_bytes() -> usize {
    // SAFETY: `sysconf` takes no pointers.
    let size = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    usize::try_from(size).unwrap_or(4096)
}

/// Returns for each page of a range whether it is cached. `offset` must be a multiple of the page size.
///
/// `cachestat` would need Linux 6.5, and a read with `RWF_NOWAIT` starts to load the missing pages.
pub(super) fn cached_pages(file: &File, offset: u64, length: usize) -> io::Result<Vec<bool>> {
    let offset = libc::off_t::try_from(offset).map_err(io::Error::other)?;
    let mut pages = vec![0_u8; length.div_ceil(page_bytes())];
    // SAFETY: the mapping is new, is never accessed, and is removed again. `mincore` writes one byte for each
    // of its pages.
    unsafe {
        let mapping = libc::mmap(
            std::ptr::null_mut(),
            length,
            libc::PROT_NONE,
            libc::MAP_SHARED,
            file.as_raw_fd(),
            offset,
        );
        if mapping == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        let failure =
            (libc::mincore(mapping, length, pages.as_mut_ptr()) != 0).then(io::Error::last_os_error);
        libc::munmap(mapping, length);
        failure.map_or(Ok(()), Err)?;
    }
    Ok(pages.into_iter().map(|page| page & 1 == 1).collect())
}
