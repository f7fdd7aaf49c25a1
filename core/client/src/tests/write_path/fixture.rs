//! A client whose master and chunkservers are played by the test. Every input returns all of its outputs.
//!
//! Outputs are ordered by kind: results of calls, log messages, messages to the primary, and requests to the
//! master. Resent requests are omitted.

use std::collections::{BTreeMap, BTreeSet};

use super::*;

/// The address of the primary of every chunk.
pub(super) const PRIMARY: &str = "s1";
pub(super) const VERSION: ChunkVersion = ChunkVersion(1);
pub(super) const NO_SERVERS: MasterError = MasterError::NotEnoughServers { needed: 2, live: 1 };
pub(super) const NO_QUORUM: MasterError =
    MasterError::QuorumLost { chunk: ChunkId(1), needed: 2, answered: 1 };

/// An output of the client, without its random writer id.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Out {
    Reply(u64, ClientResult),
    Log(Level),
    Open(u64),
    Join(u64),
    Data { chunk: u64, record: u64, committed: u64, offset: u64, bytes: Bytes },
    Batch { chunk: u64, number: u64, length: u32, expected: Option<u64>, offset: u64, bytes: Bytes },
    Request(MasterRequest),
}

pub(super) struct Fixture {
    pub(super) client: Client,
    pub(super) now: Time,
    /// The identity of all calls, which every request to the master must carry.
    pub(super) identity: Identity,
    /// Each chunk that the client opened or joined, and the writer id that it used.
    pub(super) writers: Vec<(u64, WriterId)>,
    /// The number of bytes that `store` has placed in each chunk.
    stored: BTreeMap<u64, u64>,
    pending: Vec<(RequestId, MasterRequest)>,
    seen: BTreeSet<RequestId>,
}

impl Fixture {
    /// Creates a client with frames of 16 bytes and a window of 64 bytes.
    pub(super) fn new() -> Fixture {
        Fixture::with(Cluster::config())
    }

    pub(super) fn with(config: ClientConfig) -> Fixture {
        Fixture {
            client: client(config, 1, &["m1"]),
            // Later than any timeout, so that a timestamp left at zero has an effect.
            now: Time::ZERO + Span::from_ms(1_000_000),
            identity: Identity { user: "alice".into(), groups: Vec::new() },
            writers: Vec::new(),
            stored: BTreeMap::new(),
            pending: Vec::new(),
            seen: BTreeSet::new(),
        }
    }

    pub(super) fn call(&mut self, call: u64, request: ClientRequest) -> Vec<Out> {
        let request = ClientRequest::As { identity: self.identity.clone(), request: request.into() };
        self.feed(Input::Call { call: CallId(call), request })
    }

    /// Responds to the latest open request.
    pub(super) fn respond(&mut self, reply: MasterReply) -> Vec<Out> {
        self.respond_at(self.pending.len() - 1, Ok(reply))
    }

    /// Rejects the latest open request.
    pub(super) fn reject(&mut self, error: MasterError) -> Vec<Out> {
        self.respond_at(self.pending.len() - 1, Err(error))
    }

    #[track_caller]
    pub(super) fn respond_to(&mut self, request: Out, result: Result<MasterReply, MasterError>) -> Vec<Out> {
        let index = self.pending.iter().position(|(_, body)| Request(body.clone()) == request);
        self.respond_at(index.expect("the request is open"), result)
    }

    fn respond_at(&mut self, index: usize, result: Result<MasterReply, MasterError>) -> Vec<Out> {
        let (request, _) = self.pending.remove(index);
        self.feed(Input::Message { from: peer("m1"), message: Message::MasterReply { request, result } })
    }

    pub(super) fn receive(&mut self, from: &str, message: AppendMessage) -> Vec<Out> {
        self.feed(Input::Message { from: peer(from), message: message.into() })
    }

    /// Returns the latest writer id that was used for a chunk.
    pub(super) fn writer(&self, chunk: u64) -> WriterId {
        self.writers.iter().rfind(|(of, _)| *of == chunk).expect("the chunk is in use").1
    }

    pub(super) fn placed(&mut self, chunk: u64, number: u64, end: u64) -> Vec<Out> {
        let mark = WriterMark { writer: self.writer(chunk), number, end };
        self.receive(PRIMARY, AppendMessage::Placed { chunk: ChunkId(chunk), version: VERSION, mark })
    }

