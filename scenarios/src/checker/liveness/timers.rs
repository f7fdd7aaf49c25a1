//! Measures for how long each duty has been pending without interruption.

use std::collections::BTreeMap;

use cairn_core::time::{Span, Time};

/// Steps that are added to every allowance, because the checker sees the state only after each step.
const SLACK_STEPS: u64 = 2;

/// How long a duty may stay pending: `steps` background steps for the master to notice it, then `delay`, and
/// then `steps` again for its scan to come back to it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Allowance {
    pub(super) steps: u64,
    pub(super) delay: Span,
}

impl Allowance {
    /// The allowance for work that the next step must start.
    pub(super) const NONE: Allowance = Allowance { steps: 0, delay: Span::ZERO };

    /// Returns the allowance for work that is found by a scan of `entries`, at `budget` entries per step.
    pub(super) fn scan(entries: u64, budget: u32) -> Allowance {
        Allowance { steps: entries / u64::from(budget) + 1, delay: Span::ZERO }
    }

    pub(super) fn after(self, delay: Span) -> Allowance {
        Allowance { delay, ..self }
    }
}

#[derive(Debug, PartialEq)]
pub(super) struct Overdue<K> {
    pub(super) key: K,
    pub(super) steps: u64,
    pub(super) time: Span,
}

struct Timer {
    since: Time,
    steps: u64,
    /// The largest allowance so far. A scan that began on a larger table still has to end.
    allowance: Allowance,
    delay_began: Option<Time>,
    steps_after_delay: u64,
}

impl Timer {
    fn new(since: Time) -> Timer {
        Timer { since, steps: 0, allowance: Allowance::NONE, delay_began: None, steps_after_delay: 0 }
    }

    /// Counts a step, and returns whether the allowance is used up.
    fn step(&mut self, now: Time, allowance: Allowance) -> bool {
        self.allowance.steps = self.allowance.steps.max(allowance.steps);
        self.allowance.delay = self.allowance.delay.max(allowance.delay);
        let steps = self.allowance.steps + SLACK_STEPS;
        self.steps += 1;
        if self.steps > steps && now >= *self.delay_began.get_or_insert(now) + self.allowance.delay {
            self.steps_after_delay += 1;
        }
        self.steps_after_delay > steps
    }
}

pub(super) struct Timers<K>(BTreeMap<K, Timer>);

impl<K> Default for Timers<K> {
    fn default() -> Self {
        Timers(BTreeMap::new())
    }
}

impl<K: Copy + Ord> Timers<K> {
    pub(super) fn keys(&self) -> impl Iterator<Item = &K> {
        self.0.keys()
    }

    /// Gives the selected duties their full allowance again.
    pub(super) fn restart(&mut self, is_selected: impl Fn(&K) -> bool) {
        self.0.retain(|key, _| !is_selected(key));
    }

    /// Counts a background step after which exactly these duties are pending. Returns one that is overdue.
    pub(super) fn step(&mut self, now: Time, pending: Vec<(K, Allowance)>) -> Option<Overdue<K>> {
        let mut before = std::mem::take(&mut self.0);
        for (key, allowance) in pending {
            let mut timer = before.remove(&key).unwrap_or_else(|| Timer::new(now));
            if timer.step(now, allowance) {
                return Some(Overdue { key, steps: timer.steps, time: now.since(timer.since) });
            }
            self.0.insert(key, timer);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a step at each of these times, and returns the time at which the duty is overdue.
    fn overdue_at(allowance: Allowance, mut times_ms: impl Iterator<Item = u64>) -> Option<u64> {
        let mut timers = Timers::default();
        times_ms.find(|at| timers.step(Time::ZERO + Span::from_ms(*at), vec![((), allowance)]).is_some())
    }

    #[test]
    fn duty_is_overdue_after_its_steps_its_delay_and_its_steps_again() {
        let every_50_ms = || (0..100).map(|step| 50 * step);
        assert_eq!(overdue_at(Allowance::NONE, every_50_ms()), Some(200));
        assert_eq!(overdue_at(Allowance::scan(25, 10), every_50_ms()), Some(500));
        assert_eq!(overdue_at(Allowance::NONE.after(Span::from_ms(1_000)), every_50_ms()), Some(1_200));
    }

    #[test]
    fn pause_of_the_master_does_not_use_up_a_delay_that_it_has_not_begun() {
        let paused = [0].into_iter().chain((0..100).map(|step| 60_000 + 50 * step));
        assert_eq!(overdue_at(Allowance::NONE.after(Span::from_ms(1_000)), paused), Some(61_150));
    }

    #[test]
    fn duty_that_is_interrupted_starts_over() {
        let mut timers = Timers::default();
        for step in 0..100 {
            let pending = Vec::from_iter((step % 5 != 0).then_some(((), Allowance::NONE)));
            assert_eq!(timers.step(Time(step), pending), None);
        }
    }
}
