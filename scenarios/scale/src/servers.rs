//! An emulated chunkserver. It has the session timers of the real one, and answers orders after modelled
//! delays.

use std::ops::RangeInclusive;

use cairn_core_types::id::{BootId, ChunkId, ConnId, ProcessId};

use cairn_core_types::message::{
    CHECKS_BYTE_RANGES, CONFIRMS_RUNS, DECODES, FromServer, Lineage, LogPosition, MAX_HEARTBEAT_INTERVAL,
    Medium, PAGED_REPORTS, Pace, RECONSTRUCTS, ReplicaReport, ReplicaState, ToServer, Traffic,
    VolumeCondition, VolumeStatus, Vote, answer_page_request,
};
use cairn_core_types::time::{Span, Time};
use cairn_core_types::wire::control;
use prost::Message as _;

use crate::catalog::{CLUSTER, sealed};
use crate::network::{Caller, Event, Mail, Network, ServerEvent};
use crate::placement::{DISKS, Replicas, address, rack, sealed_replica, server_id, volume_id};

/// The speed of every copy, however many share a server.
const COPY_BYTES_PER_SECOND: u64 = 100_000_000;
/// The time that any other order takes.
const ORDER_TIME: Span = Span::from_ms(2);
const DISK_BYTES: u64 = 16_000_000_000_000;
const RECONNECT_INTERVAL: Span = Span::from_ms(1_000);
/// Reconnection is twice as fast for this long after the last message from one of several masters.
const FAST_RETRY_PERIOD: Span = Span::from_ms(10_000);
const REGISTER_TIMEOUT: Span = Span::from_ms(5_000);
const SILENCE_TIMEOUT: Span = Span::from_ms(15_000);

struct Session {
    conn: ConnId,
    is_registered: bool,
    deadline: Time,
    heartbeats: u64,
    acked: u64,

    report_interval: Span,
    next_report: Time,
}

pub(crate) struct Server {
    index: usize,
    racks: usize,
    replicas: Replicas,
    free_bytes_per_disk: u64,
    is_running: bool,
    /// The master that it uses, or tries next.
    master: usize,
    session: Option<Session>,
    /// Timer events for any other time are obsolete.
    timer: Time,
    last_received: Time,
    position: Option<LogPosition>,
    lineage: Option<Lineage>,
    pub(crate) copies_in_flight: u64,
}

impl Server {
    /// A server with replicas is half full.
    pub(crate) fn new(index: usize, racks: usize, replicas: Option<Replicas>) -> Server {
        Server {
            index,
            racks,
            free_bytes_per_disk: if replicas.is_some() { DISK_BYTES / 2 } else { DISK_BYTES },
            replicas: replicas.unwrap_or_default(),
            is_running: false,
            master: 0,
            session: None,
            timer: Time::ZERO,
            last_received: Time::ZERO,
            position: None,
            lineage: None,
            copies_in_flight: 0,
        }
    }

    pub(crate) fn replica_count(&self) -> u64 {
        self.replicas.starting_at(ChunkId(0)).count() as u64
    }

    /// Removes a replica without telling the master. Returns whether the server had one.
    pub(crate) fn lose_replica(&mut self, chunk: ChunkId) -> bool {
        let is_held = self.replicas.get(chunk).is_some();
        if is_held {
            self.replicas.set(chunk, None);
        }
        is_held
    }

    pub(crate) fn start(&mut self, network: &mut Network) {
        self.is_running = true;
        let delay = network.jitter(RECONNECT_INTERVAL);
        self.set_timer(delay, network);
    }

    /// Cuts the server off without closing its connection, as a power or network failure does.
    pub(crate) fn stop(&mut self) {
        self.is_running = false;
        self.copies_in_flight = 0;
    }

    pub(crate) fn handle(&mut self, event: ServerEvent, network: &mut Network) {
        let current = self.session.as_ref().map(|session| session.conn);
        match event {
            _ if !self.is_running => {}
            ServerEvent::Timer if network.now == self.timer => self.on_timer(network),
            ServerEvent::Order(conn, order) if Some(conn) == current => self.on_order(conn, order, network),
            ServerEvent::OrderDone(conn, order) if Some(conn) == current => {
                self.finish_order(*order, network)
            }
            ServerEvent::Closed(conn) if Some(conn) == current => self.disconnect(network),
            _ => {}
        }
    }

