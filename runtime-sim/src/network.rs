//! The simulated network. This is the complete fault model:
//!
//! - **Connections** deliver messages in order in each direction, each with a random latency. Connecting
//!   takes a round trip.
//! - **Refusal.** If no process runs at the address, the connection fails after a round trip. If the machine
//!   has no power, it fails after a connect timeout.
//! - **Reset.** In-flight messages are lost in both directions. Each end finds out independently, and what it
//!   sends until then is dropped. A dead process resets its connections; after a power cut, the peers find
//!   out only after a delay.
//! - **Partition**, in one or both directions. Messages are held as TCP holds them, and arrive late if it
//!   heals in time. After a random time, TCP gives up and the connection is reset. Connection attempts time
//!   out if either direction is cut.
//! - **Blocked port.** Like a partition, but only for the connections that other nodes open to one node. The
//!   connections that the node opens itself work.
//! - **Slow and lossy links.** A lost packet is retransmitted, which delays it and those behind it.
//! - **Corruption.** One bit of a data frame is flipped. The receiver must close the connection; if it
//!   accepts the frame, the run fails.
//! - **Close.** Messages sent earlier arrive, and then the other end loses the connection. Half of the time
//!   this also holds for a killed process, whose kernel still delivers them.
//! - **Stall** (`network/late_messages.rs`). One direction of the existing connections stops delivering while
//!   others work, as when one of several paths is broken. There is no ordering between connections.
//! - **Zombie** (same file). A sender loses a connection while its messages stay in flight. They arrive long
//!   after it has reconnected or died.
//! - **Replay** (same file). The messages that opened a chunk are sent again on a new connection, at any
//!   later time, to whichever process then runs there, like a writer that retries with an old grant.
//!   Responses are discarded. Requests to the master can be replayed too.
//! - **Duplicate records.** A writer sends a record twice in a row ([`Link::repeat_per_million`]).
//! - **Omitted records.** A writer skips a record and continues with the next ([`Link::omit_per_million`]).
//! - **Intruder** (`network/intruder.rs`). An eavesdropper on plaintext traffic sends chunkservers requests
//!   with no token, a modified or old one, one for another chunk or server, or a grant that was never issued.
//! - **Calls to a master** (`network/calls.rs`) share a stream, or are unary with a connection each. If the
//!   connection breaks, each of its unanswered requests gets `MasterError::Unavailable`.
//!
//! Not modelled: backpressure (the state machines bound what they send), and reordering within a connection
//! (TCP prevents it).

mod calls;
mod intruder;
mod late_messages;
mod teardown;
mod wrong_hints;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use cairn_core::access::{Proof, Role};
use cairn_core::id::{Address, ChunkId, ConnId, Peer};
use cairn_core::message::{FromServer, Message};
use cairn_core::rng::Rng;
use cairn_core::time::{Span, Time};

use self::calls::{CallStreams, Calls};
use self::late_messages::Transmissions;
use crate::event::{Event, LinkId};
use crate::node::{MailboxItem, NodeIndex};
use crate::options::Link;
use crate::packet::WirePacket;
use crate::record::{EventDetails, TraceEventId};
use crate::world::State;

/// Delay before the first retransmission of a lost packet.
const RETRANSMIT_DELAY: Span = Span::from_ms(200);
/// Range of the timeout of a connection attempt that gets no response.
const CONNECT_TIMEOUT_MS: RangeInclusive<u64> = 1_000..=3_000;
/// Range of the timeout of a connection across a partition.
const PARTITION_TIMEOUT_MS: RangeInclusive<u64> = 2_000..=15_000;
/// Range of the delay until one end notices a silent connection loss.
const SILENT_LOSS_MS: RangeInclusive<u64> = 0..=8_000;

/// The incarnation of a replayed connection's initiator, which matches no real process.
const REPLAYED_INCARNATION: u64 = u64::MAX;

/// One end of a connection.
#[derive(Clone, Copy, Debug)]
struct End {
    node: NodeIndex,
    incarnation: u64,
    /// This end needs no more notifications: it closed the connection, was notified, or died.
    is_closed: bool,
}

/// A connection. End 0 is the initiator, and end 1 the listener.
#[derive(Debug)]
pub(crate) struct Connection {
    ends: [End; 2],
    address: Address,
    /// Present if it carries requests to a master.
    calls: Option<Calls>,
    /// In-flight messages by sending end, each with its send event if events are recorded.
    in_flight: [VecDeque<(WirePacket, Option<TraceEventId>)>; 2],
    /// The number of arrivals that a partition or a stall held back, by sending end.
    held: [u32; 2],
    /// Whether delivery is stalled, by sending end.
    stalled: [bool; 2],
    /// The end that has lost the connection while its messages are still delivered to the other.
    orphaned: Option<u8>,
    last_arrival: [Time; 2],
    connected: bool,
    /// Whether the listening state machine has received a message on it.
    is_known_to_listener: bool,
    broken: bool,
    /// Whether a TCP timeout is scheduled.
    has_timeout: bool,
}

