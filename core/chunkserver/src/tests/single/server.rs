//! The fixture: one chunkserver with an exact clock. The test controls its disk, masters and sources.

use alloc::collections::VecDeque;
use bytes::Bytes;

use super::events::{disk_event, master_event, range, short_path};
use super::*;
use crate::{Chunkserver, ChunkserverCall, ChunkserverCallReply, ChunkserverSetup};
use cairn_core_types::access::Token;
use cairn_core_types::disk::{DiskOk, DiskResult};
use cairn_core_types::machine::Machine;
use cairn_core_types::payload::Payload;

/// The size of a checksum block, and of each read of a copy or a scrub.
pub(super) const BLOCK: usize = 65_536;

pub(super) fn peer(name: &str) -> Peer {
    Peer::Dial(Address::new(name))
}

/// A read that the server sent to another chunkserver.
#[derive(Clone)]
pub(super) struct Fetch {
    pub(super) source: Peer,
    pub(super) read: u64,
    pub(super) offset: u64,
    pub(super) length: u32,
    pub(super) token: Option<Token>,
}

#[derive(Clone)]
pub(super) struct Server {
    pub(super) machine: Chunkserver,
    pub(super) setup: ChunkserverSetup,
    pub(super) disk: MemoryDisk,
    /// The master that accepts registrations and acknowledges heartbeats. All others are silent.
    pub(super) leader: Option<&'static str>,
    pub(super) block_report_ms: u64,
    /// The change stamp of every directory.
    pub(super) stamp: Option<u64>,
    pub(super) to_master: Vec<FromServer>,
    pub(super) fetches: Vec<Fetch>,
    session: SessionId,
    now: Time,
    started: Time,
    inputs: VecDeque<Input<ChunkserverCall>>,
    /// The effects that no assertion has consumed yet, each with its time in ms since the process started.
    events: Vec<(u64, String)>,
    holds: Vec<&'static str>,
    held: VecDeque<(OpId, DiskRequest, String)>,
    failures: Vec<(&'static str, DiskError)>,
}

impl Server {
    /// Creates a blank server that has not started. It does not scrub or journal small writes.
    pub(super) fn blank(change: impl FnOnce(&mut ChunkserverSetup)) -> Server {
        let config = ChunkserverConfig {
            small_write_bytes: 0,
            scrub_bytes_per_second: 0,
            copy_read_bytes: BLOCK as u32,
            ..ChunkserverConfig::default()
        };
        let mut setup = ChunkserverSetup { masters: addresses(&["m1"]), ..setup(0, 1, 1, &config) };
        change(&mut setup);
        let now = Time::ZERO + Span::from_ms(1_000_000);
        Server {
            machine: Chunkserver::new(setup.clone()),
            setup,
            disk: MemoryDisk::new(),
            leader: Some("m1"),
            block_report_ms: 3_600_000,
            stamp: None,
            to_master: Vec::new(),
            fetches: Vec::new(),
            session: SessionId(0),
            now,
            started: now,
            inputs: VecDeque::new(),
            events: Vec::new(),
            holds: Vec::new(),
            held: VecDeque::new(),
            failures: Vec::new(),
        }
    }

    /// Creates a registered server whose volumes an earlier process has formatted.
    pub(super) fn with(change: impl FnOnce(&mut ChunkserverSetup)) -> Server {
        let mut server = Server::blank(change);
        server.restart();
        server.restart();
        server.clear();
        server
    }

    pub(super) fn new() -> Server {
        Server::with(|_| ())
    }

    /// Starts a new process. Times are measured from here.
    pub(super) fn restart(&mut self) {
        self.setup.process.0 += 1;
        self.machine = Chunkserver::new(self.setup.clone());
        self.started = self.now;
        self.held.clear();
        self.clear();
        self.input(Input::Wake);
    }

    pub(super) fn power_cycle(&mut self) {
        self.disk.crash();
        self.setup.boot.0 += 1;
        self.restart();
    }