    fn set_timer(&mut self, delay: Span, network: &mut Network) {
        self.timer = network.now + delay;
        network.schedule(delay, Event::Server(self.index, ServerEvent::Timer));
    }

    fn on_timer(&mut self, network: &mut Network) {
        let Some(session) = &mut self.session else { return self.register(network) };
        if !session.is_registered || network.now >= session.deadline {
            return self.disconnect(network);
        }
        let is_report_due = network.now >= session.next_report;
        self.send_heartbeat(network);
        if is_report_due {
            self.announce_report(network);
        }
    }

    fn register(&mut self, network: &mut Network) {
        self.session = Some(Session {
            conn: network.connect(self.master, Caller::Server(self.index)),
            is_registered: false,

            deadline: Time::ZERO,
            heartbeats: 0,
            acked: 0,

            report_interval: Span::ZERO,
            next_report: Time::ZERO,
        });
        let register = FromServer::Register {
            server: server_id(self.index),
            cluster: Some(CLUSTER),
            boot: BootId(1),
            process: ProcessId(1),
            address: address(self.index),
            rack: rack(self.index, self.racks),
            volumes: self.volumes(),
            obeyed: self.position,
            knows: CONFIRMS_RUNS | CHECKS_BYTE_RANGES | RECONSTRUCTS | DECODES | PAGED_REPORTS,
            paths: Vec::new(),
            lineage: self.lineage,
        };
        self.send(register, network);
        self.set_timer(REGISTER_TIMEOUT, network);
    }

    fn disconnect(&mut self, network: &mut Network) {
        if let Some(session) = self.session.take() {
            network.send(self.master, Mail::Closed(session.conn));
        }
        self.copies_in_flight = 0;
        self.master = (self.master + 1) % network.masters;
        let is_fast = network.masters > 1 && network.now < self.last_received + FAST_RETRY_PERIOD;
        let pause = Span(RECONNECT_INTERVAL.0 / network.masters as u64 / if is_fast { 2 } else { 1 });
        let delay = pause + network.jitter(Span(pause.0 / 2));
        self.set_timer(delay, network);
    }

    fn volumes(&self) -> Vec<VolumeStatus> {
        let status = |disk| VolumeStatus {
            volume: volume_id(self.index, disk),
            total_bytes: DISK_BYTES,
            free_bytes: self.free_bytes_per_disk,
            writable: true,
            condition: Some(VolumeCondition::Good),
            quarantine_bytes: 0,
            medium: Some(Medium::Hdd),
            encryption: None,
            compression_saved_bytes: 0,
        };
        (0..DISKS).map(status).collect()
    }

    fn send_heartbeat(&mut self, network: &mut Network) {
        let Some(session) = &mut self.session else { return };
        session.heartbeats += 1;
        let sequence = session.heartbeats;
        let acked = session.acked;
        let heartbeat = FromServer::Heartbeat {
            sequence,
            acked,
            volumes: self.volumes(),
            load: 0,
            traffic: Some(Traffic::default()),
            written: self.position.map(|position| position.run),
            pace: Some(Pace { answer_us: 300, sync_us: 2_000 }),
            scrubs: Vec::new(),
        };
        self.send(heartbeat, network);
        let longest = MAX_HEARTBEAT_INTERVAL.0;
        self.set_timer(Span(longest - longest / 100 * (sequence * 7 % 25)), network);
    }

    fn announce_report(&mut self, network: &mut Network) {
        let Some(session) = &mut self.session else { return };
        session.next_report = network.now + session.report_interval;
        self.send(FromServer::ReportReady, network);
    }

