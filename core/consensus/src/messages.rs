//! Wire format of Raft messages. Cairn uses its own encoding, so that untrusted bytes never reach the `raft`
//! crate's decoder.

use bytes::Bytes;
use cairn_core_types::codec;
use cairn_core_types::consensus::Entry;
use protobuf::ProtobufEnum;
use raft::eraftpb::{self, Message, MessageType};
use serde::{Deserialize, Serialize};

use crate::record;

/// Decoding limit. It is far above the limit on the entries in one message, which only a single large entry
/// can exceed.
const MAX_DECODED_BYTES: usize = 16 * 1024 * 1024;

/// Upper bound on terms and log indexes.
const MAX_TERM_OR_INDEX: u64 = 1 << 62;
const APPEND: u8 = MessageType::MsgAppend as u8;

#[derive(Serialize, Deserialize)]
struct PeerMessage {
    kind: u8,
    to: u64,
    from: u64,
    term: u64,
    log_term: u64,
    index: u64,
    commit: u64,
    commit_term: u64,
    reject: bool,
    reject_hint: u64,
    context: Bytes,
    /// Term, op code and payload of the entries that follow `index`.
    entries: Vec<(u64, u8, Bytes)>,
}

/// Message types that masters exchange. All others are internal to the `raft` crate.
const KINDS: [MessageType; 9] = [
    MessageType::MsgAppend,
    MessageType::MsgAppendResponse,
    MessageType::MsgRequestVote,
    MessageType::MsgRequestVoteResponse,
    MessageType::MsgRequestPreVote,
    MessageType::MsgRequestPreVoteResponse,
    MessageType::MsgHeartbeat,
    MessageType::MsgHeartbeatResponse,
    MessageType::MsgTimeoutNow,
];

pub(crate) fn encode(message: &Message) -> Vec<u8> {
    let entry = |entry: &eraftpb::Entry| {
        let Entry { term, op, payload, .. } = record::from_raft_entry(entry);
        (term, op, payload)
    };
    codec::encode(&PeerMessage {
        kind: message.msg_type.value() as u8,
        to: message.to,
        from: message.from,
        term: message.term,
        log_term: message.log_term,
        index: message.index,
        commit: message.commit,
        commit_term: message.commit_term,
        reject: message.reject,
        reject_hint: message.reject_hint,
        context: message.context.clone(),
        entries: message.entries.iter().map(entry).collect(),
    })
}

/// Decodes a message. Returns `None` if it is malformed.
pub(crate) fn decode(bytes: &[u8]) -> Option<Message> {
    let peer_message: PeerMessage = codec::decode::<PeerMessage, MAX_DECODED_BYTES>(bytes).ok()?;
    let PeerMessage { term, log_term, index, commit, commit_term, reject_hint, .. } = peer_message;
    let terms = peer_message.entries.iter().map(|(term, ..)| *term);
    let mut numbers = [term, log_term, index, commit, commit_term, reject_hint].into_iter().chain(terms);
    // The `raft` crate increments these numbers, so they must not be near overflow.
    if numbers.any(|number| number > MAX_TERM_OR_INDEX)
        || peer_message.kind == APPEND && index > 0 && log_term == 0
    {
        return None;
    }
    let msg_type = MessageType::from_i32(peer_message.kind.into()).filter(|kind| KINDS.contains(kind))?;
    let mut message = Message { msg_type, ..Message::default() };
    message.to = peer_message.to;
    message.from = peer_message.from;
    message.term = peer_message.term;
    message.log_term = peer_message.log_term;
    message.index = peer_message.index;
    message.commit = peer_message.commit;
    message.commit_term = peer_message.commit_term;
    message.reject = peer_message.reject;
    message.reject_hint = peer_message.reject_hint;
    message.context = peer_message.context;
    let entries = peer_message.entries.into_iter().zip(peer_message.index.saturating_add(1)..);
    let entry = |((term, op, payload), index)| record::to_raft_entry(&Entry { index, term, op, payload });
    message.entries = entries.map(entry).collect::<Vec<eraftpb::Entry>>().into();
    Some(message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn raft_message_round_trips_and_corrupt_input_does_not_panic(
            kind in 0..KINDS.len(),
            numbers in proptest::array::uniform3(0..=MAX_TERM_OR_INDEX),
            entries in proptest::collection::vec((0..=MAX_TERM_OR_INDEX, 1..40_u8, proptest::collection::vec(any::<u8>(), 0..9)), 0..4),
            at in any::<prop::sample::Index>(),
            bit in 0..8,
        ) {
            let [term, index, commit] = numbers;
            let peer_message = PeerMessage {
                kind: KINDS[kind].value() as u8, to: 1, from: 2, term, log_term: 3, index, commit, commit_term: 4,
                reject: true, reject_hint: 6, context: vec![7].into(),
                entries: entries.into_iter().map(|(term, op, payload)| (term, op, payload.into())).collect(),
            };
            let bytes = codec::encode(&peer_message);
            prop_assert_eq!(encode(&decode(&bytes).expect("a valid message")), bytes.clone());
            let mut flipped = bytes.clone();
            flipped[at.index(bytes.len())] ^= 1_u8 << bit;
            decode(&flipped);
            decode(&bytes[..at.index(bytes.len())]);
        }
    }
}
