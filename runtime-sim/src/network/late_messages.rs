//! Late and duplicated messages. Order is preserved within a connection but not between connections: one may
//! stall, its sender may abandon it, reconnect or die, and a sender may repeat earlier messages.

use std::collections::{BTreeSet, VecDeque};

use cairn_core::id::{Address, ChunkId, ClientId, RequestId};
use cairn_core::message::{AppendMessage, Message};
use cairn_core::time::{Span, Time};

use super::{Connection, End, REPLAYED_INCARNATION};
use crate::event::{Event, LinkId};
use crate::node::NodeIndex;
use crate::options::REMEMBERED_CLIENTS;
use crate::packet::WirePacket;
use crate::world::State;

/// Number of recent chunk streams that are remembered.
const RECORDED_STREAMS: usize = 32;
/// Messages remembered per stream: the one that opens the chunk, and its first records.
const MESSAGES_PER_STREAM: usize = 9;
/// Number of requests to masters that are remembered.
const RECORDED_REQUESTS: usize = 512;

/// Recorded messages, for later replay.
#[derive(Debug, Default)]
pub(super) struct ReplayLog {
    streams: VecDeque<RecordedStream>,
    requests: VecDeque<RecordedRequest>,
}

/// The messages that opened a chunk and wrote its first records.
#[derive(Clone, Debug)]
struct RecordedStream {
    from: NodeIndex,
    to: NodeIndex,
    chunk: ChunkId,
    packets: Vec<WirePacket>,
}

/// A mutating request from a client to a master.
#[derive(Clone, Debug)]
struct RecordedRequest {
    from: NodeIndex,
    to: NodeIndex,
    /// The incarnation of `to` that received it.
    incarnation: u64,
    client: ClientId,
    request: RequestId,
    packet: WirePacket,
}

/// How many times a message is transmitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transmissions {
    Never,
    Once,
    Twice,
}

impl ReplayLog {
    fn record_open(&mut self, from: NodeIndex, to: NodeIndex, chunk: ChunkId, packet: &WirePacket) {
        if self.streams.len() == RECORDED_STREAMS {
            self.streams.pop_front();
        }
        self.streams.push_back(RecordedStream { from, to, chunk, packets: vec![packet.clone()] });
    }

    fn record_data(&mut self, from: NodeIndex, to: NodeIndex, chunk: ChunkId, packet: &WirePacket) {
        let is_same_stream =
            |stream: &&mut RecordedStream| stream.chunk == chunk && stream.from == from && stream.to == to;
        if let Some(stream) = self.streams.iter_mut().rev().find(is_same_stream)
            && stream.packets.len() < MESSAGES_PER_STREAM
        {
            stream.packets.push(packet.clone());
        }
    }

