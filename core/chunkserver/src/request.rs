//! The arguments of read requests, which pass through several components.

use alloc::boxed::Box;

use cairn_core_types::access::{Secret, Ticket, Token};
use cairn_core_types::id::{ChunkId, ChunkVersion};

/// A read of a byte range of a replica.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadRequest {
    /// The reader's number for the request.
    pub(super) read: u64,
    pub(super) chunk: ChunkId,
    pub(super) version: ChunkVersion,
    pub(super) offset: u64,
    pub(super) length: u32,
}

/// The fields of [`cairn_core_types::message::ReadMessage::Decode`].
#[derive(Debug)]
pub(super) struct DecodeRequest {
    pub(super) read: u64,
    pub(super) offset: u64,
    pub(super) length: u32,
    pub(super) token: Option<Token>,
    pub(super) key: Secret,
    pub(super) ticket: Box<Ticket>,
}
