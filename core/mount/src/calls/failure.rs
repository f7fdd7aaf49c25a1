//! The reasons for which a call fails. The FUSE mount translates them to errno values.

use alloc::boxed::Box;
use alloc::string::ToString;

use cairn_core_types::error::{ClientError, MasterError};
use cairn_core_types::id::FileId;

/// The reason for which a call has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The cluster has rejected a request, or has not responded.
    Cluster(ClientError),
    /// A file could not get a new name, because its buffered data could not be stored first.
    Unstored(Box<Failure>),
    /// The kernel has relied on an outdated cache. It looks up the whole path again and repeats the call
    /// once.
    Stale,
    /// The name cannot exist.
    NotFound,
    /// The file's mode and ACL deny the access.
    Denied,
    /// The call would change a snapshot.
    ReadOnly,
    /// A hard link would leave a snapshot.
    CrossDevice,
    /// The masters or the type of the file do not support the call.
    Unsupported,
    /// The cluster is full.
    NoSpace,
    /// The program was killed while it waited.
    Interrupted,
    /// The masters have been unreachable for the timeout.
    Unavailable,
}

/// Returns whether there is no such file.
pub fn is_missing(error: &ClientError) -> bool {
    matches!(error, ClientError::Master(MasterError::NotFound(_) | MasterError::NotADirectory(_)))
}

/// Returns whether the error says that the file with this id no longer exists.
pub fn is_gone(error: &ClientError, file: FileId) -> bool {
    matches!(error, ClientError::Master(MasterError::NotFound(name)) if *name == file.to_string())
}

/// Returns whether the master has rejected a path as one that no file can have.
pub(super) fn is_invalid_path(error: &ClientError) -> bool {
    matches!(error, ClientError::Master(MasterError::InvalidPath { .. } | MasterError::InvalidArgument(_)))
}
