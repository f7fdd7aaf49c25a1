//! The test fixture: three connected chunkservers with in-memory disks, and a scripted master and writer.

use alloc::collections::{BTreeMap, VecDeque};

use super::*;
use crate::{Chunkserver, ChunkserverCall, ChunkserverCallReply, ChunkserverSetup};

pub(super) const CLUSTER: ClusterId = ClusterId(0x0123_4567_89ab);
pub(super) const V1: ChunkVersion = ChunkVersion(1);
pub(super) const V2: ChunkVersion = ChunkVersion(2);

// Patterns that match the debug output of disk requests on volume 0. Those for a chunk match chunk 5.
pub(super) const DATA_SYNC: &str = "Sync(DiskPath { volume: 0, name: \"chunks/05/";
pub(super) const DIRECTORY_SYNC: &str = "SyncDir(DiskPath { volume: 0, name: \"chunks/05\"";
pub(super) const JOURNAL_WRITE: &str = "Write { path: DiskPath { volume: 0, name: \"journal-";
pub(super) const JOURNAL_SYNC: &str = "Sync(DiskPath { volume: 0, name: \"journal-";
/// Matches on any volume.
pub(super) const SIDECAR_READ: &str = ".meta\" }, offset";

/// One chunkserver, with the state that survives its restarts.
pub(super) struct Node {
    pub(super) machine: Chunkserver,
    pub(super) disk: MemoryDisk,
    pub(super) session: SessionId,
    pub(super) server: ServerId,
    pub(super) volumes: Vec<VolumeId>,
    boot: u64,
    process: u64,
    pub(super) alarms: Vec<String>,
    pub(super) halted: Option<String>,
    /// Disk operations that match this pattern are never executed and never complete.
    pub(super) hanging_op: Option<&'static str>,
    /// Disk operations that match one of these patterns are executed at once, but complete only when the test
    /// says so.
    pub(super) delayed_ops: &'static [&'static str],
    delayed_results: VecDeque<Input<ChunkserverCall>>,
    /// The disk operations that came with a hint.
    pub(super) hinted: Vec<(DiskHint, DiskRequest)>,
}

pub(super) struct World {
    pub(super) nodes: Vec<Node>,
    now: Time,
    queue: VecDeque<(usize, Input<ChunkserverCall>)>,
    conns: BTreeMap<(usize, usize), ConnId>,
    next_conn: u64,
    next_session: u64,
    pub(super) config: ChunkserverConfig,
    /// The number of data directories that a server has after its next restart.
    pub(super) volumes: u16,
    /// The media of those directories.
    pub(super) media: Vec<Option<Medium>>,
    /// The server id in the certificate that a server has after its next restart.
    pub(super) certified: Option<ServerId>,
    pub(super) to_master: Vec<(usize, FromServer)>,
    pub(super) to_client: Vec<Message>,
    /// Whether the master acknowledges heartbeats.
    pub(super) grants_leases: bool,
}

/// Returns the client's connection to a server. Connections between servers are numbered from 100.
fn client_conn(node: usize) -> ConnId {
    ConnId(node as u64 + 1)
}

pub(super) fn name(node: usize) -> Address {
    Address::new(&format!("cs{node}"))
}

pub(super) fn setup(node: usize, boot: u64, process: u64, config: &ChunkserverConfig) -> ChunkserverSetup {
    ChunkserverSetup {
        config: config.clone(),
        seed: 40 + node as u64,
        boot: BootId(boot),
        process: ProcessId(process),
        address: name(node),
        rack: String::new(),
        masters: vec![Address::new("master")],
        volumes: 1,
        paths: Vec::new(),
        media: Vec::new(),
        certified: None,
        closed: false,
        encryption: Vec::new(),
    }
}

impl World {
    /// Creates three blank, registered servers.
    pub(super) fn new() -> World {
        World::with(|_| ())
    }

    /// Creates a world in which all servers hold these bytes as the open chunk 5.
    pub(super) fn with_written(bytes: &[u8]) -> (World, Grant) {
        let mut world = World::new();
        let grant = world.write(5, bytes);
        (world, grant)
    }

    /// Creates a world in which server 0 holds these bytes as the sealed chunk 5.
    pub(super) fn with_sealed(bytes: &[u8]) -> World {
        let mut world = World::new();
        world.store(&[0], 5, bytes);
        world
    }

    /// Creates a world in which server 0 has two volumes.
    pub(super) fn with_two_volumes() -> World {
        let mut world = World { volumes: 2, ..World::new() };
        world.restart(0, false);
        world
    }

    /// Creates a world without journaling of small writes. Every write then syncs its chunk file, so tests
    /// can target that sync.
    pub(super) fn with(set: impl FnOnce(&mut ChunkserverConfig)) -> World {
        let mut config = ChunkserverConfig { small_write_bytes: 0, ..ChunkserverConfig::default() };
        set(&mut config);
        World::journaling(config)
    }

