//! A toy state machine that executes the test's commands and logs its inputs.

use super::*;

pub const SECOND: Span = Span::from_ms(1_000);

/// A command for a toy.
#[derive(Hash)]
pub enum Command {
    Send(Peer, Message),
    Close(Peer),
    Disk(DiskRequest),
    /// Starts a disk operation without waiting for its result.
    StartDisk(DiskRequest),
    WakeIn(Span),
    Halt,
    Panic,
}

/// A toy's response to a command.
pub enum ToyResponse {
    Done,
    Disk(DiskResult),
}

#[derive(Default)]
pub struct Toy {
    /// Whether it answers read requests.
    pub echoes: bool,
    pub log: Vec<String>,
    pub conns: Vec<ConnId>,
    next_op: u64,
    waiter: BTreeMap<OpId, Option<CallId>>,
    wake: Option<Time>,
    pub woken_early: bool,
}

impl Toy {
    fn start_disk_op(
        &mut self,
        request: DiskRequest,
        waiter: Option<CallId>,
        effects: &mut Effects<ToyResponse>,
    ) {
        self.next_op += 1;
        self.waiter.insert(OpId(self.next_op), waiter);
        effects.disk(OpId(self.next_op), request);
    }

    fn command(&mut self, now: Time, call: CallId, command: Command, effects: &mut Effects<ToyResponse>) {
        match command {
            Command::Send(to, message) => effects.send(to, message),
            Command::Close(peer) => effects.push(Effect::Close { peer }),
            Command::Disk(request) => return self.start_disk_op(request, Some(call), effects),
            Command::StartDisk(request) => self.start_disk_op(request, None, effects),
            Command::WakeIn(span) => self.wake = Some(now + span),
            Command::Halt => {
                effects.push(Effect::Halt { reason: "commanded to".into(), failed: true });
            }
            Command::Panic => panic!("commanded to panic"),
        }
        effects.reply(call, ToyResponse::Done);
    }
}

impl Machine for Toy {
    type Request = Command;
    type Response = ToyResponse;

    fn handle(&mut self, now: Time, input: Input<Command>, effects: &mut Effects<ToyResponse>) {
        match input {
            Input::Wake => {
                if let Some(at) = self.wake.take() {
                    self.woken_early |= now < at;
                    self.log.push("wake".into());
                }
            }
            Input::Message { from, message } => {
                if let Peer::Conn(conn) = from
                    && !self.conns.contains(&conn)
                {
                    self.conns.push(conn);
                }
                match &message {
                    Message::Read(ReadMessage::Request { read, length, .. }) => {
                        self.log.push(format!("request {read}"));
                        if self.echoes {
                            effects.send(from, reply(*read, *length as usize));
                        }
                    }
                    Message::Read(ReadMessage::Reply { read, .. }) => self.log.push(format!("reply {read}")),
                    Message::MasterReply { request, result } => {
                        self.log.push(format!("master {} {}", request.0, result.is_ok()));
                    }
                    other => self.log.push(other.to_string()),
                }
            }
            Input::DiskDone { op, result } => {
                if let Some(call) = self.waiter.remove(&op).expect("every completion matches a request") {
                    effects.reply(call, ToyResponse::Disk(result));
                }
            }
            Input::Call { call, request } => self.command(now, call, request, effects),
            Input::PeerAuthenticated { .. } => {}
            Input::PeerLost { peer } => self.log.push(match peer {
                Peer::Dial(address) => format!("lost {address}"),
                Peer::Conn(_) => "lost caller".into(),
            }),
        }
    }

    fn next_wake(&self) -> Option<(Time, WakeReason)> {
        self.wake.map(|at| (at, "toy"))
    }
}

pub fn options() -> Options {
    Options { trace: TraceMode::Full, ..Options::default() }
}

