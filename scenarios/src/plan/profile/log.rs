//! Fault patterns for the master's log: records that are in flight, and records that never became durable.

use super::disk::sync_errors;
use super::kind::Draw;
use crate::plan::{Cue, Fault, Injection, Moment, Target};

/// An error rate, per million, at which every operation fails.
const ALL_PER_MILLION: u32 = 1_000_000;

impl Draw<'_> {
    /// The master loses power while a change is being logged, or after it has restarted from a failed sync.
    pub(super) fn master_power(&mut self) -> Vec<Injection> {
        if self.rng.chance(1, 3) {
            return self.failed_syncs();
        }
        let cue = self.moment(&[Cue::Change]);
        let downtime_ms = 10 + self.rng.below(300);
        vec![Injection { cue, ..self.injection(0, downtime_ms, Fault::PowerCut { target: Target::Master }) }]
    }

    /// A log sync fails, and the kernel marks the unsaved pages as clean. The master restarts, reads them
    /// from the page cache, and then loses power. This repeats, to hit every kind of write, including the
    /// start of a new segment.
    fn failed_syncs(&mut self) -> Vec<Injection> {
        let mut after_ms = 0;
        let mut injections = Vec::new();
        for _ in 0..2 + self.rng.below(5) {
            let failure_ms = 20 + self.rng.below(300);
            let healthy_ms = 50 + self.rng.below(500);
            let downtime_ms = 10 + self.rng.below(50);
            injections.push(self.injection(
                after_ms,
                failure_ms,
                sync_errors(Target::Master, ALL_PER_MILLION, false),
            ));
            after_ms += failure_ms + healthy_ms;
            injections.push(self.injection(
                after_ms,
                downtime_ms,
                Fault::PowerCut { target: Target::Master },
            ));
            after_ms += downtime_ms + self.rng.below(500);
        }
        injections
    }

    /// A seal record hangs on its way into the log until one of the replicas that voted for it has been
    /// wiped.
    pub(super) fn late_decision(&mut self, voter: usize) -> Vec<Injection> {
        let target = Target::Server(voter);
        let master = &self.shape.master;
        let voted_us = (master.seal_grace_ms + 20 + self.rng.below(200)) * 1_000;
        let absence_ms = master.dead_after_ms + 500 + self.rng.below(1_000);
        let stuck_sync = Fault::StuckSync { target: Target::Master, names: false };
        let wipe = Fault::Wipe { target, volume: self.rng.below(4) as u16, power: false };
        let fence_cue = |after_us| Some(Moment::at(voter, Cue::Fence, after_us));
        vec![
            Injection { cue: fence_cue(0), ..self.injection(0, absence_ms + voted_us / 1_000, stuck_sync) },
            Injection { cue: fence_cue(voted_us), ..self.injection(0, absence_ms + 500, wipe) },
        ]
    }
}
