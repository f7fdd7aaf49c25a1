//! The default log of a mount in the background. All mounts of a user share it, and any of them rotates it.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, OFlags, flock};

use crate::rescue;

/// A log of this size replaces the previous one.
const MAX_BYTES: u64 = 1 << 20;

/// The place of the default log.
#[derive(Debug)]
pub struct DefaultLog(PathBuf);

impl DefaultLog {
    /// Chooses the place: next to the mount's rescue directories, which the log names.
    ///
    /// # Errors
    /// No private directory exists or can be created.
    pub fn locate(rescue_dir: Option<&Path>, mount_point: &Path) -> io::Result<DefaultLog> {
        // A fixed name is not safe in a directory that all users can write to.
        let is_private = |parent: &PathBuf| {
            !std::fs::metadata(parent).is_ok_and(|metadata| metadata.permissions().mode() & 0o002 != 0)
        };
        let parent = rescue::parents(rescue_dir, mount_point).into_iter().find(is_private);
        let parent = parent.ok_or(io::ErrorKind::NotFound)?;
        DirBuilder::new().recursive(true).mode(0o700).create(&parent)?;
        Ok(DefaultLog(parent.join("cairn-mount.log")))
    }

    /// Opens the file to which the next message belongs. Call it for each message, because another mount may have rotated the log.
    ///
    /// # Errors
    /// The log cannot be created or rotated.
    pub fn open(&self) -> io::Result<File> {
        let file = self.open_current()?;
        let opened = file.metadata()?;
        // Two mounts that both renamed it would replace the full log with an empty one. A stopped mount must not block the others.
        if opened.len() < MAX_BYTES
            || flock(&file, FlockOperation::NonBlockingLockExclusive) == Err(rustix::io::Errno::WOULDBLOCK)
        {
            return Ok(file);
        }
        if std::fs::symlink_metadata(&self.0).is_ok_and(|current| current.ino() == opened.ino()) {
            std::fs::rename(&self.0, self.0.with_extension("log.1"))?;
        }
        self.open_current()
    }

    fn open_current(&self) -> io::Result<File> {
        let no_links = OFlags::NOFOLLOW.bits().cast_signed();
        OpenOptions::new().create(true).append(true).mode(0o600).custom_flags(no_links).open(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn mounts_that_share_a_log_keep_one_full_predecessor() {
        let directory = tempfile::tempdir().unwrap();
        let logs = [(); 2].map(|()| DefaultLog::locate(Some(directory.path()), Path::new("/mount")).unwrap());
        for number in 0..14 {
            logs[usize::from(number % 2)].open().unwrap().write_all(&vec![number; 1 << 18]).unwrap();
        }
        let messages = |name| {
            let mut bytes = std::fs::read(directory.path().join(name)).unwrap();
            bytes.dedup();
            bytes
        };
        assert_eq!(messages("cairn-mount.log.1"), [8, 9, 10, 11]);
        assert_eq!(messages("cairn-mount.log"), [12, 13]);
    }
}
