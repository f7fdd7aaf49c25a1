//! The membership of the masters' Raft group, and the lineage of its log. The membership is empty as long as
//! the cluster has only ever had one master.

use alloc::collections::BTreeMap;
use serde::{Deserialize, Serialize};

use super::Catalog;
use super::names::permission;
use crate::command::Role;
use cairn_core_types::error::{Denial, MasterError};
use cairn_core_types::id::Address;
use cairn_core_types::message::{Identity, Lineage, LogPosition};
use cairn_core_types::time::UnixMs;

/// The membership entry of one master.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MasterEntry {
    /// The address at which the other masters connect to it.
    pub address: Address,
    /// Its role in the Raft group.
    pub role: Role,
}

/// All masters, by id.
pub(super) type Masters = BTreeMap<u64, MasterEntry>;

impl Catalog {
    /// Returns when an operator last accepted this log in place of longer ones.
    pub fn adopted(&self) -> Option<UnixMs> {
        self.history.adopted()
    }

    /// Which history of the cluster this log is, and when a client last changed it.
    pub fn lineage(&self) -> Lineage {
        Lineage { accepted: self.adopted(), changed: self.last_client_change }
    }

    /// When this log was accepted, if other masters shared it. They may have been unreachable, not lost.
    pub fn left_group_at(&self) -> Option<UnixMs> {
        if self.term > 0 { self.adopted() } else { None }
    }

    /// Whether an operator has accepted this log in place of others, and a majority of the chunkservers have
    /// not yet reported their replicas. During this time, the operator's decision overrides anything that
    /// other logs have allocated. The next `Raise` record ends it.
    pub fn is_newly_accepted(&self) -> bool {
        self.newly_accepted
    }

    /// Returns the last record before an operator accepted this log, and the time of acceptance.
    pub fn acceptance_point(&self) -> Option<(u64, UnixMs)> {
        self.history.acceptance_point()
    }

    /// Whether the log will have passed `position` once all its records are committed. It then ends with
    /// record `last` and includes the runs in `later`.
    pub fn will_have_passed(
        &self,
        position: LogPosition,
        later: impl Iterator<Item = (u64, UnixMs)>,
        last: u64,
    ) -> bool {
        self.history.will_contain(position, later, last)
    }

    /// Returns the members of the Raft group. Empty for a master that never had peers.
    pub fn masters(&self) -> &BTreeMap<u64, MasterEntry> {
        &self.masters
    }

    /// Whether the log is or was replicated to other masters.
    pub fn was_ever_replicated(&self) -> bool {
        !self.masters.is_empty()
    }

    /// Whether rejected requests go through the log. They must if another master can take over, because an
    /// earlier attempt of the request may still be on its way to that master.
    pub fn logs_rejections(&self) -> bool {
        self.masters.len() > 1 && self.rules.level >= cairn_core_types::levels::FAILOVER
    }

    /// Returns the number of voters, which is 0 for a master that never had peers.
    pub fn voters(&self) -> usize {
        self.masters.values().filter(|entry| entry.role == Role::Votes).count()
    }

    /// Whether `master` is a voter.
    pub fn has_vote(&self, master: u64) -> bool {
        self.masters.get(&master).is_some_and(|entry| entry.role == Role::Votes)
    }

    /// Checks that `identity` may change the membership of the Raft group.
    pub fn check_may_change_membership(identity: &Identity) -> Result<(), MasterError> {
        if permission::is_root(identity) {
            return Ok(());
        }
        Err(MasterError::denied("the masters", Denial::ChangeMasters))
    }

    /// Checks that a voter remains after `master` is removed.
    pub(super) fn check_voter_remains(&self, master: u64) -> Result<(), MasterError> {
        let is_other_voter = |(id, entry): (&u64, &MasterEntry)| *id != master && entry.role == Role::Votes;
        if self.masters.iter().any(is_other_voter) {
            return Ok(());
        }
        Err(MasterError::InvalidArgument("no other master is a voter: add one first".into()))
    }
}
