//! How quick this server finds itself. Only beside others does it show whether that is slow, so the master judges.

use core::hash::{Hash, Hasher};

use crate::message::Pace;
use crate::time::Span;

/// So many measurements are kept of each kind: one or two that are out of line don't count.
const KEPT: usize = 5;

/// The last measurements of one kind, in microseconds.
#[derive(Clone, Debug, Default)]
struct Last {
    values: [u64; KEPT],
    count: usize,
}

impl Last {
    fn note(&mut self, span: Span) {
        self.values[self.count % KEPT] = span.0 / 1_000;
        self.count += 1;
    }

    /// 0 if there are none.
    fn median(&self) -> u64 {
        let known = self.count.min(KEPT);
        let mut values = self.values;
        values[..known].sort_unstable();
        values[known.saturating_sub(1) / 2]
    }
}

/// What was measured since the start.
#[derive(Clone, Debug, Default)]
pub(in crate::chunkserver) struct Pacing {
    answers: Last,
    /// How much later than planned the last heartbeat was sent: a process that hardly runs may still be quick to hear an answer.
    late: Span,
    syncs: Last,
    /// Syncs since the last heartbeat, and what they took together.
    now: (u32, Span),
    /// Heartbeats without a sync in between.
    idle: usize,
    /// The volume whose journal took longest lately, and how long.
    slowest: (u16, Span),
}

impl Pacing {
    /// A volume's journal was synced.
    pub(in crate::chunkserver) fn synced(&mut self, volume: u16, took: Span) {
        if volume == self.slowest.0 || took > self.slowest.1 {
            self.slowest = (volume, took);
        }
        let (count, sum) = self.now;
        self.now = (count + 1, sum + took);
    }

    /// The last heartbeat was answered.
    pub(in crate::chunkserver) fn answered(&mut self, after: Span) {
        self.answers.note(self.late + after);
    }

    /// A heartbeat goes out, so long after it was due, while the answer to an earlier one has been owed for so long: this is what it tells.
    pub(in crate::chunkserver) fn beat(&mut self, late: Span, owed: Span) -> Pace {
        self.late = late;
        if owed > Span::ZERO {
            self.answers.note(owed);
        }
        let (count, sum) = core::mem::take(&mut self.now);
        match u64::from(count) {
            0 => self.idle += 1,
            count => {
                self.idle = 0;
                self.syncs.note(Span(sum.0 / count));
            }
        }
        if self.idle >= KEPT {
            // Who is given nothing to write would stay slow for ever.
            self.syncs = Last::default();
        }
        self.pace()
    }

    /// A volume that was slow when it was written to last, and has had nothing to write since: whoever gives it nothing wants to know whether
    /// it still is. `least`: what counts as slow.
    pub(in crate::chunkserver) fn untried(&self, least: Span) -> Option<u16> {
        let (volume, took) = self.slowest;
        (self.idle > 0 && took >= least).then_some(volume)
    }

    pub(super) fn pace(&self) -> Pace {
        Pace { answer_us: self.answers.median(), sync_us: self.syncs.median() }
    }
}

impl Hash for Pacing {
    /// Whoever explores all orders of events knows no speeds.
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    #[test]
    fn what_is_out_of_line_does_not_count_and_what_is_old_is_forgotten() {
        let mut pacing = Pacing::default();
        let mut beats = Vec::new();
        for (answer, sync) in [(1, 4), (1, 4), (900, 700), (1, 4), (1, 0), (1, 0)] {
            (sync > 0).then(|| pacing.synced(0, Span::from_ms(sync)));
            let Pace { answer_us, sync_us } = pacing.beat(Span::ZERO, Span::ZERO);
            beats.push((answer_us / 1_000, sync_us / 1_000));
            pacing.answered(Span::from_ms(answer));
        }
        assert_eq!(beats, [(0, 4), (1, 4), (1, 4), (1, 4), (1, 4), (1, 4)]);
        // From now on it is late with every heartbeat, and writes nothing.
        for _ in 0..3 {
            pacing.beat(Span::from_ms(100), Span::ZERO);
            pacing.answered(Span::from_ms(1));
        }
        assert_eq!(pacing.beat(Span::ZERO, Span::ZERO), Pace { answer_us: 101_000, sync_us: 0 });
    }
}
