//! Tests the gRPC client and server over loopback, with a recording inbox in place of the state machine.

mod call_stream;

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cairn_core::error::MasterError;
use cairn_core::id::{
    Address, BootId, ClientId, ClusterId, ConnId, Peer, ProcessId, RequestId, ServerId, SessionId, TrashId,
};
use cairn_core::message::{FromServer, Identity, MasterReply, MasterRequest, Message, ToServer};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use cairn_node::mailbox::Caller;
use cairn_node::outgoing::Outgoing;
use cairn_node::thread::MachineThread;

use super::{Inbox, Sink, serve};

#[derive(Debug, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "a test has a few of them")]
enum Event {
    Message(Peer, Message),
    Lost(Peer),
}

/// An inbox that records its events, and keeps sinks as a node does.
#[derive(Clone)]
struct Recorder {
    events: mpsc::UnboundedSender<Event>,
    sinks: Arc<Mutex<HashMap<ConnId, Sink>>>,
}

impl Inbox for Recorder {
    fn message(&self, from: Peer, message: Message) {
        let _ = self.events.send(Event::Message(from, message));
    }

    fn lost(&self, peer: Peer) {
        if let Peer::Conn(conn) = &peer {
            self.sinks.lock().unwrap().remove(conn);
        }
        let _ = self.events.send(Event::Lost(peer));
    }

    fn new_conn(&self, _: &Caller, sink: Sink) -> ConnId {
        let mut sinks = self.sinks.lock().unwrap();
        let conn = ConnId(sinks.keys().map(|conn| conn.0).max().unwrap_or(0) + 1);
        sinks.insert(conn, sink);
        conn
    }

    fn handled(&self) -> oneshot::Receiver<()> {
        oneshot::channel().1
    }
}

impl Recorder {
    fn new() -> (Recorder, mpsc::UnboundedReceiver<Event>) {
        let (events, received) = mpsc::unbounded_channel();
        (Recorder { events, sinks: Arc::default() }, received)
    }

    fn send(&self, to: &Peer, message: Message) {
        let Peer::Conn(conn) = to else { panic!("{to} did not connect to us") };
        (self.sinks.lock().unwrap().get_mut(conn).expect("connection is open"))(message);
    }

    fn close(&self, peer: &Peer) {
        let Peer::Conn(conn) = peer else { panic!("{peer} did not connect to us") };
        self.sinks.lock().unwrap().remove(conn);
    }
}

async fn next(events: &mut mpsc::UnboundedReceiver<Event>) -> Event {
    tokio::time::timeout(Duration::from_secs(20), events.recv()).await.expect("in time").expect("open")
}

async fn next_reply(
    events: &mut mpsc::UnboundedReceiver<Event>,
) -> (RequestId, Result<MasterReply, MasterError>) {
    match next(events).await {
        Event::Message(_, Message::MasterReply { request, result }) => (request, result),
        other => panic!("{other:?} is not a reply"),
    }
}

/// Returns a client for connecting to masters, and the events that it receives.
fn client() -> (Outgoing<Recorder>, mpsc::UnboundedReceiver<Event>) {
    let (inbox, events) = Recorder::new();
    (Outgoing::new(inbox), events)
}

struct Master {
    recorder: Recorder,
    events: mpsc::UnboundedReceiver<Event>,
    address: Address,
    ready: watch::Sender<bool>,
    stop: CancellationToken,
    served: tokio::task::JoinHandle<std::io::Result<()>>,
}

async fn master() -> Master {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = Address::new(&listener.local_addr().unwrap().to_string());
    let (recorder, events) = Recorder::new();
    let stop = CancellationToken::new();
    let (ready, readiness) = watch::channel(true);
    let served = tokio::spawn(serve(
        listener.into(),
        MachineThread::start("master").unwrap(),
        Arc::new(recorder.clone()),
        axum::Router::new(),
        readiness,
        stop.clone(),
    ));
    Master { recorder, events, address, ready, stop, served }
}

