//! The crash-recovery check: a server that crashed or lost power now would recover everything that it has
//! acknowledged, and claim nothing that it does not have (invariant 34).
//!
//! Injected faults crash a server only occasionally. This checker recovers a copy of a server on the side,
//! hundreds of times per run. It does so most often right after an acknowledgement, when data that must
//! already be durable might not be.

mod cues;
mod second_crash;

use std::collections::BTreeSet;

use cairn_core::chunkserver::{Chunkserver, ReplicaView};
use cairn_core::id::ChunkId;
use cairn_core::message::{Medium, ReplicaState};
use cairn_core::rng::Rng;
use cairn_core::time::Time;
use runtime_sim::{Again, Crash, Damage, DamageKind, RecoveryCheck};

use self::cues::{Server, follow};
use self::second_crash::{doubled, draw_second_crash};
use super::known_damage::KnownDamage;
use crate::cluster::{Cluster, SIDECAR, chunk_of_any, chunk_path, is_journal, is_quarantined, lock};
use crate::plan::Plan;
use crate::profile::Profile;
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
    let memory = follow(cluster, frequency_factor);
    let seen = cluster.clone();
    let violations = violations.clone();
    let mut rng = cluster.world.rng(NAME);
    cluster.world.observe_chunkserver(move |_, node, machine| {
        let mut memory = lock(&memory);
        let Some(moment) = memory.look(node, machine, &mut rng) else { return };
        let power = rng.chance(1, 2);
        // Directory entries are lost more often by two successive crashes than by one.
        let again = rng.chance(if moment.is_in_between { 3 } else { 1 }, 4).then(|| {
            let of_interest = if moment.of_doubled { doubled(&seen, node) } else { moment.chunk };
            draw_second_crash(machine, power, of_interest, &mut rng)
        });
        let knows = CheckerKnowledge { server: memory.servers.of(node), damage: &known_damage };
        if let Err(text) = check(&seen, node, machine, knows, Crash { power, again }, &mut rng) {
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
    knows: CheckerKnowledge<'_>,
    crash: Crash,
    rng: &mut Rng,
) -> Result<(), String> {
    let world = &cluster.world;
    let failed: BTreeSet<u16> = machine.failed_volumes().map(|(volume, _)| volume).collect();
    if failed.len() == usize::from(cluster.volumes(node)) {
        return Ok(());
    }
    let harm = world.remaining_damage_at(node);
    if cluster.exempts("damaged journal", harm.iter().any(|d| is_journal(&d.path))) {
        return Ok(());
    }
    // Bytes that are only in a journal do not fit into their files now. A later start with free space writes
    // them.
    let is_full = |volume| world.disk_faults(node, volume).capacity_bytes == 1;
    if cluster.shape.chunkserver.small_write_bytes > 0
        && cluster.exempts("full disk", (0..cluster.volumes(node)).any(is_full))
    {
        return Ok(());
    }
    let Crash { power: first, again } = crash.clone();
    let mut config = cluster.shape.chunkserver.clone();
    if rng.chance(1, 2) {
        // A journal rewrite can become due at any record.
        config.journal_bytes = 1;
    }
    let back = world.recovery_check(node, crash, rng, |birth| cluster.process(node, birth, &config));
    let named = |power| if power { "lost power" } else { "crashed" };
    let what = match &again {
        Some(Again { power, unreadable: Some(path), .. }) => {
            format!(
                "{}, and then {} after a restart in which it cannot read {path},",
                named(first),
                named(*power)
            )
        }
        Some(again) => format!("{}, and then {} after the restart,", named(first), named(again.power)),
        None => named(first).to_owned(),
    };
    let power = first || again.is_some_and(|again| again.power);
    let complain = |text: String| Err(format!("if {node} {what} now, it {text}"));
    if let Some(reason) = &back.halted {
        return complain(format!("would halt: {reason}"));
    }
    // A power loss erases a memory volume, and a blank volume cannot be formatted while it is full.
    let is_erased = |volume: u16| power && cluster.medium(node, volume) == Medium::Ram;
    let is_unformatted =
        |volume: u16, why: &str| is_erased(volume) && is_full(volume) && why.contains("no space left");
    let is_excused = |volume: u16, why: &str| failed.contains(&volume) || is_unformatted(volume, why);
    if let Some((_, why)) = back.machine.failed_volumes().find(|(volume, why)| !is_excused(*volume, why)) {
        return complain(format!("would have {why}"));
    }
    // A failed write took a volume out of service, and may have left a partial record in the journal.
    if back.machine.damaged_journals() > 0 && failed.is_empty() {
        return complain("would find a journal corrupt, although no damage was injected".into());
    }
    // A file that was removed by hand may leave an acknowledgement without data behind.
    let by_hand = world.damage_injected();
    let by_hand = by_hand.iter().filter(|d| d.node == node && d.kind == DamageKind::HandEdit);
    let harm: Vec<&Damage> = harm.iter().chain(by_hand).collect();
    // Damage to a replica that was quarantined for a copy cannot affect the copy. Once the copy is dropped,
    // the quarantined file may be the copy itself.
    let is_there = |chunk| machine.replica(chunk).is_some_and(|now| !now.is_moving);
    let is_put_aside =
        |d: &Damage, chunk| is_quarantined(&d.path) && knows.server.copies.is_copy(chunk) && is_there(chunk);
    let mut harmed: BTreeSet<ChunkId> =
        harm.iter().filter_map(|d| chunk_of_any(&d.path).filter(|chunk| !is_put_aside(d, *chunk))).collect();
    // A nearly full disk may have no space for journaled bytes either, as above.
    if cluster.shape.chunkserver.small_write_bytes > 0 {
        harmed.extend(back.unwritten.iter().filter_map(|path| chunk_of_any(&path.name)));
    }
    // A failed copy may have replaced a file with injected damage, but not durably. This excuses nothing that
    // the server has reported.
    let damaged = back.damaged.iter().filter_map(|path| chunk_of_any(&path.name));
    let leftovers: Vec<ChunkId> = damaged.filter(|chunk| machine.replica(*chunk).is_none()).collect();
    harmed.extend(&leftovers);
    let alarms = back.alarms.join("; ");
    for now in machine.replicas() {
        if failed.contains(&now.volume_index)
            || now.is_moving
            || cluster.exempts("damaged replica", harmed.contains(&now.chunk))
        {
            continue;
        }
        let then = back.machine.replica(now.chunk);
        let voted = knows.server.votes.get(&now.chunk).map_or(0, |(_, length)| *length);
        // A replica that was considered damaged and is good again, without being a copy, recovers as damaged
        // until the journal has recorded the change.
        let forgiven = now.state == ReplicaState::Sealed
            && then.is_some_and(|then| then.state == ReplicaState::Damaged)
            && !knows.server.copies.is_copy(now.chunk)
            && !machine.is_journaled();
        let survives = !forgiven && (!power || now.is_durable) && !is_erased(now.volume_index);
        let was_ordered_to_seal = knows.server.ordered_to_seal.contains(&now.chunk);
        let promised = if was_ordered_to_seal { voted } else { now.promised.max(voted) };
        if let Some(text) = breach(&now, promised, voted, then, survives)
            && !is_resurrected(cluster, node, machine, &now)
        {
            return complain(format!("would {text}; its alarms: [{alarms}]"));
        }
    }
    if let Some(text) = knows.damage.forgotten(cluster, node, &back.machine) {
        return complain(format!("would forget known damage: it {text}"));
    }
    // A replica that was sealed in the page cache and dropped before it was durable may partly reappear.
    let unsynced = power && cluster.shape.is_relaxed();
    let is_replaced = |replica: &ReplicaView| knows.server.copies.is_replaced(replica);
    let is_damaged = |replica: &ReplicaView| replica.state == ReplicaState::Damaged && !is_replaced(replica);
    let is_kept = |now: &ReplicaView| now.state == ReplicaState::Sealed && now.is_durable;
    // A replica that is being dropped may have a sidecar that an earlier power loss tore.
    let is_torn =
        |now: &ReplicaView| now.is_moving && !is_kept(now) && cluster.lost_page_cache(node, Time::ZERO);
    // A replica that could not be moved away was reported once. A restart finds nothing of it, but a power
    // loss may bring part of it back.
    let was_ordered_to_seal = |then: &ReplicaView| {
        then.state == ReplicaState::Damaged
            && machine.replica(then.chunk).is_none()
            && knows.server.reported_damaged.contains(&then.chunk)
    };
    for then in back.machine.replicas() {
        // A volume that has failed is read again on restart, and the running server does not know its
        // contents.
        if failed.contains(&then.volume_index) || harmed.contains(&then.chunk) {
            continue;
        }
        let now = machine.replica(then.chunk);
        // The journal may not have recorded yet that the replica is good again.
        let is_forgiven = !machine.is_journaled() && knows.server.reported_damaged.contains(&then.chunk);
        // The better of two replicas was dropped. The other, which the journal may list as damaged, is still
        // being quarantined.
        let is_duplicate = now.is_none() && machine.has_pending_duplicate(then.chunk);
        let is_told = is_duplicate
            || was_ordered_to_seal(&then)
            || now.is_some_and(|now| !now.is_moving || is_damaged(&now) || is_torn(&now) || is_forgiven);
        // The worse of two replicas may be on another volume, and only in the page cache.
        let is_kept_there = now.is_some_and(|now| is_kept(&now) && now.volume_index == then.volume_index);
        // A corrupt journal leaves a sealed replica in the page cache too, until it is flushed.
        let is_cached_there = now.is_some_and(|now| {
            now.state == ReplicaState::Sealed && !now.is_durable && now.volume_index == then.volume_index
        });
        let unsynced =
            unsynced && !is_kept_there || power && is_cached_there && machine.damaged_journals() > 0;
        if then.state == ReplicaState::Damaged && !is_told && !unsynced {
            let (chunk, volume) = (then.chunk, then.volume_index);
            return complain(format!("would newly find {chunk} on volume {volume} corrupt: {alarms}"));
        }
        if then.state == ReplicaState::Sealed {
            let path = chunk_path(machine.cluster(), then.chunk);
            let settled = now.is_some_and(|now| now.state == then.state && now.version == then.version)
                && !back.was_at_risk(then.volume_index, &path);
            if !settled && !has(&back, &then, &path) {
                return complain(format!(
                    "would claim {} {}, but has different bytes",
                    then.chunk, then.version
                ));
            }
        }
    }
    // Of two replicas of a chunk, only the better was checked above. The other may be unreadable. A
    // corrupt journal may also have lost the record that a damaged one was dropped, and then restores it.
    let knows_damage = machine.damage_found() > 0
        || machine.damaged_journals() > 0
        || machine.replicas().any(|replica| is_damaged(&replica) || is_torn(&replica))
        || back.machine.replicas().any(|then| was_ordered_to_seal(&then));
    let found = back.machine.damage_found();
    let is_intact = harm.is_empty() && leftovers.is_empty();
    if found > 0 && !knows_damage && is_intact && failed.is_empty() && !unsynced {
        return complain(format!("would find corruption, although no damage was injected: {alarms}"));
    }
    Ok(())
}

/// Returns whether old journal records have resurrected a replica that was sealed and dropped. A restart
/// treats it as a remnant of that replica.
fn is_resurrected(cluster: &Cluster, node: &str, machine: &Chunkserver, now: &ReplicaView) -> bool {
    let path = chunk_path(machine.cluster(), now.chunk);
    let dropped = format!("quarantine/{}{SIDECAR}.", path.rsplit('/').next().unwrap_or_default());
    let files = cluster.world.files(node, now.volume_index);
    matches!(now.state, ReplicaState::Open | ReplicaState::Fenced)
        && files.iter().any(|(path, _)| path.starts_with(&dropped))
}

/// Describes how the recovered replica `then` would break the acknowledgements of the replica `now`.
/// `survives` means that this kind of crash must lose no acknowledged data.
fn breach(
    now: &ReplicaView,
    promised: u64,
    voted: u64,
    then: Option<ReplicaView>,
    survives: bool,
) -> Option<String> {
    let (chunk, version) = (now.chunk, now.version);
    let state = then.map(|then| then.state);
    if state == Some(ReplicaState::Open) {
        return Some(format!("continue writing {chunk} {version}"));
    }
    match now.state {
        ReplicaState::Sealed => {
            let same = |then: ReplicaView| {
                (then.state, then.version, then.ready, then.crc) == (now.state, version, now.ready, now.crc)
            };
            (survives && !then.is_some_and(same))
                .then(|| format!("have {state:?} of {chunk} {version}, which is sealed"))
        }
        ReplicaState::Open | ReplicaState::Fenced => {
            let keeps = |then: ReplicaView| match then.state {
                ReplicaState::Fenced => {
                    then.version == version
                        && then.ready >= promised
                        && (voted == 0 || then.fence == now.fence)
                }
                ReplicaState::Sealed => then.version > version,
                _ => false,
            };
            if survives && promised > 0 && !then.is_some_and(keeps) {
                let ready = then.map_or(0, |then| then.ready);
                return Some(format!(
                    "have {ready} bytes ({state:?}) of {chunk} {version}, but acknowledged {promised}"
                ));
            }
            (survives && state == Some(ReplicaState::Damaged))
                .then(|| format!("find {chunk} {version} corrupt, although no damage was injected"))
        }
        ReplicaState::Damaged | ReplicaState::Gone => None,
    }
}

/// Returns whether the recovered server has a sealed replica's bytes.
fn has(back: &RecoveryCheck<Chunkserver>, replica: &ReplicaView, path: &str) -> bool {
    back.file_checksum(replica.volume_index, path) == Some((replica.ready, replica.crc))
}
