//! Adds erasure coding: 5 to 11 servers, storage class changes that enable and disable it, and
//! faults at each step in the life cycle of a stripe.

use cairn_core::rng::Rng;

use super::{Injection, Moment, insert};
use crate::plan::shape::{ServerShape, Shape};
use crate::plan::{Cue, Fault, Target};
use crate::workload::generate::home;

/// Gives the shape enough servers for each erasure code.
pub(super) fn widen(rng: &mut Rng, shape: &mut Shape) {
    let servers = [5, 6, 7, 7, 8, 10, 11][rng.below(7) as usize];
    let racks = [1, 1, 2, 3, 4][rng.below(5) as usize];
    let server = |i: u64| ServerShape::new(i % racks, 1 + rng.below(2) as u16);
    shape.servers = (0..servers).map(server).collect();
}

/// Gives all files enough replicas to survive the loss of any two servers, and disks that repair it in time.
pub(super) fn tolerate_two_losses(shape: &mut Shape) {
    shape.users = 2;
    shape.disk_slow_factor = shape.disk_slow_factor.min(8);
    for storage in shape.storages.iter_mut().filter(|storage| storage.replication < 3) {
        storage.replication = 3;
        storage.quorum = 2;
    }
}

/// Makes all files cold early in the run, and reverts that for some of them later.
pub(super) fn draw(rng: &mut Rng, shape: &mut Shape, injections: &mut Vec<Injection>, chaos_ms: u64) {
    let master = &mut shape.master;
    master.cold_after_ms = rng.below(1_500);
    master.cold_least_bytes = 4_096;
    master.cold_dead_ms = 500 + rng.below(4_000);
    master.cold_repair_delay_ms = rng.below(3_000);
    for number in 0..2 + rng.below(4) {
        let at_ms = rng.below(if number == 0 { chaos_ms / 8 } else { chaos_ms });
        let path = (number > 0 && rng.chance(2, 3)).then(|| home(rng.below(shape.users as u64) as usize));
        let cold = number == 0 || rng.chance(1, 2);
        let after_ms = (cold && rng.chance(1, 2)).then(|| rng.below(2) * rng.below(2_000));
        let fault = Fault::SetClass { path, replicas: 3, hot: false, cold, after_ms, back: false };
        insert(injections, Injection { at_ms, cue: None, for_ms: 1, fault });
    }
}

/// Adds faults that wait for a step in the life cycle of a stripe.
pub(super) fn draw_faults(rng: &mut Rng, shape: &Shape, injections: &mut Vec<Injection>, chaos_ms: u64) {
    for _ in 0..3 + rng.below(5) {
        let trigger = Cue::STRIPE_STEPS[rng.below(Cue::STRIPE_STEPS.len() as u64) as usize];
        let cue = Some(Moment { what: trigger, at: None, after_us: rng.below(2_000) });
        let target =
            [Target::Cued, Target::Master, Target::Server(rng.below(shape.servers.len() as u64) as usize)];
        let target = target[rng.below(3) as usize].clone();
        let fault = match rng.below(5) {
            0 if !shape.is_relaxed() => Fault::PowerCut { target },
            1 => Fault::Pause { target },
            2 => Fault::Isolate { target },
            3 => Fault::CrashPoint {
                target,
                operation: 1 + rng.below(12),
                power: !shape.is_relaxed(),
                counts_only_new_names: false,
            },
            _ => Fault::Kill { target },
        };
        insert(
            injections,
            Injection { at_ms: rng.below(chaos_ms), cue, for_ms: 20 + rng.below(2_500), fault },
        );
    }
}
