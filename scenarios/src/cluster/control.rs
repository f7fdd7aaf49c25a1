//! Stops nodes and changes how their disks behave, for the nemesis and for the checkers that inject a fault
//! themselves.

use cairn_core::chunkserver::Chunkserver;
use runtime_sim::DiskFaults;

use super::masters::is_master;
use super::{Cluster, disk};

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
pub(crate) fn force_restart(cluster: &Cluster, node: &str) {
    if cluster.world.is_up(node) {
        cluster.world.kill(node);
    }
    cluster.restart(node);
}

/// Returns a node's normal disk behavior. Stuck listings are preserved, because they are independent of other
/// faults and have their own duration.
pub(crate) fn normal(cluster: &Cluster, node: &str) -> DiskFaults {
    let stuck_lists = cluster.world.disk_faults(node, 0).stuck_lists;
    DiskFaults { stuck_lists, ..disk(&cluster.shape) }
}

/// Starts or stops delaying the result of every second directory listing.
pub(crate) fn hang_lists(cluster: &Cluster, node: &str, stuck_lists: bool) {
    for volume in 0..cluster.volumes(node) {
        let faults = cluster.world.disk_faults(node, volume);
        cluster.world.set_disk_faults(node, volume, DiskFaults { stuck_lists, ..faults });
    }
}

pub(crate) fn set_normal(cluster: &Cluster, node: &str) {
    set_all_volumes(cluster, node, normal(cluster, node));
}

/// Ends a node's disk faults, and restarts it if `restarts` is set or one of its volumes is out of service.
pub(crate) fn restore_disks(cluster: &Cluster, node: &str, restarts: bool) {
    set_normal(cluster, node);
    let out_of_use = |server: &Chunkserver| server.failed_volumes().next().is_some();
    if restarts || !is_master(node) && cluster.world.inspect(node, out_of_use).unwrap_or(false) {
        // Models an operator replacing the cable, or freeing the space that a volume needs to start, and
        // restarting the server.
        force_restart(cluster, node);
    }
}

pub(crate) fn had_disk_errors(cluster: &Cluster, node: &str) -> bool {
    cluster.disk_errors().contains(node)
}

pub(crate) fn set_all_volumes(cluster: &Cluster, node: &str, faults: DiskFaults) {
    for volume in 0..cluster.volumes(node) {
        set_volume(cluster, node, volume, faults);
    }
}

/// Sets a volume's faults. A nearly full volume stays so.
pub(crate) fn set_volume(cluster: &Cluster, node: &str, volume: u16, faults: DiskFaults) {
    let capacity_bytes = faults.capacity_bytes.min(cluster.capacity(node, volume).unwrap_or(u64::MAX));
    cluster.world.set_disk_faults(node, volume, DiskFaults { capacity_bytes, ..faults });
}

/// Kills the process or, with `power`, cuts the machine's power.
pub(crate) fn bring_down(cluster: &Cluster, node: &str, power: bool) {
    if power {
        cluster.record_power_cut(node);
        cluster.world.power_cut(node);
    } else {
        cluster.world.kill(node);
    }
}
