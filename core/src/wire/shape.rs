//! What must hold between the parts of one message, on whichever plane it travels: machines index and add without
//! asking again.

use crate::config::MAX_REPLICATION;
use crate::message::{ExtentPlan, Grant, GroupPlan};

/// A grant has 1 to [`MAX_REPLICATION`] members, an address for each, a token for each or none at all, and a quorum among them.
pub(super) fn grant(grant: &Grant) -> bool {
    let members = grant.members.len();
    (1..=usize::from(MAX_REPLICATION)).contains(&members)
        && grant.addresses.len() == members
        && (grant.tokens.is_empty() || grant.tokens.len() == members)
        && (1..=members).contains(&usize::from(grant.quorum))
}

/// An extent ends within the range of offsets, in its file and in its chunk.
pub(super) fn extent(extent: &ExtentPlan) -> bool {
    extent.file_offset.checked_add(extent.length).is_some()
        && extent.chunk_offset.checked_add(extent.length).is_some_and(|end| end <= extent.chunk.length)
}

/// The chunk is a member of its group, and all members are named or none.
pub(super) fn group(group: &GroupPlan) -> bool {
    usize::from(group.place) < group.code.width()
        && (group.members.is_empty() || group.members.len() == group.code.width())
}
