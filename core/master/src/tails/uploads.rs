//! Seals the open chunks of uploads that have lost a replica or are held up by a slow server. An idle writer
//! would not notice either. The upload continues in a new chunk, and the sealed one is repaired.

use super::{has_lost_replica, is_slowed_by_a_server};
use crate::cluster::Cluster;
use crate::cluster::replicas::OpenReplica;
use crate::context::Context;
use crate::context::outbox::Outbox;
use cairn_core_types::config::ms;
use cairn_core_types::id::ChunkId;
use cairn_core_types::reached;
use cairn_core_types::time::Time;

#[derive(Clone, Debug, Default, Hash)]
pub(super) struct OpenUploadChunks {
    /// Whether a server has become slow since the last search.
    has_new_slow_server: bool,
    next_search_for_losses: Time,
}

impl OpenUploadChunks {
    pub(super) fn on_server_slow(&mut self) {
        self.has_new_slow_server = true;
    }

    pub(super) fn seal_impaired_chunks(&mut self, cx: &Context, cluster: &Cluster, out: &mut Outbox) {
        let seeks_slowed = core::mem::take(&mut self.has_new_slow_server);
        // To a new leader, a server looks dead until it registers.
        let seeks_losses = cx.grace_is_over()
            && !cx.has_led_for_less_than(ms(cx.config.dead_after_ms))
            && cx.now >= self.next_search_for_losses;
        if seeks_losses {
            self.next_search_for_losses = cx.now + ms(cx.config.dead_after_ms / 2);
        } else if !seeks_slowed {
            return;
        }
        // After a restore, the granted servers may have passed the chunk on, and would seal it as empty.
        let is_current = |chunk: &ChunkId| !cx.catalog.predates_accepted_backup(*chunk);
        for chunk in cx.catalog.open_upload_chunks().filter(is_current) {
            if seeks_slowed && is_slowed_by_a_server(cx, cluster, chunk) {
                out.request_seal(chunk);
            } else if seeks_losses
                && has_lost_replica(cx, cluster, chunk)
                && has_enough_voters(cx, cluster, chunk)
            {
                reached!("seal.upload_lost_replica");
                out.request_seal(chunk);
            }
        }
    }
}

/// A seal that cannot finish would only fence the replicas that the writer can use again if the others
/// return.
fn has_enough_voters(cx: &Context, cluster: &Cluster, chunk: ChunkId) -> bool {
    cx.catalog.open_chunk(chunk).is_some_and(|open| {
        let replicas = open.members.iter().map(|member| cluster.open_replica(cx, chunk, open, member));
        replicas.filter(|replica| *replica != OpenReplica::Intact).count() < open.quorum.into()
    })
}
