//! Bounds the lag that a standby may report.

use std::ops::RangeInclusive;

use cairn_core::time::Time;

use crate::file_system::environment::LagClock;

/// The clocks of two masters may differ by this much.
const CLOCK_TOLERANCE_MS: u64 = 100;
/// A lag may be too high by this much, and by a tenth: a master corrects no small step or fast clock.
const MAX_EXCESS_MS: u64 = 2_000;

/// The period in which the data of a cycle was last current, also through a chain of standbys.
#[derive(Clone, Copy, Debug)]
pub(super) struct Origin {
    epoch: u64,
    /// Unknown if the source is a standby, whose own lag is added.
    earliest: Option<Time>,
    latest: Time,
}

impl Origin {
    /// Begins the period at the start of a mirror.
    pub(super) fn begin(LagClock { epoch, now }: LagClock, is_chained: bool) -> Origin {
        Origin { epoch, earliest: (!is_chained).then_some(now), latest: now }
    }

    /// Ends the period once the mirror has taken its snapshot.
    pub(super) fn end(self, clock: LagClock, is_chained: bool) -> Origin {
        Origin { earliest: self.earliest.filter(|_| !is_chained), latest: clock.now, ..self }
    }

    /// Returns the period of a snapshot of a standby that publishes data from `upstream`.
    pub(super) fn inherit(upstream: Origin) -> Origin {
        Origin { earliest: None, ..upstream }
    }

    /// Returns the lags that a master may report between two readings of the clock.
    pub(super) fn lags_ms(self, asked: LagClock, answered: LagClock) -> RangeInclusive<u64> {
        let min = asked.now.since(self.latest).as_ms().saturating_sub(CLOCK_TOLERANCE_MS);
        let earliest = self.earliest.filter(|_| answered.epoch == self.epoch);
        let max = earliest.map(|earliest| answered.now.since(earliest).as_ms());
        min..=max.map_or(u64::MAX, |max| max + max / 10 + MAX_EXCESS_MS)
    }
}
