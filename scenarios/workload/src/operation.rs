//! The operations of a user, and their outcomes.

use std::borrow::Cow;

use cairn_core::error::{ClientError, MasterError};
use cairn_core::id::Durability;
use serde::{Deserialize, Serialize};

use crate::content::Content;
use crate::file_system::legacy::{self, AccessOp};
use crate::file_system::{Attempt, Call};

/// How a file is to be stored; zeros take the cluster's defaults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Storage {
    /// Replicas (N).
    pub replication: u8,
    /// Replicas that must hold a byte before it is acknowledged (W).
    pub quorum: u8,
    /// Chunk size in bytes.
    pub chunk_bytes: u64,
    /// Whether to use `async` durability, in which a write is acknowledged from the page caches of W
    /// machines.
    pub relaxed: bool,
}

impl Storage {
    /// Converts to the protocol's storage options.
    pub fn options(self) -> cairn_core::message::StorageOptions {
        cairn_core::message::StorageOptions {
            replication: self.replication,
            quorum: self.quorum,
            chunk_bytes: self.chunk_bytes,
            durability: if self.relaxed { Durability::Async } else { Durability::Sync },
        }
    }
}

/// One operation of a user. Paths are absolute.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Operation {
    /// Writes a whole file. It is done when it is acknowledged and visible.
    Put {
        path: String,
        content: Content,
        /// Replace an existing file.
        replace: bool,
        /// Bytes per write call; every third call is much smaller.
        piece: u32,
        storage: Storage,
    },
    /// Writes the first half of a file, then aborts or abandons the upload. The file must never appear.
    Abandon {
        path: String,
        content: Content,
        /// Bytes per write call; every third call is much smaller.
        piece: u32,
        storage: Storage,
        /// Abort explicitly, instead of letting the upload expire.
        politely: bool,
    },
    /// Reads a whole file.
    Get {
        path: String,
    },
    /// Reads a whole file of another user, which may be changing concurrently.
    Peek {
        path: String,
    },
    /// Reads a range.
    GetRange {
        path: String,
        offset: u64,
        length: u32,
    },
    /// Fetches attributes.
    Stat {
        path: String,
    },
    List {
        path: String,
    },
    Mkdir {
        path: String,
        /// Create missing parents, and succeed if the directory exists.
        parents: bool,
    },
    /// Renames a file or tree.
    Rename {
        from: String,
        to: String,
        /// Replace an existing file.
        replace: bool,
    },
    /// Copies a file, without moving its data.
    Copy {
        from: String,
        to: String,
        /// Replace an existing file.
        replace: bool,
    },
    /// Moves a file or tree to the trash.
    Delete {
        path: String,
        /// Allow a non-empty directory.
        recursive: bool,
    },
    /// Stats a file, and deletes it only if it has not been replaced since.
    DeleteSeen {
        path: String,
    },
    /// Opens a shared log file, appends records, and closes it.
    Append {
        /// The file, which is created if it is missing.
        path: String,
        /// The content number of the first record. The others follow consecutively.
        first: u32,
        /// The length of each record in bytes.
        lengths: Vec<u32>,
        /// The storage options if the file is created.
        storage: Storage,
        /// Send all records without waiting for responses.
        at_once: bool,
        /// Open the file exclusively.
        alone: bool,
    },
    /// Reads a shared log file.
    ReadLog {
        path: String,
    },
    /// Restores what was most recently deleted from `path`.
    Restore {
        path: String,
    },
    /// An attempt of the file system's model, which only a [`Session`](crate::file_system::Session) can make.
    Attempt(Box<Attempt>),
    /// A call of root, as plans of release 0.3 store it.
    #[serde(rename = "deed")]
    PosixCall(Call),
    /// An attempt, as plans of release 0.3 store it.
    Access(AccessOp),
    /// Replaces the limits of a directory, as root. The directory is created if it is missing.
    SetQuota {
        path: String,
        bytes: Option<u64>,
        inodes: Option<u64>,
    },
}

impl Operation {
    /// Returns an [`Operation::Put`].
    pub fn put(path: &str, content: Content, replace: bool, piece: u32, storage: Storage) -> Operation {
        Operation::Put { path: path.to_owned(), content, replace, piece, storage }
    }

