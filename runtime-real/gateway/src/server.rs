//! The gateway's HTTP server: startup, connection limits and timeouts, and graceful shutdown.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_client::Cluster;
use cairn_client::node::conn_limit::{ConnectionLimiter, Limits};
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::http::hosts::Hosts;
use crate::http::idle::{Requests, Sent};
use crate::http::{Counts, Frontend};
use crate::keys::Keys;
use crate::store::Store;
use crate::sweep::sweep;

/// Limits for unauthenticated connections. One address may be a proxy for many clients, and each response may
/// buffer several MiB of an object.
const ANONYMOUS_LIMITS: Limits = Limits { all: 1024, of_one: 256, answers: 256 };
/// The server closes a connection if the request headers take longer than this to arrive.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// The server closes a connection if the client accepts no response data for this long.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum size of a connection's read buffer. Upload data is queued in these buffers, and larger ones
/// would stay half empty.
const READ_BYTES: usize = 128 * 1024;
/// Each metadata entry is a header, and `hyper` allows only 100 by default. With this limit, the size limit of the metadata applies first.
const MAX_HEADERS: usize = 2048;
/// How long shutdown waits for responses in flight.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// The options for starting a gateway.
#[derive(Clone, Debug)]
pub struct GatewayOptions {
    /// A client that acts as root.
    pub cluster: Cluster,
    /// The directory that contains the buckets.
    pub root: String,
    /// The allowed CORS origins, such as `https://photos.example`; `*` allows all.
    pub origins: Vec<String>,
}

/// Options for addressing and creating buckets.
#[derive(Clone, Debug)]
pub struct Serving {
    /// Domains for virtual-hosted-style addressing. With `s3.example`, the bucket `photos` is also served at
    /// `photos.s3.example`.
    pub domains: Vec<String>,
    /// Permission bits of new buckets.
    pub bucket_mode: u16,
}

impl Default for Serving {
    /// Path-style addressing only, and new buckets are private to their owner.
    fn default() -> Serving {
        Serving { domains: Vec::new(), bucket_mode: 0o700 }
    }
}

