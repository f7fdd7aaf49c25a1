//! Chunks that were open in a backup. Until an operator accepted this log a longer one went on with them. It may have sealed them, and
//! then only their replicas know how long they are.
//!
//! Any one of these is believed: whatever log had it sealed, it has all that was committed. Votes are not, before everybody has told what
//! is there: the members may have voted for that seal, and passed their replicas on to others since.

use super::ballot::Decision;
use super::{SealTask, Seals};
use crate::config::ms;
use crate::id::ChunkId;
use crate::master::catalog::Chunk;
use crate::master::cluster::Cluster;
use crate::master::context::outbox::Outbox;
use crate::master::context::{Context, Phase};
use crate::master::tails::OpenTails;
use crate::message::{ReplicaReport, ReplicaState};
use crate::reached;

impl Seals {
    /// A replica of such a chunk is sealed, or further: the log is to know it, too.
    pub(in crate::master) fn take_seal_over(
        &mut self,
        cx: &Context,
        cluster: &mut Cluster,
        tails: &OpenTails,
        chunk: ChunkId,
        out: &mut Outbox,
    ) {
        let Some(entry) = cx.catalog.chunk(chunk) else { return };
        let Some(grant) = entry.open().cloned() else { return };
        self.seal_task(cx.now, chunk, entry.version, grant).is_wanted = true;
        self.advance_seal(cx, cluster, tails, chunk, out);
    }

    /// Whether such a chunk can't be sealed with what the chunkservers have that are here.
    pub(in crate::master) fn awaits_replica_of_backup(
        &self,
        cx: &Context,
        cluster: &Cluster,
        chunk: ChunkId,
    ) -> bool {
        is_accepted(cx, chunk) && self.is_stuck(cx, cluster, chunk).is_some()
    }
}

/// Whether what became of an open chunk may be the work of the longer log in whose place an operator has this one go on.
pub(in crate::master) fn is_accepted(cx: &Context, chunk: ChunkId) -> bool {
    cx.catalog.is_of_backup(chunk)
}

/// The longest replica of an open chunk that a longer log has sealed.
pub(super) fn sealed_since_backup(cx: &Context, cluster: &Cluster, chunk: ChunkId) -> Option<ReplicaReport> {
    if !is_accepted(cx, chunk) {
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

/// Whether members of such a chunk that have nothing of it must have had something: files have parts of it, and two members had each of them.
/// The longer log has moved them on. Who has them now may be a server of which this log does not know, and which comes late.
pub(super) fn was_moved_on(cx: &Context, chunk: ChunkId) -> bool {
    let has_parts = |chunk: Chunk| chunk.in_parts && chunk.refs > 0;
    is_accepted(cx, chunk) && cx.catalog.chunk(chunk).is_some_and(has_parts)
}

/// Whether somebody may still come who has such a replica.
pub(super) fn awaits_seal_since_backup(cx: &Context, cluster: &Cluster, chunk: ChunkId) -> bool {
    let Phase::Ready { since } = cx.phase else { return false };
    if !is_accepted(cx, chunk) {
        return false;
    }
    let is_away = cx.now < since + ms(cx.config.dead_after_ms) && cluster.absent(cx).next().is_some();
    is_away || cluster.servers.iter().any(|(id, server)| server.live && !cluster.locations.has_told_all(id))
}

/// What to do until then: nothing is settled.
pub(super) fn wait_for_all(task: &SealTask) -> Decision {
    reached!("seal.awaits_backup");
    let answered = task.votes.iter().flatten().count() as u8;
    Decision::Wait { needed: answered.max(task.members as u8), answered }
}
