//! The log file of a mount in the background. Several mounts can share it, and any of them rotates it.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, OFlags, flock};

use crate::rescue;

/// A log of this size replaces the previous one.
const MAX_BYTES: u64 = 1 << 20;

/// An open log of bounded size.
#[derive(Debug)]
pub struct LogFile {
    file: File,
    /// Where it is opened again, and the mode of a new file. A device or a pipe stays open instead.
    place: Option<(PathBuf, u32)>,
}

impl LogFile {
    /// Opens the default log, next to the mount's rescue directories, which it names.
    ///
    /// # Errors
    /// No private directory exists or can be created.
    pub fn default_of(rescue_dir: Option<&Path>, mount_point: &Path) -> io::Result<LogFile> {
        // A fixed name is not safe in a directory that all users can write to.
        let is_private = |parent: &PathBuf| {
            !std::fs::metadata(parent).is_ok_and(|metadata| metadata.permissions().mode() & 0o002 != 0)
        };
        let parent = rescue::parents(rescue_dir, mount_point).into_iter().find(is_private);
        let parent = parent.ok_or(io::ErrorKind::NotFound)?;
        DirBuilder::new().recursive(true).mode(0o700).create(&parent)?;
        let path = parent.join("cairn-mount.log");
        Ok(LogFile { file: open(&path, 0o600)?, place: Some((path, 0o600)) })
    }

    /// Opens the file that the user has chosen.
    ///
    /// # Errors
    /// The file cannot be opened.
    pub fn chosen(path: &Path, mount_point: &Path) -> io::Result<LogFile> {
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        let metadata = file.metadata()?;
        // The mount is about to hide a file below its mount point.
        let path =
            path.canonicalize().ok().filter(|path| metadata.is_file() && !path.starts_with(mount_point));
        Ok(LogFile { file, place: path.map(|path| (path, metadata.mode() & 0o666)) })
    }

    /// Returns the file to write to.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Makes room for the next message. Call it for each one, because another mount or `logrotate` may have
    /// moved the file.
    pub fn rotate(&mut self) {
        let reopened = self.place.as_ref().map(|(path, mode)| open_with_room(path, *mode));
        if let Some(Ok(file)) = reopened {
            self.file = file;
        } else if self.file.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.len() >= MAX_BYTES)
        {
            // It cannot be renamed, so this is the only way to bound it.
            let _ = self.file.set_len(0);
        }
    }
}

fn open_with_room(path: &Path, mode: u32) -> io::Result<File> {
    let file = open(path, mode)?;
    let opened = file.metadata()?;
    // Two mounts that both renamed it would replace the full log with an empty one. A stopped mount must not
    // block the others.
    if opened.len() < MAX_BYTES
        || flock(&file, FlockOperation::NonBlockingLockExclusive) == Err(rustix::io::Errno::WOULDBLOCK)
    {
        return Ok(file);
    }
    if std::fs::symlink_metadata(path).is_ok_and(|current| current.ino() == opened.ino()) {
        std::fs::rename(path, path.with_added_extension("1"))?;
    }
    open(path, mode)
}

fn open(path: &Path, mode: u32) -> io::Result<File> {
    let no_links = OFlags::NOFOLLOW.bits().cast_signed();
    OpenOptions::new().create(true).append(true).mode(mode).custom_flags(no_links).open(path)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    const MOUNT_POINT: &str = "/mount";

    /// Writes a quarter of the maximum size.
    fn log_message(log: &mut LogFile, number: u8) {
        log.rotate();
        log.file().write_all(&vec![number; 1 << 18]).unwrap();
    }

    fn messages(path: impl AsRef<Path>) -> Vec<u8> {
        let mut bytes = std::fs::read(path).unwrap();
        bytes.dedup();
        bytes
    }

    #[test]
    fn mounts_that_share_a_log_keep_one_full_predecessor() {
        let directory = tempfile::tempdir().unwrap();
        let mut logs =
            [(); 2].map(|()| LogFile::default_of(Some(directory.path()), Path::new(MOUNT_POINT)).unwrap());
        (0..14).for_each(|number| log_message(&mut logs[usize::from(number % 2)], number));
        assert_eq!(messages(directory.path().join("cairn-mount.log.1")), [8, 9, 10, 11]);
        assert_eq!(messages(directory.path().join("cairn-mount.log")), [12, 13]);
    }

    #[test]
    fn chosen_log_is_rotated_behind_its_link_and_created_again_after_a_move() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name| directory.path().join(name);
        std::os::unix::fs::symlink("target.txt", at("link")).unwrap();
        let mut log = LogFile::chosen(&at("link"), Path::new(MOUNT_POINT)).unwrap();
        (0..5).for_each(|number| log_message(&mut log, number));
        assert_eq!(messages(at("target.txt.1")), [0, 1, 2, 3]);
        std::fs::rename(at("target.txt"), at("moved")).unwrap();
        log_message(&mut log, 5);
        assert_eq!([messages(at("moved")), messages(at("link"))], [[4], [5]]);
    }

    #[test]
    fn log_that_cannot_be_renamed_is_emptied() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::create_dir(directory.path().join("log.1")).unwrap();
        let mut log = LogFile::chosen(&directory.path().join("log"), Path::new(MOUNT_POINT)).unwrap();
        (0..6).for_each(|number| log_message(&mut log, number));
        assert_eq!(messages(directory.path().join("log")), [4, 5]);
    }
}
