//! The crash-recovery check: a server that crashed or lost power now would recover everything that it has
//! acknowledged, and claim nothing that it does not have (invariant 34).
//!
//! Injected faults crash a server only occasionally. This checker recovers a copy of a server on the side,
//! hundreds of times per run. It does so most often right after an acknowledgement, when data that must
//! already be durable might not be.

mod comparison;
mod cues;
mod second_crash;
mod trial;

use std::collections::BTreeSet;

use cairn_core::chunkserver::Chunkserver;
use cairn_core::rng::Rng;
use runtime_sim::{Crash, Damage, DamageKind, SecondCrash};

use self::cues::watch_cues;
use self::second_crash::{draw_second_crash, duplicated_chunk};
use self::trial::{CheckerKnowledge, Trial, is_full};
use super::known_damage::KnownDamage;
use crate::cluster::{Cluster, Exemption, is_journal, lock};
use crate::plan::Plan;
use crate::plan::profile::Profile;
use crate::violation::Violations;

const NAME: &str = "comeback";

/// Returns how many times more often than a full-size plan this one is checked.
pub fn frequency_factor(plan: &Plan) -> u64 {
    match plan.profile {
        _ if plan.small => 3,
        // These scenarios are long, although their plans have no steps.
        Profile::Space => 1,
        // A shrunk plan must expose its bug in most worlds.
        _ => (200 / plan.steps().max(1) as u64).clamp(1, 50),
    }
}

pub fn watch(cluster: &Cluster, frequency_factor: u64, known_damage: KnownDamage, violations: &Violations) {
    let state = watch_cues(cluster, frequency_factor);
    let cluster_handle = cluster.clone();
    let violations = violations.clone();
    let mut rng = cluster.world.rng(NAME);
    cluster.world.observe_chunkserver(move |_, node, machine| {
        let mut state = lock(&state);
        let Some(moment) = state.next_moment(node, machine, &mut rng) else { return };
        let power = rng.chance(1, 2);
        // Directory entries are lost more often by two successive crashes than by one.
        let second_crash = rng.chance(if moment.is_moving_files { 3 } else { 1 }, 4).then(|| {
            let of_interest = if moment.is_about_duplicate {
                duplicated_chunk(&cluster_handle, node)
            } else {
                moment.chunk
            };
            draw_second_crash(machine, power, of_interest, &mut rng)
        });
        let knowledge = CheckerKnowledge { server: state.servers.of(node), damage: &known_damage };
        if let Err(text) = check(
            &cluster_handle,
            node,
            machine,
            knowledge,
            Crash { power, during_recovery: second_crash },
            &mut rng,
        ) {
            violations.add(NAME, text);
        }
    });
}

fn check(
    cluster: &Cluster,
    node: &str,
    machine: &Chunkserver,
    knowledge: CheckerKnowledge<'_>,
    crash: Crash,
    rng: &mut Rng,
) -> Result<(), String> {
    let world = &cluster.world;
    let mut injected_damage = world.remaining_damage_at(node).to_vec();
    let is_unchecked = |&volume: &u16| {
        let is_its_journal = |damage: &Damage| damage.volume == volume && is_journal(&damage.path);
        machine.failed_volumes().any(|(failed, _)| failed == volume)
            || cluster.exempts(Exemption::DamagedJournal, injected_damage.iter().any(is_its_journal))
            // Bytes that are only in a journal do not fit into their files now. A later start with free space
            // writes them.
            || cluster.exempts(Exemption::FullDisk, cluster.shape.chunkserver.small_write_bytes > 0 && is_full(cluster, node, volume))
    };
    let unchecked: BTreeSet<u16> = (0..cluster.volumes(node)).filter(is_unchecked).collect();
    if unchecked.len() == usize::from(cluster.volumes(node)) {
        return Ok(());
    }
    let mut config = cluster.shape.chunkserver.clone();
    if rng.chance(1, 2) {
        // A journal rewrite can become due at any record.
        config.journal_bytes = 1;
    }
    let recovery = world
        .recovery_check(node, crash.clone(), rng, |params| cluster.new_chunkserver(node, params, &config));
    // A file that was removed by hand may leave an acknowledgement without data behind.
    let is_manual_edit = |damage: &&Damage| damage.node == node && damage.kind == DamageKind::HandEdit;
    injected_damage.extend(world.damage_injected().iter().filter(is_manual_edit).cloned());
    let trial = Trial {
        cluster,
        node,
        machine,
        knowledge,
        recovery: &recovery,
        power: crash.power || crash.during_recovery.as_ref().is_some_and(|second| second.power),
        unchecked: &unchecked,
        injected_damage: &injected_damage,
    };
    trial.check().map_err(|text| format!("if {node} {} now, it {text}", describe(&crash)))
}

fn describe(crash: &Crash) -> String {
    let verb = |power| if power { "lost power" } else { "crashed" };
    let first = verb(crash.power);
    match &crash.during_recovery {
        Some(SecondCrash { power, unreadable: Some(path), .. }) => {
            format!("{first}, and then {} after a restart in which it cannot read {path},", verb(*power))
        }
        Some(second) => format!("{first}, and then {} after the restart,", verb(second.power)),
        None => first.to_owned(),
    }
}
