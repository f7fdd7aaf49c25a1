//! Checks that the next process to read a corrupt journal detects the corruption, even at its very end unless
//! the power failed, and that the volume then gets a new identity (invariant 31).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use cairn_core::chunkserver::Chunkserver;
use cairn_core::disk::{DiskPath, DiskRequest};
use cairn_core::id::VolumeId;
use cairn_core::message::{FromServer, Message};
use runtime_sim::DamageKind;

use crate::cluster::reread::ending;
use crate::cluster::{Cluster, is_journal, is_new, lock};
use crate::violation::Violations;

pub(crate) const NAME: &str = "journals";

/// Compares what a starting chunkserver reads with what it concludes.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    let world = &cluster.world;
    let unnoticed: Arc<Mutex<BTreeSet<String>>> = Arc::default();
    // The journals that each process has read. Later corruption is for the next process to find.
    let read_journals: Arc<Mutex<BTreeSet<(String, DiskPath)>>> = Arc::default();
    let unnoticed_handle = unnoticed.clone();
    let cluster_handle = cluster.clone();
    let read_journals_handle = read_journals.clone();
    world.observe_disks(move |_, node, request| match request {
        DiskRequest::Rename { to, .. } if is_journal(&to.name) => {
            cluster_handle.record_new_journal(node, to);
        }
        DiskRequest::Read { path, offset: 0, .. } if is_journal(&path.name) => {
            let is_same_boot = cluster_handle.journal_boot(node, path.volume, &path.name)
                == Some(cluster_handle.world.boot(node));
            if lock(&read_journals_handle).insert((node.to_owned(), path.clone()))
                && has_bit_rot(&cluster_handle, node, path, is_same_boot)
            {
                lock(&unnoticed_handle).insert(node.to_owned());
            }
        }
        _ => {}
    });
    let unnoticed_handle = unnoticed.clone();
    let cluster_handle = cluster.clone();
    let violations_handle = violations.clone();
    let mut startups: BTreeMap<String, Startup> = BTreeMap::new();
    cluster.changes.observe(move |_, node, machine: &Chunkserver| {
        if is_new(machine) {
            lock(&read_journals).retain(|(reader, _)| reader != node);
            // The journal that the previous process had started to read may be gone.
            lock(&unnoticed_handle).remove(node);
        }
        if !machine.has_recovered() {
            let startup = startups.entry(node.to_owned()).or_default();
            violations_handle
                .add_err(NAME, startup.check_identity(node, cluster_handle.volumes(node), machine));
        }
        let mut unnoticed = lock(&unnoticed_handle);
        if !unnoticed.is_empty() && machine.damaged_journals() > 0 {
            unnoticed.remove(node);
        }
    });
    let violations = violations.clone();
    world.observe_sends(move |_, node, _, _, message| {
        let registers = matches!(message, Message::FromServer(FromServer::Register { .. }));
        if registers && lock(&unnoticed).remove(node) {
            violations.add(NAME, format!("{node} has read a corrupt journal without detecting it"));
        }
    });
}

/// The state tracked for a starting server.
#[derive(Default)]
struct Startup {
    /// All volumes that it ever had.
    volumes: BTreeSet<VolumeId>,
    damaged: u64,
}

impl Startup {
    /// Checks that a volume that lost its journal gets a new identity, so that its earlier acknowledgements
    /// are no longer relied on.
    fn check_identity(&mut self, node: &str, count: u16, machine: &Chunkserver) -> Result<(), String> {
        let damaged = machine.damaged_journals();
        let newly_damaged = damaged.saturating_sub(self.damaged);
        self.damaged = damaged;
        let before = self.volumes.len();
        self.volumes
            .extend((0..count).map(|volume| machine.incarnation(volume).volume).filter(|id| id.0 != 0));
        if (self.volumes.len() - before) as u64 >= newly_damaged {
            return Ok(());
        }
        Err(format!("{node} found a corrupt journal, but its volume keeps the same identity"))
    }
}

/// Returns whether a file has bit flips that cannot be mistaken for a torn last write. `is_same_boot` means
/// that no power loss can have torn it. A file with a corrupt header can look like anything.
fn has_bit_rot(cluster: &Cluster, node: &str, path: &DiskPath, is_same_boot: bool) -> bool {
    let is_flip_in_file = |damage: &runtime_sim::Damage| {
        damage.volume == path.volume && damage.path == *path.name && damage.kind == DamageKind::BitFlip
    };
    let seems_torn = |bytes: &[u8]| ending(bytes).is_some_and(|end| !end.is_holed || !is_same_boot);
    cluster.world.remaining_damage_at(node).iter().any(is_flip_in_file)
        && cluster.world.with_file(node, path.volume, &path.name, |bytes| !seems_torn(bytes)).unwrap_or(false)
}