/// Why a gateway can't start.
#[derive(Debug, thiserror::Error)]
pub enum GatewayError {
    /// A request to the cluster failed.
    #[error("the gateway cannot set up its directories: {0}")]
    Cluster(#[from] cairn_client::ClientError),
    /// A domain is not a valid host name.
    #[error("{0:?} is not a valid domain: use a name such as s3.example.com, without a port")]
    Domain(String),
    /// An operating system call failed.
    #[error(transparent)]
    System(#[from] std::io::Error),
}

/// A running gateway. Dropping it stops it immediately.
#[derive(Debug)]
pub struct Gateway {
    address: SocketAddr,
    keys: Arc<Keys>,
    stop: CancellationToken,
    /// Cancelled once the server has stopped.
    ended: CancellationToken,
    serving: JoinHandle<()>,
    counts: Arc<Counts>,
}

impl Gateway {
    /// Serves S3 on `listener`.
    pub async fn start(listener: TcpListener, options: GatewayOptions) -> Result<Gateway, GatewayError> {
        Gateway::start_as(listener, options, Serving::default()).await
    }

    /// Like `start`, with the given `serving` options.
    pub async fn start_as(
        listener: TcpListener,
        options: GatewayOptions,
        serving: Serving,
    ) -> Result<Gateway, GatewayError> {
        Gateway::start_lagging(listener, options, serving, None).await
    }

    /// Like `start_as`, but serves HEAD and listings through `lagging`, a root client of the same cluster
    /// that allows stale reads.
    pub fn start_lagging(
        listener: TcpListener,
        options: GatewayOptions,
        serving: Serving,
        lagging: Option<Cluster>,
    ) -> BoxFuture<'static, Result<Gateway, GatewayError>> {
        // Boxed, so that the server is compiled once in this crate, not in every crate that starts one.
        Box::pin(Gateway::begin(listener, options, serving, lagging))
    }

    async fn begin(
        listener: TcpListener,
        options: GatewayOptions,
        serving: Serving,
        lagging: Option<Cluster>,
    ) -> Result<Gateway, GatewayError> {
        let GatewayOptions { cluster, root, origins } = options;
        let Serving { domains, bucket_mode } = serving;
        let wrong = || domains.iter().find(|domain| Hosts::new(&[(*domain).clone()]).is_none());
        let hosts =
            Hosts::new(&domains).ok_or_else(|| GatewayError::Domain(wrong().cloned().unwrap_or_default()))?;
        let store = Store::new(cluster, &root, bucket_mode);
        store.prepare().await?;
        for warning in store.keys.warnings().await? {
            tracing::warn!("S3: {warning}");
        }
        let (address, stop) = (listener.local_addr()?, CancellationToken::new());
        let (keys, counts) = (store.keys.clone(), Arc::new(Counts::default()));
        tokio::spawn(sweep(store.clone(), stop.clone()));
        let to = |store| Frontend::new(store, hosts.clone(), origins.clone(), counts.clone());
        let mut door = to(store.clone());
        if let Some(cluster) = lagging {
            let keys = Arc::new(Keys::lagging(cluster.clone(), &root, store.cluster.is_closed().await?));
            door.lagging = Some(Box::new(to(Store { cluster, keys, ..store })));
        }
        let door = Arc::new(door);
        let (ended, serving) = (CancellationToken::new(), serve(listener, door, stop.clone()));
        let guard = ended.clone().drop_guard();
        let serving = tokio::spawn(async move {
            let _guard = guard;
            serving.await;
        });
        Ok(Gateway { address, keys, stop, ended, serving, counts })
    }

    /// Returns the address that the gateway listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the access keys.
    pub fn keys(&self) -> &Keys {
        &self.keys
    }

    /// Returns the metrics in the Prometheus text format.
    pub fn metrics(&self) -> String {
        let Counts { requests, refused, failed } = &*self.counts;
        let figure = |name: &str, help: &str, value: &AtomicU64| {
            let value = value.load(Ordering::Relaxed);
            format!("# HELP {name} {help}\n# TYPE {name} counter\n{name} {value}\n")
        };
        [
            figure("cairn_gateway_requests_total", "S3 requests served.", requests),
            figure("cairn_gateway_refused_total", "S3 requests rejected with a client error (4xx).", refused),
            figure(
                "cairn_gateway_failed_total",
                "S3 requests that failed with a server error (5xx).",
                failed,
            ),
        ]
        .concat()
    }

    /// Stops the gateway after the responses in flight have been sent.
    pub async fn shutdown(&self) {
        self.stop.cancel();
        self.ended.cancelled().await;
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        self.stop.cancel();
        self.serving.abort();
    }
}

async fn serve(listener: TcpListener, door: Arc<Frontend>, stop: CancellationToken) {
    // HTTP/1 only: an HTTP/2 client could open many requests and leave the responses unread indefinitely.
    let mut server = http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT).max_buf_size(READ_BYTES);
    server.max_headers(MAX_HEADERS);
    let crowd = ConnectionLimiter::new(ANONYMOUS_LIMITS);
    // Each connection holds a sender, so the channel closes when the last connection ends.
    let (open, mut all_ended) = mpsc::channel::<()>(1);
    loop {
        let accepted = tokio::select! {
            biased;
            () = stop.cancelled() => break,
            accepted = listener.accept() => accepted,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                // Probably out of file descriptors. Wait for other connections to close.
                tracing::warn!("S3: cannot accept a connection: {error}");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let _ = stream.set_nodelay(true);
        // Drop a client that stops reading its response.
        let _ = rustix::net::sockopt::set_tcp_user_timeout(&stream, SEND_TIMEOUT.as_millis() as u32);
        let (place, requests) = (Arc::new(crowd.enter(peer.ip())), Requests::new());
        let answers = {
            let (door, place, requests) = (door.clone(), place.clone(), requests.clone());
            service_fn(move |request: s3s::HttpRequest<Incoming>| {
                let in_flight = requests.begin();
                let (door, place) = (door.clone(), place.clone());
                async move {
                    let (answer, taken) = door.answer((peer, place), request).await?;
                    Ok::<_, s3s::HttpError>(answer.map(|body| Sent {
                        body: Box::pin(body),
                        _request: in_flight,
                        _taken: taken,
                    }))
                }
            })
        };
        let connection = server.serve_connection(TokioIo::new(stream), answers);
        let (stop, open) = (stop.clone(), open.clone());
        tokio::spawn(async move {
            let _open = open;
            let mut connection = pin!(connection);
            let mut ends = pin!(async {
                tokio::select! {
                    () = stop.cancelled() => {}
                    () = requests.silence() => {}
                }
            });
            let mut is_ending = false;
            let ended = loop {
                tokio::select! {
                    ended = connection.as_mut() => break ended,
                    () = place.lost.cancelled() => break Ok(()),
                    () = &mut ends, if !is_ending => {
                        is_ending = true;
                        // Requests in flight still complete.
                        connection.as_mut().graceful_shutdown();
                    }
                }
            };
            if let Err(error) = ended {
                tracing::debug!("S3: a connection with {peer} ended: {error}");
            }
        });
    }
    drop((listener, open));
    let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, all_ended.recv()).await;
}
