//! Adds applications that use mounts.

use cairn_core::rng::Rng;

use super::weights::Choices;
use super::{Feature, Injection, insert};
use crate::nemesis::Fault;

/// Adds two or three hosts if the seed has drawn a mount mode. With both modes, they work side by side.
pub(super) fn draw(rng: &mut Rng, choices: &Choices, injections: &mut Vec<Injection>, chaos_ms: u64) {
    let modes = [(Feature::WriteBackMounts, true), (Feature::DefaultMounts, false)];
    let modes = modes.into_iter().filter(|(feature, _)| choices.has(*feature)).map(|(_, mode)| mode);
    let write_back: Vec<bool> = modes.cycle().take(2 + rng.below(2) as usize).collect();
    if write_back.is_empty() {
        return;
    }
    let ends_ms = injections.iter().map(Injection::ends_ms).fold(chaos_ms, u64::max).min(super::CHAOS_MS);
    let fault = Fault::Mounts { write_back };
    insert(injections, Injection { at_ms: 0, cue: None, for_ms: ends_ms.saturating_sub(1), fault });
}
