//! The numbers with which a log goes on in place of a longer one, which has given out some that this one does not know of: an operator has
//! accepted a backup.
//!
//! The same backup can be accepted more than once, and then no two of these logs may give out the same ids: a chunkserver that was away would
//! be taken for one that has the new chunk. The clock alone does not keep them apart. It may have been set back, or start at the same time
//! whenever the machine does. So a master draws how far its log leaps, and writes that into the record.

use crate::master::levels::GROUPS;
use crate::time::UnixMs;

/// More ids than a log gives out from one backup to the next.
const SKIPPED: u64 = 1 << 40;
/// No log gives out as many ids in a second.
const IDS_PER_SECOND: u64 = 1 << 20;
/// Seconds' worth of ids among which is drawn. A log can be accepted hundreds of times before a program notices that reads numbers as floating
/// point: up to 2^53 it reads them whole.
const DRAWN_IDS: u64 = 1 << 24;
/// The same of epochs, which have 32 bits.
const DRAWN_EPOCHS: u32 = 1 << 22;
/// Clocks that show more seconds are wrong: ids and epochs would soon come to an end.
const LATEST: u64 = 1 << 31;

/// How far a log leaps.
#[derive(Clone, Copy, Debug)]
pub(super) enum Leap {
    /// A record of an earlier release: what it means stays.
    ByTime { at: UnixMs, level: u32 },
    /// What was drawn decides, whatever the clock says.
    Drawn { at: UnixMs, drawn: u64 },
}

impl Leap {
    /// The id with which a log goes on whose next one would be `next`.
    pub(super) fn id(self, next: u64) -> u64 {
        let by_time = |seconds: u64| seconds.saturating_mul(IDS_PER_SECOND);
        let skipped = next.saturating_add(SKIPPED);
        match self {
            Leap::ByTime { at, level } if level >= GROUPS && by_time(at.0 / 1_000) > next => {
                by_time(at.0 / 1_000)
            }
            Leap::ByTime { .. } => skipped,
            Leap::Drawn { at, drawn } => {
                by_time(seconds(at)).max(skipped).saturating_add(by_time(drawn % DRAWN_IDS))
            }
        }
    }

    /// The same of epochs.
    pub(super) fn epoch(self, epoch: u32) -> u32 {
        let skipped = epoch.saturating_add(1 << 16);
        match self {
            Leap::ByTime { at, level } if level >= GROUPS => {
                skipped.max(u32::try_from(at.0 / 1_000).unwrap_or(0))
            }
            Leap::ByTime { .. } => skipped,
            Leap::Drawn { at, drawn } => {
                skipped.max(seconds(at) as u32).saturating_add((drawn >> 32) as u32 % DRAWN_EPOCHS)
            }
        }
    }
}

/// What to draw so that a log whose next id would be `next` goes on behind `last`, which is of another log of the same backup.
pub(super) fn behind(next: u64, last: u64, random: u64) -> u64 {
    let few = random & 0xffff;
    let most = DRAWN_IDS - 1;
    let least = (last.saturating_sub(next) / IDS_PER_SECOND + 1).min(most);
    (random >> 32 << 32) | (least + few).min(most)
}

fn seconds(at: UnixMs) -> u64 {
    Some(at.0 / 1_000).filter(|seconds| *seconds < LATEST).unwrap_or(0)
}
