//! Adds applications that use mounts.

use cairn_core::rng::Rng;

use super::weights::Choices;
use super::{Feature, Injection, insert};
use crate::plan::Fault;
use crate::plan::profile::Profile;

/// Decides whether a run has no faults besides those that the hosts inject. Only then can a checker tell that
/// a mount was healthy.
pub(super) fn fail_alone(rng: &mut Rng, profile: Profile, choices: &Choices) -> bool {
    match profile {
        Profile::Hosts => rng.chance(1, 3),
        Profile::All => {
            let features_with_faults =
                [Feature::Upgrade, Feature::NearlyFullDisks, Feature::SnapshotSchedules];
            // The run must have time for a long stall, and no election may restart the holders' timeouts.
            let suits_stall = choices.masters == 1 && !choices.loses_two_servers();
            choices.has(Feature::WriteBackMounts)
                && suits_stall
                && !features_with_faults.into_iter().any(|feature| choices.has(feature))
                && rng.chance(2, 5)
        }
        _ => false,
    }
}

/// Adds two or three hosts if the seed has drawn a mount mode. With both modes, they work side by side.
pub(super) fn draw(rng: &mut Rng, choices: &Choices, injections: &mut Vec<Injection>, ends_ms: u64) {
    let modes = [(Feature::WriteBackMounts, true), (Feature::DefaultMounts, false)];
    let modes = modes.into_iter().filter(|(feature, _)| choices.has(*feature)).map(|(_, mode)| mode);
    let write_back: Vec<bool> = modes.cycle().take(2 + rng.below(2) as usize).collect();
    if write_back.is_empty() {
        return;
    }
    let fault = Fault::Mounts { write_back };
    insert(injections, Injection { at_ms: 0, cue: None, for_ms: ends_ms.saturating_sub(1), fault });
    if choices.has(Feature::DefaultMounts) && rng.chance(2, 3) {
        insert(
            injections,
            Injection { at_ms: 0, cue: None, for_ms: ends_ms.saturating_sub(1), fault: Fault::Writers },
        );
    }
}
