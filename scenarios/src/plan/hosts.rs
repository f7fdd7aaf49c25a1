//! Programs that work through mounts. Drawn last and from a stream of its own: all else in a plan stays what it is.

use cairn_core::rng::Rng;

use super::{Strike, insert};
use crate::nemesis::Fault;
use crate::profile::Profile;

/// Half of the general storms and of those that strike masters have them, and a third of the short stories.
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
