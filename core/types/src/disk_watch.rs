//! The age of a state machine's disk operations. A disk that hangs returns no error, so only their age shows
//! it.
//!
//! Ages are counted in ticks of the state machine, not by its clock. A process that was stopped, or whose
//! machine was suspended, has had no chance to receive a result, and must not blame its disks for that.

use alloc::collections::BTreeMap;
use core::hash::{Hash, Hasher};

use crate::disk::DiskRequest;
use crate::id::OpId;
use crate::time::Span;

/// The minimum time between two calls of [`DiskWatch::tick`], and so the resolution of an age.
pub const TICK_INTERVAL: Span = Span::from_ms(1_000);
/// A chunkserver waits at least this long for a volume at startup, because it does not use the volume later.
pub const MIN_STARTUP_TIMEOUT: Span = Span::from_ms(30_000);
/// A sync of a whole file system also writes what other programs have cached, so it may take this many
/// timeouts.
const VOLUME_SYNC_TIMEOUTS: u64 = 10;

#[derive(Clone, Copy, Debug)]
struct Started {
    volume: u16,
    tick: u64,
    /// The number of timeouts that the operation may take.
    timeouts: u64,
}

/// The disk operations in flight.
#[derive(Clone, Debug, Default)]
pub struct DiskWatch {
    in_flight: BTreeMap<OpId, Started>,
    ticks: u64,
}

impl DiskWatch {
    /// Records the start of an operation. One that is repeated keeps its age.
    pub fn begin(&mut self, op: OpId, request: &DiskRequest) {
        let timeouts = if matches!(request, DiskRequest::SyncAll { .. }) { VOLUME_SYNC_TIMEOUTS } else { 1 };
        self.in_flight.entry(op).or_insert(Started { volume: request.volume(), tick: self.ticks, timeouts });
    }

    /// Records the end of an operation.
    pub fn end(&mut self, op: OpId) {
        self.in_flight.remove(&op);
    }

    /// Ages all operations.
    pub fn tick(&mut self) {
        self.ticks += 1;
    }

    /// Returns whether no operation is in flight.
    pub fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Returns a lower bound of the age of a volume's oldest operation.
    pub fn oldest(&self, volume: u16) -> Span {
        self.ages(volume).map(|(age, _)| age).max().unwrap_or(Span::ZERO)
    }

    /// Returns whether one of a volume's operations has exceeded `timeout`.
    pub fn is_overdue(&self, volume: u16, timeout: Span) -> bool {
        self.ages(volume).any(|(age, timeouts)| age.0 / timeouts >= timeout.0)
    }

    /// Returns whether a volume keeps up: it has completed all operations from before the previous tick.
    pub fn has_caught_up(&self, volume: u16) -> bool {
        self.oldest(volume) == Span::ZERO
    }

    fn ages(&self, volume: u16) -> impl Iterator<Item = (Span, u64)> {
        self.in_flight.values().filter(move |started| started.volume == volume).map(|started| {
            // The first tick may have come right after the start.
            let intervals = (self.ticks - started.tick).saturating_sub(1);
            (Span(intervals.saturating_mul(TICK_INTERVAL.0)), started.timeouts)
        })
    }
}

/// Hashes nothing, because the model checker does not model latency.
impl Hash for DiskWatch {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Span = Span::from_ms(2_000);

    fn ticks_until_overdue(request: &DiskRequest) -> Option<u64> {
        let mut watch = DiskWatch::default();
        watch.begin(OpId(1), request);
        (1..100).find(|_| {
            watch.tick();
            assert!(watch.has_caught_up(0), "another volume is not affected");
            watch.is_overdue(1, TIMEOUT)
        })
    }

    #[test]
    fn operation_is_overdue_only_after_its_whole_timeout() {
        assert_eq!(ticks_until_overdue(&DiskRequest::Space { volume: 1 }), Some(3));
        assert_eq!(ticks_until_overdue(&DiskRequest::SyncAll { volume: 1 }), Some(21));
    }

    #[test]
    fn later_results_do_not_hide_one_stuck_operation() {
        let mut watch = DiskWatch::default();
        let request = DiskRequest::Space { volume: 0 };
        watch.begin(OpId(0), &request);
        for op in 1..=3 {
            watch.end(OpId(op));
            watch.begin(OpId(op + 1), &request);
            watch.tick();
        }
        assert!(watch.is_overdue(0, TIMEOUT));
        watch.end(OpId(0));
        assert!(watch.has_caught_up(0) && !watch.is_idle());
    }
}
