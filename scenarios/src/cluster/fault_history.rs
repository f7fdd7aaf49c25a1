//! Remembers the faults that were injected into each node, so that checkers can tell their effects from bugs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cairn_core::disk::DiskPath;
use cairn_core::id::BootId;
use cairn_core::time::Time;

use super::{Cluster, lock};
use crate::cluster::masters::is_master;

#[derive(Default)]
pub(super) struct FaultHistory {
    power_cuts: BTreeMap<String, Time>,
    disk_errors: BTreeSet<String>,
    /// When each node's clock last jumped ahead.
    pub(super) jumps: BTreeMap<String, Time>,
    /// Each volume's latest journal and the boot in which it was created. The journal has no holes as long as
    /// that boot lasts.
    journal_boots: BTreeMap<(String, u16), (Arc<str>, BootId)>,
    /// When a bit near the end of a node's journal was flipped, and the boot during which that can be
    /// distinguished from a torn write.
    pub(super) torn_journals: BTreeMap<String, (Time, Option<BootId>)>,
    has_stepped_wall_clocks: bool,
    is_any_injected: bool,
}

impl Cluster {
    pub(crate) fn record_power_cut(&self, node: &str) {
        lock(&self.shared).faults.power_cuts.insert(node.to_owned(), self.world.now());
    }

    /// Returns the time of a node's last injected power loss.
    pub(crate) fn power_cut_at(&self, node: &str) -> Option<Time> {
        lock(&self.shared).faults.power_cuts.get(node).copied()
    }

    pub(crate) fn record_disk_errors(&self, node: &str) {
        lock(&self.shared).faults.disk_errors.insert(node.to_owned());
    }

    pub(crate) fn record_clock_jump(&self, node: &str) {
        lock(&self.shared).faults.jumps.insert(node.to_owned(), self.world.now());
    }

    pub(crate) fn record_wall_clock_step(&self) {
        lock(&self.shared).faults.has_stepped_wall_clocks = true;
    }

    pub(crate) fn has_stepped_wall_clocks(&self) -> bool {
        lock(&self.shared).faults.has_stepped_wall_clocks
    }

    /// Returns when a fault last set any master's clock ahead.
    pub(crate) fn masters_jumped_at(&self) -> Option<Time> {
        lock(&self.shared).faults.jumps.iter().filter(|(node, _)| is_master(node)).map(|(_, at)| *at).max()
    }

    /// Records that a node has given a new journal its final name.
    pub(crate) fn record_new_journal(&self, node: &str, path: &DiskPath) {
        let boot = self.world.boot(node);
        let journal_boot = (path.name.clone(), boot);
        lock(&self.shared).faults.journal_boots.insert((node.to_owned(), path.volume), journal_boot);
    }

    /// Returns the boot in which a journal was created, if it is its volume's latest.
    pub(crate) fn journal_boot(&self, node: &str, volume: u16, path: &str) -> Option<BootId> {
        let shared = lock(&self.shared);
        let (latest, boot) = shared.faults.journal_boots.get(&(node.to_owned(), volume))?;
        (**latest == *path).then_some(*boot)
    }

    /// Records a bit flip near the end of a node's journal. `holed` means that the result differs from
    /// anything that a process crash can leave.
    pub(crate) fn record_torn_journal(&self, node: &str, volume: u16, path: &str, holed: bool) {
        self.record_torn(node, if holed { self.journal_boot(node, volume, path) } else { None });
    }

    /// Records a bit flip in a node's journal that is detectable until the machine loses power.
    pub(crate) fn record_journal_torn_after_reboot(&self, node: &str) {
        self.record_torn(node, Some(self.world.boot(node)));
    }

    fn record_torn(&self, node: &str, boot: Option<BootId>) {
        let now = self.world.now();
        let torn = &mut lock(&self.shared).faults.torn_journals;
        let boot = if torn.get(node).is_some_and(|(_, boot)| boot.is_none()) { None } else { boot };
        torn.insert(node.to_owned(), (now, boot));
    }

    pub(crate) fn record_injection(&self) {
        lock(&self.shared).faults.is_any_injected = true;
    }

    /// Returns whether any fault has been injected yet.
    pub(crate) fn any_fault_injected(&self) -> bool {
        lock(&self.shared).faults.is_any_injected
    }

    pub(crate) fn disk_errors(&self) -> BTreeSet<String> {
        lock(&self.shared).faults.disk_errors.clone()
    }
}
