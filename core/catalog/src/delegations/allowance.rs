//! Delegations under quotas and default ACLs.
//!
//! A holder acknowledges changes before the master sees them, so no quota may reject them. Each holder has an
//! allowance for as much as it can queue. Every record of its steps that leaves this much free under its
//! quotas refills the allowance. Otherwise the response recalls the delegations, and the rest of the
//! allowance covers the queue.

use alloc::collections::BTreeMap;
use serde::{Deserialize, Serialize};

use super::Steps;
use crate::Catalog;
use cairn_core_types::id::FileId;
use cairn_core_types::message::{ALLOWANCE_BYTES, ALLOWANCE_INODES, DelegatedChange, Edit, FileStatus, Step};

/// The bytes and inodes that each holder has spent since its allowance was last refilled.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(crate) struct Allowances(BTreeMap<FileId, (u64, u64)>);

impl Allowances {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Gives a holder its full allowance, or forgets one that has ended.
    pub(crate) fn reset(&mut self, holder: FileId) {
        self.0.remove(&holder);
    }

    /// Spends the most that a step can add. Returns false, and spends nothing, if that exceeds what is left.
    pub(super) fn spend(&mut self, holder: FileId, step: &DelegatedChange) -> bool {
        let (mut bytes, mut inodes) = self.0.get(&holder).copied().unwrap_or_default();
        match step {
            DelegatedChange::Make { .. } => inodes += 1,
            DelegatedChange::Edits { edits } => {
                bytes +=
                    edits.iter().filter_map(Edit::piece).map(|piece| u64::from(piece.length)).sum::<u64>();
            }
            _ => {}
        }
        let fits = bytes <= ALLOWANCE_BYTES && inodes <= ALLOWANCE_INODES;
        if fits {
            self.0.insert(holder, (bytes, inodes));
        }
        fits
    }
}

impl Catalog {
    fn has_room_for_allowance(&self, directory: FileId) -> bool {
        let [bytes, inodes] = self.capacities(directory);
        bytes.is_none_or(|bytes| bytes.free() >= ALLOWANCE_BYTES)
            && inodes.is_none_or(|inodes| inodes.free() >= ALLOWANCE_INODES)
    }

    /// Returns one of a holder's directories. All of them are under the same quotas.
    fn directory_of(&self, holder: FileId) -> Option<FileId> {
        self.delegations.delegated.of(holder).next()
    }

    /// Whether the quotas of a holder's directories have room for a full allowance.
    pub fn may_refill_allowance(&self, holder: FileId) -> bool {
        // A quota may have been set on any of the directories of a revoked holder.
        self.quotas.is_empty()
            || self
                .directory_of(holder)
                .into_iter()
                .chain(self.revoked.directories_of(holder))
                .all(|id| self.has_room_for_allowance(id))
    }

    /// Refills a holder's allowance if its quotas have room. Returns whether they have.
    pub(super) fn refill_allowance(&mut self, holder: FileId) -> bool {
        let has_room = self.may_refill_allowance(holder);
        if has_room {
            self.allowances.reset(holder);
        }
        has_room
    }

    /// Whether quotas and default ACLs allow the delegation of the directory `top`, whose tree is `below`.
    pub(super) fn may_delegate_under_rules(
        &self,
        plan: Steps<'_>,
        top: FileId,
        below: &[FileStatus],
    ) -> bool {
        let nearest = |id: FileId| self.quotas_above(id).next().map(|(directory, _)| directory);
        let has_default_acl = || {
            self.namespace.existing_node(top).acls.default.is_some()
                || below.iter().any(|status| status.default_acl.is_some())
        };
        let knows_rules = plan.steps.iter().all(|step| step.number == Step::KNOWS_QUOTAS_AND_ACLS);
        if !knows_rules && (nearest(top).is_some() || has_default_acl()) {
            return false;
        }
        // A delegated rename is not checked, so it must not cross the boundary of a quota.
        self.quotas.is_empty()
            || self.has_room_for_allowance(top)
                && self.directory_of(plan.holder).is_none_or(|held| nearest(held) == nearest(top))
                && !below.iter().any(|status| self.quotas.contains(status.node))
    }
}
