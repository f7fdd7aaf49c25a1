//! The master's gRPC services: clients' calls, chunkserver sessions, Raft messages, health and reflection.
//!
//! To the state machine, each unary call is a separate connection that opens with the request and closes with
//! the reply. A stream is one connection for as long as it lasts.

mod call_stream;
mod peer_messages;
mod registrar;
mod session_gate;
#[cfg(test)]
mod tests;
mod unauthenticated;

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::error::MasterError;
use cairn_core::id::{ConnId, Peer};
use cairn_core::message::{FromServer, MasterReply, Message};
use cairn_core::wire::control::{self, MAX_CONTROL_BYTES, Rpc};
use cairn_core::wire::proto;
use cairn_node::calls::CALL_STREAM_PATH;
use cairn_node::codec::Encoded;
use cairn_node::mailbox::{Caller, Sink};
use cairn_node::outgoing::{DEADLINE, Inbox, KEEPALIVE, SESSION_PATH};
use cairn_node::raft_stream::PEER_MESSAGES_PATH;
use cairn_node::thread::MachineThread;
use prost::Message as _;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::{Grpc, StreamingService, UnaryService};
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use self::call_stream::CallStreams;
pub(crate) use self::registrar::Registrar;
use self::session_gate::SessionGate;
use crate::entrance::{self, Admitted, PortAuth};

/// The maximum size of a client request in bytes. It is far below the limit for replies and reports, because
/// decoding multiplies the memory used.
const MAX_REQUEST_BYTES: usize = 1024 * 1024;
/// The maximum number of calls in flight. Further calls are rejected as busy before the state machine sees
/// them.
const MAX_CALLS: usize = 16_384;
/// The maximum number of unary calls in flight on one connection, and of calls on one stream. Further calls
/// wait.
const MAX_CALLS_PER_CONNECTION: u32 = 1_024;
/// HTTP/2's window for a connection. `h2` closes one whose unread small frames exceed a share of it, so it
/// must cover a client's whole queue of waiting calls.
const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;
/// The maximum number of messages queued for one chunkserver. Its session is closed if it falls further
/// behind.
const MAX_QUEUED: usize = 65_536;

/// The services for clients and chunkservers, which the health service covers.
const SERVICES: [&str; 2] = ["cairn.v1.Master", "cairn.v1.MasterSession"];
/// The services that unauthenticated peers do not get: Raft messages from other masters, and streams of
/// calls.
const MEMBER_SERVICES: [&str; 2] = ["cairn.v1.MasterGroup", "cairn.v1.MasterCalls"];

/// A listener with its security configuration.
pub(crate) struct Port {
    pub(crate) listener: TcpListener,
    /// Set if the cluster has a certificate authority.
    pub(crate) auth: Option<PortAuth>,
    /// Issues certificates to joining principals.
    pub(crate) registrar: Option<Registrar>,
}

impl From<TcpListener> for Port {
    fn from(listener: TcpListener) -> Port {
        Port { listener, auth: None, registrar: None }
    }
}

