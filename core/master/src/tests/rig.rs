//! The test rig: one master, its disk, a clock, and the messages that it sends to each peer.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};

use super::*;
use crate::caller::RequestKey;
use crate::{Master, MasterCall, MasterSetup};
use cairn_core_testkit::{effects_of, is_due};
use cairn_core_types::access::{Access, Proof, Secret};
use cairn_core_types::consensus::Alone;
use cairn_core_types::machine::{Effect, Input, Level};

pub(super) struct Rig {
    pub(super) master: Master,
    pub(super) disk: MemoryDisk,
    pub(super) now: Time,
    pub(super) config: MasterConfig,
    pub(super) halted: Option<(String, bool)>,
    /// Completions are held back while set.
    pub(super) disk_held: bool,
    pub(super) held: VecDeque<(OpId, DiskRequest)>,
    inboxes: BTreeMap<Peer, VecDeque<Message>>,
    /// Connections that the master closed.
    pub(super) closed: Vec<Peer>,
    /// The last request number of the client.
    pub(super) requests: u64,
    pub(super) heartbeats: u64,
    access: Option<Access>,
    /// Lines of the audit log.
    pub(super) audit: Vec<String>,
    /// All other log messages.
    pub(super) notes: Vec<(Level, String)>,
    /// The number of attempts of each request that have had no response.
    unanswered: BTreeMap<(Peer, RequestId), u32>,
    /// Whether a new cluster waits for its first chunkserver, as it does in production.
    pub(super) awaits_first: bool,
    /// The capability flags that chunkservers register with.
    pub(super) knows: u32,
}

/// The registration data of a chunkserver.
pub(super) struct Server {
    pub(super) n: u64,
    pub(super) process: u64,
    /// The number of its connection.
    pub(super) peer: u64,
    pub(super) address: Address,
    pub(super) rack: &'static str,
    pub(super) volumes: Vec<VolumeStatus>,
    pub(super) cluster: Option<ClusterId>,
    pub(super) obeyed: Option<LogPosition>,
}

impl Server {
    pub(super) fn new(n: u64, process: u64) -> Server {
        let address = Address::new(&format!("cs{n}"));
        Server { n, process, peer: n, address, rack: "r", volumes: volumes(n), cluster: None, obeyed: None }
    }
}

pub(super) fn request_key(client: u64, request: u64) -> RequestKey {
    RequestKey { client: ClientId(client), request: RequestId(request) }
}

pub(super) fn conn(n: u64) -> Peer {
    Peer::Conn(ConnId(n))
}

pub(super) type RequestResult = Result<MasterReply, MasterError>;

/// The connection that client requests come from.
pub(super) const CLIENT: u64 = 100;

pub(super) fn root() -> Identity {
    Identity { user: "root".into(), groups: alloc::vec!["root".into()] }
}

/// The secret from which token keys are derived.
pub(super) const SECRET: Secret = Secret([7; 32]);

/// Returns settings with a short startup grace period.
pub(super) fn fast_start_config() -> MasterConfig {
    MasterConfig { startup_grace_ms: 2_000, ..MasterConfig::default() }
}

fn setup(config: &MasterConfig) -> MasterSetup {
    let wall = WallClock { at_zero: UnixMs(1_000_000) };
    MasterSetup {
        config: config.clone(),
        seed: 7,
        wall,
        adopt: false,
        group: Box::new(Alone::default()),
        address: Address::new("master"),
        joins: false,
        masters: Vec::new(),
        access: None,
    }
}

impl Rig {
    pub(super) fn new() -> Rig {
        Rig::started(MemoryDisk::new(), fast_start_config())
    }

    /// A master that has read its disk.
    pub(super) fn started(disk: MemoryDisk, config: MasterConfig) -> Rig {
        let mut rig = Rig::on(disk, config);
        rig.settle();
        rig
    }

