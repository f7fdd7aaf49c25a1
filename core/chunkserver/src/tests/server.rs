//! The fixture for one chunkserver with an exact clock. The test controls its disk, masters and peers, and
//! asserts its effects in the notation of `trace.rs`. `server_steps.rs` has the messages that tests send to
//! it.

use alloc::collections::VecDeque;

use super::*;
use crate::{Chunkserver, ChunkserverCall, ChunkserverCallReply, ChunkserverSetup};
use cairn_core_types::access::Token;
use cairn_core_types::disk::{DiskOk, DiskResult};
use cairn_core_types::machine::Machine;

/// The size of a checksum block, and of each read of a copy or a scrub.
pub(super) const BLOCK: usize = 65_536;

pub(super) fn peer(name: &str) -> Peer {
    Peer::Dial(Address::new(name))
}

pub(super) fn conn(number: u64) -> Peer {
    Peer::Conn(ConnId(number))
}

/// A read that the server sent to another chunkserver.
#[derive(Clone, Debug)]
pub(super) struct Fetch {
    pub(super) source: Peer,
    pub(super) read: u64,
    pub(super) chunk: u64,
    pub(super) offset: u64,
    pub(super) length: u32,
    pub(super) token: Option<Token>,
}

/// An effect that no assertion has consumed yet.
#[derive(Clone)]
struct Event {
    /// The time since the process started.
    ms: u64,
    text: String,
    effect: Effect<ChunkserverCallReply>,
}

impl Event {
    /// Whether this is a message other than a registration, a heartbeat or a block report.
    fn is_message(&self) -> bool {
        let Effect::Send { message, .. } = &self.effect else { return false };
        !matches!(
            message,
            Message::FromServer(
                FromServer::Register { .. } | FromServer::Heartbeat { .. } | FromServer::BlockReport { .. }
            )
        )
    }

    /// Whether this is a disk operation other than a listing or a measurement.
    fn is_operation(&self) -> bool {
        let Effect::Disk { request, .. } = &self.effect else { return false };
        !matches!(request, DiskRequest::List(_) | DiskRequest::DirectoryStamp(_) | DiskRequest::Space { .. })
    }

    fn as_fetch(&self) -> Option<Fetch> {
        let Effect::Send { to, message: Message::Read(request) } = &self.effect else { return None };
        let ReadMessage::Request { read, chunk, offset, length, token, .. } = *request else { return None };
        Some(Fetch { source: to.clone(), read, chunk: chunk.0, offset, length, token })
    }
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
    /// A volume whose operations are all delayed, once it has completed the given number.
    pub(super) hangs_after: Option<(u16, usize)>,
    /// The volume and the pipeline position of this server in new grants and orders.
    pub(super) volume: u16,
    pub(super) position: u8,
    /// All messages to masters, including those that assertions have consumed.
    pub(super) to_master: Vec<FromServer>,
    /// The fetches that [`Server::reply`] has not responded to.
    pub(super) fetches: Vec<Fetch>,
    pub(super) session: SessionId,
    pub(super) now: Time,
    started: Time,
    inputs: VecDeque<Input<ChunkserverCall>>,
    events: Vec<Event>,
    holds: Vec<&'static str>,
    held: VecDeque<(OpId, DiskRequest, String)>,
    failures: Vec<(&'static str, DiskError)>,
}

/// Starting the server, its inputs and its clock.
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
            hangs_after: None,
            volume: 0,
            position: 0,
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
    pub(super) fn with_setup(change: impl FnOnce(&mut ChunkserverSetup)) -> Server {
        let mut server = Server::blank(change);
        server.restart();
        server.restart();
        server.clear();
        server
    }

    pub(super) fn with_volumes(volumes: u16, change: impl FnOnce(&mut ChunkserverConfig)) -> Server {
        Server::with_setup(|setup| {
            setup.volumes = volumes;
            change(&mut setup.config);
        })
    }

