//! Files that are changed: what is written anywhere in a file is appended to a pack of the writer's, and then made a part of the file.

use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use crate::error::MasterError;
use crate::id::{ChunkId, FileId};
use crate::message::FileStatus;
use crate::time::{Span, UnixMs};

/// A pack ends when the master has not heard of its writer for so long.
pub(crate) const PACK_SILENCE: Span = Span::from_ms(30_000);

/// A writer's time that is further from the master's is not believed: whoever may write could hide a change behind it.
pub(crate) const SKEW_MS: u64 = 3_600_000;

/// Bytes that a writer has appended to its pack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Piece {
    /// Where they begin in the pack.
    pub at: u64,
    /// How many.
    pub length: u32,
    /// Their CRC32.
    pub crc: u32,
}

/// One change of a file, which [`FileStatus::node`] names. Its bytes are in the pack that the request names.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Edit {
    /// From `offset` on the file has these bytes, whatever was there. It gets longer if need be, but must not end before.
    Write {
        /// The file.
        file: FileId,
        /// Where.
        offset: u64,
        /// What.
        piece: Piece,
    },
    /// These bytes follow the last one.
    Append {
        /// The file.
        file: FileId,
        /// What.
        piece: Piece,
    },
    /// The file is at least so long: what it lacks is the piece, again and again.
    Fill {
        /// The file.
        file: FileId,
        /// Its length.
        length: u64,
        /// What.
        piece: Piece,
    },
    /// The file is at most so long.
    Cut {
        /// The file.
        file: FileId,
        /// Its length.
        length: u64,
    },
    /// What a file has of a chunk at this place is the same in the pack: it refers to that from now on, and is not changed (root only).
    Move {
        /// The file.
        file: FileId,
        /// Where the part begins in it.
        offset: u64,
        /// Which chunk it is of,
        chunk: ChunkId,
        /// and where it begins there.
        from: u32,
        /// All of it.
        piece: Piece,
        /// Whether the old place stays for as long as something deleted, so that a backup of the master still finds it.
        keep: bool,
    },
    /// A new file that has these bytes.
    Make {
        /// Where.
        path: String,
        /// Replace an existing file, which goes to the trash.
        replace: bool,
        /// Permission bits.
        mode: u16,
        /// When it was last changed; `None`: now.
        modified: Option<UnixMs>,
        /// All of it; `None`: it is empty.
        piece: Option<Piece>,
    },
    /// Changes nothing. Later edits of the file in the same request are refused with it, unless this pack lives: whoever had locks that end with it
    /// must not write over what others have written since.
    Guard {
        /// The file.
        file: FileId,
        /// See [`MasterRequest::SetLock`](crate::message::MasterRequest::SetLock).
        holder: FileId,
    },
    /// The edits of the file before this one were made at that time, however long they were on their way. From
    /// [`levels::JOINED`](crate::master::levels::JOINED) on.
    Stamp {
        /// The file.
        file: FileId,
        /// When, by the writer's clock.
        modified: UnixMs,
    },
}

impl Edit {
    /// The path of the file that this edit creates, if it creates one.
    pub(crate) fn created_path(&self) -> Option<&String> {
        match self {
            Edit::Make { path, .. } => Some(path),
            _ => None,
        }
    }

    /// The file that it changes, if it is there already.
    pub fn file(&self) -> Option<FileId> {
        match self {
            Edit::Write { file, .. }
            | Edit::Append { file, .. }
            | Edit::Fill { file, .. }
            | Edit::Move { file, .. }
            | Edit::Guard { file, .. }
            | Edit::Stamp { file, .. }
            | Edit::Cut { file, .. } => Some(*file),
            Edit::Make { .. } => None,
        }
    }

    /// Its bytes.
    pub fn piece(&self) -> Option<&Piece> {
        match self {
            Edit::Write { piece, .. }
            | Edit::Append { piece, .. }
            | Edit::Fill { piece, .. }
            | Edit::Move { piece, .. } => Some(piece),
            Edit::Make { piece, .. } => piece.as_ref(),
            Edit::Guard { .. } | Edit::Cut { .. } | Edit::Stamp { .. } => None,
        }
    }

