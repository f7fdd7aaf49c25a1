//! Errors and attributes in the kernel's words.

use std::ffi::OsStr;
use std::time::{Duration, SystemTime};

use cairn_client::{ClientError, FileId, MasterError, Reason};
use cairn_core::message::FileKind;
use cairn_core::mount::Known;
use fuser::asynchronous::EntryResponse;
use fuser::{Errno, FileAttr, FileType, Generation, INodeNo};

/// For so long the kernel believes what it was told of a name and a file.
pub(super) const BELIEVED: Duration = Duration::from_secs(1);
const BLOCK: u64 = 512;

/// What programs are told of an error. What they can't tell apart is in the log.
pub(super) fn errno(error: &ClientError) -> Errno {
    let ClientError::Master(refused) = error else {
        if let ClientError::Stale(_) = error {
            return Errno::ESTALE;
        }
        tracing::warn!("{error}");
        return Errno::EIO;
    };
    match refused.reason() {
        Some(Reason::NameTooLong | Reason::DescendantPathTooLong) => return Errno::ENAMETOOLONG,
        Some(Reason::NotOwner) => return Errno::EPERM,
        Some(Reason::ReadOnlySnapshot) => return Errno::EROFS,
        Some(Reason::HasSnapshots) => return Errno::EBUSY,
        Some(Reason::TooManyLinks) => return Errno::EMLINK,
        Some(Reason::TooManyExtents) => return Errno::EFBIG,
        _ => {}
    }
    match refused {
        // There can be no such file either.
        MasterError::NotFound(_) => Errno::ENOENT,
        MasterError::InvalidPath { .. } => Errno::EINVAL,
        MasterError::NotADirectory(_) => Errno::ENOTDIR,
        MasterError::IsADirectory(_) => Errno::EISDIR,
        MasterError::AlreadyExists(_) => Errno::EEXIST,
        MasterError::NotEmpty(_) => Errno::ENOTEMPTY,
        // Locks have ended under which it was to be written.
        MasterError::Taken { term: 0, .. } => Errno::ESTALE,
        MasterError::Taken { .. } => Errno::EBUSY,
        MasterError::PermissionDenied { .. } | MasterError::NotAdmitted(_) => Errno::EACCES,
        MasterError::InvalidArgument(_) => {
            tracing::warn!("{error}");
            Errno::EINVAL
        }
        _ => {
            tracing::warn!("{error}");
            Errno::EIO
        }
    }
}

/// The same for `read`, `write`, `fsync` and `close`, whose callers know of no names and permissions.
pub(super) fn of_bytes(error: Errno) -> Errno {
    match error {
        Errno::ENOENT => Errno::ESTALE,
        Errno::ENOSPC | Errno::EFBIG | Errno::EINTR | Errno::ESTALE | Errno::EIO => error,
        other => {
            tracing::warn!("an open file can't be used: {}", std::io::Error::from_raw_os_error(other.code()));
            Errno::EIO
        }
    }
}

/// Whether it is in a snapshot, or a list of them.
pub(super) fn is_past(file: FileId) -> bool {
    file.of_present() != file
}

/// Whether there can be an extended attribute with this name.
pub(super) fn is_xattr(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(b"user.")
}

pub(super) fn file_type(known: &Known) -> FileType {
    match known.kind {
        _ if known.directory => FileType::Directory,
        FileKind::Regular => FileType::RegularFile,
        FileKind::Link => FileType::Symlink,
        FileKind::Fifo => FileType::NamedPipe,
        FileKind::Socket => FileType::Socket,
        FileKind::CharDevice => FileType::CharDevice,
        FileKind::BlockDevice => FileType::BlockDevice,
    }
}

pub(super) fn kind_of(file_type: FileType) -> Option<FileKind> {
    match file_type {
        FileType::RegularFile => Some(FileKind::Regular),
        FileType::Symlink => Some(FileKind::Link),
        FileType::NamedPipe => Some(FileKind::Fifo),
        FileType::Socket => Some(FileKind::Socket),
        FileType::CharDevice => Some(FileKind::CharDevice),
        FileType::BlockDevice => Some(FileKind::BlockDevice),
        FileType::Directory => None,
    }
}

pub(super) fn attributes(number: u64, known: &Known) -> FileAttr {
    let modified: SystemTime = known.modified.into();
    FileAttr {
        ino: INodeNo(number),
        size: known.length,
        blocks: match known {
            Known { directory: true, .. } => 0,
            // `cp` and `tar` look for holes only where blocks are missing. How many are, nobody has counted.
            Known { is_sparse: true, .. } => (known.length / BLOCK).saturating_sub(1).max(1),
            _ => known.length.div_ceil(BLOCK),
        },
        atime: modified,
        mtime: modified,
        ctime: known.changed.into(),
        crtime: modified,
        kind: file_type(known),
        perm: known.mode,
        // Of a directory it would count those in it, and 1 says that nobody has counted.
        nlink: known.names,
        uid: known.owner.0,
        gid: known.owner.1,
        rdev: device(known.device),
        blksize: 128 * 1024,
        flags: 0,
    }
}

/// Major and minor number as the kernel packs them.
fn device((major, minor): (u32, u32)) -> u32 {
    (minor & 0xff) | (major << 8) | ((minor & !0xff) << 12)
}

/// The other way round.
pub(super) fn major_minor(device: u32) -> (u32, u32) {
    ((device >> 8) & 0xfff, (device & 0xff) | ((device >> 12) & 0xfff00))
}

/// What the kernel hears of a name. If that may be out of date, it is to ask for the name before it uses it.
pub(super) fn entry(number: u64, known: &Known, is_old: bool) -> EntryResponse {
    let name = if is_old { Duration::ZERO } else { BELIEVED };
    // What is in a snapshot shows another number than the kernel has for it, and only a question for its attributes can tell that.
    let file = if is_past(FileId(number)) { Duration::ZERO } else { name };
    // Numbers are never used again.
    EntryResponse::new(file, name, attributes(number, known), Generation(0))
}

#[cfg(test)]
mod tests {
    #[test]
    fn devices_come_back() {
        for numbers in [(8, 1), (0xfff, 0xf_ffff), (0, 0), (259, 300)] {
            assert_eq!(super::major_minor(super::device(numbers)), numbers);
        }
    }
}
