//! Messages for editing files in place. A writer appends the new bytes to its pack, and the master then
//! splices them into the file as an extent. Also defines locks and extended attributes.

use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use crate::error::MasterError;
use crate::id::{ChunkId, ExclusiveWriter, FileId};
use crate::message::{FileStatus, Replaces};
use crate::time::{Span, UnixMs, UnixNs};

/// The master closes a pack after this time without a request from its writer.
pub const PACK_TIMEOUT: Span = Span::from_ms(30_000);

/// The master distrusts a writer's timestamp that differs from its own clock by more than this. Otherwise a
/// writer could hide a change by backdating it.
pub const SKEW_MS: u64 = 3_600_000;

/// How far the buffered writes of all mounts together may exceed a quota. A mount accepts writes against the
/// room that it last saw.
pub const BUFFERED_OVERSHOOT_BYTES: u64 = 68 << 20;

/// What currently restricts writes to a file. A mount buffers only the writes that this allows.
#[derive(Clone, Copy, Debug, Default, Eq, Serialize, Deserialize)]
pub struct WriteAccess {
    /// The caller lacks write permission. Only `Stat` and `StatFile` set it.
    pub is_denied: bool,
    /// The file has an exclusive appender, or the cluster is full.
    pub is_blocked: bool,
    /// The outermost directory with a byte limit above the file, or 0. Files with the same one compete for
    /// room.
    pub quota: FileId,
    /// The bytes by which the file may grow, if `quota` is set.
    pub room: u64,
    /// A client holds the file open for writing, or is its exclusive appender.
    pub has_writer: bool,
    /// See [`FileStatus::has_exclusive_writer`].
    pub has_exclusive_writer: bool,
    /// The file is in a versioned bucket.
    pub is_read_only: bool,
}

/// It describes a file's surroundings. Programs that compare two statuses of an unchanged file must find them
/// equal.
impl PartialEq for WriteAccess {
    fn eq(&self, _: &WriteAccess) -> bool {
        true
    }
}

impl core::hash::Hash for WriteAccess {
    fn hash<H: core::hash::Hasher>(&self, _: &mut H) {}
}

/// Bytes that a writer has appended to its pack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Piece {
    /// The offset in the pack.
    pub at: u64,
    /// The length in bytes.
    pub length: u32,
    /// The CRC32 of the bytes.
    pub crc: u32,
}

