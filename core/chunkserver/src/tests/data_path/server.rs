//! The fixture: one chunkserver whose peers, master, disk completions and clock are all scripted.

use alloc::collections::VecDeque;

use super::*;
use crate::{Chunkserver, ChunkserverCall, ChunkserverCallReply, ChunkserverSetup};
use cairn_core_types::machine::Machine;

pub(super) struct Server {
    pub(super) machine: Chunkserver,
    pub(super) disk: MemoryDisk,
    pub(super) now: Time,
    pub(super) session: SessionId,
    /// Whether the master acknowledges heartbeats.
    pub(super) lease: bool,
    /// The volume and the pipeline position of this server in new grants.
    pub(super) volume: u16,
    pub(super) position: u8,
    /// Disk operations whose summary starts with one of these wait until the test completes them.
    pub(super) held: &'static [&'static str],
    pending: Vec<(String, OpId, DiskRequest)>,
    queue: VecDeque<Input<ChunkserverCall>>,
    /// All messages except registrations, heartbeats and block reports, which are in `periodic`.
    pub(super) messages: Vec<(Peer, Message)>,
    pub(super) periodic: Vec<FromServer>,
    /// The summaries of all disk operations except listings and measurements.
    pub(super) operations: Vec<String>,
    /// Log messages, replies to calls, closed connections and halts.
    pub(super) effects: Vec<Effect<ChunkserverCallReply>>,
}

pub(super) fn conn(number: u64) -> Peer {
    Peer::Conn(ConnId(number))
}

pub(super) fn master() -> Peer {
    Peer::Dial(Address::new("master"))
}

/// Returns the bytes that every test chunk has in this range.
pub(super) fn payload(range: Range<u64>) -> Payload {
    let (skip, length) = ((range.start % 251) as usize, (range.end - range.start) as usize);
    let bytes = bytes::Bytes::from(pattern(251).repeat((skip + length) / 251 + 1));
    Payload::new(range.start, bytes.slice(skip..skip + length))
}

impl Server {
    pub(super) fn new() -> Server {
        Server::with(|_| ())
    }

    /// Creates a registered server that neither scrubs nor journals small writes, unless `set` enables that.
    pub(super) fn with(set: impl FnOnce(&mut ChunkserverConfig)) -> Server {
        Server::with_volumes(1, set)
    }

    pub(super) fn with_volumes(volumes: u16, set: impl FnOnce(&mut ChunkserverConfig)) -> Server {
        let mut config =
            ChunkserverConfig { small_write_bytes: 0, scrub_bytes_per_second: 0, ..<_>::default() };
        set(&mut config);
        let mut s = Server {
            machine: Chunkserver::new(ChunkserverSetup { volumes, ..setup(0, 1, 1, &config) }),
            disk: MemoryDisk::new(),
            now: Time(1_000_000_000),
            session: SessionId(0),
            lease: true,
            volume: 0,
            position: 0,
            held: &[],
            pending: Vec::new(),
            queue: VecDeque::new(),
            messages: Vec::new(),
            periodic: Vec::new(),
            operations: Vec::new(),
            effects: Vec::new(),
        };
        s.input(Input::Wake);
        assert!(s.machine.is_ready());
        s.clear();
        s
    }

    /// Handles an input and all that follows from it. No timer fires.
    pub(super) fn input(&mut self, input: Input<ChunkserverCall>) {
        self.queue.push_back(input);
        while let Some(input) = self.queue.pop_front() {
            let views = |s: &Server| {
                s.machine
                    .replicas()
                    .map(|r| (r.chunk, r.version, r.state, r.staged, r.ready))
                    .collect::<Vec<_>>()
            };
            let (summary, before) = (self.machine.glance(), views(self));
            for effect in effects_of(&mut self.machine, self.now, input) {
                self.perform(effect);
            }
            assert!(self.machine.glance() != summary || views(self) == before, "a change was not counted");
            assert_consistent(&mut self.machine);
        }
    }

