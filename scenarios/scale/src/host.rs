//! Runs one real master as its daemon does, with the same mailbox policy and the same periodic calls.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use cairn_consensus::Member;
use cairn_core_catalog::as_root;
use cairn_core_master::{Master, MasterCall, MasterCallReply, MasterSetup, SessionQueue};

use cairn_core_types::id::{Address, CallId, ClientId, ConnId, Peer, RequestId};
use cairn_core_types::machine::{Effect, Effects, Input, Level, Machine, WakeReason};
use cairn_core_types::message::{FromServer, MasterRequest, Message};
use cairn_core_types::time::{Span, Time, WallClock};
use cairn_core_types::wire::{control, proto};
use prost::Message as _;

use crate::Result;
use crate::catalog::CREATED;
use crate::disk::{Disk, Files};
use crate::meter::{Cost, Meter};
use crate::mounts::request_message;
use crate::network::{Caller, Event, LATENCY, Mail, MountEvent, Network, ServerEvent};
use crate::options::Options;

/// After this many consecutive inputs, a due timer runs. See `cairn_node::environment`.
const MAX_CONSECUTIVE_INPUTS: u32 = 64;
/// The daemon checks its readiness at this interval, and fetches the cluster status at every fourth check.
const POLL_INTERVAL: Span = Span::from_ms(500);
const POLLS_PER_STATUS: u64 = 4;

pub(crate) fn master_address(index: usize) -> Address {
    Address::new(&format!("master-{index}:7000"))
}

/// The category and the name of an input.
type Kind = (&'static str, &'static str);

pub(crate) struct Host {
    index: usize,
    pub(crate) master: Master,
    pub(crate) disk: Disk,
    /// Whether it has answered a mount since it became the leader.
    pub(crate) is_serving: bool,
    sessions: SessionQueue<ConnId>,
    mailbox: VecDeque<(Time, Mail)>,
    conns: BTreeMap<ConnId, Caller>,
    /// The connection to each other master.
    peers: BTreeMap<Address, (usize, ConnId)>,
    consecutive_inputs: u32,
    busy_until: Time,
    wake: Option<(Time, WakeReason)>,
    effects: Effects<MasterCallReply>,
    meter: Meter,
    fixed_step: Option<Span>,
    is_verbose: bool,
}

impl Host {
    /// Without files, the master waits until it is added to the cluster.
    pub(crate) fn start(index: usize, files: Files, options: &Options, network: &mut Network) -> Host {
        let seed = index as u64 + 1;
        let master = Master::new(MasterSetup {
            config: options.config.clone(),
            seed,
            wall: WallClock { at_zero: CREATED },
            adopt: false,
            group: Box::new(Member::new(seed)),
            address: master_address(index),
            joins: files.is_empty(),
            masters: Vec::new(),
            access: None,
            encryption: None,
        });
        network.schedule(POLL_INTERVAL, Event::Poll(index, 0));
        Host {
            index,
            wake: master.next_wake(),
            master,
            disk: Disk::new(files),
            is_serving: false,
            sessions: SessionQueue::default(),
            mailbox: VecDeque::new(),
            conns: BTreeMap::new(),
            peers: BTreeMap::new(),
            consecutive_inputs: 0,
            busy_until: Time::ZERO,
            effects: Effects::default(),
            meter: Meter::new(),
            fixed_step: options.fixed_step,
            is_verbose: options.is_verbose,
        }
    }

    /// Ends the process, which closes its connections.
    pub(crate) fn crash(self, network: &mut Network) -> Master {
        let mut conns: Vec<_> = self.conns.into_iter().collect();
        conns.sort_by_key(|(conn, _)| *conn);
        conns.into_iter().for_each(|(conn, caller)| network.disconnect(LATENCY, conn, caller));
        self.master
    }

    pub(crate) fn receive(&mut self, mail: Mail, network: &mut Network) {
        match mail {
            Mail::Opened(conn, caller) => _ = self.conns.insert(conn, caller),
            Mail::Session(conn, bytes) => self.receive_from_server(conn, bytes, network),
            mail => {
                if let Mail::Closed(conn) = &mail {
                    self.sessions.remove(conn);
                }
                self.mailbox.push_back((network.now, mail));
            }
        }
    }

