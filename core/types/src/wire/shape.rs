//! Consistency checks that the decoders of both planes apply to a message. The state machines rely on them to
//! index and add without further checks.

use crate::config::MAX_REPLICATION;
use crate::message::{ExtentPlan, Grant, GroupPlan};

/// Checks that a grant has 1 to [`MAX_REPLICATION`] replicas, one address per replica, one token per replica
/// or none at all, and an attainable quorum.
pub(super) fn is_valid_grant(grant: &Grant) -> bool {
    let replicas = grant.members.len();
    (1..=usize::from(MAX_REPLICATION)).contains(&replicas)
        && grant.addresses.len() == replicas
        && (grant.tokens.is_empty() || grant.tokens.len() == replicas)
        && (1..=replicas).contains(&usize::from(grant.quorum))
}

/// Checks that an extent's end does not overflow and, unless it is a hole, lies within its chunk.
pub(super) fn is_valid_extent(extent: &ExtentPlan) -> bool {
    extent.file_offset.checked_add(extent.length).is_some()
        && extent
            .chunk_offset
            .checked_add(extent.length)
            .is_some_and(|end| extent.is_hole || end <= extent.chunk.length)
}

/// Checks that the shard index is within the stripe, and that either all shards or none are listed.
pub(super) fn is_valid_stripe(stripe: &GroupPlan) -> bool {
    usize::from(stripe.place) < stripe.code.width()
        && (stripe.members.is_empty() || stripe.members.len() == stripe.code.width())
}
