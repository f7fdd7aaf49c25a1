//! The native module of the Python package `cairnfs`. It offers the client library's calls in blocking form;
//! `cairnfs/` builds the public classes on them.

mod batches;
mod client;
mod convert;
mod feeds;
mod logs;
mod memory;
mod overwrite;
mod process;
mod reader;
mod slot;
mod unclosed;
mod writers;

#[pyo3::pymodule]
mod _native {
    use pyo3::pyfunction;

    #[pymodule_export]
    use super::{
        client::Client, feeds::Watcher, logs::Follower, logs::Log, reader::Buffer, reader::Reader,
        unclosed::Finalizer, writers::Editor, writers::Writer,
    };

    /// Returns the mode for a copy of a local file that has `mode` and the ACL attribute `acl`.
    #[pyfunction]
    fn mode_without_acl(mode: u16, acl: &[u8]) -> u16 {
        cairn_client::mode_without_acl(mode, acl)
    }

    #[pymodule_init]
    fn init(_module: &pyo3::Bound<'_, pyo3::types::PyModule>) -> pyo3::PyResult<()> {
        super::process::watch_forks()
    }
}
