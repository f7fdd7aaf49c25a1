//! Messages about erasure-coded stripes: their layout, reconstruction inputs and status.

use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use super::{ReplicaPlace, SealedChunk};
use crate::access::Tokens;
use crate::erasure::Code;
use crate::id::Address;

/// One input shard of an encoding or reconstruction.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
pub struct Term {
    /// The GF(2⁸) coefficient by which each byte is multiplied.
    pub factor: u8,
    /// The shard's chunk.
    pub chunk: SealedChunk,
    /// The chunkservers that hold the chunk, best first.
    pub sources: Vec<Address>,
    /// The access token for each source.
    pub tokens: Tokens,
}

/// The stripe that a chunk belongs to, for degraded reads.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct GroupPlan {
    /// The stripe's erasure code.
    pub code: Code,
    /// The chunk's shard index in the stripe.
    pub place: u8,
    /// The number of shards on reachable chunkservers.
    pub there: u8,
    /// All shards in order. A range of the chunk can be decoded from the same range of any k other shards.
    /// Empty if the reader may not read other users' files.
    pub members: Vec<GroupMember>,
}

/// A shard of a stripe and the replicas that can serve it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct GroupMember {
    /// The shard's chunk.
    pub chunk: SealedChunk,
    /// Replicas that can be reached.
    pub replicas: Vec<ReplicaPlace>,
}

/// Statistics about erasure-coded data.
#[derive(Clone, Debug, Default, PartialEq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct ColdStatus {
    /// The code used for new stripes.
    pub code: Option<Code>,
    /// The reason why `code` is `None`.
    pub why_not: String,
    /// The number of stripes.
    pub groups: u64,
    /// The number of degraded stripes, which lack a shard or have two on one chunkserver. Such shards also
    /// count as under-replicated chunks.
    pub hurt: u64,
    /// The number of stripes that would not survive the loss of a rack, and can't be spread further because
    /// the racks have too few chunkservers.
    pub too_wide: u64,
    /// The number of stripes being encoded.
    pub making: u64,
    /// The number of lost shards reconstructed since this master became the leader.
    pub derived: u64,
    /// The number of shards of the widest stripe, which is the number of chunkservers that it needs.
    pub widest: u8,
    /// The total length of the erasure-coded data chunks.
    pub coded_bytes: u64,
    /// The space that additional replicas of those chunks would use.
    pub saved_bytes: u64,
    /// The space used by parity chunks.
    pub parity_bytes: u64,
    /// The space used by deleted chunks that only their stripes still need.
    pub dead_bytes: u64,
    /// The failures that every stripe survives now. `None` without stripes, while `assessing`, and from older
    /// masters.
    pub tolerance: Option<FaultTolerance>,
    /// The failures that every stripe should survive.
    pub guaranteed: Option<FaultTolerance>,
    /// The stripes that survive fewer failures than they should, if there are any.
    pub risk: Option<StripeRisk>,
    /// The codes of existing stripes.
    pub codes: Vec<Code>,
    /// Whether the master is still computing fault tolerances after a change in the cluster.
    pub assessing: bool,
}

/// How many simultaneous failures lose no data, whichever chunkservers or racks fail. Lower values sort
/// first, chunkservers before racks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct FaultTolerance {
    /// The number of chunkservers.
    pub servers: u8,
    /// Alternatively, the number of whole racks.
    pub racks: u8,
}

/// Stripes that are below their guaranteed fault tolerance.
#[derive(Clone, Debug, Default, PartialEq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct StripeRisk {
    /// The number of these stripes.
    pub stripes: u64,
    /// The bytes of their data chunks.
    pub bytes: u64,
    /// Those that survive fewer chunkserver failures than they have parity shards.
    pub by_servers: u64,
    /// Those that a rack failure would destroy, in a cluster with several racks.
    pub by_rack: u64,
    /// A smallest set of chunkservers whose loss would destroy data. Empty if `by_servers` is 0.
    pub fatal_servers: Vec<Address>,
    /// A rack whose loss would destroy data.
    pub fatal_rack: Option<String>,
    /// Whether shards of the most endangered stripes are being copied.
    pub is_moving: bool,
    /// Why the master cannot restore the tolerance, and what the operator can do.
    pub obstacle: Option<String>,
}

/// A problem with a shard of a stripe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum GroupProblem {
    /// No chunkserver has the shard. This alone loses no file data.
    Lost,
    /// The shard is on the same chunkserver as another shard of the stripe.
    SharedServer,
}
