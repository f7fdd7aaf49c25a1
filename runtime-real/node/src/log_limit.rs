//! Rate limits for repeated log messages, which would otherwise drown out all others.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use cairn_core::time::{Span, Time};
use tokio::time::Instant;

/// A persistent failure is logged at this interval.
const TOLD_EVERY: Duration = Duration::from_secs(60);
/// An identical line is suppressed for this long.
const FRESH: Span = Span::from_ms(10 * 60 * 1000);
/// Maximum number of lines remembered.
const KEPT: usize = 4096;

/// Decides when to log a recurring failure: the first time, once a minute while it lasts, and when it ends.
#[derive(Debug, Default)]
pub struct Trouble(Mutex<Failures>);

#[derive(Debug, Default)]
struct Failures {
    /// Failures since the last success.
    count: u64,
    told: Option<Instant>,
    /// Whether the last logged message reported a failure.
    stands: bool,
}

impl Trouble {
    /// Records a failure, and returns whether to log it.
    pub fn is_news(&self) -> bool {
        let mut failures = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        failures.count += 1;
        let news = failures.told.is_none_or(|told| told.elapsed() >= TOLD_EVERY);
        if news {
            (failures.told, failures.stands) = (Some(Instant::now()), true);
        }
        news
    }

    /// Records a success. Returns the number of failed attempts if the recovery should be logged.
    pub fn over(&self) -> Option<u64> {
        let mut failures = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let count = std::mem::take(&mut failures.count);
        std::mem::take(&mut failures.stands).then_some(count)
    }
}

/// Recently logged lines and their times.
#[derive(Debug, Default)]
pub(super) struct Repeats {
    written: HashMap<String, Time>,
}

impl Repeats {
    /// Returns whether `line` was logged recently. If not, records it as logged now.
    pub(super) fn has(&mut self, line: &str, now: Time) -> bool {
        let fresh = |written: Time| now < written + FRESH;
        if self.written.get(line).is_some_and(|written| fresh(*written)) {
            return true;
        }
        if self.written.len() >= KEPT {
            self.written.retain(|_, written| fresh(*written));
        }
        // This many distinct lines are not repeats, so start over.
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
        assert_eq!(trouble.over(), None, "there was no failure");
        assert!(trouble.is_news());
        tokio::time::advance(TOLD_EVERY - Duration::from_secs(1)).await;
        assert!(!trouble.is_news());
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(trouble.is_news());
        assert_eq!([trouble.over(), trouble.over()], [Some(3), None]);
        // A flapping connection does not flood the log either.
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
