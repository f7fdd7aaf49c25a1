//! Adds applications that use mounts. They are generated last, from their own random stream, so the rest of
//! the plan is unaffected.

use cairn_core::rng::Rng;

use super::{Injection, insert};
use crate::nemesis::Fault;
use crate::profile::Profile;

/// Applies to half of the `all` and `masters` runs, and a third of the `short` runs.
pub(super) fn draw(rng: &mut Rng, profile: Profile, injections: &mut Vec<Injection>, chaos_ms: u64) {
    let has_any = match profile {
        Profile::All | Profile::Masters => rng.chance(1, 2),
        Profile::Short => rng.chance(1, 3),
        other => other == Profile::Hosts,
    };
    if has_any && !injections.iter().any(|injection| injection.fault.may_fork_history()) {
        let for_ms = injections.iter().map(Injection::ends_ms).fold(chaos_ms, u64::max).min(super::CHAOS_MS);
        insert(
            injections,
            Injection { at_ms: 0, cue: None, for_ms: for_ms.saturating_sub(1), fault: Fault::Hosts },
        );
    }
}