fn request(number: u64, body: MasterRequest) -> Message {
    Message::MasterRequest {
        client: ClientId(7),
        stale_ms: 0,
        age_ms: 0,
        writer_hosts: Vec::new(),
        request: RequestId(number),
        identity: Identity { user: "ann".into(), groups: vec!["staff".into()] },
        body,
        time: None,
    }
}

fn register() -> Message {
    Message::FromServer(FromServer::Register {
        server: ServerId(1),
        cluster: None,
        boot: BootId(2),
        process: ProcessId(3),
        address: Address::new("here:1"),
        rack: "r".into(),
        volumes: vec![],
        obeyed: None,
        lineage: None,
        knows: 0,
        paths: Vec::new(),
    })
}

fn registered() -> Message {
    Message::ToServer(ToServer::Registered {
        cluster: ClusterId(1),
        session: SessionId(1),
        heartbeat_ms: 1,
        block_report_ms: 2,
        paged_reports: false,
    })
}

#[tokio::test]
async fn a_large_request_is_answered_on_its_own_connection() {
    let mut master = master().await;
    let (mut outgoing, mut responses) = client();
    let sources = vec!["/a".repeat(1_000); 100];
    let sent = request(1, MasterRequest::Concat { sources, to: "/b".into(), replace: false, mode: 0o644 });
    outgoing.send(master.address.clone(), sent.clone());
    let Event::Message(peer, message) = next(&mut master.events).await else { panic!("a message first") };
    assert_eq!(message, sent);
    let result = Err(MasterError::NotFound("/a".into()));
    master.recorder.send(&peer, Message::MasterReply { request: RequestId(1), result: result.clone() });
    let from = Peer::Dial(master.address.clone());
    let reply = Message::MasterReply { request: RequestId(1), result };
    assert_eq!(next(&mut responses).await, Event::Message(from, reply));
    assert_eq!(next(&mut master.events).await, Event::Lost(peer));
    assert!(master.recorder.sinks.lock().unwrap().is_empty());
}

#[tokio::test]
async fn concurrent_requests_get_their_own_replies() {
    let mut master = master().await;
    let (mut outgoing, mut responses) = client();
    for number in 1..=200 {
        outgoing.send(
            master.address.clone(),
            request(number, MasterRequest::Delete { path: "/a".into(), recursive: false }),
        );
    }
    let (peer, requests) = next_requests(&mut master, 200).await;
    for request in requests.into_iter().rev() {
        send_reply(&master.recorder, &peer, request, Ok(MasterReply::Trashed(TrashId(request.0 * 10))));
    }
    for _ in 0..200 {
        let (request, result) = next_reply(&mut responses).await;
        assert_eq!(result, Ok(MasterReply::Trashed(TrashId(request.0 * 10))));
    }
}

/// Returns the next `count` requests, and the one connection on which they must arrive.
async fn next_requests(master: &mut Master, count: usize) -> (Peer, Vec<RequestId>) {
    let mut connection = None;
    let mut requests = Vec::new();
    while requests.len() < count {
        let event = next(&mut master.events).await;
        let Event::Message(peer, Message::MasterRequest { request, .. }) = event else { panic!("{event:?}") };
        assert_eq!(*connection.get_or_insert_with(|| peer.clone()), peer);
        requests.push(request);
    }
    (connection.expect("at least one request"), requests)
}

fn send_reply(
    recorder: &Recorder,
    peer: &Peer,
    request: RequestId,
    result: Result<MasterReply, MasterError>,
) {
    recorder.send(peer, Message::MasterReply { request, result });
}

#[tokio::test]
async fn unreachable_master_is_reported_as_unavailable() {
    let unused = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    let (mut outgoing, mut responses) = client();
    for address in [unused.to_string().as_str(), "not an address"] {
        outgoing.send(Address::new(address), request(1, MasterRequest::ClusterStatus));
        let (_, result) = next_reply(&mut responses).await;
        assert!(matches!(result, Err(MasterError::Unavailable(_) | MasterError::Protocol(_))), "{result:?}");
    }
}