    fn receive_from_server(&mut self, conn: ConnId, bytes: Bytes, network: &mut Network) {
        // The daemon decodes on other threads, so this counts as its processor time but delays no step.
        let (message, cost) = self.meter.measure(|| decode(bytes));
        if self.master.is_ready() {
            network.counts.steps.entry(("chunkserver", "decoding")).or_default().add(cost);
        }
        let was_busy = self.sessions.is_busy();
        let admitted = self.sessions.push(conn, message);
        self.admit(network.now, conn, admitted);
        if self.sessions.is_busy() && !was_busy {
            self.mailbox.push_back((network.now, Mail::Marker));
        }
    }

    fn admit(&mut self, now: Time, conn: ConnId, messages: impl IntoIterator<Item = FromServer>) {
        self.mailbox
            .extend(messages.into_iter().map(|message| (now, Mail::Message(conn, Box::new(message.into())))));
    }

    pub(crate) fn poll(&mut self, number: u64, network: &mut Network) {
        let call = Input::Call { call: CallId(number), request: MasterCall::Metrics };
        self.receive(Mail::Local(Box::new(call)), network);
        if number.is_multiple_of(POLLS_PER_STATUS) {
            self.request_as_root(ClientId(0), MasterRequest::ClusterStatus, network);
        }
        network.schedule(POLL_INTERVAL, Event::Poll(self.index, number + 1));
    }

    /// Sends a request whose reply is ignored.
    pub(crate) fn request_as_root(&mut self, client: ClientId, body: MasterRequest, network: &mut Network) {
        let conn = network.connect(self.index, Caller::Daemon);
        network.send(
            self.index,
            Mail::Message(conn, request_message(client, RequestId(conn.0), as_root(), body)),
        );
    }

    /// Returns when the next step begins, unless more mail arrives.
    pub(crate) fn next_step(&self) -> Time {
        let due = self.mailbox.front().map(|(arrived, _)| *arrived).or(self.wake.map(|(at, _)| at));
        due.unwrap_or(Time(u64::MAX)).max(self.busy_until)
    }

    /// Handles the next input, and starts its effects once the time that it took has passed.
    pub(crate) fn step(&mut self, network: &mut Network) -> Result<()> {
        let now = network.now;
        let is_timer_first =
            self.consecutive_inputs >= MAX_CONSECUTIVE_INPUTS && self.wake.is_some_and(|(at, _)| at <= now);
        let (arrived, mail) = match self.mailbox.pop_front_if(|_| !is_timer_first) {
            Some(entry) => {
                self.consecutive_inputs = self.consecutive_inputs % MAX_CONSECUTIVE_INPUTS + 1;
                entry
            }
            None => {
                self.consecutive_inputs = 0;
                (now, Mail::Local(Box::new(Input::Wake)))
            }
        };
        let (input, caller) = match mail {
            Mail::Local(input) => (*input, None),
            Mail::Message(conn, message) if let Some(caller) = self.conns.get(&conn) => {
                (Input::Message { from: Peer::Conn(conn), message: *message }, Some(*caller))
            }
            Mail::Closed(conn) if let Some(caller) = self.conns.remove(&conn) => {
                (Input::PeerLost { peer: Peer::Conn(conn) }, Some(caller))
            }
            Mail::Marker if let Some((conn, messages)) = self.sessions.release() => {
                self.admit(now, conn, messages);
                self.mailbox.push_back((now, Mail::Marker));
                return Ok(());
            }
            // The master has closed the connection, or no session waits.
            _ => return Ok(()),
        };

        let was_leader = self.master.is_ready();
        let kind = kind_of(&input, caller, self.wake.map_or("", |(_, reason)| reason));
        let ((), cost) = self.meter.measure(|| {
            self.master.handle(now, input, &mut self.effects);
            self.wake = self.master.next_wake();
        });
        let duration = self.fixed_step.unwrap_or(cost.time);
        self.busy_until = now + duration;
        self.is_serving &= self.master.is_ready();

        let answered = self.perform_effects(duration, network)?;
        if was_leader || self.master.is_ready() {
            let counts = &mut network.counts;
            counts.longest_wait = counts.longest_wait.max(now.since(arrived));
            counts.steps.entry(kind).or_default().add(cost);
            let mut charge = |request, cost: Cost| counts.requests.entry(request).or_default().add(cost);
            match caller {
                Some(Caller::Mount(_, request)) if kind == CLOSED => charge(request, cost.share(1)),
                Some(Caller::Mount(_, request)) => charge(request, cost),
                _ => answered.iter().for_each(|request| charge(request, cost.share(answered.len() as u64))),
            }
        } else {
            network.counts.other_steps.add(cost);
        }
        Ok(())
    }

