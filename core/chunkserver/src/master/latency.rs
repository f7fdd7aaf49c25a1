//! Measures this server's heartbeat round trips and journal syncs. The master decides whether the server is
//! slow, by comparing it with the others.

use core::hash::{Hash, Hasher};

use cairn_core_types::message::Pace;
use cairn_core_types::time::Span;

/// The number of samples kept of each kind, enough for the median to ignore two outliers.
const MAX_SAMPLES: usize = 5;

/// The latest samples of one kind, in microseconds.
#[derive(Clone, Debug, Default)]
struct Samples {
    values: [u64; MAX_SAMPLES],
    count: usize,
}

impl Samples {
    fn record(&mut self, span: Span) {
        self.values[self.count % MAX_SAMPLES] = span.0 / 1_000;
        self.count += 1;
    }

    /// Returns the median, or 0 without samples.
    fn median(&self) -> u64 {
        let sample_count = self.count.min(MAX_SAMPLES);
        let mut values = self.values;
        values[..sample_count].sort_unstable();
        values[sample_count.saturating_sub(1) / 2]
    }
}

/// Recent latency measurements.
#[derive(Clone, Debug, Default)]
pub(crate) struct Latencies {
    round_trips: Samples,
    /// How late the last heartbeat was sent. This counts toward its round trip, because a starved process may
    /// still receive a response quickly.
    heartbeat_lateness: Span,
    syncs: Samples,
    /// The number and total duration of the syncs since the last heartbeat.
    recent_syncs: (u32, Span),
    /// The number of consecutive heartbeats without a sync.
    heartbeats_without_sync: usize,
    /// The volume with the slowest recent journal sync, and the duration of that sync.
    slowest: (u16, Span),
}

impl Latencies {
    /// Records the duration of a journal sync.
    pub(crate) fn record_sync(&mut self, volume: u16, duration: Span) {
        if volume == self.slowest.0 || duration > self.slowest.1 {
            self.slowest = (volume, duration);
        }
        let (count, sum) = self.recent_syncs;
        self.recent_syncs = (count + 1, sum + duration);
    }

    /// Records the round trip of a heartbeat.
    pub(crate) fn record_round_trip(&mut self, after: Span) {
        self.round_trips.record(self.heartbeat_lateness + after);
    }

    /// Returns the measurements for a heartbeat that is sent `heartbeat_lateness` after it was due, while an
    /// earlier one has been unacknowledged for `oldest_unacknowledged`.
    pub(crate) fn measure_for_heartbeat(
        &mut self,
        heartbeat_lateness: Span,
        oldest_unacknowledged: Span,
    ) -> Pace {
        self.heartbeat_lateness = heartbeat_lateness;
        if oldest_unacknowledged > Span::ZERO {
            self.round_trips.record(oldest_unacknowledged);
        }
        let (count, sum) = core::mem::take(&mut self.recent_syncs);
        match u64::from(count) {
            0 => self.heartbeats_without_sync += 1,
            count => {
                self.heartbeats_without_sync = 0;
                self.syncs.record(Span(sum.0 / count));
            }
        }
        if self.heartbeats_without_sync >= MAX_SAMPLES {
            // Otherwise a slow server that gets no writes would count as slow forever.
            self.syncs = Samples::default();
        }
        self.pace()
    }

    /// Returns a volume whose last sync took at least `min` and that has been idle since. The master avoids
    /// slow servers, so only a probe sync can show that it has recovered.
    pub(crate) fn volume_to_probe(&self, min: Span) -> Option<u16> {
        let (volume, duration) = self.slowest;
        (self.heartbeats_without_sync > 0 && duration >= min).then_some(volume)
    }

    pub(super) fn pace(&self) -> Pace {
        Pace { answer_us: self.round_trips.median(), sync_us: self.syncs.median() }
    }
}

impl Hash for Latencies {
    /// Hashes nothing, because the model checker does not model latency.
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    #[test]
    fn outliers_are_ignored_and_old_samples_expire() {
        let mut latencies = Latencies::default();
        let mut paces = Vec::new();
        for (answer, sync) in [(1, 4), (1, 4), (900, 700), (1, 4), (1, 0), (1, 0)] {
            (sync > 0).then(|| latencies.record_sync(0, Span::from_ms(sync)));
            let Pace { answer_us, sync_us } = latencies.measure_for_heartbeat(Span::ZERO, Span::ZERO);
            paces.push((answer_us / 1_000, sync_us / 1_000));
            latencies.record_round_trip(Span::from_ms(answer));
        }
        assert_eq!(paces, [(0, 4), (1, 4), (1, 4), (1, 4), (1, 4), (1, 4)]);
        // From here on every heartbeat is late, and there are no writes.
        for _ in 0..3 {
            latencies.measure_for_heartbeat(Span::from_ms(100), Span::ZERO);
            latencies.record_round_trip(Span::from_ms(1));
        }
        assert_eq!(
            latencies.measure_for_heartbeat(Span::ZERO, Span::ZERO),
            Pace { answer_us: 101_000, sync_us: 0 }
        );
    }
}
