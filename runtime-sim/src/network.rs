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
//! - **Stall** (`network/hostile.rs`). One direction of the existing connections stops delivering while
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
//! - **Unary calls**, as in gRPC. Each request to a master uses its own connection, which ends with the
//!   response. If it breaks, the response is `MasterError::Unavailable`.
//!
//! Not modelled: backpressure (the state machines bound what they send), and reordering within a connection
//! (TCP prevents it).

mod hostile;
mod intruder;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use cairn_core::access::{Proof, Role};
use cairn_core::error::MasterError;
use cairn_core::id::{Address, ConnId, Peer, RequestId};
use cairn_core::message::{FromServer, Message};
use cairn_core::rng::Rng;
use cairn_core::time::{Span, Time};

use self::hostile::Transmissions;
use crate::event::{Event, LinkId};
use crate::node::{Item, NodeIx};
use crate::options::Link;
use crate::packet::{WirePacket, master_request};
use crate::record::{TraceEventId, What};
use crate::world::State;

/// Delay before the first retransmission of a lost packet.
const RETRANSMIT: Span = Span::from_ms(200);
/// Range of the timeout of a connection attempt that gets no response.
const CONNECT_TIMEOUT_MS: (u64, u64) = (1_000, 3_000);
/// Range of the timeout of a connection across a partition.
const GIVE_UP_MS: (u64, u64) = (2_000, 15_000);
/// Range of the delay until one end notices a silent connection loss.
const SILENT_LOSS_MS: (u64, u64) = (0, 8_000);

/// One end of a connection.
#[derive(Clone, Copy, Debug)]
struct End {
    node: NodeIx,
    life: u64,
    /// This end needs no more notifications: it closed the connection, was notified, or died.
    done: bool,
}

/// A connection. End 0 is the initiator, and end 1 the listener.
#[derive(Debug)]
pub(crate) struct Connection {
    ends: [End; 2],
    address: Address,
    unary: Option<RequestId>,
    /// In-flight messages by sending end, each with its send event if events are recorded.
    in_flight: [VecDeque<(WirePacket, Option<TraceEventId>)>; 2],
    /// The number of arrivals that a partition or a stall held back, by sending end.
    owed: [u32; 2],
    /// Whether delivery is stalled, by sending end.
    stalled: [bool; 2],
    /// The end that has lost the connection while its messages are still delivered to the other.
    orphaned: Option<u8>,
    last_arrival: [Time; 2],
    connected: bool,
    /// Whether the listening state machine has received a message on it.
    seen: bool,
    broken: bool,
    /// Whether a TCP timeout is scheduled.
    giving_up: bool,
}

impl Connection {
    /// Creates a connection that the listening end has not seen yet.
    fn new(ends: [End; 2], address: Address, unary: Option<RequestId>, earliest: Time) -> Connection {
        Connection {
            broken: ends[1].done,
            ends,
            address,
            unary,
            in_flight: Default::default(),
            owed: [0; 2],
            stalled: [false; 2],
            orphaned: None,
            last_arrival: [earliest; 2],
            connected: false,
            seen: false,
            giving_up: false,
        }
    }
}

