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

use cairn_node::conn_limit::{ConnectionLimiter, Limits, Place};
use cairn_node::log_limit::FailureThrottle;
use cairn_node::mailbox::Caller;
use cairn_trust::{Authenticator, Stream, Visitor};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tonic::transport::server::Connected;

pub(crate) use self::acceptor::Acceptor;

/// Limits for unauthenticated connections on one port. The per-address limit stops a single host from locking
/// others out.
const UNAUTHENTICATED_LIMITS: Limits = Limits { all: 512, of_one: 64, answers: 0 };
/// The time in which a peer must send its first bytes and, if it uses TLS, complete the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The lifetime of an unauthenticated connection in a secure cluster: long enough to join, or to receive a
/// rejection.
const UNAUTHENTICATED_TTL: Duration = Duration::from_secs(30);
/// The maximum number of admitted connections that wait to be served.
const WAITING: usize = 64;

/// The TLS configuration of a port.
#[derive(Clone, Debug)]
pub(crate) struct PortAuth {
    pub(crate) doorman: Authenticator,
    /// If set, plaintext peers count as unauthenticated. Otherwise they are served normally.
    pub(crate) closed: bool,
}

pub(crate) struct Admitted {
    stream: Stream,
    caller: Caller,
    /// The limiter slot, held until a service takes the connection.
    place: Option<Place>,
    /// For an unauthenticated peer: completes when its connection must close.
    stay: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
}

impl Admitted {
    pub(crate) fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Marks the connection as served, which releases its limiter slot unless the peer is unauthenticated.
    pub(crate) fn into_served(mut self) -> Admitted {
        self.place = self.place.filter(|_| self.stay.is_some());
        self
    }

    /// Returns the stream and, if the peer has no certificate, its limiter slot.
    pub(crate) fn into_parts(self) -> (Stream, Option<Place>) {
        let is_known = self.caller.proof.is_some();
        (self.stream, self.place.filter(|_| !is_known))
    }
}

/// A port's admitted connections, in two queues: regular and unauthenticated.
pub(crate) struct Arrivals {
    pub(crate) served: mpsc::Receiver<Admitted>,
    pub(crate) strangers: mpsc::Receiver<Admitted>,
}

/// Returns a port's queues and the future that fills them. `serves` names the port in log messages.
///
/// The future owns the listener. The caller polls it in its own task, so the port is free once that task has
/// ended.
pub(crate) fn open(
    listener: TcpListener,
    door: Option<PortAuth>,
    serves: &'static str,
) -> (Arrivals, impl Future<Output = Infallible>) {
    let (let_in, served) = mpsc::channel(WAITING);
    let (turned_away, strangers) = mpsc::channel(WAITING);
    let accepting = async move {
        let acceptor = Acceptor::new(listener, serves);
        let (crowd, crowded) = (ConnectionLimiter::new(UNAUTHENTICATED_LIMITS), FailureThrottle::default());
        let unproven = Arc::new(FailureThrottle::default());
        let mut handshakes = tokio::task::JoinSet::new();
        loop {
            let (stream, from) = acceptor.accept().await;
            let Some(door) = &door else {
                let caller = Caller { proof: None, from: Some(from) };
                let entrant = Admitted { stream: Stream::Plain(stream), caller, place: None, stay: None };
                // The port may be closing.
                let _ = let_in.send(entrant).await;
                continue;
            };
            while handshakes.try_join_next().is_some() {}
            let Some(place) = crowd.try_enter(from.ip()) else {
                if crowded.should_log() {
                    tracing::warn!("{serves}: too many unauthenticated connections; rejected {from}");
                }
                continue;
            };
            let (door, let_in, turned_away) = (door.clone(), let_in.clone(), turned_away.clone());
            let unproven = unproven.clone();
            handshakes.spawn(async move {
                if let Some(entrant) = authenticate(&door, stream, from, place, &unproven).await {
                    let to = if entrant.stay.is_some() { turned_away } else { let_in };
                    let _ = to.send(entrant).await;
                }
            });
        }
    };
    (Arrivals { served, strangers }, accepting)
}

/// Performs the handshake and classifies the peer. Returns `None` on failure, timeout or eviction.
async fn authenticate(
    door: &PortAuth,
    stream: TcpStream,
    from: SocketAddr,
    place: Place,
    unproven: &FailureThrottle,
) -> Option<Admitted> {
    let mut lost = Box::pin(place.lost.clone().cancelled_owned());
    let admitted = tokio::select! {
        () = &mut lost => return None,
        admitted = timeout(HANDSHAKE_TIMEOUT, door.doorman.admit(stream)) => admitted.ok()?,
    };
    let (stream, visitor) = match admitted {
        Ok(admitted) => admitted,
        Err(error) => {
            if unproven.should_log() {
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
        Visitor::Plain => door.closed,
    };
    let proof = if let Visitor::Member(proof) = visitor { Some(proof) } else { None };
    let stay = async move {
        tokio::select! {
            () = lost => {}
            () = sleep(UNAUTHENTICATED_TTL) => {}
        }
    };
    let stay = is_unauthenticated.then(|| Box::pin(stay) as _);
    Some(Admitted { stream, caller: Caller { proof, from: Some(from) }, place: Some(place), stay })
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
        if let Some(end) = &mut self.stay
            && end.as_mut().poll(cx).is_ready()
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
