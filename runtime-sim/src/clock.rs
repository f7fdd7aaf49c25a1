//! A node's monotonic clock, which has an offset and a drift, and is reset by a reboot.

use cairn_core::time::{Span, Time};

/// A node's time as a linear function of true time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Clock {
    /// True time of the last rate change, in nanoseconds.
    base_true_ns: u64,
    /// The clock's reading at that time.
    base_reading_ns: u64,
    /// Parts per million by which it runs fast (or slow, if negative).
    drift_ppm: i32,
}

const MILLION: i128 = 1_000_000;

impl Clock {
    /// Creates a clock that reads `offset_ms` at true time `now`.
    pub(crate) fn new(now: Time, offset_ms: u64, drift_ppm: i32) -> Clock {
        Clock { base_true_ns: now.0, base_reading_ns: offset_ms * 1_000_000, drift_ppm }
    }

    /// Returns the reading at true time `now`.
    pub(crate) fn read(&self, now: Time) -> Time {
        let elapsed = now.0.saturating_sub(self.base_true_ns) as i64;
        // Runs last a few hours at most, so 64 bits suffice for a drift of up to 10 %.
        let drift = (elapsed * i64::from(self.drift_ppm)).div_euclid(MILLION as i64);
        Time(self.base_reading_ns + (elapsed + drift) as u64)
    }

    /// Returns the first true time at which the clock reads at least `reading`, or `None` on overflow.
    pub(crate) fn true_time_of(&self, reading: Time) -> Option<Time> {
        let ahead = i128::from(reading.0.saturating_sub(self.base_reading_ns));
        let rate = MILLION + i128::from(self.drift_ppm);
        let elapsed = (ahead * MILLION + rate - 1) / rate;
        u64::try_from(elapsed).ok()?.checked_add(self.base_true_ns).map(Time)
    }

    /// Advances the clock by `ahead`.
    pub(crate) fn jump(&mut self, ahead: Span) {
        self.base_reading_ns += ahead.0;
    }

    /// Changes the rate from `now` on, without a jump.
    pub(crate) fn set_drift(&mut self, now: Time, drift_ppm: i32) {
        *self = Clock { base_true_ns: now.0, base_reading_ns: self.read(now).0, drift_ppm };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_wake_at_the_computed_time_is_never_early(
            start in 0_u64..1 << 50, offset in 0_u64..1 << 30, ppm in -900_i32..900, ahead in 0_u64..1 << 50,
        ) {
            let clock = Clock::new(Time(start), offset, ppm);
            let target = Time(clock.read(Time(start)).0 + ahead);
            let at = clock.true_time_of(target).unwrap();
            prop_assert!(clock.read(at) >= target);
            prop_assert!(at.0 == start || clock.read(Time(at.0 - 2)) < target);
        }
    }
}
