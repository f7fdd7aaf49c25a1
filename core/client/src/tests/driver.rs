//! One client without a cluster. The test responds to each message by hand, so it sees exactly what the client
//! sends, and when.

use std::collections::{BTreeMap, BTreeSet};
use std::string::String;

use super::*;
use cairn_core_types::erasure::{Code, GfKernel};
use cairn_core_types::machine::Level;
use cairn_core_types::payload::Payload;

pub(super) const FILE: FileId = FileId(7);
/// Chunks 1 to 5 are the shards of a stripe with this code. The third is shorter than the others.
pub(super) const CODE: Code = Code { data: 3, parity: 2 };
/// The length of each extent that [`plan`] creates.
pub(super) const EXTENT: u64 = 100;

/// A message from the client.
#[derive(Clone, Debug)]
pub(super) struct Sent {
    /// The time in milliseconds.
    pub(super) at: u64,
    pub(super) to: String,
    pub(super) message: Message,
}

impl Sent {
    pub(super) fn body(&self) -> &MasterRequest {
        body(&self.message).unwrap_or_else(|| panic!("not a request to a master: {self:?}"))
    }

    pub(super) fn request(&self) -> RequestId {
        let Message::MasterRequest { request, .. } = self.message else { panic!("{self:?}") };
        request
    }

    /// Returns the number, chunk, offset and length of a read.
    fn read(&self) -> (u64, u64, u64, u32) {
        match &self.message {
            Message::Read(
                ReadMessage::Request { read, chunk, offset, length, .. }
                | ReadMessage::Next { read, chunk, offset, length, .. },
            ) => (*read, chunk.0, *offset, *length),
            Message::Read(ReadMessage::Decode { read, offset, length, ticket, .. }) => {
                (*read, u64::from(ticket.wanted) + 1, *offset, *length)
            }
            _ => panic!("not a read: {self:?}"),
        }
    }

    /// Returns the chunk, offset and length of a read.
    pub(super) fn range(&self) -> (u64, u64, u32) {
        let (_, chunk, offset, length) = self.read();
        (chunk, offset, length)
    }
}

pub(super) struct Driver {
    client: Client,
    now: Time,
    sent: Vec<Sent>,
    calls: u64,
    pub(super) results: BTreeMap<CallId, ClientResult>,
    /// When the client closed a connection.
    pub(super) closed: Vec<u64>,
    pub(super) log: Vec<String>,
    /// Whether the test also handles the periodic requests for the list of masters.
    pub(super) sees_refreshes: bool,
}

impl Driver {
    pub(super) fn new(config: ClientConfig, masters: &[&str]) -> Driver {
        Driver {
            client: client(config, 3, masters),
            now: Time::ZERO,
            sent: Vec::new(),
            calls: 0,
            results: BTreeMap::new(),
            closed: Vec::new(),
            log: Vec::new(),
            sees_refreshes: false,
        }
    }

    pub(super) fn config() -> ClientConfig {
        ClientConfig { read_bytes: 16, parallel_reads: 3, ..ClientConfig::default() }
    }

    /// Returns a client that has opened a file with this plan.
    pub(super) fn reading(plan: &FilePlan) -> (Driver, HandleId) {
        Driver::reading_with(Driver::config(), plan)
    }

    pub(super) fn reading_with(config: ClientConfig, plan: &FilePlan) -> (Driver, HandleId) {
        let mut driver = Driver::new(config, &["m1"]);
        let call = driver.call(ClientRequest::Open { path: "/f".into() });
        let request = driver.one();
        driver.locate(&request, plan);
        let Ok(ClientResponse::Opened { handle, .. }) = driver.results[&call] else { panic!("not opened") };
        (driver, handle)
    }

    /// Returns the time in milliseconds.
    pub(super) fn now(&self) -> u64 {
        self.now.since(Time::ZERO).as_ms()
    }

    pub(super) fn call(&mut self, request: ClientRequest) -> CallId {
        self.calls += 1;
        let call = CallId(self.calls);
        self.feed(Input::Call { call, request });
        call
    }

    pub(super) fn read(&mut self, handle: HandleId, offset: u64, length: u32) -> CallId {
        self.call(ClientRequest::Read { handle, offset, length })
    }

