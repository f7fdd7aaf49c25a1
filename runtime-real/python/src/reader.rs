//! A file that is open for reading.

use std::ffi::c_int;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use cairn_client::{Cluster, FileId, FileReader, Result};
use pyo3::buffer::PyBuffer;
use pyo3::exceptions::PyOSError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use crate::convert::{Failure, Path, with_writable};
use crate::memory::{Target, new_bytes, read_into};
use crate::process::Process;
use crate::slot::Slot;

/// After a seek, a read of this size is not worth starting read-ahead for.
const DIRECT_BYTES: usize = 256 << 10;

struct Open {
    cluster: Cluster,
    sequential: FileReader,
    /// Where the last read ended.
    end: u64,
    /// A second reader for `read_at`, which runs without the lock.
    shared: Option<Arc<FileReader>>,
}

impl Open {
    /// Fills `buffer`, which must end within the file.
    async fn fill(&mut self, mut at: u64, buffer: &mut impl Target) -> Result<()> {
        let is_sequential = std::mem::replace(&mut self.end, at + buffer.missing() as u64) == at;
        if !is_sequential && buffer.missing() >= DIRECT_BYTES {
            return read_into(&self.sequential, at, buffer).await;
        }
        while buffer.missing() > 0 {
            let bytes = self.peek(at).await?;
            let count = bytes.len().min(buffer.missing());
            buffer.push(&bytes[..count]);
            at += count as u64;
        }
        Ok(())
    }

    async fn peek(&mut self, at: u64) -> Result<Bytes> {
        self.sequential.seek_to(at);
        self.sequential.peek().await
    }
}

#[pyclass(frozen, module = "cairnfs._native")]
pub(crate) struct Reader {
    slot: Slot<Open>,
    /// Outside the lock, so that a child process can read it.
    position: AtomicU64,
    #[pyo3(get)]
    size: u64,
    /// An error if `size` is only an upper bound.
    exact_len: Result<u64>,
    #[pyo3(get)]
    content_id: u64,
}

/// Returns the position after a seek, with Python's values of `whence`.
pub(crate) fn sought(offset: i64, whence: u8, position: u64, size: u64) -> PyResult<u64> {
    let base = [0, position, size].get(usize::from(whence)).copied();
    base.and_then(|base| base.checked_add_signed(offset))
        .ok_or_else(|| PyOSError::new_err((libc::EINVAL, "invalid seek position")))
}

impl Reader {
    pub(crate) fn new(
        (process, cluster): (&'static Process, Cluster),
        path: Path,
        sequential: FileReader,
    ) -> Reader {
        let size = sequential.len();
        let content_id = sequential.id().0;
        let exact_len = sequential.exact_len();
        let slot = Slot::new(process, path, Open { cluster, sequential, end: 0, shared: None });
        Reader { slot, position: AtomicU64::new(0), size, exact_len, content_id }
    }

    /// Returns how many of `wanted` bytes the file has at `at`. A negative number means all.
    fn available(&self, py: Python<'_>, at: u64, wanted: i64) -> PyResult<usize> {
        let size = if at < self.size { self.size } else { self.exact_size(py)? };
        Ok(size.saturating_sub(at).min(u64::try_from(wanted).unwrap_or(u64::MAX)) as usize)
    }

    /// Runs `read` with the position and the number of bytes to read, and advances by the number that it
    /// returns.
    fn advance<T>(
        &self,
        py: Python<'_>,
        wanted: i64,
        read: impl FnOnce(&mut Open, u64, usize) -> PyResult<(T, usize)>,
    ) -> PyResult<T> {
        let mut locked = self.slot.lock(py)?;
        let at = self.tell();
        let (result, count) = read(locked.file()?, at, self.available(py, at, wanted)?)?;
        self.position.store(at + count as u64, Ordering::Relaxed);
        Ok(result)
    }
}

#[pymethods]
impl Reader {
    #[getter]
    fn is_inherited(&self) -> bool {
        !self.slot.process.is_current()
    }

    /// Returns `size`, or raises an error if that is only an upper bound.
    fn exact_size(&self, py: Python<'_>) -> PyResult<u64> {
        self.exact_len.clone().map_err(|error| Failure::from(error).raised(py, &self.slot.path))
    }

    fn tell(&self) -> u64 {
        self.position.load(Ordering::Relaxed)
    }

