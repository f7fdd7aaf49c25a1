//! How connections end: timeouts, resets, closes and the death of a process, and how each end finds out.

use std::collections::VecDeque;

use cairn_core::error::MasterError;
use cairn_core::id::{ConnId, Peer};
use cairn_core::message::Message;
use cairn_core::time::{Span, Time};

use super::{PARTITION_TIMEOUT_MS, SILENT_LOSS_MS};
use crate::event::{Event, LinkId};
use crate::node::{MailboxItem, NodeIndex};
use crate::packet::WirePacket;
use crate::world::State;

impl State {
    pub(super) fn schedule_timeout(&mut self, now: Time, link: LinkId) {
        let delay = self.network.random_delay(PARTITION_TIMEOUT_MS);
        let connection = self.network.connections.get_mut(&link).expect("the connection exists");
        if !connection.has_timeout {
            connection.has_timeout = true;
            self.events.at(now + delay, Event::Timeout { link });
        }
    }

    /// Times out a connection across a partition.
    pub(crate) fn on_timeout(&mut self, now: Time, link: LinkId) {
        let Some(connection) =
            self.network.connections.get_mut(&link).filter(|connection| !connection.broken)
        else {
            return;
        };
        connection.has_timeout = false;
        if self.network.is_blocked_either_way(&self.network.connections[&link]) {
            self.faults.resets += 1;
            let delays =
                [self.network.random_delay(SILENT_LOSS_MS), self.network.random_delay(SILENT_LOSS_MS)]
                    .map(Some);
            self.break_link(now, link, delays);
        }
    }

    /// Breaks a connection. Each end that is not done is notified after its delay, or never if that is
    /// `None`.
    pub(crate) fn break_link(&mut self, now: Time, link: LinkId, delays: [Option<Span>; 2]) {
        let Some(connection) = self.network.connections.get_mut(&link) else { return };
        if connection.broken {
            return;
        }
        connection.broken = true;
        self.faults.dropped_messages +=
            connection.in_flight.iter().map(|queue| queue.len() as u64).sum::<u64>();
        connection.in_flight.iter_mut().for_each(VecDeque::clear);
        for (end, delay) in delays.into_iter().enumerate() {
            match delay {
                Some(delay) if !connection.ends[end].is_closed => {
                    self.events.at(now + delay, Event::Lost { link, end: end as u8 });
                }
                _ => connection.ends[end].is_closed = true,
            }
        }
        self.forget_if_done(link);
    }

    fn forget_if_done(&mut self, link: LinkId) {
        if self
            .network
            .connections
            .get(&link)
            .is_some_and(|connection| connection.ends[0].is_closed && connection.ends[1].is_closed)
        {
            self.network.connections.remove(&link);
        }
    }

    /// Notifies one end that its connection is gone.
    pub(crate) fn on_lost(&mut self, link: LinkId, end: u8) {
        self.notify_link_lost(link, usize::from(end));
    }

    pub(super) fn notify_link_lost(&mut self, link: LinkId, side: usize) {
        let Some(connection) = self.network.connections.get_mut(&link) else { return };
        let end = connection.ends[side];
        let other = connection.ends[1 - side].node;
        connection.broken |= connection.orphaned != Some(side as u8);
        if end.is_closed || self.nodes[usize::from(end.node)].incarnation != end.incarnation {
            connection.ends[side].is_closed = true;
            self.forget_if_done(link);
            return;
        }
        match (side, &mut connection.calls) {
            (0, Some(calls)) => {
                connection.ends[0].is_closed = true;
                let peer = Peer::Dial(connection.address.clone());
                for request in std::mem::take(&mut calls.unanswered) {
                    let result = Err(MasterError::Unavailable("connection lost".into()));
                    let peer = peer.clone();
                    let message = Message::MasterReply { request, result };
                    self.deliver(
                        end.node,
                        MailboxItem::Message { peer, sender: other, message, send_event: None },
                    );
                }
            }
            (0, None) => {
                let peer = Peer::Dial(connection.address.clone());
                self.deliver(end.node, MailboxItem::Lost { peer, other, link });
            }
            _ => {
                connection.ends[1].is_closed = true;
                if connection.is_known_to_listener {
                    self.deliver(end.node, MailboxItem::Lost { peer: Peer::Conn(ConnId(link)), other, link });
                }
            }
        }
        self.forget_if_done(link);
    }

    /// Called when a state machine dequeues a connection loss. Its next send reconnects.
    pub(crate) fn on_loss_handled(&mut self, node: NodeIndex, peer: &Peer, link: LinkId) {
        if let Peer::Dial(address) = peer {
            let outgoing_links = &mut self.nodes[usize::from(node)].outgoing_links;
            if outgoing_links.get(address) == Some(&link) {
                outgoing_links.remove(address);
            }
            if let Some(connection) = self.network.connections.get_mut(&link) {
                connection.ends[0].is_closed = true;
            }
            self.forget_if_done(link);
        }
    }

    /// Closes a connection at a state machine's request.
    pub(crate) fn close(&mut self, now: Time, node: NodeIndex, peer: &Peer) {
        let (link, side) = match peer {
            Peer::Conn(ConnId(link)) => (*link, 1),
            Peer::Dial(address) => match self.nodes[usize::from(node)].outgoing_links.remove(address) {
                Some(link) => (link, 0),
                None => return,
            },
        };
        self.transmit(now, link, side as u8, node, WirePacket::End, None);
        if let Some(connection) = self.network.connections.get_mut(&link) {
            connection.ends[side].is_closed = true;
        }
        self.forget_if_done(link);
    }

    /// Breaks the connections of a node whose process has ended.
    pub(crate) fn drop_connections_of(&mut self, now: Time, node: NodeIndex, is_silent: bool) {
        let links: Vec<LinkId> = (self.network.connections.iter())
            .filter(|(_, connection)| connection.ends.iter().any(|end| end.node == node))
            .map(|(link, _)| *link)
            .collect();
        for link in links {
            let Some(connection) = self.network.connections.get_mut(&link) else { continue };
            let ends = connection.ends;
            if !connection.connected && ends[1].node == node && ends[0].node != node {
                continue;
            }
            if !is_silent && self.delivers_after_kill(now, link, node) {
                continue;
            }
            if !self.network.connections.contains_key(&link) {
                continue;
            }
            let mut delays = [None, None];
            for side in [0, 1] {
                if ends[side].node == node {
                    self.network.connections.get_mut(&link).expect("the connection exists").ends[side]
                        .is_closed = true;
                } else if is_silent {
                    delays[side] = Some(self.network.random_delay(SILENT_LOSS_MS));
                } else {
                    delays[side] = Some(Span(100_000 + self.network.rng.below(1_000_000)));
                }
            }
            if self.network.connections[&link].broken {
                self.forget_if_done(link);
            } else {
                self.break_link(now, link, delays);
            }
        }
    }

    /// Resets the connections between two nodes.
    pub(crate) fn reset(&mut self, now: Time, a: NodeIndex, b: NodeIndex) {
        let links: Vec<LinkId> = (self.network.connections.iter())
            .filter(|(_, connection)| {
                let ends = (connection.ends[0].node, connection.ends[1].node);
                !connection.broken && (ends == (a, b) || ends == (b, a))
            })
            .map(|(link, _)| *link)
            .collect();
        for link in links {
            self.faults.resets += 1;
            let delays = [self.network.latency(a, b), self.network.latency(b, a)].map(Some);
            self.break_link(now, link, delays);
        }
    }
}
