//! Seals chunks that were open in a restored backup. Before an operator accepted this log, a longer log
//! continued to use these chunks. If that log sealed one, only its replicas know the length.
//!
//! Any sealed replica is trusted: whichever log sealed it, it holds all committed data. Votes are not trusted
//! until every server has sent a block report, because the granted replicas may have voted for that seal and
//! since moved to other servers.

use super::{Decision, SealTask};
use crate::config::ms;
use crate::id::ChunkId;
use crate::master::Master;
use crate::master::catalog::Chunk;
use crate::master::machine::{Fx, Phase};
use crate::message::{ReplicaReport, ReplicaState};
use crate::reached;
use crate::time::Time;

impl Master {
    /// Returns whether an open chunk may have been changed under the longer log that this accepted backup
    /// replaced.
    pub(in crate::master) fn is_accepted(&self, chunk: ChunkId) -> bool {
        self.catalog.is_of_backup(chunk)
    }

    /// Starts logging the seal of such a chunk, after a replica was reported as sealed or newer.
    pub(in crate::master) fn take_seal_over(&mut self, now: Time, chunk: ChunkId, fx: &mut Fx) {
        // Another log may still turn out to be the authoritative one.
        if self.witnesses.outdated().is_some() {
            return;
        }
        let Some(entry) = self.catalog.chunk(chunk) else { return };
        let Some(grant) = entry.open().cloned() else { return };
        self.seal_task(now, chunk, entry.version, grant).is_wanted = true;
        self.advance_seal(now, chunk, fx);
    }

    /// Returns the longest replica of an open chunk that was sealed under the longer log.
    pub(super) fn sealed_since_backup(&self, chunk: ChunkId) -> Option<ReplicaReport> {
        if !self.is_accepted(chunk) {
            return None;
        }
        let entry = self.catalog.chunk(chunk)?;
        let capacity = entry.open()?.capacity;
        let replicas = self.chunks.locations.replicas(chunk, None);
        let reports = replicas.iter().map(|(_, replica)| replica.report);
        let sealed = reports.filter(|report| {
            let is_next = report.version == entry.version.next() && report.length <= capacity;
            is_next && report.state == ReplicaState::Sealed
        });
        sealed.max_by_key(|report| report.length)
    }

    /// Returns whether granted servers that report no data must have had some: files have extents in the
    /// chunk, and each extent was on two replicas. The longer log has then moved the replicas, possibly to a
    /// server that this log does not know and that registers late.
    pub(super) fn was_moved_on(&self, chunk: ChunkId) -> bool {
        let has_parts = |chunk: Chunk| chunk.in_parts && chunk.refs > 0;
        self.is_accepted(chunk) && self.catalog.chunk(chunk).is_some_and(has_parts)
    }

    /// Returns whether such a chunk cannot be sealed with the chunkservers that are present.
    pub(in crate::master) fn awaits_replica_of_backup(&self, now: Time, chunk: ChunkId) -> bool {
        self.is_accepted(chunk) && self.is_stuck(now, chunk).is_some()
    }

    /// Returns whether a server may yet report a sealed replica of such a chunk.
    pub(super) fn awaits_seal_since_backup(&self, now: Time, chunk: ChunkId) -> bool {
        let Phase::Ready { since } = self.phase else { return false };
        if !self.is_accepted(chunk) {
            return false;
        }
        let is_away = now < since + ms(self.config.dead_after_ms) && self.absent().next().is_some();
        is_away
            || self.servers.iter().any(|(id, server)| server.live && !self.chunks.locations.has_told_all(id))
    }
}

/// Returns the decision to keep waiting until all servers have reported.
pub(super) fn wait_for_all(task: &SealTask) -> Decision {
    reached!("seal.awaits_backup");
    let answered = task.votes.iter().flatten().count() as u8;
    Decision::Wait { needed: answered.max(task.members as u8), answered }
}
