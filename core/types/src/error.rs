//! Error types, one enum per failure domain. Expected failures are typed, tell the user what to do, and keep
//! their type on the wire.

mod cause;
mod quota;
mod reason;

use alloc::string::String;
use serde::{Deserialize, Serialize};

use crate::id::{ChunkId, ChunkVersion, ServerId, UploadId};
pub use cause::{Denial, PathProblem};
pub use quota::{QuotaResource, QuotaViolation};
pub use reason::Reason;
pub use reason::redirect;

/// An error with which the master rejects a request.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum MasterError {
    /// No such file or directory.
    #[error("{0}: no such file or directory")]
    NotFound(String),
    /// The name already exists.
    #[error("{0}: already exists")]
    AlreadyExists(String),
    /// The operation requires a directory.
    #[error("{0}: not a directory")]
    NotADirectory(String),
    /// The operation requires a file.
    #[error("{0}: is a directory")]
    IsADirectory(String),
    /// The directory is not empty.
    #[error("{0}: directory not empty (use -r to delete it with its contents)")]
    NotEmpty(String),
    /// The caller lacks permission for the operation.
    #[error("{path}: permission denied (needs {})", Denial::displayed(.needs))]
    PermissionDenied {
        /// The path to which access was denied.
        path: String,
        /// The missing permission.
        needs: String,
    },
    /// The path is invalid.
    #[error("{path:?} is not a valid path: {}", PathProblem::displayed(.reason))]
    InvalidPath {
        /// The path as given, truncated to a printable length.
        path: String,
        /// What is wrong with it.
        reason: String,
    },
    /// A value is out of range.
    #[error("{}", reason::displayed(.0))]
    InvalidArgument(String),
    /// Too few live servers for a safe write.
    #[error(
        "not enough chunkservers: {needed} needed, {live} can take the chunk; start more or free space, then retry"
    )]
    NotEnoughServers {
        /// The number of chunkservers that the write quorum requires.
        needed: u8,
        /// The number of usable chunkservers.
        live: u8,
    },
    /// Too few replicas are reachable to determine a chunk's final length.
    #[error(
        "{chunk} can't be sealed safely: {needed} of its replicas must respond, but {answered} did; \
            start any chunkservers that are down, or see `cairn status` and `cairn admin recover-log` \
            (after a restore: `cairn admin finish-restore`)"
    )]
    QuorumLost {
        /// The affected chunk.
        chunk: ChunkId,
        /// The number of votes required.
        needed: u8,
        /// The number of valid votes received.
        answered: u8,
    },
    /// The chunk is not open in the upload that the request names.
    #[error("{0} is not open in this upload")]
    ChunkNotOpen(ChunkId),
    /// The upload is unknown: completed, aborted or expired.
    #[error("{0} is gone: it was completed, aborted or expired; start the upload again")]
    UploadGone(UploadId),
    /// The master is starting, shutting down or disconnected. The request may or may not have taken effect.
    #[error("master unavailable: {0}")]
    Unavailable(String),
    /// The master did not receive the request, or rejected it without executing it. A retry is safe.
    #[error("master busy: {0}; retry")]
    Busy(String),
    /// The master's log is an outdated copy, so the master serves no requests.
    #[error("{0}")]
    Outdated(String),
    /// Another exclusive writer holds the file. With `term` 0: a lock or delegation has expired or is held by
    /// another client.
    #[error("{path} {}", describe_taken(*.term))]
    Taken {
        /// The path of the file.
        path: String,
        /// The number of the file's exclusive writer.
        term: u64,
    },
    /// The request could not be understood.
    #[error("protocol error: {0}")]
    Protocol(String),
    /// The file is no longer the one that the caller expected.
    #[error("{0}: changed concurrently; check it and try again")]
    Changed(String),
    /// The caller is not admitted to the cluster, or not as the user it claims to be. The text says why and
    /// what to do. Releases that predate authentication can't decode this variant and receive
    /// [`MasterError::PermissionDenied`] instead.
    #[error("{0}")]
    NotAdmitted(String),
    /// There is no leader, and this master's metadata is older than the caller allows. Contains the age in
    /// milliseconds. Clients retry.
    #[error("no leader: this master's metadata is {0} ms old, which exceeds the allowed staleness")]
    Behind(u64),
}

fn describe_taken(term: u64) -> String {
    match term {
        0 => "has expired or is held by another client".into(),
        _ if crate::id::ExclusiveWriter(term).is_stream() => {
            "is being written by another client; wait until it is closed, or recover its lease".into()
        }
        _ => alloc::format!(
            "is taken by exclusive writer number {term}; only another `--exclusive` can take it over"
        ),
    }
}

