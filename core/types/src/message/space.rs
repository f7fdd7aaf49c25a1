//! Space reclamation: the leader's tasks for its compactor, and the figures for operators.

use serde::{Deserialize, Serialize};

use crate::time::UnixMs;

/// The response to [`MasterRequest::NextCompaction`](super::MasterRequest::NextCompaction).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct CompactionTask {
    /// Identifies the task in its report. 0 if there is no work.
    pub id: u64,
    /// Compact the chunks that are at least this dead. `None` for a defragmentation step.
    pub dead_percent: Option<u8>,
    /// Compaction stops after moving this many bytes.
    pub max_bytes: u64,
    /// Defragmentation takes a file to be idle once it has been unchanged for this long.
    pub idle_ms: u64,
    /// Whether to retain the old extents for backups.
    pub keep: bool,
    /// The pause before the compactor's next request.
    pub pause_ms: u64,
}

/// The result of a [`CompactionTask`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CompactionReport {
    /// The id of the task.
    pub task: u64,
    /// The total length of the moved extents.
    pub moved_bytes: u64,
    /// Whether compaction skipped no extent, or defragmentation has reached the last file.
    pub is_complete: bool,
}

/// The garbage in a cluster, and its early deletions of restorable data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "building"), non_exhaustive)]
pub struct SpaceStatus {
    /// The disk space of moved extents that are retained for backups. It also counts as dead.
    pub retained_bytes: u64,
    /// Dead and retained bytes in replicated chunks, before replication.
    pub garbage_bytes: u64,
    /// The bound on `garbage_bytes`.
    pub garbage_limit: u64,
    /// Whether the cluster is nearly full, and has trash or snapshots that it may then delete early.
    pub is_early_deletion_near: bool,
    /// The number of trash entries ever deleted early for lack of space.
    pub deleted_trash_entries: u64,
    /// The number of scheduled snapshots ever deleted early for lack of space.
    pub deleted_snapshots: u64,
    /// When the leader last deleted either.
    pub last_early_deletion: Option<UnixMs>,
}
