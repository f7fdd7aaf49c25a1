//! One held file: what it should contain, how it differs from that, and how to put it back.

use std::collections::VecDeque;
use std::fs::{File, Permissions};
use std::io::{self, Read, Seek, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::sync::Arc;

use bytes::Bytes;
use rustix::fs::{AtFlags, Mode, OFlags, Stat, fsync, openat, renameat, statat, unlinkat};
use rustix::io::Errno;

use crate::directory::DataDir;
use crate::page_cache::hint;

/// How much of the end of a file is kept in memory. A log that is truncated while it grows regains its length
/// with the next write, so only its content shows the gap.
const TAIL_BYTES: usize = 64 * 1024;
/// The permission bits that let the owner read and write.
const OWNER_ACCESS: u32 = 0o600;

/// An open file, and the end of what was written to it.
#[derive(Clone, Debug)]
pub(super) struct HeldFile {
    pub(super) file: Arc<File>,
    pub(super) is_writable: bool,
    /// Some of its content is lost, which only the state machine can make up for.
    pub(super) is_overwritten: bool,
    mode: u32,
    length: u64,
    /// The bytes that precede `length`.
    tail: VecDeque<u8>,
}

/// What has happened to a held file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Removed,
    /// Its name leads to another file.
    Replaced,
    /// The file itself was changed, and now has this length.
    Overwritten(u64),
    WriteProtected,
}

/// Returns whether `found` describes the file that is open as `file`.
pub(crate) fn is_same_file(file: &File, found: &Stat) -> io::Result<bool> {
    let opened = rustix::fs::fstat(file)?;
    Ok((opened.st_dev, opened.st_ino) == (found.st_dev, found.st_ino))
}

impl HeldFile {
    pub(super) fn new(file: Arc<File>, is_writable: bool) -> io::Result<HeldFile> {
        let metadata = file.metadata()?;
        let length = metadata.len();
        let mut tail = vec![0; length.min(TAIL_BYTES as u64) as usize];
        let start = length - tail.len() as u64;
        // A bad sector is for the state machine to handle, when it reads the file.
        if file.read_exact_at(&mut tail, start).is_err() {
            tail.clear();
        }
        let mode = metadata.mode() & 0o777;
        Ok(HeldFile { file, is_writable, is_overwritten: false, mode, length, tail: tail.into() })
    }

    /// Opens an existing file, for writing if that is permitted.
    pub(super) fn open(directory: &DataDir, name: &str) -> io::Result<HeldFile> {
        let open =
            |access| openat(directory.fd(), name, access | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty());
        // Updating the access time could make a read of cached pages wait for the disk.
        match open(OFlags::RDWR | OFlags::NOATIME).or_else(|_| open(OFlags::RDWR)) {
            Ok(file) => HeldFile::new(Arc::new(file.into()), true),
            Err(_) => HeldFile::new(Arc::new(open(OFlags::RDONLY)?.into()), false),
        }
    }

    pub(super) fn on_write(&mut self, offset: u64, data: &[Bytes], is_complete: bool) {
        let end = offset + data.iter().map(|bytes| bytes.len() as u64).sum::<u64>();
        if !is_complete {
            return self.on_truncate(offset.min(self.length));
        }
        if end < self.length {
            let after_write = usize::try_from(self.length - end).unwrap_or(usize::MAX);
            return self.keep_last(after_write);
        }
        self.on_truncate(offset);
        for bytes in data {
            self.tail.extend(&bytes[bytes.len().saturating_sub(TAIL_BYTES)..]);
        }
        self.length = end;
        self.keep_last(TAIL_BYTES);
    }

    pub(super) fn on_truncate(&mut self, length: u64) {
        let kept =
            self.length.checked_sub(length).map_or(0, |cut| (self.tail.len() as u64).saturating_sub(cut));
        self.tail.truncate(kept as usize);
        self.length = length;
    }

    fn keep_last(&mut self, bytes: usize) {
        self.tail.drain(..self.tail.len().saturating_sub(bytes));
    }

    /// Returns whether memory has all of the content.
    pub(super) fn is_in_memory(&self) -> bool {
        self.tail.len() as u64 == self.length
    }

    /// Compares the file with what `name` leads to. Errors of the disk are left to the state machine's
    /// operations.
    pub(super) fn find_change(&self, directory: &DataDir, name: &str) -> Option<Change> {
        let found = match statat(directory.fd(), name, AtFlags::empty()) {
            Err(Errno::NOENT) => return Some(Change::Removed),
            found => found.ok()?,
        };
        if !is_same_file(&self.file, &found).ok()? {
            return Some(Change::Replaced);
        }
        if !self.is_overwritten && self.has_lost_content() {
            return Some(Change::Overwritten(found.st_size.unsigned_abs()));
        }
        (self.mode & OWNER_ACCESS & !found.st_mode != 0).then_some(Change::WriteProtected)
    }

