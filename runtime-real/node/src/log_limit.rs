//! Rate limits for repeated log messages, which would otherwise drown out all others.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use cairn_core_types::time::{Span, Time};
use tokio::time::Instant;

/// A persistent failure is logged at this interval.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// An identical line is suppressed for this long.
const REPEAT_TTL: Span = Span::from_ms(10 * 60 * 1000);
/// Maximum number of lines remembered.
const MAX_LINES: usize = 4096;

/// Decides when to log a recurring failure: the first time, once a minute while it lasts, and when it ends.
#[derive(Debug, Default)]
pub struct FailureThrottle(Mutex<Failures>);

#[derive(Debug, Default)]
struct Failures {
    /// Failures since the last success.
    count: u64,
    last_logged: Option<Instant>,
    /// Whether the last logged message reported a failure.
    is_reported: bool,
}

impl FailureThrottle {
    /// Records a failure, and returns whether to log it.
    pub fn should_log(&self) -> bool {
        let mut failures = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        failures.count += 1;
        let is_due = failures.last_logged.is_none_or(|last_logged| last_logged.elapsed() >= LOG_INTERVAL);
        if is_due {
            failures.last_logged = Some(Instant::now());
            failures.is_reported = true;
        }
        is_due
    }

    /// Records a success. Returns the number of failed attempts if the recovery should be logged.
    pub fn on_success(&self) -> Option<u64> {
        let mut failures = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let count = std::mem::take(&mut failures.count);
        std::mem::take(&mut failures.is_reported).then_some(count)
    }
}

/// Recently logged lines and their times.
#[derive(Debug, Default)]
pub(super) struct RecentLines {
    written: HashMap<String, Time>,
}

impl RecentLines {
    /// Returns whether `line` was logged recently. If not, records it as logged now.
    pub(super) fn is_duplicate(&mut self, line: &str, now: Time) -> bool {
        let is_recent = |written: Time| now < written + REPEAT_TTL;
        if self.written.get(line).is_some_and(|written| is_recent(*written)) {
            return true;
        }
        if self.written.len() >= MAX_LINES {
            self.written.retain(|_, written| is_recent(*written));
        }
        // This many distinct lines are not repeats, so start over.
        if self.written.len() >= MAX_LINES {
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
    async fn flapping_failure_is_logged_once_a_minute() {
        let throttle = FailureThrottle::default();
        assert_eq!(throttle.on_success(), None);
        assert!(throttle.should_log());
        assert!(!throttle.should_log());
        assert_eq!(throttle.on_success(), Some(2));
        // A server at its limit accepts one connection whenever another ends.
        for _ in 0..100 {
            assert!(!throttle.should_log());
            assert_eq!(throttle.on_success(), None);
        }
        tokio::time::advance(LOG_INTERVAL).await;
        assert!(throttle.should_log());
    }

    #[tokio::test(start_paused = true)]
    async fn failure_is_logged_once_a_minute_and_recovery_once() {
        let throttle = FailureThrottle::default();
        assert_eq!(throttle.on_success(), None, "there was no failure");
        assert!(throttle.should_log());
        tokio::time::advance(LOG_INTERVAL - Duration::from_secs(1)).await;
        assert!(!throttle.should_log());
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(throttle.should_log());
        assert_eq!([throttle.on_success(), throttle.on_success()], [Some(3), None]);
        // A flapping connection does not flood the log either.
        assert!(!throttle.should_log());
        assert_eq!(throttle.on_success(), None);
    }

    #[test]
    fn repeated_line_is_suppressed_until_it_expires() {
        let mut recent = RecentLines::default();
        assert!(!recent.is_duplicate("chunk-7 can't be sealed yet: no space", Time(1)));
        assert!(recent.is_duplicate("chunk-7 can't be sealed yet: no space", Time(2)));
        assert!(!recent.is_duplicate("chunk-7 can't be sealed yet: I/O error", Time(2)));
        assert!(!recent.is_duplicate("chunk-8 can't be sealed yet: no space", Time(2)));
        assert!(!recent.is_duplicate("chunk-7 can't be sealed yet: no space", Time(1) + REPEAT_TTL));
    }

    #[test]
    fn the_memory_stays_bounded() {
        let mut recent = RecentLines::default();
        for number in 0..3 * MAX_LINES {
            assert!(!recent.is_duplicate(&number.to_string(), Time(number as u64)));
            assert!(recent.written.len() <= MAX_LINES);
        }
    }
}
