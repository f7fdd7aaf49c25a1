//! What the log is told seldom: said again and again, it would hide all else.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use cairn_core::time::{Span, Time};
use tokio::time::Instant;

/// While it lasts, a failure is told this often.
const TOLD_EVERY: Duration = Duration::from_secs(60);
/// For so long a line need not be said again.
const FRESH: Span = Span::from_ms(10 * 60 * 1000);
/// Lines remembered at the most.
const KEPT: usize = 4096;

/// What the log was told of something that fails again and again: the first failure, one a minute while it lasts, and the end of it.
#[derive(Debug, Default)]
pub struct Trouble(Mutex<Failures>);

#[derive(Debug, Default)]
struct Failures {
    /// Since the last success.
    count: u64,
    told: Option<Instant>,
    /// The last word was that it fails.
    stands: bool,
}

impl Trouble {
    /// Whether a failure is to be told.
    pub fn is_news(&self) -> bool {
        let mut failures = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        failures.count += 1;
        let news = failures.told.is_none_or(|told| told.elapsed() >= TOLD_EVERY);
        if news {
            (failures.told, failures.stands) = (Some(Instant::now()), true);
        }
        news
    }

    /// It has worked. Returns how many attempts had failed, if that is to be told.
    pub fn over(&self) -> Option<u64> {
        let mut failures = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let count = std::mem::take(&mut failures.count);
        std::mem::take(&mut failures.stands).then_some(count)
    }
}

/// Lines and when they were written.
#[derive(Debug, Default)]
pub(super) struct Repeats {
    written: HashMap<String, Time>,
}

impl Repeats {
    /// Whether `line` was written lately; remembered as written now if not.
    pub(super) fn has(&mut self, line: &str, now: Time) -> bool {
        let fresh = |written: Time| now < written + FRESH;
        if self.written.get(line).is_some_and(|written| fresh(*written)) {
            return true;
        }
        if self.written.len() >= KEPT {
            self.written.retain(|_, written| fresh(*written));
        }
        // So many different lines are no repetition.
        if self.written.len() >= KEPT {
            self.written.clear();
        }
        self.written.insert(line.to_owned(), now);
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn trouble_is_told_once_a_minute_and_its_end_once_after_it() {
        let trouble = Trouble::default();
        assert_eq!(trouble.over(), None);
        assert!(trouble.is_news());
        assert!(!trouble.is_news());
        assert_eq!(trouble.over(), Some(2));
        // A server at its limit accepts one connection whenever another ends.
        for _ in 0..100 {
            assert!(!trouble.is_news());
            assert_eq!(trouble.over(), None);
        }
        tokio::time::advance(TOLD_EVERY).await;
        assert!(trouble.is_news());
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_is_news_once_a_minute_and_a_return_once_after_it() {
        let trouble = Trouble::default();
        assert_eq!(trouble.over(), None, "it was never away");
        assert!(trouble.is_news());
        tokio::time::advance(TOLD_EVERY - Duration::from_secs(1)).await;
        assert!(!trouble.is_news());
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(trouble.is_news());
        assert_eq!([trouble.over(), trouble.over()], [Some(3), None]);
        // A connection that comes and goes fills no log either.
        assert!(!trouble.is_news());
        assert_eq!(trouble.over(), None);
    }

    #[test]
    fn a_line_is_written_once_in_a_while_and_others_beside_it() {
        let mut repeats = Repeats::default();
        assert!(!repeats.has("chunk-7 can't be sealed yet: no space", Time(1)));
        assert!(repeats.has("chunk-7 can't be sealed yet: no space", Time(2)));
        assert!(!repeats.has("chunk-7 can't be sealed yet: I/O error", Time(2)));
        assert!(!repeats.has("chunk-8 can't be sealed yet: no space", Time(2)));
        assert!(!repeats.has("chunk-7 can't be sealed yet: no space", Time(1) + FRESH));
    }

    #[test]
    fn the_memory_stays_bounded() {
        let mut repeats = Repeats::default();
        for number in 0..3 * KEPT {
            assert!(!repeats.has(&number.to_string(), Time(number as u64)));
            assert!(repeats.written.len() <= KEPT);
        }
    }
}