    /// Returns the names of the mounts' requests that were answered.
    fn perform_effects(&mut self, duration: Span, network: &mut Network) -> Result<Vec<&'static str>> {
        let mut answered = Vec::new();
        let delay = duration + LATENCY;
        for effect in self.effects.drain() {
            match effect {
                Effect::Send { to: Peer::Conn(conn), message } => match (self.conns.get(&conn), message) {
                    (Some(&Caller::Server(server)), Message::ToServer(order)) => {
                        network.schedule(
                            delay,
                            Event::Server(server, ServerEvent::Order(conn, Box::new(order))),
                        );
                    }
                    (Some(&caller), Message::MasterReply { result, .. }) => {
                        if let Caller::Mount(mount, request) = caller {
                            answered.push(request);
                            self.is_serving |= result.is_ok();
                            network.schedule(
                                delay,
                                Event::Mount(mount, MountEvent::Reply(conn, Box::new(result))),
                            );
                        }
                        // To the state machine, each call is a connection that closes after the reply.
                        network.schedule(duration, Event::Master(self.index, Mail::Closed(conn)));
                    }
                    _ => {}
                },
                Effect::Send { to: Peer::Dial(address), message } => {
                    let (peer, conn) = *self.peers.entry(address).or_insert_with_key(|address| {
                        let peer = (0..network.masters).find(|peer| master_address(*peer) == *address);
                        let peer = peer.expect("a master dials only other masters");
                        (peer, network.connect(peer, Caller::Daemon))
                    });
                    network.schedule(delay, Event::Master(peer, Mail::Message(conn, Box::new(message))));
                }
                Effect::Close { peer: Peer::Conn(conn) } => {
                    self.sessions.remove(&conn);
                    if let Some(caller) = self.conns.remove(&conn) {
                        network.disconnect(delay, conn, caller);
                    }
                }
                Effect::Disk { op, request } => {
                    let (latency, result) = self.disk.execute(&request);
                    let done = Mail::Local(Box::new(Input::DiskDone { op, result }));
                    network.schedule(duration + latency, Event::Master(self.index, done));
                }
                Effect::Note { level, text } => {
                    if self.is_verbose {
                        eprintln!("{} master {}: {text}", network.now, self.index);
                    }
                    if level == Level::Alarm {
                        *network.counts.errors.entry(text).or_default() += 1;
                    }
                }
                Effect::Halt { reason, .. } => {
                    return Err(format!("master {} halted: {reason}", self.index).into());
                }
                Effect::Close { peer: Peer::Dial(_) } | Effect::Reply { .. } => {}
            }
        }
        Ok(answered)
    }
}

const CLOSED: Kind = ("connection", "closed");

fn decode(bytes: Bytes) -> FromServer {
    let message = proto::FromServer::decode(bytes)
        .ok()
        .and_then(|message| control::from_server_from_proto(message).ok());
    message.expect("the emulated chunkservers send valid messages")
}

fn kind_of(input: &Input<MasterCall>, caller: Option<Caller>, timer: WakeReason) -> Kind {
    match (input, caller) {
        (Input::Wake, _) => ("timer", timer),
        (Input::DiskDone { .. }, _) => ("disk", "done"),
        (Input::Call { .. }, _) => ("daemon", "metrics"),
        (Input::PeerLost { .. } | Input::PeerAuthenticated { .. }, _) => CLOSED,
        (Input::Message { .. }, Some(Caller::Mount(_, request))) => ("request", request),
        (Input::Message { message: Message::Masters(_), .. }, _) => ("master", "Raft message or hints"),
        (Input::Message { message: Message::FromServer(message), .. }, _) => match message {
            FromServer::ReportReady | FromServer::ReportPage { .. } => ("chunkserver", "block report"),
            FromServer::Register { .. } => ("chunkserver", "registration"),
            FromServer::Heartbeat { .. } => ("chunkserver", "heartbeat"),
            FromServer::CopyDone { .. } => ("chunkserver", "copy done"),
            _ => ("chunkserver", "replica change"),
        },
        (Input::Message { .. }, _) => ("daemon", "status"),
    }
}
