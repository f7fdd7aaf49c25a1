//! Tracks faults that outlast others: the end of a short fault must not restart a lost server, resume a
//! process in a long pause, or enlarge a nearly full disk.

use std::collections::{BTreeMap, BTreeSet};

use super::{Cluster, lock};
use crate::cluster::masters::is_master;

#[derive(Default)]
pub(super) struct Lasting {
    lost: BTreeSet<String>,
    /// The number of long pauses that each node is in.
    long_pauses: BTreeMap<String, u32>,
    /// The racks that operators have moved servers to.
    racks: BTreeMap<String, String>,
    /// The sizes of nearly full volumes, in bytes.
    capacities: BTreeMap<(String, u16), u64>,
}

impl Cluster {
    pub(crate) fn record_lost_server(&self, server: &str) {
        lock(&self.shared).lasting.lost.insert(server.to_owned());
    }

    /// Allows a node to start again.
    pub(crate) fn forget_loss(&self, node: &str) {
        lock(&self.shared).lasting.lost.remove(node);
    }

    pub(crate) fn is_lost(&self, node: &str) -> bool {
        lock(&self.shared).lasting.lost.contains(node)
    }

    pub(super) fn lost_servers(&self) -> usize {
        lock(&self.shared).lasting.lost.iter().filter(|node| !is_master(node)).count()
    }

    /// Starts a node that is down, unless it is lost.
    pub(crate) fn restart(&self, node: &str) {
        if !self.is_lost(node) {
            self.world.restart(node);
        }
    }

    pub(crate) fn begin_long_pause(&self, node: &str) {
        *lock(&self.shared).lasting.long_pauses.entry(node.to_owned()).or_default() += 1;
        self.world.pause(node);
    }

    pub(crate) fn end_long_pause(&self, node: &str) {
        lock(&self.shared).lasting.long_pauses.entry(node.to_owned()).and_modify(|count| *count -= 1);
        self.end_short_pause(node);
    }

    /// Resumes a node, unless it is in a long pause.
    pub(crate) fn end_short_pause(&self, node: &str) {
        let may_resume = lock(&self.shared).lasting.long_pauses.get(node).is_none_or(|count| *count == 0);
        if may_resume {
            self.world.resume(node);
        }
    }

    /// Changes the rack in a server's settings. It takes effect at the next start.
    pub(crate) fn set_rack(&self, server: &str, rack: &str) {
        lock(&self.shared).lasting.racks.insert(server.to_owned(), rack.to_owned());
        self.world.set_rack(server, rack);
    }

    pub(super) fn changed_rack(&self, server: &str) -> Option<String> {
        lock(&self.shared).lasting.racks.get(server).cloned()
    }

    pub(crate) fn record_capacity(&self, server: &str, volume: u16, bytes: u64) {
        lock(&self.shared).lasting.capacities.insert((server.to_owned(), volume), bytes);
    }

    /// Returns the size of a volume that is nearly full.
    pub(crate) fn capacity(&self, server: &str, volume: u16) -> Option<u64> {
        lock(&self.shared).lasting.capacities.get(&(server.to_owned(), volume)).copied()
    }

    /// Forgets long pauses and nearly full disks. Lost servers and changed racks are permanent.
    pub(crate) fn clear_lasting_faults(&self) {
        let lasting = &mut lock(&self.shared).lasting;
        lasting.long_pauses.clear();
        lasting.capacities.clear();
    }
}
