//! Reading a change feed.

use std::ffi::OsString;
use std::time::Duration;

use cairn_client::{FeedCursor, FeedStart, Watch};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use crate::convert::{Path, os};
use crate::process::Process;
use crate::slot::Slot;

/// The cursor, the time in milliseconds, the kind, the path and the former path.
type Event = (String, u64, &'static str, OsString, Option<OsString>);

/// The path, the size limit, the group, the used size, and the oldest and newest cursors.
pub(crate) type Feed = (OsString, u64, Option<String>, u64, String, String);

pub(crate) fn parse_start(text: &str) -> PyResult<FeedStart> {
    match text {
        "oldest" => Ok(FeedStart::Oldest),
        "now" => Ok(FeedStart::Now),
        _ => match text.parse::<FeedCursor>() {
            Ok(cursor) => Ok(FeedStart::Cursor(cursor)),
            Err(error) => Err(PyValueError::new_err(error.to_string())),
        },
    }
}

#[pyclass(frozen, module = "cairnfs._native")]
pub(crate) struct Watcher(Slot<Watch>);

impl Watcher {
    pub(crate) fn new(process: &'static Process, path: Path, watch: Watch) -> Watcher {
        Watcher(Slot::new(process, path, watch))
    }
}

#[pymethods]
impl Watcher {
    fn cursor(&self, py: Python<'_>) -> PyResult<String> {
        let mut locked = self.0.lock(py)?;
        Ok(locked.file()?.cursor().to_string())
    }

    /// Returns the next event, or none if `timeout_ms` passes first.
    fn read(&self, py: Python<'_>, timeout_ms: Option<u64>) -> PyResult<Option<Event>> {
        let mut locked = self.0.lock(py)?;
        let next = locked.file()?.next_event();
        let limit = timeout_ms.map_or(Duration::MAX, Duration::from_millis);
        let event = self.0.wait(py, async { tokio::time::timeout(limit, next).await.ok().transpose() })?;
        Ok(event.map(|event| {
            let old_path = event.old_path.as_deref().map(os);
            (event.cursor.to_string(), event.at.0, event.kind.name(), os(&event.path), old_path)
        }))
    }
}
