//! Injects disk faults: errors, full disks, hangs and slowness.

use cairn_core::chunkserver::Chunkserver;
use runtime_sim::DiskFaults;

use super::{Fault, Undo, on_end};
use crate::cluster::{self, Cluster};
use crate::masters::is_master;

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
        _ => had_errors(cluster, &node),
    };
    on_end(move |cluster| restore(cluster, &node, restarts))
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

/// An error rate, per million, at which every read fails.
const ALL_PER_MILLION: u32 = 1_000_000;

/// Makes every read on one of a server's volumes fail, and restarts the server.
pub(crate) fn hide_volume(cluster: &Cluster, node: &str, volume: u16) {
    cluster.record_disk_errors(node);
    let unreadable = DiskFaults { read_errors_per_million: ALL_PER_MILLION, ..normal(cluster, node) };
    set_volume(cluster, node, volume, unreadable);
    force_restart(cluster, node);
}

/// Returns whether every read on a volume currently fails.
pub(crate) fn is_hidden(cluster: &Cluster, node: &str, volume: u16) -> bool {
    cluster.world.disk_faults(node, volume).read_errors_per_million == ALL_PER_MILLION
}

/// Restarts a node, killing it first if it is still up.
pub(super) fn force_restart(cluster: &Cluster, node: &str) {
    if cluster.world.is_up(node) {
        cluster.world.kill(node);
    }
    cluster.restart(node);
}

/// Returns a node's normal disk behavior. Stuck listings are preserved, because they are independent of other
/// faults and have their own duration.
fn normal(cluster: &Cluster, node: &str) -> DiskFaults {
    let stuck_lists = cluster.world.disk_faults(node, 0).stuck_lists;
    DiskFaults { stuck_lists, ..cluster::disk(&cluster.shape) }
}

/// Starts or stops delaying the result of every second directory listing.
pub(crate) fn hang_lists(cluster: &Cluster, node: &str, stuck_lists: bool) {
    for volume in 0..cluster.volumes(node) {
        let faults = cluster.world.disk_faults(node, volume);
        cluster.world.set_disk_faults(node, volume, DiskFaults { stuck_lists, ..faults });
    }
}

fn set_normal(cluster: &Cluster, node: &str) {
    set_all_volumes(cluster, node, normal(cluster, node));
}

/// Ends a node's disk faults, and restarts it if `restarts` is set or one of its volumes is out of service.
pub(crate) fn restore(cluster: &Cluster, node: &str, restarts: bool) {
    set_normal(cluster, node);
    let out_of_use = |server: &Chunkserver| server.failed_volumes().next().is_some();
    if restarts || !is_master(node) && cluster.world.inspect(node, out_of_use).unwrap_or(false) {
        // Models an operator replacing the cable, or freeing the space that a volume needs to start, and
        // restarting the server.
        force_restart(cluster, node);
    }
}

pub(super) fn had_errors(cluster: &Cluster, node: &str) -> bool {
    cluster.disk_errors().contains(node)
}

fn set_all_volumes(cluster: &Cluster, node: &str, faults: DiskFaults) {
    for volume in 0..cluster.volumes(node) {
        set_volume(cluster, node, volume, faults);
    }
}

/// Sets a volume's faults. A nearly full volume stays so.
fn set_volume(cluster: &Cluster, node: &str, volume: u16, faults: DiskFaults) {
    let capacity_bytes = faults.capacity_bytes.min(cluster.capacity(node, volume).unwrap_or(u64::MAX));
    cluster.world.set_disk_faults(node, volume, DiskFaults { capacity_bytes, ..faults });
}