/// Serves `port` until `stop`, and then lets the calls in flight finish. The health service follows `ready`.
/// `pages` are served as plain HTTP/2.
pub(crate) async fn serve(
    port: Port,
    thread: MachineThread,
    inbox: Arc<dyn Inbox>,
    pages: axum::Router,
    ready: watch::Receiver<bool>,
    stop: CancellationToken,
) -> io::Result<()> {
    let Port { listener, auth, registrar } = port;
    let (arrivals, accepting) = entrance::open(listener, auth, "gRPC");
    let (health, health_service) = tonic_health::server::health_reporter();
    let is_serving = *ready.borrow();
    set_health(&health, is_serving).await;
    // Dropping this future drops the set, which aborts the task.
    let mut report = JoinSet::new();
    report.spawn(report_health(health, ready));
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(proto::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let gate = SessionGate::new(inbox.clone());
    let calls = Calls { registrar, ..Calls::new(inbox) };
    let for_unauthenticated = Services {
        calls: calls.for_unauthenticated(),
        // Unauthenticated peers do not share the queue of the chunkservers.
        gate: SessionGate::new(calls.inbox.clone()),
        stop: stop.clone(),
        max_message_bytes: unauthenticated::REQUEST_BYTES,
    };
    let for_unauthenticated = for_unauthenticated.add_to(Routes::new(health_service.clone()), &SERVICES);
    let unauthenticated_server =
        unauthenticated::serve(connections(arrivals.unauthenticated), for_unauthenticated, stop.clone());
    let services = Services { calls, gate, stop: stop.clone(), max_message_bytes: MAX_CONTROL_BYTES };
    let routes = services.add_to(Routes::default().into_axum_router().merge(pages).into(), &SERVICES);
    let routes = (services.add_to(routes, &MEMBER_SERVICES))
        .add_service(health_service)
        .add_service(reflection().build_v1().map_err(io::Error::other)?)
        // Older tools use this version.
        .add_service(reflection().build_v1alpha().map_err(io::Error::other)?);
    let server = |arrivals| {
        Server::builder()
            .max_concurrent_streams(MAX_CALLS_PER_CONNECTION)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .http2_keepalive_interval(Some(KEEPALIVE))
            .http2_keepalive_timeout(Some(KEEPALIVE))
            .add_routes(routes.clone())
            .serve_with_incoming_shutdown(connections(arrivals), stop.clone().cancelled_owned())
    };
    let [(to_thread, for_thread), (to_pool, for_pool)] = [1; 2].map(mpsc::channel);
    let mut served = arrivals.served;
    let distribute = async {
        while let Some(mut connection) = served.recv().await {
            let server = if connection.move_to(&thread) { &to_thread } else { &to_pool };
            // The servers may be stopping.
            let _ = server.send(connection).await;
        }
        std::future::pending::<Infallible>().await
    };
    let mut on_thread = JoinSet::new();
    on_thread.spawn_on(server(for_thread), thread.runtime());
    let on_thread = async { on_thread.join_all().await.into_iter().collect::<Result<(), _>>() };
    tokio::select! {
        ended = async { tokio::try_join!(on_thread, server(for_pool), unauthenticated_server) } => {
            ended.map(drop).map_err(io::Error::other)
        }
        never = accepting => match never {},
        never = distribute => match never {},
    }
}

/// Adapts the queue of admitted connections for tonic.
fn connections(arrivals: mpsc::Receiver<Admitted>) -> impl Stream<Item = io::Result<Admitted>> {
    ReceiverStream::new(arrivals).map(|connection| Ok(connection.into_served()))
}

/// Keeps the health service in step with `ready`.
async fn report_health(health: HealthReporter, mut ready: watch::Receiver<bool>) {
    loop {
        let is_serving = *ready.borrow_and_update();
        set_health(&health, is_serving).await;
        if ready.changed().await.is_err() {
            return;
        }
    }
}

/// Sets the health of each service, and under the empty name that of the server as a whole.
async fn set_health(health: &HealthReporter, is_serving: bool) {
    let status = if is_serving { ServingStatus::Serving } else { ServingStatus::NotServing };
    for name in SERVICES.into_iter().chain([""]) {
        health.set_service_status(name, status).await;
    }
}

/// Notifies the state machine that a connection has closed, however its future ends.
struct Conn {
    inbox: Arc<dyn Inbox>,
    id: ConnId,
}

impl Drop for Conn {
    fn drop(&mut self) {
        self.inbox.lost(Peer::Conn(self.id));
    }
}

type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// All of Cairn's own services. They share one type, because the router is monomorphized for each service
/// type.
#[derive(Clone)]
struct Services {
    calls: Calls,
    gate: Arc<SessionGate>,
    stop: CancellationToken,
    /// The maximum size of a message from a chunkserver or another master.
    max_message_bytes: usize,
}

impl Services {
    /// Adds the named services to `routes`.
    fn add_to(&self, routes: Routes, names: &[&str]) -> Routes {
        let add =
            |router: axum::Router, name| router.route_service(&format!("/{name}/{{*rest}}"), self.clone());
        names.iter().fold(routes.into_axum_router(), add).into()
    }
}

impl Service<axum::extract::Request> for Services {
    /// gRPC errors are sent in the trailers.
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Boxed<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: axum::extract::Request) -> Self::Future {
        let services = self.clone();
        let request = request.map(Body::new);
        let grpc = |max_message_bytes| {
            Grpc::new(Encoded).apply_max_message_size_config(Some(max_message_bytes), None)
        };
        let mut client_grpc = grpc(self.calls.max_message_bytes);
        let mut server_grpc = grpc(self.max_message_bytes);
        match (Format::at(request.uri().path()), request.uri().path()) {
            (Some(format), _) => {
                Box::pin(async move { Ok(client_grpc.unary(Unary(services.calls, format), request).await) })
            }
            (_, CALL_STREAM_PATH) => {
                let streams = CallStreams { calls: services.calls, stop: services.stop };
                Box::pin(async move { Ok(client_grpc.streaming(streams, request).await) })
            }
            (_, SESSION_PATH) => Box::pin(async move { Ok(server_grpc.streaming(services, request).await) }),
            (_, PEER_MESSAGES_PATH) => {
                Box::pin(async move { Ok(server_grpc.client_streaming(services, request).await) })
            }
            _ => Box::pin(std::future::ready(Ok(Status::unimplemented("unknown gRPC method").into_http()))),
        }
    }
}

