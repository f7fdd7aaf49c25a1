//! The event queue, through which masters, chunkservers and mounts reach each other, and what is counted in a
//! phase.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_core_master::MasterCall;
use cairn_core_types::error::MasterError;
use cairn_core_types::id::ConnId;
use cairn_core_types::machine::Input;
use cairn_core_types::message::{MasterReply, Message, ToServer};
use cairn_core_types::rng::Rng;
use cairn_core_types::time::{Span, Time};

use crate::meter::Cost;

/// The time that any message takes.
pub(crate) const LATENCY: Span = Span(100_000);

/// The node that opened a connection to a master.
#[derive(Clone, Copy)]
pub(crate) enum Caller {
    Server(usize),
    /// A mount, and the name of its request.
    Mount(usize, &'static str),
    /// Another master, or the daemon itself.
    Daemon,
}

/// An entry in a master's mailbox.
pub(crate) enum Mail {
    Opened(ConnId, Caller),
    /// An encoded message from a chunkserver.
    Session(ConnId, Bytes),
    /// The master has handled the last message that the session queue released.
    Marker,
    Message(ConnId, Box<Message>),
    Closed(ConnId),
    Local(Box<Input<MasterCall>>),
}

pub(crate) enum ServerEvent {
    Timer,
    Order(ConnId, Box<ToServer>),
    /// The time that an order takes has passed.
    OrderDone(ConnId, Box<ToServer>),
    Closed(ConnId),
}

pub(crate) enum MountEvent {
    Timer,
    Reply(ConnId, Box<Result<MasterReply, MasterError>>),
    Closed(ConnId),
}

pub(crate) enum Event {
    Master(usize, Mail),
    /// A master's daemon checks its readiness, for this many times now.
    Poll(usize, u64),
    Server(usize, ServerEvent),
    Mount(usize, MountEvent),
}

/// What happened in one phase.
#[derive(Default)]
pub(crate) struct Counts {
    /// The leader's steps, by the category and the name of their input.
    pub(crate) steps: BTreeMap<(&'static str, &'static str), Cost>,
    /// The steps of masters that follow or are still starting.
    pub(crate) other_steps: Cost,
    /// The leader's cost of each kind of request, including a share of the step that applied it.
    pub(crate) requests: BTreeMap<&'static str, Cost>,
    /// The longest time that an input waited in the leader's mailbox.
    pub(crate) longest_wait: Span,
    /// The longest time that a mount needed for one request, including its retries.
    pub(crate) longest_request: Span,
    pub(crate) elections: u64,
    pub(crate) report_entries: u64,
    /// The replicas that the phase has removed, each of which needs one copy.
    pub(crate) lost_replicas: u64,
    pub(crate) copies_ordered: u64,
    pub(crate) copies_done: u64,
    /// The most copies in flight at once, in the cluster and to one chunkserver.
    pub(crate) max_copies: u64,
    pub(crate) max_copies_per_server: u64,
    pub(crate) drops: u64,
    /// Requests that failed permanently, and alarms, with the number of each.
    pub(crate) errors: BTreeMap<String, u64>,
}

impl Counts {
    pub(crate) fn leader_total(&self) -> Cost {
        let mut total = Cost::default();
        self.steps.values().for_each(|cost| total.add(*cost));
        total
    }
}

pub(crate) struct Network {
    pub(crate) now: Time,
    pub(crate) rng: Rng,
    pub(crate) counts: Counts,
    pub(crate) masters: usize,
    events: BTreeMap<(Time, u64), Event>,
    /// Numbers both events and connections.
    serial: u64,
}

impl Network {
    pub(crate) fn new(masters: usize) -> Network {
        let rng = Rng::stream(1, "network");
        let counts = Counts::default();
        Network { now: Time::ZERO, rng, counts, masters, events: BTreeMap::new(), serial: 0 }
    }

    /// Events for the same time keep their order.
    pub(crate) fn schedule(&mut self, delay: Span, event: Event) {
        self.serial += 1;
        self.events.insert((self.now + delay, self.serial), event);
    }

    /// Removes the next event and advances the clock to it, unless it is later than `limit`.
    pub(crate) fn next_until(&mut self, limit: Time) -> Option<Event> {
        let entry = self.events.first_entry().filter(|entry| entry.key().0 <= limit)?;
        self.now = entry.key().0;
        Some(entry.remove())
    }

    pub(crate) fn send(&mut self, master: usize, mail: Mail) {
        self.schedule(LATENCY, Event::Master(master, mail));
    }

    pub(crate) fn new_conn(&mut self) -> ConnId {
        self.serial += 1;
        ConnId(self.serial)
    }

    pub(crate) fn connect(&mut self, master: usize, caller: Caller) -> ConnId {
        let conn = self.new_conn();
        self.send(master, Mail::Opened(conn, caller));
        conn
    }

    /// Tells a caller that its connection has closed.
    pub(crate) fn disconnect(&mut self, delay: Span, conn: ConnId, caller: Caller) {
        match caller {
            Caller::Server(index) => self.schedule(delay, Event::Server(index, ServerEvent::Closed(conn))),
            Caller::Mount(index, _) => self.schedule(delay, Event::Mount(index, MountEvent::Closed(conn))),
            Caller::Daemon => {}
        }
    }

    /// Returns a random span below `limit`.
    pub(crate) fn jitter(&mut self, limit: Span) -> Span {
        Span(self.rng.below(limit.0))
    }
}
