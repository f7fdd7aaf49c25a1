//! Wire format of Raft messages. Cairn uses its own encoding, so that untrusted bytes never reach the `raft`
//! crate's decoder.

use bytes::Bytes;
use cairn_core::codec;
use cairn_core::consensus::Entry;
use protobuf::ProtobufEnum;
use raft::eraftpb::{self, Message, MessageType};
use serde::{Deserialize, Serialize};

use crate::record;

/// Decoding limit. It is far above the limit on the entries in one message, which only a single large entry
/// can exceed.
const MOST_BYTES: usize = 16 * 1024 * 1024;

/// Upper bound on terms and log indexes.
const MOST: u64 = 1 << 62;
const APPEND: u8 = MessageType::MsgAppend as u8;

#[derive(Serialize, Deserialize)]
struct Letter {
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

pub(crate) fn write(message: &Message) -> Vec<u8> {
    let entry = |entry: &eraftpb::Entry| {
        let Entry { term, op, payload, .. } = record::read(entry);
        (term, op, payload)
    };
    codec::encode(&Letter {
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
pub(crate) fn read(bytes: &[u8]) -> Option<Message> {
    let letter: Letter = codec::decode::<Letter, MOST_BYTES>(bytes).ok()?;
    let Letter { term, log_term, index, commit, commit_term, reject_hint, .. } = letter;
    let terms = letter.entries.iter().map(|(term, ..)| *term);
    let mut numbers = [term, log_term, index, commit, commit_term, reject_hint].into_iter().chain(terms);
    // The `raft` crate increments these numbers, so they must not be near overflow.
    if numbers.any(|number| number > MOST) || letter.kind == APPEND && index > 0 && log_term == 0 {
        return None;
    }
    let msg_type = MessageType::from_i32(letter.kind.into()).filter(|kind| KINDS.contains(kind))?;
    let mut message = Message { msg_type, ..Message::default() };
    (message.to, message.from, message.term) = (letter.to, letter.from, letter.term);
    (message.log_term, message.index) = (letter.log_term, letter.index);
    (message.commit, message.commit_term) = (letter.commit, letter.commit_term);
    (message.reject, message.reject_hint, message.context) =
        (letter.reject, letter.reject_hint, letter.context);
    let entries = letter.entries.into_iter().zip(letter.index.saturating_add(1)..);
    let entry = |((term, op, payload), index)| record::write(&Entry { index, term, op, payload });
    message.entries = entries.map(entry).collect::<Vec<eraftpb::Entry>>().into();
    Some(message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_letter_comes_back_and_other_bytes_are_none_or_one(
            (kind, term, index, commit) in (0..KINDS.len(), 0..=MOST, any::<u32>(), 0..=MOST),
            entries in proptest::collection::vec((0..=MOST, 1..40_u8, proptest::collection::vec(any::<u8>(), 0..9)), 0..4),
            (at, bit) in (any::<prop::sample::Index>(), 0..8),
        ) {
            let letter = Letter {
                kind: KINDS[kind].value() as u8, to: 1, from: 2, term, log_term: 3, index: index.into(), commit, commit_term: 4,
                reject: true, reject_hint: 6, context: vec![7].into(),
                entries: entries.into_iter().map(|(term, op, payload)| (term, op, payload.into())).collect(),
            };
            let bytes = codec::encode(&letter);
            prop_assert_eq!(write(&read(&bytes).expect("a valid message")), bytes.clone());
            let mut flipped = bytes.clone();
            flipped[at.index(bytes.len())] ^= 1_u8 << bit;
            read(&flipped);
            read(&bytes[..at.index(bytes.len())]);
        }
    }
}
