//! Consistency checks that the decoders of both planes apply to a message. The state machines rely on them to
//! index and add without further checks.

use crate::config::MAX_REPLICATION;
use crate::message::{ExtentPlan, Grant, GroupPlan};

/// Checks that a grant has 1 to [`MAX_REPLICATION`] replicas, one address per replica, one token per replica
/// or none at all, and an attainable quorum.
pub(super) fn grant(grant: &Grant) -> bool {
    let members = grant.members.len();
    (1..=usize::from(MAX_REPLICATION)).contains(&members)
        && grant.addresses.len() == members
        && (grant.tokens.is_empty() || grant.tokens.len() == members)
        && (1..=members).contains(&usize::from(grant.quorum))
}

/// Checks that an extent's end does not overflow and lies within its chunk.
pub(super) fn extent(extent: &ExtentPlan) -> bool {
    extent.file_offset.checked_add(extent.length).is_some()
        && extent.chunk_offset.checked_add(extent.length).is_some_and(|end| end <= extent.chunk.length)
}

/// Checks that the shard index is within the stripe, and that either all shards or none are listed.
pub(super) fn group(group: &GroupPlan) -> bool {
    usize::from(group.place) < group.code.width()
        && (group.members.is_empty() || group.members.len() == group.code.width())
}
