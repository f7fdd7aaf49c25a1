//! A scripted state machine that sends what a test tells it to and records what it receives. It plays peers
//! that misbehave, and forces orders of events that random runs would rarely produce.

use super::*;

/// The cluster id of a scripted peer that plays the master.
pub(crate) const CLUSTER: ClusterId = ClusterId(0x0123_4567_89ab);

/// The scripted peer that plays a client.
pub(crate) const WRITER: &str = "writer";

#[derive(Default)]
pub(crate) struct ScriptedPeer {
    /// Whether it accepts every registration and renews every lease.
    plays_master: bool,
    received: Vec<Message>,
    servers: BTreeMap<Address, (ConnId, FromServer, SessionId)>,
}

/// A message for the scripted peer to send.
#[derive(Hash)]
pub(crate) struct Outgoing {
    to: Peer,
    message: Message,
}

impl Machine for ScriptedPeer {
    type Request = Outgoing;
    type Response = ();

    fn handle(&mut self, _: Time, input: Input<Outgoing>, effects: &mut Effects<()>) {
        match input {
            Input::Call { call, request } => {
                effects.send(request.to, request.message);
                effects.reply(call, ());
            }
            Input::Message { from, message } => {
                if let (true, Peer::Conn(conn), Message::FromServer(report)) =
                    (self.plays_master, &from, &message)
                {
                    self.serve(*conn, report, effects);
                }
                self.received.push(message);
            }
            Input::Wake
            | Input::DiskDone { .. }
            | Input::PeerAuthenticated { .. }
            | Input::PeerLost { .. } => {}
        }
    }

    fn next_wake(&self) -> Option<(Time, WakeReason)> {
        None
    }
}

impl ScriptedPeer {
    fn serve(&mut self, conn: ConnId, report: &FromServer, effects: &mut Effects<()>) {
        let response = match report {
            FromServer::Register { address, .. } => {
                let session = SessionId(self.received.len() as u64 + 1);
                self.servers.insert(address.clone(), (conn, report.clone(), session));
                ToServer::Registered {
                    cluster: CLUSTER,
                    session,
                    heartbeat_ms: 100,
                    block_report_ms: 1_000,
                    paged_reports: false,
                }
            }
            FromServer::Heartbeat { sequence, .. } => ToServer::HeartbeatAck {
                sequence: *sequence,
                lease_ms: 60_000,
                position: None,
                masters: vec![],
                lineage: None,
                probe: false,
            },
            _ => return,
        };
        effects.send(Peer::Conn(conn), response);
    }

    /// Starts a scripted peer named `name`.
    pub(crate) fn start(world: &World, name: &str, plays_master: bool) {
        world.start_machine(name, 0, move |_| ScriptedPeer { plays_master, ..ScriptedPeer::default() });
    }

    /// Returns all messages that a scripted peer has received, in order.
    pub(crate) fn received(world: &World, name: &str) -> Vec<Message> {
        world
            .inspect(name, |scripted_peer: &ScriptedPeer| scripted_peer.received.clone())
            .expect("the scripted peer is running")
    }

    /// Returns the connection, registration and session of a server that has registered with the scripted
    /// peer.
    pub(crate) fn server(world: &World, name: &str, server: &str) -> Option<(Peer, FromServer, SessionId)> {
        let known = |scripted_peer: &ScriptedPeer| scripted_peer.servers.get(&Address::new(server)).cloned();
        let (conn, registration, session) = world.inspect(name, known)??;
        Some((Peer::Conn(conn), registration, session))
    }

    /// Makes a scripted peer send a message.
    pub(crate) async fn send(world: &World, name: &str, to: Peer, message: impl Into<Message>) {
        let outgoing = Outgoing { to, message: message.into() };
        let reply: Option<()> = world.call(name, outgoing).await;
        reply.expect("the scripted peer is running");
    }
}

/// The peer at a node's address.
pub(crate) fn dial(node: &str) -> Peer {
    Peer::Dial(Address::new(node))
}

