//! Converts between operation log records and the `raft` crate's entries. Records that change the membership
//! become configuration changes.

use bytes::Bytes;
use cairn_core_catalog::command::membership_change;
use cairn_core_types::consensus::{Entry, MembershipChange};
use protobuf::Message;
use raft::eraftpb::{self, ConfChange, ConfChangeType, EntryType};

/// Concatenates op code and payload. The first entry of a term has neither.
fn encode_record(op: u8, payload: &[u8]) -> Vec<u8> {
    if op == 0 { Vec::new() } else { [&[op], payload].concat() }
}

fn decode_record(data: &Bytes) -> (u8, Bytes) {
    match data.split_first() {
        Some((op, _)) => (*op, data.slice(1..)),
        None => (0, Bytes::new()),
    }
}

/// Returns the configuration change for a record that changes the membership. Its context holds the record
/// itself.
pub(crate) fn conf_change(op: u8, payload: &[u8]) -> Option<ConfChange> {
    let (kind, master) = match membership_change(op, payload)? {
        MembershipChange::RoleAssigned { master, votes: true } => (ConfChangeType::AddNode, master),
        MembershipChange::RoleAssigned { master, votes: false } => (ConfChangeType::AddLearnerNode, master),
        MembershipChange::Gone { master } => (ConfChangeType::RemoveNode, master),
    };
    let context = encode_record(op, payload).into();
    let mut change = ConfChange { node_id: master, context, ..ConfChange::default() };
    change.set_change_type(kind);
    Some(change)
}

/// Returns the configuration change in an entry, if it has one.
pub(crate) fn conf_change_in(entry: &eraftpb::Entry) -> Option<ConfChange> {
    let is_change = entry.get_entry_type() == EntryType::EntryConfChange;
    // These bytes always come from `write` below, never from the network.
    if is_change { ConfChange::parse_from_bytes(&entry.data).ok() } else { None }
}

pub(crate) fn from_raft_entry(entry: &eraftpb::Entry) -> Entry {
    let (op, payload) = match conf_change_in(entry) {
        Some(change) => decode_record(&change.context),
        None => decode_record(&entry.data),
    };
    Entry { index: entry.index, term: entry.term, op, payload }
}

pub(crate) fn to_raft_entry(entry: &Entry) -> eraftpb::Entry {
    let mut raft_entry = eraftpb::Entry { index: entry.index, term: entry.term, ..Default::default() };
    match conf_change(entry.op, &entry.payload) {
        Some(change) => {
            raft_entry.set_entry_type(EntryType::EntryConfChange);
            raft_entry.data = change.write_to_bytes().expect("a membership change can be encoded").into();
        }
        None => raft_entry.data = entry_data(entry.op, &entry.payload).into(),
    }
    raft_entry
}

/// Returns the entry data for a record that does not change the membership.
pub(crate) fn entry_data(op: u8, payload: &[u8]) -> Vec<u8> {
    encode_record(op, payload)
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_core_catalog::command::{Change, Command, Role};
    use cairn_core_types::id::Address;
    use cairn_core_types::time::UnixMs;

    #[test]
    fn records_round_trip_and_membership_changes_are_recognized() {
        let address = Address::new("m2:7400");
        let set_master = |role| Change::SetMaster { master: 7, address: address.clone(), role };
        for (change, kind) in [
            (Change::Start {}, None),
            (set_master(Role::Votes), Some(ConfChangeType::AddNode)),
            (set_master(Role::Joins), Some(ConfChangeType::AddLearnerNode)),
            (Change::RemoveMaster { master: 7 }, Some(ConfChangeType::RemoveNode)),
        ] {
            let (op, payload) = Command { origin: None, at: UnixMs(3), change, client_time: None }.encode();
            let entry = Entry { index: 4, term: 5, op, payload: payload.into() };
            let raft_entry = to_raft_entry(&entry);
            assert_eq!(from_raft_entry(&raft_entry), entry);
            let found = conf_change_in(&raft_entry).map(|change| (change.node_id, change.get_change_type()));
            assert_eq!(found, kind.map(|kind| (7, kind)));
        }
        let first = Entry { index: 1, term: 2, op: 0, payload: Bytes::new() };
        assert_eq!(from_raft_entry(&to_raft_entry(&first)), first);
    }
}
