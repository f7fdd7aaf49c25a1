//! The timestamps of changes that are served from memory. They must be those that the master stores later,
//! and come from the clock that stamps the host's other changes.

use super::Delegated;
use cairn_core_types::message::SKEW_MS;
use cairn_core_types::time::{Time, UnixMs, UnixNs};

/// A reading of the master's wall clock, and when it arrived.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClockReading(pub(super) UnixMs, pub(super) Time);

impl ClockReading {
    fn at(self, now: Time) -> UnixMs {
        UnixMs(self.0.0.saturating_add(now.since(self.1).as_ms()))
    }

    /// Takes a new reading. A delayed one must not give later files earlier timestamps.
    pub(super) fn updated(self, time: UnixMs, now: Time) -> ClockReading {
        if time > self.at(now) { ClockReading(time, now) } else { self }
    }
}

/// When a change is made, and what the log can store at that time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moment {
    pub(super) time: UnixNs,
    /// The log accepts precise times and escaped names, and updates `ctime` on renames.
    pub(super) is_log_upgraded: bool,
}

/// Whether the master accepts `time` from a client when its own clock shows `now`.
pub(super) fn is_plausible(time: UnixNs, now: UnixNs) -> bool {
    time.as_nanos().abs_diff(now.as_nanos()) <= u128::from(SKEW_MS) * 1_000_000
}

impl Delegated {
    /// Reads the host's clock, unless the master would reject that as too far off.
    pub(super) fn moment(&self, now: Time) -> Moment {
        let master_time = self.holding.as_ref().map_or(UnixNs::EPOCH, |holding| holding.clock.at(now).into());
        let host_time = self.host_clock.map(|(at_zero, is_precise)| {
            let time = UnixNs::from_nanos(at_zero.as_nanos() + i128::from(now.0));
            if is_precise && self.is_log_upgraded { time } else { time.to_ms().into() }
        });
        let time = host_time.filter(|host_time| is_plausible(*host_time, master_time)).unwrap_or(master_time);
        Moment { time, is_log_upgraded: self.is_log_upgraded }
    }
}
