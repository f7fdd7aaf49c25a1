//! Keeps a wrong clock from expiring objects early. A second opinion comes from the master's clock, and a
//! third, for when both share a machine or a time server, from the monotonic clock.

use std::time::{Duration, Instant};

/// The largest difference between two clocks that is not a fault.
const TOLERANCE_MS: u64 = 3600 * 1000;
/// How long passes stop after the wall clock has jumped. If it has not returned by then, it is believed.
const PAUSE: Duration = Duration::from_secs(24 * 3600);

#[derive(Debug)]
pub(super) struct ClockCheck {
    /// The last reading of the monotonic and the wall clock that was believed.
    trusted: (Instant, u64),
    /// When a jump was first noticed.
    jumped: Option<Instant>,
}

impl ClockCheck {
    pub(super) fn new(now: Instant, wall_ms: u64) -> ClockCheck {
        ClockCheck { trusted: (now, wall_ms), jumped: None }
    }

    /// Returns why `wall_ms` must not be used, if it has jumped or differs from `master_ms`.
    pub(super) fn fault(&mut self, now: Instant, wall_ms: u64, master_ms: u64) -> Option<String> {
        let expected = self.trusted.1 + (now - self.trusted.0).as_millis() as u64;
        let minutes = |other: u64| wall_ms.abs_diff(other) / 60_000;
        if wall_ms.abs_diff(expected) >= TOLERANCE_MS && now - *self.jumped.get_or_insert(now) < PAUSE {
            return Some(format!(
                "the gateway's clock jumped by {} minutes; passes resume when it returns, after a day, or when the \
                 gateway is restarted",
                minutes(expected)
            ));
        }
        *self = ClockCheck::new(now, wall_ms);
        (wall_ms.abs_diff(master_ms) >= TOLERANCE_MS).then(|| {
            format!(
                "the clocks of the gateway and the master differ by {} minutes; correct them",
                minutes(master_ms)
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lifecycle::DAY_MS;

    #[test]
    fn passes_stop_while_clocks_disagree_and_for_a_day_after_both_jump() {
        let start = Instant::now();
        let year = 365 * DAY_MS;
        let mut check = ClockCheck::new(start, year);
        let mut is_faulty = |hours: u64, gateway: u64, master: u64| {
            let wall = year + hours * TOLERANCE_MS;
            check.fault(start + Duration::from_secs(hours * 3600), wall + gateway, wall + master).is_some()
        };
        assert!(!is_faulty(5, 60_000, 0));
        assert!(is_faulty(6, 0, year) && is_faulty(7, year, 0));
        assert!(!is_faulty(8, 0, 0));
        assert!(is_faulty(9, year, year) && is_faulty(32, year, year));
        assert!(is_faulty(33, year, 0) && !is_faulty(34, year, year));
    }
}