    /// Creates a world with `config` unchanged. By default, small writes are then journaled.
    pub(super) fn journaling(config: ChunkserverConfig) -> World {
        let nodes = (0..3)
            .map(|i| Node {
                machine: Chunkserver::new(setup(i, 1, 1, &config)),
                disk: MemoryDisk::new(),
                session: SessionId(0),
                server: ServerId(0),
                volumes: Vec::new(),
                boot: 1,
                process: 1,
                alarms: Vec::new(),
                halted: None,
                hanging_op: None,
                delayed_ops: &[],
                delayed_results: VecDeque::new(),
                hinted: Vec::new(),
            })
            .collect();
        let mut world = World {
            nodes,
            now: Time(1_000_000_000),
            queue: VecDeque::new(),
            conns: BTreeMap::new(),
            next_conn: 100,
            next_session: 1,
            config,
            volumes: 1,
            media: Vec::new(),
            certified: None,
            to_master: Vec::new(),
            to_client: Vec::new(),
            grants_leases: true,
        };
        for node in 0..3 {
            world.queue.push_back((node, Input::Wake));
        }
        world.run();
        world
    }

    /// Handles inputs until none is pending.
    pub(super) fn run(&mut self) {
        let mut steps = 0;
        while let Some((node, input)) = self.queue.pop_front() {
            steps += 1;
            assert!(steps < 100_000, "the input queue does not drain");
            for effect in effects_of(&mut self.nodes[node].machine, self.now, input) {
                self.perform(node, effect);
            }
            self.nodes[node].machine.check_invariants();
        }
    }

    /// Advances time in steps of 50 ms.
    pub(super) fn pass(&mut self, ms: u64) {
        for _ in 0..ms.div_ceil(50) {
            self.now = self.now + Span::from_ms(50);
            for node in 0..self.nodes.len() {
                if is_due(&self.nodes[node].machine, self.now) {
                    self.queue.push_back((node, Input::Wake));
                }
            }
            self.run();
        }
    }

    fn perform(&mut self, node: usize, effect: Effect<ChunkserverCallReply>) {
        match effect {
            Effect::Disk { op, request } => {
                let hint = self.nodes[node].machine.disk_hint(op);
                self.nodes[node].hinted.extend((hint != DiskHint::None).then(|| (hint, request.clone())));
                let Node { hanging_op, delayed_ops, .. } = self.nodes[node];
                let matches = |part: &&str| format!("{request:?}").contains(*part);
                if hanging_op.iter().any(matches) {
                    return;
                }
                let result = self.nodes[node].disk.perform(&request);
                let completion = Input::DiskDone { op, result };
                if delayed_ops.iter().any(matches) {
                    self.nodes[node].delayed_results.push_back(completion);
                } else {
                    self.queue.push_back((node, completion));
                }
            }
            Effect::Send { to, message } => self.send(node, to, message),
            Effect::Note { level: Level::Alarm, text } => self.nodes[node].alarms.push(text),
            Effect::Halt { reason, .. } => self.nodes[node].halted = Some(reason),
            Effect::Note { .. } | Effect::Close { .. } | Effect::Reply { .. } => {}
        }
    }

    fn send(&mut self, node: usize, to: Peer, message: Message) {
        match (to, message) {
            (Peer::Dial(_), Message::FromServer(message)) => self.on_master(node, message),
            (Peer::Dial(address), message) => {
                let Some(other) = (0..self.nodes.len()).find(|i| name(*i) == address) else { return };
                let conn = *self.conns.entry((node, other)).or_insert_with(|| {
                    self.next_conn += 1;
                    ConnId(self.next_conn)
                });
                self.queue.push_back((other, Input::Message { from: Peer::Conn(conn), message }));
            }
            (Peer::Conn(conn), message) => {
                let from = self.conns.iter().find(|(_, c)| **c == conn).map(|((from, _), _)| *from);
                match from {
                    Some(from) => {
                        let input = Input::Message { from: Peer::Dial(name(node)), message };
                        self.queue.push_back((from, input));
                    }
                    None => self.to_client.push(message),
                }
            }
        }
    }

    fn on_master(&mut self, node: usize, message: FromServer) {
        match &message {
            FromServer::Register { server, volumes, .. } => {
                let session = SessionId(self.next_session);
                self.next_session += 1;
                self.nodes[node].session = session;
                self.nodes[node].server = *server;
                self.nodes[node].volumes = volumes.iter().map(|v| v.volume).collect();
                let heartbeat_ms = 1_000;
                let block_report_ms = 5_000;
                self.order(
                    node,
                    ToServer::Registered {
                        cluster: CLUSTER,
                        session,
                        heartbeat_ms,
                        block_report_ms,
                        paged_reports: false,
                    },
                );
            }
            FromServer::Heartbeat { sequence, .. } if self.grants_leases => {
                self.order(node, heartbeat_ack(*sequence, None));
            }
            _ => {}
        }
        self.to_master.push((node, message));
    }

