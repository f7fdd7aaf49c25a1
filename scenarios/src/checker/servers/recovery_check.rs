//! The crash-recovery check: a server that crashed or lost power now would recover everything that it has
//! acknowledged, and claim nothing that it does not have (invariant 34).
//!
//! Injected faults crash a server only occasionally. This checker recovers a copy of a server on the side,
//! hundreds of times per run. It does so most often right after an acknowledgement, when data that must
//! already be durable might not be.

mod comparison;
mod cues;
mod second_crash;

use std::collections::BTreeSet;

use cairn_core::chunkserver::promises::{ChunkserverPromises, Contents};
use cairn_core::chunkserver::{Chunkserver, ReplicaView};
use cairn_core::id::ChunkId;
use cairn_core::message::{Medium, ReplicaState};
use cairn_core::rng::Rng;
use runtime_sim::{Crash, Damage, DamageKind, RecoveryCheck, SecondCrash};

use self::comparison::{Subject, broken_promises};
use self::cues::{Server, watch_cues};
use self::second_crash::{draw_second_crash, duplicated_chunk};
use super::known_damage::KnownDamage;
use crate::cluster::{
    Cluster, Exemption, SIDECAR, chunk_of_any, chunk_of_data_or_sidecar, chunk_path, is_journal,
    is_quarantined, lock,
};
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

