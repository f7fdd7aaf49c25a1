//! Checks that a restarted server reports as sealed only replicas that would survive a power loss (invariant
//! 15), and none on a failed volume. A replica whose sync has failed counts as durable only if it is.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::chunkserver::{Chunkserver, ReplicaView};
use cairn_core::disk::DiskRequest;
use cairn_core::id::ChunkId;
use cairn_core::message::ReplicaState;

use runtime_sim::{Damage, DamageKind, IoError};

use crate::cluster::{Cluster, chunk_of_data_or_sidecar, chunk_path, is_new, may_affect, sidecar};
use crate::journaled::durable_bytes_on;
use crate::per_node::PerNode;
use crate::violation::Violations;

const NAME: &str = "claims";

/// Reads a server's disks whenever a new process of it has recovered and registered.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    watch_failed_syncs(cluster, violations);
    let violations = violations.clone();
    let cluster_handle = cluster.clone();
    let mut checked: BTreeSet<String> = BTreeSet::new();
    let mut lost_journal: BTreeSet<String> = BTreeSet::new();
    cluster.changes.observe(move |_, name, server| {
        if let Some(text) = claim_on_failed_volume(server) {
            violations.add(NAME, format!("{name} claims {text}"));
        }
        if server.damaged_journals() > 0 && !lost_journal.contains(name) {
            lost_journal.insert(name.to_owned());
        }
        if checked.contains(name) {
            if is_new(server) {
                checked.remove(name);
            }
        } else if server.is_ready() {
            checked.insert(name.to_owned());
            violations.add_err(NAME, check(&cluster_handle, name, server, lost_journal.contains(name)));
        }
    });
}

/// Returns a replica that is claimed although its volume has failed.
fn claim_on_failed_volume(server: &Chunkserver) -> Option<String> {
    let failed: BTreeSet<u16> = server.failed_volumes().map(|(volume, _)| volume).collect();
    if failed.is_empty() {
        return None;
    }
    let is_on_failed_volume = |replica: &ReplicaView| {
        failed.contains(&replica.volume_index) && replica.state != ReplicaState::Damaged
    };
    server
        .replicas()
        .find(is_on_failed_volume)
        .map(|replica| format!("{} on volume {}, which has failed", replica.chunk, replica.volume_index))
}

/// Reads each replica from the disk when it begins to count as durable, if a sync has failed for it. That marks pages as
/// clean, so a later sync can succeed without writing them.
fn watch_failed_syncs(cluster: &Cluster, violations: &Violations) {
    let cluster_handle = cluster.clone();
    let violations = violations.clone();
    let mut checked = PerNode::<BTreeSet<ChunkId>>::default();
    cluster.changes.observe(move |_, name, server| {
        let is_sync =
            |error: &IoError| matches!(error.request, DiskRequest::Sync(_) | DiskRequest::SyncAll { .. });
        if !cluster_handle.world.has_io_error(name, is_sync) {
            return;
        }
        let Some(cluster_id) = cluster_handle.last_grant().map(|grant| grant.cluster) else { return };
        let before = std::mem::take(checked.of(name));
        for replica in
            server.replicas().filter(|r| r.state == ReplicaState::Sealed && r.is_durable && !r.is_moving)
        {
            let (chunk, length) = (replica.chunk, replica.ready);
            checked.of(name).insert(chunk);
            if before.contains(&chunk) {
                continue;
            }
            let path = chunk_path(cluster_id, chunk);
            let is_lost = cluster_handle
                .world
                .has_io_error(name, |error| is_sync(error) && [&*path, ""].contains(&error.path()))
                && durable_bytes_on(
                    &cluster_handle,
                    (name, replica.volume_index),
                    chunk,
                    &path,
                    &(0..length),
                )
                .is_none_or(|bytes| crc32fast::hash(&bytes) != replica.crc);
            let is_other_damage =
                |damage: &Damage| damage.kind != DamageKind::SyncFailed && may_affect(&damage.path, chunk);
            if is_lost && !cluster_handle.was_damaged(name, is_other_damage) {
                violations.add(
                    NAME,
                    format!("{name} counts {chunk} as durable, but a failed sync has lost its bytes"),
                );
            }
        }
    });
}

fn check(cluster: &Cluster, name: &str, server: &Chunkserver, lost_journal: bool) -> Result<(), String> {
    let files: BTreeMap<(u16, ChunkId), String> = cluster
        .chunk_files(name)
        .into_iter()
        .map(|(volume, path, _, chunk)| ((volume, chunk), path))
        .collect();
    let damaged_paths: Vec<String> =
        cluster.world.remaining_damage_at(name).into_iter().map(|damage| damage.path).collect();
    // A file that was removed after recovery found it is noticed by the next block report.
    let is_manual_removal = |damage: &&Damage| damage.node == name && damage.kind == DamageKind::HandEdit;
    let removed: BTreeSet<ChunkId> = cluster
        .world
        .damage_injected()
        .iter()
        .filter(is_manual_removal)
        .filter_map(|damage| chunk_of_data_or_sidecar(&damage.path))
        .collect();
    for replica in server.replicas().filter(|r| r.state == ReplicaState::Sealed) {
        let path = files.get(&(replica.volume_index, replica.chunk));
        // With its journal, a volume lost the durable copy of small files that were not synced yet. They are
        // in the page cache, and will be synced later.
        let awaits_sync = cluster.exempts("damaged journal", !replica.is_durable && lost_journal);
        let on_disk = path.and_then(|path| {
            surviving_checksum(cluster, name, replica.volume_index, path, replica.ready, awaits_sync)
        });
        // Corruption after the write is the scrubber's job to find.
        if cluster.exempts("damaged replica", path.is_some_and(|path| damaged_paths.contains(path)))
            || cluster.exempts("removed file", on_disk.is_none() && removed.contains(&replica.chunk))
        {
            continue;
        }
        if on_disk != Some((replica.ready, replica.crc)) {
            return Err(format!(
                "{name} restarted and claims {} {} with {} bytes and checksum {:08x}, but its disk \
            has {on_disk:x?}",
                replica.chunk, replica.version, replica.ready, replica.crc
            ));
        }
    }
    Ok(())
}

/// Returns the length and checksum of what a power loss would leave of a sealed replica of `length` bytes or,
/// in `async` mode, of what is in the page cache. Excess bytes are truncated at the next start.
fn surviving_checksum(
    cluster: &Cluster,
    name: &str,
    volume: u16,
    path: &str,
    length: u64,
    awaits_sync: bool,
) -> Option<(u64, u32)> {
    let world = &cluster.world;
    // After a failed sync, pages that are marked clean may never reach the disk.
    let affects_file = |error: &IoError| {
        !error.is_read() && error.volume == volume && sidecar(path).starts_with(error.path())
    };
    if cluster.shape.is_relaxed() || awaits_sync || cluster.had_io_error(name, affects_file) {
        return world.file_checksum(name, volume, path);
    }
    world.durable_length(name, volume, &sidecar(path))?;
    world.durable_checksum(name, volume, path, length)
}
