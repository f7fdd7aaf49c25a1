//! What is said of groups: chunks of cold data, and their parity.

use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use super::{ReplicaPlace, SealedChunk};
use crate::access::Tokens;
use crate::code::Code;
use crate::id::Address;

/// One of the chunks that a chunkserver adds up.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
pub struct Term {
    /// With what each byte is multiplied.
    pub factor: u8,
    /// The chunk.
    pub chunk: SealedChunk,
    /// Who has it, best first.
    pub sources: Vec<Address>,
    /// What opens it there.
    pub tokens: Tokens,
}

/// The group of a chunk that is to be read.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct GroupPlan {
    /// Its code.
    pub code: Code,
    /// Which member the chunk is.
    pub place: u8,
    /// How many members are on chunkservers that can be reached.
    pub there: u8,
    /// All members in their order: the same range of any k others gives the chunk's. None for who may not read the files of others.
    pub members: Vec<GroupMember>,
}

/// A member of a group, and who can serve it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct GroupMember {
    /// The chunk.
    pub chunk: SealedChunk,
    /// Replicas that can be reached.
    pub replicas: Vec<ReplicaPlace>,
}

/// Cold data, in figures.
#[derive(Clone, Debug, Default, PartialEq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct ColdStatus {
    /// The code that new groups get.
    pub code: Option<Code>,
    /// Why there is none.
    pub why_not: String,
    /// Groups.
    pub groups: u64,
    /// Those that lack a member, or have two on one chunkserver. Such members count among the chunks below their goal.
    pub hurt: u64,
    /// Those that the loss of a rack would break, and that the racks have too few chunkservers to spread.
    pub too_wide: u64,
    /// Those that are being made.
    pub making: u64,
    /// Lost members that were made again since this master leads.
    pub derived: u64,
    /// The members of the widest one: it takes as many chunkservers.
    pub widest: u8,
    /// The lengths of the chunks that have one replica, and parity.
    pub coded_bytes: u64,
    /// What their other replicas would take.
    pub saved_bytes: u64,
    /// What parity takes.
    pub parity_bytes: u64,
    /// What chunks take that nobody needs but their groups.
    pub dead_bytes: u64,
    /// The failures that every stripe survives now. `None` without stripes, while `assessing`, and from older masters.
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

/// How many simultaneous failures lose no data, whichever chunkservers or racks fail. Lower values sort first, chunkservers before racks.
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
    /// How many there are.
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

/// What is wrong with a chunk as a member of its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum GroupProblem {
    /// Nobody has it. No file has lost anything by that.
    Lost,
    /// It is on the chunkserver of another member.
    SharedServer,
}