/// What the checkers know about the server.
#[derive(Clone, Copy)]
struct CheckerKnowledge<'a> {
    server: &'a Server,
    damage: &'a KnownDamage,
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
    let known_damage = world.remaining_damage_at(node);
    let is_full = |volume| world.disk_faults(node, volume).capacity_bytes == 1;
    let is_unchecked = |&volume: &u16| {
        let is_its_journal = |damage: &Damage| damage.volume == volume && is_journal(&damage.path);
        machine.failed_volumes().any(|(failed, _)| failed == volume)
            || cluster.exempts(Exemption::DamagedJournal, known_damage.iter().any(is_its_journal))
            // Bytes that are only in a journal do not fit into their files now. A later start with free space
            // writes them.
            || cluster.exempts(Exemption::FullDisk, cluster.shape.chunkserver.small_write_bytes > 0 && is_full(volume))
    };
    let unchecked: BTreeSet<u16> = (0..cluster.volumes(node)).filter(is_unchecked).collect();
    if unchecked.len() == usize::from(cluster.volumes(node)) {
        return Ok(());
    }
    let Crash { power: first_is_power_loss, during_recovery: second_crash } = crash.clone();
    let mut config = cluster.shape.chunkserver.clone();
    if rng.chance(1, 2) {
        // A journal rewrite can become due at any record.
        config.journal_bytes = 1;
    }
    let recovery =
        world.recovery_check(node, crash, rng, |params| cluster.new_chunkserver(node, params, &config));
    let describe = |power| if power { "lost power" } else { "crashed" };
    let crash_text = match &second_crash {
        Some(SecondCrash { power, unreadable: Some(path), .. }) => {
            format!(
                "{}, and then {} after a restart in which it cannot read {path},",
                describe(first_is_power_loss),
                describe(*power)
            )
        }
        Some(second_crash) => format!(
            "{}, and then {} after the restart,",
            describe(first_is_power_loss),
            describe(second_crash.power)
        ),
        None => describe(first_is_power_loss).to_owned(),
    };
    let power = first_is_power_loss || second_crash.is_some_and(|second_crash| second_crash.power);
    let violation = |text: String| Err(format!("if {node} {crash_text} now, it {text}"));
    if let Some(reason) = &recovery.halted {
        return violation(format!("would halt: {reason}"));
    }
    // A power loss erases a memory volume, and a blank volume cannot be formatted while it is full.
    let is_erased = |volume: u16| power && cluster.medium(node, volume) == Medium::Ram;
    let is_unformatted =
        |volume: u16, cause: &str| is_erased(volume) && is_full(volume) && cause.contains("no space left");
    let is_excused = |volume: u16, cause: &str| unchecked.contains(&volume) || is_unformatted(volume, cause);
    if let Some((_, cause)) =
        recovery.machine.failed_volumes().find(|(volume, cause)| !is_excused(*volume, cause))
    {
        return violation(format!("would have {cause}"));
    }
    // A failed write took a volume out of service, and may have left a partial record in the journal.
    if recovery.machine.damaged_journals() > 0 && unchecked.is_empty() {
        return violation("would find a journal corrupt, although no damage was injected".into());
    }
    // A file that was removed by hand may leave an acknowledgement without data behind.
    let manual_edits = world.damage_injected();
    let manual_edits =
        manual_edits.iter().filter(|damage| damage.node == node && damage.kind == DamageKind::HandEdit);
    let known_damage: Vec<&Damage> = known_damage.iter().chain(manual_edits).collect();
    // Damage to a replica that was quarantined for a copy cannot affect the copy. Once the copy is dropped,
    // the quarantined file may be the copy itself.
    let is_present = |chunk| machine.replica(chunk).is_some_and(|running| !running.is_moving);
    let is_superseded = |damage: &Damage, chunk| {
        is_quarantined(&damage.path) && knowledge.server.copies.is_copy(chunk) && is_present(chunk)
    };
    let mut damaged_chunks: BTreeSet<ChunkId> = known_damage
        .iter()
        .filter_map(|damage| chunk_of_any(&damage.path).filter(|chunk| !is_superseded(damage, *chunk)))
        .collect();
    // A nearly full disk may have no space for journaled bytes either, as above.
    if cluster.shape.chunkserver.small_write_bytes > 0 {
        damaged_chunks.extend(recovery.unwritten.iter().filter_map(|path| chunk_of_any(&path.name)));
    }
    // A failed copy may have replaced a file with injected damage, but not durably. This excuses nothing that
    // the server has reported.
    let damaged = recovery.damaged.iter().filter_map(|path| chunk_of_any(&path.name));
    let leftovers: Vec<ChunkId> = damaged.filter(|chunk| machine.replica(*chunk).is_none()).collect();
    damaged_chunks.extend(&leftovers);
    // A duplicate on an unchecked volume may take the place of a replica on a checked one, or the reverse.
    for volume in
        unchecked.iter().filter(|volume| machine.failed_volumes().all(|(failed, _)| failed != **volume))
    {
        damaged_chunks.extend(world.files(node, *volume).iter().filter_map(|(path, _)| chunk_of_any(path)));
    }
    let alarms = recovery.alarms.join("; ");
    if let Some(open) = recovery.machine.replicas().find(|recovered| recovered.state == ReplicaState::Open) {
        return violation(format!("would continue writing {} {}", open.chunk, open.version));
    }
    let keeps_volume = |volume| !unchecked.contains(&volume) && !is_erased(volume);
    // A replica that was considered damaged and is good again, without being a copy, recovers as damaged
    // until the journal has recorded the change. An unsealed one must not vote before that.
    let was_cleared = |running: &ReplicaView| {
        let is_restored = running.state == ReplicaState::Fenced
            && knowledge.server.voted_length(running.chunk) == 0
            && knowledge.server.reported_damaged.contains(&running.chunk);
        (running.state == ReplicaState::Sealed || is_restored)
            && recovery
                .machine
                .replica(running.chunk)
                .is_some_and(|recovered| recovered.state == ReplicaState::Damaged)
            && !knowledge.server.copies.is_copy(running.chunk)
            && !machine.is_journaled()
    };
    let at_rest = |chunk| {
        machine.replica(chunk).filter(|running| keeps_volume(running.volume_index) && !running.is_moving)
    };
    let must_survive = |subject: Subject| match subject {
        Subject::Volume(volume) => keeps_volume(volume),
        // The successor of a corrupt journal has no tombstones: the volume's new id voids the old grants
        // (rule 2).
        Subject::Tombstone(volume) => {
            let is_its_journal = |damage: &Damage| damage.volume == volume && is_journal(&damage.path);
            keeps_volume(volume)
                && !(machine.damaged_journals() > 0 && cluster.was_damaged(node, is_its_journal))
        }
        Subject::Replica(chunk) => at_rest(chunk).is_some_and(|running| {
            (!power || running.is_durable)
                && !cluster.exempts(Exemption::DamagedReplica, damaged_chunks.contains(&chunk))
                && !was_cleared(&running)
                && !is_resurrected(cluster, node, machine, &running)
        }),
        // A server returns a replica to service once it has verified it, so only damage that is still there
        // must be known.
        Subject::Damage(chunk) => at_rest(chunk).is_some_and(|running| {
            let is_in_replica = |damage: &Damage| {
                damage.volume == running.volume_index && chunk_of_data_or_sidecar(&damage.path) == Some(chunk)
            };
            world.remaining_damage_at(node).iter().any(is_in_replica)
        }),
    };
    let broken = broken_promises(&live_promises(machine, knowledge.server), &recovery.machine.promises());
    if let Some((_, text)) = broken.into_iter().find(|(subject, _)| must_survive(*subject)) {
        return violation(format!("would {text}; its alarms: [{alarms}]"));
    }
    if let Some(text) = knowledge.damage.forgotten(cluster, node, &recovery.machine) {
        return violation(format!("would forget known damage: it {text}"));
    }
    // A replica that was sealed in the page cache and dropped before it was durable may partly reappear.
    let unsynced = power && cluster.shape.is_relaxed();
    let is_replaced = |replica: &ReplicaView| knowledge.server.copies.is_replaced(replica);
    let is_damaged = |replica: &ReplicaView| replica.state == ReplicaState::Damaged && !is_replaced(replica);
    let is_durably_sealed =
        |running: &ReplicaView| running.state == ReplicaState::Sealed && running.is_durable;
    // A replica that is being dropped may have a sidecar that an earlier power loss tore.
    let is_torn = |running: &ReplicaView| {
        running.is_moving && !is_durably_sealed(running) && cluster.lost_cached_chunk(node, running.chunk)
    };
    // A replica that could not be moved away was reported once. A restart finds nothing of it, but a power
    // loss may bring part of it back.
    let was_reported_damaged = |recovered: &ReplicaView| {
        recovered.state == ReplicaState::Damaged
            && machine.replica(recovered.chunk).is_none()
            && knowledge.server.reported_damaged.contains(&recovered.chunk)
    };
    for recovered in recovery.machine.replicas() {
        // A volume that has failed is read again on restart, and the running server does not know its
        // contents.
        if unchecked.contains(&recovered.volume_index) || damaged_chunks.contains(&recovered.chunk) {
            continue;
        }
        let running = machine.replica(recovered.chunk);
        // The journal may not have recorded yet that the replica is good again.
        let may_be_cleared =
            !machine.is_journaled() && knowledge.server.reported_damaged.contains(&recovered.chunk);
        // The better of two replicas was dropped. The other, which the journal may list as damaged, is still
        // being quarantined.
        let is_duplicate = running.is_none() && machine.has_pending_duplicate(recovered.chunk);
        let is_expected = is_duplicate
            || was_reported_damaged(&recovered)
            || running.is_some_and(|running| {
                !running.is_moving || is_damaged(&running) || is_torn(&running) || may_be_cleared
            });
        // The worse of two replicas may be on another volume, and only in the page cache.
        let is_durable_on_volume = running.is_some_and(|running| {
            is_durably_sealed(&running) && running.volume_index == recovered.volume_index
        });
        // A corrupt journal leaves a sealed replica in the page cache too, until it is flushed.
        let is_cached_on_volume = running.is_some_and(|running| {
            running.state == ReplicaState::Sealed
                && !running.is_durable
                && running.volume_index == recovered.volume_index
        });
        // An earlier process may have found it.
        let had_corrupt_journal = || {
            let is_this_journal = |damage: &Damage| {
                damage.node == node && damage.volume == recovered.volume_index && is_journal(&damage.path)
            };
            machine.damaged_journals() > 0 || world.damage_injected().iter().any(is_this_journal)
        };
        let unsynced =
            unsynced && !is_durable_on_volume || power && is_cached_on_volume && had_corrupt_journal();
        if recovered.state == ReplicaState::Damaged && !is_expected && !unsynced {
            let chunk = recovered.chunk;
            let volume = recovered.volume_index;
            return violation(format!("would newly find {chunk} on volume {volume} corrupt: {alarms}"));
        }
        if recovered.state == ReplicaState::Sealed {
            let path = chunk_path(machine.cluster(), recovered.chunk);
            let is_unchanged = running.is_some_and(|running| {
                running.state == recovered.state && running.version == recovered.version
            }) && !recovery.was_at_risk(recovered.volume_index, &path);
            if !is_unchanged && !has_sealed_bytes(&recovery, &recovered, &path) {
                return violation(format!(
                    "would claim {} {}, but has different bytes",
                    recovered.chunk, recovered.version
                ));
            }
        }
    }
    // Of two replicas of a chunk, only the better was checked above. The other may be unreadable. A
    // corrupt journal may also have lost the record that a damaged one was dropped, and then restores it.
    let knows_damage = machine.damage_found() > 0
        || machine.damaged_journals() > 0
        || machine.replicas().any(|replica| is_damaged(&replica) || is_torn(&replica))
        || recovery.machine.replicas().any(|recovered| was_reported_damaged(&recovered));
    let detections = recovery.machine.damage_found();
    let is_intact = known_damage.is_empty() && leftovers.is_empty();
    if detections > 0 && !knows_damage && is_intact && unchecked.is_empty() && !unsynced {
        return violation(format!("would find corruption, although no damage was injected: {alarms}"));
    }
    Ok(())
}

