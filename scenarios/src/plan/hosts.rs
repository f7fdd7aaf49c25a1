//! Adds applications that use mounts. They are generated last, from their own random stream, so the rest of
//! the plan is unaffected.

use cairn_core::rng::Rng;

use super::{Strike, insert};
use crate::nemesis::Fault;
use crate::profile::Profile;

/// Applies to half of the `all` and `masters` runs, and a third of the `short` runs.
pub(super) fn draw(rng: &mut Rng, profile: Profile, strikes: &mut Vec<Strike>, chaos_ms: u64) {
    let has_any = match profile {
        Profile::All | Profile::Masters => rng.chance(1, 2),
        Profile::Short => rng.chance(1, 3),
        other => other == Profile::Hosts,
    };
    if has_any && !strikes.iter().any(|strike| strike.fault.parts_histories()) {
        let for_ms = strikes.iter().map(Strike::ends_ms).fold(chaos_ms, u64::max).min(super::CHAOS_MS);
        insert(
            strikes,
            Strike { at_ms: 0, cue: None, for_ms: for_ms.saturating_sub(1), fault: Fault::Hosts },
        );
    }
}
