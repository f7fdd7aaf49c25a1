//! Files that are open for writing: as a stream, or in place.

use std::sync::Arc;

use bytes::Bytes;
use cairn_client::{File, FileAppender, FileWriter};
use pyo3::buffer::PyBuffer;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use tokio::io::AsyncWriteExt;

use crate::convert::{Failure, Path, borrowed, copied};
use crate::overwrite::NewFile;
use crate::process::Process;
use crate::reader::sought;
use crate::slot::Slot;

/// Smaller writes are collected into frames.
const FRAME_BYTES: usize = 64 << 10;
/// A large buffer is copied and sent in parts of this size, so that it is never in memory twice.
const PART_BYTES: usize = 4 << 20;

pub(crate) async fn write_copy(writer: &mut FileWriter, bytes: &[u8]) -> cairn_client::Result<()> {
    for part in bytes.chunks(PART_BYTES) {
        writer.write_bytes(Bytes::copy_from_slice(part)).await?;
    }
    Ok(())
}

pub(crate) enum Sink {
    /// A file that appears when it is closed.
    New(Box<NewFile>),
    /// The end of an existing file.
    End(Box<FileAppender>),
}

impl Sink {
    pub(crate) async fn close(self) -> cairn_client::Result<()> {
        match self {
            Sink::New(file) => file.close().await,
            Sink::End(file) => file.close().await,
        }
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        match self {
            Sink::New(file) if bytes.len() < FRAME_BYTES => file.writer.write_all(bytes).await?,
            Sink::New(file) => write_copy(&mut file.writer, bytes).await?,
            Sink::End(file) => file.write_all(bytes).await?,
        }
        Ok(())
    }
}

#[pyclass(frozen, module = "cairnfs._native")]
pub(crate) struct Writer(Arc<Slot<Sink>>);

impl Writer {
    pub(crate) fn new(process: &'static Process, path: Path, sink: Sink) -> Writer {
        Writer(Arc::new(Slot::new(process, path, sink)))
    }
}

#[pymethods]
impl Writer {
    #[getter]
    fn is_inherited(&self) -> bool {
        !self.0.process.is_current()
    }

    fn write(&self, py: Python<'_>, data: PyBuffer<u8>) -> PyResult<()> {
        let bytes = borrowed(&data)?;
        self.0.change(py, |sink| self.0.wait(py, sink.write(bytes)))
    }

    /// Makes appended data durable. A new file is durable only once it is closed.
    fn flush(&self, py: Python<'_>) -> PyResult<()> {
        self.0.change(py, |sink| match sink {
            Sink::New(_) => Ok(()),
            Sink::End(file) => self.0.wait(py, FileAppender::flush(file)),
        })
    }

    fn close(&self, py: Python<'_>) -> PyResult<()> {
        self.0.take(py)?.map_or(Ok(()), |sink| self.0.wait(py, sink.close()))
    }

    fn store_after_shutdown(&self) {
        crate::unclosed::store_after_shutdown(self.0.clone());
    }

    fn discard(&self, py: Python<'_>) -> PyResult<()> {
        self.0.discard(py)
    }
}

/// A file that is edited in place, and the position in it.
#[pyclass(frozen, module = "cairnfs._native")]
pub(crate) struct Editor(Slot<(File, u64)>);

impl Editor {
    pub(crate) fn new(process: &'static Process, path: Path, file: File) -> Editor {
        Editor(Slot::new(process, path, (file, 0)))
    }
}

#[pymethods]
impl Editor {
    #[getter]
    fn is_inherited(&self) -> bool {
        !self.0.process.is_current()
    }

    fn seek(&self, py: Python<'_>, offset: i64, whence: u8) -> PyResult<u64> {
        let mut locked = self.0.lock(py)?;
        let (file, position) = locked.file()?;
        let size = if i32::from(whence) == libc::SEEK_END { self.0.wait(py, file.len())? } else { 0 };
        *position = sought(offset, whence, *position, size)?;
        Ok(*position)
    }

    fn read<'py>(&self, py: Python<'py>, size: i64) -> PyResult<Bound<'py, PyBytes>> {
        let mut locked = self.0.lock(py)?;
        let (file, position) = locked.file()?;
        let rest = self.0.wait(py, file.len())?.saturating_sub(*position);
        let bytes = self
            .0
            .wait(py, file.read_at(*position, rest.min(u64::try_from(size).unwrap_or(rest)) as usize))?;
        *position += bytes.len() as u64;
        Ok(PyBytes::new(py, &bytes))
    }

    fn write(&self, py: Python<'_>, data: PyBuffer<u8>) -> PyResult<()> {
        let bytes = copied(py, &data)?;
        self.0.change(py, |(file, position)| {
            let end = position.saturating_add(bytes.len() as u64);
            self.0.wait(py, file.write_at(std::mem::replace(position, end), bytes))
        })
    }

    fn truncate(&self, py: Python<'_>, size: u64) -> PyResult<()> {
        self.0.change(py, |(file, _)| self.0.wait(py, file.set_len(size)))
    }

    fn flush(&self, py: Python<'_>) -> PyResult<()> {
        self.0.change(py, |(file, _)| self.0.wait(py, file.sync()))
    }

    fn close(&self, py: Python<'_>) -> PyResult<()> {
        self.0.take(py)?.map_or(Ok(()), |(file, _)| self.0.wait(py, file.close()))
    }

    fn discard(&self, py: Python<'_>) -> PyResult<()> {
        self.0.discard(py)
    }
}
