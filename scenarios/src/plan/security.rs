//! Makes a cluster secure and adds an intruder.

use cairn_core::rng::Rng;

use super::{Injection, insert};
use crate::plan::shape::{MembersShape, Shape};
use crate::plan::{Fault, Target};

/// Makes the cluster secure, with token keys that rotate every few seconds.
pub(super) fn draw(rng: &mut Rng, shape: &mut Shape) {
    shape.members = Some(MembersShape { private: rng.chance(1, 3), requires_encryption: false });
    shape.master.token_key_ms = 2_000 + rng.below(8_000);
}

pub(super) fn draw_intruders(rng: &mut Rng, shape: &Shape, injections: &mut Vec<Injection>, chaos_ms: u64) {
    for _ in 0..2 + rng.below(6) {
        let fault =
            Fault::Intruder { target: Target::Server(rng.below(shape.servers.len() as u64) as usize) };
        insert(injections, Injection { at_ms: rng.below(chaos_ms.max(1)), cue: None, for_ms: 1, fault });
    }
}
