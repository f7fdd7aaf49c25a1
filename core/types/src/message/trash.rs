//! Deletion of files, and the entries of the trash.

use alloc::string::String;
use serde::{Deserialize, Serialize};

use crate::error::MasterError;
use crate::id::{FileId, TrashId};
use crate::time::UnixMs;

/// A file to move to the trash.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FileToDelete {
    /// The path of the file.
    pub path: String,
    /// If set, delete the file only if it still has this id.
    pub only: Option<FileId>,
}

/// The result for one file of a batch deletion. It omits the path, which the caller knows, because the master
/// retains responses for retries and paths are long.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Deletion {
    /// The file was moved to this trash entry.
    Trashed(TrashId),
    /// The file does not exist.
    NotThere,
    /// The path names a different file, which was not deleted.
    Changed,
    /// The deletion failed with this error.
    Refused(MasterError),
}

impl Deletion {
    /// Converts a result, removing the path from its error.
    pub fn of(result: Result<TrashId, MasterError>) -> Deletion {
        match result {
            Ok(entry) => Deletion::Trashed(entry),
            Err(MasterError::NotFound(_) | MasterError::NotADirectory(_)) => Deletion::NotThere,
            Err(MasterError::Changed(_)) => Deletion::Changed,
            Err(MasterError::IsADirectory(_)) => Deletion::Refused(MasterError::IsADirectory(String::new())),
            Err(MasterError::PermissionDenied { needs, .. }) => {
                Deletion::Refused(MasterError::PermissionDenied { path: String::new(), needs })
            }
            Err(MasterError::InvalidPath { reason, .. }) => {
                Deletion::Refused(MasterError::InvalidPath { path: String::new(), reason })
            }
            Err(error) => Deletion::Refused(error),
        }
    }

    /// Converts back to a result, restoring `path` in the error.
    pub fn at(self, path: &str) -> Result<TrashId, MasterError> {
        Err(match self {
            Deletion::Trashed(entry) => return Ok(entry),
            Deletion::NotThere => MasterError::NotFound(path.into()),
            Deletion::Changed => MasterError::Changed(path.into()),
            Deletion::Refused(MasterError::IsADirectory(_)) => MasterError::IsADirectory(path.into()),
            Deletion::Refused(MasterError::PermissionDenied { needs, .. }) => {
                MasterError::PermissionDenied { path: path.into(), needs }
            }
            Deletion::Refused(MasterError::InvalidPath { reason, .. }) => {
                MasterError::InvalidPath { path: path.into(), reason }
            }
            Deletion::Refused(error) => error,
        })
    }
}

/// A deleted file or directory that can still be restored.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct TrashEntry {
    /// The id of the entry.
    pub id: TrashId,
    /// The original path.
    pub path: String,
    /// When it was deleted.
    pub deleted: UnixMs,
    /// When it will be deleted permanently.
    pub expires: UnixMs,
    /// Whether it is a directory.
    pub directory: bool,
    /// The user that deleted it.
    pub by: String,
    /// The disk space that it uses, counting all replicas.
    pub bytes: u64,
}
