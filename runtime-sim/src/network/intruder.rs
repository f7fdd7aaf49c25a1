//! A simulated unauthorized peer that has seen other nodes' requests to chunkservers and resends them with
//! changes. It receives no responses.

use std::collections::VecDeque;
use std::ops::Range;

use cairn_core::access::{TOKEN_BYTES, Ticket, Token, Tokens};
use cairn_core::id::{ChunkId, ChunkVersion};
use cairn_core::message::{AppendMessage, Grant, Message, ReadMessage};
use cairn_core::time::{Span, Time};

use crate::node::NodeIndex;
use crate::packet::WirePacket;
use crate::world::State;

/// Number of earliest messages, and of latest messages, that are remembered.
const MAX_CAPTURED: usize = 64;
/// Number of old messages that are replayed.
const REPLAYED_MESSAGES: usize = 8;
/// Number of range-limited tokens whose boundaries are probed.
const PROBED_RANGES: usize = 3;
/// Far beyond any chunk id that a run allocates.
const UNALLOCATED_CHUNK_OFFSET: u64 = 1 << 40;

/// Captured messages that carry tokens, with their destinations.
#[derive(Debug, Default)]
pub(super) struct CapturedTokens {
    first: Vec<(NodeIndex, Message)>,
    latest: VecDeque<(NodeIndex, Message)>,
}

impl CapturedTokens {
    /// Records a message if it carries a token.
    pub(super) fn capture(&mut self, to: NodeIndex, message: &Message) {
        if message.token().is_none() {
            return;
        }
        if self.first.len() < MAX_CAPTURED {
            self.first.push((to, message.clone()));
        }
        if self.latest.len() == MAX_CAPTURED {
            self.latest.pop_front();
        }
        self.latest.push_back((to, message.clone()));
    }

    /// Returns the messages that the intruder sends to `to`.
    fn attempts(&self, to: NodeIndex) -> Vec<Message> {
        let sent_to_target =
            || self.latest.iter().rev().filter(|(node, _)| *node == to).map(|(_, message)| message);
        let mut attempts = Vec::new();
        if let Some(read) = sent_to_target().find(|message| matches!(message, Message::Read(_))) {
            let others = self.latest.iter().rev();
            let other_chunk = sent_to_target()
                .find(|other| chunk_read_by(other).is_some_and(|chunk| Some(chunk) != chunk_read_by(read)));
            let other_server = others.filter(|(node, _)| *node != to).map(|(_, message)| message);
            let tokens = [None, read.token().and_then(with_flipped_mac)].into_iter();
            let misused = other_chunk.into_iter().chain(other_server.take(1)).map(Message::token);
            attempts.extend(tokens.chain(misused).filter_map(|token| with_token(read, token)));
        }
        let has_byte_range =
            |message: &&Message| message.token().is_some_and(|token| token.window().is_some());
        for read in sent_to_target().filter(has_byte_range).take(PROBED_RANGES) {
            attempts.extend(reads_outside_range(read));
        }
        if let Some(decode) =
            sent_to_target().find(|message| matches!(message, Message::Read(ReadMessage::Decode { .. })))
        {
            attempts.extend(forged_decodes(decode));
        }
        attempts.extend(
            self.latest
                .iter()
                .rev()
                .find_map(|(_, message)| with_ticket_tokens(message))
                .into_iter()
                .flatten(),
        );
        if let Some(Message::Append(open)) =
            sent_to_target().find(|message| matches!(message, Message::Append(_)))
        {
            attempts.extend(forged_open(open, |grant| grant.tokens = Tokens::default()));
            attempts.extend(forged_open(open, |_| {}));
        }
        let old =
            self.first.iter().filter(|(node, message)| *node == to && matches!(message, Message::Read(_)));
        attempts.extend(old.take(REPLAYED_MESSAGES).map(|(_, message)| message.clone()));
        attempts
    }
}

fn chunk_read_by(message: &Message) -> Option<ChunkId> {
    match message {
        Message::Read(ReadMessage::Request { chunk, .. } | ReadMessage::Next { chunk, .. }) => Some(*chunk),
        _ => None,
    }
}

/// Returns the token with one bit of its MAC flipped.
fn with_flipped_mac(token: Token) -> Option<Token> {
    let mut bytes = token.to_bytes();
    bytes[TOKEN_BYTES - 1] ^= 1;
    Tokens::from_bytes(&bytes)?.at(0)
}