    /// The same, to be changed.
    pub fn piece_mut(&mut self) -> Option<&mut Piece> {
        match self {
            Edit::Write { piece, .. }
            | Edit::Append { piece, .. }
            | Edit::Fill { piece, .. }
            | Edit::Move { piece, .. } => Some(piece),
            Edit::Make { piece, .. } => piece.as_mut(),
            Edit::Guard { .. } | Edit::Cut { .. } | Edit::Stamp { .. } => None,
        }
    }
}

/// What came of an [`Edit`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Edited {
    /// It is done.
    Done {
        /// Where the bytes are in the file, or where it ends now.
        offset: u64,
        /// The file's length now.
        length: u64,
        /// The file's [`FileStatus::id`] now: its content has another number than before, unless it only grew.
        content: FileId,
    },
    /// The new file.
    Made(FileStatus),
    /// Nothing was changed, nor by later edits of the same file in the same request.
    Refused(MasterError),
}

/// An extended attribute of a file or directory: what `setfattr` sets.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Xattr {
    /// Its name, with `user.`.
    pub name: String,
    /// What it says.
    pub value: Vec<u8>,
}

impl Xattr {
    /// Bytes of a value.
    pub const MAX_VALUE: usize = 16 << 10;
    /// Bytes of all names and values of a file.
    pub const MAX_ALL: usize = 64 << 10;
}

/// A lock of a file, or of some of its bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Lock {
    /// Who has it, among all programs of one holder.
    pub owner: u64,
    /// The process that asked for it, for others to see.
    pub process: u32,
    /// Whether others may have it too.
    pub kind: LockKind,
    /// What is locked.
    pub place: LockPlace,
}

/// Who may have a lock at the same time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum LockKind {
    /// Nobody has it.
    #[default]
    Free,
    /// Others may have the same.
    Shared,
    /// Nobody else may have any.
    Exclusive,
}

/// What a lock is of. Those of whole files, as `flock` takes them, and those of bytes, as `fcntl` does, know nothing of each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LockPlace {
    /// Whether it is of the whole file.
    pub whole: bool,
    /// Its first byte,
    pub from: u64,
    /// and its last one.
    pub to: u64,
}

/// Where a writer may append the bytes of its edits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Pack {
    /// For [`MasterRequest::OpenTail`](crate::message::MasterRequest::OpenTail).
    pub file: FileId,
    /// No record may be longer.
    pub chunk_bytes: u64,
    /// Only one file may get parts of it: who may read one file of a closed cluster must not read the others.
    pub alone: bool,
}

/// Selects a pack: a client never puts data with different keys into the same pack. The master derives the key from a file's storage class, and clients only
/// compare keys. Files without a class have the default key, as have all files of a master that predates keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PackKey(pub(crate) u64);

/// The default key adds nothing, so that the catalog's digest of remembered replies is the same in all releases.
impl core::hash::Hash for PackKey {
    fn hash<H: core::hash::Hasher>(&self, state: &mut H) {
        if self.0 != 0 {
            self.0.hash(state);
        }
    }
}

impl PackKey {
    /// The key of moved data that is due for erasure coding, and is not laid out as a stripe.
    pub(crate) const DUE_FOR_ENCODING: PackKey = PackKey(0xe);

    /// The key of a storage class. `cold_after_ms` counts, because a chunk is encoded only when all of its files are old enough.
    pub(crate) fn of_class(keeping: super::Keeping, cold_after_ms: u64) -> PackKey {
        let class = keeping.class as u64 + 1;
        PackKey(class | u64::from(keeping.replicas) << 4 | cold_after_ms << 12)
    }

    /// The key of a pack that compaction fills with one data shard of a new stripe. It differs from the key of every class.
    pub(crate) fn of_shard(stripe: u64, shard: u8) -> PackKey {
        PackKey(0xf | u64::from(shard) << 4 | stripe << 12)
    }
}

/// A place in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PartPlace {
    /// The file.
    pub file: FileId,
    /// Where in it.
    pub offset: u64,
}

/// What a file has of a chunk that is mostly dead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LivePart {
    /// Where it is.
    pub place: PartPlace,
    /// The file's [`FileStatus::id`].
    pub content: FileId,
    /// The chunk.
    pub chunk: ChunkId,
    /// Where it begins there.
    pub at: u32,
    /// How long it is.
    pub length: u32,
    /// How many replicas the file has.
    pub replication: u8,
    /// The pack that the extent is to be moved into.
    pub pack_key: PackKey,
    /// The next extent belongs to the same new stripe, so the compactor should not stop after this one.
    pub is_continued: bool,
}
