//! The masters that agree on the log: none of them is named as long as there is only one.

use alloc::collections::BTreeMap;
use serde::{Deserialize, Serialize};

use super::Catalog;
use super::names::permission;
use crate::error::MasterError;
use crate::id::Address;
use crate::master::command::Role;
use crate::message::{Identity, Lineage, LogPosition};
use crate::time::UnixMs;

/// A master that belongs to the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Seat {
    /// Where the others dial it.
    pub address: Address,
    /// What it has a say in.
    pub role: Role,
}

/// All masters, by their ids.
pub(super) type Masters = BTreeMap<u64, Seat>;

impl Catalog {
    /// When an operator last had this log go on without others that had more.
    pub fn adopted(&self) -> Option<UnixMs> {
        self.history.adopted()
    }

    /// Which history of the cluster this log is, and when a client last changed it.
    pub(in crate::master) fn lineage(&self) -> Lineage {
        Lineage { accepted: self.adopted(), changed: self.last_client_change }
    }

    /// When this log was accepted, if other masters shared it. They may have been unreachable, not lost.
    pub(in crate::master) fn left_group_at(&self) -> Option<UnixMs> {
        self.adopted().filter(|_| self.term > 0)
    }

    /// Whether an operator has accepted this log in place of others, and most chunkservers have not told since what they have: whatever others
    /// gave out until now, his word counts more. It ends with the next record that says by which rules the log is meant.
    pub(in crate::master) fn is_newly_accepted(&self) -> bool {
        self.newly_accepted
    }

    /// The last record before an operator had this log go on without others, and when that was.
    pub(in crate::master) fn parted_at(&self) -> Option<(u64, UnixMs)> {
        self.history.parted_at()
    }

    /// Whether the log will have come by a position once all that it has counts: it ends with the record `last`, and `later` runs have begun.
    pub(in crate::master) fn will_have_come_by(
        &self,
        position: LogPosition,
        later: impl Iterator<Item = (u64, UnixMs)>,
        last: u64,
    ) -> bool {
        self.history.will_contain(position, later, last)
    }

    /// The masters that agree on the log. None for a master that never had others.
    pub fn masters(&self) -> &BTreeMap<u64, Seat> {
        &self.masters
    }

    /// Whether the log is agreed on with others, or was.
    pub(in crate::master) fn has_masters(&self) -> bool {
        !self.masters.is_empty()
    }

    /// Masters that have a vote; none where there never were others.
    pub(in crate::master) fn voters(&self) -> usize {
        self.masters.values().filter(|seat| seat.role == Role::Votes).count()
    }

    /// Whether a master has a vote.
    pub(in crate::master) fn has_vote(&self, master: u64) -> bool {
        self.masters.get(&master).is_some_and(|seat| seat.role == Role::Votes)
    }

    /// Whether a user may change which masters there are.
    pub(in crate::master) fn may_seat(identity: &Identity) -> Result<(), MasterError> {
        if permission::is_root(identity) {
            return Ok(());
        }
        Err(permission::denied("the masters", "root, to change which there are"))
    }

    /// Somebody must be there to vote.
    pub(super) fn check_unseat(&self, master: u64) -> Result<(), MasterError> {
        let votes = |(id, seat): (&u64, &Seat)| *id != master && seat.role == Role::Votes;
        if self.masters.iter().any(votes) {
            return Ok(());
        }
        Err(MasterError::InvalidArgument("no other master has a vote: add one first".into()))
    }
}