    /// Returns the attempt of the file system's model that the operation stands for.
    pub fn attempt(&self) -> Option<Cow<'_, Attempt>> {
        match self {
            Operation::Attempt(attempt) => Some(Cow::Borrowed(attempt)),
            Operation::PosixCall(call) => Some(Cow::Owned(legacy::of_posix_call(call))),
            Operation::Access(access_op) => Some(Cow::Owned(access_op.to_attempt())),
            _ => None,
        }
    }

    /// Returns the paths that the operation names; none for attempts and quotas.
    pub fn paths(&self) -> Vec<&str> {
        match self {
            Operation::Rename { from, to, .. } | Operation::Copy { from, to, .. } => vec![from, to],
            Operation::Put { path, .. }
            | Operation::Abandon { path, .. }
            | Operation::Get { path }
            | Operation::Peek { path }
            | Operation::GetRange { path, .. }
            | Operation::Stat { path }
            | Operation::List { path }
            | Operation::Mkdir { path, .. }
            | Operation::Delete { path, .. }
            | Operation::DeleteSeen { path }
            | Operation::Append { path, .. }
            | Operation::ReadLog { path }
            | Operation::Restore { path } => vec![path],
            Operation::Attempt(_)
            | Operation::PosixCall(_)
            | Operation::Access(_)
            | Operation::SetQuota { .. } => Vec::new(),
        }
    }

    /// Like `paths`, but mutable.
    pub fn paths_mut(&mut self) -> Vec<&mut String> {
        match self {
            Operation::Rename { from, to, .. } | Operation::Copy { from, to, .. } => vec![from, to],
            Operation::Put { path, .. }
            | Operation::Abandon { path, .. }
            | Operation::Get { path }
            | Operation::Peek { path }
            | Operation::GetRange { path, .. }
            | Operation::Stat { path }
            | Operation::List { path }
            | Operation::Mkdir { path, .. }
            | Operation::Delete { path, .. }
            | Operation::DeleteSeen { path }
            | Operation::Append { path, .. }
            | Operation::ReadLog { path }
            | Operation::Restore { path } => vec![path],
            Operation::Attempt(_)
            | Operation::PosixCall(_)
            | Operation::Access(_)
            | Operation::SetQuota { .. } => Vec::new(),
        }
    }

    /// Returns a short description.
    pub fn brief(&self) -> String {
        match self {
            Operation::Put { path, content, replace, .. } => {
                format!("Put {path} {}{}", content.brief(), if *replace { ", replacing" } else { "" })
            }
            Operation::Abandon { path, content, .. } => format!("Abandon {path} {}", content.brief()),
            Operation::Get { path } => format!("Get {path}"),
            Operation::Peek { path } => format!("Peek {path}"),
            Operation::GetRange { path, offset, length } => format!("GetRange {path} {offset}+{length}"),
            Operation::Stat { path } => format!("Stat {path}"),
            Operation::List { path } => format!("List {path}"),
            Operation::Mkdir { path, parents } => {
                format!("Mkdir {path}{}", if *parents { ", with parents" } else { "" })
            }
            Operation::Rename { from, to, replace } => {
                format!("Rename {from} to {to}{}", if *replace { ", replacing" } else { "" })
            }
            Operation::Copy { from, to, replace } => {
                format!("Copy {from} to {to}{}", if *replace { ", replacing" } else { "" })
            }
            Operation::Delete { path, recursive } => {
                format!("Delete {path}{}", if *recursive { ", recursive" } else { "" })
            }
            Operation::DeleteSeen { path } => format!("DeleteSeen {path}"),
            Operation::Append { path, first, lengths, .. } => {
                format!("Append {path} {} records from #{first}", lengths.len())
            }
            Operation::ReadLog { path } => format!("ReadLog {path}"),
            Operation::Restore { path } => format!("Restore {path}"),
            Operation::Attempt(_) | Operation::PosixCall(_) | Operation::Access(_) => {
                self.attempt().map(|attempt| attempt.brief()).unwrap_or_default()
            }
            Operation::SetQuota { path, bytes, inodes } => format!("SetQuota {path} {bytes:?} {inodes:?}"),
        }
    }

    /// Returns whether the operation changes the namespace.
    pub fn is_change(&self) -> bool {
        matches!(
            self,
            Operation::Put { .. }
                | Operation::Mkdir { .. }
                | Operation::Rename { .. }
                | Operation::Copy { .. }
                | Operation::Delete { .. }
                | Operation::DeleteSeen { .. }
                | Operation::Restore { .. }
        )
    }
}