    pub(super) fn input(&mut self, input: Input<ChunkserverCall>) {
        self.inputs.push_back(input);
        self.run();
    }

    fn run(&mut self) {
        while let Some(input) = self.inputs.pop_front() {
            for effect in effects_of(&mut self.machine, self.now, input) {
                self.perform(effect);
            }
            assert!(self.events.len() < 50_000, "the server does not become idle");
            assert_eq!(self.table("scrubs that have ended"), 0);
        }
    }

    /// Advances the clock to `ms` after the start of the process, and fires each timer at its exact time.
    pub(super) fn run_until(&mut self, ms: u64) {
        let end = self.started + Span::from_ms(ms);
        assert!(end >= self.now);
        for _ in 0..10_000 {
            let Some((at, _)) = self.machine.next_wake().filter(|(at, _)| *at <= end) else {
                self.now = end;
                return;
            };
            self.now = self.now.max(at);
            self.input(Input::Wake);
        }
        panic!("a timer stays due: {:?}", self.machine.next_wake());
    }

    fn perform(&mut self, effect: Effect<ChunkserverCallReply>) {
        let event = match effect {
            Effect::Disk { op, request } => {
                let event = disk_event(&self.disk, &request);
                match self.holds.iter().any(|prefix| event.starts_with(prefix)) {
                    true => self.held.push_back((op, request, event.clone())),
                    false => self.execute(op, &request, &event),
                }
                event
            }
            Effect::Send { to: Peer::Dial(to), message: Message::FromServer(message) } => {
                if self.leader.is_some_and(|leader| Address::new(leader) == to) {
                    self.respond(&to, &message);
                }
                let event = master_event(&to.0, &message);
                self.to_master.push(message);
                event
            }
            Effect::Send {
                to: Peer::Dial(to),
                message: Message::Read(ReadMessage::Request { read, offset, length, token, .. }),
            } => {
                self.fetches.push(Fetch { source: Peer::Dial(to.clone()), read, offset, length, token });
                format!("fetch {} {}", to.0, range(offset, length.into()))
            }
            Effect::Send { message: Message::Read(ReadMessage::Reply { result, .. }), .. } => match result {
                Ok(_) => "reply Ok".into(),
                Err(error) => format!("reply {}", format!("{error:?}").split(['(', ' ']).next().unwrap()),
            },
            Effect::Close { peer: Peer::Dial(address) } => format!("close {}", address.0),
            Effect::Close { peer: Peer::Conn(conn) } => format!("close {conn}"),
            Effect::Note { level: level @ (Level::Warn | Level::Alarm), text } => {
                format!("{level:?}: {text}")
            }
            Effect::Halt { reason, failed } => format!("{}: {reason}", if failed { "fatal" } else { "exit" }),
            Effect::Send { .. } | Effect::Note { .. } | Effect::Reply { .. } => return,
        };
        self.events.push((self.now.since(self.started).as_ms(), event));
    }

    fn execute(&mut self, op: OpId, request: &DiskRequest, event: &str) {
        let result = match self.failures.iter().position(|(prefix, _)| event.starts_with(prefix)) {
            Some(at) => Err(self.failures.remove(at).1),
            None if matches!(request, DiskRequest::Stamp(_)) => Ok(DiskOk::Stamp(self.stamp)),
            None => self.disk.perform(request),
        };
        self.inputs.push_back(Input::DiskDone { op, result });
    }

    fn respond(&mut self, leader: &Address, message: &FromServer) {
        let response = match message {
            FromServer::Register { .. } => self.registered(),
            FromServer::Heartbeat { sequence, .. } => acknowledged(*sequence, None),
            _ => return,
        };
        self.inputs.push_back(Input::Message { from: Peer::Dial(leader.clone()), message: response.into() });
    }

    /// Returns the message that opens the next session.
    pub(super) fn registered(&mut self) -> ToServer {
        self.session.0 += 1;
        let (session, block_report_ms) = (self.session, self.block_report_ms);
        ToServer::Registered { cluster: CLUSTER, session, heartbeat_ms: 1_000, block_report_ms }
    }

