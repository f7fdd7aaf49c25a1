//! Adds clients that compete for file locks.

use cairn_core::rng::Rng;

use super::{Injection, insert};
use crate::plan::Fault;

/// Adds several, mostly overlapping in time.
pub(super) fn draw(rng: &mut Rng, injections: &mut Vec<Injection>, chaos_ms: u64) {
    let begin_ms = rng.below(chaos_ms / 2 + 1);
    for _ in 0..2 + rng.below(3) {
        let at_ms = (begin_ms + rng.below(3_000)).min(chaos_ms);
        let for_ms = (5_000 + rng.below(15_000)).min(chaos_ms - at_ms);
        insert(injections, Injection { at_ms, cue: None, for_ms, fault: Fault::Locks });
    }
}