/// Runs a test, which must pass.
pub fn run_passing<T: Send + 'static>(
    seed: u64,
    options: Options,
    test: impl AsyncFnOnce(World) -> T + Send + 'static,
) -> (T, FaultCounts) {
    let outcome = run(seed, options, move |world| async move { test(world).await });
    let output = outcome.result.unwrap_or_else(|failure| {
        let lines: Vec<&str> = outcome.trace.lines().collect();
        panic!("seed {seed}: {failure}\n{}", lines[lines.len().saturating_sub(150)..].join("\n"))
    });
    (output, outcome.faults)
}

/// Like `run_passing`, with one toy, `a`.
pub fn with_one_toy<T: Send + 'static>(
    seed: u64,
    test: impl AsyncFnOnce(World) -> T + Send + 'static,
) -> (T, FaultCounts) {
    run_passing(seed, options(), async move |world| {
        start(&world, "a", false);
        test(world).await
    })
}

/// Like `run_passing`, with a toy `a` and an echoing toy `b`.
pub fn with_two_toys(
    seed: u64,
    options: Options,
    test: impl AsyncFnOnce(World) + Send + 'static,
) -> FaultCounts {
    let ((), faults) = run_passing(seed, options, async move |world| {
        start(&world, "a", false);
        start(&world, "b", true);
        test(world).await;
    });
    faults
}

/// Sends a request from `a` to `b`, and waits one second.
pub async fn exchange(world: &World, read: u64) {
    send(world, "a", dial("b"), read_request(read)).await;
    world.sleep(SECOND).await;
}

pub fn start(world: &World, name: &str, echoes: bool) {
    world.start_machine(name, 1, move |_| Toy { echoes, ..Toy::default() });
}

pub fn dial(name: &str) -> Peer {
    Peer::Dial(Address::new(name))
}

pub fn read_request(read: u64) -> Message {
    let chunk = ChunkId(1);
    let version = ChunkVersion(1);
    Message::Read(ReadMessage::Request { read, chunk, version, offset: 0, length: 3_000, token: None })
}

pub fn reply(read: u64, length: usize) -> Message {
    let bytes = Bytes::from(vec![read as u8; length]);
    Message::Read(ReadMessage::Reply { read, result: Ok(Payload::new(0, bytes)) })
}

pub fn request(number: u64, body: MasterRequest) -> Message {
    let client = ClientId(1);
    let request = RequestId(number);
    Message::MasterRequest {
        client,
        stale_ms: 0,
        age_ms: 0,
        writer_hosts: Vec::new(),
        request,
        identity: Default::default(),
        body,
        time: None,
    }
}

pub async fn execute(world: &World, name: &str, command: Command) -> Option<ToyResponse> {
    world.call(name, command).await
}

pub async fn send(world: &World, from: &str, to: Peer, message: Message) {
    execute(world, from, Command::Send(to, message)).await;
}

/// Returns the log of a running toy.
pub fn log(world: &World, name: &str) -> Vec<String> {
    world.inspect(name, |toy: &Toy| toy.log.clone()).expect("the toy runs")
}

pub fn count(world: &World, name: &str, line: &str) -> usize {
    log(world, name).iter().filter(|logged| *logged == line).count()
}

pub async fn disk(world: &World, name: &str, request: DiskRequest) -> DiskResult {
    match execute(world, name, Command::Disk(request)).await {
        Some(ToyResponse::Disk(result)) => result,
        _ => panic!("the toy died"),
    }
}

pub fn path(name: &str) -> DiskPath {
    DiskPath::new(0, name)
}

pub fn write(name: &str, offset: u64, bytes: &[u8]) -> DiskRequest {
    DiskRequest::Write { path: path(name), offset, data: vec![Bytes::copy_from_slice(bytes)], create: true }
}

pub async fn read(world: &World, node: &str, name: &str) -> Result<Vec<u8>, DiskError> {
    match disk(world, node, DiskRequest::Read { path: path(name), offset: 0, length: 1 << 20 }).await? {
        DiskOk::Data(data) => Ok(data.bytes.to_vec()),
        other => panic!("a read yielded {other:?}"),
    }
}
