//! Data-plane messages. They travel over TCP in frames with a bincode header and a raw payload.

use alloc::boxed::Box;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use super::Grant;
use crate::access::{Secret, Ticket, Token};
use crate::error::ChunkError;
use crate::id::{ChunkId, ChunkVersion, ServerId, WriterId};
use crate::payload::Payload;

/// The last batch of one writer that a file's tail has accepted. It is used to deduplicate retries (chunk
/// protocol, rule 15).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct WriterMark {
    /// The id of the writer.
    pub writer: WriterId,
    /// The writer's sequence number of the batch.
    pub number: u64,
    /// The chunk offset at which the batch ends.
    pub end: u64,
}

/// The messages of the write pipeline.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
pub enum AppendMessage {
    /// Downstream, once per chunk: each replica stores the grant and forwards it.
    Open {
        /// The grant for the chunk.
        grant: Grant,
        /// The receiver's index in `grant.members`.
        position: u8,
        /// The id of the writer.
        writer: WriterId,
    },
    /// Downstream: one record. Never larger than [`crate::payload::MAX_PAYLOAD`].
    Data {
        /// The chunk being written.
        chunk: ChunkId,
        version: ChunkVersion,
        /// The id of the writer.
        writer: WriterId,
        /// The writer's record number within the chunk: 1, 2, 3, …
        record: u64,
        /// Everything below this offset is committed.
        committed: u64,
        /// The data. `payload.offset` is its offset in the chunk.
        payload: Payload,
    },
    /// Upstream: the READY length of each replica, starting with the sender and continuing downstream.
    Ready {
        /// The chunk being written.
        chunk: ChunkId,
        version: ChunkVersion,
        /// The READY lengths in bytes. 0 for replicas that have not reported yet.
        ends: Vec<u64>,
    },
    /// Primary to writer: everything up to `end` is committed.
    Committed {
        /// The chunk being written.
        chunk: ChunkId,
        version: ChunkVersion,
        /// Committed length in bytes.
        end: u64,
        /// The last committed record.
        record: u64,
        /// The length in bytes that every replica has acknowledged as READY.
        everywhere: u64,
    },
    /// Upstream: the pipeline failed. The writer must seal the chunk and continue in a new one.
    Failed {
        /// The chunk being written.
        chunk: ChunkId,
        version: ChunkVersion,
        /// The server where it failed.
        server: ServerId,
        /// The cause of the failure.
        error: ChunkError,
    },
    /// Writer to the primary of a file's tail, once per connection: opens the chunk if necessary, and
    /// registers the connection for responses.
    Join {
        /// The grant for the chunk.
        grant: Grant,
        /// The id of the writer.
        writer: WriterId,
    },
    /// Downstream, once per tail chunk: like `Open`, for a chunk with many writers.
    OpenTail {
        /// The grant for the chunk.
        grant: Grant,
        /// The receiver's index in `grant.members`.
        position: u8,
    },
    /// Writer to primary: a fragment of a batch of records. The batch is appended atomically and
    /// contiguously.
    Batch {
        /// The chunk being written.
        chunk: ChunkId,
        version: ChunkVersion,
        /// The id of the writer.
        writer: WriterId,
        /// The writer's sequence number of the batch. A writer has one batch in flight at a time and never
        /// reuses a number.
        number: u64,
        /// Length of the whole batch in bytes.
        length: u32,
        /// If set, the batch is accepted only if the chunk ends at this offset.
        expected: Option<u64>,
        /// The data. `payload.offset` is its offset in the batch.
        payload: Payload,
    },
    /// Primary to the next replica: the merged data of all writers of a file's tail.
    Merged {
        /// The chunk being written.
        chunk: ChunkId,
        version: ChunkVersion,
        /// Numbered by the primary: 1, 2, 3, …
        record: u64,
        /// Everything below this offset is committed.
        committed: u64,
        /// The batches that end in this message. If empty, the next message continues the same batch.
        marks: Vec<WriterMark>,
        /// The data. `payload.offset` is its offset in the chunk.
        payload: Payload,
    },
    /// Primary to writer: a batch is committed.
    Placed {
        /// The chunk being written.
        chunk: ChunkId,
        version: ChunkVersion,
        /// The batch and its end offset.
        mark: WriterMark,
    },
    /// Primary to writer: a batch was rejected, and will never be accepted under this version.
    Declined {
        /// The chunk being written.
        chunk: ChunkId,
        version: ChunkVersion,
        /// The id of the writer.
        writer: WriterId,
        /// The sequence number of the batch.
        number: u64,
        /// The reason for the rejection.
        error: ChunkError,
    },
}