    pub(super) fn on(disk: MemoryDisk, config: MasterConfig) -> Rig {
        Rig {
            master: Master::new(setup(&config)),
            disk,
            now: Time::ZERO,
            config,
            halted: None,
            disk_held: false,
            held: VecDeque::new(),
            inboxes: BTreeMap::new(),
            closed: Vec::new(),
            requests: 0,
            heartbeats: 0,
            access: None,
            audit: Vec::new(),
            notes: Vec::new(),
            unanswered: BTreeMap::new(),
            awaits_first: false,
            knows: 0,
        }
    }

    /// Like [`Rig::started`], for a cluster with a certificate authority.
    pub(super) fn with_authority(disk: MemoryDisk, closed: bool, config: MasterConfig) -> Rig {
        let access = Some(Access { closed, private: false, secret: SECRET });
        let master = Master::new(MasterSetup { access: access.clone(), ..setup(&config) });
        let mut rig = Rig { master, access, ..Rig::on(disk, config) };
        rig.settle();
        rig
    }

    /// Authenticates connection `n` as the principal `by`.
    pub(super) fn authenticate(&mut self, n: u64, by: Proof) {
        self.input(Input::Proven { peer: conn(n), by });
    }

    /// Reports root's invitation, as the daemon does when it is in the master's directory.
    pub(super) fn invite_root(&mut self, hash: [u8; 32], until: UnixMs) {
        self.input(Input::Call { call: CallId(3), request: MasterCall::InviteRoot { hash, until } });
    }

    /// Restarts the master on the same disk.
    pub(super) fn restart(&mut self) {
        let disk = self.disk.clone();
        let config = self.config.clone();
        let requests = self.requests;
        *self = match &self.access {
            Some(access) => Rig { requests, ..Rig::with_authority(disk, access.closed, config) },
            None => Rig { requests, ..Rig::on(disk, config) },
        };
        self.settle();
    }

    /// Returns a new master on a copy of the disk, which starts at time `now`.
    pub(super) fn fork(&self, now: Time) -> Rig {
        Rig { now, requests: self.requests, ..Rig::on(self.disk.clone(), self.config.clone()) }
    }

    /// Runs a master with `--accept-backup` and this `seed` on a copy of the disk, until it exits.
    pub(super) fn run_accept_backup(&self, seed: u64) -> Rig {
        let mut rig = self.fork(Time(7_000_000_000));
        rig.master = Master::new(MasterSetup { adopt: true, seed, ..setup(&self.config) });
        rig.settle();
        assert!(matches!(rig.halted, Some((_, false))), "{:?}", rig.halted);
        rig
    }

    /// Takes all messages sent on connection `n` so far.
    pub(super) fn take_messages(&mut self, n: u64) -> Vec<Message> {
        self.inboxes.remove(&conn(n)).unwrap_or_default().into()
    }

    fn input(&mut self, input: Input<MasterCall>) {
        if let Input::Message { from, message: Message::MasterRequest { request, .. } } = &input {
            *self.unanswered.entry((from.clone(), *request)).or_default() += 1;
        }
        for effect in effects_of(&mut self.master, self.now, input) {
            if let Effect::Send { to, message: Message::MasterReply { request, .. } } = &effect
                && let Some(attempts) = self.unanswered.get_mut(&(to.clone(), *request))
            {
                *attempts = attempts.checked_sub(1).expect("at most one response for each attempt");
            }
            match effect {
                Effect::Send { to, message } => self.inboxes.entry(to).or_default().push_back(message),
                Effect::Disk { op, request } => self.held.push_back((op, request)),
                Effect::Halt { reason, failed } => self.halted = Some((reason, failed)),
                Effect::Close { peer } => self.closed.push(peer),
                Effect::Note { level: Level::Audit, text } => self.audit.push(text),
                Effect::Note { level, text } => self.notes.push((level, text)),
                Effect::Reply { .. } => {}
            }
        }
    }

