//! Clusters with members, and somebody who is none. Drawn last and from a stream of its own: all else in a plan stays what it is.

use cairn_core::rng::Rng;

use super::{Strike, insert};
use crate::nemesis::{Fault, Target};
use crate::profile::Profile;
use crate::shape::{MembersShape, Shape};

/// Half of all clusters have members; their keys change every few seconds, and an intruder comes several times.
pub(super) fn draw(
    rng: &mut Rng,
    profile: Profile,
    shape: &mut Shape,
    strikes: &mut Vec<Strike>,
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
        insert(strikes, Strike { at_ms: rng.below(chaos_ms.max(1)), cue: None, for_ms: 1, fault });
    }
}
