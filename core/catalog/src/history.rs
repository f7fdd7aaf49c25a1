//! The history of the master starts, or *runs*, that wrote this log.
//!
//! A copy of the master's directory shares its runs with the original up to the time of the copy, and none
//! after it. A chunkserver that followed a run that is not in this history has therefore followed a different
//! log.

use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

use cairn_core_types::message::LogPosition;
use cairn_core_types::time::UnixMs;

/// The maximum number of runs retained. No chunkserver is expected to return after missing this many starts.
const MAX_RUNS: usize = 4_096;

/// The runs, in log order.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(super) struct History {
    runs: Vec<Run>,
    /// When an operator last accepted this log in place of a longer one.
    adopted: Option<UnixMs>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Run {
    first: u64,
    began: UnixMs,
}

impl History {
    /// Records a run that starts with record `first`.
    pub(super) fn begin(&mut self, first: u64, began: UnixMs) {
        if self.runs.len() == MAX_RUNS {
            self.runs.remove(0);
        }
        self.runs.push(Run { first, began });
    }

    /// Records that this log supersedes all runs of other logs that began up to `at`.
    pub(super) fn adopt(&mut self, at: UnixMs) {
        self.adopted = Some(at);
    }

    /// Returns the position of the log after `applied` records.
    pub(super) fn position(&self, applied: u64) -> Option<LogPosition> {
        self.runs.last().map(|run| LogPosition { run: run.first, began: run.began, index: applied })
    }

    /// Whether the log, which has `applied` records, has passed `position` or supersedes a log that has.
    pub(super) fn contains(&self, position: LogPosition, applied: u64) -> bool {
        if self.adopted.is_some_and(|at| position.began <= at) {
            return true;
        }
        match self.runs.binary_search_by_key(&position.run, |run| run.first) {
            Ok(at) => {
                let end = self.runs.get(at + 1).map_or(applied, |next| next.first - 1);
                self.runs[at].began == position.began && position.index <= end
            }
            // The position predates the retained runs.
            Err(0) => self.runs.len() == MAX_RUNS,
            Err(_) => false,
        }
    }
}

impl History {
    /// Returns when an operator last accepted this log in place of a longer one.
    pub(super) fn adopted(&self) -> Option<UnixMs> {
        self.adopted
    }

    /// Returns the last record before this log was accepted, and the time of acceptance.
    pub(super) fn acceptance_point(&self) -> Option<(u64, UnixMs)> {
        let at = self.adopted?;
        let first = self.runs.iter().find(|run| run.began >= at).map(|run| run.first);
        first.map(|first| (first.saturating_sub(1), at))
    }

    /// Like [`History::contains`], for the log extended by the runs in `later` and ending with record `last`.
    pub(super) fn will_contain(
        &self,
        position: LogPosition,
        later_runs: impl Iterator<Item = (u64, UnixMs)>,
        last: u64,
    ) -> bool {
        let mut later_runs = later_runs.peekable();
        if later_runs.peek().is_none() {
            return self.contains(position, last);
        }
        let mut extended = self.clone();
        later_runs.for_each(|(first, began)| extended.begin(first, began));
        extended.contains(position, last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(run: u64, began: u64, index: u64) -> LogPosition {
        LogPosition { run, began: UnixMs(began), index }
    }

    /// Returns a history with runs that began at records 2 and 50, for a log of 80 records.
    fn history() -> History {
        let mut history = History::default();
        history.begin(2, UnixMs(1_000));
        history.begin(50, UnixMs(2_000));
        history
    }

    #[test]
    fn history_contains_its_own_positions() {
        let history = history();
        assert_eq!(history.position(80), Some(at(50, 2_000, 80)));
        for known in [at(2, 1_000, 2), at(2, 1_000, 49), at(50, 2_000, 50), at(50, 2_000, 80)] {
            assert!(history.contains(known, 80), "{known:?}");
        }
    }

    #[test]
    fn positions_of_longer_or_diverged_logs_are_not_contained() {
        let history = history();
        let longer = at(50, 2_000, 81);
        let older_run_went_on = at(2, 1_000, 50);
        let another_start_at_the_same_record = at(50, 2_001, 60);
        let later_run = at(81, 3_000, 81);
        for unknown in [longer, older_run_went_on, another_start_at_the_same_record, later_run, at(1, 5, 1)] {
            assert!(!history.contains(unknown, 80), "{unknown:?}");
        }
    }

    #[test]
    fn accepted_log_supersedes_earlier_runs() {
        let mut history = history();
        history.adopt(UnixMs(4_000));
        assert_eq!(history.acceptance_point(), None, "no run has begun since the log was accepted");
        assert!(history.contains(at(81, 3_000, 500), 82));
        assert!(
            !history.contains(at(81, 4_001, 500), 82),
            "the longer log was started again after the acceptance"
        );
        history.begin(83, UnixMs(4_002));
        history.begin(90, UnixMs(4_003));
        assert_eq!(history.acceptance_point(), Some((82, UnixMs(4_000))));
    }

    #[test]
    fn will_contain_includes_uncommitted_records() {
        let history = history();
        let later = || [(81, UnixMs(3_000))].into_iter();
        assert!(history.will_contain(at(50, 2_000, 80), later(), 90));
        assert!(history.will_contain(at(81, 3_000, 90), later(), 90));
        for unknown in [at(50, 2_000, 81), at(81, 3_001, 85), at(81, 3_000, 91)] {
            assert!(!history.will_contain(unknown, later(), 90), "{unknown:?}");
        }
        assert!(history.will_contain(at(50, 2_000, 85), core::iter::empty(), 85));
    }

    #[test]
    fn positions_older_than_the_retained_runs_are_trusted() {
        let mut history = History::default();
        for n in 1..=MAX_RUNS as u64 + 10 {
            history.begin(n * 10, UnixMs(n));
        }
        assert_eq!(history.runs.len(), MAX_RUNS);
        assert!(history.contains(at(20, 2, 25), 1_000_000));
        assert!(!history.contains(at(995, 99, 996), 1_000_000));
    }
}
