//! Grants, as those follow them who see messages only.

use std::collections::BTreeMap;

use cairn_core::message::{Grant, MasterReply, Message};

/// Grants that are remembered; older chunks have been settled long since.
const KEPT: usize = 4_096;

/// The grant that a master gives with a message, of a chunk of an upload or of a file's tail.
pub(crate) fn granted(message: &Message) -> Option<&Grant> {
    let Message::MasterReply { result: Ok(reply), .. } = message else { return None };
    let (MasterReply::Grant(grant) | MasterReply::Tail { grant, .. }) = reply else { return None };
    Some(grant)
}

/// Adds a grant. Returns the key of the oldest one, if that is forgotten for it.
pub(super) fn remember<K: Ord>(grants: &mut BTreeMap<K, Grant>, key: K, grant: &Grant) -> Option<K> {
    grants.insert(key, grant.clone());
    if grants.len() > KEPT { grants.pop_first().map(|(oldest, _)| oldest) } else { None }
}