    fn send(&self, message: FromServer, network: &mut Network) {
        let Some(session) = &self.session else { return };
        if let FromServer::ReportPage { replicas, .. } = &message {
            network.counts.report_entries += replicas.len() as u64;
        }
        let bytes = control::from_server_to_proto(&message).encode_to_vec();
        network.send(self.master, Mail::Session(session.conn, bytes.into()));
    }

    fn on_order(&mut self, conn: ConnId, order: Box<ToServer>, network: &mut Network) {
        let Some(session) = &mut self.session else { return };
        self.last_received = network.now;
        session.deadline = network.now + SILENCE_TIMEOUT;
        let duration = match *order {
            ToServer::Registered { block_report_ms, .. } => {
                session.is_registered = true;
                session.report_interval = Span::from_ms(block_report_ms);
                self.send_heartbeat(network);
                return self.announce_report(network);
            }
            ToServer::HeartbeatAck { sequence, position, lineage, .. } => {
                session.acked = sequence;
                (self.position, self.lineage) = (position.or(self.position), lineage.or(self.lineage));
                return;
            }
            ToServer::Declined { reason } | ToServer::Refused { reason } => {
                *network.counts.errors.entry(reason).or_default() += 1;
                return self.disconnect(network);
            }
            ToServer::RequestReport => return self.announce_report(network),
            ToServer::Copy { sealed, .. } => {
                self.copies_in_flight += 1;
                let counts = &mut network.counts;
                counts.copies_ordered += 1;
                counts.max_copies =
                    counts.max_copies.max(counts.copies_ordered.saturating_sub(counts.copies_done));
                counts.max_copies_per_server = counts.max_copies_per_server.max(self.copies_in_flight);
                Span(sealed.length * 1_000_000_000 / COPY_BYTES_PER_SECOND)
            }
            _ => ORDER_TIME,
        };
        network.schedule(duration, Event::Server(self.index, ServerEvent::OrderDone(conn, order)));
    }

    fn finish_order(&mut self, order: ToServer, network: &mut Network) {
        match order {
            ToServer::RequestPage { report, first, ranges } => {
                let replicas_in = |ids: RangeInclusive<ChunkId>| {
                    self.replicas
                        .starting_at(*ids.start())
                        .take_while(move |replica| replica.chunk <= *ids.end())
                };
                self.send(answer_page_request(report, first, &ranges, replicas_in), network);
            }
            ToServer::FindReplicas { chunks } => {
                let found = chunks.into_iter().filter_map(|chunk| self.replicas.get(chunk));
                found.for_each(|replica| self.send(FromServer::ReplicaChanged(replica), network));
            }
            ToServer::Fence { chunk, version, incarnation, .. } => {
                let written = sealed_replica(sealed(chunk), incarnation.volume);
                if self.replicas.get(chunk).is_none() {
                    let fenced = ReplicaReport { version, crc: 0, state: ReplicaState::Fenced, ..written };
                    self.replicas.set(chunk, Some(fenced));
                }
                let vote = Vote::Prefix { length: written.length, crc: written.crc };
                self.send(FromServer::Vote { chunk, version, incarnation, vote, marks: Vec::new() }, network);
            }
            ToServer::Seal { sealed, .. } => {
                if let Some(fenced) = self.replicas.get(sealed.chunk) {
                    self.store(sealed_replica(sealed, fenced.volume), network);
                }
            }
            ToServer::Copy { sealed, volume, .. } => {
                self.copies_in_flight = self.copies_in_flight.saturating_sub(1);
                network.counts.copies_done += 1;
                self.store(sealed_replica(sealed, volume), network);
                self.send(FromServer::CopyDone { target: sealed, error: None }, network);
            }
            ToServer::Drop { chunk, version, .. } => {
                network.counts.drops += 1;
                self.replicas.set(chunk, None);
                self.send(FromServer::DropDone { chunk, version, dropped: true }, network);
            }
            order => *network.counts.errors.entry(format!("not emulated: {order}")).or_default() += 1,
        }
    }

    fn store(&mut self, replica: ReplicaReport, network: &mut Network) {
        self.replicas.set(replica.chunk, Some(replica));
        self.send(FromServer::ReplicaChanged(replica), network);
    }
}
