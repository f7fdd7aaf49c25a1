//! Accounts for the bytes that rebalancing moves to and from each chunkserver.

use std::collections::BTreeMap;

use cairn_core::id::ServerId;
use cairn_core::time::{Span, Time};

/// The time at which each server has paid for its moves at the configured rate.
#[derive(Debug, Default)]
pub(super) struct Bandwidth(BTreeMap<ServerId, Time>);

impl Bandwidth {
    /// Returns how far a server is ahead of the rate.
    pub(super) fn debt(&self, now: Time, server: ServerId) -> Span {
        self.0.get(&server).map_or(Span::ZERO, |paid_until| now.max(*paid_until).since(now))
    }

    pub(super) fn charge(&mut self, now: Time, server: ServerId, bytes: u64, bytes_per_second: u64) {
        let microseconds = bytes * 1_000_000 / bytes_per_second;
        self.0.insert(server, now + self.debt(now, server) + Span(microseconds * 1_000));
    }

    pub(super) fn is_used(&self, now: Time) -> bool {
        self.0.values().any(|paid_until| now < *paid_until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debt_accumulates_per_server_and_idle_time_earns_no_credit() {
        let at = |ms| Time::ZERO + Span::from_ms(ms);
        let mut bandwidth = Bandwidth::default();
        let server = ServerId(1);
        bandwidth.charge(at(0), server, 500, 1_000);
        bandwidth.charge(at(100), server, 500, 1_000);
        assert_eq!(bandwidth.debt(at(100), server), Span::from_ms(900));
        assert_eq!(bandwidth.debt(at(100), ServerId(2)), Span::ZERO);
        assert!(bandwidth.is_used(at(999)) && !bandwidth.is_used(at(1_000)));
        bandwidth.charge(at(60_000), server, 500, 1_000);
        assert_eq!(bandwidth.debt(at(60_000), server), Span::from_ms(500));
    }
}
