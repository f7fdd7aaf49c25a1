//! Adds long pauses and permanent changes of the cluster. A run draws each kind at most once.

use std::collections::BTreeSet;

use cairn_core::rng::Rng;

use super::{Injection, Moment, insert, victim};
use crate::plan::shape::{ServerShape, Shape};
use crate::plan::{Cue, Fault, Target};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Incident {
    LeaderPause,
    AllMastersPause,
    ServerPause,
    ClientPause,
    /// A server is lost and not replaced.
    ServerLoss,
    RackChanges,
}

/// A delegation expires after this time. That is longer than every lease and timeout that a shape sets.
const DELEGATION_TIMEOUT_MS: u64 = 10_000;

/// An idle pack expires after this time, the longest of the fixed timeouts.
const PACK_TIMEOUT_MS: u64 = 30_000;

/// Adds servers until every file can be fully replicated without one of them.
pub(super) fn add_spare_server(shape: &mut Shape) {
    while shape.servers.len() <= shape.max_replication() {
        let rack = shape.servers.len() % shape.racks().len();
        shape.servers.push(ServerShape::new(rack as u64, 1));
    }
}

pub(super) fn draw(
    rng: &mut Rng,
    incidents: &BTreeSet<Incident>,
    shape: &Shape,
    injections: &mut Vec<Injection>,
    chaos_ms: u64,
) {
    let server = |rng: &mut Rng| Target::Server(rng.below(shape.servers.len() as u64) as usize);
    for incident in incidents {
        let (fault, cues): (Fault, &[Cue]) = match incident {
            Incident::LeaderPause => (Fault::LongPause { target: Target::Master }, &[Cue::Change, Cue::Vote]),
            Incident::AllMastersPause => (Fault::PauseAllMasters, &[Cue::Change, Cue::Grant]),
            Incident::ServerPause => {
                let target = if rng.chance(1, 2) { Target::Primary } else { server(rng) };
                (Fault::LongPause { target }, &[Cue::Data, Cue::Fence])
            }
            Incident::ClientPause => {
                let target = Target::Client(rng.below(shape.clients as u64) as usize);
                (Fault::LongPause { target }, &[Cue::Grant, Cue::Committed])
            }
            Incident::ServerLoss if shape.max_victims() == 0 => continue,
            Incident::ServerLoss => {
                let target = victim(shape, injections).map_or_else(|| server(rng), Target::Server);
                // Other faults need the victim alive for a part of the run.
                let at_ms = chaos_ms / 4 + rng.below(chaos_ms * 3 / 4 + 1).saturating_sub(1);
                let fault = Fault::LoseServer { target, power: rng.chance(1, 2) };
                insert(injections, Injection { at_ms, cue: None, for_ms: 1, fault });
                continue;
            }
            Incident::RackChanges => {
                for _ in 0..1 + rng.below(3) {
                    // The rack is new, or one that other servers are in.
                    let rack = format!("rack{}", rng.below(shape.racks().len() as u64 + 1));
                    let fault = Fault::ChangeRack { target: server(rng), rack };
                    let at_ms = rng.below(chaos_ms.max(1));
                    let for_ms = 10 + rng.below(2_000);
                    insert(injections, Injection { at_ms, cue: None, for_ms, fault });
                }
                continue;
            }
        };
        let timeout_ms = if rng.chance(1, 8) { PACK_TIMEOUT_MS } else { DELEGATION_TIMEOUT_MS };
        let for_ms = timeout_ms + 500 + rng.below(3_000);
        // The process must resume while faults are still being injected.
        let at_ms = rng.below((chaos_ms / 2 + 1).min(super::CHAOS_MS - for_ms - 1_000));
        let trigger = rng.pick(cues).copied().filter(|_| rng.chance(1, 2));
        let cue = trigger.map(|trigger| Moment { what: trigger, at: None, after_us: rng.below(400) });
        insert(injections, Injection { at_ms, cue, for_ms, fault });
    }
}
