//! The data plane: frames over TCP, header in bincode, payload raw.

use alloc::boxed::Box;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use super::Grant;
use crate::access::{Secret, Ticket, Token};
use crate::error::ChunkError;
use crate::id::{ChunkId, ChunkVersion, ServerId, WriterId};
use crate::payload::Payload;

/// The last batch of a writer that a file's tail has taken in (chunk protocol, rule 15): what a retry is recognised by.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct WriterMark {
    /// Who wrote it.
    pub writer: WriterId,
    /// The writer's number for it.
    pub number: u64,
    /// Where it ends in the chunk.
    pub end: u64,
}

/// Writing a chunk: down the pipeline and back up.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
pub enum AppendMessage {
    /// Downstream, once for each chunk: each member stores the grant and passes it on.
    Open {
        /// Who may do what.
        grant: Grant,
        /// The receiver's place in `grant.members`.
        position: u8,
        /// Who writes.
        writer: WriterId,
    },
    /// Downstream: one record. Never larger than [`crate::payload::MAX_PAYLOAD`].
    Data {
        /// The chunk.
        chunk: ChunkId,
        /// The version granted.
        version: ChunkVersion,
        /// Who writes.
        writer: WriterId,
        /// The writer's record number within the chunk: 1, 2, 3, …
        record: u64,
        /// Everything below this offset is committed.
        committed: u64,
        /// The bytes, at the offset where they belong (`payload.offset`).
        payload: Payload,
    },
    /// Upstream: how far each member is READY, the sender first, then those behind it.
    Ready {
        /// The chunk.
        chunk: ChunkId,
        /// The version.
        version: ChunkVersion,
        /// Ends of the READY prefixes in bytes; members not heard of yet have 0.
        ends: Vec<u64>,
    },
    /// Primary to writer: everything up to `end` is committed.
    Committed {
        /// The chunk.
        chunk: ChunkId,
        /// The version.
        version: ChunkVersion,
        /// Committed length in bytes.
        end: u64,
        /// The last committed record.
        record: u64,
        /// Length in bytes that every member is READY for.
        everywhere: u64,
    },
    /// Upstream: the stream is in trouble. Seal the chunk and go on in another.
    Failed {
        /// The chunk.
        chunk: ChunkId,
        /// The version.
        version: ChunkVersion,
        /// The server where it failed.
        server: ServerId,
        /// What happened.
        error: ChunkError,
    },
    /// Writer to the primary of a file's tail, once on each connection: has the chunk opened if it is not, and says where
    /// answers go.
    Join {
        /// Who may do what.
        grant: Grant,
        /// Who writes.
        writer: WriterId,
    },
    /// Downstream, once for each file's tail: as `Open`, for a chunk that many write to.
    OpenTail {
        /// Who may do what.
        grant: Grant,
        /// The receiver's place in `grant.members`.
        position: u8,
    },
    /// Writer to primary: a part of a batch of records, which the chunk takes in whole and in one place, or not at all.
    Batch {
        /// The chunk.
        chunk: ChunkId,
        /// The version granted.
        version: ChunkVersion,
        /// Who writes.
        writer: WriterId,
        /// The writer's number for the batch. A writer has one under way at a time, and never uses a number again.
        number: u64,
        /// Length of the whole batch in bytes.
        length: u32,
        /// Where the chunk must end for the batch to be taken, if that matters.
        expected: Option<u64>,
        /// The bytes; `payload.offset` is their place in the batch.
        payload: Payload,
    },
    /// Primary to the next member: bytes of a file's tail, from many writers.
    Merged {
        /// The chunk.
        chunk: ChunkId,
        /// The version granted.
        version: ChunkVersion,
        /// Numbered by the primary: 1, 2, 3, …
        record: u64,
        /// Everything below this offset is committed.
        committed: u64,
        /// The batches that end here; without any, the next message goes on with the same batch.
        marks: Vec<WriterMark>,
        /// The bytes, at the offset where they belong.
        payload: Payload,
    },
    /// Primary to writer: a batch is committed.
    Placed {
        /// The chunk.
        chunk: ChunkId,
        /// The version.
        version: ChunkVersion,
        /// The batch's place.
        mark: WriterMark,
    },
    /// Primary to writer: a batch was not taken, and never will be under this version.
    Declined {
        /// The chunk.
        chunk: ChunkId,
        /// The version.
        version: ChunkVersion,
        /// Who asked.
        writer: WriterId,
        /// For what.
        number: u64,
        /// Why not.
        error: ChunkError,
    },
}

impl AppendMessage {
    /// What allows it, if it opens a chunk.
    pub fn token(&self) -> Option<Token> {
        match self {
            AppendMessage::Open { grant, position, .. } | AppendMessage::OpenTail { grant, position } => {
                grant.tokens.at(usize::from(*position))
            }
            AppendMessage::Join { grant, .. } => grant.tokens.at(0),
            _ => None,
        }
    }

    /// The chunk concerned.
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

/// Reading a chunk.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
pub enum ReadMessage {
    /// Asks for a range.
    Request {
        /// Numbered by the asker, unique on its connection; repeated in the answer.
        read: u64,
        /// The chunk.
        chunk: ChunkId,
        /// The version that the asker knows. A sealed replica must have exactly this one, or be the seal of it; one still open or
        /// fenced at the version before it serves too, since replicas of one version are prefixes of one sequence.
        version: ChunkVersion,
        /// First byte in the chunk.
        offset: u64,
        /// Bytes wanted, at most [`crate::payload::MAX_PAYLOAD`].
        length: u32,
        /// What allows it.
        token: Option<Token>,
    },
    /// Asks the primary of a file's tail for what comes next: answered as soon as something beyond `offset` is committed, with as
    /// much of it as there is, or with an error when the chunk grows no more.
    Next {
        /// As in `Request`.
        read: u64,
        /// The chunk.
        chunk: ChunkId,
        /// The version that the asker knows.
        version: ChunkVersion,
        /// First byte wanted.
        offset: u64,
        /// At the most so many bytes, and no more than [`crate::payload::MAX_PAYLOAD`].
        length: u32,
        /// What allows it.
        token: Option<Token>,
    },
    /// Answers with exactly the bytes asked for, verified against their stored checksums, or an error.
    Reply {
        /// The request answered.
        read: u64,
        /// The bytes.
        result: Result<Payload, ChunkError>,
    },
    /// Asks a chunkserver to decode a range of a shard from the other shards of its stripe. The response is a `Reply`.
    Decode {
        /// As in `Request`.
        read: u64,
        /// First byte in the wanted shard.
        offset: u64,
        /// Bytes wanted, at most [`crate::payload::MAX_PAYLOAD`].
        length: u32,
        /// Allows this ticket and a byte range on this chunkserver.
        token: Option<Token>,
        /// The ticket key, encrypted for this chunkserver.
        key: Secret,
        /// The stripe, as the master described it.
        ticket: Box<Ticket>,
    },
}