    #[track_caller]
    pub(super) fn data(&self, call: CallId) -> Vec<u8> {
        match self.results.get(&call) {
            Some(Ok(ClientResponse::Data(parts))) => parts.concat(),
            other => panic!("no data: {other:?}"),
        }
    }

    #[track_caller]
    pub(super) fn error(&self, call: CallId) -> ClientError {
        self.results.get(&call).expect("the call is still running").clone().unwrap_err()
    }

    /// Removes and returns the messages sent so far.
    pub(super) fn take(&mut self) -> Vec<Sent> {
        std::mem::take(&mut self.sent)
    }

    /// Like [`Driver::take`], for an expected number of messages.
    #[track_caller]
    pub(super) fn exactly<const N: usize>(&mut self) -> [Sent; N] {
        match self.take().try_into() {
            Ok(sent) => sent,
            Err(sent) => panic!("expected {N} messages: {sent:#?}"),
        }
    }

    #[track_caller]
    pub(super) fn one(&mut self) -> Sent {
        let [sent] = self.exactly();
        sent
    }

    #[track_caller]
    pub(super) fn none(&mut self) {
        self.exactly::<0>();
    }

    /// Advances time until the client sends a message. Returns the message and the delay in milliseconds.
    #[track_caller]
    pub(super) fn wait(&mut self) -> (Sent, u64) {
        let began = self.now;
        self.run_until(|driver| !driver.sent.is_empty());
        (self.one(), self.now.since(began).as_ms())
    }

    #[track_caller]
    pub(super) fn run_until(&mut self, is_done: impl Fn(&Driver) -> bool) {
        for _ in 0..10_000 {
            if is_done(self) {
                return;
            }
            self.now = self.now.max(self.client.next_wake().expect("the client has no timer").0);
            self.feed(Input::Wake);
        }
        panic!("the client makes no progress");
    }

    /// Advances time, and fires the timers that are due.
    pub(super) fn pass(&mut self, ms: u64) {
        let end = self.now + Span::from_ms(ms);
        self.run_until(|driver| !is_due(&driver.client, end));
        self.now = end;
    }

    /// Advances time without firing timers, as if the process were suspended.
    pub(super) fn suspend(&mut self, ms: u64) {
        self.now = self.now + Span::from_ms(ms);
    }

    pub(super) fn reply(&mut self, to: &Sent, result: Result<MasterReply, MasterError>) {
        self.receive(to, Message::MasterReply { request: to.request(), result });
    }

    pub(super) fn locate(&mut self, to: &Sent, plan: &FilePlan) {
        self.reply(to, Ok(MasterReply::Located(plan.clone())));
    }

    /// Responds to a read with the requested bytes.
    pub(super) fn serve(&mut self, to: &Sent) {
        let (chunk, offset, length) = to.range();
        self.deliver(to, offset, contents(chunk)[offset as usize..][..length as usize].into());
    }

    pub(super) fn deliver(&mut self, to: &Sent, offset: u64, data: Vec<u8>) {
        let result = Ok(Payload::new(offset, data.into()));
        self.receive(to, Message::Read(ReadMessage::Reply { read: to.read().0, result }));
    }

    pub(super) fn reject(&mut self, to: &Sent, error: ChunkError) {
        self.receive(to, Message::Read(ReadMessage::Reply { read: to.read().0, result: Err(error) }));
    }

    pub(super) fn disconnect(&mut self, address: &str) {
        self.feed(Input::PeerLost { peer: Peer::Dial(Address::new(address)) });
    }

    /// Reads one byte many times, and returns the servers that the client chose.
    pub(super) fn preferred(&mut self, handle: HandleId, offset: u64) -> Vec<String> {
        let mut servers = BTreeSet::new();
        for _ in 0..30 {
            self.read(handle, offset, 1);
            for sent in self.take() {
                self.serve(&sent);
                servers.insert(sent.to);
            }
        }
        servers.into_iter().collect()
    }

    pub(super) fn metric(&self, name: &str) -> u64 {
        self.client.metrics().iter().find(|metric| metric.name == name).unwrap().value as u64
    }

    pub(super) fn table(&self, name: &str) -> usize {
        self.client.table_sizes().iter().find(|(table, _)| *table == name).unwrap().1
    }