    fn seek(&self, py: Python<'_>, offset: i64, whence: u8) -> PyResult<u64> {
        self.slot.lock(py)?.file().and_then(|_| {
            let size = if c_int::from(whence) == libc::SEEK_END { self.exact_size(py)? } else { self.size };
            let position = sought(offset, whence, self.tell(), size)?;
            self.position.store(position, Ordering::Relaxed);
            Ok(position)
        })
    }

    fn read<'py>(&self, py: Python<'py>, size: i64) -> PyResult<Bound<'py, PyBytes>> {
        self.advance(py, size, |open, at, count| {
            Ok((new_bytes(py, count, |buffer| self.slot.wait(py, open.fill(at, buffer)))?, count))
        })
    }

    fn readinto(&self, py: Python<'_>, buffer: PyBuffer<u8>) -> PyResult<usize> {
        self.advance(py, buffer.len_bytes() as i64, |open, at, count| {
            with_writable(&buffer, |buffer| self.slot.wait(py, open.fill(at, &mut &mut buffer[..count])))
                .map(|()| (count, count))
        })
    }

    fn readline<'py>(&self, py: Python<'py>, size: i64) -> PyResult<Bound<'py, PyBytes>> {
        self.advance(py, size, |open, at, count| {
            let mut line = Vec::new();
            while line.len() < count && !line.ends_with(b"\n") {
                let bytes = self.slot.wait(py, open.peek(at + line.len() as u64))?;
                let bytes = &bytes[..bytes.len().min(count - line.len())];
                line.extend_from_slice(
                    bytes.split_inclusive(|byte| *byte == b'\n').next().unwrap_or_default(),
                );
            }
            Ok((PyBytes::new(py, &line), line.len()))
        })
    }

    /// Like `read`, but lends the received memory if that has all the bytes.
    fn read_buffer(&self, py: Python<'_>, size: i64) -> PyResult<Buffer> {
        self.advance(py, size, |open, at, count| {
            let read = async {
                if open.end != at {
                    open.end = at + count as u64;
                    return open.sequential.read_at(at, count).await;
                }
                let first = open.peek(at).await?;
                if first.len() >= count {
                    open.end += count as u64;
                    return Ok(first.slice(..count));
                }
                let mut buffer = vec![0; count];
                open.fill(at, &mut buffer.as_mut_slice()).await.map(|()| buffer.into())
            };
            Ok((Buffer(self.slot.wait(py, read)?), count))
        })
    }

    fn read_at<'py>(&self, py: Python<'py>, offset: u64, size: i64) -> PyResult<Bound<'py, PyBytes>> {
        let count = self.available(py, offset, size)?;
        let shared = {
            let mut locked = self.slot.lock(py)?;
            let open = locked.file()?;
            if open.sequential.is_length_unknown() {
                // A reopened reader would take the upper bound for the end of the file.
                return new_bytes(py, count, |buffer| {
                    self.slot.wait(py, read_into(&open.sequential, offset, buffer))
                });
            }
            match &open.shared {
                Some(shared) => shared.clone(),
                None => {
                    let reopened =
                        self.slot.wait(py, open.cluster.reopen(FileId(self.content_id), self.size))?;
                    open.shared.insert(Arc::new(reopened)).clone()
                }
            }
        };
        new_bytes(py, count, |buffer| self.slot.wait(py, read_into(&shared, offset, buffer)))
    }

    fn close(&self, py: Python<'_>) -> PyResult<()> {
        self.slot.discard(py)
    }
}

/// Read-only memory that supports the buffer protocol.
#[pyclass(frozen, module = "cairnfs._native")]
pub(crate) struct Buffer(Bytes);

#[pymethods]
impl Buffer {
    unsafe fn __getbuffer__(
        this: Bound<'_, Self>,
        view: *mut pyo3::ffi::Py_buffer,
        flags: c_int,
    ) -> PyResult<()> {
        let bytes = &this.get().0;
        // SAFETY: the view is read-only and holds a reference to this object, whose bytes never change or
        // move.
        let status = unsafe {
            pyo3::ffi::PyBuffer_FillInfo(
                view,
                this.as_ptr(),
                bytes.as_ptr().cast_mut().cast(),
                bytes.len() as isize,
                1,
                flags,
            )
        };
        if status == 0 { Ok(()) } else { Err(PyErr::fetch(this.py())) }
    }
}