/// Sleeps for `ms` simulated milliseconds.
pub(crate) async fn sleep_ms(world: &World, ms: u64) {
    world.sleep(Span::from_ms(ms)).await;
}

/// Waits until `condition` holds, and panics after 30 simulated seconds.
pub(crate) async fn until(world: &World, description: &str, condition: impl FnMut() -> bool) {
    assert!(world.eventually(Span::from_ms(30_000), condition).await, "timed out waiting for: {description}");
}

/// Whether a chunkserver runs, and is registered.
pub(crate) fn is_ready(world: &World, server: &str) -> bool {
    world.inspect(server, Chunkserver::is_ready).unwrap_or_default()
}

/// Sends a request from the writer to the master, and waits for the response.
pub(crate) async fn request(world: &World, body: MasterRequest) -> Result<MasterReply, MasterError> {
    let request = send_request(world, body).await;
    until(world, "the master's response", || response_to(world, request).is_some()).await;
    response_to(world, request).expect("it was waited for")
}

async fn send_request(world: &World, body: MasterRequest) -> RequestId {
    let client = ClientId(7);
    let request = RequestId(world.now().0);
    send(
        world,
        MASTER,
        Message::MasterRequest {
            client,
            stale_ms: 0,
            age_ms: 0,
            writer_hosts: Vec::new(),
            request,
            identity: root(),
            body,
            time: None,
        },
    )
    .await;
    sleep_ms(world, 1).await;
    request
}

/// Returns the master's response to a request, if it has arrived.
pub(crate) fn response_to(world: &World, request_id: RequestId) -> Option<Result<MasterReply, MasterError>> {
    ScriptedPeer::received(world, WRITER).into_iter().find_map(|message| match message {
        Message::MasterReply { request, result } if request == request_id => Some(result),
        _ => None,
    })
}

async fn send(world: &World, to: &str, message: impl Into<Message>) {
    ScriptedPeer::send(world, WRITER, dial(to), message).await;
}

/// Begins an upload as the writer. Returns `None` if the master rejects it.
pub(crate) async fn begin_upload(world: &World, replication: u8, quorum: u8) -> Option<UploadId> {
    let options = StorageOptions { replication, quorum, chunk_bytes: 1 << 20, durability: Durability::Sync };
    let begin = MasterRequest::BeginUpload { path: "/f".into(), replace: false, mode: 0o644, options };
    let Ok(MasterReply::Upload { upload, .. }) = request(world, begin).await else { return None };
    Some(upload)
}

/// The grant of an upload's first chunk.
pub(crate) async fn first_grant(world: &World, upload: UploadId) -> Grant {
    match request(world, MasterRequest::OpenChunk { upload, ordinal: 0, avoid: Vec::new() }).await {
        Ok(MasterReply::Grant(grant)) => grant,
        other => panic!("{other:?}"),
    }
}

/// Requests the seal as the writer, without waiting for it.
pub(crate) async fn request_seal(world: &World, upload: UploadId, grant: &Grant) -> RequestId {
    let chunk = grant.chunk;
    let version = grant.version;
    send_request(world, MasterRequest::SealChunk { upload, chunk, version, length: None }).await
}

/// Opens a chunk at its primary, which forwards the request.
pub(crate) async fn open(world: &World, grant: &Grant) {
    let open = AppendMessage::Open { grant: grant.clone(), position: 0, writer: WriterId(7) };
    send(world, &grant.addresses[0].0, open).await;
}

/// Sends a record from the writer to the primary.
pub(crate) async fn send_record(world: &World, grant: &Grant, record: u64, offset: u64, bytes: &[u8]) {
    let chunk = grant.chunk;
    let version = grant.version;
    let writer = WriterId(7);
    let payload = Payload::new(offset, Bytes::copy_from_slice(bytes));
    let data = AppendMessage::Data { chunk, version, writer, record, committed: 0, payload };
    send(world, &grant.addresses[0].0, data).await;
}
