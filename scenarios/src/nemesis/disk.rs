//! Injects disk faults: errors, full disks, hangs, missing keys and slowness.

use runtime_sim::DiskFaults;

use super::{Undo, on_end};
use crate::cluster::Cluster;
use crate::cluster::control::{
    force_restart, had_disk_errors, hang_lists, hide_volume, normal, restore_disks, set_all_volumes,
    set_normal, set_volume,
};
use crate::plan::Fault;

pub(super) fn inject(fault: &Fault, cluster: &Cluster) -> Undo {
    let node = cluster.resolve(fault.target());
    let normal = normal(cluster, &node);
    let faults = match fault {
        Fault::DiskErrors { read_per_million, write_per_million, sync_per_million, chunks_only, .. } => {
            cluster.record_disk_errors(&node);
            DiskFaults {
                read_errors_per_million: *read_per_million,
                write_errors_per_million: *write_per_million,
                sync_errors_per_million: *sync_per_million,
                errors_below: chunks_only.then_some("chunks"),
                ..normal
            }
        }
        // A full disk excuses no violation: existing data stays readable, and nothing is lost.
        Fault::FullDisk { .. } => DiskFaults { capacity_bytes: 1, ..normal },
        Fault::NearlyFull { free_chunks } => {
            limit_capacity(cluster, *free_chunks);
            return None;
        }
        Fault::StuckSync { names: true, .. } => DiskFaults { stuck_dir_syncs: true, ..normal },
        Fault::StuckSync { .. } => DiskFaults { stuck_syncs: true, ..normal },
        Fault::StuckCopy { .. } => DiskFaults { stuck_file: Some("checkpoint.copy"), ..normal },
        Fault::UnnamedCopy { .. } => DiskFaults { unsynced_suffix: Some(".taken"), ..normal },
        Fault::FailedVolumeSync { .. } => DiskFaults { failing_volume_syncs: true, ..normal },
        Fault::VolumeAway { .. } => return volume_away(cluster, node),
        Fault::HungDisk { .. } => return hang_volume(cluster, node),
        Fault::LockedDisk { volumes, restarts, .. } => {
            let undo = lock_volumes(cluster, node.clone(), *volumes)?;
            if *restarts {
                force_restart(cluster, &node);
            }
            return Some(undo);
        }
        Fault::StuckList { .. } => {
            hang_lists(cluster, &node, true);
            return on_end(move |cluster| hang_lists(cluster, &node, false));
        }
        Fault::SlowDisk { factor, .. } => {
            DiskFaults { slow_factor: factor.saturating_mul(normal.slow_factor).min(400), ..normal }
        }
        _ => return None,
    };
    set_all_volumes(cluster, &node, faults);
    let restarts = match fault {
        // Read errors are transient, so the same process can retry.
        Fault::DiskErrors { write_per_million: 0, sync_per_million: 0, .. } => {
            return on_end(move |cluster| set_normal(cluster, &node));
        }
        Fault::UnnamedCopy { .. } => true,
        // Errors that spare the journals need no restart, unless a volume went out of service.
        Fault::DiskErrors { chunks_only: true, .. } => false,
        _ => had_disk_errors(cluster, &node),
    };
    on_end(move |cluster| restore_disks(cluster, &node, restarts))
}

/// Shrinks each chunkserver volume to what it holds, the space that is kept free, and a few more chunks.
fn limit_capacity(cluster: &Cluster, free_chunks: u64) {
    let world = &cluster.world;
    let shape = &cluster.shape;
    let mut rng = world.rng("nearly full");
    for server in cluster.server_names() {
        for volume in 0..cluster.volumes(&server) {
            let used: u64 = world.files(&server, volume).into_iter().map(|(_, length)| length).sum();
            let free = shape.master.chunk_bytes * rng.between(free_chunks / 2, free_chunks);
            let reserved = shape.chunkserver.reserve_bytes + shape.master.min_free_bytes;
            cluster.record_capacity(&server, volume, used + reserved + free);
            set_volume(cluster, &server, volume, world.disk_faults(&server, volume));
        }
    }
}

fn volume_away(cluster: &Cluster, node: String) -> Undo {
    let files = cluster.chunk_files(&node);
    let (volume, ..) = files.iter().find(|(.., chunk)| Some(*chunk) == cluster.cued_chunk())?;
    hide_volume(cluster, &node, *volume);
    on_end(move |cluster| set_normal(cluster, &node))
}

fn hang_volume(cluster: &Cluster, node: String) -> Undo {
    let files = cluster.chunk_files(&node);
    let volume = files
        .iter()
        .find(|(.., chunk)| Some(*chunk) == cluster.cued_chunk())
        .map_or(0, |(volume, ..)| *volume);
    let set = move |cluster: &Cluster, hung| {
        let faults = cluster.world.disk_faults(&node, volume);
        cluster.world.set_disk_faults(&node, volume, DiskFaults { hung, ..faults });
    };
    set(cluster, true);
    on_end(move |cluster| set(cluster, false))
}

fn lock_volumes(cluster: &Cluster, node: String, mask: u8) -> Undo {
    if !cluster.shape.encrypted {
        return None;
    }
    let all = 0..cluster.volumes(&node);
    let is_chosen = move |volume: &u16| mask >> (volume % 8) & 1 != 0;
    let locks_all = !all.clone().any(|volume| is_chosen(&volume));
    let set = move |cluster: &Cluster, locked| {
        for volume in all.clone().filter(|volume| locks_all || is_chosen(volume)) {
            let faults = cluster.world.disk_faults(&node, volume);
            cluster.world.set_disk_faults(&node, volume, DiskFaults { locked, ..faults });
        }
    };
    set(cluster, true);
    on_end(move |cluster| set(cluster, false))
}