    /// Asserts that the client has no work, no timer, and no state except open files and caches.
    #[track_caller]
    pub(super) fn assert_idle(&mut self) {
        self.none();
        assert_eq!(self.client.next_wake(), None);
        let mut tables = self.client.table_sizes();
        tables
            .retain(|(name, size)| *size > 0 && !["readers", "locations", "suspect servers"].contains(name));
        assert_eq!(tables, []);
    }

    fn receive(&mut self, to: &Sent, message: Message) {
        self.feed(Input::Message { from: Peer::Dial(Address::new(&to.to)), message });
    }

    fn feed(&mut self, input: Input<ClientRequest>) {
        for effect in effects_of(&mut self.client, self.now, input) {
            match effect {
                Effect::Send { to: Peer::Dial(to), message } => {
                    self.sent.push(Sent { at: self.now(), to: String::from(&*to.0), message });
                }
                Effect::Reply { call, response } => {
                    assert!(self.results.insert(call, response).is_none(), "{call} completed twice");
                }
                Effect::Close { .. } => self.closed.push(self.now()),
                Effect::Note { level: Level::Debug, .. } => {}
                Effect::Note { text, .. } => self.log.push(text),
                other => panic!("unexpected effect from a client: {other:?}"),
            }
        }
        let is_refresh = |sent: &Sent| body(&sent.message) == Some(&MasterRequest::Masters);
        if let Some(at) = self.sent.iter().position(is_refresh).filter(|_| !self.sees_refreshes) {
            let refresh = self.sent.remove(at);
            self.reply(&refresh, Ok(MasterReply::Masters { masters: Vec::new() }));
        }
    }
}

/// Returns the bytes of a chunk.
pub(super) fn contents(chunk: u64) -> Vec<u8> {
    let length = match chunk {
        1 | 2 => EXTENT,
        3 => 40,
        4 | 5 => {
            let data = [1, 2, 3].map(contents);
            let factors = CODE.factors(chunk as usize - 1, &[0, 1, 2]).unwrap();
            let terms: Vec<(u8, &[u8])> = factors.into_iter().zip(data.iter().map(Vec::as_slice)).collect();
            return GfKernel::PLAIN.sum(&terms, EXTENT as usize);
        }
        _ => 2 * EXTENT,
    };
    (0..length).map(|at| (at * 3 + chunk * 41) as u8).collect()
}

pub(super) fn sealed(chunk: u64) -> SealedChunk {
    SealedChunk {
        chunk: ChunkId(chunk),
        version: ChunkVersion(2),
        length: contents(chunk).len() as u64,
        crc: 0,
    }
}

pub(super) fn replica(server: u64) -> ReplicaPlace {
    let (rack, token, slow, medium) = Default::default();
    let address = Address::new(&std::format!("s{server}"));
    ReplicaPlace { server: ServerId(server), address, rack, token, slow, medium }
}

/// Returns the plan of a file whose extents have these replicas. Extent `n` is in chunk `10 + n`.
pub(super) fn plan(extents: &[&[u64]]) -> FilePlan {
    let extent = |(index, servers): (u64, &&[u64])| ExtentPlan {
        index: index as u32,
        file_offset: index * EXTENT,
        chunk_offset: 0,
        length: EXTENT,
        chunk: sealed(10 + index),
        replicas: servers.iter().copied().map(replica).collect(),
        group: None,
        decode: None,
        corrupt: 0,
        is_hole: false,
    };
    let length = extents.len() as u64 * EXTENT;
    FilePlan { file: FILE, length, extents: (0..).zip(extents).map(extent).collect(), tail: None }
}

/// An error that makes the client suspect the server.
pub(super) fn not_ready() -> ChunkError {
    ChunkError::NotReady("starting".into())
}

pub(super) fn busy() -> ChunkError {
    ChunkError::Busy("too many reads".into())
}

pub(super) fn corrupt() -> ChunkError {
    ChunkError::DataCorrupt { chunk: ChunkId(10), offset: 0 }
}

/// Asserts that a delay is a backoff with jitter: between half of `longest` and all of it.
#[track_caller]
pub(super) fn assert_backoff(waited: u64, longest: u64) {
    assert!((longest / 2..=longest).contains(&waited), "waited {waited} ms, expected up to {longest}");
}