/// All connections and link faults.
#[derive(Debug)]
pub(crate) struct Network {
    pub(crate) connections: BTreeMap<LinkId, Connection>,
    next_link: LinkId,
    pub(crate) default_link: Link,
    pub(crate) links: BTreeMap<(NodeIx, NodeIx), Link>,
    pub(crate) cut: BTreeSet<(NodeIx, NodeIx)>,
    /// The nodes whose listening port is blocked.
    pub(crate) blocked: BTreeSet<NodeIx>,
    pub(crate) corrupt_next: BTreeSet<(NodeIx, NodeIx)>,
    heard: hostile::ReplayLog,
    stolen: intruder::CapturedTokens,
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
            heard: hostile::ReplayLog::default(),
            stolen: intruder::CapturedTokens::default(),
            rng: Rng::stream(seed, "network"),
        }
    }

    fn link(&self, from: NodeIx, to: NodeIx) -> Link {
        if self.links.is_empty() {
            return self.default_link;
        }
        self.links.get(&(from, to)).copied().unwrap_or(self.default_link)
    }

    fn is_cut(&self, from: NodeIx, to: NodeIx) -> bool {
        !self.cut.is_empty() && self.cut.contains(&(from, to))
    }

    /// Returns whether a partition or a blocked port holds what end `e` of a connection sends.
    fn holds(&self, connection: &Connection, e: usize) -> bool {
        let ends = &connection.ends;
        self.is_cut(ends[e].node, ends[1 - e].node) || self.blocked.contains(&ends[1].node)
    }

    fn holds_either_way(&self, connection: &Connection) -> bool {
        self.holds(connection, 0) || self.holds(connection, 1)
    }

    fn latency(&mut self, from: NodeIx, to: NodeIx) -> Span {
        let link = self.link(from, to);
        Span(link.latency_us * 1_000 + self.rng.below(link.jitter_us * 1_000 + 1))
    }

    fn between_ms(&mut self, (low, high): (u64, u64)) -> Span {
        Span(self.rng.between(low * 1_000_000, high * 1_000_000))
    }

    /// Returns the arrival time of a message that is sent now.
    fn arrival(&mut self, now: Time, from: NodeIx, to: NodeIx) -> Time {
        let link = self.link(from, to);
        let mut at = now + self.latency(from, to);
        let mut wait = RETRANSMIT;
        while link.loss_per_million > 0
            && wait.0 < 30_000_000_000
            && self.rng.chance(u64::from(link.loss_per_million), 1_000_000)
        {
            at = at + wait;
            wait = Span(wait.0 * 2);
        }
        at
    }
}

impl State {
    /// Executes a state machine's send effect.
    pub(crate) fn send(&mut self, now: Time, from: NodeIx, to: Peer, message: &Message) {
        match to {
            Peer::Conn(ConnId(link)) => {
                let to = self.network.connections.get(&link).map(|c| c.ends[0].node);
                let parcel = WirePacket::pack(message);
                let sent = self.record_send(now, from, to, message);
                self.push(now, link, 1, from, parcel, sent);
            }
            Peer::Dial(address) => {
                let unary = master_request(message);
                let known = if unary.is_some() {
                    None
                } else {
                    self.nodes[usize::from(from)].dialled.get(&address).copied()
                };
                let link = known.unwrap_or_else(|| self.dial(now, from, address, unary));
                let parcel = WirePacket::pack(message);
                let to = self.network.connections.get(&link).map(|c| c.ends[1].node);
                if let Some(to) = to.filter(|_| self.options.members.is_some()) {
                    self.network.stolen.note(to, message);
                }
                let said = self.record_for_replay(link, message, &parcel);
                let sent = self.record_send(now, from, to, message);
                match said {
                    Transmissions::Once => self.push(now, link, 0, from, parcel, sent),
                    Transmissions::Twice => {
                        self.faults.repeats += 1;
                        self.push(now, link, 0, from, parcel.clone(), sent);
                        self.push(now, link, 0, from, parcel, sent);
                    }
                    Transmissions::Never => self.faults.omissions += 1,
                }
            }
        }
    }

    fn record_send(
        &mut self,
        now: Time,
        from: NodeIx,
        to: Option<NodeIx>,
        message: &Message,
    ) -> Option<TraceEventId> {
        let recorder = self.trace.recorder.as_mut()?;
        Some(recorder.effect(now, from, What::Sent { to, message: Box::new(message.clone()) }))
    }

    fn dial(&mut self, now: Time, from: NodeIx, address: Address, unary: Option<RequestId>) -> LinkId {
        let link = self.network.next_link;
        self.network.next_link += 1;
        let target = self.by_name.get(&*address.0).copied();
        let to = target.unwrap_or(from);
        let there = self.network.latency(from, to);
        let back = self.network.latency(to, from);
        let life = |node: NodeIx| self.nodes[usize::from(node)].life;
        let ends = [
            End { node: from, life: life(from), done: false },
            End { node: to, life: life(to), done: target.is_none() },
        ];
        let connection = Connection::new(ends, address.clone(), unary, now + there + back);
        self.network.connections.insert(link, connection);
        if unary.is_none() {
            self.nodes[usize::from(from)].dialled.insert(address, link);
        }
        if target.is_none() {
            self.events.at(now + there + back, Event::Lost { link, end: 0 });
        } else {
            self.events.at(now + there, Event::Connect { link });
        }
        link
    }

