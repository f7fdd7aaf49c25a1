//! Where the data of a standby comes from, and how old it is.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::Catalog;
use cairn_core_types::id::FileId;
use cairn_core_types::message::INITIAL_SNAPSHOT;
use cairn_core_types::time::UnixMs;

/// A leader logs the downtime beyond this as a step of the clock. It then does not count towards trash
/// expiry, because nothing can be restored while no master runs.
pub const MAX_DOWNTIME_MS: u64 = 60 * 60 * 1000;

/// The lag of a standby whose age is unknown: 1,000 years. That exceeds every alert's threshold, and makes the
/// age unknown in the next standby of a chain too.
pub const UNKNOWN_LAG_MS: u64 = 1_000 * 365 * 24 * 60 * 60 * 1000;
const UNKNOWN: UnixMs = UnixMs(0);

pub(super) fn lag_ms(as_of: UnixMs, now: UnixMs) -> u64 {
    if as_of == UNKNOWN { UNKNOWN_LAG_MS } else { now.0.saturating_sub(as_of.0) }
}

/// The [sources](cairn_core_types::message::StandbyStatus::sources) of each standby that a mirror has created
/// or updated.
pub(crate) type Origins = BTreeMap<FileId, Vec<u64>>;

impl Catalog {
    pub fn has_standbys(&self) -> bool {
        !self.standbys.is_empty()
    }

    /// Returns the name of the snapshot that `directory` publishes, if it is a standby.
    pub fn published_name(&self, directory: FileId) -> Option<&str> {
        self.standbys.0.get(&directory).map(|standby| self.snapshot_name(standby.published))
    }

    /// Whether a standby is empty only because its first copy is unfinished. A demoted directory may be empty
    /// by right.
    pub fn is_unfilled_standby(&self, directory: FileId) -> bool {
        self.standbys.0.get(&directory).is_some_and(|standby| {
            (self.origins.contains_key(&directory) || standby.claim.is_some() || standby.cycle.is_some())
                && self.snapshot_name(standby.published) == INITIAL_SNAPSHOT
                && self.is_snapshot_empty(standby.published)
        })
    }

    /// Moves the times of all standbys with a step of the wall clock, so that their lags stay the same. A time
    /// before `led_since` becomes unknown, because only that clock has measured the change of leader.
    pub(crate) fn step_standby_clocks(&mut self, forward: bool, by_ms: u64, led_since: UnixMs) {
        for standby in self.standbys.0.values_mut() {
            let claimed = standby.claim.iter_mut().map(|(_, time)| time);
            let began = standby.cycle.iter_mut().map(|cycle| &mut cycle.began);
            for time in claimed.chain(began).chain([&mut standby.as_of]).filter(|time| **time != UNKNOWN) {
                let moved = if forward { time.0.saturating_add(by_ms) } else { time.0.saturating_sub(by_ms) };
                *time = if moved > led_since.0 { UnixMs(moved) } else { UNKNOWN };
            }
        }
    }
}