    pub(super) fn receive(&mut self, from: Peer, message: impl Into<Message>) {
        self.input(Input::Message { from, message: message.into() });
    }

    pub(super) fn order(&mut self, order: ToServer) {
        self.receive(peer("m1"), order);
    }

    pub(super) fn disconnect(&mut self, name: &str) {
        self.input(Input::PeerLost { peer: peer(name) });
    }

    /// Makes the next disk operation whose description starts with `prefix` fail.
    pub(super) fn fail(&mut self, prefix: &'static str, error: DiskError) {
        self.failures.push((prefix, error));
    }

    /// Takes a volume out of service through a failed measurement of its space.
    pub(super) fn fail_volume(&mut self, volume: usize) {
        self.fail(["space 0", "space 1"][volume], io());
        let registered = self.registered();
        self.order(registered);
    }

    /// Delays the disk operations whose descriptions start with `prefix`.
    pub(super) fn hold(&mut self, prefix: &'static str) {
        self.holds.push(prefix);
    }

    /// Executes the delayed operations, and stops delaying.
    pub(super) fn release(&mut self) {
        assert!(!self.held.is_empty(), "no disk operation is delayed");
        self.holds.clear();
        for (op, request, event) in core::mem::take(&mut self.held) {
            self.execute(op, &request, &event);
        }
        self.run();
    }

    /// Completes the oldest delayed operation with `result`, without executing it.
    pub(super) fn complete_held(&mut self, result: DiskResult) {
        let (op, ..) = self.held.pop_front().expect("a delayed disk operation");
        self.input(Input::DiskDone { op, result });
    }

    pub(super) fn clear(&mut self) {
        self.events.clear();
    }

    /// Asserts all effects since the last assertion. An entry may list several, separated by semicolons.
    #[track_caller]
    pub(super) fn expect(&mut self, expected: &[&str]) {
        self.expect_only(&[""], expected);
    }

    /// Like `expect`, but ignores the effects that start with none of `prefixes`.
    #[track_caller]
    pub(super) fn expect_only(&mut self, prefixes: &[&str], expected: &[&str]) {
        let events: Vec<String> = self.take(prefixes).into_iter().map(|(_, event)| event).collect();
        assert_eq!(events.join("; "), expected.join("; "));
    }

    /// Like `expect_only`, but each effect is preceded by its time.
    #[track_caller]
    pub(super) fn expect_timed(&mut self, prefixes: &[&str], expected: &[&str]) {
        let events: Vec<String> = self.take(prefixes).iter().map(|(ms, it)| format!("{ms} {it}")).collect();
        assert_eq!(events.join("; "), expected.join("; "));
    }

    /// Consumes all effects, and returns those that start with one of `prefixes`.
    pub(super) fn take(&mut self, prefixes: &[&str]) -> Vec<(u64, String)> {
        self.events.drain(..).filter(|(_, it)| prefixes.iter().any(|prefix| it.starts_with(prefix))).collect()
    }

    pub(super) fn table(&self, name: &str) -> usize {
        self.machine.table_sizes().into_iter().find(|(table, _)| *table == name).expect("a table").1
    }

    pub(super) fn state(&self, chunk: u64) -> Option<ReplicaState> {
        self.machine.replica(ChunkId(chunk)).map(|replica| replica.state)
    }

    pub(super) fn volume(&self, index: u16) -> VolumeId {
        self.machine.incarnation(index).volume
    }

    /// Returns a volume's status as of now. The new session that this opens triggers a heartbeat.
    pub(super) fn status(&mut self, index: usize) -> VolumeStatus {
        let registered = self.registered();
        self.order(registered);
        self.clear();
        let status = self.to_master.iter().rev().find_map(|message| match message {
            FromServer::Heartbeat { volumes, .. } => Some(volumes[index]),
            _ => None,
        });
        status.expect("a heartbeat")
    }

    /// Returns the path of the file with this short name.
    pub(super) fn path(&self, name: &str) -> DiskPath {
        self.disk.find("").into_iter().find(|path| short_path(path) == name).expect("a file")
    }