impl Connection {
    /// Creates a connection that the listening end has not seen yet.
    fn new(ends: [End; 2], address: Address, calls: Option<Calls>, earliest: Time) -> Connection {
        Connection {
            broken: ends[1].is_closed,
            ends,
            address,
            calls,
            in_flight: Default::default(),
            held: [0; 2],
            stalled: [false; 2],
            orphaned: None,
            last_arrival: [earliest; 2],
            connected: false,
            is_known_to_listener: false,
            has_timeout: false,
        }
    }
}

/// All connections and link faults.
#[derive(Debug)]
pub(crate) struct Network {
    pub(crate) connections: BTreeMap<LinkId, Connection>,
    next_link: LinkId,
    pub(crate) default_link: Link,
    pub(crate) links: BTreeMap<(NodeIndex, NodeIndex), Link>,
    pub(crate) cut: BTreeSet<(NodeIndex, NodeIndex)>,
    /// The nodes whose listening port is blocked.
    pub(crate) blocked: BTreeSet<NodeIndex>,
    pub(crate) corrupt_next: BTreeSet<(NodeIndex, NodeIndex)>,
    /// The chunk whose fence orders are dropped.
    pub(crate) unfenceable: Option<ChunkId>,
    call_streams: CallStreams,
    replay_log: late_messages::ReplayLog,
    captured_tokens: intruder::CapturedTokens,
    rng: Rng,
}

impl Network {
    pub(crate) fn new(seed: u64, default_link: Link) -> Network {
        Network {
            connections: BTreeMap::new(),
            next_link: 1,
            default_link,
            links: BTreeMap::new(),
            cut: BTreeSet::new(),
            blocked: BTreeSet::new(),
            corrupt_next: BTreeSet::new(),
            unfenceable: None,
            call_streams: CallStreams::new(seed),
            replay_log: late_messages::ReplayLog::default(),
            captured_tokens: intruder::CapturedTokens::default(),
            rng: Rng::stream(seed, "network"),
        }
    }

    fn link(&self, from: NodeIndex, to: NodeIndex) -> Link {
        if self.links.is_empty() {
            return self.default_link;
        }
        self.links.get(&(from, to)).copied().unwrap_or(self.default_link)
    }

    fn is_cut(&self, from: NodeIndex, to: NodeIndex) -> bool {
        !self.cut.is_empty() && self.cut.contains(&(from, to))
    }

    /// Returns whether a partition or a blocked port holds what end `side` of a connection sends.
    fn is_blocked(&self, connection: &Connection, side: usize) -> bool {
        let ends = &connection.ends;
        self.is_cut(ends[side].node, ends[1 - side].node) || self.blocked.contains(&ends[1].node)
    }

    fn is_blocked_either_way(&self, connection: &Connection) -> bool {
        self.is_blocked(connection, 0) || self.is_blocked(connection, 1)
    }

    fn latency(&mut self, from: NodeIndex, to: NodeIndex) -> Span {
        let link = self.link(from, to);
        Span(link.latency_us * 1_000 + self.rng.below(link.jitter_us * 1_000 + 1))
    }

    fn random_delay(&mut self, range_ms: RangeInclusive<u64>) -> Span {
        Span(self.rng.between(range_ms.start() * 1_000_000, range_ms.end() * 1_000_000))
    }

    /// Returns the arrival time of a message that is sent now.
    fn arrival(&mut self, now: Time, from: NodeIndex, to: NodeIndex) -> Time {
        let link = self.link(from, to);
        let mut at = now + self.latency(from, to);
        let mut delay = RETRANSMIT_DELAY;
        while link.loss_per_million > 0
            && delay.0 < 30_000_000_000
            && self.rng.chance(u64::from(link.loss_per_million), 1_000_000)
        {
            at = at + delay;
            delay = Span(delay.0 * 2);
        }
        at
    }
}

