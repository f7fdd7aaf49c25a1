//! The wall clock as it is set: followed at once, and kept from ending the time of what lies in the trash.

use crate::master::catalog::Catalog;
use crate::master::command::Change;
use crate::time::{Time, UnixMs, WallClock};

/// What a clock gains or loses without anybody having set it.
const DRIFT_MS: u64 = 2_000;
/// Of the time in which no master ran so much counts for what lies in the trash: nobody could restore anything.
const DOWNTIME_MS: u64 = 60 * 60 * 1000;
/// With something in the trash, the log has the time at least so often.
const TOLD_EVERY_MS: u64 = 30 * 60 * 1000;

/// The wall clock, and steps of it that the log does not have yet.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(in crate::master) struct Wall {
    clock: WallClock,
    /// On their way into the log: until they are there, the trash's time is not known.
    steps: u32,
}

impl Wall {
    pub(in crate::master) fn new(clock: WallClock) -> Wall {
        Wall { clock, steps: 0 }
    }

    pub(in crate::master) fn at(&self, now: Time) -> UnixMs {
        self.clock.at(now)
    }

    pub(in crate::master) fn is_settled(&self) -> bool {
        self.steps == 0
    }

    pub(in crate::master) fn on_stepped(&mut self) {
        self.steps = self.steps.saturating_sub(1);
    }

    /// Somebody set the clock, or it was corrected.
    ///
    /// Returns the step to log. `catalog` is `None` while the log is being read.
    pub(in crate::master) fn set(
        &mut self,
        now: Time,
        clock: WallClock,
        catalog: Option<&Catalog>,
    ) -> Option<Change> {
        let before = core::mem::replace(&mut self.clock, clock);
        self.step_clock(catalog?, before.at(now), clock.at(now))
    }

    /// Before the first record of a run: since the last one was written no master ran, or the clock was set.
    pub(in crate::master) fn compare_clock(&mut self, now: Time, catalog: &Catalog) -> Option<Change> {
        let (latest, here) = (catalog.latest(), self.at(now));
        let expected = UnixMs(here.0.clamp(latest.0, latest.0.saturating_add(DOWNTIME_MS)));
        self.step_clock(catalog, expected, here)
    }

    fn step_clock(&mut self, catalog: &Catalog, expected: UnixMs, here: UnixMs) -> Option<Change> {
        let by_ms = expected.0.abs_diff(here.0);
        if by_ms > DRIFT_MS && catalog.latest() != UnixMs(0) {
            crate::reached!("clock.stepped");
            self.steps += 1;
            return Some(Change::StepClock { forward: here > expected, by_ms });
        }
        None
    }

    /// A start must be able to tell a pause of the users from one of the master.
    pub(in crate::master) fn must_log_time(&self, now: Time, catalog: &Catalog) -> bool {
        let due = catalog.latest().0.saturating_add(TOLD_EVERY_MS);
        catalog.counts().trash > 0 && self.at(now).0 >= due
    }
}
