//! What a reader needs to have a chunkserver decode a range of an erasure-coded chunk.

use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use super::ReplicaPlace;
use crate::access::{Secret, Ticket};

/// How to read an extent whose shard is unavailable, for a reader that is not given the other shards of the
/// stripe.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DecodePlan {
    /// Passed on unchanged to a decoder.
    pub ticket: Ticket,
    /// The chunkservers that accept the ticket.
    pub decoders: Vec<Decoder>,
}

/// A chunkserver that decodes for a reader.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Decoder {
    /// The chunkserver, with a token for the ticket and the extent's byte range.
    pub place: ReplicaPlace,
    /// The ticket key, encrypted for this chunkserver. All zeros where there is no token.
    pub key: Secret,
}
