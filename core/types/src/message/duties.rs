//! The progress of background duties: what their performers report, and what operators see.

use alloc::string::String;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};
use serde::{Deserialize, Serialize};

use crate::id::VolumeId;
use crate::time::UnixMs;

/// The state of one kind of background work, such as compaction or scrubbing, across all its performers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct DutyStatus {
    /// The duty's name, such as `compaction`. Later releases may add others.
    pub name: String,
    /// Whether any performer has work.
    pub has_work: bool,
    /// The longest time for which a performer has had work and made no progress.
    pub waited_ms: u64,
    /// When the current leader last saw progress.
    pub last_progress: Option<UnixMs>,
    /// A message for each of up to ten stalled performers. Empty unless the duty is stalled.
    pub stalls: Vec<String>,
}

impl DutyStatus {
    /// Whether a performer has had work and made no progress for too long.
    pub fn is_stalled(&self) -> bool {
        !self.stalls.is_empty()
    }
}

/// The progress of one volume's scrubber.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct ScrubProgress {
    /// The id of the volume.
    pub volume: VolumeId,
    /// The number of reads and passes that have ended since the process started.
    pub steps: u64,
    /// The longest pause between two steps that the scrub rate requires.
    pub pause_ms: u64,
}

impl Hash for ScrubProgress {
    /// Hashes nothing, because only reports for operators depend on it.
    fn hash<H: Hasher>(&self, _: &mut H) {}
}
