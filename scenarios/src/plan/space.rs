//! Adds nearly full disks, and a compactor that reclaims space while the users work.

use cairn_core::rng::Rng;

use super::{Injection, insert};
use crate::nemesis::Fault;
use crate::shape::Shape;

/// Leaves the chunkservers little free space from some time on, until the cluster is healed.
pub(super) fn draw_nearly_full(
    rng: &mut Rng,
    shape: &mut Shape,
    injections: &mut Vec<Injection>,
    chaos_ms: u64,
) {
    // Users read their snapshots again, so a full cluster must not give them up.
    shape.master.snapshots_yield = false;
    let at_ms = rng.below(chaos_ms / 2 + 1);
    let fault = Fault::NearlyFull { free_chunks: 4 << rng.below(5) };
    insert(injections, Injection { at_ms, cue: None, for_ms: 1, fault });
}

pub(super) fn draw_compaction(rng: &mut Rng, injections: &mut Vec<Injection>, chaos_ms: u64) {
    for _ in 0..2 + rng.below(4) {
        let fault = Fault::Compact { dead_percent: [1, 20, 50][rng.below(3) as usize] };
        insert(injections, Injection { at_ms: rng.below(chaos_ms.max(1)), cue: None, for_ms: 1, fault });
    }
}
