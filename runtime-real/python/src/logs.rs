//! Appending records to a log, and following one.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use cairn_client::{ClientError, FileAppender, FileFollower, Result};
use pyo3::buffer::PyBuffer;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use crate::convert::{Failure, Path, copied};
use crate::process::Process;
use crate::slot::Slot;

const MAX_RECORD_BYTES: usize = 16 << 20;
const MAX_RECORDS_IN_FLIGHT: usize = 4_096;

#[pyclass(frozen, module = "cairnfs._native")]
pub(crate) struct Log {
    slot: Slot<FileAppender>,
    #[pyo3(get)]
    opened_at: u64,
}

impl Log {
    pub(crate) fn new(process: &'static Process, path: Path, appender: FileAppender, opened_at: u64) -> Log {
        Log { opened_at, slot: Slot::new(process, path, appender) }
    }
}

fn record(py: Python<'_>, buffer: &PyBuffer<u8>) -> PyResult<Bytes> {
    match buffer.len_bytes() {
        1..=MAX_RECORD_BYTES => copied(py, buffer),
        length => {
            Err(PyValueError::new_err(format!("a record must have 1 byte to 16 MiB, not {length} bytes")))
        }
    }
}

async fn append_all(appender: &FileAppender, records: Vec<Bytes>) -> Result<Vec<u64>> {
    let mut offsets = Vec::with_capacity(records.len());
    let mut running = VecDeque::new();
    let mut records = records.into_iter();
    loop {
        running.extend(
            records
                .by_ref()
                .take(MAX_RECORDS_IN_FLIGHT - running.len())
                .map(|record| appender.append(record)),
        );
        let Some(first) = running.pop_front() else { return Ok(offsets) };
        offsets.push(first.await?);
    }
}

#[pymethods]
impl Log {
    fn append(&self, py: Python<'_>, data: PyBuffer<u8>, expected_length: Option<u64>) -> PyResult<u64> {
        let record = record(py, &data)?;
        let appended = self.slot.change(py, |appender| {
            let appending = match expected_length {
                Some(length) => appender.append_at(length, record),
                None => appender.append(record),
            };
            match self.slot.process.wait(py, appending)? {
                // Nothing was appended, so the log stays usable.
                outcome @ (Ok(_) | Err(ClientError::LengthDiffers { .. })) => Ok(outcome),
                Err(error) => Err(Failure::from(error).raised(py, &self.slot.path)),
            }
        });
        appended?.map_err(|error| Failure::from(error).raised(py, &self.slot.path))
    }

    fn append_many(&self, py: Python<'_>, data: Vec<PyBuffer<u8>>) -> PyResult<Vec<u64>> {
        let records = data.iter().map(|buffer| record(py, buffer)).collect::<PyResult<Vec<Bytes>>>()?;
        self.slot.change(py, |appender| self.slot.wait(py, append_all(appender, records)))
    }

    fn close(&self, py: Python<'_>) -> PyResult<()> {
        // Every record has been acknowledged or reported as failed, so only an open log has anything left to
        // do.
        if !self.slot.process.is_current() || self.slot.lock(py)?.file().is_err() {
            return self.slot.discard(py);
        }
        self.slot.take(py)?.map_or(Ok(()), |appender| self.slot.wait(py, appender.close()))
    }
}

#[pyclass(frozen, module = "cairnfs._native")]
pub(crate) struct Follower(Slot<FileFollower>);

impl Follower {
    pub(crate) fn new(process: &'static Process, path: Path, follower: FileFollower) -> Follower {
        Follower(Slot::new(process, path, follower))
    }
}

#[pymethods]
impl Follower {
    /// Returns the next bytes, or none if `timeout_ms` passes first.
    fn read<'py>(&self, py: Python<'py>, timeout_ms: Option<u64>) -> PyResult<Bound<'py, PyBytes>> {
        let mut locked = self.0.lock(py)?;
        let next = locked.file()?.next_bytes();
        let limit = timeout_ms.map_or(Duration::MAX, Duration::from_millis);
        let bytes =
            self.0.wait(py, async { tokio::time::timeout(limit, next).await.unwrap_or(Ok(Bytes::new())) })?;
        Ok(PyBytes::new(py, &bytes))
    }
}
