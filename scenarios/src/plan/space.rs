//! Adds nearly full disks, and a compactor that reclaims space while the users work.

use cairn_core::rng::Rng;

use super::{Injection, Plan, insert, security};
use crate::plan::Fault;
use crate::plan::profile::Profile;
use crate::plan::shape::ServerShape;

/// Leaves the chunkservers little free space from some time on, until the cluster is healed.
pub(super) fn draw_nearly_full(rng: &mut Rng, injections: &mut Vec<Injection>, chaos_ms: u64) {
    let at_ms = rng.below(chaos_ms / 2 + 1);
    let fault = Fault::NearlyFull { free_chunks: 4 << rng.below(5) };
    insert(injections, Injection { at_ms, cue: None, for_ms: 1, fault });
}

pub(super) fn draw_compaction(rng: &mut Rng, injections: &mut Vec<Injection>, chaos_ms: u64) {
    for _ in 0..2 + rng.below(4) {
        let fault = Fault::Compact { dead_percent: [1, 20, 50][rng.below(3) as usize] };
        insert(injections, Injection { at_ms: rng.below(chaos_ms.max(1)), cue: None, for_ms: 1, fault });
    }
}

/// Returns a plan for one of the scenarios of [`crate::workloads::space`], in which nothing frees space by
/// expiring.
pub(super) fn draw_scenario(seed: u64) -> Plan {
    const HOUR_MS: u64 = 3_600_000;
    let mut plan = Plan { profile: Profile::Space, users: Vec::new(), ..Plan::tiny(seed) };
    let rng = &mut Rng::stream(seed, "space");
    let shape = &mut plan.shape;
    shape.masters = if rng.chance(1, 4) { 3 } else { 1 };
    shape.servers = vec![ServerShape::new(0, 1); rng.between(3, 4) as usize];
    if rng.chance(1, 3) {
        security::draw(rng, shape);
    }
    let chunk_bytes = shape.storage().chunk_bytes;
    let master = &mut shape.master;
    master.chunk_bytes = chunk_bytes;
    master.min_free_bytes = 4 * chunk_bytes;
    master.garbage_allowance_bytes = chunk_bytes * if rng.chance(1, 2) { 4 } else { 64 };
    master.undelete_ms = HOUR_MS;
    master.dead_after_ms = 8_000;
    master.trash_yields = rng.chance(7, 8);
    shape.chunkserver.quarantine_ms = HOUR_MS;
    shape.chunkserver.tail_idle_ms = HOUR_MS;
    shape.chunkserver.journal_bytes = 8_192;
    shape.client.operation_deadline_ms = 30_000;
    plan
}
