//! Memory for payloads, in transparent huge pages where the kernel grants them.
//!
//! A payload is then contiguous in physical memory, so direct I/O pins one page instead of 256, and the disk
//! gets one segment.

use std::ptr::NonNull;

use cairn_core_types::payload::MAX_PAYLOAD;

const HALF_PAGE_BYTES: usize = MAX_PAYLOAD as usize;
const HUGE_PAGE_BYTES: usize = 2 * HALF_PAGE_BYTES;

/// [`MAX_PAYLOAD`] bytes, aligned to their size.
#[derive(Debug)]
pub(crate) struct HalfPage(NonNull<u8>);

// SAFETY: it owns its memory, as a `Box<[u8]>` does.
unsafe impl Send for HalfPage {}
// SAFETY: a shared reference only reads.
unsafe impl Sync for HalfPage {}

impl HalfPage {
    /// Maps a zeroed huge page. Returns `None` if the kernel refuses.
    pub(crate) fn pair() -> Option<[HalfPage; 2]> {
        let access = libc::PROT_READ | libc::PROT_WRITE;
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
        // SAFETY: the mapping is new, and all addresses lie within it. It is twice as large as needed, so
        // that it contains an aligned range, and the rest is unmapped.
        unsafe {
            let mapped = libc::mmap(std::ptr::null_mut(), 2 * HUGE_PAGE_BYTES, access, flags, -1, 0);
            if mapped == libc::MAP_FAILED {
                return None;
            }
            let padding = mapped.addr().next_multiple_of(HUGE_PAGE_BYTES) - mapped.addr();
            let start = mapped.byte_add(padding);
            if padding > 0 {
                libc::munmap(mapped, padding);
            }
            libc::munmap(start.byte_add(HUGE_PAGE_BYTES), HUGE_PAGE_BYTES - padding);
            // Ordinary pages work too, so a failure does not matter.
            #[cfg(target_os = "linux")]
            libc::madvise(start, HUGE_PAGE_BYTES, libc::MADV_HUGEPAGE);
            let start = NonNull::new(start.cast::<u8>())?;
            Some([HalfPage(start), HalfPage(start.add(HALF_PAGE_BYTES))])
        }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        // SAFETY: the range is mapped and initialized until `self` is dropped.
        unsafe { std::slice::from_raw_parts(self.0.as_ptr(), HALF_PAGE_BYTES) }
    }

    pub(crate) fn bytes_mut(&mut self) -> &mut [u8] {
        // SAFETY: as above, and the reference is exclusive.
        unsafe { std::slice::from_raw_parts_mut(self.0.as_ptr(), HALF_PAGE_BYTES) }
    }
}

impl Drop for HalfPage {
    fn drop(&mut self) {
        // SAFETY: nothing else refers to this half.
        unsafe { libc::munmap(self.0.as_ptr().cast(), HALF_PAGE_BYTES) };
    }
}