    /// Returns whether the open file lacks something that was written to it.
    pub(super) fn has_lost_content(&self) -> bool {
        let mut found = vec![0; self.tail.len()];
        match self.file.read_exact_at(&mut found, self.length - self.tail.len() as u64) {
            Ok(()) => {
                let (first, second) = self.tail.as_slices();
                found.split_at(first.len()) != (first, second)
                    || self.file.metadata().is_ok_and(|metadata| metadata.len() < self.length)
            }
            Err(error) => error.kind() == io::ErrorKind::UnexpectedEof,
        }
    }

    /// Gives the owner its permissions back, or stops expecting them if that fails.
    pub(super) fn restore_mode(&mut self) -> io::Result<()> {
        let restored = self.file.set_permissions(Permissions::from_mode(self.mode));
        restored.inspect_err(|_| self.mode &= !OWNER_ACCESS)
    }

    /// Makes `name` lead to a durable copy of the open file, or of memory, and continues with that copy.
    pub(super) fn restore(&mut self, directory: &DataDir, name: &str, from_memory: bool) -> io::Result<()> {
        let copy = if from_memory {
            install(directory, name, self.mode, |mut copy| copy.write_all(self.tail.make_contiguous()))?
        } else {
            put_back(directory, name, &self.file)?
        };
        // The page-cache marker is valid only with its hint.
        if hint::is_set(self.file.as_fd()).unwrap_or(false) {
            hint::set(copy.as_fd())?;
        }
        self.file = Arc::new(copy);
        self.is_writable = true;
        Ok(())
    }
}

/// Makes `name` lead to a durable copy of `original`, and returns the copy.
pub(crate) fn put_back(directory: &DataDir, name: &str, mut original: &File) -> io::Result<File> {
    let mode = original.metadata()?.mode() & 0o777 | OWNER_ACCESS;
    install(directory, name, mode, |mut copy| {
        // Disk operations name their offsets, so they do not depend on the position.
        original.rewind()?;
        io::copy(&mut original.take(u64::MAX), &mut copy).map(drop)
    })
}

/// Writes a file under a temporary name, and renames it to `name`.
fn install(
    directory: &DataDir,
    name: &str,
    mode: u32,
    write: impl FnOnce(&File) -> io::Result<()>,
) -> io::Result<File> {
    let root = directory.fd();
    let temporary = temporary_name(directory);
    let flags = OFlags::RDWR | OFlags::CREATE | OFlags::TRUNC | OFlags::NOATIME | OFlags::CLOEXEC;
    let file = File::from(openat(root, &temporary, flags, Mode::from_raw_mode(mode))?);
    let renamed = write(&file)
        .and_then(|()| file.sync_all())
        .and_then(|()| Ok(renameat(root, &temporary, root, name)?));
    if let Err(error) = renamed {
        let _ = unlinkat(root, &temporary, AtFlags::empty());
        return Err(error);
    }
    let parent = name.rsplit_once('/').map_or(".", |(parent, _)| parent);
    fsync(openat(root, parent, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?)?;
    Ok(file)
}

/// Returns the name of a file that is being put back.
pub(super) fn temporary_name(directory: &DataDir) -> String {
    format!("{}.restored", directory.kind().identity())
}

#[cfg(test)]
mod tests {
    use cairn_core::rng::Rng;

    use super::*;

    #[test]
    fn own_writes_and_truncations_never_count_as_lost_content() {
        let mut rng = Rng::new(1);
        let mut held = HeldFile::new(Arc::new(tempfile::tempfile().unwrap()), true).unwrap();
        for step in 0..300_u32 {
            let offset = if rng.chance(1, 2) { held.length } else { rng.below(held.length + 100) };
            let data =
                [rng.below(50_000), rng.below(80_000)].map(|length| vec![step as u8; length as usize + 1]);
            if rng.chance(1, 8) {
                held.file.set_len(offset).unwrap();
                held.on_truncate(offset);
            } else {
                let is_complete = rng.chance(7, 8);
                let written = if is_complete { data.concat() } else { data[0].clone() };
                held.file.write_all_at(&written, offset).unwrap();
                held.on_write(offset, &data.map(Bytes::from), is_complete);
            }
            assert!(!held.has_lost_content() && held.tail.len() <= TAIL_BYTES, "step {step}");
        }
    }

    #[test]
    fn a_truncation_is_noticed_although_a_later_write_restores_the_length() {
        let mut held = HeldFile::new(Arc::new(tempfile::tempfile().unwrap()), true).unwrap();
        for offset in [0, 100] {
            held.file.set_len(0).unwrap();
            held.file.write_all_at(&[7; 100], offset).unwrap();
            held.on_write(offset, &[vec![7; 100].into()], true);
            assert_eq!(held.has_lost_content(), offset > 0);
        }
    }
}