    /// Completes disk operations until there are none.
    pub(super) fn settle(&mut self) {
        self.complete();
        super::consistency::assert_nothing_leaks(&self.master);
        // A new cluster serves no client without a chunkserver, but most tests need none.
        let is_new = self.master.is_ready() && self.master.log_authority.awaits_first_server(&self.master.cx);
        if is_new && !self.awaits_first {
            self.master.log_authority.on_admitted();
        }
    }

    fn complete(&mut self) {
        if is_due(&self.master, self.now) {
            self.input(Input::Wake);
        }
        while !self.disk_held && !self.held.is_empty() {
            self.step_disk();
        }
    }

    /// Stops holding back disk completions.
    pub(super) fn release_disk(&mut self) {
        self.disk_held = false;
        self.settle();
    }

    /// Names on the disk that contain `part`.
    pub(super) fn files(&self, part: &str) -> Vec<String> {
        self.disk.find(part).iter().map(|path| path.name.to_string()).collect()
    }

    /// Completes one operation while the others are held back.
    pub(super) fn step_disk(&mut self) {
        if let Some((op, request)) = self.held.pop_front() {
            let result = self.disk.perform(&request);
            self.input(Input::DiskDone { op, result });
        }
    }

    /// Fails the oldest operation in flight.
    pub(super) fn fail_disk(&mut self, error: DiskError) {
        let (op, _) = self.held.pop_front().expect("an operation in flight");
        self.input(Input::DiskDone { op, result: Err(error) });
    }

    /// Crashes and restarts the master. The first `completed` operations in flight take effect.
    pub(super) fn crash(&mut self, completed: usize) {
        for (_, request) in self.held.drain(..).take(completed) {
            let _ = self.disk.perform(&request);
        }
        self.restart();
    }

    /// Cuts the power and restarts: operations in flight are lost, and unsynced writes are torn after `intact_bytes`
    /// bytes.
    pub(super) fn power_loss(&mut self, intact_bytes: usize) {
        self.held.clear();
        self.disk.tear(intact_bytes);
        self.restart();
    }

    pub(super) fn message(&mut self, from: Peer, message: impl Into<Message>) {
        self.input(Input::Message { from, message: message.into() });
        self.settle();
    }

    pub(super) fn disconnect(&mut self, peer: u64) {
        self.input(Input::PeerLost { peer: conn(peer) });
        self.settle();
    }

    pub(super) fn shutdown(&mut self) {
        self.input(Input::Call { call: CallId(1), request: MasterCall::Shutdown });
        self.settle();
    }

    /// Sets the wall clock.
    pub(super) fn clock(&mut self, wall: WallClock) {
        self.input(Input::Call { call: CallId(2), request: MasterCall::Clock(wall) });
        self.settle();
    }

    /// Lets time pass in steps, wakes the master, and has `alive` servers send heartbeats.
    pub(super) fn advance(&mut self, ms: u64, alive: &[u64]) {
        let end = self.now + Span::from_ms(ms);
        let mut next_heartbeat = self.now;
        while self.now < end {
            self.now = (self.now + Span::from_ms(100)).min(end);
            if self.now >= next_heartbeat {
                next_heartbeat = self.now + Span::from_ms(1_000);
                for &server in alive {
                    self.heartbeats += 1;
                    let heartbeat = heartbeat(self.heartbeats, self.heartbeats - 1, volumes(server));
                    self.message(conn(server), heartbeat);
                }
            }
            self.settle();
        }
        super::consistency::assert_nothing_is_stale(&self.master);
    }

    /// Sends a request as root without waiting for the response.
    pub(super) fn send_numbered(&mut self, request: u64, body: MasterRequest) {
        self.send(CLIENT, request_key(1, request), root(), body);
    }

    /// Sends a request with any identity on connection `n`.
    pub(super) fn send(&mut self, n: u64, key: RequestKey, identity: Identity, body: MasterRequest) {
        let RequestKey { client, request } = key;
        self.message(
            conn(n),
            Message::MasterRequest { client, stale_ms: 0, age_ms: 0, request, identity, body, time: None },
        );
    }

