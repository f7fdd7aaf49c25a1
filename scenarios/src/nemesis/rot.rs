//! Injects damage to data at rest: bit flips, bad sectors, removed files and erased volumes.

use std::ops::Range;

use cairn_core::master::checkpoint;
use cairn_core::rng::Rng;

use super::{Undo, on_end, restart_on_end};
use crate::cluster::control::bring_down;
use crate::cluster::reread::{declared_durable_end, ending, records};
use crate::cluster::{
    Cluster, Exemption, MASTER, chunk_of_data_or_sidecar, is_journal, is_log_segment, log_segments, sidecar,
};
use crate::plan::Fault;

/// The number of bytes that count as the end of a journal: roughly the last few batches.
const JOURNAL_TAIL_BYTES: u64 = 300;

/// The bits of a record's op and length. A flip there makes the reader look for the next record in the wrong
/// place.
const HEADER_BITS: u64 = 40;

/// Matches chunk files, sidecars, and the journals that hold the acknowledged lengths of open chunks.
fn may_rot(path: &str) -> bool {
    path.starts_with("chunks/") || is_journal(path)
}

pub(super) fn inject(fault: &Fault, cluster: &Cluster) -> Undo {
    let world = &cluster.world;
    let node = cluster.resolve(fault.target());
    let mut rng = world.rng(&format!("rot at {}", world.now().0));
    match fault {
        Fault::Flip { bits, youngest, journals: true, .. } => {
            for _ in 0..*bits {
                rot_journal(cluster, &node, &mut rng, if *youngest { JOURNAL_TAIL_BYTES } else { u64::MAX });
            }
        }
        Fault::Flip { bits, youngest, .. } => {
            let last = cluster.chunk_files(&node).into_iter().max_by_key(|(.., chunk)| *chunk);
            let youngest_path = last.filter(|_| *youngest).map(|(_, path, ..)| path);
            for _ in 0..*bits {
                // If the server has no such file, nothing is corrupted.
                let flipped = world.flip_random_bit(&node, &mut rng, |path| match &youngest_path {
                    Some(youngest_path) => path.starts_with(youngest_path.as_str()),
                    None => may_rot(path),
                });
                if let Some(damage) = flipped.filter(|damage| is_journal(&damage.path)) {
                    record_if_torn(cluster, &node, damage.volume, &damage.path);
                }
            }
        }
        Fault::Remove { directory, .. } => {
            let is_sealed =
                |volume: u16, path: &str| world.with_file(&node, volume, &sidecar(path), |_| ()).is_some();
            let files = cluster.chunk_files(&node).into_iter();
            let (sealed, open): (Vec<_>, Vec<_>) =
                files.partition(|(volume, path, ..)| is_sealed(*volume, path));
            // Block reports are compared range by range, and the last chunk is at the end of a range.
            let last = sealed.iter().max_by_key(|(.., chunk)| *chunk).filter(|_| rng.chance(1, 2));
            let youngest = open.iter().max_by_key(|(.., chunk)| *chunk).filter(|_| rng.chance(1, 2));
            if let Some((volume, path, ..)) = youngest {
                world.remove_file(&node, *volume, path);
            } else if let Some((volume, path, ..)) = last.or_else(|| rng.pick(&sealed)) {
                let path = if rng.chance(1, 3) { sidecar(path) } else { path.clone() };
                world.remove_file(&node, *volume, &path);
            }
            if *directory {
                let volume = rng.below(cluster.volumes(&node).max(1).into()) as u16;
                world.remove_directory(
                    &node,
                    volume,
                    if rng.chance(1, 2) { "quarantine" } else { "staging" },
                );
            }
        }
        Fault::Misdirect { .. } => {
            let _ = world.misdirect_write(&node, &mut rng, may_rot);
        }
        Fault::LogRot => {
            world.kill(MASTER);
            rot_log(cluster, MASTER, &mut rng);
            world.restart(MASTER);
            return on_end(restore_log);
        }
        Fault::MasterRot { .. } => {
            world.kill(&node);
            let mut other_files = world.files(&node, 0);
            other_files.retain(|(path, length)| !is_log_segment(path) && *length > 0);
            match rng.pick(&other_files) {
                Some((path, length)) if rng.chance(1, 2) => {
                    world.flip_bit(&node, 0, path, rng.below(length * 8));
                }
                _ => rot_log(cluster, &node, &mut rng),
            }
            return restart_on_end(vec![node]);
        }
        Fault::CheckpointRot => {
            world.kill(MASTER);
            let mut checkpoints = world.files(MASTER, 0);
            checkpoints.retain(|(path, length)| checkpoint::index(path).is_some() && *length > 0);
            if let Some((path, length)) = checkpoints.into_iter().max() {
                world.flip_bit(MASTER, 0, &path, rng.below(length * 8));
            }
            world.restart(MASTER);
        }
        Fault::BadSector { .. } => {
            let files = files_of(cluster, &node, |path, length| {
                chunk_of_data_or_sidecar(path).is_some() && length > 0
            });
            if let Some((volume, path, length)) = rng.pick(&files) {
                world.bad_sector(&node, *volume, path, rng.below(*length));
            }
        }
        Fault::Wipe { volume, power, .. } => {
            bring_down(cluster, &node, *power);
            world.wipe_volume(&node, volume % cluster.volumes(&node).max(1));
            return restart_on_end(vec![node]);
        }
        _ => {}
    }
    None
}