    /// Delivers a failure that server 2 detected.
    pub(super) fn failed(&mut self, chunk: u64, error: ChunkError) -> Vec<Out> {
        let (chunk, server) = (ChunkId(chunk), ServerId(2));
        self.receive(PRIMARY, AppendMessage::Failed { chunk, version: VERSION, server, error })
    }

    pub(super) fn disconnect(&mut self, address: &str) -> Vec<Out> {
        self.feed(Input::PeerLost { peer: peer(address) })
    }

    /// Serves the appends among `out` and those that follow from them, and returns the other outputs. Every
    /// tail starts at offset 1,000 and never fills.
    pub(super) fn store(&mut self, out: Vec<Out>) -> Vec<Out> {
        let mut others = Vec::new();
        for one in out {
            let next = match one {
                Request(MasterRequest::OpenTail { file, .. }) => {
                    let tail = MasterReply::Tail { grant: grant(file.0, u64::MAX), offset: 1_000 };
                    self.respond_to(one, Ok(tail))
                }
                Out::Batch { chunk, number, length, offset: 0, .. } => {
                    let end = self.stored.entry(chunk).or_default();
                    *end += u64::from(length);
                    let end = *end;
                    self.placed(chunk, number, end)
                }
                Join(_) | Out::Batch { .. } => continue,
                other => {
                    others.push(other);
                    continue;
                }
            };
            others.extend(self.store(next));
        }
        others
    }

    /// Moves the clock without firing timers, so that the next input arrives before them.
    pub(super) fn jump(&mut self, ms: u64) {
        self.now = self.now + Span::from_ms(ms);
    }

    /// Fires all timers of the next `ms` milliseconds.
    pub(super) fn advance(&mut self, ms: u64) -> Vec<Out> {
        let (end, mut out) = (self.now + Span::from_ms(ms), Vec::new());
        while is_due(&self.client, end) {
            out.extend(self.wake());
        }
        self.now = end;
        out
    }

    /// Returns the next outputs, which must come in exactly `ms` milliseconds.
    #[track_caller]
    pub(super) fn after(&mut self, ms: u64) -> Vec<Out> {
        self.next_within(ms, ms)
    }

    /// Returns the next outputs, which must come after a random pause of half to all of `ms` milliseconds.
    #[track_caller]
    pub(super) fn after_pause(&mut self, ms: u64) -> Vec<Out> {
        self.next_within(ms / 2, ms)
    }

    #[track_caller]
    fn next_within(&mut self, min_ms: u64, max_ms: u64) -> Vec<Out> {
        let (earliest, latest) = (self.now + Span::from_ms(min_ms), self.now + Span::from_ms(max_ms));
        while is_due(&self.client, latest) {
            let out = self.wake();
            if !out.is_empty() {
                assert!(self.now >= earliest, "{out:?} at {}, before {earliest}", self.now);
                return out;
            }
        }
        panic!("nothing happened within {max_ms} ms");
    }

    fn wake(&mut self) -> Vec<Out> {
        self.now = self.now.max(self.client.next_wake().expect("a timer is set").0);
        let out = self.feed(Input::Wake);
        assert!(!is_due(&self.client, self.now), "the client spins: {:?}", self.client.next_wake());
        out
    }

    /// Returns whether a writer, an appender or a pack has a timer.
    pub(super) fn has_timer(&self) -> bool {
        self.client.timers.len() > 0
    }

    /// Asserts that the client holds no state, except for requests whose response it does not need.
    #[track_caller]
    pub(super) fn assert_released(&self) {
        for (name, size) in self.client.table_sizes() {
            assert!(size == 0 || name == "requests", "{size} {name} remain");
        }
    }

    fn feed(&mut self, input: Input<ClientRequest>) -> Vec<Out> {
        let mut out = Vec::new();
        for effect in effects_of(&mut self.client, self.now, input) {
            match effect {
                Effect::Reply { call, response } => out.push(Reply(call.0, response)),
                Effect::Note { level, .. } => out.push(Log(level)),
                Effect::Send { message: Message::MasterRequest { request, identity, body, .. }, .. } => {
                    out.extend(self.on_request(request, &identity, body));
                }
                Effect::Send { to, message: Message::Append(message) } => {
                    assert_eq!(to, peer(PRIMARY));
                    out.push(self.on_append(message));
                }
                other => panic!("unexpected effect: {other:?}"),
            }
        }
        out.sort_by_key(|one| match one {
            Reply(..) => 0,
            Log(_) => 1,
            Request(_) => 3,
            _ => 2,
        });
        out
    }

