//! Chooses the ids and epoch with which a log continues after an operator has accepted a backup. The
//! abandoned, longer log allocated ids that the backup does not know, so the backup skips ahead.
//!
//! The same backup can be accepted more than once, and the resulting logs must not allocate the same ids: an
//! old replica on a returning chunkserver would be mistaken for the new chunk. The clock alone cannot
//! separate them, since it may have been set back or may show the same time at every boot. The master
//! therefore draws a random distance and writes it into the record.
//!
//! File ids also skip ahead at every start, for the sake of file handles: see [`lowest_file_id`].

use cairn_core_types::id::{ClusterId, FileId};
use cairn_core_types::levels;
use cairn_core_types::time::UnixMs;

/// More ids than a log allocates between two backups.
const MIN_SKIPPED_IDS: u64 = 1 << 40;
/// More ids than any log allocates in one second.
const IDS_PER_SECOND: u64 = 1 << 20;
/// The range of the random distance, in seconds' worth of ids. A log can be accepted hundreds of times before
/// ids reach 2^53, beyond which programs that parse numbers as floating point lose precision.
const RANDOM_ID_RANGE_SECS: u64 = 1 << 24;
/// The range of the random distance for epochs, which have 32 bits.
const RANDOM_EPOCH_RANGE: u32 = 1 << 22;
/// A clock that shows more seconds than this is treated as wrong, because ids and epochs would soon run out.
const MAX_PLAUSIBLE_SECS: u64 = 1 << 31;
/// The range of the distance between the file ids of two clusters. With the time, it stays well below
/// [`FileId::SNAPSHOT_BIT`].
const CLUSTER_ID_RANGE: u64 = 1 << 48;

/// How far a log skips ahead.
#[derive(Clone, Copy, Debug)]
pub(super) enum IdSkip {
    /// A record of an earlier release, which must keep its meaning.
    ByTime { at: UnixMs, level: u32 },
    /// The random value `drawn` separates the logs, whatever the clock shows.
    Drawn { at: UnixMs, drawn: u64 },
}

impl IdSkip {
    /// Returns the id with which the log continues instead of `next`.
    pub(super) fn id(self, next: u64) -> u64 {
        let by_time = |seconds: u64| seconds.saturating_mul(IDS_PER_SECOND);
        let skipped = next.saturating_add(MIN_SKIPPED_IDS);
        match self {
            IdSkip::ByTime { at, level }
                if level >= levels::TIME_BASED_IDS && by_time(at.0 / 1_000) > next =>
            {
                by_time(at.0 / 1_000)
            }
            IdSkip::ByTime { .. } => skipped,
            IdSkip::Drawn { at, drawn } => {
                by_time(seconds(at)).max(skipped).saturating_add(by_time(drawn % RANDOM_ID_RANGE_SECS))
            }
        }
    }

    /// Returns the epoch with which the log continues instead of `epoch`.
    pub(super) fn epoch(self, epoch: u32) -> u32 {
        let skipped = epoch.saturating_add(1 << 16);
        match self {
            IdSkip::ByTime { at, level } if level >= levels::TIME_BASED_IDS => {
                skipped.max(u32::try_from(at.0 / 1_000).unwrap_or(0))
            }
            IdSkip::ByTime { .. } => skipped,
            IdSkip::Drawn { at, drawn } => {
                skipped.max(seconds(at) as u32).saturating_add((drawn >> 32) as u32 % RANDOM_EPOCH_RANGE)
            }
        }
    }
}

/// Returns a `drawn` value that makes a log whose next id is `next` skip past `last`, an id of another log
/// from the same backup.
pub(super) fn draw_past(next: u64, last: u64, random: u64) -> u64 {
    let jitter = random & 0xffff;
    let max = RANDOM_ID_RANGE_SECS - 1;
    let min = (last.saturating_sub(next) / IDS_PER_SECOND + 1).min(max);
    (random >> 32 << 32) | (min + jitter).min(max)
}

/// Returns the lowest file id that a master may assign after it has started at `at`.
///
/// A file handle of a mount is only the file's id, and NFS clients keep it across a failover to another
/// cluster, or to an older copy of this one that nothing reveals as such. Neither may use that id for another
/// file. A generation in the handle could not ensure that: mounts of earlier releases always report 0, and
/// their handles must stay valid.
pub(super) fn lowest_file_id(cluster: ClusterId, at: UnixMs) -> FileId {
    let within_second = at.0 % 1_000 * (IDS_PER_SECOND / 1_000);
    FileId(cluster.0 % CLUSTER_ID_RANGE + seconds(at) * IDS_PER_SECOND + within_second)
}

fn seconds(at: UnixMs) -> u64 {
    Some(at.0 / 1_000).filter(|seconds| *seconds < MAX_PLAUSIBLE_SECS).unwrap_or(0)
}
