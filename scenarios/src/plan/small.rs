//! Small plans: a minimal cluster with one or two features, whose users work only while a few faults last.
//! Thirty cost about as much as one full-size plan, and try far more orders of events.

use std::collections::BTreeSet;

use cairn_core::config::ChunkserverConfig;
use cairn_core::rng::Rng;

use super::incidents::{self, Incident};
use super::weights::Choices;
use super::{
    Feature, Injection, Phase, Plan, cold, file_system, idle_scrubber_sometimes, insert, keeps_trash, limits,
    sharing, volume,
};
use crate::plan::profile::{Profile, suit_old_disks};
use crate::plan::shape::{ServerShape, Shape};
use crate::plan::{Fault, Target};
use crate::workload::appending;
use crate::workload::file_system::Interface;
use crate::workload::generate::{Step, WorkloadParams, steps};
use crate::workload::mix::Mix;
use crate::workload::shared::{self, Sharing};

/// Relative frequencies. Cheap features and those with much code are frequent.
const FEATURES: [(Feature, u64); 21] = [
    (Feature::ThreeMasters, 26),
    (Feature::FiveMasters, 2),
    (Feature::Secure, 12),
    (Feature::OrdinaryUsers, 4),
    (Feature::ErasureCoding, 5),
    (Feature::DefaultMounts, 10),
    (Feature::WriteBackMounts, 11),
    (Feature::Snapshots, 7),
    (Feature::SnapshotSchedules, 1),
    (Feature::Compaction, 16),
    (Feature::NearlyFullDisks, 4),
    (Feature::StorageClasses, 4),
    (Feature::Locks, 3),
    (Feature::AppendLogs, 22),
    (Feature::PosixWorkload, 10),
    (Feature::Quotas, 4),
    (Feature::Acls, 9),
    (Feature::Upgrade, 3),
    (Feature::StaleReads, 3),
    (Feature::SharedFile, 6),
    (Feature::ShippedTimeouts, 5),
];

/// A plan has at most one incident and one phase. Some phases run only for some of these seeds.
const INCIDENTS: [(Option<Incident>, u64); 7] = [
    (None, 90),
    (Some(Incident::LeaderPause), 1),
    (Some(Incident::AllMastersPause), 1),
    (Some(Incident::ServerPause), 1),
    (Some(Incident::ClientPause), 1),
    (Some(Incident::ServerLoss), 3),
    (Some(Incident::RackChanges), 3),
];
const PHASES: [(Option<Phase>, u64); 16] = [
    (None, 52),
    (Some(Phase::Survivors), 6),
    (Some(Phase::ExcessDamage), 4),
    (Some(Phase::Forbidden), 8),
    (Some(Phase::Compaction), 3),
    (Some(Phase::EndMarker), 3),
    (Some(Phase::Held), 4),
    (Some(Phase::SlowWriter), 1),
    (Some(Phase::Full), 3),
    (Some(Phase::Trash), 3),
    (Some(Phase::Drain), 3),
    (Some(Phase::OlderLog), 3),
    (Some(Phase::SplitBrain), 2),
    (Some(Phase::StripeLosses), 2),
    (Some(Phase::Shrinking), 2),
    (Some(Phase::SlowServer), 1),
];

/// A mirror is drawn in addition to the other features, so that it meets each pair of them.
const MIRROR_PERCENT: u64 = 8;
/// Full targets and wrong wall clocks would otherwise be too rare beside it.
const MIRROR_MEETS: [(Option<Feature>, u64); 3] =
    [(None, 4), (Some(Feature::NearlyFullDisks), 1), (Some(Feature::SnapshotSchedules), 1)];
/// Versioning is drawn in the same way, and brings one of these.
const VERSIONING_PERCENT: u64 = 10;
const VERSIONING_MEETS: [(Option<Feature>, u64); 6] = [
    (None, 2),
    (Some(Feature::Mirror), 3),
    (Some(Feature::SnapshotSchedules), 2),
    (Some(Feature::NearlyFullDisks), 1),
    (Some(Feature::Compaction), 1),
    (Some(Feature::StorageClasses), 1),
];
const MAX_FILE_BYTES: u32 = 32 << 10;
/// The faults begin within this time.
const WINDOW_MS: u64 = 1_500;
/// Long enough for a delegation or a lock to expire.
const EXPIRY_WINDOW_MS: u64 = 16_000;
/// Faults last this many times longer in a cluster with the shipped timeouts.
const SHIPPED_TIME_FACTOR: u64 = 8;

