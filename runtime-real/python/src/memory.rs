//! Creates `bytes` objects that reads fill in place.

use std::mem::MaybeUninit;

use bytes::BufMut;
use cairn_client::FileReader;
use pyo3::ffi;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

const HUGE_PAGE_BYTES: usize = 2 << 20;
/// The allocator maps larger objects anew each time, and may reuse the pages of smaller ones.
const MIN_ADVISED_BYTES: usize = 32 << 20;

/// The part of a new object that has not been written yet.
pub(crate) struct Unfilled<'a>(&'a mut [MaybeUninit<u8>]);

/// Memory that a read fills from its start.
pub(crate) trait Target: Send {
    /// Returns the number of bytes that are still missing.
    fn missing(&self) -> usize;
    fn push(&mut self, bytes: &[u8]);
}

impl Target for Unfilled<'_> {
    fn missing(&self) -> usize {
        self.0.len()
    }

    fn push(&mut self, bytes: &[u8]) {
        self.0.put_slice(bytes);
    }
}

impl Target for &mut [u8] {
    fn missing(&self) -> usize {
        self.len()
    }

    fn push(&mut self, bytes: &[u8]) {
        self.put_slice(bytes);
    }
}

/// Fills `target`, which must end within the file, with the bytes at `at`.
pub(crate) async fn read_into(
    reader: &FileReader,
    at: u64,
    target: &mut impl Target,
) -> cairn_client::Result<()> {
    let end = reader.len().min(at.saturating_add(target.missing() as u64));
    reader.read_parts(at, end, |part| target.push(&part)).await
}

/// Like [`PyBytes::new_with`], which would first zero the memory while it holds the GIL. Unless `fill` fails,
/// it must leave nothing unfilled.
pub(crate) fn new_bytes<'py>(
    py: Python<'py>,
    length: usize,
    fill: impl FnOnce(&mut Unfilled<'_>) -> PyResult<()>,
) -> PyResult<Bound<'py, PyBytes>> {
    // SAFETY: without a source, the call returns a new object of `length` uninitialized bytes. Python cannot
    // reach it before it is returned.
    let (object, memory) = unsafe {
        let object = ffi::PyBytes_FromStringAndSize(std::ptr::null(), length as ffi::Py_ssize_t);
        let object = Bound::from_owned_ptr_or_err(py, object)?.cast_into_unchecked::<PyBytes>();
        let start = ffi::PyBytes_AsString(object.as_ptr()).cast::<MaybeUninit<u8>>();
        (object, std::slice::from_raw_parts_mut(start, length))
    };
    if length >= MIN_ADVISED_BYTES {
        advise_huge_pages(memory);
    }
    let mut unfilled = Unfilled(memory);
    fill(&mut unfilled)?;
    assert_eq!(unfilled.missing(), 0, "a read of {length} bytes has left some unfilled");
    Ok(object)
}

/// A page fault for every 4 KiB costs more than receiving and verifying the data.
fn advise_huge_pages(memory: &mut [MaybeUninit<u8>]) {
    let padding = memory.as_ptr().addr().next_multiple_of(HUGE_PAGE_BYTES) - memory.as_ptr().addr();
    let aligned = &mut memory[padding..];
    let length = aligned.len() - aligned.len() % HUGE_PAGE_BYTES;
    // SAFETY: the range lies within `memory`, and the advice does not change its contents. Ordinary pages work
    // too, so a failure does not matter.
    #[cfg(target_os = "linux")]
    unsafe {
        libc::madvise(aligned.as_mut_ptr().cast(), length, libc::MADV_HUGEPAGE);
    }
}
