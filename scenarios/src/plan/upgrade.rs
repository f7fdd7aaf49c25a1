//! Upgrades the masters while the users work.

use cairn_core::rng::Rng;

use super::{Injection, insert};
use crate::plan::shape::Shape;
use crate::plan::{Fault, Target};

/// Adds a restart of each master, and returns the time from which they raise the feature level.
pub(super) fn draw(rng: &mut Rng, shape: &mut Shape, injections: &mut Vec<Injection>, chaos_ms: u64) -> u64 {
    let upgrade_ms = chaos_ms / 6 + rng.below(chaos_ms / 4 + 1);
    let mut at_ms = upgrade_ms;
    for master in 0..shape.masters {
        at_ms += 1 + rng.below(300);
        let fault = Fault::Kill { target: Target::MasterAt(master) };
        insert(injections, Injection { at_ms, cue: None, for_ms: 50, fault });
    }
    if rng.chance(1, 2) {
        // The recount then takes many records, between which users move and delete files.
        shape.master.step_budget = shape.master.step_budget.min(8);
    }
    upgrade_ms
}