fn weighted<T: Copy>(rng: &mut Rng, table: &[(T, u64)]) -> T {
    crate::workload::mix::weighted(rng, table.iter().copied())
}

fn draw_choices(rng: &mut Rng) -> Choices {
    use Feature::*;
    let features: BTreeSet<Feature> = (0..rng.between(1, 2)).map(|_| weighted(rng, &FEATURES)).collect();
    let has_any = |wanted: &[Feature]| wanted.iter().any(|feature| features.contains(feature));
    let masters = if has_any(&[FiveMasters]) {
        5
    } else if has_any(&[ThreeMasters, StaleReads]) {
        3
    } else {
        1
    };
    let phase = weighted(rng, &PHASES).filter(|phase| match phase {
        Phase::Survivors => true,
        // The deadlines of the other phases are multiples of the short timeouts.
        _ if has_any(&[ShippedTimeouts]) => false,
        Phase::StripeLosses | Phase::Shrinking => has_any(&[ErasureCoding]),
        Phase::SplitBrain => masters > 1,
        Phase::ExcessDamage => !has_any(&[SnapshotSchedules]),
        _ => true,
    });
    let incidents = weighted(rng, &INCIDENTS).into_iter().collect();
    Choices { masters, is_bulky: false, features, incidents, phases: phase.into_iter().collect() }
}

fn draw_shape(rng: &mut Rng, choices: &Choices, has_mounts: bool) -> Shape {
    let mut shape = Shape { masters: choices.masters, users: 2, ..Shape::draw(rng) };
    let servers = if choices.has(Feature::ErasureCoding) {
        rng.between(5, 7)
    } else {
        3 + u64::from(rng.chance(1, 3) || choices.phases.contains(&Phase::Drain))
    };
    let racks = rng.between(1, 3);
    shape.servers =
        (0..servers).map(|i| ServerShape::new(i % racks, 1 + u16::from(rng.chance(1, 4)))).collect();
    // Small files must still span chunks, and short logs must still need checkpoints.
    let master = &mut shape.master;
    master.chunk_bytes = master.chunk_bytes.min(8_192 << rng.below(4));
    master.log_segment_bytes = master.log_segment_bytes.min(2_048 << rng.below(2));
    master.checkpoint_bytes = master.log_segment_bytes;
    master.upload_expiry_ms = 4_000;
    master.remembered_clients *= if rng.chance(1, 2) || has_mounts { 4 } else { 1 };
    for storage in &mut shape.storages {
        (storage.replication, storage.quorum) = (storage.replication.min(3), storage.quorum.min(3));
        storage.chunk_bytes = master.chunk_bytes;
    }
    // The run cannot end before the uploads and packs of its dead clients have expired.
    if !has_mounts {
        shape.master.upload_expiry_ms = 2_000;
        shape.client.keep_upload_ms /= 2;
    }
    shape.chunkserver.quarantine_ms /= 2;
    if reclaims_at_once(choices) {
        shape.master.undelete_ms = 2_000;
    }
    if choices.has(Feature::ShippedTimeouts) {
        shape.use_shipped_timeouts();
    } else if choices.has(Feature::AppendLogs) && choices.phases.is_empty() && rng.chance(1, 3) {
        shape.chunkserver.tail_idle_ms = ChunkserverConfig::default().tail_idle_ms;
    }
    if choices.loses_two_servers() {
        cold::tolerate_two_losses(&mut shape);
    }
    if choices.incidents.contains(&Incident::ServerLoss) {
        incidents::add_spare_server(&mut shape);
    }
    shape
}

