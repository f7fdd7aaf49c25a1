//! Late and duplicated messages. Order is preserved within a connection but not between connections: one may
//! stall, its sender may abandon it, reconnect or die, and a sender may repeat earlier messages.

use std::collections::{BTreeSet, VecDeque};

use cairn_core::id::{Address, ChunkId, ClientId, RequestId};
use cairn_core::message::{AppendMessage, Message};
use cairn_core::time::{Span, Time};

use super::{Connection, End};
use crate::event::{Event, LinkId};
use crate::node::NodeIx;
use crate::options::REMEMBERED_CLIENTS;
use crate::packet::WirePacket;
use crate::world::State;

/// Number of recent chunk streams that are remembered.
const RECORDED_STREAMS: usize = 32;
/// Messages remembered per stream: the one that opens the chunk, and its first records.
const MESSAGES: usize = 9;
/// Number of requests to masters that are remembered.
const REQUESTS: usize = 512;

/// Recorded messages, for later replay.
#[derive(Debug, Default)]
pub(super) struct ReplayLog {
    conversations: VecDeque<RecordedStream>,
    requests: VecDeque<Request>,
}

/// The messages that opened a chunk and wrote its first records.
#[derive(Clone, Debug)]
struct RecordedStream {
    from: NodeIx,
    to: NodeIx,
    chunk: ChunkId,
    parcels: Vec<WirePacket>,
}

/// A mutating request from a client to a master.
#[derive(Clone, Debug)]
struct Request {
    from: NodeIx,
    to: NodeIx,
    /// The incarnation of `to` that received it.
    life: u64,
    client: ClientId,
    request: RequestId,
    parcel: WirePacket,
}

/// How many times a message is transmitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transmissions {
    Never,
    Once,
    Twice,
}

impl ReplayLog {
    fn note_open(&mut self, from: NodeIx, to: NodeIx, chunk: ChunkId, parcel: &WirePacket) {
        if self.conversations.len() == RECORDED_STREAMS {
            self.conversations.pop_front();
        }
        self.conversations.push_back(RecordedStream { from, to, chunk, parcels: vec![parcel.clone()] });
    }

    fn note_data(&mut self, from: NodeIx, to: NodeIx, chunk: ChunkId, parcel: &WirePacket) {
        let same = |c: &&mut RecordedStream| c.chunk == chunk && c.from == from && c.to == to;
        if let Some(known) = self.conversations.iter_mut().rev().find(same)
            && known.parcels.len() < MESSAGES
        {
            known.parcels.push(parcel.clone());
        }
    }

    fn note_request(&mut self, request: Request) {
        if self.requests.len() == REQUESTS {
            self.requests.pop_front();
        }
        self.requests.push_back(request);
    }
}

impl State {
    /// Records a message for later replay, and decides how many times to transmit it now.
    pub(super) fn record_for_replay(
        &mut self,
        link: LinkId,
        message: &Message,
        parcel: &WirePacket,
    ) -> Transmissions {
        let Some(connection) = self.network.connections.get(&link) else { return Transmissions::Once };
        let (from, to) = (connection.ends[0].node, connection.ends[1].node);
        match message {
            Message::Append(
                AppendMessage::Open { grant, .. }
                | AppendMessage::OpenTail { grant, .. }
                | AppendMessage::Join { grant, .. },
            ) => {
                self.network.heard.note_open(from, to, grant.chunk, parcel);
            }
            Message::Append(
                AppendMessage::Data { chunk, .. }
                | AppendMessage::Merged { chunk, .. }
                | AppendMessage::Batch { chunk, .. },
            ) => {
                self.network.heard.note_data(from, to, *chunk, parcel);
                let link = self.network.link(from, to);
                let mut happens =
                    |chance: u32| chance > 0 && self.network.rng.chance(u64::from(chance), 1_000_000);
                if happens(link.repeat_per_million) {
                    return Transmissions::Twice;
                }
                if happens(link.omit_per_million) {
                    return Transmissions::Never;
                }
            }
            Message::MasterRequest { client, request, body, .. } if body.rules().changes => {
                let (client, request, parcel) = (*client, *request, parcel.clone());
                let life = self.nodes[usize::from(to)].life;
                self.network.heard.note_request(Request { from, to, life, client, request, parcel });
            }
            _ => {}
        }
        Transmissions::Once
    }

    fn links_from(&self, from: NodeIx, to: NodeIx) -> Vec<(LinkId, usize)> {
        let open = self.network.connections.iter().filter(|(_, c)| !c.broken);
        let ends = |c: &Connection| (c.ends[0].node, c.ends[1].node);
        open.filter_map(|(link, c)| match ends(c) {
            pair if pair == (from, to) => Some((*link, 0)),
            pair if pair == (to, from) => Some((*link, 1)),
            _ => None,
        })
        .collect()
    }

    /// Stalls everything that one node sends to another on their existing connections.
    pub(crate) fn stall(&mut self, from: NodeIx, to: NodeIx) {
        for (link, e) in self.links_from(from, to) {
            if let Some(connection) = self.network.connections.get_mut(&link) {
                connection.stalled[e] = true;
                self.faults.stalls += 1;
            }
        }
    }

    /// Ends the stalls from one node to another, or all stalls if `only` is `None`.
    pub(crate) fn end_stalls(&mut self, only: Option<(NodeIx, NodeIx)>) {
        for connection in self.network.connections.values_mut() {
            for e in [0, 1] {
                let pair = (connection.ends[e].node, connection.ends[1 - e].node);
                if only.is_none_or(|only| only == pair) {
                    connection.stalled[e] = false;
                }
            }
        }
    }

