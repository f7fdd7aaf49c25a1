//! Makes a cluster secure and adds an intruder. This is generated last, from its own random stream, so the
//! rest of the plan is unaffected.

use cairn_core::rng::Rng;

use super::{Injection, insert};
use crate::nemesis::{Fault, Target};
use crate::profile::Profile;
use crate::shape::{MembersShape, Shape};

/// Makes half of all clusters secure, with token keys that rotate every few seconds and several intrusion
/// attempts.
pub(super) fn draw(
    rng: &mut Rng,
    profile: Profile,
    shape: &mut Shape,
    injections: &mut Vec<Injection>,
    chaos_ms: u64,
) {
    // Only in a secure cluster do ordinary users depend on chunkservers to decode erasure-coded data.
    if rng.chance(1, 2) && profile != Profile::Cold {
        return;
    }
    shape.members = Some(MembersShape { private: rng.chance(1, 3) });
    shape.master.token_key_ms = 2_000 + rng.below(8_000);
    if profile == Profile::Calm {
        return;
    }
    for _ in 0..2 + rng.below(6) {
        let fault =
            Fault::Intruder { target: Target::Server(rng.below(shape.servers.len() as u64) as usize) };
        insert(injections, Injection { at_ms: rng.below(chaos_ms.max(1)), cue: None, for_ms: 1, fault });
    }
}
