//! Open chunks that cannot be sealed safely, and their recovery by an operator.

use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use crate::id::{Address, ChunkId, ServerId};

/// The last chunk of an append log or a pack, which has too few replicas left to be sealed safely.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct StuckTail {
    /// The id of the chunk.
    pub chunk: ChunkId,
    /// The path of the log. `None` for a pack, a deleted log, or a path that the caller may not see.
    pub path: Option<String>,
}

/// The response to [`MasterRequest::RecoverLog`](super::MasterRequest::RecoverLog).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct LogRecovery {
    /// The chunk, or `None` if the file has no open one.
    pub chunk: Option<ChunkId>,
    /// Its replicas, while it is open.
    pub replicas: Vec<TailReplica>,
    /// The length of the longest intact replica, once the master can do nothing more without an operator.
    pub longest: Option<u64>,
    /// The chunk's length, once it is sealed.
    pub sealed: Option<u64>,
}

/// One replica of an open chunk.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct TailReplica {
    /// The id of its chunkserver.
    pub server: ServerId,
    /// The address of that chunkserver, unless it was replaced or removed.
    pub address: Option<Address>,
    /// Whether the chunkserver is connected.
    pub connected: bool,
    /// The number of bytes that it holds with checksums. `None` if it is damaged or has not responded.
    pub length: Option<u64>,
}
