//! Tracks the backlog of each kind of background work and the rate at which it has recently been processed.

use alloc::vec::Vec;

use super::Report;
use cairn_core_types::message::{Backlog, Chore};
use cairn_core_types::time::{Span, Time};

/// A rate is measured over one to two such windows, or over less if the work started more recently.
const WINDOW: Span = Span::from_ms(30_000);
const MINUTE_MS: u64 = 60_000;

/// Two samples of the completed count of one kind of work, both taken since its backlog was last empty.
#[derive(Clone, Copy, Debug, Default, Hash)]
struct Meter(Option<[(Time, u64); 2]>);

impl Meter {
    fn sample(&mut self, now: Time, left: u64, done: u64) {
        self.0 = match self.0 {
            Some([_, newer]) if left > 0 && now >= newer.0 + WINDOW => Some([newer, (now, done)]),
            Some(both) if left > 0 => Some(both),
            _ => Some([(now, done); 2]),
        };
    }

    fn per_minute(self, now: Time, done: u64) -> u64 {
        let Some([(since, before), _]) = self.0 else { return 0 };
        done.saturating_sub(before)
            .saturating_mul(MINUTE_MS)
            .checked_div(now.since(since).as_ms())
            .unwrap_or(0)
    }
}

/// One meter for each kind of background work.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Meters([Meter; 4]);

impl Meters {
    /// Samples the progress of all background work.
    pub(crate) fn measure(&mut self, now: Time, background_work: [(Chore, u64, u64); 4]) {
        for (meter, (_, left, done)) in self.0.iter_mut().zip(background_work) {
            meter.sample(now, left, done);
        }
    }
}

impl Report<'_> {
    /// Returns each kind of work with the amount remaining and the amount completed so far.
    pub(crate) fn background_work(&self) -> [(Chore, u64, u64); 4] {
        let (to_clean, cleaned) = self.gc.compaction_bytes();
        [
            (Chore::Repairs, self.cluster.locations.index().to_copy(), self.repair.done()),
            (Chore::Drops, self.deletion.queued(), self.deletion.dropped()),
            (Chore::Cleaning, to_clean, cleaned),
            (Chore::Balance, self.balancer.to_move(self.cluster, self.repair).1, self.repair.moved_bytes()),
        ]
    }

    /// Returns the non-empty backlogs and their rates, for `status`.
    pub(super) fn backlogs(&self) -> Vec<Backlog> {
        let all = self.meters.0.iter().zip(self.background_work()).filter(|(_, (_, left, _))| *left > 0);
        all.map(|(meter, (chore, left, done))| Backlog {
            chore,
            left,
            per_minute: meter.per_minute(self.cx.now, done),
        })
        .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_covers_recent_work_and_ignores_idle_time() {
        let at = |seconds: u64| Time::ZERO + Span::from_ms(seconds * 1_000);
        let mut meter = Meter::default();
        (0..=100).for_each(|second| meter.sample(at(second), 0, 7));
        (101..=110).for_each(|second| meter.sample(at(second), 5, 7 + (second - 100) * 2));
        assert_eq!(meter.per_minute(at(110), 27), 120, "idle time does not count");
        (111..=200).for_each(|second| meter.sample(at(second), 5, 27));
        assert_eq!(meter.per_minute(at(200), 27), 0, "stalled work has a rate of zero");
        let backlog = |per_minute| Backlog { chore: Chore::Drops, left: 5, per_minute }.seconds();
        assert_eq!((backlog(120), backlog(0)), (Some(3), None));
    }
}