impl AppendMessage {
    /// Returns the access token of a message that opens a chunk.
    pub fn token(&self) -> Option<Token> {
        match self {
            AppendMessage::Open { grant, position, .. } | AppendMessage::OpenTail { grant, position } => {
                grant.tokens.at(usize::from(*position))
            }
            AppendMessage::Join { grant, .. } => grant.tokens.at(0),
            _ => None,
        }
    }

    /// Returns the chunk that the message refers to.
    pub fn chunk(&self) -> ChunkId {
        match self {
            AppendMessage::Open { grant, .. }
            | AppendMessage::Join { grant, .. }
            | AppendMessage::OpenTail { grant, .. } => grant.chunk,
            AppendMessage::Data { chunk, .. }
            | AppendMessage::Ready { chunk, .. }
            | AppendMessage::Committed { chunk, .. }
            | AppendMessage::Failed { chunk, .. }
            | AppendMessage::Batch { chunk, .. }
            | AppendMessage::Merged { chunk, .. }
            | AppendMessage::Placed { chunk, .. }
            | AppendMessage::Declined { chunk, .. } => *chunk,
        }
    }
}

/// The messages for reading a chunk.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
pub enum ReadMessage {
    /// Requests a byte range.
    Request {
        /// An id chosen by the reader, unique on its connection and repeated in the response.
        read: u64,
        /// The chunk to read.
        chunk: ChunkId,
        /// The version that the reader knows. A sealed replica must have this version or be the seal of it. A
        /// replica that is still open or fenced at the preceding version can also serve the read, because all
        /// replicas of one version are prefixes of the same byte sequence.
        version: ChunkVersion,
        /// First byte in the chunk.
        offset: u64,
        /// Bytes wanted, at most [`crate::payload::MAX_PAYLOAD`].
        length: u32,
        token: Option<Token>,
    },
    /// A long poll at the primary of a file's tail. The primary responds as soon as data beyond `offset` is
    /// committed, or with an error once the chunk can no longer grow.
    Next {
        /// As in `Request`.
        read: u64,
        /// The chunk to read.
        chunk: ChunkId,
        /// The version that the reader knows.
        version: ChunkVersion,
        /// First byte wanted.
        offset: u64,
        /// The maximum number of bytes, at most [`crate::payload::MAX_PAYLOAD`].
        length: u32,
        token: Option<Token>,
    },
    /// Returns exactly the requested bytes, verified against their stored checksums, or an error.
    Reply {
        /// The id of the request.
        read: u64,
        /// The data or the error.
        result: Result<Payload, ChunkError>,
    },
    /// Asks a chunkserver to decode a range of a shard from the other shards of its stripe. The response is a
    /// `Reply`.
    Decode {
        /// As in `Request`.
        read: u64,
        /// First byte in the wanted shard.
        offset: u64,
        /// Bytes wanted, at most [`crate::payload::MAX_PAYLOAD`].
        length: u32,
        /// The access token for this ticket and a byte range on this chunkserver.
        token: Option<Token>,
        /// The ticket key, encrypted for this chunkserver.
        key: Secret,
        /// The stripe, as the master described it.
        ticket: Box<Ticket>,
    },
}
