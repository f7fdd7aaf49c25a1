//! Adds mixed disk media and storage class changes to a plan.

use cairn_core::message::Medium;
use cairn_core::rng::Rng;

use super::incidents::Incident;
use super::weights::Choices;
use super::{Injection, insert};
use crate::plan::Fault;
use crate::plan::shape::Shape;
use crate::workload::generate::home;

pub(super) fn draw(
    rng: &mut Rng,
    choices: &Choices,
    shape: &mut Shape,
    injections: &mut Vec<Injection>,
    chaos_ms: u64,
) {
    for server in &mut shape.servers {
        let kinds = [Medium::Hdd, Medium::Ssd];
        server.media = (0..server.volumes).map(|_| kinds[rng.below(2) as usize]).collect();
        // A server that loses a RAM volume needs another volume to retain its identity.
        if rng.chance(1, 2) && server.volumes > 1 {
            server.media.push(Medium::Ram);
            server.volumes += 1;
        }
    }
    let global_changes = 1 + rng.below(4);
    // Every file must survive the servers that the run destroys, and fit on those that remain.
    let min_replicas = if choices.loses_two_servers() { 3 } else { 2 };
    let max = shape.servers.len() as u8 - u8::from(choices.incidents.contains(&Incident::ServerLoss));
    for number in 0..global_changes + 6 {
        let replicas = (2 + rng.below(3) as u8).clamp(min_replicas, max);
        let hot = rng.chance(1, 2);
        let mut path = None;
        let mut back = false;
        if number >= global_changes {
            let user_home = home(rng.below(shape.users as u64) as usize);
            path = Some(if rng.chance(1, 2) { user_home } else { format!("{user_home}/f{}", rng.below(8)) });
            back = rng.chance(1, 4);
        }
        let fault = Fault::SetClass { path, replicas, hot, cold: false, after_ms: None, back };
        insert(injections, Injection { at_ms: rng.below(chaos_ms.max(1)), cue: None, for_ms: 1, fault });
    }
}
