//! Seals chunks that were open in a restored backup. Before an operator accepted this log, a longer log
//! continued to use these chunks. If that log sealed one, only its replicas know the length.
//!
//! Any sealed replica is trusted: whichever log sealed it, it holds all committed data. Votes are not trusted
//! until every server has sent a block report, because the granted replicas may have voted for that seal and
//! since moved to other servers. Those may have joined after the backup, so only an operator knows them all.

use alloc::format;

use super::ballot::Decision;
use super::task::SealTask;
use super::{SealEnv, Seals};
use crate::cluster::Cluster;
use crate::context::Context;
use crate::context::outbox::Outbox;
use cairn_core_catalog::{Chunk, Owner};
use cairn_core_types::config::ms;
use cairn_core_types::error::{Denial, MasterError};
use cairn_core_types::id::ChunkId;
use cairn_core_types::machine::Level;
use cairn_core_types::message::{Identity, MasterReply, ReplicaReport, ReplicaState};
use cairn_core_types::reached;

impl Seals {
    /// Starts logging the seal of such a chunk, after a replica was reported as sealed or newer.
    pub(crate) fn adopt_seal(&mut self, env: &mut SealEnv<'_>, chunk: ChunkId) {
        if let Some(task) = self.open_task(env.cx, chunk) {
            task.runs_without_waiters = true;
            self.advance(env, chunk);
        }
    }
}

/// Handles [`cairn_core_types::message::MasterRequest::FinishRestore`]. The waiting seals continue at their
/// next retry.
pub(crate) fn finish_restore(
    cx: &Context,
    cluster: &mut Cluster,
    identity: &Identity,
    out: &mut Outbox,
) -> Result<MasterReply, MasterError> {
    let denied = |_| MasterError::denied("finishing a restore", Denial::Root);
    cx.catalog.require_root(identity).map_err(denied)?;
    if !core::mem::replace(&mut cluster.is_restore_finished, true) {
        let user = &identity.user;
        out.note(
            Level::Info,
            format!("{user:?} confirmed that no other chunkservers will connect after the restore"),
        );
    }
    Ok(MasterReply::Done)
}

/// Returns whether an open chunk may have been changed under the longer log that this accepted backup
/// replaced.
pub(crate) fn predates_restore(cx: &Context, chunk: ChunkId) -> bool {
    cx.catalog.predates_accepted_backup(chunk)
}

/// Returns the longest replica of an open chunk that was sealed under the longer log.
pub(super) fn sealed_since_backup(cx: &Context, cluster: &Cluster, chunk: ChunkId) -> Option<ReplicaReport> {
    if !predates_restore(cx, chunk) {
        return None;
    }
    let entry = cx.catalog.chunk(chunk)?;
    let capacity = entry.open()?.capacity;
    let replicas = cluster.locations.replicas(chunk, None);
    let reports = replicas.iter().map(|(_, replica)| replica.report);
    let sealed = reports.filter(|report| {
        let is_next = report.version == entry.version.next() && report.length <= capacity;
        is_next && report.state == ReplicaState::Sealed
    });
    sealed.max_by_key(|report| report.length)
}

/// Returns whether a granted server that has no data may have had some, which the longer log moved to another
/// server. Its vote then says nothing about the chunk's length.
pub(super) fn may_have_moved(cx: &Context, cluster: &Cluster, chunk: ChunkId) -> bool {
    if !predates_restore(cx, chunk) {
        return false;
    }
    let Some(entry) = cx.catalog.chunk(chunk) else { return false };
    // Extents prove that the chunk had data, even if it is now on a server that this log does not know.
    let has_extents = entry.is_partially_referenced && entry.refs > 0;
    let is_unconfirmed = may_have_data(cx, chunk, &entry) && !cluster.is_restore_finished;
    has_extents
        || is_unconfirmed
        || (matches!(entry.owner, Owner::File(_)) && has_unreported_disk(cx, cluster))
}

/// Returns whether the chunk table cannot tell if an open chunk has acknowledged data. It counts neither the
/// records of an append log nor the extents of snapshots.
pub(super) fn may_have_data(cx: &Context, chunk: ChunkId, entry: &Chunk) -> bool {
    if entry.is_partially_referenced {
        entry.refs == 0 && cx.catalog.may_be_in_snapshot(chunk)
    } else {
        matches!(entry.owner, Owner::File(_))
    }
}

/// Names the log whose last chunk is about to be sealed empty, if it may have had records before a restore.
pub(super) fn warn_if_data_may_be_lost(env: &mut SealEnv<'_>, chunk: ChunkId) {
    let cx = env.cx;
    if predates_restore(cx, chunk)
        && cx.catalog.chunk(chunk).is_some_and(|entry| may_have_data(cx, chunk, &entry))
    {
        let path = cx.catalog.chunk_path(chunk).unwrap_or_default();
        let text = format!(
            "no chunkserver has data of {chunk} ({path:?}) after the restore; any records in it are lost"
        );
        env.out.note(Level::Warn, text);
    }
}

/// Returns whether the replicas on any disk are unknown. One disk can hold the only replica of an
/// erasure-coded chunk. An operator gives up a server's disks by draining it.
fn has_unreported_disk(cx: &Context, cluster: &Cluster) -> bool {
    let has_reported = |id| {
        let is_readable = cluster.servers.by_id(id).is_some_and(|server| !server.has_unreadable_disk());
        is_readable && cluster.locations.has_reported_all(id)
    };
    cx.catalog.places().any(|(id, _)| !cx.catalog.is_draining(id) && !has_reported(id))
}

/// Returns whether a server may yet report a sealed replica of such a chunk.
pub(super) fn awaits_seal_since_backup(cx: &Context, cluster: &Cluster, chunk: ChunkId) -> bool {
    if !cx.is_ready() || !predates_restore(cx, chunk) {
        return false;
    }
    let may_still_register =
        cx.has_led_for_less_than(ms(cx.config.dead_after_ms)) && cluster.absent(cx).next().is_some();
    may_still_register
        || cluster.servers.iter().any(|(id, server)| server.live && !cluster.locations.has_reported_all(id))
}

/// Returns the decision to keep waiting until all servers have reported.
pub(super) fn wait_for_reports(task: &SealTask) -> Decision {
    reached!("seal.awaits_backup");
    let answered = task.votes.iter().flatten().count() as u8;
    Decision::Wait { needed: answered.max(task.granted_count as u8), answered }
}
