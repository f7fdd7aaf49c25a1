//! Converts paths, buffers, attributes and errors between Python and the client library.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use bytes::Bytes;
use cairn_client::{BlockLocation, ClientError, FileKind, FileStatus, MasterError, Reason, name};
use pyo3::buffer::PyBuffer;
use pyo3::exceptions::{PyOSError, PyTypeError};
use pyo3::prelude::*;
use pyo3::types::PyDict;

/// A path in the cluster, in its escaped form. Python sees bytes that are not UTF-8 as surrogates, as it does
/// for local files.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Path(pub(crate) String);

impl Path {
    pub(crate) fn os(&self) -> OsString {
        os(&self.0)
    }
}

pub(crate) fn os(escaped: &str) -> OsString {
    OsString::from_vec(name::unescape(escaped).into_owned())
}

impl FromPyObject<'_, '_> for Path {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Path> {
        Ok(Path(name::escape(object.extract::<OsString>()?.as_bytes()).into_owned()))
    }
}

/// Copies a buffer, so that the caller may reuse it as soon as the call returns.
pub(crate) fn copied(py: Python<'_>, buffer: &PyBuffer<u8>) -> PyResult<Bytes> {
    buffer.to_vec(py).map(Bytes::from)
}

/// Returns the memory of a buffer, for a call that copies it piece by piece.
pub(crate) fn borrowed(buffer: &PyBuffer<u8>) -> PyResult<&[u8]> {
    let memory =
        buffer.as_slice_ptr().ok_or_else(|| PyTypeError::new_err("the buffer must be contiguous"))?;
    // SAFETY: the export keeps the memory in place. As with `os.write`, the caller must not let other threads
    // change it during the call.
    Ok(unsafe { memory.as_ref() })
}

/// Runs `fill` on the memory of a writable buffer.
pub(crate) fn with_writable<R>(
    buffer: &PyBuffer<u8>,
    fill: impl FnOnce(&mut [u8]) -> PyResult<R>,
) -> PyResult<R> {
    let memory = buffer.as_slice_ptr().filter(|_| !buffer.readonly());
    let mut memory =
        memory.ok_or_else(|| PyTypeError::new_err("the buffer must be writable and contiguous"))?;
    // SAFETY: the export keeps the memory in place. As with `os.readv`, the caller must not let other threads
    // use it during the call.
    fill(unsafe { memory.as_mut() })
}

/// Returns the dictionary that fsspec's `info` returns.
pub(crate) fn info<'py>(py: Python<'py>, status: &FileStatus) -> PyResult<Bound<'py, PyDict>> {
    let kind = match status.kind {
        _ if status.directory => "directory",
        FileKind::Regular => "file",
        FileKind::Link => "link",
        _ => "other",
    };
    let info = PyDict::new(py);
    let modified = status.modified_at().as_nanos();
    info.set_item("name", os(&status.path))?;
    info.set_item("type", kind)?;
    info.set_item("size", if kind == "file" { status.length } else { 0 })?;
    info.set_item("mtime", modified as f64 / 1e9)?;
    info.set_item("mode", status.mode)?;
    info.set_item("owner", &status.owner)?;
    info.set_item("group", &status.group)?;
    info.set_item("content_id", status.id.0)?;
    if status.kind == FileKind::Link {
        info.set_item("destination", OsString::from_vec(name::unescape_target(&status.notes).into_owned()))?;
    }
    Ok(info)
}

/// The fields of `cairnfs.Block`, with those of each `cairnfs.Replica`.
pub(crate) type Block = (u64, u64, Vec<(String, String, String)>, bool);

pub(crate) fn block(block: BlockLocation) -> Block {
    let replicas =
        block.replicas.into_iter().map(|replica| (replica.host, replica.address.to_string(), replica.rack));
    (block.offset, block.length, replicas.collect(), block.is_corrupt)
}

/// An error of the cluster, or of a local file.
pub(crate) enum Failure {
    Cluster(ClientError),
    Local(std::io::Error, std::path::PathBuf),
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Failure {
        Failure::Cluster(error)
    }
}

/// For the streams of the client library, which wrap a [`ClientError`].
impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Failure {
        error.downcast().map_or_else(|error| Failure::Local(error, Default::default()), Failure::Cluster)
    }
}

impl Failure {
    /// Returns the `OSError` for this failure of an operation on `path`.
    pub(crate) fn raised(&self, py: Python<'_>, path: &Path) -> PyErr {
        let error = match self {
            Failure::Cluster(error) => error,
            Failure::Local(error, path) => {
                return PyOSError::new_err((
                    error.raw_os_error().unwrap_or(libc::EIO),
                    error.to_string(),
                    path.clone().into_os_string(),
                ));
            }
        };
        let errno = match error {
            ClientError::Master(MasterError::NotEnoughServers { .. }) => libc::ENOSPC,
            error => cairn_client::errno(error),
        };
        let arguments = (errno, name::printable(&error.to_string()).into_owned(), path.os());
        let new_exception =
            |class: &str| py.import("cairnfs.errors")?.getattr(class)?.call1(arguments.clone());
        let exception = match error {
            ClientError::LengthDiffers { length, .. } => new_exception("LengthMismatch")
                .and_then(|raised| raised.setattr("length", length).map(|()| raised)),
            ClientError::Master(MasterError::Taken { term: 1.., .. }) => new_exception("Fenced"),
            _ if error.reason() == Some(Reason::CursorExpired) => new_exception("CursorExpired"),
            _ => return PyOSError::new_err(arguments),
        };
        exception.map_or_else(|failed| failed, PyErr::from_value)
    }
}