    pub(super) fn delete(&mut self, name: &str) {
        self.disk.delete(&self.path(name));
    }

    pub(super) fn corrupt(&mut self, name: &str, at: usize) {
        self.disk.flip(&self.path(name), at);
    }

    pub(super) fn truncate(&mut self, name: &str, length: u64) {
        self.disk.perform(&DiskRequest::Truncate { path: self.path(name), length }).unwrap();
    }

    /// Opens a chunk on volume 0 as its only replica, and appends `bytes` unless they are empty.
    pub(super) fn open(&mut self, chunk: u64, durability: Durability, bytes: &[u8]) -> Grant {
        let Incarnation { volume, boot, process } = self.machine.incarnation(0);
        let member = Member { server: self.machine.server(), session: self.session, volume, boot, process };
        let grant = Grant {
            cluster: CLUSTER,
            chunk: ChunkId(chunk),
            version: V1,
            members: vec![member],
            addresses: vec![name(0)],
            replication: 1,
            quorum: 1,
            durability,
            capacity: 1 << 22,
            tokens: <_>::default(),
        };
        let open = AppendMessage::Open { grant: grant.clone(), position: 0, writer: WriterId(7) };
        self.receive(Peer::Conn(ConnId(1)), open);
        if !bytes.is_empty() {
            self.append(chunk, 1, 0, bytes);
        }
        self.clear();
        grant
    }

    pub(super) fn append(&mut self, chunk: u64, record: u64, offset: u64, bytes: &[u8]) {
        self.receive(Peer::Conn(ConnId(1)), data(chunk, record, offset, bytes));
    }

    pub(super) fn seal(&mut self, chunk: u64, bytes: &[u8]) {
        self.order(ToServer::Seal { base: V1, sealed: sealed(chunk, bytes) });
    }

    /// Creates a durable, sealed replica on volume 0.
    pub(super) fn store(&mut self, chunk: u64, bytes: &[u8]) {
        self.open(chunk, Durability::Sync, bytes);
        self.seal(chunk, bytes);
        assert_eq!(self.state(chunk), Some(ReplicaState::Sealed));
        self.clear();
    }

    pub(super) fn copy(&mut self, sealed: SealedChunk, sources: &[&str]) {
        let (sources, volume) = (addresses(sources), self.volume(0));
        self.order(ToServer::Copy { sealed, sources, tokens: <_>::default(), volume, moves: false });
    }

    /// Orders a copy from the source `a` to a volume.
    pub(super) fn copy_to(&mut self, volume: u16, sealed: SealedChunk, moves: bool) {
        let (sources, volume) = (addresses(&["a"]), self.volume(volume));
        self.order(ToServer::Copy { sealed, sources, tokens: <_>::default(), volume, moves });
    }

    pub(super) fn drop_replica(&mut self, chunk: u64, version: ChunkVersion, reason: DropReason) {
        self.order(ToServer::Drop { chunk: ChunkId(chunk), version, volume: self.volume(0), reason });
    }

    pub(super) fn verify(&mut self, chunk: u64, version: ChunkVersion) {
        self.order(ToServer::Verify { chunk: ChunkId(chunk), version });
    }

    /// Responds to the oldest unanswered fetch.
    pub(super) fn reply(&mut self, result: Result<Payload, ChunkError>) {
        let Fetch { source, read, .. } = self.fetches.remove(0);
        self.receive(source, ReadMessage::Reply { read, result });
    }

    /// Responds to the oldest unanswered fetch with its range of `bytes`.
    pub(super) fn serve(&mut self, bytes: &[u8]) {
        let Fetch { offset, length, .. } = self.fetches[0];
        let piece = Bytes::copy_from_slice(&bytes[offset as usize..][..length as usize]);
        self.reply(Ok(Payload::new(offset, piece)));
    }

    pub(super) fn serve_all(&mut self, bytes: &[u8]) {
        while !self.fetches.is_empty() {
            self.serve(bytes);
        }
    }
}
