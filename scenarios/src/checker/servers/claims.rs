//! Checks that a restarted server reports as sealed only replicas that would survive a power loss (invariant
//! 15), and none on a failed volume. A replica whose sync has failed counts as durable only if it is.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::chunkserver::{Chunkserver, ReplicaView};
use cairn_core::disk::DiskRequest;
use cairn_core::id::ChunkId;
use cairn_core::message::ReplicaState;

use runtime_sim::{Damage, DamageKind, IoError};

use crate::checker::journaled::durable_bytes_on;
use crate::cluster::per_node::PerNode;
use crate::cluster::{
    Cluster, Exemption, chunk_of_data_or_sidecar, chunk_path, is_journal, is_new, may_affect, sidecar,
};
use crate::violation::Violations;

pub(crate) const NAME: &str = "claims";

/// Reads a server's disks whenever a new process of it has recovered and registered.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    watch_failed_syncs(cluster, violations);
    let violations = violations.clone();
    let cluster_handle = cluster.clone();
    let mut checked: BTreeSet<String> = BTreeSet::new();
    cluster.changes.observe(move |_, name, server| {
        if let Some(text) = claim_on_failed_volume(server) {
            violations.add(NAME, format!("{name} claims {text}"));
        }
        if checked.contains(name) {
            if is_new(server) {
                checked.remove(name);
            }
        } else if server.is_ready() {
            checked.insert(name.to_owned());
            violations.add_err(NAME, check(&cluster_handle, name, server));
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

/// Reads each replica from the disk when it begins to count as durable, if a sync has failed for it. That
/// marks pages as clean, so a later sync can succeed without writing them.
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
            let chunk = replica.chunk;
            let length = replica.ready;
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
            let is_other_damage = |damage: &Damage| {
                damage.volume == replica.volume_index
                    && !damage.path.is_empty()
                    && may_affect(&damage.path, chunk)
            };
            if is_lost && !cluster_handle.was_damaged(name, is_other_damage) {
                violations.add(
                    NAME,
                    format!("{name} counts {chunk} as durable, but a failed sync has lost its bytes"),
                );
            }
        }
    });
}

fn check(cluster: &Cluster, name: &str, server: &Chunkserver) -> Result<(), String> {
    let files: BTreeMap<(u16, ChunkId), String> = cluster
        .chunk_files(name)
        .into_iter()
        .map(|(volume, path, _, chunk)| ((volume, chunk), path))
        .collect();
    let world = &cluster.world;
    for replica in server.replicas().filter(|r| r.state == ReplicaState::Sealed) {
        let volume = replica.volume_index;
        let path = files.get(&(volume, replica.chunk));
        let claimed = Some((replica.ready, replica.crc));
        let cached = || world.file_checksum(name, volume, path?);
        // Excess bytes are truncated at the next start.
        let durable = |path: &String| {
            world.durable_length(name, volume, &sidecar(path))?;
            world.durable_checksum(name, volume, path, replica.ready)
        };
        let on_disk = if cluster.is_async(replica.chunk) { cached() } else { path.and_then(durable) };
        if on_disk == claimed {
            continue;
        }
        let is_awaiting_sync =
            cached() == claimed && path.is_some_and(|path| may_await_sync(cluster, name, &replica, path));
        // Corruption after the write is the scrubber's job to find.
        let is_corruption = |damage: &Damage| damage.volume == volume && Some(&damage.path) == path;
        // A file that was removed after recovery found it is noticed by the next block report.
        let is_removal = |damage: &Damage| {
            damage.node == name
                && damage.volume == volume
                && damage.kind == DamageKind::HandEdit
                && chunk_of_data_or_sidecar(&damage.path) == Some(replica.chunk)
        };
        if !is_awaiting_sync
            && !cluster
                .exempts(Exemption::DamagedReplica, world.remaining_damage_at(name).iter().any(is_corruption))
            && !cluster.exempts(
                Exemption::RemovedFile,
                on_disk.is_none() && world.damage_injected().iter().any(is_removal),
            )
        {
            return Err(format!(
                "{name} restarted and claims {} {} with {} bytes and checksum {:08x}, but its disk \
            has {on_disk:x?}",
                replica.chunk, replica.version, replica.ready, replica.crc
            ));
        }
    }
    Ok(())
}

/// Returns whether a fault explains why the replica at `path` is only in the page cache.
fn may_await_sync(cluster: &Cluster, name: &str, replica: &ReplicaView, path: &str) -> bool {
    let volume = replica.volume_index;
    // After a failed sync, pages that are marked clean may never reach the disk.
    let affects_file = |error: &IoError| {
        !error.is_read() && error.volume == volume && sidecar(path).starts_with(error.path())
    };
    // With its journal, a volume lost the durable copy of small files that were not synced yet.
    let is_in_journal = |damage: &Damage| {
        damage.node == name
            && damage.volume == volume
            && (is_journal(&damage.path) || damage.kind == DamageKind::SyncFailed)
    };
    let lost_journal = cluster.world.damage_injected().iter().any(is_in_journal);
    cluster.had_io_error(name, affects_file)
        || cluster.exempts(Exemption::DamagedJournal, !replica.is_durable && lost_journal)
}
