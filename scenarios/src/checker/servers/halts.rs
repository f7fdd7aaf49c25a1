//! Checks that no daemon halts on its own, and that no volume fails unless its disk was damaged (invariant
//! 24). Late or repeated messages, restarts and full disks must never cause a permanent failure.

use cairn_core::disk::DiskError;
use cairn_core::master::checkpoint;
use cairn_core::message::Medium;
use runtime_sim::{Damage, DamageKind};

use crate::cluster::masters::is_master;
use crate::cluster::{Cluster, Exemption, chunk_of_any, is_journal};
use crate::violation::Violations;

const NAME: &str = "halts";
/// Part of the error of a master that was started with `--accept-backup` while other masters serve or are
/// about to.
pub(crate) const ADOPTION_REFUSED: &str = "nothing was changed. Start";

/// Checks that a volume fails only if a fault was injected into its disk. A full disk is still readable.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    let cluster_handle = cluster.clone();
    let violations = violations.clone();
    cluster.changes.observe(move |_, node, machine| {
        for (volume, reason) in machine.failed_volumes() {
            if !is_excused(&cluster_handle, node, volume, reason) {
                violations.add(NAME, format!("{node}, although no damage was injected: {reason}"));
            }
        }
    });
}

/// Returns whether a volume had I/O errors, or damage that affects more than a chunk or the journal.
fn is_excused(cluster: &Cluster, node: &str, volume: u16, reason: &str) -> bool {
    // A blank disk may be too full to be formatted, but a formatted one has no such excuse.
    let failed_at_startup = reason.contains("can't be recovered");
    // Replacing a corrupt journal needs free space too.
    let is_full = reason.contains("no space left");
    let is_local = |path: &str| chunk_of_any(path).is_some() || is_journal(path) && !is_full;
    let is_severe = |damage: &Damage| {
        damage.volume == volume
            && !is_local(&damage.path)
            && (damage.kind != DamageKind::Wipe || failed_at_startup)
    };
    // A power loss leaves a memory volume blank.
    let is_erased = cluster.medium(node, volume) == Medium::Ram && cluster.power_cut_at(node).is_some();
    let process = cluster.world.process(node);
    // Only an injected fault removes a key.
    let lacks_key = reason.contains(&DiskError::Locked.to_string());
    failed_at_startup && lacks_key
        || cluster.exempts(Exemption::ErasedMemoryVolume, is_erased && failed_at_startup && is_full)
        || cluster.had_io_error(node, |error| error.process == process && error.volume == volume)
        || cluster.was_damaged(node, is_severe)
}

/// Checks every halt of a state machine at the end of fault injection, including those that have been
/// restarted since.
pub fn check(cluster: &Cluster, violations: &Violations) {
    // No master starts on a corrupt log or a blank disk. It does start without its newest checkpoint.
    let has_excuse = |node: &str, process| {
        let is_severe = |damage: &Damage| is_master(node) && checkpoint::index(&damage.path).is_none();
        cluster.had_io_error(node, |error| error.process == process) || cluster.was_damaged(node, is_severe)
    };
    // Each failed volume was checked when it failed, and rejecting a harmful operator request is correct.
    let is_checked_elsewhere = |reason: &str| {
        reason.starts_with("none of the volumes can be used") || reason.contains(ADOPTION_REFUSED)
    };
    for (node, process, reason) in cluster.world.failures() {
        if !is_checked_elsewhere(&reason) && !has_excuse(&node, process) {
            violations.add(NAME, format!("{node} halted: {reason}"));
        }
    }
}
