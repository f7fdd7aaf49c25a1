//! The way into a daemon's port: who comes is found out before anybody listens to them.
//!
//! Until somebody has proven who they are they cost one place in the crowd, a little memory and a few seconds; then they are served, or
//! their connection is closed.

mod acceptor;

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use cairn_node::crowd::{Crowd, Limits, Place};
use cairn_node::log_limit::Trouble;
use cairn_node::mailbox::Caller;
use cairn_trust::{Doorman, Stream, Visitor};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tonic::transport::server::Connected;

pub(crate) use self::acceptor::Acceptor;

/// Of those who have not proven who they are, at one port: whoever has only one address can't keep the others out.
const UNPROVEN: Limits = Limits { all: 512, of_one: 64, answers: 0 };
/// Whoever connects must begin to speak, and prove who they are if they want to, in this time.
const KNOWN_WITHIN: Duration = Duration::from_secs(10);
/// How long a connection lives whose dialler proved nothing, where members alone are served: enough to join, or to hear why not.
const STRANGERS_STAY: Duration = Duration::from_secs(30);
/// Connections that were let in and wait to be served.
const WAITING: usize = 64;

/// Who answers at a port, if it has members.
#[derive(Clone, Debug)]
pub(crate) struct Door {
    pub(crate) doorman: Doorman,
    /// Whoever speaks in the clear is a stranger. Else they are served as ever.
    pub(crate) closed: bool,
}

/// A connection that was let in.
pub(crate) struct Entrant {
    stream: Stream,
    caller: Caller,
    /// Held until somebody serves it.
    place: Option<Place>,
    /// Ends when a stranger has to go.
    stay: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
}

impl Entrant {
    pub(crate) fn caller(&self) -> &Caller {
        &self.caller
    }

    /// It is served from now on. Strangers go on holding their place.
    pub(crate) fn seated(mut self) -> Entrant {
        self.place = self.place.filter(|_| self.stay.is_some());
        self
    }

    /// The connection, and what it holds until whoever is there is known.
    pub(crate) fn into_parts(self) -> (Stream, Option<Place>) {
        let is_known = self.caller.proof.is_some();
        (self.stream, self.place.filter(|_| !is_known))
    }
}

/// What comes in at a port: those to be served, and strangers.
pub(crate) struct Arrivals {
    pub(crate) served: mpsc::Receiver<Entrant>,
    pub(crate) strangers: mpsc::Receiver<Entrant>,
    /// Ends the port.
    pub(crate) accepts: tokio::task::AbortHandle,
}

impl Drop for Arrivals {
    fn drop(&mut self) {
        self.accepts.abort();
    }
}

/// Accepts connections to `listener`, which `serves` something, until what this returns is dropped.
pub(crate) fn open(listener: TcpListener, door: Option<Door>, serves: &'static str) -> Arrivals {
    let (let_in, served) = mpsc::channel(WAITING);
    let (turned_away, strangers) = mpsc::channel(WAITING);
    let accepts = tokio::spawn(async move {
        let acceptor = Acceptor::new(listener, serves);
        let (crowd, crowded) = (Crowd::new(UNPROVEN), Trouble::default());
        let unproven = Arc::new(Trouble::default());
        let mut handshakes = tokio::task::JoinSet::new();
        loop {
            let (stream, from) = acceptor.accept().await;
            let Some(door) = &door else {
                let caller = Caller { proof: None, from: Some(from) };
                let entrant = Entrant { stream: Stream::Plain(stream), caller, place: None, stay: None };
                if let_in.send(entrant).await.is_err() {
                    return;
                }
                continue;
            };
            while handshakes.try_join_next().is_some() {}
            let Some(place) = crowd.try_enter(from.ip()) else {
                if crowded.is_news() {
                    tracing::warn!(
                        "{serves}: too many who have not said who they are; {from} is turned away"
                    );
                }
                continue;
            };
            let (door, let_in, turned_away) = (door.clone(), let_in.clone(), turned_away.clone());
            let unproven = unproven.clone();
            handshakes.spawn(async move {
                if let Some(entrant) = find_out(&door, stream, from, place, &unproven).await {
                    let to = if entrant.stay.is_some() { turned_away } else { let_in };
                    // The port may be closing.
                    let _ = to.send(entrant).await;
                }
            });
        }
    });
    Arrivals { served, strangers, accepts: accepts.abort_handle() }
}

/// Who has come, if they said anything in time.
async fn find_out(
    door: &Door,
    stream: TcpStream,
    from: SocketAddr,
    place: Place,
    unproven: &Trouble,
) -> Option<Entrant> {
    let mut lost = Box::pin(place.lost.clone().cancelled_owned());
    let admitted = tokio::select! {
        () = &mut lost => return None,
        admitted = timeout(KNOWN_WITHIN, door.doorman.admit(stream)) => admitted.ok()?,
    };
    let (stream, visitor) = match admitted {
        Ok(admitted) => admitted,
        Err(error) => {
            if unproven.is_news() {
                tracing::warn!("{from} did not prove who it is: {error}; others are told of in a minute");
            }
            return None;
        }
    };
    let is_stranger = match visitor {
        Visitor::Member(_) => false,
        Visitor::Nameless => true,
        Visitor::Plain => door.closed,
    };
    let proof = if let Visitor::Member(proof) = visitor { Some(proof) } else { None };
    let stay = async move {
        tokio::select! {
            () = lost => {}
            () = sleep(STRANGERS_STAY) => {}
        }
    };
    let stay = is_stranger.then(|| Box::pin(stay) as _);
    Some(Entrant { stream, caller: Caller { proof, from: Some(from) }, place: Some(place), stay })
}

impl Connected for Entrant {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.caller.clone()
    }
}

impl AsyncRead for Entrant {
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

impl AsyncWrite for Entrant {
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
