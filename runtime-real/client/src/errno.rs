//! Maps errors to the errno values of Linux.

use cairn_core_types::error::{ClientError, MasterError, Reason};
use nix::errno::Errno;

/// Returns the errno that describes an error best. It is `ENOENT` only if the master has said that the file
/// does not exist.
pub fn errno(error: &ClientError) -> i32 {
    (match error {
        ClientError::Master(error) => of_master(error),
        ClientError::Stale(_) => Errno::ESTALE,
        ClientError::Timeout(_) => Errno::ETIMEDOUT,
        ClientError::BadHandle => Errno::EBADF,
        _ => Errno::EIO,
    }) as i32
}

fn of_master(error: &MasterError) -> Errno {
    match (error.reason(), error) {
        (Some(Reason::NameTooLong | Reason::DescendantPathTooLong), _) => Errno::ENAMETOOLONG,
        (Some(Reason::NotOwner), _) => Errno::EPERM,
        (Some(Reason::ReadOnlySnapshot), _) => Errno::EROFS,
        (Some(Reason::HasSnapshots), _) => Errno::EBUSY,
        (Some(Reason::QuotaExceeded), _) => Errno::EDQUOT,
        (Some(Reason::TooManyLinks), _) => Errno::EMLINK,
        (Some(Reason::TooManyExtents), _) => Errno::EFBIG,
        (_, MasterError::NotFound(_)) => Errno::ENOENT,
        (_, MasterError::InvalidPath { .. } | MasterError::InvalidArgument(_)) => Errno::EINVAL,
        (_, MasterError::NotADirectory(_)) => Errno::ENOTDIR,
        (_, MasterError::IsADirectory(_)) => Errno::EISDIR,
        (_, MasterError::AlreadyExists(_)) => Errno::EEXIST,
        (_, MasterError::NotEmpty(_)) => Errno::ENOTEMPTY,
        // The locks that guarded the write have expired.
        (_, MasterError::Taken { term: 0, .. }) => Errno::ESTALE,
        (_, MasterError::Taken { .. }) => Errno::EBUSY,
        (_, MasterError::PermissionDenied { .. } | MasterError::NotAdmitted(_)) => Errno::EACCES,
        _ => Errno::EIO,
    }
}
