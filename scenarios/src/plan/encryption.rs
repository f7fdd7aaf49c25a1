//! Encrypts a cluster's disks, and removes their keys now and then.

use cairn_core::rng::Rng;

use super::{Injection, Plan, insert};
use crate::plan::profile::Profile;
use crate::plan::{Fault, Target};

const ENCRYPTED_PERCENT: u64 = 15;
/// In a secure cluster, which can require it.
const SECURE_ENCRYPTED_PERCENT: u64 = 50;

pub(super) fn draw(plan: &mut Plan, is_calm: bool) {
    let rng = &mut Rng::stream(plan.seed, "encryption");
    let percent = if plan.shape.members.is_some() { SECURE_ENCRYPTED_PERCENT } else { ENCRYPTED_PERCENT };
    if !rng.chance(percent, 100) {
        return;
    }
    plan.shape.encrypted = true;
    if let Some(members) = &mut plan.shape.members {
        members.requires_encryption = true;
    }
    // These runs are judged on the assumption that they have no other fault.
    let has_old_disks = |injection: &Injection| {
        matches!(injection.fault, Fault::OldDisks { .. } | Fault::GivenUp | Fault::BlankFounder)
    };
    if is_calm
        || matches!(plan.profile, Profile::Hosts | Profile::Space)
        || plan.injections.iter().any(has_old_disks)
    {
        return;
    }
    for _ in 0..rng.between(1, 3) {
        let target = match rng.below(4) {
            0 => Target::MasterAt(rng.below(plan.shape.masters as u64) as usize),
            _ => Target::Server(rng.below(plan.shape.servers.len() as u64) as usize),
        };
        let at_ms = rng.below(plan.chaos_ms / 2 + 1);
        let for_ms = rng.between(1, (plan.chaos_ms - at_ms).clamp(1, 4_000));
        let fault =
            Fault::LockedDisk { target, volumes: rng.between(1, 7) as u8, restarts: rng.chance(1, 2) };
        insert(&mut plan.injections, Injection { at_ms, cue: None, for_ms, fault });
    }
}
