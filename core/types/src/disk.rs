//! Disk operations as values. A runtime executes them; the simulated disk can also tear, lose and corrupt
//! writes.
//!
//! Both the real and the simulated disk provide these semantics:
//!
//! - A completed write is visible to every later read by the same process.
//! - A write is durable only once a [`DiskRequest::Sync`] *issued after its completion* has succeeded.
//! - Creating, renaming or removing a name is durable only after a [`DiskRequest::SyncDir`] of the parent.
//! - [`DiskRequest::SyncAll`] does both for a whole volume.
//! - Concurrent operations may execute in any order.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use core::fmt;
use serde::{Deserialize, Serialize};

use crate::payload::Payload;

/// A file or directory below one of the node's data directories.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DiskPath {
    /// The index of the data directory in the configuration. The master has only one, number 0.
    pub volume: u16,
    /// The path relative to the data directory, `/`-separated, without `.` or `..`. Empty for the directory
    /// itself.
    pub name: Arc<str>,
}

impl DiskPath {
    /// The path `name` on `volume`.
    pub fn new(volume: u16, name: &str) -> DiskPath {
        DiskPath { volume, name: Arc::from(name) }
    }
}

impl fmt::Display for DiskPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.volume, self.name)
    }
}

/// An operation that a state machine asks its runtime to perform on a data directory.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum DiskRequest {
    /// Creates a directory and any missing parents; succeeds if it exists. → [`DiskOk::Done`]
    MakeDir(DiskPath),
    /// Lists a directory's entries, in no particular order. → [`DiskOk::Entries`]
    List(DiskPath),
    /// Returns a stamp of the last change to a directory's entries. → [`DiskOk::DirectoryStamp`]
    DirectoryStamp(DiskPath),
    /// Reads up to `length` bytes at `offset`, fewer at the end of the file. → [`DiskOk::Data`], whose
    /// payload has CRCs computed by the runtime for each 64 KiB block.
    Read {
        /// The file to read.
        path: DiskPath,
        /// The offset of the first byte.
        offset: u64,
        /// The maximum number of bytes, bounded by [`crate::payload::MAX_PAYLOAD`].
        length: u32,
    },
    /// Writes at `offset`; a gap before it reads as zeros. → [`DiskOk::Done`]; all bytes are written, or an
    /// error.
    Write {
        /// The file to write.
        path: DiskPath,
        /// The offset of the first byte.
        offset: u64,
        /// The bytes, written one buffer after the other.
        data: Vec<Bytes>,
        /// Create the file if missing; without it a missing file is [`DiskError::NotFound`].
        create: bool,
    },
    /// Makes a file's data durable (`fdatasync`). → [`DiskOk::Done`]
    Sync(DiskPath),
    /// Truncates or extends a file to `length`. → [`DiskOk::Done`]
    Truncate {
        /// The file to resize.
        path: DiskPath,
        /// The new length in bytes.
        length: u64,
    },
    /// Renames within one volume, replacing the target atomically. → [`DiskOk::Done`]
    Rename { from: DiskPath, to: DiskPath },
    /// Removes a file. → [`DiskOk::Done`]; a missing file is [`DiskError::NotFound`].
    Remove(DiskPath),
    /// Makes names created, renamed or removed in this directory durable. → [`DiskOk::Done`]
    SyncDir(DiskPath),
    /// syncfs: makes all names and all bytes of the volume durable. → [`DiskOk::Done`]
    SyncAll {
        /// The index of the data directory.
        volume: u16,
    },
    /// Capacity of the volume's file system. → [`DiskOk::Space`]
    Space {
        /// The index of the data directory.
        volume: u16,
    },
}

impl DiskRequest {
    /// Returns the file or directory that the operation affects. For a rename, this is the new name.
    pub fn path(&self) -> Option<&DiskPath> {
        match self {
            DiskRequest::MakeDir(path)
            | DiskRequest::List(path)
            | DiskRequest::DirectoryStamp(path)
            | DiskRequest::Sync(path)
            | DiskRequest::Remove(path)
            | DiskRequest::SyncDir(path)
            | DiskRequest::Read { path, .. }
            | DiskRequest::Write { path, .. }
            | DiskRequest::Truncate { path, .. }
            | DiskRequest::Rename { to: path, .. } => Some(path),
            DiskRequest::SyncAll { .. } | DiskRequest::Space { .. } => None,
        }
    }

    /// Returns the index of the volume that executes the operation.
    pub fn volume(&self) -> u16 {
        match self {
            DiskRequest::SyncAll { volume } | DiskRequest::Space { volume } => *volume,
            request => request.path().map_or(0, |path| path.volume),
        }
    }
}

/// What a state machine expects to follow an operation. A runtime may use it to save work, but the semantics
/// above hold whatever the hint is, so the simulated disk ignores it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskHint {
    /// Nothing is known.
    #[default]
    None,
    /// The bytes are not needed again soon, and a write is not acknowledged before a sync anyway.
    Uncached,
    /// A read for a client. The bytes are worth caching if clients keep asking for them.
    CacheIfRepeated,
    /// A [`DiskRequest::Sync`] of the file follows this write, and nothing else waits for the write.
    SyncFollows,
    /// A small write whose result is not needed before that of a concurrent [`DiskHint::SyncFollows`] write.
    Journaled,
    /// As [`DiskHint::Uncached`], for a write to a file that keeps growing. If it grows beyond
    /// [`PREALLOCATED_FROM`], a [`DiskRequest::Truncate`] follows the last write, and frees any space that
    /// was allocated in advance.
    Growing,
}

/// See [`DiskHint::Growing`].
pub const PREALLOCATED_FROM: u64 = 1 << 20;

impl DiskHint {
    /// Whether the bytes should bypass the page cache.
    pub fn is_uncached(self) -> bool {
        matches!(self, DiskHint::Uncached | DiskHint::Growing)
    }
}

/// An entry of a directory listing.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Entry {
    /// Its name within the directory.
    pub name: String,
    /// Length in bytes; 0 for a directory.
    pub length: u64,
    /// Whether it is a directory.
    pub directory: bool,
}

/// The result of a successful operation.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum DiskOk {
    /// The operation returns no value.
    Done,
    /// A directory's entries.
    Entries(Vec<Entry>),
    /// A number that stays the same until an entry of the directory is created, renamed or removed. `None`
    /// shortly after a change, while a further change could still get the same number.
    DirectoryStamp(Option<u64>),
    /// The bytes that were read.
    Data(Payload),
    /// The capacity of the file system.
    Space {
        /// The total size in bytes.
        total: u64,
        /// The bytes available to an unprivileged user.
        free: u64,
        /// The number of free inodes, or `u64::MAX` if the file system does not limit them.
        files: u64,
    },
}

/// Why an operation failed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum DiskError {
    #[error("no such file")]
    NotFound,
    /// The file system is full.
    #[error("no space left on device")]
    NoSpace,
    /// The file system is mounted read-only, or permission is missing.
    #[error("not writable: {0}")]
    ReadOnly(String),
    /// The data directory is missing: its disk is not mounted, or was removed.
    #[error("{0}")]
    Gone(String),
    /// Any other error, with the operating system's message.
    #[error("I/O error: {0}")]
    Io(String),
    /// The kernel lacks the directory's encryption key. The operation had no effect, and may be repeated.
    #[error("it is locked, because its encryption key is missing")]
    Locked,
}

/// The outcome of a disk operation.
pub type DiskResult = Result<DiskOk, DiskError>;

/// The name of a volume's identity file.
pub const VOLUME_IDENTITY: &str = "cairn-volume";
