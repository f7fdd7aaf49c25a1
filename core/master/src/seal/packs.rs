//! Ends a pack whose open chunk cannot be sealed now (chunk protocol, rule 21).
//!
//! Its writer still has all data that no edit refers to, and stores that in a new pack, as it does when a pack
//! expires. The end also fixes which bytes are needed, so that the seal no longer depends on a quorum.

use super::ballot::Ballot;
use super::{Seals, presumed_lost_at};
use crate::cluster::Cluster;
use crate::context::outbox::Outbox;
use crate::context::{Context, RECONNECT_TIMEOUT};
use cairn_core_catalog::as_root;
use cairn_core_catalog::command::Change;
use cairn_core_types::config::ms;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::{ChunkId, UploadId};
use cairn_core_types::reached;

impl Seals {
    pub(super) fn abandon_blocked_pack(
        &mut self,
        cx: &Context,
        cluster: &Cluster,
        chunk: ChunkId,
        ballots: &[Ballot],
        out: &mut Outbox,
    ) {
        let (Some(task), Some(pack)) = (self.tasks.get_mut(&chunk), cx.catalog.pack_of_tail(chunk)) else {
            return;
        };
        let quorum = usize::from(task.grant.quorum);
        let lost =
            ballots[..task.members].iter().filter(|it| matches!(it, Ballot::Away | Ballot::Void)).count();
        let lacks_replicas = (lost >= quorum || task.members - lost < quorum.min(2))
            && cx.now >= task.started + ms(cx.config.seal_grace_ms)
            && !cx.is_new(RECONNECT_TIMEOUT);
        if !lacks_replicas && cx.now < presumed_lost_at(cx, task) {
            return;
        }
        // Without servers for a new pack, the writer's best chance is that these return.
        if task.examined.is_none() && !cluster.could_place(cx, task.grant.capacity, task.grant.quorum) {
            return;
        }
        if !cx.catalog.is_tail_of_ended_pack(chunk) && !core::mem::replace(&mut task.is_ending_pack, true) {
            reached!("seal.pack_abandoned");
            out.propose(Change::EndPack { identity: as_root(), pack });
        }
        for waiter in core::mem::take(&mut task.waiters) {
            super::outcome::fail_waiter(waiter, MasterError::UploadGone(UploadId(pack.0)), out);
        }
    }
}
