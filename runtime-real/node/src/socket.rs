//! TCP setup for the control and data planes: name resolution, connection timeouts and dead-peer detection.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::{PoisonError, RwLock, RwLockWriteGuard};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

/// The peer's kernel must acknowledge sent data within this time. It is far above the delays of a busy
/// machine or a lossy network, and far below Linux's default of about 15 minutes.
pub const USER_TIMEOUT: Duration = Duration::from_secs(30);
/// TCP keepalive: the idle time before the first probe, and the interval between probes.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(10);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout of name resolution: two attempts of a typical resolver.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Connection timeout for one address. A lost SYN is retransmitted after one second and after three.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// Delay before the next address of a name is tried in parallel with the earlier ones (RFC 8305).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Disables Nagle's algorithm and enables dead-peer detection.
pub fn tune(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = socket2::SockRef::from(stream);
    // Leave buffer sizes to the kernel: setting them disables autotuning, and is capped far below what
    // autotuning reaches.
    socket.set_tcp_keepalive(
        &socket2::TcpKeepalive::new().with_time(KEEPALIVE_IDLE).with_interval(KEEPALIVE_INTERVAL),
    )?;
    // Keepalive is inactive while data is unacknowledged, so that case needs its own timeout.
    socket.set_tcp_user_timeout(Some(USER_TIMEOUT))
}

/// Connects to `host:port`, trying each address of the name. Name resolution has a separate timeout.
pub async fn dial(address: &str) -> io::Result<TcpStream> {
    let timed_out = || io::Error::new(io::ErrorKind::TimedOut, format!("timed out resolving {address:?}"));
    let found = timeout(RESOLVE_TIMEOUT, resolve(address)).await.map_err(|_| timed_out())?;
    dial_first(&found.map_err(|error| with_remedy(&error))?).await
}

/// Held for reading during each name lookup.
static LOOKUPS: RwLock<()> = RwLock::new(());

async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(literal) = address.parse() {
        return Ok(vec![literal]);
    }
    let address = address.to_owned();
    tokio::task::spawn_blocking(move || look_up(address)).await?
}

/// Resolves a name on the calling thread, which it blocks.
pub fn look_up(address: impl std::net::ToSocketAddrs) -> io::Result<Vec<SocketAddr>> {
    let _running = LOOKUPS.read().unwrap_or_else(PoisonError::into_inner);
    Ok(address.to_socket_addrs()?.collect())
}

/// Waits for the name lookups in flight, and delays new ones until the result is dropped. A process must do
/// this around `fork`, or the child may inherit a locked resolver.
pub fn pause_lookups() -> RwLockWriteGuard<'static, ()> {
    LOOKUPS.write().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the first successful connection to any of `addresses`, or else the first error.
async fn dial_first(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let mut untried = addresses.iter().copied();
    let mut attempts = JoinSet::new();
    let mut first_error: Option<io::Error> = None;
    let mut next_attempt = Instant::now();
    loop {
        let has_more = untried.len() > 0;
        tokio::select! {
            biased;
            Some(attempt) = attempts.join_next() => match attempt {
                Ok(Ok(stream)) => return Ok(stream),
                Ok(Err(error)) => {
                    first_error.get_or_insert(error);
                    next_attempt = Instant::now();
                }
                // Attempts neither panic nor are aborted while this waits for them.
                Err(_) => {}
            },
            () = sleep_until(next_attempt), if has_more => {
                if let Some(address) = untried.next() {
                    attempts.spawn(connect(address));
                }
                next_attempt = Instant::now() + ATTEMPT_DELAY;
            }
            else => break,
        }
    }
    Err(first_error.unwrap_or_else(|| io::Error::new(io::ErrorKind::NotFound, "the name has no address")))
}

async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await.map_err(|_| {
        let text = format!("{address} did not answer within {} s", CONNECT_TIMEOUT.as_secs());
        io::Error::new(io::ErrorKind::TimedOut, text)
    })?;
    let stream = connected.map_err(|error| with_remedy(&error))?;
    tune(&stream)?;
    Ok(stream)
}