/// Returns the volume, path and length of each of a node's files that `choose` accepts.
fn files_of(cluster: &Cluster, node: &str, choose: fn(&str, u64) -> bool) -> Vec<(u16, String, u64)> {
    let files_on = |volume| {
        cluster.world.files(node, volume).into_iter().map(move |(path, length)| (volume, path, length))
    };
    (0..cluster.volumes(node)).flat_map(files_on).filter(|(_, path, length)| choose(path, *length)).collect()
}

/// Flips a bit of a master's log. A single master keeps the end of its last segment, because a flip there is
/// indistinguishable from a torn write. Everything before it is eligible, including the segment's header if
/// anything follows it.
fn rot_log(cluster: &Cluster, master: &str, rng: &mut Rng) {
    let world = &cluster.world;
    let mut logs = log_segments(world, master);
    if let Some((path, length)) = logs.last_mut()
        && cluster.exempts(Exemption::TornLog, cluster.shape.masters == 1)
    {
        *length = world.with_file(master, 0, path, declared_durable_end).unwrap_or(0);
    }
    logs.retain(|(_, length)| *length > 0);
    if let Some((path, length)) = rng.pick(&logs)
        && let Some(bit) = world.with_file(master, 0, path, |log| random_bit(log, 0..*length, rng))
    {
        world.flip_bit(master, 0, path, bit);
    }
}

/// A bit of a random journal flips, among its last `tail_bytes` bytes.
fn rot_journal(cluster: &Cluster, node: &str, rng: &mut Rng, tail_bytes: u64) {
    let world = &cluster.world;
    let journals = files_of(cluster, node, |path, _| is_journal(path));
    // Bytes that are not durable yet cannot be corrupted, so try several times.
    for _ in 0..8 {
        let Some((volume, path, length)) = rng.pick(&journals) else { return };
        let range = length.saturating_sub(tail_bytes)..*length;
        let bit = world.with_file(node, *volume, path, |journal| random_bit(journal, range, rng));
        if bit.is_some_and(|bit| world.flip_bit(node, *volume, path, bit)) {
            return record_if_torn(cluster, node, *volume, path);
        }
    }
}

/// Picks a bit in a range of a log; half of the time, one in a record header.
fn random_bit(log: &[u8], range: Range<u64>, rng: &mut Rng) -> u64 {
    let headers: Vec<u64> =
        records(log).into_iter().map(|(at, _)| at as u64).filter(|at| range.contains(at)).collect();
    match rng.pick(&headers).copied() {
        Some(header) if rng.chance(1, 2) => header * 8 + rng.below(HEADER_BITS),
        _ => range.start * 8 + rng.below((range.end - range.start) * 8),
    }
}

/// Records corruption that is indistinguishable from a torn write, so that checkers excuse how the next
/// process handles it.
fn record_if_torn(cluster: &Cluster, node: &str, volume: u16, path: &str) {
    if let Some(Some(end)) = cluster.world.with_file(node, volume, path, ending) {
        cluster.record_torn_journal(node, volume, path, end.is_holed);
    } else if let Some(Some(_)) = cluster.world.with_durable(node, volume, path, ending) {
        // Only an end marker that is not synced reveals the corruption, so a power cut can hide it.
        cluster.record_journal_torn_after_reboot(node);
    }
}

/// Restores a single master's log from a backup if it is corrupt, as an operator would.
pub(super) fn restore_log(cluster: &Cluster) {
    let world = &cluster.world;
    let is_only_copy = cluster.shape.masters == 1;
    if cluster
        .exempts(Exemption::LastIntactLog, is_only_copy && !world.remaining_damage_at(MASTER).is_empty())
    {
        world.kill(MASTER);
        world.repair_files(MASTER);
        world.restart(MASTER);
    }
}