/// One change to a file, identified by [`FileStatus::node`]. The data is in the pack that the request names.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Edit {
    /// Overwrites the file from `offset` on, extending it if necessary. `offset` must not be beyond the end
    /// of the file.
    Write {
        /// The file to change.
        file: FileId,
        /// The offset in the file.
        offset: u64,
        /// The data in the pack.
        piece: Piece,
    },
    /// Appends to the end of the file.
    Append {
        /// The file to change.
        file: FileId,
        /// The data in the pack.
        piece: Piece,
    },
    /// Extends the file to at least `length` with a hole.
    Fill {
        /// The file to change.
        file: FileId,
        /// The minimum length in bytes.
        length: u64,
        /// The zeros to repeat.
        piece: Piece,
    },
    /// Truncates the file to at most `length`.
    Cut {
        /// The file to change.
        file: FileId,
        /// The maximum length in bytes.
        length: u64,
    },
    /// Points an extent at an identical copy in the pack, without changing the file's contents (root only).
    Move {
        /// The file to change.
        file: FileId,
        /// The file offset of the extent.
        offset: u64,
        /// The chunk that currently holds the extent.
        chunk: ChunkId,
        /// The extent's offset in that chunk.
        from: u32,
        /// The copy of the whole extent.
        piece: Piece,
        /// Whether to retain the old location for as long as the trash, so that a backup of the master can
        /// still find the data.
        keep: bool,
    },
    /// Creates a file with the given contents.
    Make {
        /// The path of the new file.
        path: String,
        /// Replace an existing file, which goes to the trash.
        replace: bool,
        /// The POSIX permission bits.
        mode: u16,
        /// The modification time, or `None` for the current time.
        modified: Option<UnixMs>,
        /// The whole contents, or `None` for an empty file.
        piece: Option<Piece>,
    },
    /// Fences the writes of a lock holder. If the pack `holder` has expired, this edit and all later edits of
    /// the file in the request are rejected. A client that has lost its locks must not overwrite what others
    /// have written since.
    Guard {
        /// The locked file.
        file: FileId,
        /// The pack that holds the locks: see
        /// [`MasterRequest::SetLock`](crate::message::MasterRequest::SetLock).
        holder: FileId,
    },
    /// Sets the time at which the preceding edits of the file were made, however long they took to arrive.
    /// Requires feature level [`levels::WRITE_ATTRIBUTES`](crate::levels::WRITE_ATTRIBUTES).
    Stamp {
        /// The file to change.
        file: FileId,
        /// The modification time, by the writer's clock.
        modified: UnixMs,
    },
    /// Like `Stamp`, with full precision. Requires feature level
    /// [`levels::PRECISE_TIMES`](crate::levels::PRECISE_TIMES).
    StampNs {
        /// The file to change.
        file: FileId,
        /// The modification time, by the writer's clock.
        modified: UnixNs,
    },
    /// Replaces a range with a hole, extending the file if necessary. `offset` must not be beyond the end of
    /// the file. Requires the same level.
    Hole {
        /// The file to change.
        file: FileId,
        /// The offset in the file.
        offset: u64,
        /// The length of the hole in bytes.
        length: u64,
        /// The zeros to repeat.
        piece: Piece,
    },
    /// Creates a file with its contents and object metadata, provided that the destination is in the expected
    /// state. The result omits the metadata. Requires the same level.
    Publish {
        /// The path of the new file.
        path: String,
        /// The precondition on the destination.
        replaces: Replaces,
        /// The POSIX permission bits, or a [`CreationMode`](crate::message::CreationMode).
        mode: u16,
        /// The object metadata, at most 8 KiB.
        notes: String,
        /// The whole contents, or `None` for an empty file.
        piece: Option<Piece>,
    },
    /// Like [`MasterRequest::SetAttributes`](crate::message::MasterRequest::SetAttributes), for a file that
    /// the caller may edit. A new file's data and attributes can then share a log record. Requires the same
    /// level.
    SetAttributes {
        /// The file to change.
        file: FileId,
        /// New permission bits.
        mode: Option<u16>,
        /// The new owner.
        owner: Option<String>,
        /// The new group.
        group: Option<String>,
        /// The new modification time.
        modified: Option<UnixNs>,
    },
    /// Rejects the following edits of the file unless they fit its quotas together. Requires feature level
    /// [`levels::DURABILITY`](crate::levels::DURABILITY).
    Admit {
        /// The file to change.
        file: FileId,
        /// The end of the furthest write.
        end: u64,
        /// The total length of the appends.
        appended: u64,
        /// A mount has already accepted the data, so it may exceed a quota by [`BUFFERED_OVERSHOOT_BYTES`].
        is_buffered: bool,
    },
    /// Like [`MasterRequest::CloseStream`](crate::message::MasterRequest::CloseStream), for a stream that
    /// has stored nothing yet. The following edits then add its data, with no other writer in between.
    /// Requires feature level [`levels::STREAMS`](crate::levels::STREAMS).
    CloseStream {
        /// The file of the stream.
        file: FileId,
        /// The number of the stream.
        term: ExclusiveWriter,
    },
}

impl Edit {
    /// Returns a copy for logs, without object metadata.
    pub(crate) fn redacted(&self) -> Edit {
        let mut edit = self.clone();
        if let Edit::Publish { notes, .. } = &mut edit {
            *notes = "(redacted)".into();
        }
        edit
    }

    /// The path of the file that this edit creates, if it creates one.
    #[doc(hidden)]
    pub fn created_path(&self) -> Option<&String> {
        match self {
            Edit::Make { path, .. } | Edit::Publish { path, .. } => Some(path),
            _ => None,
        }
    }

    /// The size of the object metadata that this edit stores.
    #[doc(hidden)]
    pub fn metadata_bytes(&self) -> usize {
        if let Edit::Publish { notes, .. } = self { notes.len() } else { 0 }
    }

    /// The names of the owner and the group that this edit assigns.
    #[doc(hidden)]
    pub fn principals(&self) -> [Option<&String>; 2] {
        match self {
            Edit::SetAttributes { owner, group, .. } => [owner.as_ref(), group.as_ref()],
            _ => [None, None],
        }
    }

    /// Returns the file that the edit changes, or `None` if it creates one.
    pub fn file(&self) -> Option<FileId> {
        match self {
            Edit::Write { file, .. }
            | Edit::Append { file, .. }
            | Edit::Fill { file, .. }
            | Edit::Move { file, .. }
            | Edit::Guard { file, .. }
            | Edit::Admit { file, .. }
            | Edit::CloseStream { file, .. }
            | Edit::Stamp { file, .. }
            | Edit::StampNs { file, .. }
            | Edit::Hole { file, .. }
            | Edit::SetAttributes { file, .. }
            | Edit::Cut { file, .. } => Some(*file),
            Edit::Make { .. } | Edit::Publish { .. } => None,
        }
    }

