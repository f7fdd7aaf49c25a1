//! Disks fail, fill up and crawl.

use cairn_core::chunkserver::Chunkserver;
use runtime_sim::DiskFaults;

use super::{Fault, Undo, at_the_end};
use crate::cluster::{self, Cluster};
use crate::masters::is_master;

pub(super) fn strike(fault: &Fault, cluster: &Cluster) -> Undo {
    let node = cluster.resolve(fault.target());
    let normal = normal(cluster, &node);
    let faults = match fault {
        Fault::DiskErrors { read_per_million, write_per_million, sync_per_million, chunks_only, .. } => {
            cluster.note_disk_errors(&node);
            DiskFaults {
                read_errors_per_million: *read_per_million,
                write_errors_per_million: *write_per_million,
                sync_errors_per_million: *sync_per_million,
                errors_below: chunks_only.then_some("chunks"),
                ..normal
            }
        }
        // It is no excuse for anything: what is there can be read, and nothing is lost.
        Fault::FullDisk { .. } => DiskFaults { capacity_bytes: 1, ..normal },
        Fault::StuckSync { names: true, .. } => DiskFaults { stuck_dir_syncs: true, ..normal },
        Fault::StuckSync { .. } => DiskFaults { stuck_syncs: true, ..normal },
        Fault::StuckCopy { .. } => DiskFaults { stuck_file: Some("checkpoint.copy"), ..normal },
        Fault::UnnamedCopy { .. } => DiskFaults { unsynced_suffix: Some(".taken"), ..normal },
        Fault::FailedVolumeSync { .. } => DiskFaults { failing_volume_syncs: true, ..normal },
        Fault::VolumeAway { .. } => return volume_away(cluster, node),
        Fault::StuckList { .. } => {
            hang_lists(cluster, &node, true);
            return at_the_end(move |cluster| hang_lists(cluster, &node, false));
        }
        Fault::SlowDisk { factor, .. } => {
            DiskFaults { slow_factor: factor.saturating_mul(normal.slow_factor).min(400), ..normal }
        }
        _ => return None,
    };
    set(cluster, &node, faults);
    let restarts = match fault {
        // What could not be read may be read again, by the same process too.
        Fault::DiskErrors { write_per_million: 0, sync_per_million: 0, .. } => {
            return at_the_end(move |cluster| set_normal(cluster, &node));
        }
        Fault::UnnamedCopy { .. } => true,
        // Of errors that spare journals nobody notices anything, unless a volume went out of use.
        Fault::DiskErrors { chunks_only: true, .. } => false,
        _ => had_errors(cluster, &node),
    };
    at_the_end(move |cluster| restore(cluster, &node, restarts))
}

fn volume_away(cluster: &Cluster, node: String) -> Undo {
    let files = cluster.chunk_files(&node);
    let (volume, ..) = files.iter().find(|(.., chunk)| Some(*chunk) == cluster.cued_chunk())?;
    hide_volume(cluster, &node, *volume);
    at_the_end(move |cluster| set_normal(cluster, &node))
}

/// Of a million reads: none succeeds.
const ALL: u32 = 1_000_000;

/// Starts a server again that can read nothing on one of its volumes any more.
pub(crate) fn hide_volume(cluster: &Cluster, node: &str, volume: u16) {
    cluster.note_disk_errors(node);
    let unreadable = DiskFaults { read_errors_per_million: ALL, ..normal(cluster, node) };
    cluster.world.set_disk_faults(node, volume, unreadable);
    start_again(cluster, node);
}

/// Whether a server can read nothing on a volume now.
pub(crate) fn is_hidden(cluster: &Cluster, node: &str, volume: u16) -> bool {
    cluster.world.disk_faults(node, volume).read_errors_per_million == ALL
}

/// Nothing else may have ended it.
pub(super) fn start_again(cluster: &Cluster, node: &str) {
    if cluster.world.is_up(node) {
        cluster.world.kill(node);
    }
    cluster.world.restart(node);
}

/// Lists hang beside any other trouble, and as long as that was drawn.
fn normal(cluster: &Cluster, node: &str) -> DiskFaults {
    let stuck_lists = cluster.world.disk_faults(node, 0).stuck_lists;
    DiskFaults { stuck_lists, ..cluster::disk(&cluster.shape) }
}

/// What every other list of a directory shows is told late, or not any more.
pub(crate) fn hang_lists(cluster: &Cluster, node: &str, stuck_lists: bool) {
    for volume in 0..cluster.volumes(node) {
        let faults = cluster.world.disk_faults(node, volume);
        cluster.world.set_disk_faults(node, volume, DiskFaults { stuck_lists, ..faults });
    }
}

fn set_normal(cluster: &Cluster, node: &str) {
    set(cluster, node, normal(cluster, node));
}

/// Ends what is wrong with a node's disks, and starts it again if it `restarts` or has a volume out of use.
pub(crate) fn restore(cluster: &Cluster, node: &str, restarts: bool) {
    set_normal(cluster, node);
    let out_of_use = |server: &Chunkserver| server.failed_volumes().next().is_some();
    if restarts || !is_master(node) && cluster.world.inspect(node, out_of_use).unwrap_or(false) {
        // An operator replaces the cable, or frees space for a volume that needs some to start, and starts the server
        // again.
        start_again(cluster, node);
    }
}

pub(super) fn had_errors(cluster: &Cluster, node: &str) -> bool {
    cluster.disk_errors().contains(node)
}

fn set(cluster: &Cluster, node: &str, faults: DiskFaults) {
    for volume in 0..cluster.volumes(node) {
        cluster.world.set_disk_faults(node, volume, faults);
    }
}
