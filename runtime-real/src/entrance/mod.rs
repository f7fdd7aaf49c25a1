//! Authenticates incoming connections on a daemon's port before they reach a service.
//!
//! An unauthenticated connection costs at most one slot in the connection limiter, a little memory and a few
//! seconds. After that it is served or closed.

mod acceptor;

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use cairn_node::conn_limit::{ConnectionLimiter, Limits, Slot};
use cairn_node::log_limit::FailureThrottle;
use cairn_node::mailbox::Caller;
use cairn_node::thread::MachineThread;
use cairn_trust::{Authenticator, Stream, Visitor};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::{sleep, timeout};
use tonic::transport::server::Connected;

pub(crate) use self::acceptor::Acceptor;

/// Limits for unauthenticated connections on one port. The per-address limit stops a single host from locking
/// others out.
const UNAUTHENTICATED_LIMITS: Limits = Limits { total: 512, per_address: 64, responses: 0 };
/// The time in which a peer must send its first bytes and, if it uses TLS, complete the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The lifetime of an unauthenticated connection in a secure cluster: long enough to join, or to receive a
/// rejection.
const UNAUTHENTICATED_TTL: Duration = Duration::from_secs(30);
/// The maximum number of admitted connections that wait to be served.
const MAX_QUEUED: usize = 64;

/// The TLS configuration of a port.
#[derive(Clone, Debug)]
pub(crate) struct PortAuth {
    pub(crate) authenticator: Authenticator,
    /// If set, plaintext peers count as unauthenticated. Otherwise they are served normally.
    pub(crate) closed: bool,
}

pub(crate) struct Admitted {
    stream: Stream,
    caller: Caller,
    /// The limiter slot, held until a service takes the connection.
    slot: Option<Slot>,
    /// For an unauthenticated peer: completes when its connection must close.
    expiry: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    /// Held while the state machine's thread serves the connection.
    thread_permit: Option<OwnedSemaphorePermit>,
}

impl Admitted {
    pub(crate) fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Moves the connection to the state machine's thread. Returns false if that has no room for it.
    pub(crate) fn move_to(&mut self, thread: &MachineThread) -> bool {
        self.thread_permit = thread.adopt(&mut self.stream);
        self.thread_permit.is_some()
    }

    /// Marks the connection as served, which releases its limiter slot unless the peer is unauthenticated.
    pub(crate) fn into_served(mut self) -> Admitted {
        if self.expiry.is_none() {
            self.slot = None;
        }
        self
    }

    /// Returns the stream and, if the peer has no certificate, its limiter slot.
    pub(crate) fn into_parts(self) -> (Stream, Option<Slot>) {
        let slot = if self.caller.proof.is_some() { None } else { self.slot };
        (self.stream, slot)
    }
}

/// A port's admitted connections, in two queues: regular and unauthenticated.
pub(crate) struct Arrivals {
    pub(crate) served: mpsc::Receiver<Admitted>,
    pub(crate) unauthenticated: mpsc::Receiver<Admitted>,
}

/// Returns a port's queues and the future that fills them. `port_name` names the port in log messages.
///
/// The future owns the listener. The caller polls it in its own task, so the port is free once that task has
/// ended.
pub(crate) fn open(
    listener: TcpListener,
    auth: Option<PortAuth>,
    port_name: &'static str,
) -> (Arrivals, impl Future<Output = Infallible>) {
    let (served_sender, served) = mpsc::channel(MAX_QUEUED);
    let (unauthenticated_sender, unauthenticated) = mpsc::channel(MAX_QUEUED);
    let accepting = async move {
        let acceptor = Acceptor::new(listener, port_name);
        let limiter = ConnectionLimiter::new(UNAUTHENTICATED_LIMITS);
        let limit_log = FailureThrottle::default();
        let failure_log = Arc::new(FailureThrottle::default());
        let mut handshakes = tokio::task::JoinSet::new();
        loop {
            let (stream, from) = acceptor.accept().await;
            let Some(auth) = &auth else {
                let caller = Caller { proof: None, from: Some(from) };
                let connection = Admitted {
                    stream: Stream::Plain(stream),
                    caller,
                    slot: None,
                    expiry: None,
                    thread_permit: None,
                };
                // The port may be closing.
                let _ = served_sender.send(connection).await;
                continue;
            };
            while handshakes.try_join_next().is_some() {}
            let Some(slot) = limiter.try_admit(from.ip()) else {
                if limit_log.should_log() {
                    tracing::warn!("{port_name}: too many unauthenticated connections; rejected {from}");
                }
                continue;
            };
            let auth = auth.clone();
            let served_sender = served_sender.clone();
            let unauthenticated_sender = unauthenticated_sender.clone();
            let failure_log = failure_log.clone();
            handshakes.spawn(async move {
                if let Some(connection) = authenticate(&auth, stream, from, slot, &failure_log).await {
                    let sender =
                        if connection.expiry.is_some() { unauthenticated_sender } else { served_sender };
                    let _ = sender.send(connection).await;
                }
            });
        }
    };
    (Arrivals { served, unauthenticated }, accepting)
}

/// Performs the handshake and classifies the peer. Returns `None` on failure, timeout or eviction.
async fn authenticate(
    auth: &PortAuth,
    stream: TcpStream,
    from: SocketAddr,
    slot: Slot,
    failure_log: &FailureThrottle,
) -> Option<Admitted> {
    let mut evicted = Box::pin(slot.evicted.clone().cancelled_owned());
    let admitted = tokio::select! {
        () = &mut evicted => return None,
        admitted = timeout(HANDSHAKE_TIMEOUT, auth.authenticator.admit(stream)) => admitted.ok()?,
    };
    let (stream, visitor) = match admitted {
        Ok(admitted) => admitted,
        Err(error) => {
            if failure_log.should_log() {
                tracing::warn!(
                    "{from} failed to authenticate: {error}; similar warnings are suppressed for a minute"
                );
            }
            return None;
        }
    };
    let is_unauthenticated = match visitor {
        Visitor::Member(_) => false,
        Visitor::Anonymous => true,
        Visitor::Plain => auth.closed,
    };
    let proof = if let Visitor::Member(proof) = visitor { Some(proof) } else { None };
    let expiry = async move {
        tokio::select! {
            () = evicted => {}
            () = sleep(UNAUTHENTICATED_TTL) => {}
        }
    };
    let expiry = is_unauthenticated.then(|| Box::pin(expiry) as _);
    Some(Admitted {
        stream,
        caller: Caller { proof, from: Some(from) },
        slot: Some(slot),
        expiry,
        thread_permit: None,
    })
}

impl Connected for Admitted {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.caller.clone()
    }
}

impl AsyncRead for Admitted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(expiry) = &mut self.expiry
            && expiry.as_mut().poll(cx).is_ready()
        {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for Admitted {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
