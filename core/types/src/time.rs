//! Time as a value: a node's own monotonic clock, and the wall clock for what users see.

use core::fmt;
use core::ops::{Add, Sub};
use serde::{Deserialize, Serialize};

/// A point on one node's monotonic clock, in nanoseconds since that clock's arbitrary start.
///
/// Values of different nodes are not comparable: clocks are skewed and drift.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Time(pub u64);

/// A length of time in nanoseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Span(pub u64);

/// Milliseconds since the Unix epoch, for user-visible times such as modification times and trash expiry.
/// Safety never depends on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct UnixMs(pub u64);

/// A file's timestamp, with nanosecond precision. It can be before 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct UnixNs {
    /// Whole seconds since the Unix epoch, rounded down.
    pub seconds: i64,
    /// Nanoseconds after `seconds`, less than one billion.
    pub nanos: u32,
}

const NANOS_PER_MS: i128 = 1_000_000;
const NANOS_PER_SECOND: i128 = 1_000_000_000;

impl UnixNs {
    /// The start of 1970.
    pub const EPOCH: UnixNs = UnixNs { seconds: 0, nanos: 0 };

    /// Converts nanoseconds since the epoch. The result is clamped to 2^64 milliseconds in either direction,
    /// which is what the master stores.
    pub fn from_nanos(nanos: i128) -> UnixNs {
        let max = i128::from(u64::MAX) * NANOS_PER_MS;
        let nanos = nanos.clamp(-max, max);
        UnixNs {
            seconds: nanos.div_euclid(NANOS_PER_SECOND) as i64,
            nanos: nanos.rem_euclid(NANOS_PER_SECOND) as u32,
        }
    }

    /// Returns the nanoseconds since the epoch.
    pub fn as_nanos(self) -> i128 {
        i128::from(self.seconds) * NANOS_PER_SECOND + i128::from(self.nanos)
    }

    /// Rounds down to milliseconds. A time before 1970 becomes the epoch.
    pub fn to_ms(self) -> UnixMs {
        let ms = u64::try_from(self.seconds)
            .map(|seconds| seconds.saturating_mul(1_000).saturating_add((self.nanos / 1_000_000).into()));
        UnixMs(ms.unwrap_or(0))
    }

    /// Whether [`UnixNs::to_ms`] loses nothing.
    pub fn is_whole_ms(self) -> bool {
        UnixNs::from(self.to_ms()) == self
    }
}

impl From<UnixMs> for UnixNs {
    fn from(ms: UnixMs) -> UnixNs {
        UnixNs { seconds: (ms.0 / 1_000) as i64, nanos: (ms.0 % 1_000) as u32 * 1_000_000 }
    }
}

impl Time {
    /// The start of the clock.
    pub const ZERO: Time = Time(0);

    /// How long ago `earlier` was; zero if it lies in the future.
    pub fn since(self, earlier: Time) -> Span {
        Span(self.0.saturating_sub(earlier.0))
    }
}

impl Span {
    /// No time at all.
    pub const ZERO: Span = Span(0);

    /// A span of `ms` milliseconds.
    pub const fn from_ms(ms: u64) -> Span {
        Span(ms.saturating_mul(1_000_000))
    }

    /// Whole milliseconds, rounded down.
    pub const fn as_ms(self) -> u64 {
        self.0 / 1_000_000
    }
}

impl Add<Span> for Time {
    type Output = Time;
    fn add(self, span: Span) -> Time {
        Time(self.0.saturating_add(span.0))
    }
}

impl Add for Span {
    type Output = Span;
    fn add(self, more: Span) -> Span {
        Span(self.0.saturating_add(more.0))
    }
}

impl Sub<Span> for Time {
    type Output = Time;
    fn sub(self, span: Span) -> Time {
        Time(self.0.saturating_sub(span.0))
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:06}s", self.0 / 1_000_000_000, self.0 / 1_000 % 1_000_000)
    }
}

/// Formats the time as a UTC date and time, to the minute.
impl fmt::Display for UnixMs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let minutes = self.0 / 60_000;
        let mut day = minutes / 1_440;
        let mut year = 1970;
        let is_leap =
            |year: u64| year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400));
        // Skip whole 400-year cycles first.
        year += day / 146_097 * 400;
        day %= 146_097;
        while day >= 365 + u64::from(is_leap(year)) {
            day -= 365 + u64::from(is_leap(year));
            year += 1;
        }
        let february = 28 + u64::from(is_leap(year));
        let mut month = 1;
        for length in [31, february, 31, 30, 31, 30, 31, 31, 30, 31, 30] {
            if day < length {
                break;
            }
            day -= length;
            month += 1;
        }
        let hour = minutes / 60 % 24;
        let minute = minutes % 60;
        write!(f, "{year}-{month:02}-{:02} {hour:02}:{minute:02} UTC", day + 1)
    }
}

/// Turns a machine's monotonic time into wall-clock time: fixed when the machine is built.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WallClock {
    /// The wall clock's reading at monotonic time zero.
    pub at_zero: UnixMs,
}

impl WallClock {
    /// The wall-clock time at `now`.
    pub fn at(self, now: Time) -> UnixMs {
        UnixMs(self.at_zero.0.saturating_add(now.0 / 1_000_000))
    }
}

/// As the time in [`SetAttributes`](crate::message::MasterRequest::SetAttributes), selects the master's
/// current time, which only needs write permission. All masters that support numbered paths accept it.
pub const NOW: UnixMs = UnixMs(u64::MAX);

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn precise_times_round_down_and_stop_at_the_epoch() {
        let early = UnixNs::from_nanos(-1);
        assert_eq!((early, early.to_ms()), (UnixNs { seconds: -1, nanos: 999_999_999 }, UnixMs(0)));
        assert_eq!(UnixNs::from_nanos(1_999_999).to_ms(), UnixMs(1));
        assert!(!UnixNs::from_nanos(-1_000_000).is_whole_ms() && !UnixNs::from_nanos(1).is_whole_ms());
        assert_eq!(UnixNs::from_nanos(i128::MAX), UnixMs(u64::MAX).into());
    }

    #[test]
    fn times_are_shown_as_dates() {
        for (ms, text) in [
            (0, "1970-01-01 00:00 UTC"),
            (951_782_399_999, "2000-02-28 23:59 UTC"),
            (951_782_400_000, "2000-02-29 00:00 UTC"),
            (1_767_225_540_000, "2025-12-31 23:59 UTC"),
            (1_798_707_600_000, "2026-12-31 09:00 UTC"),
            (4_107_542_400_000, "2100-03-01 00:00 UTC"),
        ] {
            assert_eq!(UnixMs(ms).to_string(), text);
        }
        assert!(UnixMs(u64::MAX).to_string().ends_with("UTC"));
    }
}