/// The `Master` service, which forwards calls to this process's state machine.
#[derive(Clone)]
pub(crate) struct Calls {
    inbox: Arc<dyn Inbox>,
    permits: Arc<Semaphore>,
    registrar: Option<Registrar>,
    max_message_bytes: usize,
    /// The delay before each call is handled.
    pause: Duration,
}

impl Calls {
    pub(crate) fn new(inbox: Arc<dyn Inbox>) -> Calls {
        Calls {
            inbox,
            permits: Arc::new(Semaphore::new(MAX_CALLS)),
            registrar: None,
            max_message_bytes: MAX_REQUEST_BYTES,
            pause: Duration::ZERO,
        }
    }

    /// Returns a copy with the tighter limits for unauthenticated peers of a secure cluster.
    fn for_unauthenticated(&self) -> Calls {
        let permits = Arc::new(Semaphore::new(unauthenticated::CALLS));
        Calls {
            permits,
            max_message_bytes: unauthenticated::REQUEST_BYTES,
            pause: unauthenticated::PAUSE,
            ..self.clone()
        }
    }

    /// Handles a call, and adds the certificate to the reply if it is a join request.
    async fn handle(&self, caller: &Caller, message: Message) -> Result<MasterReply, MasterError> {
        if let Some(registrar) = &self.registrar
            && let Some(public_key) = registrar.receive(&message).await
        {
            return registrar.certify(&public_key, self.send_request(caller, message).await);
        }
        self.send_request(caller, message).await
    }

    /// Sends a request to the state machine on behalf of `caller`, and waits for the reply.
    pub(crate) async fn send_request(
        &self,
        caller: &Caller,
        message: Message,
    ) -> Result<MasterReply, MasterError> {
        let Ok(_slot) = self.permits.try_acquire() else {
            return Err(too_many_calls());
        };
        let (reply, response) = oneshot::channel();
        let mut reply = Some(reply);
        let id = self.inbox.new_conn(
            caller,
            Box::new(move |message| {
                if let Message::MasterReply { result, .. } = message
                    && let Some(reply) = reply.take()
                {
                    // The caller may have gone away.
                    let _ = reply.send(result);
                }
            }),
        );
        let conn = Conn { inbox: self.inbox.clone(), id };
        self.inbox.message(Peer::Conn(conn.id), message);
        match tokio::time::timeout(DEADLINE, response).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(MasterError::Unavailable("it is shutting down".into())),
            Err(_) => Err(MasterError::Unavailable(no_response())),
        }
    }
}

fn too_many_calls() -> MasterError {
    MasterError::Busy("too many requests in flight".into())
}

fn no_response() -> String {
    format!("no response within {} s", DEADLINE.as_secs())
}

/// The codec for the request and reply of one RPC.
#[derive(Clone, Copy)]
struct Format {
    read: fn(Bytes) -> Result<Message, String>,
    write: fn(&Result<MasterReply, MasterError>) -> Vec<u8>,
}

impl Format {
    fn of<R: Rpc>() -> Format {
        Format {
            read: |bytes| {
                let request = R::decode(bytes).map_err(|error| error.to_string())?;
                request.into_message().map_err(|error| error.to_string())
            },
            write: |result| R::reply_to_proto(result).encode_to_vec(),
        }
    }