#[tokio::test]
async fn a_closed_call_and_a_wrong_reply_are_errors() {
    let mut master = master().await;
    let (mut outgoing, mut responses) = client();
    outgoing.send(master.address.clone(), request(1, MasterRequest::ClusterStatus));
    let Event::Message(peer, _) = next(&mut master.events).await else { panic!("a message first") };
    master.recorder.close(&peer);
    let (_, result) = next_reply(&mut responses).await;
    assert!(matches!(result, Err(MasterError::Unavailable(_))), "{result:?}");
    assert_eq!(next(&mut master.events).await, Event::Lost(peer));

    outgoing.send(master.address.clone(), request(2, MasterRequest::ClusterStatus));
    let Event::Message(peer, _) = next(&mut master.events).await else { panic!("a message first") };
    send_reply(&master.recorder, &peer, RequestId(2), Ok(MasterReply::Done));
    let (_, result) = next_reply(&mut responses).await;
    assert!(matches!(result, Err(MasterError::Protocol(_))), "{result:?}");
}

#[tokio::test]
async fn a_session_carries_both_directions_until_the_master_closes_it() {
    let mut master = master().await;
    let (mut outgoing, mut inbox) = client();
    let dialled = Peer::Dial(master.address.clone());
    let heartbeat = |sequence| {
        Message::FromServer(FromServer::Heartbeat {
            sequence,
            acked: 0,
            volumes: vec![],
            load: 0,
            traffic: None,
            pace: None,
            scrubs: Vec::new(),
            written: None,
        })
    };

    // A message left over from an earlier session does not open a new one.
    outgoing.send(master.address.clone(), heartbeat(9));
    outgoing.send(master.address.clone(), register());
    for sequence in 1..=3 {
        outgoing.send(master.address.clone(), heartbeat(sequence));
    }
    let Event::Message(peer, first) = next(&mut master.events).await else { panic!("a message first") };
    assert_eq!(first, register());
    master.recorder.send(&peer, registered());
    assert_eq!(next(&mut inbox).await, Event::Message(dialled.clone(), registered()));
    for sequence in 1..=3 {
        assert_eq!(next(&mut master.events).await, Event::Message(peer.clone(), heartbeat(sequence)));
    }

    // Messages that are queued when the master closes the session still arrive.
    let refused = Message::ToServer(ToServer::Refused { reason: "no".into() });
    master.recorder.send(&peer, refused.clone());
    master.recorder.close(&peer);
    assert_eq!(next(&mut inbox).await, Event::Message(dialled.clone(), refused));
    assert_eq!(next(&mut inbox).await, Event::Lost(dialled.clone()));
    assert_eq!(next(&mut master.events).await, Event::Lost(peer.clone()));

    // The next registration is a new session.
    outgoing.send(master.address.clone(), register());
    let Event::Message(second_peer, first) = next(&mut master.events).await else {
        panic!("a message first")
    };
    assert_eq!(first, register());
    outgoing.close(&master.address);
    assert_eq!(next(&mut inbox).await, Event::Lost(dialled));
    assert_eq!(next(&mut master.events).await, Event::Lost(second_peer));
}

#[tokio::test]
async fn stopping_ends_sessions_and_the_service() {
    let mut master = master().await;
    let (mut outgoing, mut inbox) = client();
    outgoing.send(master.address.clone(), register());
    let Event::Message(peer, _) = next(&mut master.events).await else { panic!("a message first") };
    master.stop.cancel();
    assert_eq!(next(&mut inbox).await, Event::Lost(Peer::Dial(master.address.clone())));
    assert_eq!(next(&mut master.events).await, Event::Lost(peer));
    let served = tokio::time::timeout(Duration::from_secs(20), master.served).await.expect("in time");
    served.unwrap().unwrap();

    // A failed connection attempt produces one `Lost` event.
    outgoing.send(master.address.clone(), register());
    assert_eq!(next(&mut inbox).await, Event::Lost(Peer::Dial(master.address)));
}