    /// Puts an encoded message on the wire.
    fn push(
        &mut self,
        now: Time,
        link: LinkId,
        end: u8,
        sender: NodeIx,
        mut parcel: WirePacket,
        sent: Option<TraceEventId>,
    ) {
        let e = usize::from(end);
        let Some(connection) = self.network.connections.get(&link) else { return };
        let (own, other) = (connection.ends[e], connection.ends[1 - e]);
        assert!(own.node == sender, "a node sent on another node's connection");
        let given_up = connection.orphaned == Some(end);
        if connection.broken || given_up || own.done || own.life != self.nodes[usize::from(sender)].life {
            self.faults.dropped_messages += 1;
            return;
        }
        let chance = self.network.link(own.node, other.node).corrupt_per_million;
        let unlucky = chance > 0 && self.network.rng.chance(u64::from(chance), 1_000_000);
        let chosen = !self.network.corrupt_next.is_empty()
            && self.network.corrupt_next.contains(&(own.node, other.node));
        if (unlucky || chosen) && parcel.corrupt(self.network.rng.u64()) {
            self.network.corrupt_next.remove(&(own.node, other.node));
            self.faults.corrupted_frames += 1;
        }
        let arrival = self.network.arrival(now, own.node, other.node);
        let connection = self.network.connections.get_mut(&link).expect("the connection exists");
        let at = arrival.max(connection.last_arrival[e]);
        connection.last_arrival[e] = at;
        connection.in_flight[e].push_back((parcel, sent));
        self.events.at(at, Event::Arrive { link, from: end });
    }

    /// Handles a connection attempt that reaches its target.
    pub(crate) fn on_connect(&mut self, now: Time, link: LinkId) {
        let Some(connection) = self.network.connections.get(&link).filter(|c| !c.broken) else { return };
        let (from, to) = (connection.ends[0].node, connection.ends[1].node);
        let target = &self.nodes[usize::from(to)];
        let (runs, is_powered_off, life) = (target.runs(), target.is_powered_off, target.life);
        if is_powered_off || self.network.holds_either_way(connection) {
            let wait = self.network.between_ms(CONNECT_TIMEOUT_MS);
            self.break_link(now, link, [Some(wait), None]);
        } else if runs {
            let connection = self.network.connections.get_mut(&link).expect("the connection exists");
            connection.connected = true;
            connection.ends[1].life = life;
        } else {
            let back = self.network.latency(to, from);
            self.break_link(now, link, [Some(back), None]);
        }
    }

    /// Delivers the oldest in-flight message, unless a partition or a stall holds it.
    pub(crate) fn on_arrive(&mut self, now: Time, link: LinkId, from: u8) {
        let e = usize::from(from);
        let Some(connection) = self.network.connections.get(&link).filter(|c| !c.broken) else { return };
        let is_held = connection.stalled[e] || self.network.holds(connection, e);
        if self.network.holds_either_way(connection) {
            self.start_giving_up(now, link);
        }
        if is_held {
            self.faults.held_messages += 1;
            self.network.connections.get_mut(&link).expect("the connection exists").owed[e] += 1;
            return;
        }
        self.hand_over(now, link, e);
    }

    fn start_giving_up(&mut self, now: Time, link: LinkId) {
        let wait = self.network.between_ms(GIVE_UP_MS);
        let connection = self.network.connections.get_mut(&link).expect("the connection exists");
        if !connection.giving_up {
            connection.giving_up = true;
            self.events.at(now + wait, Event::GiveUp { link });
        }
    }

    /// Delivers the oldest in-flight message from end `e` to the other end's state machine.
    fn hand_over(&mut self, now: Time, link: LinkId, e: usize) {
        let Some(connection) = self.network.connections.get_mut(&link) else { return };
        let Some((parcel, sent)) = connection.in_flight[e].pop_front() else { return };
        let (source, target) = (connection.ends[e], connection.ends[1 - e]);
        if target.done {
            self.faults.dropped_messages += 1;
            return;
        }
        if matches!(parcel, WirePacket::End) {
            self.notify_link_lost(link, 1 - e);
            return;
        }
        let Some(message) = parcel.open() else {
            let waits = [Some(self.network.latency(source.node, target.node)), Some(Span(1_000))];
            self.break_link(now, link, if e == 0 { waits } else { [waits[1], waits[0]] });
            return;
        };
        if let Some(by) = self.proof(link, e, &message) {
            let peer = Peer::Conn(ConnId(link));
            self.deliver(target.node, Item::Proven { peer, sender: source.node, by });
        }
        let connection = self.network.connections.get_mut(&link).expect("the connection exists");
        let peer = if e == 0 {
            connection.seen = true;
            Peer::Conn(ConnId(link))
        } else {
            Peer::Dial(connection.address.clone())
        };
        if e == 1 && connection.unary.is_some() {
            self.network.connections.remove(&link);
        }
        self.deliver(target.node, Item::Message { peer, sender: source.node, message, sent });
    }