/// Returns the interfaces of the file system's model.
fn interfaces(seed: u64, choices: &Choices) -> &'static [Interface] {
    let allows_mounts = file_system::is_wanted(choices) && !reclaims_at_once(choices);
    if allows_mounts { file_system::draw_interfaces(seed) } else { &[Interface::Library] }
}

fn has_hosts(choices: &Choices) -> bool {
    use Feature::*;
    [DefaultMounts, WriteBackMounts, Locks, SharedFile, StaleReads]
        .into_iter()
        .any(|feature| choices.has(feature))
}

/// The packs of mounts must not end under them, and nothing may depend on the trash.
fn reclaims_at_once(choices: &Choices) -> bool {
    choices.has(Feature::Compaction) && !has_hosts(choices)
}

/// Returns the faults, and the time at which the last one ends unless it waits for its cue.
fn draw_faults(rng: &mut Rng, choices: &Choices, shape: &Shape) -> (Vec<Injection>, u64) {
    let may_replace_master = choices.phases.is_empty() && !choices.has(Feature::StaleReads);
    let is_plain = may_replace_master && choices.features.len() == 1;
    let window_ms = match choices {
        _ if choices.has(Feature::ShippedTimeouts) => WINDOW_MS,
        _ if choices.has(Feature::StaleReads) => 4 * WINDOW_MS,
        _ if has_hosts(choices) && rng.chance(1, 2) => EXPIRY_WINDOW_MS,
        _ if has_hosts(choices) || choices.has(Feature::ErasureCoding) => 2 * WINDOW_MS,
        _ if choices.has(Feature::Mirror) || choices.has(Feature::Versioning) => 2 * WINDOW_MS,
        _ => WINDOW_MS,
    };
    let mut injections;
    let mut grace_ms = 200;
    if shape.masters > 1 && is_plain && rng.chance(1, 2) {
        injections = Profile::OldDisks.injections(rng, shape, window_ms);
        grace_ms = super::AFTER_OLD_DISKS_MS;
    } else {
        injections = Profile::Small.injections(rng, shape, window_ms);
        incidents::draw(rng, &choices.incidents, shape, &mut injections, window_ms);
        if shape.masters > 1 && may_replace_master && rng.chance(1, 4) {
            remove_master(rng, shape, &mut injections, window_ms);
        }
    }
    let factor = if choices.has(Feature::ShippedTimeouts) { SHIPPED_TIME_FACTOR } else { 1 };
    for injection in &mut injections {
        injection.at_ms *= factor;
        injection.for_ms *= factor;
    }
    let ends = injections.iter().map(|injection| injection.at_ms + injection.for_ms + grace_ms);
    let chaos_ms = ends.fold(window_ms, u64::max).min(super::CHAOS_MS);
    (injections, chaos_ms)
}

/// Half of the time the leader cannot commit the change of membership, and restarts with it in its log.
fn remove_master(rng: &mut Rng, shape: &Shape, injections: &mut Vec<Injection>, window_ms: u64) {
    let at_ms = rng.below(window_ms);
    let mut add = |after_ms, for_ms, fault| {
        insert(injections, Injection { at_ms: at_ms + after_ms, cue: None, for_ms, fault })
    };
    if rng.chance(1, 2) {
        for other in (0..shape.masters).map(Target::MasterAt) {
            add(0, rng.between(500, 3_000), Fault::Cut { target: Target::Master, other, one_way: false });
        }
        add(rng.between(20, 200), rng.between(10, 2_000), Fault::Kill { target: Target::Master });
    }
    add(1, 1, Fault::RemoveMaster);
}

