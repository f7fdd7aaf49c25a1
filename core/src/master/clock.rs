//! Tracks the wall clock. The master follows a clock step at once, and logs it so that it does not expire
//! trash entries early.

use super::Master;
use super::command::Change;
use crate::time::{Time, UnixMs, WallClock};

/// A clock change up to this size is treated as drift and is not logged.
const DRIFT_MS: u64 = 2_000;
/// At most this much downtime counts towards trash expiry, because nothing can be restored while no master
/// runs.
const DOWNTIME_MS: u64 = 60 * 60 * 1000;
/// While the trash is not empty, the time is logged at least this often.
const TOLD_EVERY_MS: u64 = 30 * 60 * 1000;

/// The wall clock, and the number of its steps that are not logged yet.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) struct Wall {
    clock: WallClock,
    /// Proposed `StepClock` records. Until they are applied, the age of trash entries is unknown.
    steps: u32,
}

impl Wall {
    pub(super) fn new(clock: WallClock) -> Wall {
        Wall { clock, steps: 0 }
    }

    pub(super) fn at(&self, now: Time) -> UnixMs {
        self.clock.at(now)
    }

    pub(super) fn is_settled(&self) -> bool {
        self.steps == 0
    }

    pub(super) fn on_stepped(&mut self) {
        self.steps = self.steps.saturating_sub(1);
    }
}

impl Master {
    /// Handles a step of the wall clock.
    pub(super) fn on_clock(&mut self, now: Time, clock: WallClock) {
        let before = core::mem::replace(&mut self.wall.clock, clock);
        if !self.log.is_recovering() {
            self.step_clock(now, before.at(now), clock.at(now));
        }
    }

    /// Logs a clock step before a leader's first record, if the clock went back or downtime exceeded its
    /// limit since the last record.
    pub(super) fn compare_clock(&mut self, now: Time) {
        let (latest, here) = (self.catalog.latest(), self.wall.at(now));
        let expected = UnixMs(here.0.clamp(latest.0, latest.0.saturating_add(DOWNTIME_MS)));
        self.step_clock(now, expected, here);
    }

    fn step_clock(&mut self, now: Time, expected: UnixMs, here: UnixMs) {
        let by_ms = expected.0.abs_diff(here.0);
        if by_ms > DRIFT_MS && self.catalog.latest() != UnixMs(0) {
            crate::reached!("clock.stepped");
            self.wall.steps += 1;
            self.propose(now, Change::StepClock { forward: here > expected, by_ms });
        }
    }

    /// Logs the time periodically, so that the next start can distinguish an idle period from downtime.
    pub(super) fn tell_time(&mut self, now: Time) {
        let due = self.catalog.latest().0.saturating_add(TOLD_EVERY_MS);
        if self.catalog.counts().trash > 0 && self.wall.at(now).0 >= due && self.backlog() == 0 {
            self.propose(now, Change::Tell {});
        }
    }
}