/// Returns whether old journal records have resurrected a replica that was sealed and dropped. A restart
/// treats it as a remnant of that replica.
fn is_resurrected(cluster: &Cluster, node: &str, machine: &Chunkserver, running: &ReplicaView) -> bool {
    let path = chunk_path(machine.cluster(), running.chunk);
    let quarantine_prefix = format!("quarantine/{}{SIDECAR}.", path.rsplit('/').next().unwrap_or_default());
    let files = cluster.world.files(node, running.volume_index);
    matches!(running.state, ReplicaState::Open | ReplicaState::Fenced)
        && files.iter().any(|(path, _)| path.starts_with(&quarantine_prefix))
}

/// Returns a server's promises, with the votes that the checker has seen it send.
fn live_promises(machine: &Chunkserver, server: &Server) -> ChunkserverPromises {
    let mut promises = machine.promises();
    for (chunk, replica) in &mut promises.replicas {
        if let Contents::Unsealed(prefix) = &mut replica.contents {
            let voted = server.voted_length(*chunk);
            let was_ordered_to_seal = server.ordered_to_seal.contains(chunk);
            prefix.acknowledged = if was_ordered_to_seal { voted } else { prefix.acknowledged.max(voted) };
        }
    }
    promises
}

/// Returns whether the recovered server has a sealed replica's bytes.
fn has_sealed_bytes(recovery: &RecoveryCheck<Chunkserver>, replica: &ReplicaView, path: &str) -> bool {
    recovery.file_checksum(replica.volume_index, path) == Some((replica.ready, replica.crc))
}
