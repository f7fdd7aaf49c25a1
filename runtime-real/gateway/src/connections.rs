//! Accepts connections and serves HTTP on them, with limits, timeouts and a graceful shutdown.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use cairn_client::node::conn_limit::{ConnectionLimiter, Limits, Slot};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::access::network::OverTls;
use crate::http::Frontend;
use crate::http::idle::{IDLE_TIMEOUT, Requests, ResponseBody};
use crate::tls::TlsCertificate;

/// Limits for unauthenticated connections. One address may be a proxy for many clients, and each response may
/// buffer several MiB of an object.
const ANONYMOUS_LIMITS: Limits = Limits { total: 1024, per_address: 256, responses: 256 };
/// The server closes a connection if the client accepts no response data for this long.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum size of a connection's read buffer. Upload data is queued in these buffers, and larger ones
/// would stay half empty.
const READ_BYTES: usize = 128 * 1024;
/// Each metadata entry is a header, and `hyper` allows only 100 by default. With this limit, the size limit
/// of the metadata applies first.
const MAX_HEADERS: usize = 2048;
/// How long shutdown waits for responses in flight.
pub(crate) const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the server discards input after its last response, in total and without any arriving.
const LINGER_TIME: Duration = Duration::from_secs(30);
const LINGER_IDLE_TIME: Duration = Duration::from_secs(3);
const LINGER_READ_BYTES: usize = 16 * 1024;

/// A connection with or without TLS.
trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

/// What all connections of a gateway share.
#[derive(Clone)]
pub(crate) struct Server {
    pub(crate) frontend: Arc<Frontend>,
    pub(crate) certificate: Option<Arc<TlsCertificate>>,
    pub(crate) stop: CancellationToken,
}

impl Server {
    /// Serves until `stop` is cancelled and the responses in flight have been sent.
    pub(crate) async fn run(self, listener: TcpListener) {
        let limiter = ConnectionLimiter::new(ANONYMOUS_LIMITS);
        // Each connection holds a sender, so the channel closes when the last connection ends.
        let (connection_guard, mut connections_closed) = mpsc::channel::<()>(1);
        loop {
            let accepted = tokio::select! {
                biased;
                () = self.stop.cancelled() => break,
                accepted = listener.accept() => accepted,
            };
            let (mut stream, peer) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    // Probably out of file descriptors. Wait for other connections to close.
                    tracing::warn!("S3: cannot accept a connection: {error}");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                }
            };
            let slot = Arc::new(limiter.admit(peer.ip()));
            let server = self.clone();
            let connection_guard = connection_guard.clone();
            tokio::spawn(async move {
                let _open = connection_guard;
                let connection = async {
                    server.serve_connection(&mut stream, peer, &slot).await?;
                    server.stop.run_until_cancelled(timeout(LINGER_TIME, linger(&mut stream))).await;
                    io::Result::Ok(())
                };
                tokio::select! {
                    result = connection => if let Err(error) = result {
                        tracing::debug!("S3: a connection with {peer} ended: {error}");
                    },
                    () = slot.evicted.cancelled() => {}
                }
            });
        }
        drop((listener, connection_guard));
        let _ = timeout(SHUTDOWN_TIMEOUT, connections_closed.recv()).await;
    }

    async fn serve_connection(
        &self,
        stream: &mut TcpStream,
        peer: SocketAddr,
        slot: &Arc<Slot>,
    ) -> io::Result<()> {
        let _ = stream.set_nodelay(true);
        // Drop a client that stops reading its response.
        let _ = rustix::net::sockopt::set_tcp_user_timeout(&*stream, SEND_TIMEOUT.as_millis() as u32);
        let transport: Box<dyn Transport + '_> = match &self.certificate {
            Some(certificate) => match self.stop.run_until_cancelled(certificate.accept(stream)).await {
                Some(handshake) => Box::new(handshake?),
                None => return Ok(()),
            },
            None => Box::new(stream),
        };
        let requests = Requests::new();
        let service = service_fn(|mut request: s3s::HttpRequest<Incoming>| {
            if self.certificate.is_some() {
                request.extensions_mut().insert(OverTls);
            }
            let in_flight = requests.begin();
            let frontend = self.frontend.clone();
            let slot = slot.clone();
            async move {
                let (response, permit) = frontend.handle(peer, slot, request).await?;
                Ok::<_, s3s::HttpError>(response.map(|body| ResponseBody {
                    body: Box::pin(body),
                    _request: in_flight,
                    _permit: permit,
                }))
            }
        });
        // HTTP/1 only: an HTTP/2 client could open many requests and leave the responses unread indefinitely.
        let mut http = http1::Builder::new();
        // The time for the headers starts when the previous response ends, so it also limits idle time.
        http.timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT);
        http.max_buf_size(READ_BYTES).max_headers(MAX_HEADERS);
        let mut connection = pin!(http.serve_connection(TokioIo::new(transport), service));
        tokio::select! {
            result = connection.as_mut() => return result.map_err(io::Error::other),
            () = self.stop.cancelled() => {}
            () = requests.until_idle() => {}
        }
        // Requests in flight still complete.
        connection.as_mut().graceful_shutdown();
        connection.await.map_err(io::Error::other)
    }
}

/// Discards input until the client closes the connection. Closing it with unread input would reset it, and a
/// client that is still sending a rejected body would report that instead of the response.
async fn linger(stream: &mut TcpStream) {
    let _ = stream.shutdown().await;
    let mut discarded = vec![0; LINGER_READ_BYTES];
    while let Ok(Ok(1..)) = timeout(LINGER_IDLE_TIME, stream.read(&mut discarded)).await {}
}
