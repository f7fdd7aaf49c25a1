//! Whom a fault strikes.

use serde::{Deserialize, Serialize};

/// Who is struck, by role: found out at the time of the strike.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Target {
    /// The master; of several the one that leads.
    Master,
    /// This one of the masters, whoever leads.
    MasterAt(usize),
    /// This chunkserver.
    Server(usize),
    /// This client.
    Client(usize),
    /// The primary of the chunk that was granted last.
    Primary,
    /// Whoever got the message that the strike waited for.
    Cued,
    /// That chunk's member at this place of the pipeline, or its last one.
    Member(usize),
    /// The primary of the last chunk that was granted for the file at this path.
    PrimaryOf(String),
    /// Who has a copy of a chunk of the file at this path.
    Holder {
        /// The file.
        path: String,
        /// Which of its chunks, from 0; without it the last one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        chunk: Option<usize>,
        /// Which of the holders, in order of their names, or the last one.
        place: usize,
    },
}

impl Target {
    /// Whether it is one of the masters.
    pub(crate) fn is_master(&self) -> bool {
        matches!(self, Target::Master | Target::MasterAt(_))
    }
}