/// Returns reads just outside a token's byte range and of other chunk versions, with the original token and
/// with one that claims a wider range.
fn reads_outside_range(message: &Message) -> Vec<Message> {
    let Message::Read(ReadMessage::Request { read, chunk, version, token: Some(token), .. }) = *message
    else {
        return Vec::new();
    };
    let Some(window) = token.window() else { return Vec::new() };
    let first = window.start;
    let length = window.len() as u32;
    let mut wider = token.to_bytes();
    wider[1..5].fill(0);
    let wider = Tokens::from_bytes(&wider).and_then(|tokens| tokens.at(0));
    let reads = [
        (version, first.saturating_sub(1), length, Some(token)),
        (version, window.end - 1, 2, Some(token)),
        (version, 0, 1, wider),
        (version.next(), first, 1, Some(token)),
        (ChunkVersion(version.0 - 1), first, 1, Some(token)),
    ];
    let request = |(version, offset, length, token): (_, u32, _, _)| {
        ReadMessage::Request { read, chunk, version, offset: offset.into(), length, token }.into()
    };
    reads.into_iter().map(request).collect()
}

/// A decode request with a false description of the stripe, or for bytes outside its token's range.
fn forged_decodes(message: &Message) -> Vec<Message> {
    type TicketTampering = fn(&mut Ticket, &mut u64, Range<u32>);
    let tamperings: [TicketTampering; 5] = [
        |ticket, _, _| ticket.wanted = (ticket.wanted + 1) % ticket.code.data,
        |ticket, _, _| {
            let last = ticket.shards.len() - 1;
            ticket.shards.swap(last - 1, last);
        },
        |ticket, _, _| {
            ticket
                .shards
                .iter_mut()
                .filter(|shard| !shard.sources.is_empty())
                .take(1)
                .for_each(|shard| shard.length = 0)
        },
        |_, offset, window| *offset = window.end.into(),
        |_, offset, window| *offset = window.start.saturating_sub(1).into(),
    ];
    let forge = |tamper: TicketTampering| {
        let mut forged = message.clone();
        let Message::Read(ReadMessage::Decode { offset, length, token, ticket, .. }) = &mut forged else {
            return None;
        };
        tamper(ticket, offset, (*token)?.window()?);
        *length = 1;
        Some(forged)
    };
    tamperings.into_iter().filter_map(forge).collect()
}

/// Direct reads of the other shards of a stripe, with the encrypted tokens from a decode request.
fn with_ticket_tokens(message: &Message) -> Option<Vec<Message>> {
    let Message::Read(ReadMessage::Decode { read, offset, ticket, .. }) = message else { return None };
    let reads = ticket.shards.iter().filter_map(|shard| {
        let chunk = shard.chunk;
        let version = shard.version;
        let token = shard.sources.first()?.token;
        Some(ReadMessage::Request { read: *read, chunk, version, offset: *offset, length: 1, token }.into())
    });
    Some(reads.collect())
}

fn with_token(message: &Message, replacement: Option<Token>) -> Option<Message> {
    let mut message = message.clone();
    let Message::Read(
        ReadMessage::Request { token, .. }
        | ReadMessage::Next { token, .. }
        | ReadMessage::Decode { token, .. },
    ) = &mut message
    else {
        return None;
    };
    *token = replacement;
    Some(message)
}

/// Returns a message that opens a chunk that was never granted, based on another chunk's grant.
fn forged_open(open: &AppendMessage, change: impl FnOnce(&mut Grant)) -> Option<Message> {
    let mut open = open.clone();
    let (AppendMessage::Open { grant, .. }
    | AppendMessage::OpenTail { grant, .. }
    | AppendMessage::Join { grant, .. }) = &mut open
    else {
        return None;
    };
    grant.chunk = ChunkId(grant.chunk.0 + UNALLOCATED_CHUNK_OFFSET);
    change(grant);
    Some(open.into())
}

impl State {
    /// Sends all of the intruder's attempts to a chunkserver, each on its own connection. Returns their
    /// number.
    pub(crate) fn intrude(&mut self, now: Time, to: NodeIndex) -> usize {
        let attempts = self.network.captured_tokens.attempts(to);
        for attempt in &attempts {
            self.faults.intrusions += 1;
            self.send_replay(now, to, to, std::iter::once(WirePacket::encode(attempt)), Span::from_ms(100));
        }
        attempts.len()
    }
}
