//! A master with scripted chunkservers, which record its orders and execute those that are not held back.

use alloc::collections::BTreeMap;

use super::*;

pub(super) const MIB: u64 = 1 << 20;
/// The interval between background steps. This and the following times are in milliseconds.
pub(super) const STEP: u64 = 100;
pub(super) const HEARTBEAT: u64 = 4 * STEP;
pub(super) const DEAD_AFTER: u64 = 2_000;
pub(super) const STARTUP_GRACE: u64 = 700;
pub(super) const REPAIR_DELAY: u64 = 300;
pub(super) const REPAIR_TIMEOUT: u64 = 2_500;
pub(super) const SEAL_TIMEOUT: u64 = 4_500;
pub(super) const COLD_REPAIR_DELAY: u64 = 1_500;
/// The delay before a failed copy is retried.
pub(super) const RETRY_DELAY: u64 = 1_000;
/// An event that has not happened after this time counts as never happening.
const WAIT_TIMEOUT: u64 = 6_000;

pub(super) fn config() -> MasterConfig {
    MasterConfig {
        heartbeat_ms: HEARTBEAT,
        dead_after_ms: DEAD_AFTER,
        lease_ms: DEAD_AFTER,
        startup_grace_ms: STARTUP_GRACE,
        repair_delay_ms: REPAIR_DELAY,
        repair_timeout_ms: REPAIR_TIMEOUT,
        seal_timeout_ms: SEAL_TIMEOUT,
        cold_repair_delay_ms: COLD_REPAIR_DELAY,
        cold_least_bytes: 100,
        chunk_bytes: 16 * MIB,
        min_free_bytes: 10 * MIB,
        ..MasterConfig::default()
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Kind {
    Complete,
    Confirm,
    Copy,
    Derive,
    Drop,
    EmptyQuarantine,
    Fence,
    Measure,
    Seal,
    Try,
    Other,
}

/// An order that a chunkserver has received.
#[derive(Clone, Debug)]
pub(super) struct Order {
    pub(super) server: u64,
    pub(super) kind: Kind,
    pub(super) chunk: ChunkId,
    pub(super) body: ToServer,
}

impl Order {
    fn new(server: u64, body: ToServer) -> Order {
        let (kind, chunk) = match &body {
            ToServer::Complete { chunk, .. } => (Kind::Complete, *chunk),
            ToServer::Confirm { sealed, .. } => (Kind::Confirm, sealed.chunk),
            ToServer::Copy { sealed, .. } => (Kind::Copy, sealed.chunk),
            ToServer::Derive { sealed, .. } => (Kind::Derive, sealed.chunk),
            ToServer::Drop { chunk, .. } => (Kind::Drop, *chunk),
            ToServer::EmptyQuarantine => (Kind::EmptyQuarantine, ChunkId(0)),
            ToServer::Fence { chunk, .. } => (Kind::Fence, *chunk),
            ToServer::Measure { chunk, .. } => (Kind::Measure, *chunk),
            ToServer::Seal { sealed, .. } => (Kind::Seal, sealed.chunk),
            ToServer::Try { sealed, .. } => (Kind::Try, sealed.chunk),
            _ => (Kind::Other, ChunkId(0)),
        };
        Order { server, kind, chunk, body }
    }

    /// The servers that a copy reads from, in order of preference.
    pub(super) fn sources(&self) -> Vec<u64> {
        let (ToServer::Copy { sources, .. } | ToServer::Complete { sources, .. }) = &self.body else {
            panic!("a copy, not {self:?}")
        };
        sources.iter().map(server_at).collect()
    }
}

pub(super) fn server_at(address: &Address) -> u64 {
    address.to_string()["cs".len()..].parse().unwrap()
}

pub(super) struct Node {
    pub(super) rack: &'static str,
    pub(super) process: u64,
    pub(super) volumes: Vec<VolumeStatus>,
    pub(super) pace: Option<Pace>,
    /// Whether it sends heartbeats and receives orders.
    pub(super) is_running: bool,
    replicas: BTreeMap<ChunkId, ReplicaReport>,
}

impl Node {
    fn store(&mut self, report: ReplicaReport) {
        self.remove(report.chunk);
        self.volume(report.volume).free_bytes -= report.length;
        self.replicas.insert(report.chunk, report);
    }

    fn remove(&mut self, chunk: ChunkId) {
        if let Some(report) = self.replicas.remove(&chunk) {
            self.volume(report.volume).free_bytes += report.length;
        }
    }

    fn volume(&mut self, id: VolumeId) -> &mut VolumeStatus {
        self.volumes.iter_mut().find(|volume| volume.volume == id).expect("one of its volumes")
    }
}

/// A volume of 1,000 MiB, so that each MiB in use is one thousandth of utilization.
fn volume(id: u64, medium: Medium, used_mib: u64) -> VolumeStatus {
    VolumeStatus {
        volume: VolumeId(id),
        total_bytes: 1_000 * MIB,
        free_bytes: (1_000 - used_mib) * MIB,
        condition: Some(VolumeCondition::Good),
        medium: Some(medium),
        ..volumes(0)[0]
    }
}

/// The checksum that a chunkserver reports for a new parity shard.
pub(super) fn parity_crc(chunk: ChunkId) -> u32 {
    7_000 + chunk.0 as u32
}

pub(super) struct Fixture {
    pub(super) rig: Rig,
    nodes: BTreeMap<u64, Node>,
    /// The orders that the test has not taken yet, oldest first.
    pub(super) orders: Vec<Order>,
    /// The kinds of orders that the chunkservers do not execute until the test calls [`Fixture::execute`].
    pub(super) held: Vec<Kind>,
    /// The committed length of each open chunk. The default is 9.
    pub(super) lengths: BTreeMap<ChunkId, u64>,
}

impl Fixture {
    /// One chunkserver per letter of `racks`, numbered from 1, after the startup grace period.
    pub(super) fn new(racks: &'static str, config: MasterConfig) -> Fixture {
        let rig = Rig::started(MemoryDisk::new(), config);

        let mut fixture = Fixture {
            rig,
            nodes: BTreeMap::new(),
            orders: Vec::new(),
            held: Vec::new(),
            lengths: BTreeMap::new(),
        };
        fixture.add_servers(racks);
        fixture.rig.advance(STARTUP_GRACE - STEP, &[]);
        fixture.run(STEP);
        fixture
    }

    pub(super) fn add_servers(&mut self, racks: &'static str) {
        for index in 0..racks.len() {
            let n = self.nodes.len() as u64 + 1;
            let rack = &racks[index..=index];
            let volumes = Vec::from([volume(n * 10, Medium::Hdd, 0)]);
            let replicas = BTreeMap::new();
            self.nodes.insert(n, Node { rack, process: n, volumes, pace: None, is_running: true, replicas });
            self.start(n);
        }
    }

    pub(super) fn node(&mut self, server: u64) -> &mut Node {
        self.nodes.get_mut(&server).expect("a server")
    }

    pub(super) fn servers(&self) -> Vec<u64> {
        self.nodes.keys().fork().collect()
    }

    /// Registers a chunkserver without a block report.
    pub(super) fn register(&mut self, server: u64) {
        self.node(server).is_running = true;
        let Node { rack, process, volumes, .. } = &self.nodes[&server];
        self.rig.knows = RECONSTRUCTS;
        self.rig.admit(Server { rack, volumes: volumes.clone(), ..Server::new(server, *process) });
    }

    /// Registers a chunkserver and sends its block report.
    pub(super) fn start(&mut self, server: u64) {
        self.register(server);
        let replicas = self.nodes[&server].replicas.values().fork().collect();
        self.rig.message(conn(server), FromServer::BlockReport { report: 1, replicas, last: true });
    }

    /// Stops a chunkserver and closes its connection.
    pub(super) fn stop(&mut self, server: u64) {
        self.node(server).is_running = false;
        self.rig.disconnect(server);
    }

    pub(super) fn restart_master(&mut self) {
        self.rig = self.rig.fork(self.rig.now);
        self.rig.settle();
        self.running().into_iter().for_each(|server| self.start(server));
    }

    pub(super) fn drain(&mut self, server: u64) {
        self.rig.call(MasterRequest::Drain { server: ServerId(server), draining: true }).unwrap();
    }

    /// Changes a chunkserver's first volume, and reports that in a heartbeat.
    pub(super) fn change_volume(&mut self, server: u64, change: impl Fn(&mut VolumeStatus)) {
        change(&mut self.node(server).volumes[0]);
        self.heartbeat(server);
    }

    pub(super) fn fill(&mut self, server: u64, used_mib: u64) {
        self.change_volume(server, |volume| volume.free_bytes = (1_000 - used_mib) * MIB);
    }

    pub(super) fn add_volume(&mut self, server: u64, medium: Medium, used_mib: u64) {
        let volumes = &mut self.node(server).volumes;
        volumes.push(volume(server * 10 + volumes.len() as u64, medium, used_mib));
        self.heartbeat(server);
    }

    /// Makes one chunkserver a hundred times slower than the others.
    pub(super) fn slow_down(&mut self, slow: u64) {
        for server in self.running() {
            let answer_us = if server == slow { 100_000 } else { 1_000 };
            self.node(server).pace = Some(Pace { answer_us, sync_us: 0 });
            self.heartbeat(server);
        }
    }

    /// Writes a file of one chunk with a replica on each of `holders`. No time passes.
    pub(super) fn file(&mut self, path: &str, length: u64, holders: &[u64]) -> ChunkId {
        let options = StorageOptions { replication: holders.len() as u8, ..StorageOptions::default() };
        let (upload, _) = self.rig.begin_upload(path, false, options);
        let avoid = self.servers().into_iter().filter(|n| !holders.contains(n)).map(ServerId).collect();
        let answer = self.rig.call(MasterRequest::OpenChunk { upload, ordinal: 0, avoid });
        let Ok(MasterReply::Grant(grant)) = answer else { panic!("a grant, not {answer:?}") };
        self.lengths.insert(grant.chunk, length);
        let request = self.rig.send_request(MasterRequest::CompleteUpload { upload, length });
        self.serve();
        self.rig.take_result(request).expect("a response").unwrap();
        self.orders.retain(|order| order.chunk != grant.chunk);
        holders.iter().for_each(|holder| self.heartbeat(*holder));
        grant.chunk
    }

    /// Writes the files `/0`, `/1` and so on, and waits until their chunks may be repaired.
    pub(super) fn files(&mut self, length: u64, holders: &[&[u64]]) -> Vec<ChunkId> {
        let write = |(n, holders): (usize, &&[u64])| self.file(&format!("/{n}"), length, holders);
        let chunks = holders.iter().enumerate().map(write).collect();
        self.run(REPAIR_DELAY);
        chunks
    }

    pub(super) fn purge(&mut self, path: &str) {
        let entries = Vec::from([self.rig.delete(path, true)]);
        self.rig.call(MasterRequest::PurgeTrash { entries }).unwrap();
    }

    pub(super) fn sealed(&self, chunk: ChunkId) -> SealedChunk {
        self.rig.master.catalog().sealed(chunk).expect("a sealed chunk")
    }

    pub(super) fn add_replica(&mut self, server: u64, chunk: ChunkId) {
        self.store(server, self.sealed(chunk), VolumeId(server * 10));
    }

    pub(super) fn lose_replica(&mut self, server: u64, chunk: ChunkId) {
        self.node(server).remove(chunk);
        self.rig.report_state(server, self.sealed(chunk), ReplicaState::Gone);
    }

    /// The running chunkservers that store a chunk.
    pub(super) fn holders(&self, chunk: ChunkId) -> Vec<u64> {
        self.running().into_iter().filter(|n| self.nodes[n].replicas.contains_key(&chunk)).collect()
    }

    /// The volumes that store a chunk.
    pub(super) fn volumes_of(&self, chunk: ChunkId) -> Vec<u64> {
        self.nodes.values().filter_map(|node| Some(node.replicas.get(&chunk)?.volume.0)).collect()
    }

    /// The number of entries in one of the master's volatile tables.
    pub(super) fn table_size(&self, name: &str) -> usize {
        self.rig.master.table_sizes().into_iter().find(|table| table.0 == name).expect("a table").1
    }

    pub(super) fn run(&mut self, ms: u64) {
        (0..ms / STEP).for_each(|_| self.step());
        self.send_heartbeats();
    }

    /// Lets a long time pass with a single background step at its end. No chunkserver dies meanwhile.
    pub(super) fn skip(&mut self, ms: u64) {
        self.rig.master.cx.config.dead_after_ms += ms;
        self.rig.now = self.rig.now + Span::from_ms(ms - STEP);
        self.run(STEP);
        self.rig.master.cx.config.dead_after_ms -= ms;
    }

    /// Blocks the log with a full disk, behind one waiting change.
    pub(super) fn fill_log(&mut self) {
        self.rig.disk_held = true;
        self.rig.send_request(mkdir("/blocked"));
        self.rig.fail_disk(DiskError::NoSpace);
    }

    /// The bytes that the master has reserved on a server since its last heartbeat.
    pub(super) fn reserved(&self, server: u64) -> u64 {
        let reported: u64 = self.nodes[&server].volumes.iter().map(|volume| volume.free_bytes).sum();
        reported - self.rig.master.cluster.servers.by_id(ServerId(server)).unwrap().free_bytes()
    }

    /// Runs until `is_done`, and returns how long that took.
    pub(super) fn time_until(&mut self, mut is_done: impl FnMut(&mut Fixture) -> bool) -> Option<u64> {
        self.serve();
        for elapsed in (0..=WAIT_TIMEOUT).step_by(STEP as usize) {
            if is_done(self) {
                self.send_heartbeats();
                return Some(elapsed);
            }
            self.step();
        }
        None
    }

    /// Runs until there is an order of this kind to take, and returns how long that took.
    pub(super) fn time_to(&mut self, kind: Kind) -> Option<u64> {
        self.time_until(|fixture| fixture.orders.iter().any(|order| order.kind == kind))
    }

    pub(super) fn take(&mut self, kind: Kind) -> Vec<Order> {
        self.serve();
        self.orders.extract_if(.., |order| order.kind == kind).collect()
    }

    pub(super) fn take_after(&mut self, ms: u64, kind: Kind) -> Vec<Order> {
        self.run(ms);
        self.take(kind)
    }

    /// Waits for orders of this kind, and takes them.
    #[track_caller]
    pub(super) fn take_next(&mut self, kind: Kind) -> Vec<Order> {
        assert!(self.time_to(kind).is_some(), "no {kind:?} among {:?}", self.orders);
        self.take(kind)
    }

    pub(super) fn execute(&mut self, order: &Order) {
        let server = order.server;
        let chunk = order.chunk;
        let length = self.lengths.get(&chunk).fork().unwrap_or(9);
        let response = match order.body {
            ToServer::Copy { mut sealed, volume, .. } | ToServer::Derive { mut sealed, volume, .. } => {
                if matches!(order.body, ToServer::Derive { is_new: true, .. }) {
                    sealed.crc = parity_crc(chunk);
                }
                self.store(server, sealed, volume);
                FromServer::CopyDone { target: sealed, error: None }
            }
            ToServer::Confirm { group, .. } | ToServer::Try { group, .. } => {
                FromServer::Checked { group, chunk, error: None }
            }
            ToServer::Drop { version, .. } => {
                self.node(server).remove(chunk);
                FromServer::DropDone { chunk, version, dropped: true }
            }
            ToServer::Fence { version, incarnation, .. }
            | ToServer::Complete { version, incarnation, .. } => {
                FromServer::Vote { chunk, version, incarnation, vote: prefix(length), marks: Vec::new() }
            }
            ToServer::Measure { version, question, .. } => {
                FromServer::Measured { chunk, version, question, committed: Some(length), idle_ms: 0 }
            }
            ToServer::Seal { sealed, .. } => {
                let volume = self.node(server).volumes[0].volume;
                return self.store(server, sealed, volume);
            }
            ToServer::EmptyQuarantine => return self.change_volume(server, |disk| disk.quarantine_bytes = 0),
            _ => return,
        };
        self.rig.message(conn(server), response);
    }

    pub(super) fn fail(&mut self, order: &Order) {
        let chunk = order.chunk;
        let error = Some("I/O error".into());
        let response = match order.body {
            ToServer::Copy { sealed, .. } | ToServer::Derive { sealed, .. } => {
                FromServer::CopyDone { target: sealed, error }
            }
            ToServer::Confirm { group, .. } | ToServer::Try { group, .. } => {
                FromServer::Checked { group, chunk, error }
            }
            _ => panic!("{order:?} cannot fail"),
        };
        self.rig.message(conn(order.server), response);
    }

    /// Runs one background step. The chunkservers report the effect of their orders on their disks at once.
    fn step(&mut self) {
        let orders = self.orders.len();
        self.rig.advance(STEP, &[]);
        self.serve();
        if self.orders.len() > orders || self.rig.now.since(Time::ZERO).as_ms().is_multiple_of(HEARTBEAT) {
            self.send_heartbeats();
        }
    }

    fn send_heartbeats(&mut self) {
        self.running().into_iter().for_each(|server| self.heartbeat(server));
    }

    fn running(&self) -> Vec<u64> {
        self.nodes.iter().filter(|(_, node)| node.is_running).map(|(server, _)| *server).collect()
    }

    fn store(&mut self, server: u64, sealed: SealedChunk, volume: VolumeId) {
        let report = ReplicaReport { volume, ..replica(server, sealed, ReplicaState::Sealed) };
        let old = self.nodes[&server].replicas.get(&sealed.chunk).fork();
        if let Some(old) = old.filter(|old| old.volume != volume) {
            let gone = ReplicaReport { state: ReplicaState::Gone, ..old };
            self.rig.message(conn(server), FromServer::ReplicaChanged(gone));
        }
        self.node(server).store(report);
        self.rig.message(conn(server), FromServer::ReplicaChanged(report));
    }

    fn heartbeat(&mut self, server: u64) {
        self.rig.heartbeats += 1;
        let sequence = self.rig.heartbeats;
        let node = &self.nodes[&server];
        let mut message = heartbeat(sequence, sequence - 1, node.volumes.clone());
        if let FromServer::Heartbeat { pace, .. } = &mut message {
            *pace = node.pace;
        }
        self.rig.message(conn(server), message);
    }

    /// Delivers orders until the responses cause no further ones.
    fn serve(&mut self) {
        for _ in 0..1_000 {
            let mut orders = Vec::new();
            for server in self.running() {
                orders.extend(self.rig.orders(server).into_iter().map(|body| Order::new(server, body)));
            }
            if orders.is_empty() {
                return;
            }
            orders.iter().for_each(|order| self.check_order(order));
            for order in orders {
                if !self.held.contains(&order.kind) {
                    self.execute(&order);
                }
                self.orders.push(order);
            }
        }
        panic!("the master sends orders endlessly");
    }
}
