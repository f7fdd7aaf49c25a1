//! Ends a pack whose open chunk cannot be sealed now (chunk protocol, rule 21).
//!
//! Its writer still has all data that no edit refers to, and stores that in a new pack, as it does when a
//! pack expires. The end also fixes which bytes are needed, so that the seal no longer depends on a quorum.

use super::SealEnv;
use super::ballot::Ballot;
use super::outcome::fail_waiter;
use super::task::{SealTask, presumed_lost_at};
use crate::context::RECONNECT_TIMEOUT;
use cairn_core_catalog::as_root;
use cairn_core_catalog::command::Change;
use cairn_core_types::config::ms;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::UploadId;
use cairn_core_types::reached;

impl SealTask {
    pub(super) fn abandon_blocked_pack(&mut self, env: &mut SealEnv<'_>, ballots: &[Ballot]) {
        let SealEnv { cx, cluster, out, .. } = env;
        let Some(pack) = cx.catalog.pack_of_tail(self.chunk) else { return };
        let quorum = usize::from(self.grant.quorum);
        let lost = ballots[..self.granted_count]
            .iter()
            .filter(|ballot| matches!(ballot, Ballot::Away | Ballot::Void))
            .count();
        let lacks_replicas = (lost >= quorum || self.granted_count - lost < quorum.min(2))
            && cx.now >= self.started + ms(cx.config.seal_grace_ms)
            && !cx.has_led_for_less_than(RECONNECT_TIMEOUT);
        if !lacks_replicas && cx.now < presumed_lost_at(cx, self) {
            return;
        }
        // Without servers for a new pack, the writer's best chance is that these return.
        if self.examined_by_operator_at.is_none()
            && !cluster.could_place(cx, self.grant.capacity, self.grant.quorum)
        {
            return;
        }
        if !cx.catalog.is_tail_of_ended_pack(self.chunk) && !self.is_ending_pack {
            self.is_ending_pack = true;
            reached!("seal.pack_abandoned");
            out.propose(Change::EndPack { identity: as_root(), pack });
        }
        for waiter in core::mem::take(&mut self.waiters) {
            fail_waiter(waiter, MasterError::UploadGone(UploadId(pack.0)), out);
        }
    }
}