    /// Returns the last response on connection `n`, and discards all earlier messages.
    pub(super) fn last_result(&mut self, n: u64) -> RequestResult {
        let answer = self.take_messages(n).pop();
        let Some(Message::MasterReply { result, .. }) = answer else { panic!("a response, not {answer:?}") };
        result
    }

    /// Sends the next request.
    pub(super) fn send_request(&mut self, body: MasterRequest) -> u64 {
        self.requests += 1;
        self.send_numbered(self.requests, body);
        self.requests
    }

    /// Returns the response to a request, if it has arrived.
    pub(super) fn take_result(&mut self, request: u64) -> Option<RequestResult> {
        let inboxes = self.inboxes.entry(conn(CLIENT)).or_default();
        let wanted = |master: &Message| matches!(master, Message::MasterReply { request: r, .. } if *r == RequestId(request));
        let at = inboxes.iter().position(wanted)?;
        match inboxes.remove(at) {
            Some(Message::MasterReply { result, .. }) => Some(result),
            _ => None,
        }
    }

    pub(super) fn call(&mut self, body: MasterRequest) -> RequestResult {
        let request = self.send_request(body);
        self.take_result(request).expect("an immediate response")
    }

    /// Takes the messages sent to a server since the last call, without heartbeat responses.
    pub(super) fn orders(&mut self, server: u64) -> Vec<ToServer> {
        let inboxes = core::mem::take(self.inboxes.entry(conn(server)).or_default());
        inboxes
            .into_iter()
            .filter_map(|message| match message {
                Message::ToServer(ToServer::HeartbeatAck { .. }) => None,
                Message::ToServer(order) => Some(order),
                _ => None,
            })
            .collect()
    }

    /// Server `n` registers on connection `n`, in its process number `process`.
    pub(super) fn register(&mut self, n: u64, process: u64) {
        self.register_on(n, n, process, None);
    }

    pub(super) fn register_on(&mut self, peer: u64, n: u64, process: u64, cluster: Option<ClusterId>) {
        self.admit(Server { peer, cluster, ..Server::new(n, process) });
    }

    /// Registers server `n` from a new process that reports `obeyed` as its last known leader position.
    pub(super) fn register_restarted(&mut self, n: u64, obeyed: Option<LogPosition>) {
        let cluster = Some(self.master.catalog().cluster());
        self.admit(Server { cluster, obeyed, ..Server::new(n, 100 + n) });
    }

    pub(super) fn admit(&mut self, server: Server) {
        let register = FromServer::Register {
            server: ServerId(server.n),
            cluster: server.cluster,
            boot: BootId(server.n),
            process: ProcessId(server.process),
            address: server.address,
            rack: server.rack.to_string(),
            volumes: server.volumes,
            obeyed: server.obeyed,
            lineage: None,
            knows: self.knows,
            paths: Vec::new(),
        };
        self.message(conn(server.peer), register);
    }

    /// Restarts the master and registers `servers`.
    pub(super) fn restart_with(&mut self, servers: &[u64]) {
        self.restart();
        servers.iter().for_each(|n| self.register(*n, *n));
    }

    /// Three servers, and the first chunk of an upload of `/f`.
    pub(super) fn with_open_chunk() -> (Rig, UploadId, Grant) {
        let mut rig = Rig::with_servers(3);
        let (upload, grant) = rig.open_chunk("/f", 2);
        (rig, upload, grant)
    }

    /// Returns a rig with `servers` chunkservers, and `/log` with its open tail.
    pub(super) fn with_log(servers: u64) -> (Rig, FileId, Grant) {
        let mut rig = Rig::with_servers(servers);
        let (file, grant) = rig.open_log("/log", 2);
        (rig, file, grant)
    }

    /// Registers `count` servers.
    pub(super) fn with_servers(count: u64) -> Rig {
        let mut rig = Rig::new();
        for n in 1..=count {
            rig.register(n, n);
            rig.orders(n);
        }
        rig
    }