fn draw_users(seed: u64, choices: &Choices, shape: &Shape, chaos_ms: u64) -> Vec<Vec<Step>> {
    use Feature::*;
    let rng = &mut Rng::stream(seed, "users");
    let workload_params = |operations: u64| WorkloadParams {
        operations: operations as u32,
        pause_ms: chaos_ms * 3 / 2 / operations.max(4),
        file_bytes: MAX_FILE_BYTES,
        storages: shape.storages.clone(),
        piece: shape.client.frame_bytes * 2,
        restores: keeps_trash(shape),
        mix: shape.mix,
    };
    let shares_names = choices.has(Snapshots) || choices.has(Quotas) || rng.chance(1, 6);
    let has_other_work =
        shares_names || has_hosts(choices) || choices.has(AppendLogs) || file_system::is_wanted(choices);
    let operations = match (choices.has(ErasureCoding), has_other_work) {
        (true, _) => 16,
        (false, true) => 2,
        (false, false) => rng.between(6, 14),
    };
    let mut users = vec![steps(rng, &workload_params(operations), 0, 1)];
    if shares_names {
        let sharing =
            Sharing { pairs: 1, operations: 6, pause_ms: chaos_ms / 2, file_bytes: MAX_FILE_BYTES / 2 };
        users.extend([1, 2].map(|user| shared::steps(rng, &sharing, &workload_params(6), user)));
    }
    if choices.has(AppendLogs) || choices.has(Quotas) && !choices.has(PosixWorkload) {
        users.extend(
            (0..rng.between(1, 2) as usize).map(|writer| appending::steps(rng, &workload_params(3), writer)),
        );
        volume::shorten_records(rng, &mut users);
    }
    if file_system::is_wanted(choices) {
        let attempts = rng.between(70, 170);
        file_system::draw(
            seed,
            choices,
            interfaces(seed, choices),
            (attempts, chaos_ms.min(2 * WINDOW_MS)),
            &mut users,
        );
    }
    if choices.has(Quotas) {
        sharing::draw_quotas(rng, &mut users, chaos_ms);
    }
    users
}

pub(super) fn draw(seed: u64) -> Plan {
    let stream = |name| Rng::stream(seed, name);
    let mut choices = draw_choices(&mut stream("choices"));
    if stream("has mirror").chance(MIRROR_PERCENT, 100) {
        choices.features.insert(Feature::Mirror);
        choices.features.extend(weighted(&mut stream("mirror meets"), &MIRROR_MEETS));
    }
    if stream("has versioning").chance(VERSIONING_PERCENT, 100) {
        choices.features.insert(Feature::Versioning);
        choices.features.extend(weighted(&mut stream("versioning meets"), &VERSIONING_MEETS));
    }
    // The operator of that phase deletes only files and trash, and a stripe would rebuild a lost chunk.
    if file_system::is_wanted(&choices)
        && choices.phases.remove(&Phase::ExcessDamage)
        && !choices.has(Feature::ErasureCoding)
        && !choices.has(Feature::StorageClasses)
    {
        choices.phases.insert(Phase::LostStandby);
    }
    let has_mounts = has_hosts(&choices) || interfaces(seed, &choices).len() > 1;
    let mut shape = draw_shape(&mut stream("shape"), &choices, has_mounts);
    shape.limits = limits::draw(seed);
    shape.mix = Mix::draw(seed);
    shape.client_hosts = super::shape::ClientHost::draw(seed, shape.servers.len());
    let (mut injections, chaos_ms) = draw_faults(&mut stream("faults"), &choices, &shape);
    let mut users = draw_users(seed, &choices, &shape, chaos_ms);
    suit_old_disks(&injections, &mut shape, &mut users);
    if choices.phases.is_empty() {
        idle_scrubber_sometimes(seed, &mut shape, &injections);
    }
    let tasks = [
        (choices.has(Feature::StaleReads), Fault::StaleReads),
        (choices.has(Feature::SharedFile), Fault::SharedFile),
        (reclaims_at_once(&choices), Fault::Reclaim),
    ];
    for (is_wanted, fault) in tasks {
        if is_wanted {
            let for_ms = if fault == Fault::Reclaim { chaos_ms.min(3 * WINDOW_MS) } else { chaos_ms } - 1;
            insert(&mut injections, Injection { at_ms: 0, cue: None, for_ms, fault });
        }
    }
    let ordinary_users = choices.has(Feature::OrdinaryUsers);
    let phases = Some(choices.phases.clone());
    let profile = Profile::Small;
    let mut plan = Plan {
        seed,
        profile,
        shape,
        users,
        injections,
        chaos_ms,
        ordinary_users,
        phases,
        upgrade_ms: None,
        small: true,
    };
    plan.add_features(&choices, false);
    plan
}