    fn record_request(&mut self, request: RecordedRequest) {
        if self.requests.len() == RECORDED_REQUESTS {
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
        packet: &WirePacket,
    ) -> Transmissions {
        let Some(connection) = self.network.connections.get(&link) else { return Transmissions::Once };
        let from = connection.ends[0].node;
        let to = connection.ends[1].node;
        match message {
            Message::Append(
                AppendMessage::Open { grant, .. }
                | AppendMessage::OpenTail { grant, .. }
                | AppendMessage::Join { grant, .. },
            ) => {
                self.network.replay_log.record_open(from, to, grant.chunk, packet);
            }
            Message::Append(
                AppendMessage::Data { chunk, .. }
                | AppendMessage::Merged { chunk, .. }
                | AppendMessage::Batch { chunk, .. },
            ) => {
                self.network.replay_log.record_data(from, to, *chunk, packet);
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
                let incarnation = self.nodes[usize::from(to)].incarnation;
                self.network.replay_log.record_request(RecordedRequest {
                    from,
                    to,
                    incarnation,
                    client: *client,
                    request: *request,
                    packet: packet.clone(),
                });
            }
            _ => {}
        }
        Transmissions::Once
    }

    fn links_from(&self, from: NodeIndex, to: NodeIndex) -> Vec<(LinkId, usize)> {
        let open = self.network.connections.iter().filter(|(_, connection)| !connection.broken);
        let ends = |connection: &Connection| (connection.ends[0].node, connection.ends[1].node);
        open.filter_map(|(link, connection)| match ends(connection) {
            pair if pair == (from, to) => Some((*link, 0)),
            pair if pair == (to, from) => Some((*link, 1)),
            _ => None,
        })
        .collect()
    }

    /// Stalls everything that one node sends to another on their existing connections.
    pub(crate) fn stall(&mut self, from: NodeIndex, to: NodeIndex) {
        for (link, side) in self.links_from(from, to) {
            if let Some(connection) = self.network.connections.get_mut(&link) {
                connection.stalled[side] = true;
                self.faults.stalls += 1;
            }
        }
    }

    /// Ends the stalls from one node to another, or all stalls if `only` is `None`.
    pub(crate) fn end_stalls(&mut self, only: Option<(NodeIndex, NodeIndex)>) {
        for connection in self.network.connections.values_mut() {
            for side in [0, 1] {
                let pair = (connection.ends[side].node, connection.ends[1 - side].node);
                if only.is_none_or(|only| only == pair) {
                    connection.stalled[side] = false;
                }
            }
        }
    }

    /// Makes a node lose its connections to another, while its messages on them stay in flight.
    pub(crate) fn abandon(&mut self, now: Time, from: NodeIndex, to: NodeIndex) {
        for (link, side) in self.links_from(from, to) {
            let Some(connection) = self.network.connections.get(&link) else { continue };
            if connection.orphaned.is_some() || connection.ends[side].is_closed || !connection.connected {
                continue;
            }
            self.orphan(now, link, side);
            let delay = self.network.latency(from, to);
            self.events.at(now + delay, Event::Lost { link, end: side as u8 });
        }
    }

    /// Stops end `side` from sending. The other end sees the close after all in-flight messages.
    fn orphan(&mut self, now: Time, link: LinkId, side: usize) {
        let Some(connection) = self.network.connections.get(&link) else { return };
        self.faults.zombies += u64::from(!connection.in_flight[side].is_empty());
        let sender = connection.ends[side].node;
        self.transmit(now, link, side as u8, sender, WirePacket::End, None);
        if let Some(connection) = self.network.connections.get_mut(&link) {
            connection.orphaned = Some(side as u8);
        }
    }

    /// Decides whether the kernel of a killed process still delivers its messages on a connection.
    pub(super) fn delivers_after_kill(&mut self, now: Time, link: LinkId, node: NodeIndex) -> bool {
        let Some(connection) = self.network.connections.get(&link) else { return false };
        let side = usize::from(connection.ends[0].node != node);
        let other = connection.ends[1 - side];
        if connection.broken || !connection.connected || other.is_closed || other.node == node {
            return false;
        }
        if connection.orphaned.is_none() {
            if connection.ends[side].is_closed || !self.network.rng.chance(1, 2) {
                return false;
            }
            self.orphan(now, link, side);
        }
        if let Some(connection) = self.network.connections.get_mut(&link) {
            connection.ends[side].is_closed = true;
        }
        self.network.connections.get(&link).is_some_and(|connection| connection.orphaned == Some(side as u8))
    }

    /// Replays to `to` the open message and the first `records` records of a chunk: the `recency`-th most
    /// recent stream that it received, restricted to `chunk` if given. The connection closes after `linger`.
    /// Returns the original sender, the chunk and the number of messages.
    pub(crate) fn replay(
        &mut self,
        now: Time,
        to: NodeIndex,
        chunk: Option<ChunkId>,
        recency: usize,
        records: usize,
        linger: Span,
    ) -> Option<(NodeIndex, ChunkId, usize)> {
        let is_candidate =
            |stream: &&RecordedStream| stream.to == to && chunk.is_none_or(|chunk| chunk == stream.chunk);
        let streams: Vec<&RecordedStream> =
            self.network.replay_log.streams.iter().rev().filter(is_candidate).collect();
        let oldest = streams.len().checked_sub(1)?;
        let RecordedStream { from, chunk, packets, .. } = streams[recency.min(oldest)].clone();
        let count = packets.len().min(1 + records);
        self.faults.replays += 1;
        self.send_replay(now, from, to, packets.into_iter().take(count), linger);
        Some((from, chunk, count))
    }

    /// Replays up to `count` mutating requests that this master process received, starting at the
    /// `recency`-th most recent. Requests to earlier processes ended with their connections. Returns the
    /// sender and id of each.
    pub(crate) fn repeat_requests(
        &mut self,
        now: Time,
        to: NodeIndex,
        recency: usize,
        count: usize,
    ) -> Vec<(NodeIndex, RequestId)> {
        let incarnation = self.nodes[usize::from(to)].incarnation;
        let received = self.network.replay_log.requests.iter();
        let mut clients = BTreeSet::new();
        // Skip clients that the master may have evicted from its deduplication table: it would execute their
        // requests again.
        let is_remembered = |request: &&RecordedRequest| {
            clients.insert(request.client);
            clients.len() <= REMEMBERED_CLIENTS as usize
        };
        let received =
            received.rev().filter(|request| request.to == to && request.incarnation == incarnation);
        let mut candidates: Vec<&RecordedRequest> = received.take_while(is_remembered).collect();
        candidates.reverse();
        let first = candidates.len().saturating_sub(recency + 1);
        let selected: Vec<RecordedRequest> =
            candidates.into_iter().skip(first).take(count).cloned().collect();
        let mut replayed = Vec::new();
        for RecordedRequest { from, request, packet, .. } in selected {
            self.faults.repeats += 1;
            self.send_replay(now, from, to, std::iter::once(packet), Span::from_ms(1_000));
            replayed.push((from, request));
        }
        replayed
    }

    pub(super) fn send_replay(
        &mut self,
        now: Time,
        from: NodeIndex,
        to: NodeIndex,
        packets: impl Iterator<Item = WirePacket>,
        linger: Span,
    ) {
        let link = self.network.next_link;
        self.network.next_link += 1;
        let outbound = self.network.latency(from, to);
        let incarnation = self.nodes[usize::from(to)].incarnation;
        let ends = [
            End { node: from, incarnation: REPLAYED_INCARNATION, is_closed: true },
            End { node: to, incarnation, is_closed: false },
        ];
        let address = Address(self.nodes[usize::from(to)].name.clone());
        let mut connection = Connection::new(ends, address, None, now);
        connection.orphaned = Some(0);
        let mut at = now + outbound;
        self.events.at(at, Event::Connect { link });
        for packet in packets {
            at = at + self.network.latency(from, to);
            connection.in_flight[0].push_back((packet, None));
            self.events.at(at, Event::Arrive { link, from: 0 });
        }
        connection.in_flight[0].push_back((WirePacket::End, None));
        self.events.at(at + linger, Event::Arrive { link, from: 0 });
        self.network.connections.insert(link, connection);
    }
}