/// An error with which a chunkserver rejects a request.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum ChunkError {
    /// The server has no such chunk.
    #[error("{0} is not on this chunkserver")]
    UnknownChunk(ChunkId),
    /// The replica has another version.
    #[error("{chunk} is at {have}, not {asked}")]
    WrongVersion {
        /// The affected chunk.
        chunk: ChunkId,
        /// The requested version.
        asked: ChunkVersion,
        /// The replica's version.
        have: ChunkVersion,
    },
    /// The version was fenced: no more appends.
    #[error("{chunk} {version} is fenced")]
    Fenced {
        /// The affected chunk.
        chunk: ChunkId,
        /// The fenced version.
        version: ChunkVersion,
    },
    /// The request names another incarnation or session of this server (chunk protocol, rules 2 and 3).
    #[error("{0} was granted to another incarnation of this server")]
    WrongIncarnation(ChunkId),
    /// Records are missing before this one.
    #[error("record {expected} of {chunk} must come first")]
    Gap {
        /// The affected chunk.
        chunk: ChunkId,
        /// The next record number.
        expected: u64,
    },
    /// The append exceeds the chunk's capacity, or does not start at its end.
    #[error("append to {0} does not fit")]
    OutOfBounds(ChunkId),
    /// The primary's lease has expired.
    #[error("lease of {0} expired")]
    LeaseExpired(ChunkId),
    /// A downstream replica was lost or fell behind. The writer must seal the chunk and continue in a new
    /// one.
    #[error("replica on {server} of {chunk} was lost")]
    ReplicaLost {
        /// The affected chunk.
        chunk: ChunkId,
        /// The lost server.
        server: ServerId,
    },
    /// Stored bytes don't match their checksum. The chunkserver has reported this to the master.
    #[error("DataCorrupt: {chunk} at offset {offset}")]
    DataCorrupt {
        /// The affected chunk.
        chunk: ChunkId,
        /// Offset of the first bad block in bytes.
        offset: u64,
    },
    /// The disk failed.
    #[error("disk of {chunk}: {error}")]
    Disk {
        /// The affected chunk.
        chunk: ChunkId,
        /// The disk's error message.
        error: String,
    },
    /// The volume has only its reserve left.
    #[error("volume is full up to its reserve")]
    NoSpace,
    /// The read goes beyond the end.
    #[error("read of {chunk} beyond its {length} bytes")]
    BeyondEnd {
        /// The affected chunk.
        chunk: ChunkId,
        /// Its length in bytes.
        length: u64,
    },
    /// The connection or the chunkserver has too many requests in flight.
    #[error("server busy: {0}; retry")]
    Busy(String),
    /// The server is starting or stopping.
    #[error("server not ready: {0}")]
    NotReady(String),
    /// A conditional append was rejected because the chunk does not end at the expected offset.
    #[error("{chunk} ends at {end}")]
    EndsElsewhere {
        /// The affected chunk.
        chunk: ChunkId,
        /// Its committed length in bytes.
        end: u64,
    },
}

/// The error of a client operation, after all retries.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// The master rejected the request.
    #[error(transparent)]
    Master(#[from] MasterError),
    /// No replica could serve the bytes.
    #[error("{chunk}: none of {tried} replicas could be read, last error: {last}")]
    Unreadable {
        /// The affected chunk.
        chunk: ChunkId,
        /// The number of replicas tried.
        tried: u32,
        /// The last failure.
        last: String,
    },
    /// The chunk has no live replica at all.
    #[error("{0} has no live replica; bring its chunkservers back (see `cairn fsck`)")]
    NoReplica(ChunkId),
    /// A deadline passed. A change may or may not have taken effect.
    #[error("timed out: {0}")]
    Timeout(String),
    /// The write could not be stored safely. It was never acknowledged, and the file does not appear.
    #[error("write refused: {0}")]
    WriteRefused(String),
    /// The open file no longer exists, not even in the trash.
    #[error("{0} was replaced or removed since it was opened, and no longer exists; open it again")]
    Stale(String),
    /// The file's length is not the expected one, so nothing was appended.
    #[error("{path} has {length} bytes, which is not the expected length; nothing was appended")]
    LengthDiffers {
        /// The path of the file.
        path: String,
        /// Its length in bytes.
        length: u64,
    },
    /// The handle is closed, aborted or was never open.
    #[error("file handle is not open")]
    BadHandle,
    /// The client is shutting down.
    #[error("client is closed")]
    Closed,
}