impl State {
    /// Executes a state machine's send effect.
    pub(crate) fn send(&mut self, now: Time, from: NodeIndex, to: Peer, message: &Message) {
        match to {
            Peer::Conn(ConnId(link)) => {
                let to = self.network.connections.get(&link).map(|connection| connection.ends[0].node);
                let packet = WirePacket::encode(message);
                let send_event = self.record_send(now, from, to, message);
                self.transmit(now, link, 1, from, packet, send_event);
            }
            Peer::Dial(address) => {
                let link = match message {
                    Message::MasterRequest { request, .. } => {
                        self.link_for_call(now, from, address, *request)
                    }
                    _ => match self.nodes[usize::from(from)].outgoing_links.get(&address) {
                        Some(link) => *link,
                        None => self.dial(now, from, address, None),
                    },
                };
                let packet = WirePacket::encode(message);
                let to = self.network.connections.get(&link).map(|connection| connection.ends[1].node);
                if let Some(to) = to
                    && self.options.members.is_some()
                {
                    self.network.captured_tokens.capture(to, message);
                }
                let transmissions = self.record_for_replay(link, message, &packet);
                let send_event = self.record_send(now, from, to, message);
                match transmissions {
                    Transmissions::Once => self.transmit(now, link, 0, from, packet, send_event),
                    Transmissions::Twice => {
                        self.faults.repeats += 1;
                        self.transmit(now, link, 0, from, packet.clone(), send_event);
                        self.transmit(now, link, 0, from, packet, send_event);
                    }
                    Transmissions::Never => self.faults.omissions += 1,
                }
            }
        }
    }

    fn record_send(
        &mut self,
        now: Time,
        from: NodeIndex,
        to: Option<NodeIndex>,
        message: &Message,
    ) -> Option<TraceEventId> {
        let recorder = self.trace.recorder.as_mut()?;
        Some(recorder.effect(now, from, EventDetails::Sent { to, message: Box::new(message.clone()) }))
    }

    fn dial(&mut self, now: Time, from: NodeIndex, address: Address, calls: Option<Calls>) -> LinkId {
        let link = self.network.next_link;
        self.network.next_link += 1;
        let target = self.by_name.get(&*address.0).copied();
        let to = target.unwrap_or(from);
        let outbound = self.network.latency(from, to);
        let inbound = self.network.latency(to, from);
        let incarnation = |node: NodeIndex| self.nodes[usize::from(node)].incarnation;
        let ends = [
            End { node: from, incarnation: incarnation(from), is_closed: false },
            End { node: to, incarnation: incarnation(to), is_closed: target.is_none() },
        ];
        if calls.is_none() {
            self.nodes[usize::from(from)].outgoing_links.insert(address.clone(), link);
        }
        self.network
            .connections
            .insert(link, Connection::new(ends, address, calls, now + outbound + inbound));
        if target.is_none() {
            self.events.at(now + outbound + inbound, Event::Lost { link, end: 0 });
        } else {
            self.events.at(now + outbound, Event::Connect { link });
        }
        link
    }

    /// Puts an encoded message on the wire.
    fn transmit(
        &mut self,
        now: Time,
        link: LinkId,
        end: u8,
        sender: NodeIndex,
        mut packet: WirePacket,
        send_event: Option<TraceEventId>,
    ) {
        let side = usize::from(end);
        let Some(connection) = self.network.connections.get(&link) else { return };
        let source = connection.ends[side];
        let target = connection.ends[1 - side];
        assert!(source.node == sender, "a node sent on another node's connection");
        let is_orphaned = connection.orphaned == Some(end);
        if connection.broken
            || is_orphaned
            || source.is_closed
            || source.incarnation != self.nodes[usize::from(sender)].incarnation
        {
            self.faults.dropped_messages += 1;
            return;
        }
        let chance = self.network.link(source.node, target.node).corrupt_per_million;
        let is_randomly_corrupted = chance > 0 && self.network.rng.chance(u64::from(chance), 1_000_000);
        let is_marked_corrupt = !self.network.corrupt_next.is_empty()
            && self.network.corrupt_next.contains(&(source.node, target.node));
        if (is_randomly_corrupted || is_marked_corrupt) && packet.corrupt(self.network.rng.u64()) {
            self.network.corrupt_next.remove(&(source.node, target.node));
            self.faults.corrupted_frames += 1;
        }
        let arrival = self.network.arrival(now, source.node, target.node);
        let connection = self.network.connections.get_mut(&link).expect("the connection exists");
        let at = arrival.max(connection.last_arrival[side]);
        connection.last_arrival[side] = at;
        connection.in_flight[side].push_back((packet, send_event));
        self.events.at(at, Event::Arrive { link, from: end });
    }

    /// Handles a connection attempt that reaches its target.
    pub(crate) fn on_connect(&mut self, now: Time, link: LinkId) {
        let Some(connection) = self.network.connections.get(&link).filter(|connection| !connection.broken)
        else {
            return;
        };
        let from = connection.ends[0].node;
        let to = connection.ends[1].node;
        let target = &self.nodes[usize::from(to)];
        let incarnation = target.incarnation;
        if target.is_powered_off || self.network.is_blocked_either_way(connection) {
            let delay = self.network.random_delay(CONNECT_TIMEOUT_MS);
            self.break_link(now, link, [Some(delay), None]);
        } else if target.has_process() {
            let connection = self.network.connections.get_mut(&link).expect("the connection exists");
            connection.connected = true;
            connection.ends[1].incarnation = incarnation;
        } else {
            let inbound = self.network.latency(to, from);
            self.break_link(now, link, [Some(inbound), None]);
        }
    }

