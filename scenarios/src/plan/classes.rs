//! Adds mixed disk media and storage class changes to a plan. They are generated last, from their own random
//! stream, so the rest of the plan is unaffected.

use cairn_core::message::Medium;
use cairn_core::rng::Rng;

use super::{Injection, insert};
use crate::nemesis::Fault;
use crate::shape::Shape;
use crate::workload::generate::home;

/// Applies to one cluster in four.
pub(super) fn draw(rng: &mut Rng, shape: &mut Shape, injections: &mut Vec<Injection>, chaos_ms: u64) {
    if !rng.chance(1, 4) {
        return;
    }
    for server in &mut shape.servers {
        let kinds = [Medium::Hdd, Medium::Ssd];
        server.media = (0..server.volumes).map(|_| kinds[rng.below(2) as usize]).collect();
        // A server that loses a RAM volume needs another volume to retain its identity.
        if rng.chance(1, 2) && server.volumes > 1 {
            server.media.push(Medium::Ram);
            server.volumes += 1;
        }
    }
    let of_all = 1 + rng.below(4);
    for number in 0..of_all + 6 {
        // With fewer than two replicas, losing one disk could lose data.
        let replicas = (2 + rng.below(3) as u8).min(shape.servers.len() as u8);
        let (hot, mut path, mut back) = (rng.chance(1, 2), None, false);
        if number >= of_all {
            let user = home(rng.below(shape.users as u64) as usize);
            path = Some(if rng.chance(1, 2) { user } else { format!("{user}/f{}", rng.below(8)) });
            back = rng.chance(1, 4);
        }
        let fault = Fault::SetClass { path, replicas, hot, cold: false, after_ms: None, back };
        insert(injections, Injection { at_ms: rng.below(chaos_ms.max(1)), cue: None, for_ms: 1, fault });
    }
}
