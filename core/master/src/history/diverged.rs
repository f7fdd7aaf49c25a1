//! Chunkservers between two histories: one master was started with `--accept-backup` while the others were
//! only unreachable.
//!
//! `raft/split_brain.rs` settles which history continues when the masters meet. Chunkservers can meet either
//! side first, so each carries the [`Lineage`](cairn_core_types::message::Lineage) of the log that it
//! followed last:
//!
//! - The accepted master declines a chunkserver whose group served clients after the acceptance, and keeps
//!   the replicas of older chunks for a while: it cannot tell a lost group from one that is cut off.
//! - The group that kept serving takes back the chunkservers of the accepted master. What they hold is no
//!   evidence that its log is an old copy.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;

use super::LogAuthorityVotes;
use crate::cluster::Cluster;
use crate::context::Context;
use crate::context::outbox::Outbox;
use crate::history::{HistoryEnv, LogVote};
use crate::raft::RaftNode;
use crate::servers::Registration;
use cairn_core_catalog::command::Change;
use cairn_core_types::id::{ChunkId, ServerId};
use cairn_core_types::levels;
use cairn_core_types::message::ToServer;

/// Chunkservers that came back from a history that was accepted by mistake.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct ReturnedServers {
    servers: BTreeSet<ServerId>,
    /// The highest chunk that the other history created or sealed, until the log has skipped its id.
    highest_unskipped: Option<ChunkId>,
}

impl LogAuthorityVotes {
    /// Whether a chunkserver last followed an accepted history that this group has outlived.
    pub(crate) fn comes_from_mistaken_history(
        &self,
        cx: &Context,
        raft: &RaftNode,
        registration: &Registration,
    ) -> bool {
        let accepted = registration.last_leader_lineage.and_then(|lineage| lineage.accepted);
        cx.catalog.was_ever_replicated()
            && accepted > cx.catalog.adopted()
            && accepted.is_some_and(|accepted| raft.has_outlived(self.view(cx), accepted))
    }

    /// Compares the log that a registering chunkserver followed with this one. Returns why the server is
    /// declined, if it is.
    pub(crate) fn check_history(
        &mut self,
        cx: &Context,
        raft: &RaftNode,
        registration: &Registration,
        out: &mut Outbox,
    ) -> Option<String> {
        if self.comes_from_mistaken_history(cx, raft, registration) {
            self.returned.servers.insert(registration.server);
            self.record_vote(registration.server, LogVote::Supports, "", out);
            return None;
        }
        surviving_group_objection(cx, registration)
            .or_else(|| self.count_registration_vote(cx, registration, out))
    }

    /// Handles a replica that this log cannot explain. Returns whether its server came back from a mistaken
    /// history, whose ids the log then skips.
    pub(crate) fn skip_if_of_mistaken_history(
        &mut self,
        env: HistoryEnv<'_>,
        server: ServerId,
        chunk: ChunkId,
        out: &mut Outbox,
    ) -> bool {
        let HistoryEnv { cx, raft, cluster } = env;
        let returned = &mut self.returned;
        if !returned.servers.contains(&server) {
            return false;
        }
        if cx.catalog.rules().level >= levels::BACKUP_RECOVERY {
            returned.highest_unskipped = returned.highest_unskipped.max(Some(chunk));
            self.propose_skip(cx, raft, cluster, out);
        }
        true
    }

    fn propose_skip(&self, cx: &Context, raft: &RaftNode, cluster: &mut Cluster, out: &mut Outbox) {
        if let Some(chunk) = self.returned.highest_unskipped
            && !raft.proposes(|change| matches!(change, Change::SkipChunkIds { .. }))
        {
            let drawn = cx.catalog.skip_past(chunk, cluster.rng.u64());
            out.propose(Change::SkipChunkIds { drawn });
        }
    }

    /// Handles an applied `SkipChunkIds` record. Once the log is past all foreign ids, the returned
    /// chunkservers report again, so that their seals are adopted.
    pub(crate) fn on_ids_skipped(
        &mut self,
        cx: &Context,
        raft: &RaftNode,
        cluster: &mut Cluster,
        out: &mut Outbox,
    ) {
        let next = cx.catalog.next_chunk();
        if self.returned.highest_unskipped.take_if(|chunk| *chunk < next || next == ChunkId::MAX).is_none() {
            return self.propose_skip(cx, raft, cluster, out);
        }
        for server in &self.returned.servers {
            cluster.servers.send(*server, ToServer::RequestReport, out);
        }
    }

    /// Whether a chunkserver must keep its old lineage for now: the next leader needs it to explain the
    /// server's replicas.
    pub(crate) fn awaits_skipped_ids(&self, server: ServerId) -> bool {
        let returned = &self.returned;
        returned.highest_unskipped.is_some() && returned.servers.contains(&server)
    }
}

/// Returns the reason to decline a chunkserver whose masters served clients after an operator declared them
/// lost.
fn surviving_group_objection(cx: &Context, registration: &Registration) -> Option<String> {
    let accepted = cx.catalog.left_group_at()?;
    let server_lineage = registration.last_leader_lineage?;
    // A change that lies in the future, or that this log has too, only shows that the old leader's clock was
    // ahead.
    let is_skewed =
        server_lineage.changed > cx.wall.at(cx.now) || server_lineage.changed == cx.catalog.lineage().changed;
    (server_lineage.accepted < Some(accepted) && server_lineage.changed > accepted && !is_skewed).then(|| {
            format!(
                "it was started with --accept-backup at {accepted}, but this chunkserver's masters still served clients after that. Reconnect \
                 them; if they are lost now, start this master once more with --accept-backup"
            )
        })
}
