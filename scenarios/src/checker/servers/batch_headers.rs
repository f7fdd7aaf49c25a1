//! Checks that each batch header in the master's log or a journal states exactly how far its file had been
//! synced (invariant 41).
//!
//! If it states less, recovery would mistake corruption for a torn write and truncate acknowledged data. If
//! it states more, recovery would mistake a torn write for corruption.

use std::collections::BTreeSet;

use cairn_core::disk::DiskRequest;
use cairn_core::log::{HEADER_BYTES, batch_header};

use crate::cluster::{Cluster, Exemption, is_journal, is_log_segment};
use crate::violation::Violations;

pub(crate) const NAME: &str = "group-ends";

/// Compares each batch that is about to be written with the synced length of its file.
pub fn watch(cluster: &Cluster, violations: &Violations) {
    let cluster_handle = cluster.clone();
    let violations = violations.clone();
    let mut synced_whole: BTreeSet<(String, u16)> = BTreeSet::new();
    cluster.world.observe_disks(move |_, node, request| {
        if let DiskRequest::SyncAll { volume } = request {
            synced_whole.insert((node.to_owned(), *volume));
        }
        let DiskRequest::Write { path, offset, data, .. } = request else { return };
        if !is_journal(&path.name) && !is_log_segment(&path.name) {
            return;
        }
        let Some(batch) = data.first() else { return };
        let Some(header) = batch_header(batch, *offset) else { return };
        // A file whose name is not durable yet either survives completely or not at all.
        let Some(synced) = cluster_handle.world.synced_end(node, path.volume, &path.name) else { return };
        let declared = header.durable_end;
        let synced = synced.max(HEADER_BYTES);
        // A sync of the whole volume makes more durable than the file's own syncs, but no acknowledgement
        // depends on that.
        let is_understated = declared < synced && synced_whole.contains(&(node.to_owned(), path.volume));
        if declared == synced || cluster_handle.exempts(Exemption::VolumeSync, is_understated) {
            return;
        }
        // A batch that recovery rewrites unchanged was correct when it was first written.
        let start = *offset as usize;
        let has_same_batch = |file: &[u8]| file.get(start..start + batch.len()) == Some(batch);
        // A failed sync may have lost anything.
        let is_excused = cluster_handle.world.with_file(node, path.volume, &path.name, has_same_batch)
            == Some(true)
            || cluster_handle.had_io_error(node, |error| {
                !error.is_read() && error.volume == path.volume && [&*path.name, ""].contains(&error.path())
            });
        if !is_excused {
            violations.add(
                NAME,
                format!(
                    "{node} writes that {path} is durable up to byte {declared}, but it is up to {synced}"
                ),
            );
        }
    });
}