    /// Delivers the oldest in-flight message, unless a partition or a stall holds it.
    pub(crate) fn on_arrive(&mut self, now: Time, link: LinkId, from: u8) {
        let side = usize::from(from);
        let Some(connection) = self.network.connections.get(&link).filter(|connection| !connection.broken)
        else {
            return;
        };
        let is_held = connection.stalled[side] || self.network.is_blocked(connection, side);
        if self.network.is_blocked_either_way(connection) {
            self.schedule_timeout(now, link);
        }
        if is_held {
            self.faults.held_messages += 1;
            self.network.connections.get_mut(&link).expect("the connection exists").held[side] += 1;
            return;
        }
        self.deliver_next(now, link, side);
    }

    /// Delivers the oldest in-flight message from end `side` to the other end's state machine.
    fn deliver_next(&mut self, now: Time, link: LinkId, side: usize) {
        let Some(connection) = self.network.connections.get_mut(&link) else { return };
        let Some((packet, send_event)) = connection.in_flight[side].pop_front() else { return };
        let source = connection.ends[side];
        let target = connection.ends[1 - side];
        if target.is_closed {
            self.faults.dropped_messages += 1;
            return;
        }
        if matches!(packet, WirePacket::End) {
            self.notify_link_lost(link, 1 - side);
            return;
        }
        let Some(message) = packet.decode() else {
            let delays = [Some(self.network.latency(source.node, target.node)), Some(Span(1_000))];
            self.break_link(now, link, if side == 0 { delays } else { [delays[1], delays[0]] });
            return;
        };
        if let Some(by) = self.proof(link, side, &message) {
            let peer = Peer::Conn(ConnId(link));
            self.deliver(target.node, MailboxItem::PeerAuthenticated { peer, sender: source.node, by });
        }
        let connection = self.network.connections.get_mut(&link).expect("the connection exists");
        let peer = if side == 0 {
            connection.is_known_to_listener = true;
            Peer::Conn(ConnId(link))
        } else {
            Peer::Dial(connection.address.clone())
        };
        if let (Some(calls), Message::MasterReply { request, .. }) = (&mut connection.calls, &message) {
            // An earlier reply may have answered all attempts.
            if !calls.unanswered.remove(request) {
                return;
            }
            if !calls.is_stream {
                self.network.connections.remove(&link);
            }
        }
        let message = wrong_hints::falsify(message);
        self.deliver(target.node, MailboxItem::Message { peer, sender: source.node, message, send_event });
    }

    /// Returns the initiator's identity if this is the first message of a connection that authenticates:
    /// always from a chunkserver to a master, and otherwise if the token requires it. Replayed connections
    /// cannot authenticate.
    fn proof(&self, link: LinkId, end: usize, message: &Message) -> Option<Proof> {
        self.options.members?;
        let connection = self
            .network
            .connections
            .get(&link)
            .filter(|connection| end == 0 && !connection.is_known_to_listener)?;
        let initiator = connection.ends[0];
        let (role, name) = match message {
            _ if initiator.incarnation == REPLAYED_INCARNATION => return None,
            Message::FromServer(FromServer::Register { server, .. }) => (Role::Server, server.to_string()),
            _ => {
                message.private_to()?;
                (Role::User, self.nodes[usize::from(initiator.node)].name.to_string())
            }
        };
        Some(Proof { role, name, joined: 0 })
    }

    /// Delivers the messages that were held by a partition or a stall that has ended.
    pub(crate) fn on_release(&mut self, now: Time, link: LinkId, from: u8) {
        let side = usize::from(from);
        while let Some(connection) =
            self.network.connections.get(&link).filter(|connection| {
                !connection.broken && !connection.stalled[side] && connection.held[side] > 0
            })
        {
            if self.network.is_blocked(connection, side) {
                return;
            }
            self.network.connections.get_mut(&link).expect("the connection exists").held[side] -= 1;
            self.deliver_next(now, link, side);
        }
    }

    /// Schedules the release of held messages whose partition or stall may have ended.
    pub(crate) fn release_held(&mut self, now: Time) {
        let held: Vec<(LinkId, u8)> = (self.network.connections.iter())
            .flat_map(|(link, connection)| {
                (0..2_u8).filter(|side| connection.held[usize::from(*side)] > 0).map(|side| (*link, side))
            })
            .collect();
        for (link, from) in held {
            let delay = Span(self.network.rng.below(RETRANSMIT_DELAY.0));
            self.events.at(now + delay, Event::Release { link, from });
        }
    }
}