    pub(super) fn vote(&mut self, grant: &Grant, server: u64, vote: Vote) {
        let member = grant
            .members
            .iter()
            .find(|master| master.server == ServerId(server))
            .expect("a replica of the grant");
        self.vote_as(server, grant, member.incarnation(), vote);
    }

    pub(super) fn vote_as(&mut self, server: u64, grant: &Grant, incarnation: Incarnation, vote: Vote) {
        let Grant { chunk, version, .. } = *grant;
        self.message(conn(server), FromServer::Vote { chunk, version, incarnation, vote, marks: Vec::new() });
    }

    /// Servers 1 to 3 vote the same.
    pub(super) fn vote_on_three_servers(&mut self, grant: &Grant, vote: Vote) {
        (1..=3).for_each(|server| self.vote(grant, server, vote));
    }

    /// Reports a replica's new state.
    pub(super) fn report_state(&mut self, server: u64, sealed: SealedChunk, state: ReplicaState) {
        self.message(conn(server), FromServer::ReplicaChanged(replica(server, sealed, state)));
    }

    /// Reports a sealed replica.
    pub(super) fn report_sealed(&mut self, server: u64, sealed: SealedChunk) {
        self.report_state(server, sealed, ReplicaState::Sealed);
    }

    pub(super) fn report_sealed_on_three(&mut self, sealed: SealedChunk) {
        (1..=3).for_each(|server| self.report_sealed(server, sealed));
    }

    /// Reports a completed copy.
    pub(super) fn report_copy(&mut self, server: u64, sealed: SealedChunk) {
        self.report_sealed(server, sealed);
        self.message(conn(server), FromServer::CopyDone { target: sealed, error: None });
    }

    /// Sends a complete block report with the number `report`.
    pub(super) fn block_report(&mut self, server: u64, report: u64, sealed: &[SealedChunk]) {
        let replicas = sealed.iter().map(|sealed| replica(server, *sealed, ReplicaState::Sealed)).collect();
        self.message(conn(server), FromServer::BlockReport { report, replicas, last: true });
    }

    pub(super) fn block_report_on_three(&mut self, sealed: &[SealedChunk]) {
        (1..=3).for_each(|server| self.block_report(server, 1, sealed));
    }

    /// Takes a server's pending orders and returns the drops among them.
    pub(super) fn drops(&mut self, server: u64) -> Vec<(ChunkId, DropReason)> {
        let drops = self.orders(server).into_iter().filter_map(|order| match order {
            ToServer::Drop { chunk, reason, .. } => Some((chunk, reason)),
            _ => None,
        });
        drops.collect()
    }
}

pub(super) fn replica(server: u64, sealed: SealedChunk, state: ReplicaState) -> ReplicaReport {
    ReplicaReport {
        chunk: sealed.chunk,
        volume: VolumeId(server * 10),
        version: sealed.version,
        length: sealed.length,
        crc: sealed.crc,
        state,
    }
}

/// Returns a heartbeat that reports only volumes.
pub(super) fn heartbeat(sequence: u64, acked: u64, volumes: Vec<VolumeStatus>) -> FromServer {
    FromServer::Heartbeat { sequence, acked, volumes, load: 0, traffic: None, written: None, pace: None }
}

pub(super) fn volumes(server: u64) -> Vec<VolumeStatus> {
    alloc::vec![VolumeStatus {
        volume: VolumeId(server * 10),
        total_bytes: 1 << 40,
        free_bytes: 1 << 39,
        writable: true,
        condition: None,
        quarantine_bytes: 0,
        medium: None,
    }]
}

/// Returns a vote for `length` bytes, with a checksum derived from the length.
pub(super) fn prefix(length: u64) -> Vote {
    Vote::Prefix { length, crc: length as u32 + 1 }
}

pub(super) fn is_fence(order: &ToServer) -> bool {
    matches!(order, ToServer::Fence { .. })
}