    /// Returns the modification time that the edit sets, if it is a timestamp.
    pub fn stamp(&self) -> Option<UnixNs> {
        match self {
            Edit::Stamp { modified, .. } => Some((*modified).into()),
            Edit::StampNs { modified, .. } => Some(*modified),
            _ => None,
        }
    }

    /// Returns the edit's data in the pack, if it has any.
    pub fn piece(&self) -> Option<&Piece> {
        match self {
            Edit::Write { piece, .. }
            | Edit::Append { piece, .. }
            | Edit::Fill { piece, .. }
            | Edit::Hole { piece, .. }
            | Edit::Move { piece, .. } => Some(piece),
            Edit::Make { piece, .. } | Edit::Publish { piece, .. } => piece.as_ref(),
            Edit::Guard { .. }
            | Edit::Admit { .. }
            | Edit::CloseStream { .. }
            | Edit::Cut { .. }
            | Edit::Stamp { .. }
            | Edit::StampNs { .. }
            | Edit::SetAttributes { .. } => None,
        }
    }

    /// Returns the edit's data in the pack, mutably.
    pub fn piece_mut(&mut self) -> Option<&mut Piece> {
        match self {
            Edit::Write { piece, .. }
            | Edit::Append { piece, .. }
            | Edit::Fill { piece, .. }
            | Edit::Hole { piece, .. }
            | Edit::Move { piece, .. } => Some(piece),
            Edit::Make { piece, .. } | Edit::Publish { piece, .. } => piece.as_mut(),
            Edit::Guard { .. }
            | Edit::Admit { .. }
            | Edit::CloseStream { .. }
            | Edit::Cut { .. }
            | Edit::Stamp { .. }
            | Edit::StampNs { .. }
            | Edit::SetAttributes { .. } => None,
        }
    }
}

/// The result of an [`Edit`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Edited {
    /// The edit was applied.
    Done {
        /// The file offset of the written bytes, or else the new end of the file.
        offset: u64,
        /// The file's length now.
        length: u64,
        /// The file's current [`FileStatus::id`]. It changes unless the file only grew.
        content: FileId,
    },
    /// The new file.
    Made(FileStatus),
    /// The edit was rejected, and so are later edits of the same file in the request.
    Refused(MasterError),
    /// The result of [`Edit::Admit`].
    Admitted {
        /// The edited file.
        file: FileId,
        /// What restricts further writes, after all edits of the request.
        access: WriteAccess,
    },
}

/// An extended attribute of a file or directory: what `setfattr` sets.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Xattr {
    /// The name, including its namespace, such as `user.`.
    pub name: String,
    /// The value of the attribute.
    pub value: Vec<u8>,
}

impl Xattr {
    /// The maximum size of one value, in bytes.
    pub const MAX_VALUE: usize = 16 << 10;
    /// The maximum total size of a file's attribute names and values, in bytes.
    pub const MAX_TOTAL_BYTES: usize = 64 << 10;
    /// The namespace whose attributes follow the permissions of the file.
    pub const USER: &str = "user.";
    /// The namespace whose attributes only root can set.
    pub const SECURITY: &str = "security.";
    /// The namespace whose attributes only root can set and see.
    pub const TRUSTED: &str = "trusted.";
    /// The namespace in which the master stores the state of versioned buckets. Only root can see it, and only
    /// a mirror can set it.
    pub const CAIRN: &str = "cairn.";
    /// The attribute that gives a program capabilities. A change of the file's data, owner or group removes
    /// it.
    pub const CAPABILITY: &str = "security.capability";

    /// Returns the namespace of a name, if attributes can be stored in it.
    pub fn namespace_of(name: &str) -> Option<&'static str> {
        [Xattr::USER, Xattr::SECURITY, Xattr::TRUSTED].into_iter().find(|prefix| name.starts_with(prefix))
    }
}

/// An open file that a client asks the master to keep accessible: see
/// [`MasterRequest::HoldFiles`](crate::message::MasterRequest::HoldFiles).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Hold {
    /// The file's [`FileStatus::node`].
    pub file: FileId,
    /// Whether the file is open for writing.
    pub is_writable: bool,
}

/// An advisory lock on a file or a byte range.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Lock {
    /// Identifies the lock's owner among the programs of one holder.
    pub owner: u64,
    /// The id of the requesting process, reported to other clients.
    pub process: u32,
    /// Whether the lock is shared or exclusive.
    pub kind: LockKind,
    /// The locked range.
    pub place: LockPlace,
}