/// The outcome of an operation.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// The operation was acknowledged.
    Done,
    /// A file was stored, and the cluster reported this length and checksum.
    Stored {
        length: u64,
        /// CRC32 of the contents.
        crc: u32,
    },
    /// A whole file was read, and matches its header.
    Read {
        length: u64,
        /// The content, or `None` if the file is too short for a header.
        content: Option<Content>,
        /// CRC32 of all bytes read.
        crc: u32,
    },
    /// A conditional delete removed the file with this length and checksum.
    DeletedIfMatched {
        length: u64,
        /// CRC32 of its contents.
        crc: u32,
    },
    /// The offset of each record of a session, or `None` if its outcome is unknown.
    Appended(Vec<Option<u64>>),
    /// Like `Appended`, for a session that had exclusive access from this length on.
    AppendedExclusively(u64, Vec<Option<u64>>),
    /// A shared log file was read.
    Log {
        /// The length that `stat` returned before the file was opened.
        stat: u64,
        bytes: Vec<u8>,
    },
    /// A range was read.
    Range {
        /// The file's length when it was opened.
        length: u64,
        bytes: Vec<u8>,
    },
    /// The result of a `stat`.
    Attributes {
        directory: bool,
        /// The bytes of a file, or the entries of a directory.
        length: u64,
        /// CRC32 of a file.
        crc: u32,
    },
    /// A whole directory: `(name, is a directory, length)`.
    Names(Vec<(String, bool, u64)>),
    /// Rejected, and definitely not applied.
    Refused(MasterError),
    /// The operation may have taken effect, may do so later, or never will.
    Unknown(ClientError),
    /// The operation failed without any effect.
    Failed(ClientError),
    /// A violation that needs no model to detect, such as wrong bytes or a response of the wrong type.
    Broken(String),
}

impl Outcome {
    /// Returns a short description.
    pub fn brief(&self) -> String {
        match self {
            Outcome::Done => "done".to_owned(),
            Outcome::Stored { length, crc } => format!("stored {length} bytes, crc {crc:08x}"),
            Outcome::DeletedIfMatched { length, crc } => format!("deleted {length} bytes, crc {crc:08x}"),
            Outcome::Read { content: Some(content), .. } => format!("read {}", content.brief()),
            Outcome::Read { length, crc, .. } => format!("read {length} bytes, crc {crc:08x}"),
            Outcome::Appended(offsets) | Outcome::AppendedExclusively(_, offsets) => {
                format!("{} of {} records acknowledged", offsets.iter().flatten().count(), offsets.len())
            }
            Outcome::Log { stat, bytes } => format!("{} bytes of a log of {stat}", bytes.len()),
            Outcome::Range { length, bytes } => format!("{} bytes of a file of {length}", bytes.len()),
            Outcome::Attributes { directory: true, length, .. } => format!("a directory of {length}"),
            Outcome::Attributes { length, crc, .. } => format!("a file of {length} bytes, crc {crc:08x}"),
            Outcome::Names(names) => {
                let brief = |(name, directory, length): &(String, bool, u64)| {
                    if *directory { format!("{name}/") } else { format!("{name}({length})") }
                };
                format!("[{}]", names.iter().map(brief).collect::<Vec<_>>().join(" "))
            }
            Outcome::Refused(error) => format!("refused: {error}"),
            Outcome::Unknown(error) => format!("outcome unknown: {error}"),
            Outcome::Failed(error) => format!("failed: {error}"),
            Outcome::Broken(what) => format!("broken: {what}"),
        }
    }
}

/// Returns whether an error means that the change was definitely not applied.
pub fn is_definite(error: &MasterError) -> bool {
    matches!(
        error,
        MasterError::NotFound(_)
            | MasterError::AlreadyExists(_)
            | MasterError::NotADirectory(_)
            | MasterError::IsADirectory(_)
            | MasterError::NotEmpty(_)
            | MasterError::PermissionDenied { .. }
            | MasterError::NotAdmitted(_)
            | MasterError::InvalidPath { .. }
            | MasterError::InvalidArgument(_)
    )
}
