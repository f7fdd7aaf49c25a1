//! The rule by which every duty is judged: a performer is stalled if it has had work, and made no progress,
//! for longer than its own pauses explain.

use cairn_core_types::time::{Span, Time};

/// One observation counts for at most this fraction of the timeout. A longer gap means that the observer was
/// frozen or out of contact, and says nothing about the performer.
const MIN_OBSERVATIONS: u64 = 10;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Work {
    #[default]
    Idle,
    /// There is work, but the leader itself makes the performer wait. This time does not count.
    Held,
    Due,
}

impl Work {
    pub(super) fn due_if(has_work: bool) -> Work {
        if has_work { Work::Due } else { Work::Idle }
    }

    pub(super) fn held_if(self, is_held: bool) -> Work {
        if is_held && self == Work::Due { Work::Held } else { self }
    }
}

/// One observation of a performer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub(super) work: Work,
    /// Changes with every progress. 0 means none yet, so that a restart does not pass for progress.
    pub(super) progress: u64,
    /// The longest pause that a healthy performer makes while it has work.
    pub(super) pause: Span,
}

/// The history of one performer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Watch {
    pub(super) work: Work,
    /// How long its work has been due without progress.
    pub(super) waited: Span,
    pub(super) observed_at: Time,
    pub(super) progressed_at: Option<Time>,
    pub(super) is_stalled: bool,
    progress: u64,
}

impl Watch {
    pub(super) fn new(now: Time, progress: u64) -> Watch {
        Watch {
            work: Work::Idle,
            waited: Span::ZERO,
            observed_at: now,
            progressed_at: None,
            is_stalled: false,
            progress,
        }
    }

    pub(super) fn observe(&mut self, now: Time, sample: Sample, timeout: Span) {
        let has_progressed = sample.progress != self.progress && sample.progress != 0;
        if has_progressed {
            self.progressed_at = Some(now);
        }
        if has_progressed || sample.work == Work::Idle {
            self.waited = Span::ZERO;
            self.is_stalled = false;
        } else if (self.work, sample.work) == (Work::Due, Work::Due) {
            self.waited = self.waited + now.since(self.observed_at).min(Span(timeout.0 / MIN_OBSERVATIONS));
            self.is_stalled |= self.waited.0 >= timeout.0.saturating_add(sample.pause.0);
        }
        self.work = sample.work;
        self.progress = sample.progress;
        self.observed_at = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the second at which a performer with a pause of 5 s first counts as stalled, with a timeout of
    /// 10 s.
    fn stalls_at(seconds: impl IntoIterator<Item = u64>, sample: impl Fn(u64) -> (Work, u64)) -> Option<u64> {
        let mut watch = Watch::new(Time::ZERO, 0);
        seconds.into_iter().find(|second| {
            let (work, progress) = sample(*second);
            let sample = Sample { work, progress, pause: Span::from_ms(5_000) };
            watch.observe(Time::ZERO + Span::from_ms(second * 1_000), sample, Span::from_ms(10_000));
            watch.is_stalled
        })
    }

    #[test]
    fn only_observed_time_with_due_work_and_no_progress_counts() {
        let due_from_50 = |second| (Work::due_if(second >= 50), 0);
        assert_eq!(stalls_at(0..100, due_from_50), Some(65));
        assert_eq!(stalls_at(0..100, |second| (Work::Due, second / 15)), None, "slow");
        assert_eq!(stalls_at(0..100, |second| (Work::due_if(second % 15 > 0), 0)), None, "idle in between");
        let held = |second| (Work::Due.held_if((10..50).contains(&second)), 0);
        assert_eq!(stalls_at(0..100, held), Some(56));
        assert_eq!(stalls_at([0].into_iter().chain(1_000..1_100), |_| (Work::Due, 0)), Some(1_014), "frozen");
        assert_eq!(stalls_at(0..100, |second| (Work::Due, u64::from(second < 10))), Some(15), "restarted");
    }
}
