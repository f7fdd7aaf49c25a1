//! The node that a fault targets.

use serde::{Deserialize, Serialize};

/// A fault's target. A role is resolved to a node when the fault is injected.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Target {
    /// The master or, with several, the leader.
    Master,
    /// The master with this index, whether or not it is the leader.
    MasterAt(usize),
    /// The chunkserver with this index.
    Server(usize),
    /// The client with this index.
    Client(usize),
    /// The primary of the chunk that was granted last.
    Primary,
    /// The node at which the fault's cue occurred.
    Cued,
    /// The replica at this position in the pipeline of the most recently granted chunk, or its last replica.
    Member(usize),
    /// The primary of the last chunk that was granted for the file at this path.
    PrimaryOf(String),
    /// A server with a replica of a chunk of the file at this path.
    Holder {
        path: String,
        /// The chunk's index in the file, from 0. If absent, the last chunk.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        chunk: Option<usize>,
        /// The index among those servers, sorted by name and clamped to the last.
        place: usize,
    },
}

impl Target {
    /// Whether it is one of the masters.
    pub(crate) fn is_master(&self) -> bool {
        matches!(self, Target::Master | Target::MasterAt(_))
    }
}