    /// Returns the initiator's identity if this is the first message of a connection that authenticates:
    /// always from a chunkserver to a master, and otherwise if the token requires it. Replayed connections
    /// cannot authenticate.
    fn proof(&self, link: LinkId, end: usize, message: &Message) -> Option<Proof> {
        self.options.members?;
        let connection = self.network.connections.get(&link).filter(|c| end == 0 && !c.seen)?;
        let dialler = connection.ends[0];
        let (role, name) = match message {
            _ if dialler.life == u64::MAX => return None,
            Message::FromServer(FromServer::Register { server, .. }) => (Role::Server, server.to_string()),
            _ => {
                message.private_to()?;
                (Role::User, self.nodes[usize::from(dialler.node)].name.to_string())
            }
        };
        Some(Proof { role, name, joined: 0 })
    }

    /// Delivers the messages that were held by a partition or a stall that has ended.
    pub(crate) fn on_release(&mut self, now: Time, link: LinkId, from: u8) {
        let e = usize::from(from);
        while let Some(connection) =
            self.network.connections.get(&link).filter(|c| !c.broken && !c.stalled[e] && c.owed[e] > 0)
        {
            if self.network.holds(connection, e) {
                return;
            }
            self.network.connections.get_mut(&link).expect("the connection exists").owed[e] -= 1;
            self.hand_over(now, link, e);
        }
    }

    /// Times out a connection across a partition.
    pub(crate) fn on_give_up(&mut self, now: Time, link: LinkId) {
        let Some(connection) = self.network.connections.get_mut(&link).filter(|c| !c.broken) else { return };
        connection.giving_up = false;
        if self.network.holds_either_way(&self.network.connections[&link]) {
            self.faults.resets += 1;
            let waits =
                [self.network.between_ms(SILENT_LOSS_MS), self.network.between_ms(SILENT_LOSS_MS)].map(Some);
            self.break_link(now, link, waits);
        }
    }

    /// Breaks a connection. Each end that is not done is notified after its delay, or never if that is
    /// `None`.
    pub(crate) fn break_link(&mut self, now: Time, link: LinkId, waits: [Option<Span>; 2]) {
        let Some(connection) = self.network.connections.get_mut(&link) else { return };
        if connection.broken {
            return;
        }
        connection.broken = true;
        self.faults.dropped_messages +=
            connection.in_flight.iter().map(|queue| queue.len() as u64).sum::<u64>();
        connection.in_flight.iter_mut().for_each(VecDeque::clear);
        for (end, wait) in waits.into_iter().enumerate() {
            match wait {
                Some(wait) if !connection.ends[end].done => {
                    self.events.at(now + wait, Event::Lost { link, end: end as u8 });
                }
                _ => connection.ends[end].done = true,
            }
        }
        self.forget_if_done(link);
    }

    fn forget_if_done(&mut self, link: LinkId) {
        if self.network.connections.get(&link).is_some_and(|c| c.ends[0].done && c.ends[1].done) {
            self.network.connections.remove(&link);
        }
    }

    /// Notifies one end that its connection is gone.
    pub(crate) fn on_lost(&mut self, link: LinkId, end: u8) {
        self.notify_link_lost(link, usize::from(end));
    }