    /// Returns the codec of the RPC at `path`.
    fn at(path: &str) -> Option<Format> {
        macro_rules! find {
            ($($rpc:ident($request:ident)),*) => {
                match path {
                    $(<proto::$request as Rpc>::PATH => Some(Format::of::<proto::$request>()),)*
                    _ => None,
                }
            };
        }
        cairn_core::each_rpc!(find)
    }
}

struct Unary(Calls, Format);

impl UnaryService<Bytes> for Unary {
    type Response = Bytes;
    type Future = Boxed<Result<Response<Bytes>, Status>>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        let calls = self.0.clone();
        let format = self.1;
        let caller = request.extensions().get::<Caller>().cloned().unwrap_or_default();
        Box::pin(async move {
            // Even a zero-length sleep would take a millisecond.
            if !calls.pause.is_zero() {
                tokio::time::sleep(calls.pause).await;
            }
            let result = match (format.read)(request.into_inner()) {
                Ok(message) => calls.handle(&caller, message).await,
                Err(error) => Err(MasterError::Protocol(error)),
            };
            Ok(Response::new((format.write)(&result).into()))
        })
    }
}

type Responses = Pin<Box<dyn Stream<Item = Result<Bytes, Status>> + Send>>;

/// The service `MasterSession`.
impl StreamingService<Bytes> for Services {
    type Response = Bytes;
    type ResponseStream = Responses;
    type Future = std::future::Ready<Result<Response<Responses>, Status>>;

    fn call(&mut self, request: Request<Streaming<Bytes>>) -> Self::Future {
        let caller = request.extensions().get::<Caller>().cloned().unwrap_or_default();
        let incoming = request.into_inner();
        let (queue, outgoing) = mpsc::channel(MAX_QUEUED);
        let cancel = self.stop.child_token();
        // The state machine closes the connection by dropping the sink: queued messages are still sent, and
        // the guard ends the inbound direction. If that direction ends first, the state machine is notified
        // and drops the sink.
        let closed = cancel.clone().drop_guard();
        let inbox = self.calls.inbox.clone();
        let conn = Conn { id: inbox.new_conn(&caller, session_sink(queue, closed)), inbox };
        tokio::spawn(receive(incoming, conn, self.gate.clone(), cancel.clone()));
        // If the peer disconnects, this stream is dropped, which also ends the inbound direction.
        let cancel_on_drop = cancel.drop_guard();
        let stream = ReceiverStream::new(outgoing).map(move |message| {
            let _ = &cancel_on_drop;
            Ok(message)
        });
        std::future::ready(Ok(Response::new(Box::pin(stream))))
    }
}

fn session_sink(queue: mpsc::Sender<Bytes>, closed: DropGuard) -> Sink {
    let mut open = Some((queue, closed));
    Box::new(move |message| {
        let Message::ToServer(message) = message else { return };
        if let Some((queue, _)) = &open
            && queue.try_send(control::to_server_to_proto(&message).encode_to_vec().into()).is_err()
        {
            tracing::warn!("chunkserver does not keep up with its orders: closing its session");
            open = None;
        }
    })
}

fn from_server(bytes: Bytes) -> Result<FromServer, String> {
    let message = proto::FromServer::decode(bytes).map_err(|error| error.to_string())?;
    control::from_server_from_proto(message).map_err(|error| error.to_string())
}

async fn receive(incoming: Streaming<Bytes>, conn: Conn, gate: Arc<SessionGate>, cancel: CancellationToken) {
    let _cancel_on_exit = cancel.clone().drop_guard();
    tokio::select! {
        biased;
        () = cancel.cancelled() => {}
        () = forward(incoming, conn.id, &gate) => {}
    }
    gate.close(conn.id);
}

/// Passes a session's messages to the gate until the stream ends.
async fn forward(mut incoming: Streaming<Bytes>, conn: ConnId, gate: &Arc<SessionGate>) {
    loop {
        let message = match incoming.message().await {
            Ok(Some(message)) => from_server(message),
            Ok(None) => return,
            Err(status) => return tracing::debug!("chunkserver's session ended: {status}"),
        };
        match message.map(|message| gate.push(conn, message)) {
            Ok(Some(resumed)) => drop(resumed.await),
            Ok(None) => {}
            Err(error) => {
                return tracing::warn!("closing a chunkserver's session after a malformed message: {error}");
            }
        }
    }
}
