//! A page of a directory listing, with the chunkservers that hold each file.

use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use super::FileStatus;
use crate::id::{Address, ServerId};

/// The response to [`MasterRequest::ListLocated`](super::MasterRequest::ListLocated).
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct LocatedPage {
    /// The entries, in name order.
    pub entries: Vec<LocatedEntry>,
    /// Whether another page follows.
    pub more: bool,
    /// Each chunkserver that the blocks name, once.
    pub servers: Vec<BlockServer>,
}

impl LocatedPage {
    /// Converts a page of a plain listing.
    #[doc(hidden)]
    pub fn without_blocks(entries: Vec<FileStatus>, more: bool) -> LocatedPage {
        let entries = entries.into_iter().map(|status| LocatedEntry { status, blocks: Vec::new() });
        LocatedPage { entries: entries.collect(), more, servers: Vec::new() }
    }
}

/// An entry of a directory, and its blocks.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct LocatedEntry {
    /// The attributes, as in a plain listing.
    pub status: FileStatus,
    /// The blocks of a regular file, in order. Empty if it has too many extents for a listing.
    pub blocks: Vec<Block>,
}

/// A range of a file: one large extent, or several small ones. See [`crate::blocks`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct Block {
    /// Where it begins in the file.
    pub offset: u64,
    /// Its length in bytes.
    pub length: u64,
    /// The chunkservers that hold most of its bytes, best first.
    pub servers: Vec<ServerId>,
    /// Whether some of its bytes have only corrupt replicas, and cannot be decoded from a stripe.
    pub is_corrupt: bool,
}

/// Where a chunkserver is.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct BlockServer {
    /// The id of the chunkserver.
    pub server: ServerId,
    /// The address that it advertises.
    pub address: Address,
    /// Its rack.
    pub rack: String,
}