    pub(super) fn with(change: impl FnOnce(&mut ChunkserverConfig)) -> Server {
        Server::with_volumes(1, change)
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

    /// Handles an input and all that follows from it. No timer fires.
    pub(super) fn input(&mut self, input: Input<ChunkserverCall>) {
        self.inputs.push_back(input);
        self.run();
    }

    fn run(&mut self) {
        // The first few replicas suffice, and keep tests with many chunks fast.
        let views = |machine: &Chunkserver| -> Vec<_> {
            machine.replicas().take(16).map(|r| (r.chunk, r.version, r.state, r.staged, r.ready)).collect()
        };
        while let Some(input) = self.inputs.pop_front() {
            let summary = self.machine.state_summary();
            let before = views(&self.machine);
            for effect in effects_of(&mut self.machine, self.now, input) {
                self.perform(effect);
            }
            assert!(self.events.len() < 50_000, "the server does not become idle");
            assert!(
                self.machine.state_summary() != summary || views(&self.machine) == before,
                "a change was not counted"
            );
            self.machine.check_invariants();
        }
    }

    fn perform(&mut self, effect: Effect<ChunkserverCallReply>) {
        let Some(text) = trace::describe(&effect, self.machine.server()) else { return };
        let event = Event { ms: self.now.since(self.started).as_ms(), text, effect };
        match &event.effect {
            Effect::Disk { op, request }
                if self.holds.iter().any(|prefix| event.text.starts_with(prefix)) || self.hangs(request) =>
            {
                self.held.push_back((*op, request.clone(), event.text.clone()));
            }
            Effect::Disk { op, request } => self.execute(*op, request, &event.text),
            Effect::Send { to, message: Message::FromServer(message) } => {
                if self.leader.is_some_and(|leader| peer(leader) == *to) {
                    self.respond_as_leader(to, message);
                }
                self.to_master.push(message.clone());
            }
            _ => self.fetches.extend(event.as_fetch()),
        }
        self.events.push(event);
    }

    fn hangs(&mut self, request: &DiskRequest) -> bool {
        let Some((_, left)) = self.hangs_after.as_mut().filter(|(volume, _)| *volume == request.volume())
        else {
            return false;
        };
        core::mem::replace(left, left.saturating_sub(1)) == 0
    }

    fn execute(&mut self, op: OpId, request: &DiskRequest, event: &str) {
        let result = match self.failures.iter().position(|(prefix, _)| event.starts_with(prefix)) {
            Some(at) => Err(self.failures.remove(at).1),
            None if matches!(request, DiskRequest::DirectoryStamp(_)) => {
                Ok(DiskOk::DirectoryStamp(self.stamp))
            }
            None => self.disk.perform(request),
        };
        self.inputs.push_back(Input::DiskDone { op, result });
    }

    fn respond_as_leader(&mut self, leader: &Peer, message: &FromServer) {
        let response = match message {
            FromServer::Register { .. } => self.registered(),
            FromServer::Heartbeat { sequence, .. } => heartbeat_ack(*sequence, None),
            _ => return,
        };
        self.inputs.push_back(Input::Message { from: leader.clone(), message: response.into() });
    }

    /// Returns the message that opens the next session.
    pub(super) fn registered(&mut self) -> ToServer {
        self.session.0 += 1;
        let session = self.session;
        let block_report_ms = self.block_report_ms;
        ToServer::Registered {
            cluster: CLUSTER,
            session,
            heartbeat_ms: 1_000,
            block_report_ms,
            paged_reports: false,
        }
    }

    pub(super) fn receive(&mut self, from: Peer, message: impl Into<Message>) {
        self.input(Input::Message { from, message: message.into() });
    }

    pub(super) fn order(&mut self, order: ToServer) {
        self.receive(peer("m1"), order);
    }

    pub(super) fn lose(&mut self, peer: Peer) {
        self.input(Input::PeerLost { peer });
    }

    pub(super) fn call(&mut self, request: ChunkserverCall) {
        self.input(Input::Call { call: CallId(1), request });
    }

    /// Fires each timer at its exact time, until `is_done` holds or until `end`. Returns whether it holds.
    fn advance(&mut self, end: Time, is_done: impl Fn(&Server) -> bool) -> bool {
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

    /// Advances the clock to `ms` after the start of the process.
    pub(super) fn run_until(&mut self, ms: u64) {
        let end = self.started + Span::from_ms(ms);
        assert!(end >= self.now);
        self.advance(end, |_| false);
    }

    pub(super) fn pass(&mut self, ms: u64) {
        self.advance(self.now + Span::from_ms(ms), |_| false);
    }

    /// Returns the milliseconds until `is_done` holds, or `None` if it does not within 30 seconds.
    pub(super) fn time_until(&mut self, is_done: impl Fn(&Server) -> bool) -> Option<u64> {
        let start = self.now;
        self.advance(start + Span::from_ms(30_000), is_done).then(|| self.now.since(start).as_ms())
    }

    pub(super) fn time_to_message(&mut self) -> Option<u64> {
        self.time_until(|s| s.events.iter().any(Event::is_message))
    }
}

/// Control of the disk. A `prefix` selects the operations whose descriptions start with it.
impl Server {
    /// Makes the next disk operation whose description starts with `prefix` fail.
    pub(super) fn fail_next(&mut self, prefix: &'static str, error: DiskError) {
        self.failures.push((prefix, error));
    }

    /// Takes a volume out of service through a failed measurement of its space.
    pub(super) fn fail_volume(&mut self, volume: usize) {
        self.fail_next(["space 0", "space 1"][volume], io_error());
        let registered = self.registered();
        self.order(registered);
    }

    /// Delays the disk operations whose descriptions start with `prefix`.
    pub(super) fn hold(&mut self, prefix: &'static str) {
        self.holds.push(prefix);
    }

    /// Replaces the prefixes of the operations to delay. Those that are delayed already stay so.
    pub(super) fn hold_only(&mut self, prefixes: &[&'static str]) {
        self.holds = prefixes.to_vec();
    }

    /// Executes the delayed operations, and stops delaying.
    #[track_caller]
    pub(super) fn release(&mut self) {
        assert!(!self.held.is_empty(), "no disk operation is delayed");
        self.release_if_any();
    }

    pub(super) fn release_if_any(&mut self) {
        self.holds.clear();
        self.hangs_after = None;
        for (op, request, event) in core::mem::take(&mut self.held) {
            self.execute(op, &request, &event);
        }
        self.run();
    }

    /// Executes the oldest delayed operation with this prefix.
    #[track_caller]
    pub(super) fn complete(&mut self, prefix: &str) {
        let (op, request, event) = self.take_held(prefix);
        self.execute(op, &request, &event);
        self.run();
    }

    #[track_caller]
    pub(super) fn fail_held(&mut self, prefix: &str, error: DiskError) {
        let (op, ..) = self.take_held(prefix);
        self.input(Input::DiskDone { op, result: Err(error) });
    }

    /// Completes the oldest delayed operation with `result`, without executing it.
    pub(super) fn complete_held(&mut self, result: DiskResult) {
        let (op, ..) = self.held.pop_front().expect("a delayed disk operation");
        self.input(Input::DiskDone { op, result });
    }

    #[track_caller]
    fn take_held(&mut self, prefix: &str) -> (OpId, DiskRequest, String) {
        let index = self.held.iter().position(|(.., event)| event.starts_with(prefix));
        index.and_then(|index| self.held.remove(index)).expect(prefix)
    }

    /// Returns the path of the file with this short name.
    pub(super) fn path(&self, name: &str) -> DiskPath {
        self.disk.find("").into_iter().find(|path| trace::short_path(path) == name).expect("a file")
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
}

/// Assertions on the trace, and views of the server.
impl Server {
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
        let events: Vec<String> =
            self.take(prefixes).iter().map(|(ms, event)| format!("{ms} {event}")).collect();
        assert_eq!(events.join("; "), expected.join("; "));
    }

    /// Consumes all effects, and returns those that start with one of `prefixes`.
    pub(super) fn take(&mut self, prefixes: &[&str]) -> Vec<(u64, String)> {
        let is_wanted = |event: &Event| prefixes.iter().any(|prefix| event.text.starts_with(prefix));
        self.events.drain(..).filter(is_wanted).map(|event| (event.ms, event.text)).collect()
    }

    /// Consumes and returns only the messages, except the periodic ones.
    pub(super) fn sent(&mut self) -> Vec<String> {
        self.events.extract_if(.., |event| event.is_message()).map(|event| event.text).collect()
    }

    /// Like [`Server::sent`], but returns the messages themselves.
    pub(super) fn take_messages(&mut self) -> Vec<(Peer, Message)> {
        let message = |event: Event| match event.effect {
            Effect::Send { to, message } => Some((to, message)),
            _ => None,
        };
        self.events.extract_if(.., |event| event.is_message()).filter_map(message).collect()
    }

    pub(super) fn take_fetches(&mut self) -> Vec<Fetch> {
        self.events
            .extract_if(.., |event| event.as_fetch().is_some())
            .filter_map(|event| event.as_fetch())
            .collect()
    }

    /// Consumes and returns only the disk operations, except listings and measurements.
    pub(super) fn take_disk_ops(&mut self) -> Vec<String> {
        self.events.extract_if(.., |event| event.is_operation()).map(|event| event.text).collect()
    }

    pub(super) fn has_started(&self, prefix: &str) -> bool {
        self.events.iter().any(|event| event.is_operation() && event.text.starts_with(prefix))
    }

    /// Counts the effects that start with `prefix`, without consuming them.
    pub(super) fn count(&self, prefix: &str) -> usize {
        self.events.iter().filter(|event| event.text.starts_with(prefix)).count()
    }

    /// Returns the value of `cairn_{name}`. A volume's metric is that of `self.volume`.
    pub(super) fn metric(&mut self, name: &str) -> u64 {
        let call = Input::Call { call: CallId(1), request: ChunkserverCall::Metrics };
        let effect = effects_of(&mut self.machine, self.now, call).pop();
        let Some(Effect::Reply { response: ChunkserverCallReply::Metrics { metrics, .. }, .. }) = effect
        else {
            panic!("no metrics");
        };
        let name = format!("cairn_{name}");
        let label = ("volume".into(), format!("{}", self.volume));
        let metric = metrics.iter().find(|m| m.name == name && m.label.as_ref().is_none_or(|l| *l == label));
        metric.expect(&name).value as u64
    }

    pub(super) fn table_size(&self, name: &str) -> usize {
        self.machine.table_sizes().into_iter().find(|(table, _)| *table == name).expect("a table").1
    }

    pub(super) fn state(&self, chunk: u64) -> Option<ReplicaState> {
        self.machine.replica(ChunkId(chunk)).map(|replica| replica.state)
    }

    pub(super) fn volume_id(&self, index: u16) -> VolumeId {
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
}
