//! Tracks grants for the checkers that observe only messages.

use std::collections::BTreeMap;

use cairn_core::message::{Grant, MasterReply, Message};

/// The number of grants to remember. Older chunks were sealed long ago.
const MAX_GRANTS: usize = 4_096;

/// Returns the grant in a master's response, for an upload's chunk or a file's tail.
pub(crate) fn grant_in(message: &Message) -> Option<&Grant> {
    let Message::MasterReply { result: Ok(reply), .. } = message else { return None };
    let (MasterReply::Grant(grant) | MasterReply::Tail { grant, .. }) = reply else { return None };
    Some(grant)
}

/// Adds a grant. Returns the key of the oldest grant if that was evicted.
pub(crate) fn remember_grant<K: Ord>(grants: &mut BTreeMap<K, Grant>, key: K, grant: &Grant) -> Option<K> {
    grants.insert(key, grant.clone());
    if grants.len() > MAX_GRANTS { grants.pop_first().map(|(oldest, _)| oldest) } else { None }
}