    fn notify_link_lost(&mut self, link: LinkId, e: usize) {
        let Some(connection) = self.network.connections.get_mut(&link) else { return };
        let end = connection.ends[e];
        let other = connection.ends[1 - e].node;
        connection.broken |= connection.orphaned != Some(e as u8);
        if end.done || self.nodes[usize::from(end.node)].life != end.life {
            connection.ends[e].done = true;
            self.forget_if_done(link);
            return;
        }
        match (e, connection.unary) {
            (0, Some(request)) => {
                connection.ends[0].done = true;
                let peer = Peer::Dial(connection.address.clone());
                let result = Err(MasterError::Unavailable("connection lost".into()));
                let message = Message::MasterReply { request, result };
                self.deliver(end.node, Item::Message { peer, sender: other, message, sent: None });
            }
            (0, None) => {
                let peer = Peer::Dial(connection.address.clone());
                self.deliver(end.node, Item::Lost { peer, other, link });
            }
            _ => {
                connection.ends[1].done = true;
                if connection.seen {
                    self.deliver(end.node, Item::Lost { peer: Peer::Conn(ConnId(link)), other, link });
                }
            }
        }
        self.forget_if_done(link);
    }

    /// Called when a state machine dequeues a connection loss. Its next send reconnects.
    pub(crate) fn on_loss_taken(&mut self, node: NodeIx, peer: &Peer, link: LinkId) {
        if let Peer::Dial(address) = peer {
            let dialled = &mut self.nodes[usize::from(node)].dialled;
            if dialled.get(address) == Some(&link) {
                dialled.remove(address);
            }
            if let Some(connection) = self.network.connections.get_mut(&link) {
                connection.ends[0].done = true;
            }
            self.forget_if_done(link);
        }
    }

    /// Closes a connection at a state machine's request.
    pub(crate) fn close(&mut self, now: Time, node: NodeIx, peer: &Peer) {
        let (link, e) = match peer {
            Peer::Conn(ConnId(link)) => (*link, 1),
            Peer::Dial(address) => match self.nodes[usize::from(node)].dialled.remove(address) {
                Some(link) => (link, 0),
                None => return,
            },
        };
        self.push(now, link, e as u8, node, WirePacket::End, None);
        if let Some(connection) = self.network.connections.get_mut(&link) {
            connection.ends[e].done = true;
        }
        self.forget_if_done(link);
    }

    /// Breaks the connections of a node whose process has ended.
    pub(crate) fn drop_connections_of(&mut self, now: Time, node: NodeIx, silent: bool) {
        let links: Vec<LinkId> = (self.network.connections.iter())
            .filter(|(_, c)| c.ends.iter().any(|end| end.node == node))
            .map(|(link, _)| *link)
            .collect();
        for link in links {
            let Some(connection) = self.network.connections.get_mut(&link) else { continue };
            let ends = connection.ends;
            if !connection.connected && ends[1].node == node && ends[0].node != node {
                continue;
            }
            if !silent && self.outlives(now, link, node) {
                continue;
            }
            let Some(connection) = self.network.connections.get_mut(&link) else { continue };
            let mut waits = [None, None];
            for e in [0, 1] {
                if ends[e].node == node {
                    connection.ends[e].done = true;
                } else {
                    waits[e] = Some(if silent {
                        self.network.rng.between(SILENT_LOSS_MS.0 * 1_000_000, SILENT_LOSS_MS.1 * 1_000_000)
                    } else {
                        100_000 + self.network.rng.below(1_000_000)
                    });
                }
            }
            if self.network.connections[&link].broken {
                self.forget_if_done(link);
            } else {
                self.break_link(now, link, waits.map(|wait| wait.map(Span)));
            }
        }
    }

    /// Resets the connections between two nodes.
    pub(crate) fn reset(&mut self, now: Time, a: NodeIx, b: NodeIx) {
        let links: Vec<LinkId> = (self.network.connections.iter())
            .filter(|(_, c)| {
                let ends = (c.ends[0].node, c.ends[1].node);
                !c.broken && (ends == (a, b) || ends == (b, a))
            })
            .map(|(link, _)| *link)
            .collect();
        for link in links {
            self.faults.resets += 1;
            let waits = [self.network.latency(a, b), self.network.latency(b, a)].map(Some);
            self.break_link(now, link, waits);
        }
    }

    /// Schedules the release of held messages whose partition or stall may have ended.
    pub(crate) fn release_held(&mut self, now: Time) {
        let held: Vec<(LinkId, u8)> = (self.network.connections.iter())
            .flat_map(|(link, c)| (0..2_u8).filter(|e| c.owed[usize::from(*e)] > 0).map(|e| (*link, e)))
            .collect();
        for (link, from) in held {
            let wait = Span(self.network.rng.below(RETRANSMIT.0));
            self.events.at(now + wait, Event::Release { link, from });
        }
    }
}