/// The mode of a lock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum LockKind {
    /// No lock is held.
    #[default]
    Free,
    /// Other owners may hold shared locks too.
    Shared,
    /// No other owner may hold a lock.
    Exclusive,
}

/// The range of a lock. Whole-file locks (`flock`) and byte-range locks (`fcntl`) never conflict with each
/// other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LockPlace {
    /// Whether this is a whole-file lock.
    pub whole: bool,
    /// The first locked byte.
    pub from: u64,
    /// The last locked byte, inclusive.
    pub to: u64,
}

impl Lock {
    /// Whether two different owners cannot hold these locks together.
    #[doc(hidden)]
    pub fn excludes(&self, other: &Lock) -> bool {
        let kinds = [self.kind, other.kind];
        self.place.overlaps(&other.place)
            && kinds.contains(&LockKind::Exclusive)
            && !kinds.contains(&LockKind::Free)
    }
}

impl LockPlace {
    /// Whether two locks of the same family (`flock` or byte range) have a byte in common.
    #[doc(hidden)]
    pub fn overlaps(&self, other: &LockPlace) -> bool {
        self.whole == other.whole && self.from <= other.to && other.from <= self.to
    }

    /// Returns the ranges that remain when `other` is removed.
    #[doc(hidden)]
    pub fn without(&self, other: &LockPlace) -> Vec<LockPlace> {
        let before = other.from.checked_sub(1).map(|to| LockPlace { to, ..*self });
        let after = other.to.checked_add(1).map(|from| LockPlace { from, ..*self });
        let parts = before.into_iter().chain(after);
        parts.filter(|part| part.from <= part.to && self.from <= part.from && part.to <= self.to).collect()
    }
}

/// An unnamed file to which a writer appends the data of its edits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Pack {
    /// The id to pass to [`MasterRequest::OpenTail`](crate::message::MasterRequest::OpenTail).
    pub file: FileId,
    /// The chunk size, which limits the length of a record.
    pub chunk_bytes: u64,
    /// Whether only one file may use the pack. In a secure cluster, access to one file must not expose the
    /// data of others.
    pub alone: bool,
}

/// Selects a pack: a client never puts data with different keys into the same pack. The master derives the
/// key from a file's storage class, and clients only compare keys. Files without a class have the default
/// key, as have all files of a master that predates keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PackKey(#[doc(hidden)] pub u64);

/// The default key adds nothing, so that the catalog's digest of remembered replies is the same in all
/// releases.
impl core::hash::Hash for PackKey {
    fn hash<H: core::hash::Hasher>(&self, state: &mut H) {
        if self.0 != 0 {
            self.0.hash(state);
        }
    }
}

impl PackKey {
    /// The key of moved data that is due for erasure coding, and is not laid out as a stripe.
    #[doc(hidden)]
    pub const DUE_FOR_ENCODING: PackKey = PackKey(0xe);

    /// The key of a storage class. `cold_after_ms` counts, because a chunk is encoded only when all of its
    /// files are old enough.
    #[doc(hidden)]
    pub fn of_class(keeping: super::Keeping, cold_after_ms: u64) -> PackKey {
        let class = keeping.class as u64 + 1;
        PackKey(class | u64::from(keeping.replicas) << 4 | cold_after_ms << 12)
    }

    /// Whether this is a key of the class `scratch`.
    #[doc(hidden)]
    pub fn is_scratch(self) -> bool {
        self.0 & 0xf == super::StorageClass::Scratch as u64 + 1
    }

    /// The key of a pack that compaction fills with one data shard of a new stripe. It differs from the key
    /// of every class.
    #[doc(hidden)]
    pub fn of_shard(stripe: u64, shard: u8) -> PackKey {
        PackKey(0xf | u64::from(shard) << 4 | stripe << 12)
    }
}

/// A position in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PartPlace {
    /// The id of the file.
    pub file: FileId,
    /// The offset in the file.
    pub offset: u64,
}

/// A live extent in a chunk that is mostly dead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LivePart {
    /// The file and offset of the extent.
    pub place: PartPlace,
    /// The file's [`FileStatus::id`].
    pub content: FileId,
    /// The chunk that holds the extent.
    pub chunk: ChunkId,
    /// The extent's offset in the chunk.
    pub at: u32,
    /// The length in bytes.
    pub length: u32,
    /// The file's replication factor.
    pub replication: u8,
    /// The pack that the extent is to be moved into.
    pub pack_key: PackKey,
    /// The next extent belongs to the same new stripe, so the compactor should not stop after this one.
    pub is_continued: bool,
}