    fn perform(&mut self, effect: Effect<ChunkserverCallReply>) {
        match effect {
            Effect::Disk { op, request } => {
                let text = summary::of_operation(&request);
                if !matches!(
                    request,
                    DiskRequest::List(_) | DiskRequest::Stamp(_) | DiskRequest::Space { .. }
                ) {
                    self.operations.push(text.clone());
                }
                if self.held.iter().any(|start| text.starts_with(start)) {
                    self.pending.push((text, op, request));
                } else {
                    self.queue.push_back(Input::DiskDone { op, result: self.disk.perform(&request) });
                }
            }
            Effect::Send { to, message: Message::FromServer(message) } => {
                let response = match message {
                    FromServer::Register { .. } => {
                        self.session.0 += 1;
                        let (session, heartbeat_ms, block_report_ms) = (self.session, 1_000, 600_000);
                        Some(ToServer::Registered {
                            cluster: CLUSTER,
                            session,
                            heartbeat_ms,
                            block_report_ms,
                        })
                    }
                    FromServer::Heartbeat { sequence, .. } => {
                        self.lease.then(|| acknowledged(sequence, None))
                    }
                    FromServer::BlockReport { .. } => None,
                    _ => return self.messages.push((to, message.into())),
                };
                self.periodic.push(message);
                self.queue
                    .extend(response.map(|response| Input::Message { from: to, message: response.into() }));
            }
            Effect::Send { to, message } => self.messages.push((to, message)),
            other => self.effects.push(other),
        }
    }

    /// Forgets the output so far.
    pub(super) fn clear(&mut self) {
        self.messages.clear();
        self.periodic.clear();
        self.operations.clear();
        self.effects.clear();
    }

    /// Removes the messages sent so far, and returns their summaries.
    pub(super) fn sent(&mut self) -> Vec<String> {
        let own = self.machine.server();
        self.messages.drain(..).map(|(to, message)| summary::of_message(&to, &message, own)).collect()
    }

    /// Removes and returns the summaries of the disk operations started so far.
    pub(super) fn started(&mut self) -> Vec<String> {
        core::mem::take(&mut self.operations)
    }

    /// Completes the oldest held operation whose summary starts with `start`.
    #[track_caller]
    pub(super) fn complete(&mut self, start: &str) {
        let (op, request) = self.take_pending(start);
        let result = self.disk.perform(&request);
        self.input(Input::DiskDone { op, result });
    }

    #[track_caller]
    pub(super) fn fail(&mut self, start: &str, error: DiskError) {
        let (op, _) = self.take_pending(start);
        self.input(Input::DiskDone { op, result: Err(error) });
    }

    #[track_caller]
    fn take_pending(&mut self, start: &str) -> (OpId, DiskRequest) {
        let index = self.pending.iter().position(|(text, ..)| text.starts_with(start));
        let (_, op, request) = self.pending.remove(index.expect(start));
        (op, request)
    }

    /// Completes all held operations, and holds no more.
    pub(super) fn release(&mut self) {
        self.held = &[];
        while !self.pending.is_empty() {
            self.complete("");
        }
    }

    /// Fires each timer at its exact time, until `is_done` holds or until `end`. Returns whether it holds.
    fn run_until(&mut self, end: Time, is_done: impl Fn(&Server) -> bool) -> bool {
        for _ in 0..10_000 {
            let due = self.machine.next_wake().unwrap().0;
            if is_done(self) {
                return true;
            } else if due > end {
                self.now = end;
                return false;
            }
            self.now = self.now.max(due);
            self.input(Input::Wake);
        }
        panic!("a timer stays due: {:?}", self.machine.next_wake());
    }

    pub(super) fn pass(&mut self, ms: u64) {
        self.run_until(self.now + Span::from_ms(ms), |_| false);
    }

    /// Returns the milliseconds until `is_done` holds, or `None` if it does not within 30 seconds.
    pub(super) fn time_until(&mut self, is_done: impl Fn(&Server) -> bool) -> Option<u64> {
        let start = self.now;
        self.run_until(start + Span::from_ms(30_000), is_done).then(|| self.now.since(start).as_ms())
    }

    pub(super) fn time_to_message(&mut self) -> Option<u64> {
        self.time_until(|s| !s.messages.is_empty())
    }

    pub(super) fn receive(&mut self, from: Peer, message: impl Into<Message>) {
        self.input(Input::Message { from, message: message.into() });
    }

    pub(super) fn order(&mut self, order: ToServer) {
        self.receive(master(), order);
    }

    pub(super) fn lose(&mut self, peer: Peer) {
        self.input(Input::PeerLost { peer });
    }

    pub(super) fn call(&mut self, request: ChunkserverCall) {
        self.input(Input::Call { call: CallId(1), request });
    }

    /// Returns the value of `cairn_{name}`. A volume's metric is that of `self.volume`.
    pub(super) fn metric(&mut self, name: &str) -> u64 {
        self.call(ChunkserverCall::Metrics);
        let Some(Effect::Reply { response: ChunkserverCallReply::Metrics { metrics, .. }, .. }) =
            self.effects.pop()
        else {
            panic!("no metrics");
        };
        let (name, label) = (format!("cairn_{name}"), ("volume".into(), format!("{}", self.volume)));
        let metric = metrics.iter().find(|m| m.name == name && m.label.as_ref().is_none_or(|l| *l == label));
        metric.expect(&name).value as u64
    }

