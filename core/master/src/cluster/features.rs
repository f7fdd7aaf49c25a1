//! Properties that hold only if all chunkservers have them: byte-range tokens, and memory-only storage. The
//! leader logs both.

use super::Cluster;
use crate::context::Context;
use crate::context::outbox::Outbox;
use crate::raft::RaftNode;
use crate::servers::Registration;
use cairn_core_catalog::ServerLocation;
use cairn_core_catalog::command::Change;
use cairn_core_types::levels;

impl Cluster {
    /// In a secure cluster, enables chunk sharing between files once all chunkservers enforce the byte ranges
    /// of tokens.
    pub(crate) fn enable_token_ranges(&self, cx: &Context, raft: &RaftNode, out: &mut Outbox) {
        let is_due = cx.access.has_members()
            && !cx.catalog.has_range_tokens()
            && cx.catalog.rules().level >= levels::RANGE_TOKENS;
        if is_due
            && self.absent(cx).next().is_none()
            && self.servers.iter().next().is_some()
            && self.servers.iter().all(|(_, server)| server.checks_byte_ranges)
            && !raft.proposes(|change| *change == Change::EnableRangeTokens {})
        {
            out.propose(Change::EnableRangeTokens {});
        }
    }

    /// Lets replicas in memory count as durable if the cluster has no disks. An absent server may have disks,
    /// unless the log records that the cluster has none.
    pub(crate) fn update_memory_durability(&mut self, cx: &Context) {
        let has_disk = self.servers.iter().any(|(_, server)| server.has_disk());
        let is_replaced =
            |entry: &ServerLocation| self.servers.iter().any(|(_, known)| known.address == entry.address);
        let is_memory_only = !has_disk
            && self.servers.iter().next().is_some()
            && (cx.catalog.is_memory_only() || self.absent(cx).all(|(_, entry)| is_replaced(entry)));
        self.locations.set_memory_durable(is_memory_only);
    }

    /// Logs whether the cluster is memory-only when that changes, because the next leader may not see all
    /// chunkservers.
    pub(crate) fn log_memory_only_change(&self, cx: &Context, raft: &RaftNode, out: &mut Outbox) {
        let is_memory_only = self.locations.is_memory_durable();
        let has_disk = self.servers.iter().any(|(_, server)| server.has_disk());
        if is_memory_only != cx.catalog.is_memory_only()
            && (is_memory_only || has_disk)
            && cx.catalog.rules().level >= levels::CLUSTER_HEALTH
            && !cx.log.is_full()
            && !raft.proposes(|change| matches!(change, Change::SetMemoryOnly { .. }))
        {
            out.propose(Change::SetMemoryOnly { is_memory_only });
        }
    }
}

/// Returns the reason to decline a chunkserver that does not enforce byte ranges, if this cluster requires
/// that.
pub(crate) fn lacks_token_ranges(
    cx: &Context,
    raft: &RaftNode,
    registration: &Registration,
) -> Option<alloc::string::String> {
    let has_range_tokens =
        cx.catalog.has_range_tokens() || raft.proposes(|change| *change == Change::EnableRangeTokens {});
    let reason = "files of different users share chunks in this cluster, and a chunkserver of this \
            release would let them read each other's data: upgrade it";
    (has_range_tokens && !registration.checks_byte_ranges).then(|| reason.into())
}
