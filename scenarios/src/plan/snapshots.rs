//! Adds snapshots, taken while users change files, and snapshot schedules.

use cairn_core::rng::Rng;

use super::{Injection, insert, keeps_trash};
use crate::plan::Fault;
use crate::plan::shape::Shape;

const HOUR_MS: u64 = 60 * 60 * 1000;

pub(super) fn draw(rng: &mut Rng, injections: &mut Vec<Injection>, chaos_ms: u64) {
    for _ in 0..1 + rng.below(4) {
        let at_ms = rng.below(chaos_ms.max(1));
        insert(injections, Injection { at_ms, cue: None, for_ms: 1, fault: Fault::Snapshot });
    }
}

/// Adds a snapshot schedule, and wall clocks that are sometimes wrong.
pub(super) fn draw_schedules(
    rng: &mut Rng,
    shape: &mut Shape,
    injections: &mut Vec<Injection>,
    chaos_ms: u64,
) {
    if keeps_trash(shape) {
        // Each master restart may count up to an hour of a clock jump as downtime.
        shape.master.undelete_ms = 100 * 24 * HOUR_MS;
    }
    let mut add = |at_ms, for_ms, fault| insert(injections, Injection { at_ms, cue: None, for_ms, fault });
    for _ in 0..1 + rng.below(3) {
        let [hourly, daily, weekly] = [0; 3].map(|_: u8| rng.below(4) as u8);
        add(rng.below(chaos_ms / 2 + 1), 1, Fault::KeepSnapshots { hourly, daily, weekly });
    }
    for _ in 0..1 + rng.below(4) {
        let hours = [2, 30, 24 * 15, 24 * 365][rng.below(4) as usize];
        let ahead_hours = if rng.chance(1, 3) { -hours } else { hours };
        // The clocks are corrected before the workload ends.
        let at_ms = rng.below(chaos_ms);
        add(at_ms, rng.below(chaos_ms - at_ms), Fault::WrongTime { ahead_hours });
    }
}
