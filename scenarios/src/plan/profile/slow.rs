//! Fault patterns for slow chunkservers: a very slow disk, a starved process, or volumes that cannot be
//! synced. No other node may wait long for them, and their earlier acknowledgements remain binding.

use super::kind::Draw;
use crate::plan::{Cue, Fault, Injection, Moment, Target};

/// Generates the faults within `chaos_ms`.
pub(super) fn injections(draw: &mut Draw<'_>, chaos_ms: u64) -> Vec<Injection> {
    let mut injections = Vec::new();
    draw.at_ms = draw.rng.below(2_000);
    while draw.at_ms < chaos_ms {
        let drawn = match draw.rng.below(6) {
            0 | 1 => draw.very_slow_disk(),
            2 => draw.starved_process(),
            3 | 4 => draw.unsynced_volume(),
            _ => draw.writer_reconnects(),
        };
        injections.extend(drawn);
        draw.at_ms += 500 + draw.rng.below(4_000);
    }
    injections.retain(|injection| injection.at_ms < chaos_ms);
    injections
}

impl Draw<'_> {
    /// Slows a disk down for long enough that other nodes notice.
    fn very_slow_disk(&mut self) -> Vec<Injection> {
        let factor = 20 + self.rng.below(380) as u32;
        let duration_ms = 1_000 + self.rng.below(8_000);
        let target = self.server();
        vec![self.injection(0, duration_ms, Fault::SlowDisk { target, factor })]
    }

    fn starved_process(&mut self) -> Vec<Injection> {
        let each_us = 500 + self.rng.below(20_000);
        let duration_ms = 1_000 + self.rng.below(8_000);
        let target = self.server();
        vec![self.injection(0, duration_ms, Fault::SlowNode { target, each_us })]
    }

    /// Data that a failed volume sync should have saved, and data written afterwards, must survive a power
    /// loss.
    fn unsynced_volume(&mut self) -> Vec<Injection> {
        // With relaxed durability this loses data.
        let target = match self.victim {
            _ if !self.shape.is_relaxed() => self.server(),
            Some(victim) => victim.clone(),
            None => return Vec::new(),
        };
        let failure_ms = 200 + self.rng.below(3_000);
        let mut injections =
            vec![self.injection(0, failure_ms, Fault::FailedVolumeSync { target: target.clone() })];
        let after_ms = failure_ms / 2 + self.rng.below(failure_ms);
        let downtime_ms = 10 + self.rng.below(300);
        let shutdown =
            if self.shape.is_relaxed() { Fault::Kill { target } } else { Fault::PowerCut { target } };
        injections.push(self.injection(after_ms, downtime_ms, shutdown));
        injections
    }

    /// A writer loses its connection to a primary whose disk lags, so the records that it resends may still
    /// be in flight there.
    fn writer_reconnects(&mut self) -> Vec<Injection> {
        let stuck_sync = Fault::StuckSync { target: Target::Primary, names: false };
        let duration_ms = 300 + self.rng.below(1_500);
        let mut injections = vec![self.injection(0, duration_ms, stuck_sync)];
        for _ in 0..1 + self.rng.below(3) {
            let after_ms = self.rng.below(600);
            let after_us = self.rng.below(400);
            let reset = Fault::Reset { target: self.client(), other: Target::Primary };
            let cue = Some(Moment { what: Cue::Data, at: None, after_us });
            injections.push(Injection { cue, ..self.injection(after_ms, 1, reset) });
        }
        injections
    }
}