    /// Queues a message from the master.
    pub(super) fn order(&mut self, node: usize, message: ToServer) {
        let from = Peer::Dial(Address::new("master"));
        self.queue.push_back((node, Input::Message { from, message: message.into() }));
    }

    /// Delivers a message from the master and runs until idle.
    pub(super) fn deliver_order(&mut self, node: usize, message: ToServer) {
        self.order(node, message);
        self.run();
    }

    /// Queues a message from the client.
    pub(super) fn queue_from_client(&mut self, node: usize, message: impl Into<Message>) {
        let from = Peer::Conn(client_conn(node));
        self.queue.push_back((node, Input::Message { from, message: message.into() }));
    }

    /// Delivers a message from the client and runs until idle.
    pub(super) fn send_as_client(&mut self, node: usize, message: impl Into<Message>) {
        self.queue_from_client(node, message);
        self.run();
    }

    /// Returns a server's messages to the master, latest first.
    pub(super) fn master_messages(&self, node: usize) -> impl Iterator<Item = &FromServer> {
        self.to_master.iter().rev().filter(move |(from, _)| *from == node).map(|(_, message)| message)
    }

    /// Returns the volume statuses in server 0's last heartbeat.
    pub(super) fn reported_volumes(&self) -> &[VolumeStatus] {
        let volumes = self.master_messages(0).find_map(|message| match message {
            FromServer::Heartbeat { volumes, .. } => Some(volumes),
            _ => None,
        });
        volumes.expect("a heartbeat")
    }

    pub(super) fn has_delayed_results(&self, node: usize) -> bool {
        !self.nodes[node].delayed_results.is_empty()
    }

    /// Completes the oldest delayed disk operation and runs until idle.
    pub(super) fn complete_delayed(&mut self, node: usize) {
        let completion = self.nodes[node].delayed_results.pop_front().expect("a delayed disk operation");
        self.queue.push_back((node, completion));
        self.run();
    }

    /// Completes delayed disk operations until none is left.
    pub(super) fn complete_all_delayed(&mut self, node: usize) {
        while self.has_delayed_results(node) {
            self.complete_delayed(node);
        }
    }

    /// Restarts a server and completes only its first `steps` disk operations. Returns false if it performs
    /// fewer than that.
    pub(super) fn restart_by_steps(&mut self, node: usize, loses_power: bool, steps: usize) -> bool {
        self.restart_with_delays(node, loses_power, &[""]);
        (0..steps).all(|_| {
            let is_in_flight = self.has_delayed_results(node);
            if is_in_flight {
                self.complete_delayed(node);
            }
            is_in_flight
        })
    }

    pub(super) fn lose(&mut self, node: usize, peer: Peer) {
        self.queue.push_back((node, Input::PeerLost { peer }));
        self.run();
    }

    /// Authenticates the client's connection to a server.
    pub(super) fn authenticate_client(&mut self, node: usize) {
        let by = cairn_core_types::access::Proof {
            role: cairn_core_types::access::Role::User,
            name: "ann".into(),
            joined: 1,
        };
        self.queue.push_back((node, Input::PeerAuthenticated { peer: Peer::Conn(client_conn(node)), by }));
    }

    /// Returns the connection that `from` opened, as seen by `to`.
    pub(super) fn conn(&self, from: usize, to: usize) -> Peer {
        Peer::Conn(self.conns[&(from, to)])
    }

    pub(super) fn dial(node: usize) -> Peer {
        Peer::Dial(name(node))
    }

    pub(super) fn member(&self, node: usize) -> Member {
        let state = &self.nodes[node];
        Member {
            server: state.server,
            session: state.session,
            volume: state.volumes[0],
            boot: BootId(state.boot),
            process: ProcessId(state.process),
        }
    }

    /// Kills and restarts a server's process.
    pub(super) fn restart(&mut self, node: usize, loses_power: bool) {
        self.restart_with_delays(node, loses_power, &[]);
    }

    /// Restarts a server, and delays the completion of disk operations that match one of `delayed_ops`.
    pub(super) fn restart_with_delays(
        &mut self,
        node: usize,
        loses_power: bool,
        delayed_ops: &'static [&'static str],
    ) {
        self.queue.retain(|(to, _)| *to != node);
        self.conns.retain(|(from, to), _| *from != node && *to != node);
        let state = &mut self.nodes[node];
        state.process += 1;
        state.hanging_op = None;
        state.delayed_ops = delayed_ops;
        state.delayed_results.clear();
        if loses_power {
            state.boot += 1;
            state.disk.crash();
        }
        let volumes = self.volumes;
        let certified = self.certified;
        let setup = setup(node, state.boot, state.process, &self.config);
        let setup = ChunkserverSetup { volumes, certified, media: self.media.clone(), ..setup };
        state.machine = Chunkserver::new(setup);
        self.queue.push_back((node, Input::Wake));
        self.run();
        self.pass(200);
    }
}
