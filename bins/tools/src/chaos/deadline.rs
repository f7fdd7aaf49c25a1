//! Time limits for liveness checks. A daemon that waits for a processor has violated nothing, so that time
//! does not count.

use std::time::{Duration, Instant};

/// A limit grows to at most this multiple, so that a check also ends on a machine that is always busy.
const MAX_EXTENSION: u32 = 5;

pub(super) struct Deadline {
    limit: Duration,
    start: Instant,
    stalled_at_start: Duration,
}

impl Deadline {
    pub(super) fn after(limit: Duration) -> Deadline {
        Deadline { limit, start: Instant::now(), stalled_at_start: processor_stalls() }
    }

    pub(super) fn has_passed(&self) -> bool {
        self.start.elapsed() > extended(self.limit, processor_stalls().saturating_sub(self.stalled_at_start))
    }
}

fn extended(limit: Duration, stalled: Duration) -> Duration {
    (limit + stalled).min(limit * MAX_EXTENSION)
}

/// How long any task has waited for a processor. It is zero on a kernel without pressure stall information.
fn processor_stalls() -> Duration {
    let pressure = std::fs::read_to_string("/proc/pressure/cpu").unwrap_or_default();
    parse_stalls(&pressure).unwrap_or_default()
}

fn parse_stalls(pressure: &str) -> Option<Duration> {
    let (_, total) = pressure.lines().find(|line| line.starts_with("some "))?.split_once("total=")?;
    total.parse().ok().map(Duration::from_micros)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalls_extend_a_limit_up_to_a_bound() {
        let stalled = parse_stalls("some avg10=9.5 total=7000000\nfull avg10=0.0 total=0\n").unwrap();
        let limits = [0, 1, 100].map(|times| extended(Duration::from_secs(20), stalled * times).as_secs());
        assert_eq!(limits, [20, 27, 100]);
        assert_eq!(parse_stalls(""), None);
    }
}