    fn on_request(
        &mut self,
        request: RequestId,
        identity: &Identity,
        mut body: MasterRequest,
    ) -> Option<Out> {
        if !self.seen.insert(request) || body == MasterRequest::Masters {
            return None;
        }
        assert_eq!(*identity, self.identity, "{body:?}");
        if let MasterRequest::SealTail { chunk, writer, .. } = &mut body {
            assert!(self.writers.contains(&(chunk.0, std::mem::take(writer))));
        }
        self.pending.push((request, body.clone()));
        Some(Request(body))
    }

    fn on_append(&mut self, message: AppendMessage) -> Out {
        let chunk = message.chunk().0;
        match message {
            AppendMessage::Open { position: 0, writer, .. } => {
                self.writers.push((chunk, writer));
                Open(chunk)
            }
            AppendMessage::Join { writer, .. } => {
                assert_ne!(writer, WriterId::MANY);
                self.writers.push((chunk, writer));
                Join(chunk)
            }
            AppendMessage::Data { version: VERSION, writer, record, committed, payload, .. } => {
                assert!(self.writers.contains(&(chunk, writer)));
                Out::Data { chunk, record, committed, offset: payload.offset, bytes: payload.bytes }
            }
            AppendMessage::Batch { version: VERSION, writer, number, length, expected, payload, .. } => {
                assert!(self.writers.contains(&(chunk, writer)));
                Out::Batch { chunk, number, length, expected, offset: payload.offset, bytes: payload.bytes }
            }
            other => panic!("unexpected message: {other:?}"),
        }
    }
}

fn peer(address: &str) -> Peer {
    Peer::Dial(Address::new(address))
}

/// Returns a grant for servers 1 to 3 with a quorum of two.
pub(super) fn grant(chunk: u64, capacity: u64) -> Grant {
    let member = |server| Member {
        server: ServerId(server),
        session: SessionId(1),
        volume: VolumeId(server),
        boot: BootId(1),
        process: ProcessId(1),
    };
    Grant {
        cluster: ClusterId(1),
        chunk: ChunkId(chunk),
        version: VERSION,
        members: (1..=3).map(member).collect(),
        addresses: addresses(&[PRIMARY, "s2", "s3"]),
        replication: 3,
        quorum: 2,
        durability: Durability::Sync,
        capacity,
        tokens: <_>::default(),
    }
}

pub(super) fn sealed_chunk(chunk: u64, length: u64) -> SealedChunk {
    SealedChunk { chunk: ChunkId(chunk), version: VERSION.next(), length, crc: 0 }
}

pub(super) fn servers(ids: &[u64]) -> Vec<ServerId> {
    ids.iter().copied().map(ServerId).collect()
}

/// Returns a range of the test data.
pub(super) fn slice(range: Range<usize>) -> Bytes {
    Bytes::from(bytes(range.end)).slice(range)
}

pub(super) fn done(call: u64) -> Out {
    Reply(call, Ok(ClientResponse::Done))
}

pub(super) fn error(call: u64, error: impl Into<ClientError>) -> Out {
    Reply(call, Err(error.into()))
}

/// Returns a rejection that no retry can change.
pub(super) fn denied() -> MasterError {
    MasterError::PermissionDenied { path: "/dir".into(), needs: "write".into() }
}

/// Returns the error of a request that got no response.
pub(super) fn no_response(deadline_ms: u64) -> ClientError {
    ClientError::Timeout(format!("master did not respond within {deadline_ms} ms, last error: no response"))
}

/// Asserts that the only output is a protocol error for `call`.
#[track_caller]
pub(super) fn assert_protocol_error(out: &[Out], call: u64) {
    let is_expected =
        matches!(out, [Reply(to, Err(ClientError::Master(MasterError::Protocol(_))))] if *to == call);
    assert!(is_expected, "{out:?}");
}