#[tokio::test]
async fn health_follows_readiness_and_reflection_answers() {
    use tonic_health::pb::health_check_response::ServingStatus;
    use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};
    use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
    use tonic_reflection::pb::v1::{
        ServerReflectionRequest, server_reflection_request::MessageRequest,
        server_reflection_response::MessageResponse,
    };

    let master = master().await;
    let channel = tonic::transport::Endpoint::from_shared(format!("http://{}", master.address)).unwrap();
    let channel = channel.connect().await.unwrap();
    let mut watched = Vec::new();
    for service in ["cairn.v1.Master", "cairn.v1.MasterSession", ""] {
        let request = HealthCheckRequest { service: service.into() };
        let mut responses = HealthClient::new(channel.clone()).watch(request).await.unwrap().into_inner();
        let response = responses.message().await.unwrap().unwrap();
        assert_eq!(response.status, ServingStatus::Serving as i32, "{service}");
        watched.push(responses);
    }
    master.ready.send_replace(false);
    for mut responses in watched {
        let response = responses.message().await.unwrap().unwrap();
        assert_eq!(response.status, ServingStatus::NotServing as i32);
    }
    let request = ServerReflectionRequest {
        host: String::new(),
        message_request: Some(MessageRequest::FileContainingSymbol("cairn.v1.Master.Mkdir".into())),
    };
    let mut responses = ServerReflectionClient::new(channel.clone())
        .server_reflection_info(tokio_stream::once(request))
        .await
        .unwrap()
        .into_inner();
    let response = responses.message().await.unwrap().unwrap().message_response;
    assert!(matches!(response, Some(MessageResponse::FileDescriptorResponse(_))), "{response:?}");

    use tonic_reflection::pb::v1alpha;
    let request = v1alpha::ServerReflectionRequest {
        host: String::new(),
        message_request: Some(v1alpha::server_reflection_request::MessageRequest::ListServices("*".into())),
    };
    let mut responses = v1alpha::server_reflection_client::ServerReflectionClient::new(channel)
        .server_reflection_info(tokio_stream::once(request))
        .await
        .unwrap()
        .into_inner();
    let response = responses.message().await.unwrap().unwrap().message_response;
    let Some(v1alpha::server_reflection_response::MessageResponse::ListServicesResponse(listed)) = response
    else {
        panic!("{response:?}");
    };
    assert!(listed.service.iter().any(|service| service.name == "cairn.v1.Master"), "{listed:?}");
}

/// The master's host name also resolves to an address where nothing listens.
#[tokio::test]
async fn host_name_connects_to_the_address_that_listens() {
    let mut master = master().await;
    let (mut outgoing, _responses) = client();
    // The master listens on 127.0.0.1 only; `localhost` is ::1, too, where there is IPv6.
    let port = master.address.0.rsplit_once(':').unwrap().1.to_owned();
    outgoing.send(Address::new(&format!("localhost:{port}")), request(1, MasterRequest::ClusterStatus));
    assert!(matches!(next(&mut master.events).await, Event::Message(..)));
}

#[tokio::test]
async fn connection_failure_reports_the_os_error() {
    let free = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    let (mut outgoing, mut responses) = client();
    outgoing.send(Address::new(&free.to_string()), request(1, MasterRequest::Stat { path: "/a".into() }));
    let error = next_reply(&mut responses).await.1.unwrap_err();
    assert_eq!(error.to_string(), "master unavailable: Connection refused (os error 111)");
}

/// Its gRPC port has other services, but not this method.
#[tokio::test]
async fn unimplemented_rpc_is_reported_as_an_earlier_release() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = Address::new(&listener.local_addr().unwrap().to_string());
    let (_reporter, health) = tonic_health::server::health_reporter();
    let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
    let earlier = tonic::transport::Server::builder().add_service(health).serve_with_incoming(incoming);
    let earlier = tokio::spawn(earlier);
    let (mut outgoing, mut responses) = client();
    outgoing.send(address, request(1, MasterRequest::DeleteFiles { files: Vec::new() }));
    let (_, result) = next_reply(&mut responses).await;
    assert!(
        matches!(&result, Err(MasterError::Protocol(text)) if text.contains("earlier release")),
        "{result:?}"
    );
    earlier.abort();
}