    pub(super) fn table(&self, name: &str) -> usize {
        self.machine.table_sizes().into_iter().find(|(table, _)| *table == name).expect(name).1
    }

    /// Returns a grant of 4 MiB to three servers with W = 2. The others have the id 100 + position.
    pub(super) fn grant(&self, chunk: u64, durability: Durability) -> Grant {
        let Incarnation { volume, boot, process } = self.machine.incarnation(self.volume);
        let member = |position: u8| {
            let other = ServerId(100 + u64::from(position));
            let server = if position == self.position { self.machine.server() } else { other };
            Member { server, session: self.session, volume, boot, process }
        };
        Grant {
            cluster: CLUSTER,
            chunk: ChunkId(chunk),
            version: V1,
            members: (0..3).map(member).collect(),
            addresses: (0..3).map(name).collect(),
            replication: 3,
            quorum: 2,
            durability,
            capacity: 4 * MIB,
            tokens: <_>::default(),
        }
    }

    /// Sends `Open` on connection 1, which is the upstream of all test chunks.
    pub(super) fn open(&mut self, grant: Grant) {
        self.receive(conn(1), AppendMessage::Open { grant, position: self.position, writer: WriterId(7) });
    }

    /// Opens chunk 5 at this position, and forgets the output.
    pub(super) fn opened(mut self, position: u8, durability: Durability) -> Server {
        self.position = position;
        self.open(self.grant(5, durability));
        self.clear();
        self
    }

    pub(super) fn append(&mut self, record: u64, range: Range<u64>) {
        self.receive(conn(1), data(5, record, range.start, &payload(range).bytes));
    }

    /// Opens a chunk and appends one record.
    pub(super) fn write(&mut self, chunk: u64, length: u64, durability: Durability) {
        self.open(self.grant(chunk, durability));
        self.receive(conn(1), data(chunk, 1, 0, &payload(0..length).bytes));
    }

    pub(super) fn fence(&mut self, chunk: u64) {
        self.order(fence(&self.grant(chunk, Durability::Sync), self.position.into(), 0));
    }

    pub(super) fn seal(&mut self, chunk: u64, length: u64) {
        self.order(ToServer::Seal { base: V1, sealed: sealed(chunk, &payload(0..length).bytes) });
    }

    /// Writes, fences and seals a chunk, and forgets the output.
    pub(super) fn store(&mut self, chunk: u64, length: u64, durability: Durability) {
        self.write(chunk, length, durability);
        self.fence(chunk);
        self.seal(chunk, length);
        self.clear();
    }

    pub(super) fn drop_replica(&mut self, chunk: u64, version: ChunkVersion) {
        let volume = self.machine.incarnation(self.volume).volume;
        self.order(ToServer::Drop { chunk: ChunkId(chunk), version, volume, reason: DropReason::Reclaimed });
    }

    /// Orders a copy from a source that never responds.
    pub(super) fn start_copy(&mut self, chunk: u64, length: u64) {
        let (sealed, sources) = (sealed(chunk, &payload(0..length).bytes), addresses(&["source"]));
        let volume = self.machine.incarnation(self.volume).volume;
        self.order(ToServer::Copy { sealed, sources, tokens: <_>::default(), volume, moves: false });
    }

    /// The next replica of the pipeline.
    pub(super) fn downstream(&self) -> Peer {
        World::dial(usize::from(self.position) + 1)
    }

    /// Reports the READY lengths of the downstream replicas of chunk 5.
    pub(super) fn ready(&mut self, ends: &[u64]) {
        self.receive(
            self.downstream(),
            AppendMessage::Ready { chunk: CHUNK, version: V1, ends: ends.into() },
        );
    }

    /// Reports the failure of the downstream replica of chunk 5 at this position.
    pub(super) fn fail_replica(&mut self, position: u64) {
        let (server, error) = (ServerId(100 + position), ChunkError::NoSpace);
        self.receive(self.downstream(), AppendMessage::Failed { chunk: CHUNK, version: V1, server, error });
    }

    /// Sends read number 1 for chunk 5 on a connection.
    pub(super) fn read(&mut self, from: u64, version: ChunkVersion, range: Range<u64>) {
        let (offset, length) = (range.start, (range.end - range.start) as u32);
        let request = ReadMessage::Request { read: 1, chunk: CHUNK, version, offset, length, token: None };
        self.receive(conn(from), request);
    }

    pub(super) fn state(&self, chunk: u64) -> Option<ReplicaState> {
        self.machine.replica(ChunkId(chunk)).map(|replica| replica.state)
    }
}