    /// Makes a node lose its connections to another, while its messages on them stay in flight.
    pub(crate) fn abandon(&mut self, now: Time, from: NodeIx, to: NodeIx) {
        for (link, e) in self.links_from(from, to) {
            let Some(connection) = self.network.connections.get(&link) else { continue };
            if connection.orphaned.is_some() || connection.ends[e].done || !connection.connected {
                continue;
            }
            self.orphan(now, link, e);
            let wait = self.network.latency(from, to);
            self.events.at(now + wait, Event::Lost { link, end: e as u8 });
        }
    }

    /// Stops end `e` from sending. The other end sees the close after all in-flight messages.
    fn orphan(&mut self, now: Time, link: LinkId, e: usize) {
        let Some(connection) = self.network.connections.get(&link) else { return };
        self.faults.zombies += u64::from(!connection.in_flight[e].is_empty());
        let sender = connection.ends[e].node;
        self.push(now, link, e as u8, sender, WirePacket::End, None);
        if let Some(connection) = self.network.connections.get_mut(&link) {
            connection.orphaned = Some(e as u8);
        }
    }

    /// Decides whether the kernel of a killed process still delivers its messages on a connection.
    pub(super) fn outlives(&mut self, now: Time, link: LinkId, node: NodeIx) -> bool {
        let Some(connection) = self.network.connections.get(&link) else { return false };
        let e = usize::from(connection.ends[0].node != node);
        let other = connection.ends[1 - e];
        if connection.broken || !connection.connected || other.done || other.node == node {
            return false;
        }
        if connection.orphaned.is_none() {
            if connection.ends[e].done || !self.network.rng.chance(1, 2) {
                return false;
            }
            self.orphan(now, link, e);
        }
        if let Some(connection) = self.network.connections.get_mut(&link) {
            connection.ends[e].done = true;
        }
        self.network.connections.get(&link).is_some_and(|c| c.orphaned == Some(e as u8))
    }

    /// Replays to `to` the open message and the first `records` records of a chunk: the `back`-th most recent
    /// stream that it received, restricted to `chunk` if given. The connection closes after `linger`. Returns
    /// the original sender, the chunk and the number of messages.
    pub(crate) fn replay(
        &mut self,
        now: Time,
        to: NodeIx,
        chunk: Option<ChunkId>,
        back: usize,
        records: usize,
        linger: Span,
    ) -> Option<(NodeIx, ChunkId, usize)> {
        let wanted = |c: &&RecordedStream| c.to == to && chunk.is_none_or(|chunk| chunk == c.chunk);
        let known: Vec<&RecordedStream> =
            self.network.heard.conversations.iter().rev().filter(wanted).collect();
        let RecordedStream { from, chunk, parcels, .. } =
            (*known.get(back.min(known.len().checked_sub(1)?))?).clone();
        let said = parcels.len().min(1 + records);
        self.faults.replays += 1;
        self.send_replay(now, from, to, parcels.into_iter().take(said), linger);
        Some((from, chunk, said))
    }

    /// Replays up to `count` mutating requests that this master process received, starting at the `back`-th
    /// most recent. Requests to earlier processes ended with their connections. Returns the sender and id of
    /// each.
    pub(crate) fn repeat_requests(
        &mut self,
        now: Time,
        to: NodeIx,
        back: usize,
        count: usize,
    ) -> Vec<(NodeIx, RequestId)> {
        let life = self.nodes[usize::from(to)].life;
        let heard = self.network.heard.requests.iter();
        let mut clients = BTreeSet::new();
        // Skip clients that the master may have evicted from its deduplication table: it would execute their
        // requests again.
        let is_known = |request: &&Request| {
            clients.insert(request.client);
            clients.len() <= REMEMBERED_CLIENTS as usize
        };
        let heard = heard.rev().filter(|r| r.to == to && r.life == life);
        let mut known: Vec<&Request> = heard.take_while(is_known).collect();
        known.reverse();
        let first = known.len().saturating_sub(back + 1);
        let again: Vec<Request> = known.into_iter().skip(first).take(count).cloned().collect();
        let mut asked = Vec::new();
        for Request { from, request, parcel, .. } in again {
            self.faults.repeats += 1;
            self.send_replay(now, from, to, std::iter::once(parcel), Span::from_ms(1_000));
            asked.push((from, request));
        }
        asked
    }

    pub(super) fn send_replay(
        &mut self,
        now: Time,
        from: NodeIx,
        to: NodeIx,
        parcels: impl Iterator<Item = WirePacket>,
        linger: Span,
    ) {
        let link = self.network.next_link;
        self.network.next_link += 1;
        let there = self.network.latency(from, to);
        let life = self.nodes[usize::from(to)].life;
        let ends = [End { node: from, life: u64::MAX, done: true }, End { node: to, life, done: false }];
        let address = Address(self.nodes[usize::from(to)].name.clone());
        let mut connection = Connection::new(ends, address, None, now);
        connection.orphaned = Some(0);
        let mut at = now + there;
        self.events.at(at, Event::Connect { link });
        for parcel in parcels {
            at = at + self.network.latency(from, to);
            connection.in_flight[0].push_back((parcel, None));
            self.events.at(at, Event::Arrive { link, from: 0 });
        }
        connection.in_flight[0].push_back((WirePacket::End, None));
        self.events.at(at + linger, Event::Arrive { link, from: 0 });
        self.network.connections.insert(link, connection);
    }
}