/// Adds a remedy to an operating system error if it indicates local resource exhaustion.
pub fn with_remedy(error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), ErrorWithRemedy(error.to_string(), remedy_for(error)))
}

/// Returns whether [`dial`] failed because of local resource exhaustion, regardless of the peer.
pub fn is_resource_exhaustion(error: &io::Error) -> bool {
    let wrapped = error.get_ref().and_then(|inner| inner.downcast_ref::<ErrorWithRemedy>());
    wrapped.is_some_and(|wrapped| wrapped.1.is_some())
}

#[derive(Debug)]
struct ErrorWithRemedy(String, Option<&'static str>);

impl fmt::Display for ErrorWithRemedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.1 {
            Some(remedy) => write!(f, "{}: {remedy}", self.0),
            None => f.write_str(&self.0),
        }
    }
}

impl std::error::Error for ErrorWithRemedy {}

/// Describes the exhausted resource and the remedy. Returns `None` for other errors.
pub fn remedy_for(error: &io::Error) -> Option<&'static str> {
    use rustix::io::Errno;
    let errno = Errno::from_io_error(error)?;
    Some(match errno {
        Errno::MFILE => {
            "this process has reached its limit of open files; raise it (ulimit -n, LimitNOFILE=)"
        }
        Errno::NFILE => "this machine has reached its limit of open files; raise it (sysctl fs.file-max)",
        Errno::NOBUFS | Errno::NOMEM => "the kernel has no memory for another connection",
        Errno::ADDRNOTAVAIL => {
            "this machine has no free port for that destination, or the address is not available"
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// Returns an address at which connection attempts hang, because its accept queue is full.
    async fn unresponsive_listener() -> (SocketAddr, Vec<TcpStream>, TcpListener) {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let listener = socket.listen(1).unwrap();
        let address = listener.local_addr().unwrap();
        let mut waiting = Vec::new();
        while let Ok(connected) = timeout(Duration::from_millis(200), TcpStream::connect(address)).await {
            waiting.push(connected.unwrap());
        }
        (address, waiting, listener)
    }

    #[tokio::test]
    async fn unresponsive_address_does_not_block_the_others() {
        let (dead, _waiting, _full) = unresponsive_listener().await;
        let closed_port = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let alive = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = alive.local_addr().unwrap();
        let start = Instant::now();
        let stream = dial_first(&[closed_port, dead, dead, address]).await.unwrap();
        assert_eq!(stream.peer_addr().unwrap(), address);
        assert!(start.elapsed() < CONNECT_TIMEOUT, "{:?}", start.elapsed());
    }

    #[tokio::test]
    async fn connection_errors_have_readable_messages() {
        let closed_port = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let message = dial(&closed_port.to_string()).await.unwrap_err().to_string();
        assert_eq!(message, "Connection refused (os error 111)");
        let (dead, _waiting, _full) = unresponsive_listener().await;
        let message = dial_first(&[dead]).await.unwrap_err().to_string();
        assert_eq!(message, format!("{dead} did not answer within 4 s"));
        let message = with_remedy(&io::Error::from_raw_os_error(24)).to_string();
        assert!(
            message.starts_with("Too many open files (os error 24): ") && message.contains("ulimit"),
            "{message}"
        );
        assert!(is_resource_exhaustion(&with_remedy(&io::Error::from_raw_os_error(24))));
        assert!(!is_resource_exhaustion(&with_remedy(&io::Error::from_raw_os_error(111))));
    }

    #[tokio::test]
    async fn both_ends_enable_keepalive_and_user_timeout() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (client, server) = tokio::join!(dial_first(std::slice::from_ref(&address)), listener.accept());
        let server = server.unwrap().0;
        tune(&server).unwrap();
        for stream in [client.unwrap(), server] {
            let socket = socket2::SockRef::from(&stream);
            assert_eq!(socket.tcp_user_timeout().unwrap(), Some(USER_TIMEOUT));
            assert!(socket.keepalive().unwrap() && stream.nodelay().unwrap());
        }
    }
}
